"""Selection of the satellites that a ground station links to.

The policy `all` links a station to every satellite in view. The others give each antenna one
satellite: `highest` takes the highest ones in each time slot, `longest` takes those that stay in
view longest, and `fair` lets the satellites in view take turns.
"""

import hashlib
from collections.abc import Callable, Sequence

import numpy as np

from meshd.orbits.contacts.geometry import VisibilityModel
from meshd.orbits.contacts.intervals import (
    AGE_MARGIN_MAX_NS,
    PASS_PARTS,
    BoolArray,
    Intervals,
    clip,
    intersect,
    merge_adjacent,
    overlapping_rows,
)
from meshd.orbits.contacts.link_policy import LinkPolicy
from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from meshd.orbits.kernels.contact_edges import SitePairs
from meshd.orbits.kernels.visibility import GROUND
from protocols.types import MINUTE, SECOND, Instant

SLOT_NS = 15 * SECOND
"""Interval, aligned to UTC, at which a ground station may switch satellites, as Starlink's do."""

HOLD_NS = 30 * MINUTE
"""Interval, aligned to UTC, at which `longest` and `fair` reselect all of a station's satellites.

The reset lets a node compute the selection without knowing the station's earlier history.
"""

_PARTS = 720_720
"""Number of parts into which `fair` divides a slot. Every number up to 16 divides it exactly."""


def ground_site_pairs(satellites: IntArray, stations: IntArray) -> SitePairs:
    """Return every (satellite, station) pair of the given site indices, ordered by satellite."""
    a = np.repeat(satellites, stations.size)
    b = np.tile(stations, satellites.size)
    return SitePairs(a, b, np.full(a.size, GROUND, np.int8))


def lead_ns(policy: LinkPolicy) -> int:
    """Return the longest time that a station's choice of satellites affects later choices or links.

    A plan needs positions for this long before and after its window.
    """
    lead = {"all": 0, "highest": SLOT_NS, "longest": HOLD_NS, "fair": HOLD_NS}[policy.ground]
    if policy.keeps_passes:  # The margin depends on the length of a pass, up to this length.
        return lead + PASS_PARTS * AGE_MARGIN_MAX_NS
    return lead + (AGE_MARGIN_MAX_NS if policy.age_margin and policy.ground == "fair" else 0)


