"""Selection of the satellites that a ground station with booked passes links to."""

from collections.abc import Sequence

import numpy as np

from meshd.orbits.contacts.intervals import Intervals, merge_adjacent, sorted_intervals
from meshd.orbits.contacts.trajectory import IntArray
from meshd.orbits.kernels.contact_edges import SitePairs
from meshd.orbits.kernels.visibility import GROUND
from meshd.orbits.sky.booked_passes import BookedPass
from meshd.orbits.sky.sky import Sky


def booked_intervals(
    sky: Sky, passes: Sequence[BookedPass], satellites: IntArray
) -> tuple[SitePairs, Intervals]:
    """Return the (satellite, station) pairs of some passes, and the times of those passes.

    Only the given satellites are listed. The `pair` column of the intervals indexes the pairs.
    """
    stations = {station.name: site for site, station in enumerate(sky.stations, sky.n_satellites)}
    served = [
        (sky.index_of(each.satellite), stations[each.station], each.begin, each.finish)
        for each in passes
        if each.station in stations
    ]
    rows = np.array(served, dtype=np.int64).reshape(-1, 4)
    a, b, begin, finish = rows[np.isin(rows[:, 0], satellites)].T
    keys, pair = np.unique(a * sky.n_sites + b, return_inverse=True)
    pairs = SitePairs(keys // sky.n_sites, keys % sky.n_sites, np.full(keys.size, GROUND, np.int8))
    return pairs, merge_adjacent(sorted_intervals(Intervals(pair, begin, finish)))
