"""The satellites of a lattice as rows of arrays, and the physical medium between them.

`SiteArrays` holds what a simulation knows about a satellite that has no node: whether it is alive,
and how wrong its clock is. `LatticeMedium` computes each channel from the link rule when it is
needed, so no contact plan is ever built.
"""

import numpy as np
from numpy.typing import ArrayLike

from meshd.orbits.contacts.trajectory import IntArray
from meshd.orbits.lattice import Lattice
from meshd.orbits.lattice.search import LOOKAHEAD_NS
from meshd.orbits.sky.stations import GroundStation, ecef_km, to_inertial
from protocols.types import SECOND, Duration, Instant
from sim.engine.medium import LinkChannel, Medium, Partitions
from sim.engine.random_streams import random_fraction


class SiteArrays:
    """The state of every site of a lattice, in arrays that are indexed by site number."""

    def __init__(self, lattice: Lattice) -> None:
        self.lattice = lattice
        self.alive = np.ones(lattice.n_sites, np.bool_)
        self.clock_offset_ns = np.zeros(lattice.n_sites, np.int64)
        """The time that each site's clock shows minus the true time."""

    def satellites_over(self, place: GroundStation, radius_km: float, at: Instant) -> IntArray:
        """Return the satellites whose ground track is within a distance of a place."""
        centre = to_inertial(ecef_km([place]), np.array([at], np.int64))[0, 0]
        earth_km = np.linalg.norm(centre)
        positions = self.lattice.positions(np.arange(self.lattice.n_satellites), at)
        cosines = (positions * centre).sum(axis=1) / np.linalg.norm(positions, axis=1) / earth_km
        return np.flatnonzero(cosines > np.cos(radius_km / earth_km))

    def within_hops(self, sites: ArrayLike, hops: int, at: Instant) -> list[int]:
        """Return the live satellites within some laser hops of others, the nearest first."""
        edge = np.asarray(sites, np.int64)
        edge = edge[self.alive[edge]]
        found = dict.fromkeys(edge.tolist())
        for _ in range(hops):
            peers = np.unique(self.lattice.laser_peers(edge, at)).tolist()
            new = [peer for peer in peers if peer >= 0 and peer not in found and self.alive[peer]]
            found.update(dict.fromkeys(new))
            edge = np.array(new, np.int64)
        return list(found)


class FailedLinks(Partitions):
    """Partitions that also block a random share of all pairs of sites, without listing them.

    Args:
        sites: The site of each host, by the host's index.
    """

    def __init__(self, seed: int, sites: dict[int, int]) -> None:
        super().__init__()
        self._seed = seed
        self._sites = sites
        self._share = 0.0

    def fail(self, share: float) -> None:
        """Block this share of all links, replacing the previous share."""
        self._share = share
        self._update()

    def clear(self) -> None:
        self._share = 0.0
        super().clear()

    def is_open(self, source: int, to: int) -> bool:
        if self._share:
            ends = sorted((self._sites[source], self._sites[to]))
            if random_fraction(self._seed, "failed link", *ends) < self._share:
                return False
        return super().is_open(source, to)

    def _update(self) -> None:
        super()._update()
        self.any = self.any or self._share > 0


class LatticeMedium(Medium):
    """A medium whose channels are the links of a lattice.

    Args:
        end: The time until which contacts are followed. One that lasts longer counts as permanent.
    """

    partitions: FailedLinks

    def __init__(
        self, seed: int, lattice: Lattice, end: Instant, loss: float, *, resends: bool
    ) -> None:
        super().__init__(seed, None, loss, resends=resends)
        self._lattice = lattice
        self._end = end
        self.partitions = FailedLinks(seed, self._sites)

    def channel_between(self, a: int, b: int, at: Instant) -> LinkChannel | None:
        if not self.is_connected(a, b):
            return None
        low, high = sorted((self._sites[a], self._sites[b]))
        end = max(self._end, at + LOOKAHEAD_NS)
        finish = self._lattice.path_until((low, high), at, end)
        if finish <= at:
            return super().channel_between(a, b, at)
        light_time = _LightTime(self._lattice, low, high)
        rate_bps = self._lattice.rate_bps(self._sites[a], self._sites[b])
        back_bps = self._lattice.rate_bps(self._sites[b], self._sites[a])
        return LinkChannel(light_time, rate_bps, finish if finish < end else None, (), back_bps)


class _LightTime:
    """The light time between two sites, interpolated between whole seconds."""

    __slots__ = ("_after_ns", "_before_ns", "_ends", "_lattice", "_second")

    def __init__(self, lattice: Lattice, a: int, b: int) -> None:
        self._lattice = lattice
        self._ends = (a, b)
        self._second: Instant | None = None
        self._before_ns = self._after_ns = 0

    def __call__(self, at: Instant) -> Duration:
        past_ns = at % SECOND
        second = at - past_ns
        if second != self._second:
            self._before_ns = self._lattice.light_time_ns(*self._ends, second)
            self._after_ns = self._lattice.light_time_ns(*self._ends, second + SECOND)
            self._second = second
        return self._before_ns + (self._after_ns - self._before_ns) * past_ns // SECOND
