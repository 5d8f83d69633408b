"""The outcome of a district's roll calls, computed from arrays instead of passed along its rings.

A real roll call visits every satellite, so it would make the whole fleet whole.
"""

from collections.abc import Mapping

import numpy as np
from numpy.typing import NDArray

from meshd.scheduler.zones.layout import ZoneLayout
from protocols.record import Beacon
from protocols.zones import Tally


def modelled_tallies(
    layout: ZoneLayout,
    district: int,
    alive: NDArray[np.bool_],
    idle: Beacon,
    loads: Mapping[int, Beacon],
) -> tuple[Tally, ...]:
    """Return one tally for each run of live satellites in each zone of a district.

    Args:
        alive: Whether each site of the lattice is alive.
        idle: The load of a dormant satellite of this district.
        loads: The loads of the district's whole nodes, by site.
    """
    sites = layout.district(district)
    rows = np.tile(_columns(idle), (len(sites), 1))
    for site, load in loads.items():
        rows[site - sites.start] = _columns(load)
    tallies = []
    for zone in layout.zones_in(district):
        is_edge = np.diff(alive[zone.start : zone.stop], prepend=False, append=False)
        for first, stop in (np.flatnonzero(is_edge) + zone.start).reshape(-1, 2).tolist():
            sums = rows[first - sites.start : stop - sites.start].sum(axis=0).tolist()
            tallies.append(Tally(first, stop - first, *sums))
    return tuple(tallies)


def _columns(load: Beacon) -> tuple[int, int, int]:
    """Return the slots, the free slots and the queued shards that one satellite reports."""
    slots = load.slots if load.kinds else 0
    return slots, max(0, slots - load.running), load.queued if slots else 0