def antenna_contacts(
    geometry: VisibilityModel,
    policy: LinkPolicy,
    pairs: SitePairs,
    visible: Intervals,
    names: Sequence[str],
) -> Intervals:
    """Return the parts of the passes in `visible` during which a station holds a link.

    Unless the ground policy is `all`, `pairs` must all belong to the same station. `names` holds
    the name of each site.
    """
    if policy.ground == "all":
        return visible
    start = geometry.trajectory.start
    end = geometry.trajectory.end
    period = SLOT_NS if policy.ground == "highest" else HOLD_NS
    slots = range(-(-start // period) * period, end, SLOT_NS)

    def elevation(rows: np.ndarray, at: Instant) -> FloatArray:
        pair = visible.pair[rows]
        return geometry.margins(SitePairs(pairs.a[pair], pairs.b[pair], pairs.kind[pair]), at)

    if policy.ground == "longest":
        held = _longest(visible, slots, policy.antennas)
    elif policy.ground == "fair":
        held = _fair(visible, slots, policy.antennas, pairs, names)
    else:
        held = _highest(visible, slots, policy.antennas, elevation)
    rows = np.array(sorted(held), dtype=np.int64).reshape(-1, 3)
    return intersect(visible, merge_adjacent(Intervals(rows[:, 0], rows[:, 1], rows[:, 2])))


def _highest(
    visible: Intervals,
    slots: range,
    antennas: int,
    elevation: Callable[[np.ndarray, Instant], FloatArray],
) -> list[tuple[int, int, int]]:
    """Select the highest visible satellites in each time slot, as rows (pair, begin, finish)."""
    held = []
    for at, rows in overlapping_rows(visible, slots, 1):
        # Round the sine to 1e-9, so that floating-point noise cannot change the order.
        height = -np.round(elevation(rows, at) * 1e9)
        for row in rows[np.lexsort((visible.pair[rows], height))][:antennas].tolist():
            held.append((int(visible.pair[row]), at, at + SLOT_NS))
    return held


def _longest(visible: Intervals, slots: range, antennas: int) -> list[tuple[int, int, int]]:
    """Keep each antenna on its satellite until it sets, then select the one visible longest.

    Satellites that stay visible until the next multiple of `HOLD_NS` tie, and the lowest index
    wins.

    Returns:
        One row (pair, begin, finish) per busy antenna and time slot.
    """
    held = []
    current = list[int]()
    for at, rows in overlapping_rows(visible, slots, 1):
        if at % HOLD_NS == 0:
            current = []
        current = [row for row in current if visible.finish[row] > at]
        # Look no further than the next reset, so that plans that end earlier select the same links.
        until = np.minimum(visible.finish[rows], at - at % HOLD_NS + HOLD_NS)
        for row in rows[np.lexsort((visible.pair[rows], -until))].tolist():
            if len(current) == antennas:
                break
            if row not in current:
                current.append(row)
        held += [(int(visible.pair[row]), at, at + SLOT_NS) for row in current]
    return held


def _fair(
    visible: Intervals, slots: range, antennas: int, pairs: SitePairs, names: Sequence[str]
) -> list[tuple[int, int, int]]:
    """Share the antennas by fair queueing, separately in each period of `HOLD_NS`.

    A satellite is owed the time that it would get if all satellites in view shared the antennas
    equally at every instant (processor sharing). It usually receives that time in one turn.

    Returns:
        One row (pair, begin, finish) per busy antenna and time slot.
    """
    held = []
    for start in slots[:: HOLD_NS // SLOT_NS]:
        passes = clip(visible, (start, start + HOLD_NS))
        if not passes.pair.size:
            continue
        order = _by_deadline(passes, lambda pair: names[pairs.a[pair]])
        in_view_ns = _in_view_ns(passes, order, start)
        seed = hashlib.sha256(f"{names[pairs.b[0]]} {start}".encode()).digest()
        for row, slot in np.argwhere(_fair_slots(in_view_ns, antennas, seed)).tolist():
            held.append((order[row], start + slot * SLOT_NS, start + (slot + 1) * SLOT_NS))
    return held


def _by_deadline(passes: Intervals, name_of: Callable[[int], str]) -> list[int]:
    """Return the pairs in the order in which they set, then in which they rise, then by name."""
    keys = {
        pair: (finish, begin, name_of(pair))
        for pair, begin, finish in zip(*(column.tolist() for column in passes), strict=True)
    }
    return sorted(keys, key=keys.__getitem__)


def _in_view_ns(passes: Intervals, order: Sequence[int], start: Instant) -> IntArray:
    """Return the time in view of each pair of `order` in each slot of a period, (pairs, slots)."""
    edges = np.arange(start, start + HOLD_NS + 1, SLOT_NS)
    overlaps = np.diff(np.clip(edges, passes.begin[:, None], passes.finish[:, None]))
    row_of = {pair: row for row, pair in enumerate(order)}
    in_view_ns = np.zeros((len(order), edges.size - 1), dtype=np.int64)
    np.add.at(in_view_ns, [row_of[pair] for pair in passes.pair.tolist()], overlaps)
    return in_view_ns


def _fair_slots(in_view_ns: IntArray, antennas: int, seed: bytes) -> BoolArray:
    """Return a mask of the slots in which each satellite has an antenna.

    Each gets at least its equal share, rounded down, of the slots in which it is in view
    throughout. Systematic sampling decides which shares are rounded up. If there are more
    satellites than slots, different ones therefore get a turn in each pass.

    Args:
        in_view_ns: The time in view of each satellite in each slot, with the rows by deadline.
        antennas: The maximum number of satellites in one slot.
        seed: Pseudo-random bytes that start the sampling.
    """
    is_whole = in_view_ns == SLOT_NS
    parts = np.minimum(antennas * _PARTS // np.maximum(is_whole.sum(axis=0), 1), _PARTS)
    shares = (is_whole * parts).sum(axis=1)
    offset = int.from_bytes(seed, "big") % _PARTS
    owed = np.diff((np.cumsum(shares) + offset) // _PARTS, prepend=0)
    is_held = _take_turns(in_view_ns, owed, antennas)
    surplus = (is_held & is_whole).sum(axis=1) - shares // _PARTS
    while surplus.min() < 0:
        row = int(surplus.argmin())
        surplus[_augment(is_held, is_whole, surplus > 0, row)] -= 1
        surplus[row] += 1
    return is_held


def _take_turns(in_view_ns: IntArray, owed: IntArray, antennas: int) -> BoolArray:
    """Schedule the owed slots by earliest deadline first until zero laxity (EDZL), as a mask.

    The satellite that sets first is served first, unless another needs all its remaining slots. An
    antenna that owes nothing stays on its satellite, unless another is in view for more of a slot.
    """
    is_whole = in_view_ns == SLOT_NS
    is_held: BoolArray = np.zeros_like(is_whole)
    remaining = np.cumsum(is_whole[:, ::-1], axis=1)[:, ::-1]
    owed = owed.copy()
    for slot in np.flatnonzero(in_view_ns.any(axis=0)).tolist():
        rows = np.flatnonzero(in_view_ns[:, slot])
        if rows.size > antennas:
            is_owed = is_whole[rows, slot] & (owed[rows] > 0)
            is_urgent = is_owed & (owed[rows] >= remaining[rows, slot])
            stays = ~is_owed & is_held[rows, max(slot - 1, 0)]
            order = np.lexsort((~stays, -in_view_ns[rows, slot], ~is_owed, ~is_urgent))
            rows = rows[order[:antennas]]
        owed[rows] -= is_whole[rows, slot]
        is_held[rows, slot] = True
    return is_held


def _augment(is_held: BoolArray, is_whole: BoolArray, has_surplus: BoolArray, needy: int) -> int:
    """Give the row `needy` one more slot along an augmenting path, and return the row that pays.

    EDZL is not optimal for several antennas. The path exists, because equal sharing is a fractional
    flow that gives every satellite its share. Slots next to a satellite's own are taken first.
    """
    taken_by = {needy: (needy, 0)}
    queue = [needy]
    for taker in queue:
        wanted = np.flatnonzero(is_whole[taker] & ~is_held[taker])
        is_adjacent = np.convolve(is_held[taker], (True, False, True), "same")[wanted]
        wanted = wanted[np.argsort(~is_adjacent, kind="stable")]
        for column, giver in np.argwhere(is_held[:, wanted].T).tolist():
            if giver not in taken_by:
                taken_by[giver] = taker, int(wanted[column])
                queue.append(giver)
        if has_surplus[queue].any():
            break
    payer = giver = next(row for row in queue if has_surplus[row])
    while giver != needy:
        taker, slot = taken_by[giver]
        is_held[[giver, taker], slot] = False, True
        giver = taker
    return payer
