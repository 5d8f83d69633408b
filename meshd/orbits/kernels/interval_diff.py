"""A linear merge that finds the site pairs whose time intervals differ between two sorted lists."""

from typing import NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.orbits.kernels import inner, kernel

IntArray: TypeAlias = NDArray[np.int64]


class PairIntervals(NamedTuple):
    """Time intervals [begin, finish) of site pairs, as columns sorted by (pair, begin)."""

    pair: IntArray
    begin: IntArray
    finish: IntArray


@kernel
def differing_pairs(one: PairIntervals, other: PairIntervals) -> IntArray:
    """Return the pair key of every interval that occurs in only one of two sorted lists.

    The keys are ascending, and a key is repeated if several of its intervals differ.
    """
    pairs = np.empty(one.pair.size + other.pair.size, np.int64)
    count = 0
    a = 0
    b = 0
    while a < one.pair.size or b < other.pair.size:
        order = _order(one, a, other, b)
        if order != 0:
            pairs[count] = one.pair[a] if order < 0 else other.pair[b]
            count += 1
        a += order <= 0
        b += order >= 0
    return pairs[:count]


@inner
def _order(one: PairIntervals, a: int, other: PairIntervals, b: int) -> int:
    """Compare interval `a` of `one` with interval `b` of `other`, returning -1, 0 or 1.

    An index at the end of its list sorts last.
    """
    if b == other.pair.size:
        return -1
    if a == one.pair.size:
        return 1
    mine = (one.pair[a], one.begin[a], one.finish[a])
    theirs = (other.pair[b], other.begin[b], other.finish[b])
    return -1 if mine < theirs else 1 if mine > theirs else 0
