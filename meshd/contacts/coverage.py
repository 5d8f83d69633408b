"""When satellites are over a region, and in which orbital plane each flies.

`coverage_of` has the times for a plan and caches them there. They are found from a margin: a number
that is at least 0 while a site is over the region (`intervals_above_zero`).
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple, TypeAlias

import numpy as np

from meshd.contacts.intervals import Intervals
from meshd.contacts.link_policy import LinkPolicy
from meshd.contacts.plan import ContactPlan
from meshd.contacts.trajectory import FloatArray, IntArray, Trajectory
from meshd.sky.stations import EARTH_MEAN_RADIUS_KM, GroundStation, ecef_km
from meshd.sky.timescale import gmst_rad
from protocols.jobspec import RegionSpec
from protocols.types import HOUR, MILLISECOND, Instant

REGIONS_MAX = 64
"""Regions cached for a plan; the oldest goes first."""

PLANE_DEG = 1.0
"""Orbits tilted against each other by less than this count as one plane: J2 moves osculating nodes
by some hundredths of a degree, and planes of filed shells are farther apart.
"""

Span: TypeAlias = tuple[Instant, Instant]

Margin: TypeAlias = Callable[[FloatArray, IntArray], FloatArray]
"""(inertial positions in km, (..., 3); their instants) -> how far inside each is; 0 at the edge."""

_THIRDS = 14
"""(2/3)^14 of two steps of 30 s is 0.2 s: near an extreme the margin is constant for so long."""


class CoverageInterval(NamedTuple):
    """A site is over the region in [begin, finish)."""

    begin: Instant
    finish: Instant
    site: int


@dataclass(frozen=True, slots=True)
class CoverageTimes:
    """When each site is over a region, within [start, end]: intervals are cut there."""

    start: Instant
    end: Instant
    by_site: dict[int, tuple[Span, ...]]

    def until(self, site: int, at: Instant) -> Instant | None:
        """When a site that is over the region at an instant leaves it; None if it is not."""
        spans = self.by_site.get(site, ())
        place = bisect_right(spans, at, key=lambda span: span[0]) - 1
        return spans[place][1] if place >= 0 and at < spans[place][1] else None

    def after(self, site: int, at: Instant) -> Instant | None:
        """When a site comes over the region next after an instant."""
        return next((begin for begin, _ in self.by_site.get(site, ()) if begin > at), None)

    def stays(self) -> list[CoverageInterval]:
        """The intervals of all sites, in order of their begin."""
        return sorted(
            CoverageInterval(*span, site) for site, spans in self.by_site.items() for span in spans
        )


def coverage_of(plan: ContactPlan, region: RegionSpec) -> CoverageTimes:
    """When sites are over a region: within its radius, along the ground, of the point below them.

    `plan` must have a trajectory.
    """
    by_region: dict[RegionSpec, CoverageTimes] = plan.cache.setdefault("coverage", {})
    if region not in by_region:
        assert plan.trajectory is not None
        by_region[region] = coverage_along(plan.trajectory, region)
        if len(by_region) > REGIONS_MAX:
            del by_region[next(iter(by_region))]
    return by_region[region]


def coverage_along(trajectory: Trajectory, region: RegionSpec) -> CoverageTimes:
    """`coverage_of` without a plan, from the trajectory alone."""
    return _times(trajectory, partial(region_margin, region))


def visible_from_centre(
    trajectory: Trajectory, region: RegionSpec, policy: LinkPolicy
) -> CoverageTimes:
    """When the policy allows sites a link with a ground station at the centre of a region."""
    farthest_km = policy.ground_range_max_km
    lowest = math.sin(math.radians(policy.min_elevation_deg))

    def margin(positions: FloatArray, instants: IntArray) -> FloatArray:
        up = region_centre(region, instants)
        away = positions - up * region_radius_km(region)
        range_km = np.maximum(np.linalg.norm(away, axis=-1), 1e-9)  # a station may be just there
        if farthest_km is not None:
            return np.asarray(farthest_km - range_km)
        return np.asarray(np.sum(away * up, axis=-1) / range_km - lowest)

    return _times(trajectory, margin)


def _times(trajectory: Trajectory, margin: Margin) -> CoverageTimes:
    by_site: dict[int, tuple[Span, ...]] = {}
    intervals = intervals_above_zero(trajectory, margin)
    for site, begin, finish in zip(*(column.tolist() for column in intervals), strict=True):
        by_site[site] = (*by_site.get(site, ()), (begin, finish))
    return CoverageTimes(trajectory.start, trajectory.end, by_site)


def region_centre(region: RegionSpec, instants: IntArray) -> FloatArray:
    """The inertial unit vector from the Earth's centre to that of a region, (..., 3)."""
    ascension = math.radians(region.longitude_deg)
    declination = math.radians(region.latitude_deg)
    if region.sky:
        level = math.cos(declination)
        across = (level * math.cos(ascension), level * math.sin(ascension), math.sin(declination))
        return np.broadcast_to(np.array(across), (*instants.shape, 3))
    place = GroundStation("", region.latitude_deg, region.longitude_deg)
    fixed = ecef_km([place])[0]
    up = fixed / np.linalg.norm(fixed)
    x, y, z = np.moveaxis(_moved(region, up, ascension, instants), -1, 0)
    angle = gmst_rad(instants)
    c = np.cos(angle)
    s = np.sin(angle)
    return np.stack([c * x - s * y, s * x + c * y, z], axis=-1)


