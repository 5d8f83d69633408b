"""Coverage of a region by satellites over time, and the orbital plane of each satellite.

`coverage_of` computes when each satellite is over a region and caches the result in the contact
plan. The times are the zero crossings of a margin function, which is non-negative exactly while a
satellite is over the region (see `intervals_above_zero`).
"""

import math
from bisect import bisect_right
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple, Protocol, TypeAlias

import numpy as np

from meshd.orbits.contacts.intervals import Intervals
from meshd.orbits.contacts.link_policy import LinkPolicy
from meshd.orbits.contacts.plan import ContactPlan
from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from meshd.orbits.sky.outline import buffered_outline
from meshd.orbits.sky.stations import (
    EARTH_MEAN_RADIUS_KM,
    GroundStation,
    ecef_km,
    ground_points_deg,
)
from meshd.orbits.sky.sun import sun_direction, sunlight_margin_km
from meshd.orbits.sky.timescale import gmst_rad
from protocols.errors import InputError
from protocols.jobspec import RegionSpec
from protocols.types import HOUR, MILLISECOND, Instant

REGIONS_MAX = 64
"""Maximum number of regions whose coverage is cached per plan. The oldest is evicted first."""

PLANE_DEG = 1.0
"""Angle in degrees between two orbits below which they count as the same orbital plane.

The Earth's oblateness (J2) moves osculating ascending nodes by a few hundredths of a degree, and
the planes of constellations in regulatory filings are more than this angle apart.
"""

OUTLINE_MARGIN_KM = 500.0
"""Distance from an outline's boundary up to which the margin is exact: two steps of a satellite."""

Span: TypeAlias = tuple[Instant, Instant]

Margin: TypeAlias = Callable[[FloatArray, IntArray], FloatArray]
"""A function that measures how far inside a region each position is, with 0 at the boundary.

It takes inertial positions in km, of shape (..., 3), and the instant of each position.
"""

_TERNARY_STEPS = 14
"""Number of iterations of the ternary search for an extremum of the margin.

They narrow two 30 s steps to (2/3)^14 * 60 s = 0.2 s, over which the margin is practically constant
near an extremum.
"""


class CoverageInterval(NamedTuple):
    """One pass of a satellite over a region, during the half-open interval [begin, finish)."""

    begin: Instant
    finish: Instant
    site: int


@dataclass(frozen=True, slots=True)
class CoverageTimes:
    """The time intervals in which each site (satellite or station) is over a region.

    Intervals are clipped to the searched period [start, end].
    """

    start: Instant
    end: Instant
    by_site: dict[int, tuple[Span, ...]]
    """The (begin, finish) intervals of each site in time order. A site without any is omitted."""

    def until(self, site: int, at: Instant) -> Instant | None:
        """Return when a site leaves the region, or None if it is not over the region at `at`."""
        spans = self.by_site.get(site, ())
        place = bisect_right(spans, at, key=lambda span: span[0]) - 1
        return spans[place][1] if place >= 0 and at < spans[place][1] else None

    def after(self, site: int, at: Instant) -> Instant | None:
        """Return when a site next enters the region after `at`, or None if it does not."""
        return next((begin for begin, _ in self.by_site.get(site, ()) if begin > at), None)

    def stays(self) -> list[CoverageInterval]:
        """Return the passes of all sites over the region, sorted by start time."""
        return sorted(
            CoverageInterval(*span, site) for site, spans in self.by_site.items() for span in spans
        )


class Movement(Protocol):
    """The positions of some sites over a period, as a `Trajectory` gives them."""

    @property
    def positions(self) -> FloatArray: ...

    def knots(self) -> IntArray: ...

    def site_positions_km(self, sites: IntArray, instants: IntArray) -> FloatArray: ...


def coverage_of(
    plan: ContactPlan, region: RegionSpec, policy: LinkPolicy | None = None
) -> CoverageTimes:
    """Return `coverage_along` a plan's trajectory, which it must have, and cache it in the plan."""
    known: dict[object, CoverageTimes] = plan.cache.setdefault("coverage", {})
    if (region, policy) not in known:
        assert plan.trajectory is not None
        known[region, policy] = coverage_along(plan.trajectory, region, policy)
        if len(known) > REGIONS_MAX:
            del known[next(iter(known))]
    return known[region, policy]


