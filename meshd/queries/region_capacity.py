"""Counts the satellites and slots in regions, now and over the next hours.

The same functions answer offline and in a daemon. They differ only in the `Fleet` that they get.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Literal, TypeAlias

import msgspec
import numpy as np
from numpy.typing import NDArray

from meshd.orbits.contacts.coverage import OUTLINE_MARGIN_KM, region_centre
from meshd.orbits.sky.outline import PER_DEGREE, buffered_outline, decode_rings
from meshd.orbits.sky.regions import (
    SUNLIT,
    RegionKind,
    find_region,
    kind_of,
    named_outlines,
    region_names,
)
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.stations import EARTH_MEAN_RADIUS_KM, ground_points_deg
from meshd.orbits.sky.sun import sun_direction, sunlight_margin_km
from meshd.orbits.sky.timescale import FloatArray, IntArray, format_time
from meshd.queries.region import RegionQuery
from meshd.queries.region_windows import Need, first_window
from protocols.jobspec import RegionSpec
from protocols.types import MILLISECOND, SECOND, Instant, light_time

FORECAST_PERIODS = 12
"""Number of equal periods into which a forecast is divided."""

SEARCHED_SATELLITES_MAX = 100_000
"""Maximum number of satellites whose passes are searched for the earliest start. With more, the
start is the first instant of the forecast at which the region has a slot."""

OVERHEAD_LISTED_MAX = 500
"""Maximum number of the satellites in a region that a forecast names."""

_FORECAST_STATES = 1_000_000
"""Number of satellite positions that a forecast aims at, which sets how often it counts them."""

_SAMPLES_PER_PERIOD = 30
"""Number of instants at which a small constellation is counted in each period of a forecast."""

_CELL_DEG = 3
"""Size of the grid cells by which a large constellation is classified before single satellites."""

_CELL_REACH_KM = 240.0
"""Upper bound of the distance from the centre of a grid cell to any of its points."""

_CELL_CENTRES = np.mgrid[-180:180:_CELL_DEG, -90:90:_CELL_DEG].reshape(2, -1) + _CELL_DEG / 2
"""The longitude and latitude of the centre of each grid cell."""

Basis: TypeAlias = Literal["prediction", "gossip", "zones"]
"""The source of the figures on slots: an assumption, load beacons, or zone summaries."""


@dataclass(frozen=True, slots=True, eq=False)
class Fleet:
    """A constellation and what is known about its load. Each array has an entry per satellite."""

    sky: Sky
    basis: Basis
    slots: FloatArray
    free: FloatArray
    age_s: FloatArray
    """The age of the figures on each satellite's slots, or NaN if there are none."""
    round_trip_ms: FloatArray
    """The round-trip time to each satellite, or NaN if it is unknown."""
    wait_s: FloatArray
    """The time until each satellite could start new work."""
    outages: dict[int, tuple[tuple[Instant, Instant], ...]] = field(default_factory=dict)
    """The intervals in which a satellite takes no work because of a planned outage, by site."""

    def in_service(self, at: Instant) -> Fleet:
        """Return the fleet without the slots of the satellites that have an outage at `at`."""
        out = [site for site, spans in self.outages.items() if any(a <= at < b for a, b in spans)]
        if not out:
            return self
        fleet = replace(self, slots=self.slots.copy(), free=self.free.copy())
        fleet.slots[out] = 0
        fleet.free[out] = 0
        return fleet

    @classmethod
    def idle(cls, sky: Sky, slots: int, basis: Basis = "prediction") -> Fleet:
        """Return a fleet in which every satellite but the relays has `slots` free slots."""
        count = sky.n_satellites
        each = np.full(count, float(slots))
        if any(shell.relay for shell in sky.shells):
            each *= np.repeat([not s.relay for s in sky.shells], [s.total for s in sky.shells])
        unknown = np.full(count, np.nan)
        return cls(sky, basis, each, each.copy(), unknown, unknown.copy(), np.zeros(count))


