"""Computes the sketch of a model's output, with which two outputs can be compared approximately.

`protocols/sketch.py` defines sketches and the comparison.
"""

import hashlib
from collections.abc import Mapping

import numpy as np
from numpy.typing import NDArray

from meshd.host.workers.child.arrays import Array
from protocols.sketch import SKETCHED_ARRAYS_MAX, SUMS, ArraySketch, Sketch

_PART_VALUES = 65_536
"""Number of array values that are sketched at a time, which bounds temporary memory."""


def sketch_of(arrays: Mapping[str, Array]) -> Sketch | None:
    """Return a sketch of `arrays`: random projections of the floats, and a hash of the rest.

    Returns None if there are too many floating-point arrays. Outputs must then be exactly equal.
    """
    exact = hashlib.blake2b(digest_size=16)
    sketches = []
    for name, array in arrays.items():
        exact.update(f"{name}\0{array.dtype.newbyteorder('<').str}\0{array.shape}\0".encode())
        if array.dtype.kind not in "fc":
            exact.update(np.asarray(array, array.dtype.newbyteorder("<")).tobytes())
            continue
        values = np.ascontiguousarray(array, np.complex128 if array.dtype.kind == "c" else float)
        sketches.append(_sketched(values.view(float).ravel(), exact))
    return Sketch(exact.digest(), tuple(sketches)) if len(sketches) <= SKETCHED_ARRAYS_MAX else None


def _sketched(values: NDArray[np.float64], exact: hashlib.blake2b) -> ArraySketch:
    """Return the norm and random projections of `values`; hash non-finite ones into `exact`."""
    sums = np.zeros(SUMS)
    squares = 0.0
    for begin in range(0, values.size, _PART_VALUES):
        part = values[begin : begin + _PART_VALUES]
        special = np.flatnonzero(~np.isfinite(part))
        if special.size:  # NaNs and infinities must match exactly, so hash their indices and values
            exact.update(
                (special + begin).astype("<i8").tobytes() + str(part[special].tolist()).encode()
            )
            part = np.where(np.isfinite(part), part, 0.0)
        sums += signs(np.arange(begin, begin + part.size, dtype=np.uint64)) @ part
        squares += float(part @ part)
    return ArraySketch(float(np.sqrt(squares)), tuple(sums.tolist()))


def signs(places: NDArray[np.uint64]) -> NDArray[np.float64]:
    """Return the pseudo-random sign (+1 or -1) of each array index in each projection.

    The shape is (SUMS, n). Each sign is one bit of the index's SplitMix64 hash.
    """
    mixed = (places + np.uint64(1)) * np.uint64(0x9E3779B97F4A7C15)
    mixed = (mixed ^ (mixed >> np.uint64(30))) * np.uint64(0xBF58476D1CE4E5B9)
    mixed = (mixed ^ (mixed >> np.uint64(27))) * np.uint64(0x94D049BB133111EB)
    mixed ^= mixed >> np.uint64(31)
    bits = (mixed >> np.arange(SUMS, dtype=np.uint64)[:, None]) & np.uint64(1)
    return np.where(bits == 1, -1.0, 1.0)
