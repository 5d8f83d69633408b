"""Which satellites a station links with: all in view, or as many as it has antennas.

With antennas it takes the highest satellites at each slot, or those that stay in view for longest.
"""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from meshd.contacts.geometry import VisibilityModel
from meshd.contacts.intervals import Intervals, intersect, merge_adjacent, overlapping_rows
from meshd.contacts.link_policy import LinkPolicy
from meshd.contacts.trajectory import FloatArray, IntArray
from meshd.kernels.contact_edges import SitePairs
from meshd.kernels.visibility import GROUND
from protocols.types import MINUTE, SECOND, Instant

SLOT_NS = 15 * SECOND
"""Stations turn to other satellites on these ticks of UTC, as Starlink's do."""

HOLD_NS = 30 * MINUTE
"""Under `longest` a station starts afresh on these ticks, so that no node must know its past."""


def ground_site_pairs(satellites: IntArray, stations: IntArray) -> SitePairs:
    """Satellites over stations, each with each, by satellite; both are sites."""
    a = np.repeat(satellites, stations.size)
    b = np.tile(stations, satellites.size)
    return SitePairs(a, b, np.full(a.size, GROUND, np.int8))


def lead_ns(policy: LinkPolicy) -> int:
    """How long before an instant a station may have selected its satellites, and for how long."""
    return {"all": 0, "highest": SLOT_NS, "longest": HOLD_NS}[policy.ground]


def antenna_contacts(
    geometry: VisibilityModel, policy: LinkPolicy, pairs: SitePairs, visible: Intervals
) -> Intervals:
    """Of one station's passes, the parts for which it holds a link."""
    if policy.ground == "all":
        return visible
    start = geometry.trajectory.start
    end = geometry.trajectory.end
    period = HOLD_NS if policy.ground == "longest" else SLOT_NS
    slots = range(-(-start // period) * period, end, SLOT_NS)

    def elevation(rows: np.ndarray, at: Instant) -> FloatArray:
        pair = visible.pair[rows]
        return geometry.margins(SitePairs(pairs.a[pair], pairs.b[pair], pairs.kind[pair]), at)

    if policy.ground == "longest":
        held = _longest(visible, slots, policy.antennas)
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
    """At each slot the highest satellites in view, as (pair, begin, finish)."""
    held = []
    for at, rows in overlapping_rows(visible, slots, 1):
        # To 1e-9 of the sine: the order must not depend on a last bit.
        height = -np.round(elevation(rows, at) * 1e9)
        for row in rows[np.lexsort((visible.pair[rows], height))][:antennas].tolist():
            held.append((int(visible.pair[row]), at, at + SLOT_NS))
    return held


def _longest(visible: Intervals, slots: range, antennas: int) -> list[tuple[int, int, int]]:
    """Each antenna keeps its satellite until it sets, then turns to the one that stays longest.

    Of those that outlast the period the first by number.
    """
    held = []
    current = list[int]()
    for at, rows in overlapping_rows(visible, slots, 1):
        if at % HOLD_NS == 0:
            current = []
        current = [row for row in current if visible.finish[row] > at]
        # No longer than the period: plans whose windows end sooner must have the same links.
        until = np.minimum(visible.finish[rows], at - at % HOLD_NS + HOLD_NS)
        for row in rows[np.lexsort((visible.pair[rows], -until))].tolist():
            if len(current) == antennas:
                break
            if row not in current:
                current.append(row)
        held += [(int(visible.pair[row]), at, at + SLOT_NS) for row in current]
    return held