def coverage_along(
    motion: Movement, region: RegionSpec, policy: LinkPolicy | None = None
) -> CoverageTimes:
    """Return when each site is over a region.

    A site is over the region while the point directly below it is within the region's radius of the
    region's centre or outline, measured along the ground. With a `policy`, it is over the region
    while it could link to a ground station at the centre.
    """
    margin = partial(_view_margin, region, policy) if policy else partial(region_margin, region)
    by_site: dict[int, tuple[Span, ...]] = {}
    intervals = intervals_above_zero(motion, margin)
    for site, begin, finish in zip(*(column.tolist() for column in intervals), strict=True):
        by_site[site] = (*by_site.get(site, ()), (begin, finish))
    knots = motion.knots()
    return CoverageTimes(int(knots[0]), int(knots[-1]), by_site)


def _view_margin(
    region: RegionSpec, policy: LinkPolicy, positions: FloatArray, instants: IntArray
) -> FloatArray:
    """Return the margin of a policy's maximum ground range, or else of its minimum elevation."""
    up = region_centre(region, instants)
    away = positions - up * region_radius_km(region)
    range_km = np.maximum(np.linalg.norm(away, axis=-1), 1e-9)  # 0 if a station is there
    if policy.ground_range_max_km is not None:
        return np.asarray(policy.ground_range_max_km - range_km)
    lowest = math.sin(math.radians(policy.min_elevation_deg))
    return np.asarray(np.sum(away * up, axis=-1) / range_km - lowest)


def region_centre(region: RegionSpec, instants: IntArray) -> FloatArray:
    """Return the direction of a region's centre from the Earth's centre at each instant.

    The result holds unit vectors in the inertial frame and has shape (*instants.shape, 3).
    """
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


def region_margin(
    region: RegionSpec,
    positions: FloatArray,
    instants: IntArray,
    limit_km: float = OUTLINE_MARGIN_KM,
) -> FloatArray:
    """Return how far inside a region each inertial position, of shape (..., 3), lies.

    The result is positive inside the region, 0 on its boundary and negative outside. For a circle
    it is the cosine of the angle to the centre minus the cosine of the angular radius. For an area
    it is a distance in km. That of an outline is clipped to `limit_km`, and a low limit is faster.
    """
    if region.area and region.area.sunlit:
        return sunlight_margin_km(positions, sun_direction(instants))
    if region.area:
        return _outline_margin(region.area.outline, region.radius_km, positions, instants, limit_km)
    least = math.cos(min(math.pi, region.radius_km / EARTH_MEAN_RADIUS_KM))
    away = np.linalg.norm(positions, axis=-1)
    return np.asarray(np.sum(positions * region_centre(region, instants), axis=-1) / away - least)


def _outline_margin(
    outline: str, radius_km: float, positions: FloatArray, instants: IntArray, limit_km: float
) -> FloatArray:
    """Return the margin of an outline in km, or NaN for a satellite whose position is unknown."""
    longitude, latitude = ground_points_deg(positions, instants)
    margins = np.full(latitude.shape, np.nan)
    try:
        area = buffered_outline(outline, radius_km)
    except InputError:  # Only a faulty peer sends such a job, and no node qualifies for it.
        return margins
    known = np.isfinite(latitude)
    margins[known] = area.margin_km(longitude[known], latitude[known], limit_km)
    return margins


def region_radius_km(region: RegionSpec) -> float:
    """Return the Earth's radius in km at the centre of a region (not the size of the region)."""
    return float(np.linalg.norm(ecef_km([GroundStation("", region.latitude_deg, 0.0)])))


def _moved(region: RegionSpec, up: FloatArray, longitude: float, instants: IntArray) -> FloatArray:
    """Return the centre of a moving region at each instant, as Earth-fixed unit vectors.

    The centre starts at the unit vector `up`, whose longitude in radians is `longitude`, and
    travels along a great circle.
    """
    if not region.speed_km_h:
        return np.broadcast_to(up, (*instants.shape, 3))
    east = np.array([-math.sin(longitude), math.cos(longitude), 0.0])
    heading = math.radians(region.heading_deg)
    ahead = math.cos(heading) * np.cross(up, east) + math.sin(heading) * east
    angle = region.speed_km_h / EARTH_MEAN_RADIUS_KM * ((instants - region.at) / HOUR)
    return np.asarray(np.cos(angle)[..., None] * up + np.sin(angle)[..., None] * ahead)


