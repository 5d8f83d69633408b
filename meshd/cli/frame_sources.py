"""Reads the input frames of `meshd model infer` from a file or from stdin.

A frame is the input of one inference request: a set of arrays, keyed by the model's input names.
"""

import io
import os
import sys
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from pathlib import Path
from typing import Any

import msgspec
import numpy as np

from meshd.apps.serving.worker.tensors import check_frame_size
from meshd.base.intake.text import decode
from meshd.host.adapters.user_files import read_user_settings
from meshd.host.jobfiles.split_input import rows_of
from meshd.host.workers.child import arrays
from meshd.host.workers.child.arrays import Array
from protocols.errors import MALFORMED, InputError, MeshError

JSON_BYTES_MAX = 256 << 20
"""Maximum size of a JSON input file or of a line on stdin, in bytes."""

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
    path = path.expanduser()
    if not path.is_file():
        raise InputError("missing-file", f"{path} is not a file")
    if path.suffix.lower() != ".json":
        frames = _stored(path, rows=rows)
        return chain(list(islice(frames, 1)), frames)  # A bad file fails before the stream opens.
    whole = _from_json(read_user_settings(path, JSON_BYTES_MAX), str(path))
    return _rows(whole) if rows else [whole]


def _rows(whole: Frame) -> Iterator[Frame]:
    """Return a frame for each row. As in a job, an array of one value goes to every frame."""
    return (
        {name: array if array.size == 1 else array[row : row + 1] for name, array in whole.items()}
        for row in range(rows_of(whole))
    )


def _stored(path: Path, *, rows: bool) -> Iterator[Frame]:
    """Yield the frames of an .npy or .npz file, and read each only when it is needed."""
    try:
        with arrays.open_readers(path) as readers:
            whole = {name: reader.outline for name, reader in readers.items()}
            for number, frame in enumerate(_rows(whole) if rows else [whole]):
                check_frame_size(sum(array.nbytes for array in frame.values()))
                if rows and not number:
                    arrays.outlines(path)  # No row of a damaged archive may get an answer.
                yield {name: readers[name].take(array.shape) for name, array in frame.items()}
    except MeshError as error:
        raise InputError(error.code, f"{path}: {error.message}") from None


def _piped(stdin: io.BufferedReader) -> Iterator[Frame]:
    """Yield the frames on stdin, which are either JSON lines or concatenated .npy arrays."""
    if stdin.peek(1)[:1] != _NPY:
        for number, line in enumerate(iter(lambda: stdin.readline(JSON_BYTES_MAX + 1), b""), 1):
            where = f"line {number} of stdin"
            if len(line) > JSON_BYTES_MAX:
                raise InputError("bad-input", f"{where} exceeds {JSON_BYTES_MAX:,} bytes; use .npy")
            if (text := decode(line, where).text).strip():
                yield _from_json(text, where)
        return
    while stdin.peek(1):
        try:
            reader = arrays.ArrayReader(stdin)
            check_frame_size(reader.outline.nbytes)
            yield {"": reader.take(reader.outline.shape)}
        except MeshError as error:
            message = f"an array on stdin cannot be read: {error.message}"
            raise InputError("bad-input", message) from None


def _from_json(text: str, where: str) -> Frame:
    """Parse a frame from JSON: a nested list, or an object with a nested list per model input."""
    try:
        value: Any = msgspec.json.decode(text)
        named = value if isinstance(value, dict) else {"": value}
        return {name: np.asarray(each) for name, each in named.items()}
    except (*MALFORMED, ValueError) as error:
        raise InputError("bad-input", f"{where} is not a JSON array: {error}") from None
