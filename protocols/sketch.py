"""Sketches, which let a coordinator compare two model outputs without transferring either.

Different processors may add floating-point numbers in a different order, so correct outputs can
differ in their last digits. For each floating-point array, a sketch holds a few sums of all
elements with pseudo-random signs (an AMS sketch: Alon, Matias and Szegedy, 1996). The difference
between corresponding sums estimates the Euclidean distance between two arrays. All other content of
the outputs is hashed and must match exactly.
"""

import math
from typing import Annotated

import msgspec
from msgspec import Meta

SUMS = 16
"""Number of signed sums in the sketch of one array.

The squared distance is estimated as the mean of this many squared differences, which gives the
distance to within about 20%.
"""

SKETCHED_ARRAYS_MAX = 32
"""Maximum number of floating-point arrays in a sketch. An output with more gets no sketch."""

Number = Annotated[float, Meta(ge=-1e300, le=1e300)]


class ArraySketch(msgspec.Struct, frozen=True, array_like=True):
    """A random projection of one floating-point array, for estimating its distance to another.

    A complex number counts as two elements.

    In sum k, the element at index i is negated if bit k of h(i) is set, where bit 0 is the least
    significant. h(i) is the next output of a SplitMix64 generator whose state is i x
    0x9E3779B97F4A7C15. The distance between two arrays is estimated as the root mean square of the
    differences between their sums. The test vector `finished` contains the sketch of the single
    array `y` = [3.0, 4.0].
    """

    norm: Annotated[float, Meta(ge=0, le=1e300)]
    """The Euclidean (L2) norm of the array."""
    sums: Annotated[tuple[Number, ...], Meta(min_length=SUMS, max_length=SUMS)]
    """Sums of all the array's elements, each with a different fixed pattern of random signs."""


class Sketch(msgspec.Struct, frozen=True, array_like=True):
    """A small summary of a model's output, for comparing it with others within a tolerance.

    `exact` is a 16-byte BLAKE2b hash. For each array of the output, in order, it covers:

    1. The array's name, its NumPy type (such as `<f4`) and its shape as Python prints a tuple (such
       as `(2,)`), each followed by a zero byte.
    2. For an array that is not floating-point, its bytes in little-endian order.
    3. For a floating-point array, the non-finite values in each block of 65,536 elements that has
       any: first their indices in the array, as 8-byte little-endian integers, and then their
       values as Python prints a list (such as `[nan, inf]`). These values count as 0 in the
       `ArraySketch`.
    """

    exact: Annotated[bytes, Meta(min_length=16, max_length=16)]
    """BLAKE2b hash of everything that must match exactly.

    It covers the names, types and shapes of all arrays, and every value that is not a finite
    floating-point number.
    """
    arrays: Annotated[tuple[ArraySketch, ...], Meta(max_length=SKETCHED_ARRAYS_MAX)]
    """One sketch for each floating-point array of the output, in order."""


def alike(one: Sketch, other: Sketch, tolerance: float) -> bool:
    """Return whether two sketched outputs are equal within a relative tolerance.

    Their exact hashes must match, and the estimated distance between each pair of arrays must not
    exceed `tolerance` times the larger of their norms.
    """
    if one.exact != other.exact or len(one.arrays) != len(other.arrays):
        return False
    return all(map(lambda a, b: _near(a, b, tolerance), one.arrays, other.arrays))


def _near(one: ArraySketch, other: ArraySketch, tolerance: float) -> bool:
    apart = math.dist(one.sums, other.sums) / math.sqrt(SUMS)
    return apart <= tolerance * max(one.norm, other.norm)
