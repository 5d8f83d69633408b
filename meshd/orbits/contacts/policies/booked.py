"""Selection of the satellites that a ground station with booked passes links to."""

from __future__ import annotations

from itertools import chain

import numpy as np

from meshd.orbits.contacts.intervals import Intervals, merge_adjacent, sorted_intervals
from meshd.orbits.contacts.trajectory import IntArray
from meshd.orbits.kernels.contact_edges import SitePairs
from meshd.orbits.kernels.visibility import GROUND
from meshd.orbits.sky.sky import Sky
from protocols.types import Instant


def booked_intervals(
    sky: Sky, antennas: int, satellites: IntArray, window: tuple[Instant, Instant]
) -> tuple[SitePairs, Intervals]:
    """Return the (satellite, station) pairs that are booked in a window, and their booked times.

    Only the given satellites are listed. The `pair` column of the intervals indexes the pairs.
    """
    start, end = window
    served = (e for e in sky.booked.served(antennas) if e.begin < end and start < e.finish)
    values = ((sky.index_of(e.satellite), sky.index_of(e.station), *e[2:]) for e in served)
    rows = np.fromiter(chain.from_iterable(values), np.int64).reshape(-1, 4)
    a, b, begin, finish = rows[np.isin(rows[:, 0], satellites)].T
    keys, pair = np.unique(a * sky.n_sites + b, return_inverse=True)
    pairs = SitePairs(keys // sky.n_sites, keys % sky.n_sites, np.full(keys.size, GROUND, np.int8))
    return pairs, merge_adjacent(sorted_intervals(Intervals(pair, begin, finish)))