class RegionCapacity(msgspec.Struct):
    """The satellites and slots that are in one region at one instant."""

    name: str
    """Name of the region."""
    kind: RegionKind
    """How the region is defined."""
    satellites: int
    """Number of satellites in the region, whether or not they run a daemon."""
    reporting: int | None
    """Number of them whose load has been reported; null offline. The others count no slots."""
    slots: int
    """Number of slots that those satellites offer."""
    free_slots: int
    """Number of those slots that run no shard."""
    sunlit_share: float | None
    """Share of the satellites that are in sunlight, from 0 to 1; null if there are none."""
    round_trip_ms: float | None
    """Round-trip time to the nearest of them that offers a slot; null if it is unknown. Unless the
    basis is `gossip`, this is the lower bound that the speed of light sets.
    """
    age_s: float | None
    """Age of the oldest report on those slots; null if no report was used."""


class RegionCatalog(msgspec.Struct):
    """The capacity of several regions at one instant."""

    at: str
    """Time for which the satellites were counted."""
    basis: Basis
    """Source of the figures on slots: an assumed idle fleet, load beacons, or zone summaries."""
    regions: list[RegionCapacity]
    """The regions: sunlit, then continents, oceans, countries and cities."""


class ForecastPeriod(msgspec.Struct):
    """The expected capacity of a region during one period, from counts at a few instants."""

    begin: str
    """Start of the period."""
    finish: str
    """End of the period."""
    satellites: float
    """Mean number of satellites in the region."""
    slots: float
    """Mean number of slots that they offer."""
    slots_min: int
    """Lowest number of slots that was counted."""
    slots_max: int
    """Highest number of slots that was counted."""
    sunlit_share: float | None
    """Share of the satellites that are in sunlight, from 0 to 1; null if there are none."""


class RegionForecast(msgspec.Struct):
    """The capacity of one region now and during the next hours."""

    basis: Basis
    """Source of the figures on slots: an assumed idle fleet, load beacons, or zone summaries."""
    capacity: RegionCapacity
    """The capacity at the start of the forecast."""
    overhead: list[str]
    """Names of up to 500 of the satellites that are in the region."""
    earliest_start: str | None
    """First time at which a satellite in the region has a slot for new work; null if none does."""
    earliest_satellite: str | None
    """Name of that satellite; null if there is none."""
    forecast: list[ForecastPeriod]
    """The capacity during each of twelve equal periods."""
    sampled_share: float
    """Share of the satellites from which the forecast is extrapolated; 1 if all were counted."""
    centre: tuple[float, float]
    """Longitude and latitude of the region's centre, in degrees."""
    radius_km: float
    """Distance from the centre or the outline that counts as inside."""
    rings: list[list[tuple[float, float]]]
    """Longitude and latitude of the vertices of the region's outline; empty if it has none."""
    bands: list[tuple[float, float, float]]
    """Latitude, west end and east end of lines that hatch an outline and the radius around it."""


