"""Reads .npy and .npz files without unpickling, and writes .npz files deterministically."""

import io
import math
import tokenize
import zipfile
import zlib
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import IO, Any, BinaryIO

import numpy as np
from numpy.typing import NDArray

from meshd.host.workers.child.passing_errors import raise_if_passing
from protocols.errors import MeshError

Array = NDArray[Any]

COLUMNS = ".columns"
"""Suffix of an array that holds column names: `x.columns` names the columns of `x`."""

ARRAYS_MAX = 1000
"""Maximum number of arrays in an input .npz file."""

BLOCK_BYTES = 1 << 18
"""Size of the blocks in which arrays are streamed. As Python lists they are many times larger."""

_HEADER_READERS = {
    (1, 0): np.lib.format.read_array_header_1_0,
    (2, 0): np.lib.format.read_array_header_2_0,
    (3, 0): np.lib.format.read_array_header_2_0,
}
"""The parser for each version of .npy. Version 3 only adds Unicode names for records' fields."""

_TRUNCATED = "it ends before the last value of an array"
"""The reason given for a file that is shorter than its header says."""

_KINDS = frozenset("biufcSU")
"""The accepted NumPy dtype kinds: booleans, numbers and strings, but no objects or dates."""
_ZIP_MAGIC = b"PK\x03\x04"
"""The first bytes of a zip archive, which distinguish an .npz file from an .npy file."""

_EPOCH = (1980, 1, 1, 0, 0, 0)
"""The fixed timestamp of every .npz member written: the earliest date that zip allows."""

_NOT_ARRAYS = (
    ValueError,
    TypeError,
    KeyError,
    EOFError,
    OSError,
    OverflowError,
    NotImplementedError,  # from zipfile, for an unsupported compression method
    SyntaxError,
    RuntimeError,  # from zipfile, for an encrypted archive
    tokenize.TokenError,
    zipfile.BadZipFile,
    zlib.error,
)
"""The exceptions that NumPy and `zipfile` raise for a malformed .npy or .npz file."""


class ArrayReader:
    """Reads the values of one .npy array in order, so that it need not fit in memory.

    Values are returned in C order and little-endian. An array that is stored in Fortran order is
    loaded whole at the first read. Every method raises "bad-input" for a malformed file.
    """

    def __init__(self, file: IO[bytes], name: str = "") -> None:
        self._file = file
        with _parsing():
            version = np.lib.format.read_magic(file)
            if version not in _HEADER_READERS:
                raise ValueError(f"its format has the unknown version {version}")
            shape, self._is_fortran, self._stored = _HEADER_READERS[version](file)
            _check_kind(name, self._stored)
            self.outline: Array = np.broadcast_to(_plain(np.zeros((), self._stored)), shape)
            """An array of zeros with the same shape and type, which takes no memory."""
        is_reordered = self._is_fortran or self._stored != self.outline.dtype
        self.is_plain = not is_reordered and not isinstance(file, zipfile.ZipExtFile)
        """Whether a file on disk holds the values exactly as they are returned."""
        self._position = 0

    def take(self, shape: tuple[int, ...]) -> Array:
        """Return the next values as an array of this shape. After the last, it starts over."""
        with _parsing():
            if self._is_fortran:
                self._file = io.BytesIO(self._read(self.outline.shape[::-1]).T.tobytes())
                self._is_fortran = False
            if 0 < self._position == self.outline.nbytes:
                self._file.seek(-self._position, io.SEEK_CUR)
                self._position = 0
            values = self._read(shape)
        self._position += values.nbytes
        return _plain(values)

    def blocks(self, shape: tuple[int, ...]) -> Iterator[Array]:
        """Yield the same values as `take`, in blocks of about `BLOCK_BYTES` or of a single row."""
        rows, *row = shape
        step = BLOCK_BYTES // (math.prod(row) * self.outline.itemsize or 1) or 1
        for begin in range(0, rows, step):
            yield self.take((min(step, rows - begin), *row))

    def copy(self, file: IO[bytes], shape: tuple[int, ...]) -> None:
        """Write the next values to `file`, as an .npy array of this shape."""
        file.write(npy_header(self.outline.dtype, shape))
        file.writelines(block.tobytes() for block in self.blocks((math.prod(shape),)))

    def _read(self, shape: tuple[int, ...]) -> Array:
        size = math.prod(shape) * self._stored.itemsize
        if len(data := self._file.read(size)) < size:
            raise ValueError(_TRUNCATED)
        return np.ndarray(shape, self._stored, data)


@contextmanager
def open_readers(path: Path, arrays_max: float = ARRAYS_MAX) -> Iterator[dict[str, ArrayReader]]:
    """Open an .npy or .npz file, and yield a reader for each array, named as `read` names them.

    Raises:
        MeshError: "bad-input" if the file is malformed or holds anything but numbers and text.
    """
    with ExitStack() as stack:
        readers = {}
        with _parsing():
            file = stack.enter_context(path.open("rb"))
            for name, member, size in _members(file, stack, arrays_max):
                readers[name] = ArrayReader(member, name)
                if member.tell() + readers[name].outline.nbytes > size:
                    raise ValueError(_TRUNCATED)
        yield readers


