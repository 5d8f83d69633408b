"""Predicts which satellites cover a region: now, later, and the nearest one at each second.

`region_coverage` answers a `RegionQuery` from a constellation and a link policy, without a daemon.
"""

from dataclasses import dataclass
from functools import lru_cache
from typing import Annotated

import msgspec
import numpy as np
from msgspec.structs import replace

from meshd.orbits.contacts.coverage import (
    CoverageInterval,
    CoverageTimes,
    coverage_along,
    region_centre,
    region_radius_km,
)
from meshd.orbits.contacts.link_policy import LinkPolicy
from meshd.orbits.contacts.trajectory import Trajectory, make_trajectory
from meshd.orbits.lattice import Lattice
from meshd.orbits.lattice.coverage import NearestSeconds, region_passes
from meshd.orbits.sky.regions import RADIUS_KM, find_region
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.timescale import format_time
from meshd.queries.answer import Json, parse_period
from protocols.errors import InputError
from protocols.jobspec import Outline, RegionSpec
from protocols.types import MILLISECOND, SECOND, Duration, Instant, light_time


class RegionQuery(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A named region, or a circle around a city or a point, which may move at a constant speed."""

    place: Annotated[str, msgspec.Meta(min_length=1)]
    """A continent, an ocean, a country, `sunlit`, a city, or a latitude and longitude."""
    radius_km: float = RADIUS_KM
    """Distance from the point or the outline that counts as inside, up to 20,040 km."""
    speed_km_h: float = 0.0
    """Speed at which the centre moves, such as that of a ship. 0 for a fixed region."""
    heading_deg: float = 0.0
    """Direction in which the centre moves, in degrees clockwise from north."""
    span: str = msgspec.field(default="1h", name="for")
    """Period to predict, such as `1h`."""
    outline: Outline = ""
    """Polygons that define the region, encoded as in a job. `place` is then only a label."""

    def region(self, at: Instant) -> RegionSpec:
        """Validate the query and return its region. A moving region is at `place` at time `at`.

        Raises:
            InputError: "bad-region" if the radius, speed or heading is out of range. Errors of
                `find_region` for an unknown or invalid place are passed on.
        """
        good = 0 <= self.radius_km <= 20_040 and 0 <= self.speed_km_h <= 2_000
        if not good or not 0 <= self.heading_deg <= 360:
            message = "a region needs a radius of up to 20,040 km, a speed of up to 2,000 km/h, "
            raise InputError("bad-region", message + "and a heading of 0 to 360 degrees")
        still = find_region(self.place, self.radius_km, self.outline)
        if still.area and (self.speed_km_h or self.heading_deg):
            raise InputError("bad-region", f"{self.place} does not move: omit speed and heading")
        if not self.speed_km_h:
            return still
        return replace(still, speed_km_h=self.speed_km_h, heading_deg=self.heading_deg, at=at)

    def length(self) -> Duration:
        """Return the period to predict, or raise InputError "bad-duration" if it is invalid."""
        return parse_period(self.span)


@dataclass(frozen=True, slots=True)
class NearestSite:
    """An interval in which one satellite is the nearest to the centre of a region."""

    begin: Instant
    finish: Instant
    site: int | None
    """The satellite, or None if none is over the region or visible from its centre."""
    inside: bool
    """True if the satellite is over the region, False if it is only visible from the centre."""
    range_km: float
    """Distance from the centre to the satellite at the start of the interval."""


def region_coverage(sky: Sky, policy: LinkPolicy, query: RegionQuery, now: Instant) -> Json:
    """Return the satellites that cover a region from `now` on, as the API's JSON object.

    The list "nearest" tells a client on the ground which satellite to link to, and when. While no
    satellite is over the region, it names one outside the region that the link policy allows a
    station at the centre to use. It is empty for a region that is not a circle, and a lattice lists
    no passes over such a region.

    Raises:
        InputError: "bad-region" or "bad-duration" if the query is invalid, or if it would list more
            passes of a lattice than the limits in `meshd.orbits.lattice.coverage`.
    """
    region = query.region(now)
    end = now + query.length()
    remarks: Json = {}
    stays: list[CoverageInterval] = []
    nearest: list[NearestSite] = []
    if policy.isl != "lattice":
        stays, nearest = _passes_along_trajectory(sky, policy, region, (now, end))
    elif region.area:
        remarks = {"basis": "lattice", "passes_listed": False}
    else:
        remarks = {"basis": "lattice"}
        stays, seconds = region_passes(Lattice.from_sky(sky, policy), region, now, end)
        nearest = _nearest_intervals(seconds, (now, end))
    return {
        **remarks,
        "place": query.place,
        "latitude_deg": region.latitude_deg,
        "longitude_deg": region.longitude_deg,
        "radius_km": region.radius_km,
        "from": format_time(now),
        "until": format_time(end),
        "now": [_stay(sky, stay, (now, end)) for stay in stays if stay.begin <= now],
        "next": [_stay(sky, stay, (now, end)) for stay in stays if stay.begin > now],
        "nearest": [_nearest_row(sky, near) for near in nearest],
    }


def _nearest_row(sky: Sky, near: NearestSite) -> Json:
    return {
        "satellite": None if near.site is None else sky.names[near.site],
        "inside": near.inside,
        "begin": format_time(near.begin),
        "finish": format_time(near.finish),
        "range_km": None if near.site is None else round(near.range_km, 3),
        "light_ms": None if near.site is None else light_time(near.range_km) / MILLISECOND,
    }


def _passes_along_trajectory(
    sky: Sky, policy: LinkPolicy, region: RegionSpec, span: tuple[Instant, Instant]
) -> tuple[list[CoverageInterval], list[NearestSite]]:
    """Propagate every satellite, and return the passes over a region and the nearest satellites."""
    trajectory = make_trajectory(sky, *span)

    def passes(times: CoverageTimes) -> list[CoverageInterval]:
        return [
            stay
            for stay in times.stays()
            if stay.site < sky.n_satellites and stay.begin < span[1] and stay.finish > span[0]
        ]

    stays = passes(coverage_along(trajectory, region))
    if region.area:
        return stays, []
    in_sight = passes(coverage_along(trajectory, region, policy))
    return stays, nearest_sites(trajectory, region, (stays, in_sight), span)


def nearest_sites(
    trajectory: Trajectory,
    region: RegionSpec,
    choices: tuple[list[CoverageInterval], list[CoverageInterval]],
    span: tuple[Instant, Instant],
) -> list[NearestSite]:
    """Find the satellite nearest to a region's centre at each second of `span`, as intervals.

    Args:
        choices: The passes over the region, and the passes that are visible from its centre. The
            second list is used only while no satellite is over the region.
    """
    instants = np.arange(*span, SECOND)
    best_km = np.full(instants.size, np.inf)
    nearest = np.full(instants.size, -1)
    ground = region_centre(region, instants) * region_radius_km(region)
    inside = np.full(instants.size, False)
    for stays in choices:
        free = nearest < 0
        for begin, finish, site in stays:
            first, last = np.searchsorted(instants, (begin, finish))
            rows = first + np.flatnonzero(free[first:last])
            sites = np.full(rows.size, site)
            away = trajectory.site_positions_km(sites, instants[rows]) - ground[rows]
            range_km = np.linalg.norm(away, axis=1)
            nearer = range_km < best_km[rows]
            best_km[rows[nearer]] = range_km[nearer]
            nearest[rows[nearer]] = site
        inside |= (nearest >= 0) & (stays is choices[0])
    return _nearest_intervals(NearestSeconds(nearest, inside, best_km), span)


def _nearest_intervals(seconds: NearestSeconds, span: tuple[Instant, Instant]) -> list[NearestSite]:
    """Join the consecutive seconds of a span that have the same nearest satellite."""
    nearest, inside, best_km = seconds
    instants = np.arange(*span, SECOND)
    edges = np.flatnonzero(np.diff(2 * nearest + inside, prepend=-3))
    ends = [*instants[edges[1:]].tolist(), span[1]]
    return [
        NearestSite(
            begin=int(instants[row]),
            finish=end,
            site=int(nearest[row]) if nearest[row] >= 0 else None,
            inside=bool(inside[row]),
            range_km=float(best_km[row]),
        )
        for row, end in zip(edges.tolist(), ends, strict=True)
    ]


@lru_cache(maxsize=4_096)
def _time_text(at: Instant) -> str:
    """Format an instant. The many passes of a lattice share a few thousand whole seconds."""
    return format_time(at)


def _stay(sky: Sky, stay: CoverageInterval, span: tuple[Instant, Instant]) -> Json:
    """Convert one pass over a region to JSON. A "begin" or "finish" outside `span` is None."""
    begin = max(stay.begin, span[0])
    finish = min(stay.finish, span[1])
    return {
        "satellite": sky.names[stay.site],
        "begin": None if begin > stay.begin else _time_text(begin),
        "finish": None if finish < stay.finish else _time_text(finish),
        "stays_s": (finish - begin) / SECOND,
    }