def orbital_planes(plan: ContactPlan) -> list[int]:
    """Return an orbital plane identifier for each site of a plan.

    A plane is identified by the index of its first satellite. Ground stations, and satellites whose
    orbit is unknown, get -1.
    """
    planes: list[int] | None = plan.cache.get("planes")
    if planes is None:
        planes = plan.cache["planes"] = _planes(plan)
    return planes


def _planes(plan: ContactPlan) -> list[int]:
    if plan.trajectory is None:
        return [-1] * plan.n_sites
    plane = np.full(plan.n_sites, -1)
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


# --- Intervals in which a margin is non-negative ---


def intervals_above_zero(trajectory: Movement, margin: Margin) -> Intervals:
    """Return the intervals of a trajectory in which each site's margin is non-negative.

    The `pair` column of the result holds the site index. Interval boundaries are whole milliseconds
    and lie less than 2 ms inside the true interval. An interval shorter than the trajectory's
    sampling step is also found, provided that the margin has a single extremum there.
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
    """Return the (sample, site) indices of negative local maxima that may hide a zero crossing.

    The true peak between samples may reach 0 although all samples are negative. A sharp peak, as at
    a corner of an outline, exceeds the middle of three samples by at most half of the larger
    difference to a neighbour. A smooth one exceeds it by an eighth.
    """
    here = values[1:-1]
    before = values[:-2]
    after = values[2:]
    with np.errstate(invalid="ignore"):
        top = (here < 0) & (here >= before) & (here > after)
        top &= here + np.maximum(here - before, here - after) / 2 >= 0
    k, site = np.nonzero(top)
    return k + 1, site


class _EdgeSearch:
    """A search for the instants at which a margin crosses zero, vectorised over many sites."""

    def __init__(self, trajectory: Movement, margin: Margin) -> None:
        self._trajectory = trajectory
        self._margin = margin
        self._edges: list[tuple[IntArray, IntArray, IntArray]] = []
        """The crossings found so far, as columns (site, instant, 1 for a start or 0 for an end)."""

    def _at(self, site: IntArray, at: IntArray) -> FloatArray:
        return self._margin(self._trajectory.site_positions_km(site, at), at)

    def extreme(
        self, site: IntArray, low: IntArray, high: IntArray, sign: float
    ) -> tuple[IntArray, FloatArray]:
        """Find the maximum of `sign * margin` between `low` and `high` by ternary search.

        Returns:
            The instant of the maximum and its value, for each entry of `site`.
        """
        for _ in range(_TERNARY_STEPS if site.size else 0):
            third = (high - low) // 3
            first = low + third
            second = high - third
            left = sign * self._at(site, first) > sign * self._at(site, second)
            low = np.where(left, low, first)
            high = np.where(left, second, high)
        at = (low + high) // 2
        return at, sign * self._at(site, at) if site.size else np.zeros(0)

    def add_edge(self, site: IntArray, low: IntArray, high: IntArray, rises: np.ndarray) -> None:
        """Locate the zero crossing between `low` and `high` by bisection, and record it.

        `rises` is true for the entries whose margin is non-negative after the crossing.
        """
        while site.size and int((high - low).max()) > MILLISECOND:
            middle = (low + high) // 2
            after = (self._at(site, middle) >= 0) == rises
            low = np.where(after, low, middle)
            high = np.where(after, middle, high)
        up = -(-high // MILLISECOND)
        down = low // MILLISECOND
        self._edges.append((site, np.where(rises, up, down) * MILLISECOND, rises.astype(np.int64)))

    def intervals(self, inside: np.ndarray, knots: IntArray) -> Intervals:
        """Pair up the recorded crossings into intervals.

        `inside`, of shape (knots, sites), says where the margin is non-negative. An interval that
        is open at either end of the trajectory is clipped to that end.
        """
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
