"""The `fitted` policy, which selects long-lived laser pairs in a real satellite catalogue.

The selection is deterministic, so all nodes agree on it without exchanging messages. A catalogue
has no grid slots and neighbours change over time. Pairs are therefore selected for three-hour
blocks aligned to UTC, from quantities that barely change as satellites move
(`kernels/pair_ranking.py`). Most pairs are selected again in the next block. The others change over
one orbital plane at a time, so that the whole mesh never loses its links at once.
docs/design/routing.md gives the reasons.

Each satellite has four terminals: ahead, behind, east and west. East means towards a plane whose
ascending node lies further east, which is starboard while the satellite flies north and port while
it flies south.

`select_pairs` selects the pairs of one block, and `PairSelections` caches and joins the blocks. The
candidates come from `near_pairs`: satellites that stay close throughout their orbits. For a day
after a version of the sky takes effect, `_with_kept` prefers the pairs that it has carried over.
"""

import math
from collections.abc import Iterator
from typing import Any, NamedTuple

import numpy as np

from meshd.orbits.contacts.intervals import (
    BoolArray,
    Intervals,
    is_member,
    merge_adjacent,
    sorted_intervals,
)
from meshd.orbits.contacts.link_policy import LinkPolicy
from meshd.orbits.contacts.policies.kept import (
    KeptPairs,
    hashes_names,
    identities_of,
    keep_connected,
    pair_hashes,
    take_in_order,
    terminals_used,
)
from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from meshd.orbits.kernels.matching import match_sides, parts
from meshd.orbits.kernels.pair_ranking import (
    Orbits,
    PairCriteria,
    RankedPairs,
    hashes,
    rank_pairs,
    replaced,
)
from meshd.orbits.sky.propagate import EARTH_RADIUS_KM, Sgp4, mean_motion_rad_s
from meshd.orbits.sky.sky import Sky
from protocols.types import HOUR, MINUTE, SECOND, Instant

BLOCK_NS = 3 * HOUR
"""Length of a block: the period, aligned to UTC, for which long-lived laser pairs are selected."""

JOIN_NS = 30 * MINUTE
"""Length of the transition at the start of a block, in which satellites switch to its new pairs."""

SLOT_NS = 30 * SECOND
"""Interval at which successive groups of satellites switch pairs during a block transition."""

BLOCKS_MAX = 4
"""Maximum number of three-hour blocks whose pair selections are cached."""

PHASES = 8
"""Number of consecutive three-hour blocks for which a candidate pair keeps its rank.

Pairs are hashed into this many groups, and a different group is re-ranked at each block.
"""

SMALL_COMPONENT = 0.1
"""Fraction of all satellites below which a connected component counts as small.

Each satellite of a small component keeps one terminal free for a link to the rest of the mesh.
"""

LINKED_SHELLS = 8
"""Spacing of the satellites that keep a terminal free for links between shells: one in eight."""

RING_KM = 800.0
"""Preferred mean length of a laser link along an orbital plane.

Together with `SIDE_KM`, this value gave the shortest routes between 20 pairs of cities.
"""

SIDE_KM = 1_600.0
"""Preferred mean length of a laser link between orbital planes.

Together with `RING_KM`, this value gave the shortest routes between 20 pairs of cities.
"""

_BIN_KM = 200.0
"""Width of the bins in which a pair's deviation from the preferred geometry is ranked.

The bins are wide so that a few km of drift do not change the selection.
"""

_SIGHT_MARGIN_KM = 30.0
"""Safety margin subtracted from the longest line of sight that clears the atmosphere.

Orbits are not quite circular: the Earth's oblateness (J2) moves each end by up to 10 km either way.
"""

_SLOW_KM_H = 20.0
"""Along-track drift between two satellites below which their link lasts about a day."""

_QUICK_KM_H = 200.0
"""Along-track drift between two satellites below which their link lasts a few hours."""

MEAN_RANGE_MAX_KM = 3_000.0
"""Maximum distance, averaged over an orbit, between the satellites of a long-lived pair.

The limit suits dense, low shells. `SPARSE_MAX` and `HIGH_KM` define the exemptions.
"""

