"""The passes of a lattice's satellites over a region, and the satellite nearest to its centre.

The region is defined as in `meshd.orbits.contacts.coverage`, but it is sampled once a second, and
only the satellites on nearby arcs of their rings are looked at.
"""

import math
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from meshd.orbits.contacts.coverage import CoverageInterval, region_centre, region_radius_km
from meshd.orbits.lattice.lattice import Lattice
from meshd.orbits.lattice.rings import Rings
from meshd.orbits.sky.stations import EARTH_MEAN_RADIUS_KM
from meshd.orbits.sky.timescale import FloatArray, IntArray
from meshd.orbits.sky.walker import WALKER_EPOCH
from protocols.errors import InputError
from protocols.jobspec import RegionSpec
from protocols.types import HOUR, MINUTE, SECOND, Instant

PASSES_MAX = 500_000
"""Maximum number of passes over a region that one query of a lattice lists."""

OVERHEAD_MAX = 100_000
"""Maximum number of a lattice's satellites that may be over a queried region at once."""

REGION_SPAN_MAX_NS = 6 * HOUR
"""Maximum period for which a lattice's passes over a region are listed."""

_STEP_S = 30
"""Number of seconds that are computed at once."""


class NearestSeconds(NamedTuple):
    """The satellite nearest to a region's centre at each second."""

    sites: IntArray
    """The nearest satellite over the region, else the nearest one in view, else -1."""
    inside: NDArray[np.bool_]
    range_km: FloatArray


def region_passes(
    lattice: Lattice, region: RegionSpec, start: Instant, end: Instant
) -> tuple[list[CoverageInterval], NearestSeconds]:
    """Return the passes over a region in [start, end) by start time, and the nearest satellites.

    A pass that began earlier begins before `start`, and one that continues finishes after `end`.

    Raises:
        InputError: "bad-region" or "bad-duration" if there would be too many passes to list.
    """
    survey = _Survey(lattice, region)
    survey.check_size(start, end)
    instants = np.arange(start, end, SECOND)
    over = np.empty(0, np.int64)
    edges: list[tuple[IntArray, IntArray]] = []
    nearest = []
    for first in range(0, instants.size, _STEP_S):
        some = instants[first : first + _STEP_S]
        sites, inside, near = survey.step(some)
        nearest.append(near)
        rows, columns = np.nonzero(np.diff(inside, axis=1, prepend=np.isin(sites, over)[:, None]))
        edges.append((sites[rows], np.where(some[columns] == start, start - 1, some[columns])))
        over = sites[inside[:, -1]]
    edges.append((over, np.full(over.size, end + 1)))
    site, at = (np.concatenate(column) for column in zip(*edges, strict=True))
    order = np.lexsort((at, site))  # Each satellite now enters and leaves in turn.
    fields = at[order[::2]].tolist(), at[order[1::2]].tolist(), site[order[::2]].tolist()
    passes = sorted(map(CoverageInterval, *fields))
    return passes, NearestSeconds(*map(np.concatenate, zip(*nearest, strict=True)))


class _Survey:
    """Looks at the satellites near one region."""

    def __init__(self, lattice: Lattice, region: RegionSpec) -> None:
        self._region = region
        self._ground_km = region_radius_km(region)
        self._all = Rings.of(lattice.tables, range(len(lattice.shells)))
        self._angle = min(math.pi, region.radius_km / EARTH_MEAN_RADIUS_KM)
        self._access = Rings.of(lattice.tables, lattice.access_shells)
        elevation = math.radians(lattice.policy.min_elevation_deg)
        self._sight = self._access.reach(self._ground_km, elevation)

    def check_size(self, start: Instant, end: Instant) -> None:
        """Estimate the number of passes from a few instants, and refuse a query with too many."""
        if end - start > REGION_SPAN_MAX_NS:
            limit = f"{REGION_SPAN_MAX_NS // HOUR}h"
            raise InputError("bad-duration", f"a lattice lists passes for at most {limit} at once")
        instants = np.linspace(0, end - start, 13).astype(np.int64) + start
        now = [self._overhead(at) for at in instants.tolist()]
        later = [self._overhead(at + 10 * SECOND) for at in instants.tolist()]
        entering = np.mean([np.setdiff1d(b, a).size for a, b in zip(now, later, strict=True)])
        per_ns = float(entering) / (10 * SECOND)
        if now[0].size + per_ns * (end - start) > PASSES_MAX:
            minutes = max(1, int(0.7 * (PASSES_MAX - now[0].size) / per_ns / MINUTE))
            message = (
                f"about {per_ns * (end - start):,.0f} satellites pass over that region in that "
                f"time, and at most {PASSES_MAX:,} can be listed: try --for {minutes}m"
            )
            raise InputError("bad-duration", message)

    def _overhead(self, at: Instant) -> IntArray:
        """Return the satellites over the region, or raise InputError if there are too many."""
        centre = region_centre(self._region, np.array([at]))[0]
        reach = np.full(self._all.planes.size, self._angle)
        sites = self._all.sites(*self._all.within(centre, reach, (at - WALKER_EPOCH) / SECOND))
        if sites.size > OVERHEAD_MAX:
            message = (
                f"{sites.size:,} satellites are over that region at once, and at most "
                f"{OVERHEAD_MAX:,} can be listed: give a smaller --radius-km"
            )
            raise InputError("bad-region", message)
        return sites

    def step(self, instants: IntArray) -> tuple[IntArray, NDArray[np.bool_], NearestSeconds]:
        """Return nearby satellites, whether each is inside at each instant, and the nearest."""
        reach = np.full(self._all.planes.size, self._angle)
        sites, inside, nearest, range_km = self._near(self._all, reach, instants)
        is_covered = nearest >= 0
        if not is_covered.all():
            _, _, in_view, view_km = self._near(self._access, self._sight, instants)
            nearest = np.where(is_covered, nearest, in_view)
            range_km = np.where(is_covered, range_km, view_km)
        return sites, inside, NearestSeconds(nearest, is_covered, range_km)

    def _near(
        self, rings: Rings, reach: FloatArray, instants: IntArray
    ) -> tuple[IntArray, NDArray[np.bool_], IntArray, FloatArray]:
        """Find the satellites of some rings that come within `reach` of the region's centre.

        Returns:
            A superset of them that also covers the second before, whether each is within reach at
            each instant, and for each instant the nearest such satellite (or -1) and its range.
        """
        times = (instants - WALKER_EPOCH) / SECOND
        centres = region_centre(self._region, instants)
        middle = instants.size // 2
        ring, slot = rings.within(centres[middle], reach + rings.drift(middle + 2), times[middle])
        sites = rings.sites(ring, slot)
        cosines = rings.cosines(ring, slot, centres, times)
        inside = cosines >= np.cos(reach)[ring, None]
        if not sites.size:
            return sites, inside, np.full(instants.size, -1), np.full(instants.size, np.inf)
        radius_km = rings.shells["radius"][ring, None]
        squares = radius_km**2 + self._ground_km**2 - 2 * radius_km * self._ground_km * cosines
        squares[~inside] = np.inf
        best = squares.argmin(axis=0)
        range_km = np.sqrt(squares[best, np.arange(instants.size)])
        return sites, inside, np.where(np.isfinite(range_km), sites[best], -1), range_km
