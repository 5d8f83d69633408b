"""Concatenates the output arrays of a model's shards into one NPZ, CSV or JSON file."""

import io
import math
import tempfile
import zipfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import chain, islice
from pathlib import Path
from typing import IO

import msgspec
import numpy as np

from meshd.base.escaping import csv_lines
from meshd.host.adapters.atomic_file import unwritable_error
from meshd.host.adapters.scratch_folder import scratch_folder
from meshd.host.jobfiles.content import Content
from meshd.host.workers.child import arrays
from meshd.host.workers.child.arrays import BLOCK_BYTES, COLUMNS, Array, ArrayReader
from protocols.errors import MeshError

Readers = dict[str, ArrayReader]


def format_outputs(outputs: Iterable[Iterable[bytes]], ending: str) -> Iterator[bytes]:
    """Concatenate the shards' arrays along their first axis, and yield the file in chunks.

    The arrays pass through temporary files. Memory holds one block of values, or one line of CSV.

    Args:
        outputs: The output of each shard, as the chunks of an .npz file.
        ending: File extension that selects the format: ".csv", ".json", or anything else for NPZ.

    Raises:
        MeshError: "cannot-join" if an output is not an .npz file or the arrays do not fit together,
            or "unwritable-file" if there is no room for the temporary files.
    """
    try:
        with _using_scratch(), scratch_folder() as folder:
            shards = _shards(outputs, folder / "shard.npz")
            if ending == ".csv":
                yield from _csv(shards)
            elif ending == ".json":
                yield from _json(_spooled(shards, folder))
            else:
                yield from _npz(_spooled(shards, folder), folder / "all.npz")
    except MeshError as error:
        if error.code != "bad-input":
            raise
        raise _cannot_join(error.message.replace("the input", "a shard's output")) from None


class SpooledOutputs:
    """Collects the outputs of a stream of frames in a temporary file, for `format_outputs`."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._count = 0

    def append(self, outputs: dict[str, Array]) -> None:
        """Add the arrays of one frame."""
        arrays.write(data := io.BytesIO(), outputs)
        with _using_scratch():
            self._file.write(len(data.getbuffer()).to_bytes(8) + data.getvalue())
            self._file.flush()
        self._count += 1

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[list[bytes]]:
        self._file.seek(0)
        for _ in range(self._count):
            yield [self._file.read(int.from_bytes(self._file.read(8)))]


@contextmanager
def _using_scratch() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise unwritable_error(Path(tempfile.gettempdir()), error) from None


def _shards(outputs: Iterable[Iterable[bytes]], path: Path) -> Iterator[Readers]:
    """Download each output to `path` and open it, checking that all have the same row shapes.

    Arrays of column names are kept only for the first shard.
    """
    first = None
    for chunks in outputs:
        with path.open("wb") as file:
            file.writelines(chunks)
        with arrays.open_readers(path, math.inf) as shard:
            shapes = {name: reader.outline.shape[1:] for name, reader in shard.items()}
            if first not in (None, shapes):
                reason = f"the shards have different arrays: rows of {first} and {shapes}"
                raise _cannot_join(reason)
            yield shard if first is None else _without_columns(shard)
        path.unlink()
        first = shapes


def _shape(reader: ArrayReader) -> tuple[int, ...]:
    """Return the shape of an array, in which a scalar counts as one row."""
    return reader.outline.shape or (1,)


def _without_columns(shard: Readers) -> Readers:
    """Return a shard's arrays, leaving out those that only hold column names."""
    names = [name + COLUMNS for name in shard]
    return {name: array for name, array in shard.items() if name not in names}


def _cannot_join(reason: str) -> MeshError:
    return MeshError("cannot-join", f"{reason}; write a file for each shard with -o FOLDER/")


