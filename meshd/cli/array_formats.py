"""Concatenates the output arrays of a model's shards into one NPZ, CSV or JSON file."""

from __future__ import annotations

import io
import zipfile
from collections.abc import Iterable, Iterator
from pathlib import Path

import msgspec
import numpy as np

from meshd.base.escaping import csv_lines
from meshd.cli.scratch_folder import scratch_folder
from meshd.host.jobfiles.content import Content
from meshd.host.workers.child import arrays
from meshd.host.workers.child.arrays import COLUMNS, Array
from protocols.errors import MeshError

Arrays = dict[str, Array]


def format_outputs(outputs: Iterable[bytes], ending: str) -> Iterator[bytes]:
    """Concatenate the shards' arrays along their first axis, and yield the file in chunks.

    Only one shard is held in memory at a time.

    Args:
        outputs: The output of each shard, as the bytes of an .npz file.
        ending: File extension that selects the format: ".csv", ".json", or anything else for NPZ.

    Raises:
        MeshError: "cannot-join" if an output is not an .npz file or the arrays do not fit together.
    """
    if ending == ".csv":
        yield from _csv(_shards(outputs))
        return
    with scratch_folder() as folder:
        pieces = _spooled(_shards(outputs), folder)
        yield from _json(pieces) if ending == ".json" else _npz(pieces, folder / "all.npz")


def _shards(outputs: Iterable[bytes]) -> Iterator[Arrays]:
    """Decode each shard's output, checking that all shards have the same arrays and row shapes.

    A scalar becomes an array of one row. Arrays of column names are kept only for the first shard.
    """
    first = None
    for output in outputs:
        try:
            with np.load(io.BytesIO(output), allow_pickle=False) as archive:
                shard = {name: np.atleast_1d(archive[name]) for name in archive.files}
        except (ValueError, OSError, zipfile.BadZipFile) as error:
            raise _cannot_join(f"a shard's output is not an .npz file: {error}") from None
        shapes = {name: array.shape[1:] for name, array in shard.items()}
        if first not in (None, shapes):
            raise _cannot_join(f"the shards have different arrays: rows of {first} and {shapes}")
        yield shard if first is None else _without_columns(shard)
        first = shapes


def _without_columns(shard: Arrays) -> Arrays:
    """Return a shard's arrays, leaving out those that only hold column names."""
    names = [name + COLUMNS for name in shard]
    return {name: array for name, array in shard.items() if name not in names}


def _cannot_join(reason: str) -> MeshError:
    return MeshError("cannot-join", f"{reason}; write a file for each shard with -o FOLDER/")


def _spooled(shards: Iterable[Arrays], folder: Path) -> dict[str, list[Path]]:
    """Save each array of each shard to a file in `folder`, and return the paths by array name."""
    pieces: dict[str, list[Path]] = {}
    for number, shard in enumerate(shards):
        for index, (name, array) in enumerate(shard.items()):
            pieces.setdefault(name, []).append(folder / f"{number}-{index}.npy")
            np.save(pieces[name][-1], array)
    return pieces


def _npz(pieces: dict[str, list[Path]], target: Path) -> Iterator[bytes]:
    """Concatenate the spooled arrays into the .npz file `target`, and return its chunks."""
    with zipfile.ZipFile(target, "w") as archive:
        for name, paths in pieces.items():
            forms = [(a.dtype, a.shape) for a in (arrays.read(p, mapped=True)[""] for p in paths)]
            # String arrays differ in width from shard to shard, so use the widest type.
            dtype = np.result_type(*dict.fromkeys(dtype for dtype, _ in forms))
            shape = (sum(shape[0] for _, shape in forms), *forms[0][1][1:])
            header = {"descr": dtype.str, "fortran_order": False, "shape": shape}
            with archive.open(f"{name}.npy", "w", force_zip64=True) as file:
                np.lib.format.write_array_header_1_0(file, header)
                for path in paths:
                    file.write(np.load(path).astype(dtype).tobytes())
    return Content.of(target).chunks()


def _json(pieces: dict[str, list[Path]]) -> Iterator[bytes]:
    """Yield a JSON object with one nested list per array. NaN and infinity become null."""
    yield b"{"
    for index, (name, paths) in enumerate(pieces.items()):
        yield b"," * bool(index) + msgspec.json.encode(name) + b":["
        texts = (msgspec.json.encode(np.load(path).tolist(), enc_hook=str)[1:-1] for path in paths)
        for number, text in enumerate(filter(None, texts)):
            yield b"," * bool(number) + text
        yield b"]"
    yield b"}\n"


def _csv(shards: Iterable[Arrays]) -> Iterator[bytes]:
    """Yield a CSV table with one line per array row and one column per value in that row."""
    for number, shard in enumerate(shards):
        tables = _without_columns(shard)
        rows = {name: len(array) for name, array in tables.items()}
        if len(set(rows.values())) > 1:
            message = f"CSV needs arrays with equal numbers of rows, not {rows}; use .npz or .json"
            raise MeshError("cannot-join", message)
        heads = (head for name in tables for head in _heads(name, shard))
        cells = (
            [value for values in row for value in np.ravel(values)]
            for row in zip(*tables.values(), strict=True)
        )
        header, *lines = csv_lines(heads, cells, "\r\n")
        yield "".join(lines if number else [header, *lines]).encode()


def _heads(name: str, shard: Arrays) -> list[str]:
    """Return an array's CSV column headings, from its column names or else its indices."""
    if name + COLUMNS in shard:
        return [f"{name}.{column}" for column in shard[name + COLUMNS]]
    return [".".join(map(str, (name, *index))) for index in np.ndindex(shard[name].shape[1:])]