class FleetPositions:
    """The positions of satellites at one instant, which can be tested against many regions."""

    def __init__(self, positions: FloatArray, at: Instant) -> None:
        self.positions = positions
        self._at = np.array(at)

    @cached_property
    def sunlit(self) -> NDArray[np.bool_]:
        return sunlight_margin_km(self.positions, sun_direction(self._at[None])) >= 0

    @cached_property
    def _directions(self) -> FloatArray:
        return np.asarray(self.positions / np.linalg.norm(self.positions, axis=1, keepdims=True))

    @cached_property
    def _ground(self) -> tuple[IntArray, FloatArray, FloatArray, IntArray]:
        """The satellites whose position is known, and the point and grid cell below each."""
        known = np.flatnonzero(np.isfinite(self.positions[:, 0]))
        longitude, latitude = ground_points_deg(self.positions[known], self._at)
        rows = 180 // _CELL_DEG
        column = np.minimum((longitude + 180) // _CELL_DEG, 2 * rows - 1)
        cell = column * rows + np.minimum((latitude + 90) // _CELL_DEG, rows - 1)
        return known, longitude, latitude, cell.astype(np.int64)

    def inside(self, region: RegionSpec) -> IntArray:
        """Return the indices of the satellites that are in a region."""
        if not region.area:
            least = math.cos(min(math.pi, region.radius_km / EARTH_MEAN_RADIUS_KM))
            return np.flatnonzero(self._directions @ region_centre(region, self._at) >= least)
        if region.area.sunlit:
            return np.flatnonzero(self.sunlit)
        area = buffered_outline(region.area.outline, region.radius_km)
        known, longitude, latitude, cell = self._ground
        if known.size <= _CELL_CENTRES.shape[1]:
            return known[area.margin_km(longitude, latitude, 1.0) >= 0]
        by_cell = area.margin_km(_CELL_CENTRES[0], _CELL_CENTRES[1], OUTLINE_MARGIN_KM)
        rows = np.flatnonzero((by_cell > -_CELL_REACH_KM)[cell])
        is_inside = by_cell[cell[rows]] > _CELL_REACH_KM
        near = rows[~is_inside]
        is_inside[~is_inside] = area.margin_km(longitude[near], latitude[near], 1.0) >= 0
        return known[rows[is_inside]]


def positions_of(sky: Sky, at: Instant) -> FleetPositions:
    """Return the positions of all of a constellation's satellites."""
    return FleetPositions(sky.states(at)[0][: sky.n_satellites], at)


def catalog_regions(*, everything: bool) -> dict[str, RegionSpec]:
    """Return `sunlit`, the continents and the oceans, or else every built-in region, by name."""
    largest = [SUNLIT, *(row.name for row in named_outlines() if row.kind != "country")]
    return {name: find_region(name) for name in (region_names() if everything else largest)}


def region_catalog(fleet: Fleet, regions: dict[str, RegionSpec], at: Instant) -> RegionCatalog:
    """Count the satellites and slots of some named regions at one instant."""
    snapshot = positions_of(fleet.sky, at)
    fleet = fleet.in_service(at)
    rows = [
        _capacity(fleet, snapshot, name, region, snapshot.inside(region))
        for name, region in regions.items()
    ]
    return RegionCatalog(format_time(at), fleet.basis, rows)


def _capacity(
    fleet: Fleet, snapshot: FleetPositions, name: str, region: RegionSpec, inside: IntArray
) -> RegionCapacity:
    trips = fleet.round_trip_ms[inside[fleet.slots[inside] > 0]]
    ages = fleet.age_s[inside]
    return RegionCapacity(
        name=region.area.name if region.area else name,
        kind=kind_of(name, region),
        satellites=inside.size,
        reporting=None if fleet.basis == "prediction" else int(np.isfinite(ages).sum()),
        slots=round(fleet.slots[inside].sum()),
        free_slots=round(fleet.free[inside].sum()),
        sunlit_share=round(float(snapshot.sunlit[inside].mean()), 4) if inside.size else None,
        round_trip_ms=round(float(np.nanmin(trips)), 3) if np.isfinite(trips).any() else None,
        age_s=round(float(np.nanmax(ages)), 1) if np.isfinite(ages).any() else None,
    )


def light_round_trips_ms(sky: Sky, origin: FloatArray, at: Instant) -> FloatArray:
    """Return a lower bound of the round-trip time from an inertial position to each satellite.

    It is the light time of the shortest path that does not pass through the Earth.
    """
    positions = positions_of(sky, at).positions
    own = float(np.linalg.norm(origin))
    radii = np.linalg.norm(positions, axis=1)
    ground = min(own, EARTH_MEAN_RADIUS_KM)
    angles = np.arccos(np.clip(positions @ origin / (radii * own), -1, 1))
    hidden = angles - math.acos(ground / own) - np.arccos(np.minimum(ground / radii, 1))
    tangents = math.sqrt(own**2 - ground**2) + np.sqrt(np.maximum(radii**2 - ground**2, 0))
    straight = np.linalg.norm(positions - origin, axis=1)
    lengths_km = np.where(hidden > 0, tangents + ground * hidden, straight)
    return np.asarray(2 * lengths_km * light_time(1e6) / 1e6 / MILLISECOND)


def region_forecast(fleet: Fleet, query: RegionQuery, now: Instant) -> RegionForecast:
    """Predict a region's capacity during the query's period, and the earliest start in it.

    The forecast assumes that every satellite keeps offering the slots that it offers now, except
    during its planned outages.

    Raises:
        InputError: If the query is invalid.
    """
    region = query.region(now)
    sky = fleet.sky
    samples = _FORECAST_STATES // (FORECAST_PERIODS * max(1, sky.n_satellites))
    shape = (FORECAST_PERIODS, min(_SAMPLES_PER_PERIOD, max(1, samples)))
    length = query.length()
    instants = [now + length * k // math.prod(shape) for k in range(math.prod(shape) + 1)]
    share = min(1.0, _FORECAST_STATES / (FORECAST_PERIODS * max(1, sky.n_satellites)))
    counts = np.array([_counts(fleet.in_service(at), region, at, share) for at in instants[:-1]])
    edges = instants[:: shape[1]]
    snapshot = positions_of(sky, now)
    inside = snapshot.inside(region)
    later = [at for at, slots in zip(instants, counts[:, 1], strict=False) if slots]
    start, site = _earliest_start(fleet, region, inside, [now, *later])
    outline = region.area.outline if region.area else ""
    return RegionForecast(
        basis=fleet.basis,
        capacity=_capacity(fleet.in_service(now), snapshot, query.place, region, inside),
        overhead=[sky.names[each] for each in _spread(inside, OVERHEAD_LISTED_MAX).tolist()],
        earliest_start=None if start is None else format_time(start),
        earliest_satellite=None if site is None else sky.names[site],
        forecast=list(map(_period, edges, edges[1:], counts.reshape(*shape, 3))),
        sampled_share=round(share, 4),
        centre=(region.longitude_deg, region.latitude_deg),
        radius_km=region.radius_km,
        rings=_rings(outline) if outline else [],
        bands=_bands(outline, region.radius_km) if outline else [],
    )


def _rings(outline: str) -> list[list[tuple[float, float]]]:
    return [[(x, y) for x, y in (ring / PER_DEGREE).tolist()] for ring in decode_rings(outline)]


def _bands(outline: str, radius_km: float) -> list[tuple[float, float, float]]:
    """Return the parts of every second parallel that are in a region, to the nearest degree."""
    latitude, longitude = np.mgrid[-89:90:2, -179.5:180]
    margins = buffered_outline(outline, radius_km).margin_km(longitude.ravel(), latitude.ravel(), 1)
    rows, columns = np.nonzero(np.diff(margins.reshape(-1, 360) >= 0, prepend=0, append=0))
    ends = (columns - 180.0).tolist()
    return list(zip(latitude[rows[::2], 0].tolist(), ends[::2], ends[1::2], strict=True))


def _spread(sites: IntArray, count: int) -> IntArray:
    """Return up to `count` of some sites, evenly spaced (systematic sampling)."""
    return sites if sites.size <= count else sites[np.arange(count) * sites.size // count]


def _counts(fleet: Fleet, region: RegionSpec, at: Instant, share: float) -> FloatArray:
    """Estimate a region's satellites, slots and sunlit satellites from a share of the fleet."""
    count = fleet.sky.n_satellites
    sites = _spread(np.arange(count), round(count * share))
    snapshot = FleetPositions(fleet.sky.states(at)[0][sites], at)
    inside = snapshot.inside(region)
    counts = [inside.size, fleet.slots[sites[inside]].sum(), snapshot.sunlit[inside].sum()]
    return np.array(counts, np.float64) / share


def _period(begin: Instant, finish: Instant, counts: FloatArray) -> ForecastPeriod:
    satellites, slots, sunlit = counts.mean(axis=0).tolist()
    return ForecastPeriod(
        begin=format_time(begin),
        finish=format_time(finish),
        satellites=round(satellites, 2),
        slots=round(slots, 2),
        slots_min=round(counts[:, 1].min()),
        slots_max=round(counts[:, 1].max()),
        sunlit_share=round(sunlit / satellites, 4) if satellites else None,
    )


def _earliest_start(
    fleet: Fleet, region: RegionSpec, inside: IntArray, instants: Sequence[Instant]
) -> tuple[Instant | None, int | None]:
    """Return when a satellite in a region can first start work, and which one.

    `instants` holds the present, followed by the instants of the forecast that have a slot.
    """
    now = instants[0]
    ready = inside[(fleet.in_service(now).free[inside] > 0) & (fleet.wait_s[inside] == 0)]
    if ready.size:
        return now, int(ready[0])
    if fleet.sky.n_satellites > SEARCHED_SATELLITES_MAX:
        return next((at for at in instants if at > now), None), None
    sites = np.flatnonzero(fleet.slots).tolist()
    needs = {
        site: Need(0, now + round(fleet.wait_s[site] * SECOND), fleet.outages.get(site, ()))
        for site in sites
    }
    window = first_window(fleet.sky, [region], needs, now)
    return window.start, window.site