def outlines(path: Path) -> dict[str, Array]:
    """Check a file as `read` does, and return the `ArrayReader.outline` of each of its arrays."""
    with open_readers(path) as readers:
        for name, reader in readers.items():
            if name:  # The checksum of an archive's member is verified at its end.
                deque(reader.blocks((reader.outline.size,)), 0)
        return {name: reader.outline for name, reader in readers.items()}


def read(path: Path) -> dict[str, Array]:
    """Return the arrays of an .npz file by name, or the array of an .npy file under the name "".

    Decompressed size is not checked here; the worker's memory limit stops a zip bomb.

    Raises:
        MeshError: "bad-input" if the file is malformed or holds anything but numbers and text.
    """
    with _parsing(), path.open("rb") as file, ExitStack() as stack:
        arrays = {
            name: np.lib.format.read_array(member, allow_pickle=False)
            for name, member, _ in _members(file, stack, ARRAYS_MAX)
        }
    for name, array in arrays.items():
        _check_kind(name, array.dtype)
    return {name: _plain(array) for name, array in arrays.items()}


def concatenate(parts: list[dict[str, Array]]) -> dict[str, Array]:
    """Merge sets of named arrays, concatenating arrays of the same name along the first axis.

    Raises:
        MeshError: "bad-input" if arrays of the same name are incompatible.
    """
    names = dict.fromkeys(name for part in parts for name in part)
    try:
        return {name: _joined([part[name] for part in parts if name in part]) for name in names}
    except ValueError as error:
        message = f"arrays with the same name in several inputs cannot be concatenated: {error}"
        raise MeshError("bad-input", message) from None


def write(path: Path | BinaryIO, arrays: dict[str, Array]) -> None:
    """Write an .npz file whose bytes depend only on the arrays' names, order, types and values.

    Results are compared by hash. Members therefore have a fixed timestamp, unlike those of
    `numpy.savez`, and are not compressed, because zlib's output differs between versions.

    Raises:
        ValueError: If an array holds Python objects.
    """
    with zipfile.ZipFile(path, "w", zipfile.ZIP_STORED) as archive:
        for name, array in arrays.items():
            with new_member(archive, name) as file:
                np.lib.format.write_array(file, _plain(array), allow_pickle=False)


def new_member(archive: zipfile.ZipFile, name: str) -> IO[bytes]:
    """Open the member of an .npz file for writing one array, with fixed metadata."""
    member = zipfile.ZipInfo(name + ".npy", _EPOCH)
    member.create_system = 3
    member.external_attr = 0o600 << 16
    return archive.open(member, "w", force_zip64=True)


def npy_header(dtype: np.dtype[Any], shape: tuple[int, ...]) -> bytes:
    """Return the start of an .npy file, which the values follow in C order."""
    file = io.BytesIO()
    fields = {"descr": dtype.str, "fortran_order": False, "shape": shape}
    np.lib.format.write_array_header_1_0(file, fields)
    return file.getvalue()


def _members(
    file: IO[bytes], stack: ExitStack, arrays_max: float
) -> Iterator[tuple[str, IO[bytes], int]]:
    """Yield the name, the open .npy file and the size of each array. `stack` closes them."""
    size = file.seek(0, io.SEEK_END)
    file.seek(0)
    magic = file.read(len(_ZIP_MAGIC))
    file.seek(0)
    if magic != _ZIP_MAGIC:
        yield "", file, size
        return
    archive = stack.enter_context(zipfile.ZipFile(file))
    members = archive.infolist()
    if len(members) > arrays_max:
        raise ValueError(f"it holds {len(members)} arrays; at most {arrays_max} are read")
    for member in members:
        name = member.filename.removesuffix(".npy")
        yield name, stack.enter_context(archive.open(member)), member.file_size


@contextmanager
def _parsing() -> Iterator[None]:
    try:
        yield
    except _NOT_ARRAYS as error:
        raise_if_passing(error)
        raise MeshError("bad-input", f"the input is not a .npy or .npz file: {error}") from None


def _check_kind(name: str, dtype: np.dtype[Any]) -> None:
    if dtype.kind not in _KINDS:
        message = f"array {name!r} of the input holds {dtype}, not numbers or text"
        raise MeshError("bad-input", message)


def _joined(arrays: list[Array]) -> Array:
    return arrays[0] if len(arrays) == 1 else np.concatenate(arrays)


def _plain(array: Array) -> Array:
    """Return the array in C order and little-endian byte order.

    `np.ascontiguousarray` is avoided because it would give a scalar one dimension.
    """
    return np.asarray(array, dtype=array.dtype.newbyteorder("<"), order="C")
