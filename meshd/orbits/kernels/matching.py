"""Greedy b-matching, which assigns the laser terminals of satellites to ranked pairs.

Pairs are taken best first, provided that both satellites still have a free terminal.
"""

from typing import TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.orbits.kernels import kernel, part

IntArray: TypeAlias = NDArray[np.int64]
ByteArray: TypeAlias = NDArray[np.int8]

ALL_SIDES = 15
"""The bit mask in which all four terminals of a satellite (ahead, behind, east, west) are free."""

_AT_ONCE = 4_096
"""Number of candidate pairs that `match_sides` prefilters in one branch-free batch."""


@kernel
def match(i: IntArray, j: IntArray, free: ByteArray) -> ByteArray:
    """Greedily select the pairs (i, j), in order, for which both satellites have a free terminal.

    `free` holds each satellite's number of free terminals and is decremented in place.

    Returns:
        An array with 1 for each selected pair and 0 for the others.
    """
    taken = np.zeros(i.size, np.int8)
    _match(i, j, free, taken)
    return taken


@kernel
def match_sides(i: IntArray, j: IntArray, side: ByteArray, free: ByteArray) -> ByteArray:
    """Greedily select laser pairs (i, j) in three passes, preferring terminals that face the peer.

    The first pass builds a spanning forest (Kruskal, 1956) from pairs whose facing terminals are
    both free. The second takes the other pairs whose facing terminals are free, and the third uses
    any free terminals. Terminals are never released, so the second pass only revisits the pairs
    that the first skipped as already connected. Most pairs are rejected by a branch-free prefilter.

    Args:
        side: The terminal of i that faces j (`AHEAD`, `BEHIND`, `EAST` or `WEST`). Satellite j uses
            the opposite one.
        free: Each satellite's number of free terminals, which is decremented in place.

    Returns:
        An array with 1 for each selected pair and 0 for the others.
    """
    taken = np.zeros(i.size, np.int8)
    joined = np.empty(i.size, np.int64)
    many = 0
    sides = (ALL_SIDES * (free > 0)).astype(np.int8)
    parent = np.arange(free.size)
    some = np.empty(_AT_ONCE, np.int64)
    for begin in range(0, i.size, _AT_ONCE):
        count = 0
        for row in range(begin, min(begin + _AT_ONCE, i.size)):
            some[count] = row
            count += _fits(sides, i[row], j[row], side[row])
        for row in some[:count]:
            a = i[row]
            b = j[row]
            own = side[row]
            if _fits(sides, a, b, own):
                if _join(parent, a, b):
                    _take(sides, free, a, b, own)
                    taken[row] = 1
                else:
                    joined[many] = row
                    many += 1
    for row in joined[:many]:
        a = i[row]
        b = j[row]
        own = side[row]
        if _fits(sides, a, b, own):
            _take(sides, free, a, b, own)
            taken[row] = 1
    _match(i, j, free, taken)
    return taken


@kernel
def _match(i: IntArray, j: IntArray, free: ByteArray, taken: ByteArray) -> None:
    for row in range(i.size):
        a = i[row]
        b = j[row]
        # Test both ends in one branch. It is rarely taken, so the CPU predicts it well.
        if (free[a] > 0) & (free[b] > 0) and not taken[row]:
            free[a] = free[a] - 1
            free[b] = free[b] - 1
            taken[row] = 1


@part
def _fits(sides: ByteArray, a: int, b: int, own: int) -> int:
    """Return 1 if terminal `own` of satellite a and the opposite terminal of b are free, else 0.

    `sides` holds a bit mask of free terminals for each satellite.
    """
    return int((sides[a] >> own) & (sides[b] >> (own ^ 1)) & 1)


@part
def _take(sides: ByteArray, free: ByteArray, a: int, b: int, own: int) -> None:
    """Mark terminal `own` of satellite a and the opposite terminal of satellite b as used."""
    free[a] = free[a] - 1
    free[b] = free[b] - 1
    sides[a] = sides[a] & ~(1 << own) if free[a] > 0 else 0
    sides[b] = sides[b] & ~(1 << (own ^ 1)) if free[b] > 0 else 0


@part
def _root(parent: IntArray, a: int) -> int:
    """Return the union-find root of a satellite, shortening the path to it by path halving."""
    while parent[a] != a:
        parent[a] = parent[parent[a]]
        a = parent[a]
    return a


@part
def _join(parent: IntArray, a: int, b: int) -> bool:
    """Merge the union-find sets of two satellites, and return False if they were already one set.

    The root of a set is its lowest member.
    """
    a = _root(parent, a)
    b = _root(parent, b)
    parent[max(a, b)] = min(a, b)
    return a != b


@kernel
def parts(i: IntArray, j: IntArray, count: int) -> IntArray:
    """Label the connected components of a graph with `count` satellites and the edges (i, j).

    Returns:
        The lowest satellite index in each satellite's component, of shape (count,).
    """
    parent = np.arange(count)
    for row in range(i.size):
        _join(parent, i[row], j[row])
    for a in range(count):
        parent[a] = _root(parent, a)
    return parent
