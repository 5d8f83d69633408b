"""Reads .npy and .npz files without unpickling, and writes .npz files deterministically."""

from __future__ import annotations

import tokenize
import zipfile
import zlib
from pathlib import Path
from typing import Any, BinaryIO

import numpy as np
from numpy.typing import NDArray

from meshd.host.workers.child.passing_errors import raise_if_passing
from protocols.errors import MeshError

Array = NDArray[Any]

COLUMNS = ".columns"
"""Suffix of an array that holds column names: `x.columns` names the columns of `x`."""

ARRAYS_MAX = 1000
"""Maximum number of arrays in an input .npz file."""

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


def read(path: Path, *, mapped: bool = False) -> dict[str, Array]:
    """Return the arrays of an .npz file by name, or the array of an .npy file under the name "".

    Decompressed size is not checked here; the worker's memory limit stops a zip bomb.

    Args:
        path: The file to read.
        mapped: Memory-map an .npy file instead of loading it.

    Raises:
        MeshError: "bad-input" if the file is malformed or holds anything but numbers and text.
    """
    try:
        with path.open("rb") as file:
            magic = file.read(len(_ZIP_MAGIC))
            file.seek(0)
            if magic == _ZIP_MAGIC:
                arrays = _read_members(path)
            elif mapped:
                arrays = {"": np.lib.format.open_memmap(path, "r")}
            else:
                arrays = {"": np.lib.format.read_array(file, allow_pickle=False)}
    except _NOT_ARRAYS as error:
        raise_if_passing(error)
        raise MeshError("bad-input", f"the input is not a .npy or .npz file: {error}") from None
    for name, array in arrays.items():
        if array.dtype.kind not in _KINDS:
            message = f"array {name!r} of the input holds {array.dtype}, not numbers or text"
            raise MeshError("bad-input", message)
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
            member = zipfile.ZipInfo(name + ".npy", _EPOCH)
            member.create_system = 3
            member.external_attr = 0o600 << 16
            with archive.open(member, "w", force_zip64=True) as file:
                np.lib.format.write_array(file, _plain(array), allow_pickle=False)


def _read_members(path: Path) -> dict[str, Array]:
    arrays = {}
    with zipfile.ZipFile(path) as archive:
        members = archive.infolist()
        if len(members) > ARRAYS_MAX:
            raise ValueError(f"it holds {len(members)} arrays; at most {ARRAYS_MAX} are read")
        for member in members:
            with archive.open(member) as file:
                name = member.filename.removesuffix(".npy")
                arrays[name] = np.lib.format.read_array(file, allow_pickle=False)
    return arrays


def _joined(arrays: list[Array]) -> Array:
    return arrays[0] if len(arrays) == 1 else np.concatenate(arrays)


def _plain(array: Array) -> Array:
    """Return the array in C order and little-endian byte order.

    `np.ascontiguousarray` is avoided because it would give a scalar one dimension.
    """
    return np.asarray(array, dtype=array.dtype.newbyteorder("<"), order="C")