def region_margin(region: RegionSpec, positions: FloatArray, instants: IntArray) -> FloatArray:
    """How far inertial positions (..., 3) are inside a region, as a cosine: 0 at its edge."""
    least = math.cos(min(math.pi, region.radius_km / EARTH_MEAN_RADIUS_KM))
    away = np.linalg.norm(positions, axis=-1)
    return np.asarray(np.sum(positions * region_centre(region, instants), axis=-1) / away - least)


def region_radius_km(region: RegionSpec) -> float:
    """The distance from the Earth's centre to that of a region on the ground."""
    return float(np.linalg.norm(ecef_km([GroundStation("", region.latitude_deg, 0.0)])))


def _moved(region: RegionSpec, up: FloatArray, longitude: float, instants: IntArray) -> FloatArray:
    """The centre of a moving region along its great circle, as unit vectors in the fixed frame."""
    if not region.speed_km_h:
        return np.broadcast_to(up, (*instants.shape, 3))
    east = np.array([-math.sin(longitude), math.cos(longitude), 0.0])
    heading = math.radians(region.heading_deg)
    ahead = math.cos(heading) * np.cross(up, east) + math.sin(heading) * east
    gone = region.speed_km_h / EARTH_MEAN_RADIUS_KM * ((instants - region.at) / HOUR)
    return np.asarray(np.cos(gone)[..., None] * up + np.sin(gone)[..., None] * ahead)


def orbital_planes(plan: ContactPlan) -> list[int]:
    """The orbital plane of each site, as a number; -1 on the ground, and where no orbit is known.

    A plane is named by its first satellite.
    """
    planes: list[int] | None = plan.cache.get("planes")
    if planes is None:
        planes = plan.cache["planes"] = _planes(plan)
    return planes


def _planes(plan: ContactPlan) -> list[int]:
    plane = np.full(plan.n_sites, -1)
    if plan.trajectory is None:
        return plane.tolist()
    normals = np.cross(*plan.trajectory.states_at_knot(0))
    normals /= np.linalg.norm(normals, axis=-1, keepdims=True)
    orbits = np.array([kind == "satellite" for kind in plan.kinds]) & np.isfinite(normals[:, 0])
    cosine_min = math.cos(math.radians(PLANE_DEG))
    rest = np.flatnonzero(orbits)
    while rest.size:
        same = normals[rest] @ normals[rest[0]] >= cosine_min
        plane[rest[same]] = rest[0]
        rest = rest[~same]
    planes: list[int] = plane.tolist()
    return planes


# --- when a margin is at least 0 ---