SPARSE_MAX = 256
"""Maximum number of satellites in a constellation that is exempt from `MEAN_RANGE_MAX_KM`."""

HIGH_MAX = 4_096
"""Maximum number of satellites above `HIGH_KM` for which `MEAN_RANGE_MAX_KM` is waived."""

HIGH_KM = 2_000.0
"""Altitude above which pairs of satellites are exempt from `MEAN_RANGE_MAX_KM`.

The exemption applies only if at most `HIGH_MAX` satellites fly that high.
"""

_TIE_BITS = np.uint64((1 << 40) - 1)
"""Mask of the bits in a pair's sort key that hold its hash. The higher bits hold its rank."""

_ONE_CLASS_MAX = 12_000
"""Maximum number of satellites for which the candidate search compares every pair."""

_NEAR_WANTED = 256
"""Target number of candidate peers per satellite if there are more than `_ONE_CLASS_MAX`.

The mean number is within a factor of sqrt(2) of this target.
"""

_SAMPLE = 256
"""Approximate number of satellites sampled to estimate how many close neighbours each has."""

_ROWS_AT_ONCE = 1_024
"""Number of satellites per matrix product in the candidate search, which bounds its memory."""


class PairSelections:
    """A cache of a constellation's long-lived laser pairs, selected per three-hour block."""

    def __init__(self, sky: Sky, policy: LinkPolicy) -> None:
        self._sky = sky
        self._policy = policy
        self._blocks: dict[int, PairSelection] = {}

    def block(self, number: int) -> PairSelection:
        """Return the selection for the block that starts at `number * BLOCK_NS`, and cache it."""
        if number not in self._blocks:
            if len(self._blocks) >= BLOCKS_MAX:
                del self._blocks[min(self._blocks)]
            self._blocks[number] = select_pairs(self._sky, self._policy, number)
        return self._blocks[number]

    def changed(self, sky: Sky, satellite: int) -> PairSelections:
        """Return a copy with the cached blocks updated for one satellite's new elements."""
        other = PairSelections(sky, self._policy)
        other._blocks = {
            number: reselect_pairs(block, number, sky, self._policy, satellite)
            for number, block in self._blocks.items()
        }
        return other

    def runs(self, start: Instant, end: Instant) -> Intervals:
        """Return when each long-lived pair is selected, in all blocks that overlap [start, end).

        A pair of satellites (a, b) has the key `a * n + b`, where n is the number of satellites.
        """
        first = start // BLOCK_NS
        if start - first * BLOCK_NS < JOIN_NS:
            first -= 1  # links of the previous block last into the transition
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
    """Return the 30 s slot of a block transition in which each satellite switches to new pairs.

    The slot is proportional to the absolute angle between the satellite's ascending node and the
    vernal equinox. Neighbours thus get the same or an adjacent slot, and each slot depends only on
    the satellite's own elements.
    """
    slots = JOIN_NS // SLOT_NS
    node = np.abs(np.arctan2(orbits.normal[:, 0], -orbits.normal[:, 1]))
    part = np.nan_to_num(node / np.pi)
    return np.minimum((part * slots).astype(np.int64), slots - 1)


class _Join(NamedTuple):
    """The laser pairs that end and begin in the transition from one block to the next.

    `old` and `new` hold ascending pair keys. `until_ns` says when each old pair ends and `from_ns`
    when each new pair begins, both measured from the block boundary.
    """

    old: IntArray
    until_ns: IntArray
    new: IntArray
    from_ns: IntArray


