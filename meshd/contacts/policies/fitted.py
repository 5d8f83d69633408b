"""Lasting laser pairs for a real catalogue, the same on every node without a message.

A catalogue has no slots, and neighbours come and go, so pairs are selected for blocks of time
aligned on UTC, from what nearly does not change as satellites move (`kernels/pair_ranking.py`).
Most links of one block are selected again in the next. Where two blocks differ, satellites change
over plane after plane, so that the whole mesh is not without links at once. The reasons are in
docs/design/contacts.md.

Four terminals a satellite: ahead, behind, east, west. East means a plane whose node lies further
east; seen from the satellite that is starboard on the way up and port on the way down.

`PairSelections` has the pairs of all blocks; `select_pairs` selects those of one. Its candidates
are pairs that stay near each other all around their orbits: `near_pairs`.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Any, NamedTuple

import numpy as np

from meshd.contacts.intervals import BoolArray, Intervals, merge_adjacent, sorted_intervals
from meshd.contacts.link_policy import LinkPolicy
from meshd.contacts.trajectory import FloatArray, IntArray
from meshd.kernels.matching import match_sides, parts
from meshd.kernels.pair_ranking import (
    ByteArray,
    Orbits,
    PairCriteria,
    RankedPairs,
    hashes,
    rank_pairs,
    replaced,
)
from meshd.sky.propagate import EARTH_RADIUS_KM, Sgp4, mean_motion_rad_s
from meshd.sky.sky import Sky
from protocols.types import HOUR, MINUTE, SECOND, Instant

BLOCK_NS = 3 * HOUR
JOIN_NS = 30 * MINUTE
SLOT_NS = 30 * SECOND
"""Satellites change over from one block to the next within JOIN_NS of the join, slot by slot."""

BLOCKS_MAX = 4
"""Blocks that are cached."""

PHASES = 8
"""Blocks for which a pair keeps its rank."""

SMALL_COMPONENT = 0.1
"""Satellites in a component of less than this part of all keep a terminal free."""

LINKED_SHELLS = 8
"""So does every so many-th satellite where there are several shells."""

RING_KM = 800.0
SIDE_KM = 1_600.0
"""Best mean ranges along a plane and across: with these 20 city pairs had the shortest routes."""

_BIN_KM = 200.0  # wide, so that links do not change over a few km of drift
_SIGHT_MARGIN_KM = 30.0  # orbits are not quite circles: +-10 km of J2 at both ends
# Along-track drift of a pair in km an hour: under 20 it lasts a day, under 200 some hours.
_SLOW_KM_H = 20.0
_QUICK_KM_H = 200.0

MEAN_RANGE_MAX_KM = 3_000.0

SPARSE_MAX = 256
HIGH_MAX = 4_096
HIGH_KM = 2_000.0
"""That range is for dense low shells. It does not hold in a sky of up to SPARSE_MAX satellites, nor
among up to HIGH_MAX above HIGH_KM."""

_ONE_CLASS_MAX = 12_000
"""Up to so many satellites each is compared with all others."""

_NEAR_WANTED = 256
"""With more, each has about so many near candidates, to a factor of the root of 2."""

_SAMPLE = 256
_ROWS_AT_ONCE = 1_024


class PairSelections:
    """The lasting pairs of a sky under a policy, block by block."""

    def __init__(self, sky: Sky, policy: LinkPolicy) -> None:
        self._sky = sky
        self._policy = policy
        self._blocks: dict[int, PairSelection] = {}

    def block(self, number: int) -> PairSelection:
        if number not in self._blocks:
            if len(self._blocks) >= BLOCKS_MAX:
                del self._blocks[min(self._blocks)]
            self._blocks[number] = select_pairs(self._sky, self._policy, number)
        return self._blocks[number]

    def changed(self, sky: Sky, satellite: int) -> PairSelections:
        """The selections after one satellite's elements have changed; cached blocks are updated."""
        other = PairSelections(sky, self._policy)
        other._blocks = {
            number: reselect_pairs(block, number, sky, self._policy, satellite)
            for number, block in self._blocks.items()
        }
        return other

    def runs(self, start: Instant, end: Instant) -> Intervals:
        """When each lasting pair is selected, for all blocks that reach into [start, end).

        `pair` is a * n + b.
        """
        first = start // BLOCK_NS
        if start - first * BLOCK_NS < JOIN_NS:
            first -= 1  # its links may not have ended
        blocks: list[Intervals] = []
        for number in range(first, -(-end // BLOCK_NS)):
            selection = self.block(number)
            begin = np.full(selection.pairs.size, number * BLOCK_NS)
            block = Intervals(selection.pairs, begin, begin + BLOCK_NS)
            if blocks:
                join = _join(blocks[-1].pair, selection, self._policy.terminals)
                blocks[-1].finish[np.searchsorted(blocks[-1].pair, join.old)] += join.until_ns
                block.begin[np.searchsorted(block.pair, join.new)] += join.from_ns
            blocks.append(block)
        return merge_adjacent(sorted_intervals(*blocks))


def changeover_slots(orbits: Orbits) -> IntArray:
    """At which slot after a join each satellite changes over, (n,).

    By the distance of its node from the equinox, folded: neighbours have the same slot or the next,
    and a satellite's slot follows from its own elements alone.
    """
    slots = JOIN_NS // SLOT_NS
    node = np.abs(np.arctan2(orbits.normal[:, 0], -orbits.normal[:, 1]))
    part = np.nan_to_num(node / np.pi)
    return np.minimum((part * slots).astype(np.int64), slots - 1)


class _Join(NamedTuple):
    """What changes where one block follows another: pairs, ascending, and when after the join."""

    old: IntArray
    until_ns: IntArray
    new: IntArray
    from_ns: IntArray


def _join(before: IntArray, after: PairSelection, terminals: int) -> _Join:
    """A new pair begins at the later slot of its ends; an old one ends when its terminal is needed.

    A satellite's old links end one by one as its new ones begin and no terminal is free: so it
    never needs more terminals than it has.
    """
    n = after.every.motion_rad_s.size
    old = np.setdiff1d(before, after.pairs, assume_unique=True)
    new = np.setdiff1d(after.pairs, before, assume_unique=True)
    slot = changeover_slots(_only(after.every, 0))
    from_ns = np.maximum(slot[new // n], slot[new % n]) * SLOT_NS
    used = np.bincount(before // n, minlength=n) + np.bincount(before % n, minlength=n)
    # Both ends of every link as rows, by satellite; new ones in order of their begin.
    satellite = np.concatenate([new // n, new % n])
    start = np.concatenate([from_ns, from_ns])
    order = np.lexsort((start, satellite))
    start = np.append(start[order], JOIN_NS)
    first = np.searchsorted(satellite[order], np.arange(n + 1))
    ends = np.concatenate([old // n, old % n])
    by_end = np.argsort(ends, kind="stable")
    rank = np.empty(ends.size, dtype=np.int64)
    rank[by_end] = np.arange(ends.size) - np.searchsorted(ends[by_end], ends[by_end])
    taker = first[ends] + rank + (terminals - used[ends])
    until = np.where(taker < first[ends + 1], start[np.minimum(taker, start.size - 1)], JOIN_NS)
    return _Join(old, np.minimum(until[: old.size], until[old.size :]), new, from_ns)


class PairSelection(NamedTuple):
    """The pairs of one block, and all candidates."""

    every: Orbits
    """At the block's middle, then at the reference instants."""
    candidates: RankedPairs
    """Best first."""
    pairs: IntArray
    """The selected pairs as a * n + b, ascending."""


def select_pairs(sky: Sky, policy: LinkPolicy, block: int) -> PairSelection:
    """The lasting pairs of the block that begins at `block * BLOCK_NS`.

    Only pairs in view of each other all around the orbit, all through the block. Greedy, one link a
    terminal, best first: by how slowly they drift apart, then by how near they are to the best
    range and straight ahead or abeam, then by a hash of the two. First come links that connect
    separate components, so that the mesh is one; then each terminal keeps to its own side; then
    free ones take any.

    A pair is ranked by its positions at a reference instant that stays for PHASES blocks, and
    changes for each pair at another block: so few ranks, and few links, change between blocks.
    """
    states = sky.satellites.orbits(_instants(block))
    every = _orbits(*states, sky.satellites.mean_motions_rad_s())
    i, j = near_pairs(_only(every, 0), _usable(every))
    is_sparse = _sparse(every, policy)
    if not is_sparse.any():
        return _matched(every, _ranked(every, policy, i, j), policy.terminals, len(sky.shells))
    dense = ~(is_sparse[i] & is_sparse[j])
    sparse = np.flatnonzero(is_sparse)
    a, b = np.triu_indices(sparse.size, 1)
    both: tuple[Any, Any] = (
        _ranked(every, policy, i[dense], j[dense]),
        _ranked(every, policy, sparse[a], sparse[b], math.inf),
    )
    candidates = _best_first(RankedPairs(*(np.concatenate(two) for two in zip(*both, strict=True))))
    return _matched(every, candidates, policy.terminals, len(sky.shells), has_sparse=True)


def _sparse(every: Orbits, policy: LinkPolicy) -> BoolArray:
    """The satellites of which any two may be a lasting pair, however far apart."""
    is_sparse = np.zeros(every.motion_rad_s.size, dtype=bool)
    is_sparse[_usable(every)] = policy.rules > 1
    if is_sparse.size > SPARSE_MAX:
        is_sparse &= every.motion_rad_s < mean_motion_rad_s(HIGH_KM)
    return is_sparse if is_sparse.sum() <= HIGH_MAX else np.zeros_like(is_sparse)


def reselect_pairs(
    block: PairSelection, number: int, sky: Sky, policy: LinkPolicy, satellite: int
) -> PairSelection:
    """The block as `select_pairs` has it after a satellite's elements have changed.

    Only its own candidates are ranked again. The sky's satellites are propagated from elements.
    """
    satellites = sky.satellites
    assert isinstance(satellites, Sgp4)
    positions, velocities = satellites.orbit(satellite, _instants(number))
    motions = satellites.mean_motions_rad_s()
    orbit = _orbits(positions[:, None], velocities[:, None], motions[satellite : satellite + 1])
    every = Orbits(*(column.copy() for column in block.every))
    for column, new in zip(every[:4], orbit[:4], strict=True):
        column[:, satellite] = new[:, 0]
    every = every._replace(motion_rad_s=motions)
    if _sparse(every, policy).any() or _sparse(block.every, policy).any():
        return select_pairs(sky, policy, number)
    own = _ranked(every, policy, *near_one(_only(every, 0), _usable(every), satellite))
    return _matched(every, replaced(block.candidates, satellite, own), policy.terminals)


def _ranked(
    every: Orbits, policy: LinkPolicy, i: IntArray, j: IntArray, mean_km: float = MEAN_RANGE_MAX_KM
) -> RankedPairs:
    """Those of some pairs that last, best first."""
    criteria = _criteria(policy)._replace(mean_range_max_km=mean_km)
    return _best_first(rank_pairs(_only(every, 0), _only(every, slice(1, None)), criteria, i, j))


def _best_first(pairs: RankedPairs) -> RankedPairs:
    order = np.argsort(pairs.key, kind="stable")
    return RankedPairs(pairs.i[order], pairs.j[order], pairs.key[order], pairs.side[order])


def _instants(block: int) -> IntArray:
    """The middle of a block, then the reference instants of its phases."""
    middle = block * BLOCK_NS + BLOCK_NS // 2
    references = [(block + p) // PHASES * PHASES - p + PHASES // 2 for p in range(PHASES)]
    return np.array([middle, *(ref * BLOCK_NS for ref in references)], dtype=np.int64)


def _usable(every: Orbits) -> IntArray:
    """The satellites that have an orbit at all instants."""
    return np.flatnonzero(np.isfinite(every.along[..., 0]).all(axis=0))  # all three, or none


def _matched(
    every: Orbits, best: RankedPairs, terminals: int, shells: int = 0, *, has_sparse: bool = False
) -> PairSelection:
    """Match the best candidates, then again with a terminal less for satellites that need a link
    out of their component.

    A batch of satellites on its way up drifts past all others: it would spend all its terminals on
    itself. With one left each gets a passing link (`policies/nearest.py`). So does every so many-th
    satellite of several shells: no lasting link connects two inclinations.
    """
    n = every.motion_rad_s.size
    free = np.full(n, terminals, np.int8)
    taken = _match(best, free)
    component = parts(best.i[taken], best.j[taken], n)
    sparing: BoolArray = np.bincount(component, minlength=n)[component] < SMALL_COMPONENT * n
    if shells > 1:
        sparing |= np.arange(n) % LINKED_SHELLS == 0
    if has_sparse and (component != component[0]).any():  # of each component, for relays above
        order = np.argsort(component, kind="stable")
        place = np.arange(n) - np.searchsorted(component[order], component[order])
        sparing[order] |= place % LINKED_SHELLS == 0
    if sparing.any():
        taken = _match(best, np.where(sparing, free - 1, free))
    return PairSelection(every, best, np.sort(best.i[taken] * n + best.j[taken]))


def _match(best: RankedPairs, free: ByteArray) -> BoolArray:
    return np.asarray(match_sides(best.i, best.j, best.side, free.astype(np.int8)) != 0)


def _criteria(policy: LinkPolicy) -> PairCriteria:
    longest = policy.isl_range_max_km
    slew = policy.slew_max_deg_s
    return PairCriteria(
        grazing_radius_km=EARTH_RADIUS_KM + policy.grazing_altitude_km,
        range_max_km=math.inf if longest is None else float(longest),
        range_min_km=float(policy.isl_range_min_km),
        mean_range_max_km=MEAN_RANGE_MAX_KM,
        sight_margin_km=_SIGHT_MARGIN_KM,
        held_s=(BLOCK_NS / 2 + JOIN_NS) / SECOND,
        slew_rad_s=math.inf if slew is None else math.radians(slew),
        ring_km=RING_KM,
        side_km=SIDE_KM,
        bin_km=_BIN_KM,
        slow_km_h=_SLOW_KM_H,
        quick_km_h=_QUICK_KM_H,
    )


def _orbits(positions: FloatArray, velocities: FloatArray, motions: FloatArray) -> Orbits:
    """Orbits from states (instants, n, 3); NaN for satellites that have none."""
    radius = np.sqrt((positions**2).sum(axis=-1))
    out = positions / radius[..., None]
    along = velocities - out * (velocities * out).sum(axis=-1)[..., None]
    along = along / np.sqrt((along**2).sum(axis=-1))[..., None]
    return Orbits(out, along, np.cross(out, along), radius, motions)


def _only(orbits: Orbits, instants: int | slice) -> Orbits:
    out, along, normal, radius, motions = orbits
    return Orbits(out[instants], along[instants], normal[instants], radius[instants], motions)


# --- candidates ---
#
# The mean distance of two satellites around their orbits is that of their states, so near ones are
# found by a product of matrices. In a dense sky each has thousands of them, and needs four. There
# satellites fall into classes by a hash of their number, and each meets one class alone: the work
# shrinks with the number of classes, and every node still selects alike.


def near_pairs(orbits: Orbits, usable: IntArray) -> tuple[IntArray, IntArray]:
    """Pairs (i < j) of usable satellites that meet and whose mean range is at most 3,000 km.

    Nearly: the product is of single precision, and ranking checks again in double precision.
    `orbits` are those of one instant, `usable` ascending indices into them. In order.
    """
    state = _states(orbits, usable)
    cosine_min = _cosine_min(orbits, usable)
    classes = _class_count(orbits, usable)
    single = state.astype(np.float32)
    keys = [np.empty(0, np.int64)]
    for own, other in _meeting(_class_of(usable, classes), classes):
        for begin in range(0, own.size, _ROWS_AT_ONCE):
            rows = own[begin : begin + _ROWS_AT_ONCE]
            columns = other[begin:] if other is own else other
            i, j = np.nonzero(single[rows] @ single[columns].T > cosine_min)
            if other is own:
                ahead = j > i
                i = i[ahead]
                j = j[ahead]
            a = rows[i]
            b = columns[j]
            keys.append(np.minimum(a, b) * usable.size + np.maximum(a, b))
    pairs = np.concatenate(keys)
    if classes > 1:  # one class is in order
        pairs.sort()
    return usable[pairs // max(usable.size, 1)], usable[pairs % max(usable.size, 1)]


def near_one(orbits: Orbits, usable: IntArray, satellite: int) -> tuple[IntArray, IntArray]:
    """The pairs of one satellite in `near_pairs`."""
    others = usable[usable != satellite]
    if others.size == usable.size:
        return others[:0], others[:0]
    classes = _class_count(orbits, usable)
    own = _class_of(np.array([satellite]), classes)
    others = others[(_class_of(others, classes) + own) % classes == 0]
    outward = (orbits.out[others] * orbits.out[satellite]).sum(axis=1)
    cosine = (outward + (orbits.along[others] * orbits.along[satellite]).sum(axis=1)) / 2
    j = others[cosine > _cosine_min(orbits, usable)]
    return np.minimum(j, satellite), np.maximum(j, satellite)


def _states(orbits: Orbits, usable: IntArray) -> FloatArray:
    """Directions of position and motion as unit vectors in six dimensions, (n, 6)."""
    return np.asarray(np.hstack([orbits.out[usable], orbits.along[usable]]) / np.sqrt(2))


def _cosine_min(orbits: Orbits, usable: IntArray) -> float:
    least = float(orbits.radius_km[usable].min()) if usable.size else EARTH_RADIUS_KM
    return float(1 - (MEAN_RANGE_MAX_KM / least) ** 2 / 2 - 1e-4)


def _class_count(orbits: Orbits, usable: IntArray) -> int:
    """The number of classes: a power of 2, by how many near satellites each has.

    All nodes need the same, so it is computed in double precision, from a sample.
    """
    if usable.size <= _ONE_CLASS_MAX:
        return 1
    state = _states(orbits, usable)
    cosine_min = _cosine_min(orbits, usable)
    sample = state[:: usable.size // _SAMPLE]
    near = sum(int((state @ own > cosine_min).sum()) for own in sample)
    return 1 << max(0, round(math.log2(near / len(sample) / _NEAR_WANTED)))


def _class_of(satellites: IntArray, classes: int) -> IntArray:
    return np.asarray((hashes(satellites, satellites) % np.uint64(classes)).astype(np.int64))


def _meeting(class_of: IntArray, classes: int) -> Iterator[tuple[IntArray, IntArray]]:
    """The members of each two classes that meet, as places in `usable`; a class may meet itself."""
    members = [np.flatnonzero(class_of == number) for number in range(classes)]
    for number, own in enumerate(members):
        partner = -number % classes
        if number <= partner:
            yield own, members[partner]
