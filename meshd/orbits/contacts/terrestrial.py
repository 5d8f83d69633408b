"""Terrestrial links: the optical fibre that joins ground stations to each other.

With `LinkPolicy.terrestrial_rate_bps`, every pair of stations has a contact that lasts for the
whole plan, as if all were on one wide-area network. Stations then relay like satellites, so data
that comes down at any of them reaches all the others.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import combinations

import numpy as np

from meshd.orbits.contacts.trajectory import IntArray, Trajectory
from meshd.orbits.sky.sky import Kind
from meshd.orbits.sky.stations import EARTH_MEAN_RADIUS_KM
from protocols.types import MICROSECOND, Duration, Instant, light_time

FIBRE_INDEX = 1.47
"""Refractive index of terrestrial optical fibre, in which light travels at 0.68 c."""

ROUTE_STRETCH = 1.5
"""Assumed ratio of the length of a fibre route to the great-circle distance between its ends."""

EQUIPMENT_NS = 100 * MICROSECOND
"""Assumed delay of the routers on a terrestrial link, which even adjacent stations have."""


@dataclass(frozen=True, slots=True, eq=False)
class FibreLightTimes:
    """The light time function of a plan that has both orbits and terrestrial links."""

    trajectory: Trajectory
    by_pair: Mapping[tuple[int, int], Duration]
    """The one-way delay between two stations, keyed by (lower site index, higher site index)."""

    @classmethod
    def of(cls, trajectory: Trajectory, kinds: Sequence[Kind]) -> FibreLightTimes:
        """Compute the delay between every two ground stations among a trajectory's sites.

        Delays are whole microseconds, so that they do not depend on the trajectory's window.
        """
        stations = [site for site, kind in enumerate(kinds) if kind == "ground"]
        pairs = list(combinations(stations, 2))
        here, there = trajectory.states_at_knot(0)[0][np.array(pairs).T]
        across = np.linalg.norm(np.cross(here, there), axis=1)
        ground_km = np.arctan2(across, (here * there).sum(axis=1)) * EARTH_MEAN_RADIUS_KM
        delays = (light_time(km * ROUTE_STRETCH * FIBRE_INDEX) for km in ground_km.tolist())
        whole = (EQUIPMENT_NS + delay - delay % MICROSECOND for delay in delays)
        return cls(trajectory, dict(zip(pairs, whole, strict=True)))

    def __call__(self, a: int, b: int, at: Instant) -> Duration:
        fibre_ns = self.by_pair.get((a, b) if a < b else (b, a))
        return fibre_ns or self.trajectory.light_time_ns(a, b, at)

    def delays_ns(self, a: IntArray, b: IntArray) -> IntArray:
        """Return the fibre delay between `a[i]` and `b[i]`, or -1 where one is a satellite."""
        low = np.minimum(a, b)
        high = np.maximum(a, b)
        rows = np.flatnonzero(low >= min(self.by_pair)[0])
        delays = np.full(a.size, -1, dtype=np.int64)
        pairs = zip(low[rows].tolist(), high[rows].tolist(), strict=True)
        delays[rows] = [self.by_pair[pair] for pair in pairs]
        return delays