def _join(before: IntArray, after: PairSelection, terminals: int) -> _Join:
    """Schedule the transition from the pairs `before` to the pairs of the next block.

    A new pair begins at the later changeover slot of its two satellites. An old link is kept until
    a new one needs its terminal, or until the transition ends. A satellite therefore never needs
    more terminals than it has.

    A version of the sky may take effect during the transition. Its kept pairs therefore begin at
    once, and are the last to end.
    """
    n = after.every.motion_rad_s.size
    old = np.setdiff1d(before, after.pairs, assume_unique=True)
    new = np.setdiff1d(after.pairs, before, assume_unique=True)
    slot = changeover_slots(_only(after.every, 0))
    from_ns = np.maximum(slot[new // n], slot[new % n]) * SLOT_NS
    from_ns[is_member(new, after.pinned)] = 0
    used = terminals_used(before, n)
    # List both ends of every link, grouped by satellite, with new links sorted by start time.
    satellite = np.concatenate([new // n, new % n])
    start = np.concatenate([from_ns, from_ns])
    order = np.lexsort((start, satellite))
    start = np.append(start[order], JOIN_NS)
    first = np.searchsorted(satellite[order], np.arange(n + 1))
    ends = np.concatenate([old // n, old % n])
    by_end = np.lexsort((np.tile(is_member(old, after.pinned), 2), ends))
    rank = np.empty(ends.size, dtype=np.int64)
    rank[by_end] = np.arange(ends.size) - np.searchsorted(ends[by_end], ends[by_end])
    taker = first[ends] + rank + (terminals - used[ends])
    until = np.where(taker < first[ends + 1], start[np.minimum(taker, start.size - 1)], JOIN_NS)
    return _Join(old, np.minimum(until[: old.size], until[old.size :]), new, from_ns)


class PairSelection(NamedTuple):
    """The long-lived laser pairs selected for one block, with the data needed to update them."""

    every: Orbits
    """The orbits of all satellites at the block's midpoint, then at each ranking reference time."""
    candidates: RankedPairs
    """All pairs that can hold a link throughout the block, best first."""
    pairs: IntArray
    """The selected pairs (a, b) as ascending keys `a * n + b`, for n satellites."""
    pinned: IntArray
    """The ascending keys of the kept pairs of a version that takes effect in or after the block."""


def select_pairs(sky: Sky, policy: LinkPolicy, block: int) -> PairSelection:
    """Select the long-lived laser pairs for the block that starts at `block * BLOCK_NS`.

    Candidates are the pairs that stay in view of each other for the whole block. They are ranked by
    how slowly they drift apart, then by how close they are to the preferred range and to being
    straight ahead or abeam, then by a hash. Greedy matching assigns one link per terminal in three
    passes: links that join separate components, so that the mesh is connected; links for which both
    satellites have the terminal on the proper side free; and links on any free terminals.

    A pair is ranked by its geometry at a reference time that stays fixed for `PHASES` blocks. The
    reference times of different pairs advance at different blocks, so few ranks and few links
    change from one block to the next.
    """
    states = sky.satellites.orbits(_instants(block))
    every = _orbits(*states, sky.satellites.mean_motions_rad_s())
    names = _names_of(sky, policy)
    i, j = near_pairs(_only(every, 0), _usable(every), names)
    is_sparse = _sparse(every, policy)
    if not is_sparse.any():
        return _matched(sky, policy, block, every, _ranked(every, policy, names, i, j))
    dense = ~(is_sparse[i] & is_sparse[j])
    sparse = np.flatnonzero(is_sparse)
    a, b = np.triu_indices(sparse.size, 1)
    both: tuple[Any, Any] = (
        _ranked(every, policy, names, i[dense], j[dense]),
        _ranked(every, policy, names, sparse[a], sparse[b], math.inf),
    )
    candidates = _best_first(RankedPairs(*(np.concatenate(two) for two in zip(*both, strict=True))))
    return _matched(sky, policy, block, every, candidates)


def _names_of(sky: Sky, policy: LinkPolicy) -> IntArray | None:
    """Return the hashes of the satellites' names, or None if satellites are hashed by index."""
    return identities_of(sky, policy) if hashes_names(sky, policy) else None


def _sparse(every: Orbits, policy: LinkPolicy) -> BoolArray:
    """Return a mask of the satellites that may pair with each other at any mean distance."""
    is_sparse = np.zeros(every.motion_rad_s.size, dtype=bool)
    is_sparse[_usable(every)] = policy.rules > 1
    if is_sparse.size > SPARSE_MAX:
        is_sparse &= every.motion_rad_s < mean_motion_rad_s(HIGH_KM)
    return is_sparse if is_sparse.sum() <= HIGH_MAX else np.zeros_like(is_sparse)


def reselect_pairs(
    block: PairSelection, number: int, sky: Sky, policy: LinkPolicy, satellite: int
) -> PairSelection:
    """Update a block's selection after one satellite's orbital elements have changed.

    The result equals that of `select_pairs`, but only this satellite's candidates are re-ranked.
    `number` is the block's number, and `sky` holds the new elements and must use SGP4.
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
    names = _names_of(sky, policy)
    i, j = near_one(_only(every, 0), _usable(every), satellite, names)
    own = _ranked(every, policy, names, i, j)
    return _matched(sky, policy, number, every, replaced(block.candidates, satellite, own))


def _ranked(
    every: Orbits,
    policy: LinkPolicy,
    names: IntArray | None,
    i: IntArray,
    j: IntArray,
    mean_km: float = MEAN_RANGE_MAX_KM,
) -> RankedPairs:
    """Return the pairs among (i, j) that can hold a link throughout the block, best first."""
    criteria = _criteria(policy)._replace(mean_range_max_km=mean_km)
    now = _only(every, 0)
    if names is None:
        return _best_first(rank_pairs(now, _only(every, slice(1, None)), criteria, i, j))
    # The kernel hashes indices, so it gets only one reference time and its hashes are replaced.
    phases = (pair_hashes(names, i, j) % np.uint64(PHASES)).astype(np.int8)
    groups: list[Any] = []
    for phase in range(PHASES):
        rows = np.flatnonzero(phases == phase)
        reference = _only(every, slice(1 + phase, 2 + phase))
        groups.append(rank_pairs(now, reference, criteria, i[rows], j[rows]))
    ranked = RankedPairs(*(np.concatenate(column) for column in zip(*groups, strict=True)))
    ties = pair_hashes(names, ranked.i, ranked.j) & _TIE_BITS
    return _best_first(ranked._replace(key=ranked.key & ~_TIE_BITS | ties))


def _best_first(pairs: RankedPairs) -> RankedPairs:
    order = np.argsort(pairs.key, kind="stable")
    return RankedPairs(pairs.i[order], pairs.j[order], pairs.key[order], pairs.side[order])


def _instants(block: int) -> IntArray:
    """Return a block's midpoint, followed by the `PHASES` reference times used for ranking."""
    middle = block * BLOCK_NS + BLOCK_NS // 2
    references = [(block + p) // PHASES * PHASES - p + PHASES // 2 for p in range(PHASES)]
    return np.array([middle, *(ref * BLOCK_NS for ref in references)], dtype=np.int64)


def _usable(every: Orbits) -> IntArray:
    """Return the indices of the satellites whose orbit is known at all instants of `every`."""
    return np.flatnonzero(np.isfinite(every.along[..., 0]).all(axis=0))  # y and z are NaN if x is


def _matched(
    sky: Sky, policy: LinkPolicy, block: int, every: Orbits, best: RankedPairs
) -> PairSelection:
    """Assign terminals to the ranked candidates, reserving some for links between components.

    A newly launched batch that is still climbing drifts past all other satellites, so it would use
    all its terminals on links within the batch. The matching is therefore repeated with one
    terminal reserved on each satellite of a small component, and `policies/nearest.py` gives those
    terminals short-lived links. If there are several shells, one in `LINKED_SHELLS` satellites also
    reserves a terminal, because no long-lived link can join two inclinations.
    """
    n = every.motion_rad_s.size
    free = np.full(n, policy.terminals, np.int64)
    taken = _match(best, free)
    component = parts(best.i[taken], best.j[taken], n)
    sparing: BoolArray = np.bincount(component, minlength=n)[component] < SMALL_COMPONENT * n
    if len(sky.shells) > 1:
        sparing |= np.arange(n) % LINKED_SHELLS == 0
    if _sparse(every, policy).any() and (component != component[0]).any():
        # Reserve terminals in every component, for links to relays in higher orbits.
        sparing |= _some_of_each(component, _names_of(sky, policy))
    if sparing.any():
        free -= sparing
        taken = _match(best, free)
    fresh = np.sort(best.i[taken] * n + best.j[taken])
    return _with_kept(sky, policy, block, PairSelection(every, best, fresh, fresh[:0]), free)


def _some_of_each(component: IntArray, names: IntArray | None) -> BoolArray:
    """Return a mask of one in `LINKED_SHELLS` satellites, with at least one of each component."""
    n = component.size
    order = np.lexsort((np.arange(n) if names is None else names, component))
    place = np.empty(n, np.int64)
    place[order] = np.arange(n) - np.searchsorted(component[order], component[order])
    if names is None:
        return np.asarray(place % LINKED_SHELLS == 0)
    return np.asarray((place == 0) | (names % LINKED_SHELLS == 0))


def _with_kept(
    sky: Sky, policy: LinkPolicy, block: int, fresh: PairSelection, free: IntArray
) -> PairSelection:
    """Blend the pairs that versions of the sky have kept into a block's fresh selection.

    Up to the block in which a version takes effect, its pairs come first, and terminals are
    reserved for those that only `policies/nearest.py` can hold. In each later block, one more of
    `PHASES` groups of fresh pairs displaces them, so that the selection is the fresh one after a
    day. The groups take turns by the clock, so that frequent versions hold none of them up.

    Args:
        free: The number of terminals that each satellite has for long-lived pairs.
    """
    kept = KeptPairs.of(sky)
    ages = np.maximum(block - kept.since // BLOCK_NS, 0)
    held = kept.pair[ages < PHASES]
    if not held.size:
        return fresh
    n = free.size
    age = np.full(n, PHASES)
    for end in (kept.pair // n, kept.pair % n):
        np.minimum.at(age, end, ages)
    a, b = np.divmod(fresh.pairs, n)
    phase = (pair_hashes(identities_of(sky, policy), a, b) % np.uint64(PHASES)).astype(np.int64)
    is_due = (block + phase) % PHASES < np.maximum(age[a], age[b])
    first = fresh.pairs[is_due | is_member(fresh.pairs, np.sort(held))]
    candidates = fresh.candidates.i * n + fresh.candidates.j
    lasting = held[is_member(held, np.sort(candidates))]
    pairs = np.sort(keep_connected(lasting, fresh.pairs, free, first, first[:0]))
    pinned = np.sort(kept.pair[ages == 0])
    reserved = terminals_used(pinned[~is_member(pinned, pairs)], n)
    free = np.minimum(free, policy.terminals - reserved)
    for others in (fresh.pairs, candidates):
        left = np.maximum(free - terminals_used(pairs, n), 0)
        fitting = others[(left[others // n] > 0) & (left[others % n] > 0)]
        pairs = np.union1d(pairs, take_in_order(fitting[~is_member(fitting, pairs)], left))
    return fresh._replace(pairs=pairs, pinned=pinned)


def _match(best: RankedPairs, free: IntArray) -> BoolArray:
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
    """Convert positions and velocities, each (instants, satellites, 3), to `Orbits`.

    Satellites without a position get NaN.
    """
    radius = np.sqrt((positions**2).sum(axis=-1))
    out = positions / radius[..., None]
    along = velocities - out * (velocities * out).sum(axis=-1)[..., None]
    along = along / np.sqrt((along**2).sum(axis=-1))[..., None]
    return Orbits(out, along, np.cross(out, along), radius, motions)


def _only(orbits: Orbits, instants: int | slice) -> Orbits:
    """Select one instant, or a slice of instants, from orbits that have a leading time axis."""
    out, along, normal, radius, motions = orbits
    return Orbits(out[instants], along[instants], normal[instants], radius[instants], motions)


# --- Candidate search ---
#
# The mean distance between two satellites over an orbit follows from the dot product of their 6-D
# state vectors, so one matrix product finds all close pairs. In a dense constellation a satellite
# has thousands of close neighbours but needs only four. Satellites are then hashed into classes,
# and each is compared with just one class. This divides the work by the number of classes, and
# all nodes still select the same pairs.


def near_pairs(
    orbits: Orbits, usable: IntArray, names: IntArray | None = None
) -> tuple[IntArray, IntArray]:
    """Return the candidate pairs (i, j) whose mean distance over an orbit is at most 3,000 km.

    In a dense constellation, only pairs from matching hash classes are considered. The distance
    test is approximate because it uses single precision; ranking repeats it in double precision.

    Args:
        orbits: The orbits of all satellites at one instant.
        usable: The ascending indices of the satellites to consider.
        names: The hashes of all satellites' names, or None to hash their indices.

    Returns:
        The arrays i and j, with i < j, sorted by (i, j).
    """
    state = _states(orbits, usable)
    cosine_min = _cosine_min(orbits, usable)
    classes = _class_count(orbits, usable)
    single = state.astype(np.float32)
    keys = [np.empty(0, np.int64)]
    for own, other in _meeting(_class_of(usable, classes, names), classes):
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
    if classes > 1:  # with a single class the pairs are already sorted
        pairs.sort()
    return usable[pairs // max(usable.size, 1)], usable[pairs % max(usable.size, 1)]


def near_one(
    orbits: Orbits, usable: IntArray, satellite: int, names: IntArray | None = None
) -> tuple[IntArray, IntArray]:
    """Return the candidate pairs of `near_pairs` that include one satellite, as arrays (i, j)."""
    others = usable[usable != satellite]
    if others.size == usable.size:
        return others[:0], others[:0]
    classes = _class_count(orbits, usable)
    own = _class_of(np.array([satellite]), classes, names)
    others = others[(_class_of(others, classes, names) + own) % classes == 0]
    outward = (orbits.out[others] * orbits.out[satellite]).sum(axis=1)
    cosine = (outward + (orbits.along[others] * orbits.along[satellite]).sum(axis=1)) / 2
    j = others[cosine > _cosine_min(orbits, usable)]
    return np.minimum(j, satellite), np.maximum(j, satellite)


def _states(orbits: Orbits, usable: IntArray) -> FloatArray:
    """Combine each satellite's radial and along-track directions into a 6-D unit vector.

    The dot product of two such vectors is the mean cosine of the angle between the satellites.
    """
    return np.asarray(np.hstack([orbits.out[usable], orbits.along[usable]]) / np.sqrt(2))


def _cosine_min(orbits: Orbits, usable: IntArray) -> float:
    """Return the mean cosine between two satellites that corresponds to `MEAN_RANGE_MAX_KM`."""
    least = float(orbits.radius_km[usable].min()) if usable.size else EARTH_RADIUS_KM
    return float(1 - (MEAN_RANGE_MAX_KM / least) ** 2 / 2 - 1e-4)


def _class_count(orbits: Orbits, usable: IntArray) -> int:
    """Return the number of hash classes that leaves about `_NEAR_WANTED` candidates per satellite.

    The result is a power of 2, estimated from a sample. All nodes must get the same number, so the
    estimate uses double precision.
    """
    if usable.size <= _ONE_CLASS_MAX:
        return 1
    state = _states(orbits, usable)
    cosine_min = _cosine_min(orbits, usable)
    sample = state[:: usable.size // _SAMPLE]
    near = sum(int((state @ own > cosine_min).sum()) for own in sample)
    return 1 << max(0, round(math.log2(near / len(sample) / _NEAR_WANTED)))


def _class_of(satellites: IntArray, classes: int, names: IntArray | None) -> IntArray:
    own = satellites if names is None else names[satellites]
    return np.asarray((hashes(own, own) % np.uint64(classes)).astype(np.int64))


def _meeting(class_of: IntArray, classes: int) -> Iterator[tuple[IntArray, IntArray]]:
    """Yield the members of each two hash classes that are compared, as indices into `class_of`.

    Class c is compared with class `-c % classes`, which may be c itself.
    """
    members = [np.flatnonzero(class_of == number) for number in range(classes)]
    for number, own in enumerate(members):
        partner = -number % classes
        if number <= partner:
            yield own, members[partner]