def intervals_above_zero(trajectory: Trajectory, margin: Margin) -> Intervals:
    """When the margin of each site is at least 0, over the whole trajectory; `pair` is the site.

    Edges are on whole milliseconds, inside the true interval by less than 2 ms. Intervals shorter
    than a step between knots are found too, where the margin has one extreme there.
    """
    knots = trajectory.knots()
    positions = trajectory.positions
    values = margin(positions, knots[:, None])
    search = _EdgeSearch(trajectory, margin)
    k, site = np.nonzero((values[1:] >= 0) != (values[:-1] >= 0))
    search.add_edge(site, knots[k], knots[k + 1], values[k, site] < 0)
    for sign in (1.0, -1.0):  # short intervals, then short gaps
        k, site = _peaks(sign * values)
        at, best = search.extreme(site, knots[k - 1], knots[k + 1], sign)
        hidden = best >= 0 if sign > 0 else best > 0
        k = k[hidden]
        site = site[hidden]
        at = at[hidden]
        rises = np.full(site.size, sign > 0)
        search.add_edge(site, knots[k - 1], at, rises)
        search.add_edge(site, at, knots[k + 1], ~rises)
    return search.intervals(values >= 0, knots)


def _peaks(values: FloatArray) -> tuple[IntArray, IntArray]:
    """Knots below 0 that are above both neighbours, where the peak between may reach 0.

    A parabola rises above its middle knot by an eighth of the larger step at most: twice that.
    """
    here = values[1:-1]
    before = values[:-2]
    after = values[2:]
    with np.errstate(invalid="ignore"):
        top = (here < 0) & (here >= before) & (here > after)
        top &= here + np.maximum(here - before, here - after) / 4 >= 0
    k, site = np.nonzero(top)
    return k + 1, site


class _EdgeSearch:
    """Collects the edges of intervals, searched for in many sites at once."""

    def __init__(self, trajectory: Trajectory, margin: Margin) -> None:
        self._trajectory = trajectory
        self._margin = margin
        self._edges: list[tuple[IntArray, IntArray, IntArray]] = []
        """(site, instant, 1 where an interval begins and 0 where it finishes)."""

    def _at(self, site: IntArray, at: IntArray) -> FloatArray:
        return self._margin(self._trajectory.site_positions_km(site, at), at)

    def extreme(
        self, site: IntArray, low: IntArray, high: IntArray, sign: float
    ) -> tuple[IntArray, FloatArray]:
        """Where `sign` times the margin is greatest between two instants, by thirds."""
        for _ in range(_THIRDS if site.size else 0):
            third = (high - low) // 3
            first = low + third
            second = high - third
            left = sign * self._at(site, first) > sign * self._at(site, second)
            low = np.where(left, low, first)
            high = np.where(left, second, high)
        at = (low + high) // 2
        return at, sign * self._at(site, at) if site.size else np.zeros(0)

    def add_edge(self, site: IntArray, low: IntArray, high: IntArray, rises: np.ndarray) -> None:
        """Find the edge between two instants; the margin is at least 0 after it if it `rises`."""
        while site.size and int((high - low).max()) > MILLISECOND:
            middle = (low + high) // 2
            after = (self._at(site, middle) >= 0) == rises
            low = np.where(after, low, middle)
            high = np.where(after, middle, high)
        up = -(-high // MILLISECOND)
        down = low // MILLISECOND
        self._edges.append((site, np.where(rises, up, down) * MILLISECOND, rises.astype(np.int64)))

    def intervals(self, inside: np.ndarray, knots: IntArray) -> Intervals:
        """All edges in pairs; open intervals begin and finish at the ends of the trajectory."""
        for row, begins in ((0, 1), (-1, 0)):
            sites = np.flatnonzero(inside[row])
            self._edges.append(
                (sites, np.full(sites.size, knots[row]), np.full(sites.size, begins))
            )
        site, at, kind = (np.concatenate(column) for column in zip(*self._edges, strict=True))
        up = kind == 1
        down = kind == 0
        first = np.lexsort((at[up], site[up]))
        last = np.lexsort((at[down], site[down]))
        return Intervals(site[up][first], at[up][first], at[down][last])
