"""Selection of the satellites that a ground station links to.

The policy `all` links a station to every satellite in view. The others give each antenna one
satellite: `highest` takes the highest ones in each time slot, and `longest` takes those that stay
in view longest.
"""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from meshd.orbits.contacts.geometry import VisibilityModel
from meshd.orbits.contacts.intervals import Intervals, intersect, merge_adjacent, overlapping_rows
from meshd.orbits.contacts.link_policy import LinkPolicy
from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from meshd.orbits.kernels.contact_edges import SitePairs
from meshd.orbits.kernels.visibility import GROUND
from protocols.types import MINUTE, SECOND, Instant

SLOT_NS = 15 * SECOND
"""Interval, aligned to UTC, at which a ground station may switch satellites, as Starlink's do."""

HOLD_NS = 30 * MINUTE
"""Interval, aligned to UTC, at which the `longest` policy reselects all of a station's satellites.

The reset lets a node compute the selection without knowing the station's earlier history.
"""


def ground_site_pairs(satellites: IntArray, stations: IntArray) -> SitePairs:
    """Return every (satellite, station) pair of the given site indices, ordered by satellite."""
    a = np.repeat(satellites, stations.size)
    b = np.tile(stations, satellites.size)
    return SitePairs(a, b, np.full(a.size, GROUND, np.int8))


def lead_ns(policy: LinkPolicy) -> int:
    """Return the longest time that a station's choice of satellites affects later choices or links.

    A plan needs positions for this long before and after its window.
    """
    return {"all": 0, "highest": SLOT_NS, "longest": HOLD_NS}[policy.ground]


def antenna_contacts(
    geometry: VisibilityModel, policy: LinkPolicy, pairs: SitePairs, visible: Intervals
) -> Intervals:
    """Return the parts of the passes in `visible` during which a station holds a link.

    Unless the ground policy is `all`, `pairs` must all belong to the same station.
    """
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
