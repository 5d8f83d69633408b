"""Reads the input frames of `meshd model infer` from a file or from stdin.

A frame is the input of one inference request: a set of arrays, keyed by the model's input names.
"""

from __future__ import annotations

import io
import os
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, BinaryIO

import msgspec
import numpy as np

from meshd.base.intake.text import decode
from meshd.host.adapters.user_files import read_user_settings
from meshd.host.jobfiles.split_input import rows_of
from meshd.host.workers.child import arrays
from meshd.host.workers.child.arrays import Array
from protocols.errors import MALFORMED, InputError, MeshError

JSON_BYTES_MAX = 256 << 20
"""Maximum size of a JSON input file, in bytes."""

Frame = dict[str, Array]

_NPY = b"\x93"
"""First byte of every .npy file, which distinguishes binary arrays from JSON on stdin."""


def frames_of(path: Path | None, *, rows: bool) -> Iterable[Frame]:
    """Return the frames in an .npy, .npz or .json file, or those that arrive on stdin.

    Args:
        path: The file to read. None or "-" reads from stdin.
        rows: If true, each row of the file is a frame. Otherwise the whole file is one frame.

    Raises:
        InputError: If the input is missing or malformed.
    """
    if path is None or str(path) == "-":
        # Use a separate reader: a thread blocked on sys.stdin would keep Python from closing it.
        return _piped(os.fdopen(os.dup(sys.stdin.fileno()), "rb"))
    whole = _read(path.expanduser())
    if not rows:
        return [whole]
    count = rows_of(whole)
    return ({name: array[row : row + 1] for name, array in whole.items()} for row in range(count))


def as_npz(frame: Frame) -> bytes:
    """Encode a frame's arrays as the bytes of an .npz file."""
    file = io.BytesIO()
    arrays.write(file, frame)
    return file.getvalue()


def _read(path: Path) -> Frame:
    if not path.is_file():
        raise InputError("missing-file", f"{path} is not a file")
    if path.suffix.lower() == ".json":
        return _from_json(read_user_settings(path, JSON_BYTES_MAX), str(path))
    try:
        return arrays.read(path, mapped=True)
    except MeshError as error:
        raise InputError(error.code, f"{path}: {error.message}") from None


def _piped(stdin: io.BufferedReader) -> Iterator[Frame]:
    """Yield the frames on stdin, which are either JSON lines or concatenated .npy arrays."""
    if stdin.peek(1)[:1] != _NPY:
        for number, line in enumerate(stdin, 1):
            where = f"line {number} of stdin"
            if (text := decode(line, where).text).strip():
                yield _from_json(text, where)
        return
    while stdin.peek(1):
        try:
            yield {"": np.lib.format.read_array(_Unseekable(stdin), allow_pickle=False)}
        except ValueError as error:
            raise InputError("bad-input", f"an array on stdin cannot be read: {error}") from None


class _Unseekable:
    """A wrapper that exposes only `read`, so that NumPy does not try to seek in a pipe."""

    def __init__(self, file: BinaryIO) -> None:
        self.read = file.read


def _from_json(text: str, where: str) -> Frame:
    """Parse a frame from JSON: a nested list, or an object with a nested list per model input."""
    try:
        value: Any = msgspec.json.decode(text)
        named = value if isinstance(value, dict) else {"": value}
        return {name: np.asarray(each) for name, each in named.items()}
    except (*MALFORMED, ValueError) as error:
        raise InputError("bad-input", f"{where} is not a JSON array: {error}") from None
