"""Removes the seconds in which a satellite is behind an obstruction from its passes."""

import numpy as np

from meshd.orbits.contacts.intervals import Intervals, merge_adjacent, sorted_intervals
from meshd.orbits.contacts.trajectory import Trajectory
from meshd.orbits.kernels.contact_edges import SitePairs
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.stations import look_angles_deg, to_fixed
from protocols.types import SECOND


def unobstructed(
    passes: Intervals, pairs: SitePairs, sky: Sky, trajectory: Trajectory
) -> Intervals:
    """Return the parts of `passes` that no station's obstruction map blocks.

    A satellite in low orbit needs more than a second to cross a pixel of a dish's map. So a pass is
    tested in the middle of each whole second, which also makes plans of different windows agree.
    """
    mapped = {
        site: station
        for site, station in enumerate(sky.stations, sky.n_satellites)
        if station.obstructions
    }
    if not mapped:
        return passes
    stations = pairs.b[passes.pair]
    parts = [_rows(passes, ~np.isin(stations, list(mapped)))]
    for site, station in mapped.items():
        assert station.obstructions is not None
        seconds = _seconds(_rows(passes, stations == site))
        middles = np.minimum(seconds.begin // SECOND * SECOND + SECOND // 2, trajectory.end)
        inertial = trajectory.site_positions_km(pairs.a[seconds.pair], middles)
        angles = look_angles_deg(station, to_fixed(inertial[:, None], middles)[:, 0])
        parts.append(merge_adjacent(_rows(seconds, ~station.obstructions.blocks(*angles))))
    return sorted_intervals(*parts)


def _rows(intervals: Intervals, mask: np.ndarray) -> Intervals:
    return Intervals(*(column[mask] for column in intervals))


def _seconds(intervals: Intervals) -> Intervals:
    """Split intervals at every whole second."""
    first = intervals.begin // SECOND
    counts = -(-intervals.finish // SECOND) - first
    row = np.repeat(np.arange(counts.size), counts)
    begin = (first[row] + np.arange(row.size) - (np.cumsum(counts) - counts)[row]) * SECOND
    finish = np.minimum(begin + SECOND, intervals.finish[row])
    return Intervals(intervals.pair[row], np.maximum(begin, intervals.begin[row]), finish)