class _JoinedArray:
    """The pieces of one array from all shards, stored as consecutive .npy arrays in a file."""

    def __init__(self, path: Path, first: ArrayReader) -> None:
        self._path = path
        self.dtype = first.outline.dtype
        self.shape = (0, *first.outline.shape[1:])

    def append(self, piece: ArrayReader) -> None:
        # String arrays differ in width from shard to shard, so use the widest type.
        self.dtype = np.result_type(self.dtype, piece.outline.dtype)
        self.shape = (self.shape[0] + _shape(piece)[0], *self.shape[1:])
        with self._path.open("ab") as file:
            piece.copy(file, _shape(piece))

    def drain(self) -> Iterator[ArrayReader]:
        """Yield the pieces, each of which must be read to its end, and then delete the file."""
        with self._path.open("rb") as file:
            while file.peek(1):
                yield ArrayReader(file)
        self._path.unlink()


def _spooled(shards: Iterable[Readers], folder: Path) -> dict[str, _JoinedArray]:
    """Gather the pieces of each array in a file in `folder`, and return the arrays by name."""
    joined: dict[str, _JoinedArray] = {}
    for shard in shards:
        for name, piece in shard.items():
            if name not in joined:
                joined[name] = _JoinedArray(folder / str(len(joined)), piece)
            joined[name].append(piece)
    return joined


def _npz(joined: dict[str, _JoinedArray], target: Path) -> Iterator[bytes]:
    """Concatenate the spooled arrays into the .npz file `target`, and return its chunks."""
    with zipfile.ZipFile(target, "w") as archive:
        for name, array in joined.items():
            with arrays.new_member(archive, name) as file:
                file.write(arrays.npy_header(array.dtype, array.shape))
                for piece in array.drain():
                    for block in piece.blocks((piece.outline.size,)):
                        file.write(block.astype(array.dtype, copy=False).tobytes())
    return Content.of(target).chunks()


def _json(joined: dict[str, _JoinedArray]) -> Iterator[bytes]:
    """Yield a JSON object with one nested list per array. NaN and infinity become null."""
    yield b"{"
    for index, (name, array) in enumerate(joined.items()):
        yield b"," * bool(index) + msgspec.json.encode(name) + b":["
        for number, piece in enumerate(each for each in array.drain() if len(each.outline)):
            yield b"," * bool(number)
            yield from _json_rows(piece, piece.outline.shape)
        yield b"]"
    yield b"}\n"


def _json_rows(reader: ArrayReader, shape: tuple[int, ...]) -> Iterator[bytes]:
    """Yield the next rows with commas between them. A row larger than a block is taken apart."""
    if shape[1:] and math.prod(shape[1:]) * reader.outline.itemsize > BLOCK_BYTES:
        for number in range(shape[0]):
            yield b",[" if number else b"["
            yield from _json_rows(reader, shape[1:])
            yield b"]"
        return
    for number, block in enumerate(reader.blocks(shape)):
        yield b"," * bool(number) + msgspec.json.encode(block.tolist(), enc_hook=str)[1:-1]


def _csv(shards: Iterable[Readers]) -> Iterator[bytes]:
    """Yield a CSV table with one line per array row and one column per value in that row."""
    for number, shard in enumerate(shards):
        tables = _without_columns(shard)
        rows = {name: _shape(reader)[0] for name, reader in tables.items()}
        if len(set(rows.values())) > 1:
            message = f"CSV needs arrays with equal numbers of rows, not {rows}; use .npz or .json"
            raise MeshError("cannot-join", message)
        heads = (head for name in tables for head in _heads(name, shard))
        columns = (chain.from_iterable(each.blocks(_shape(each))) for each in tables.values())
        cells = (chain.from_iterable(map(np.ravel, row)) for row in zip(*columns, strict=True))
        yield from map(str.encode, islice(csv_lines(heads, cells, "\r\n"), bool(number), None))


def _heads(name: str, shard: Readers) -> list[str]:
    """Return an array's CSV column headings, from its column names or else its indices."""
    if names := shard.get(name + COLUMNS):
        return [f"{name}.{column}" for column in names.take(_shape(names))]
    return [".".join(map(str, (name, *index))) for index in np.ndindex(_shape(shard[name])[1:])]
