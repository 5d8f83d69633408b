"""Encodes the named arrays of an inference request or response, which is called a frame.

The encoding is msgpack, which is faster to read than .npz. It is a list of `[name, dtype, shape,
data]`, with the dtype in NumPy's notation (`<f4`) and the data in C order. The name "" stands for
the model's only input.
"""

from collections.abc import Mapping
from typing import Any

import msgspec
import numpy as np

from meshd.host.workers.child.arrays import Array
from protocols.errors import MALFORMED, InputError
from protocols.serve import TENSORS_BYTES_MAX

_KINDS = "biufcSU"
"""The NumPy dtype kinds allowed in a frame: booleans, numbers and strings."""

_decoder = msgspec.msgpack.Decoder(list[tuple[str, str, tuple[int, ...], bytearray]])


def pack_tensors(arrays: Mapping[str, Any]) -> bytes:
    """Encode named arrays, or values that convert to arrays, as the bytes of one frame.

    Raises:
        InputError: "bad-input" if a value is not an array of numbers or text, or the result exceeds
            `TENSORS_BYTES_MAX`.
    """
    rows = []
    for name, value in arrays.items():
        try:
            array = np.asarray(value)
        except ValueError as error:
            raise InputError("bad-input", f"a frame is not an array: {error}") from None
        if array.dtype.kind not in _KINDS:
            raise InputError("bad-input", f"a frame holds {array.dtype}, not numbers or text")
        check_frame_size(array.nbytes)
        rows.append((name, array.dtype.str, array.shape, array.tobytes()))
    data = msgspec.msgpack.encode(rows)
    check_frame_size(len(data))
    return data


def check_frame_size(size: int) -> None:
    """Raise "bad-input" if arrays of `size` bytes do not fit into one frame."""
    if size > TENSORS_BYTES_MAX:
        message = f"these arrays have {size:,} bytes; a frame's limit is {TENSORS_BYTES_MAX:,}"
        raise InputError("bad-input", message)


def unpack_tensors(data: bytes) -> dict[str, Array]:
    """Decode the bytes of a frame into named arrays in native byte order.

    Raises:
        InputError: "bad-input" if the data is malformed or holds anything but numbers and text.
    """
    try:
        rows = _decoder.decode(data)
        arrays = {name: np.frombuffer(raw, kind).reshape(shape) for name, kind, shape, raw in rows}
    except (*MALFORMED, ValueError, TypeError, SyntaxError) as error:
        raise InputError("bad-input", f"a frame cannot be read: {error}") from None
    if any(array.dtype.kind not in _KINDS for array in arrays.values()):
        raise InputError("bad-input", "a frame holds neither numbers nor text")
    return {
        name: array.astype(array.dtype.newbyteorder("="), copy=False)
        for name, array in arrays.items()
    }
