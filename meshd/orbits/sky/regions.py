"""Resolves the name of a region: a city, a point, a continent, an ocean, a country or `sunlit`.

The outlines in `regions.json` are simplified from Natural Earth (naturalearthdata.com), which is in
the public domain. `tests/orbits/sky/make_regions.py` writes that file.
"""

from functools import cache
from importlib.resources import files
from typing import Literal, TypeAlias

import msgspec

from meshd.base.names import fold, nearest
from meshd.orbits.sky.cities import CITIES
from meshd.orbits.sky.outline import decode_outline
from meshd.orbits.sky.places import point_of
from protocols.errors import InputError, NotFound
from protocols.jobspec import AreaSpec, RegionSpec

RADIUS_KM = 1_000.0
"""Default radius of a region: the distance from its centre or outline that still counts."""

SUNLIT = "sunlit"
"""Name of the region that consists of all satellites outside the Earth's shadow."""

RegionKind: TypeAlias = Literal[
    "continent", "ocean", "country", "city", "point", "sunlit", "geojson"
]
"""The ways in which a region can be defined."""


class NamedOutline(msgspec.Struct, frozen=True):
    """A continent, an ocean or a country."""

    name: str
    kind: RegionKind
    aliases: tuple[str, ...]
    outline: str


class _RegionsFile(msgspec.Struct, frozen=True):
    """The contents of `regions.json`."""

    credit: str
    regions: tuple[NamedOutline, ...]


@cache
def named_outlines() -> tuple[NamedOutline, ...]:
    """Return the built-in continents, oceans and countries, in that order."""
    data = files("meshd.orbits.sky").joinpath("regions.json").read_bytes()
    return msgspec.json.decode(data, type=_RegionsFile).regions


@cache
def _by_name() -> dict[str, NamedOutline]:
    return {name: row for row in named_outlines() for name in (row.name, *row.aliases)}


def find_region(place: str, radius_km: float = RADIUS_KM, outline: str = "") -> RegionSpec:
    """Return the region that a user has named. A city wins over a country of the same name.

    Args:
        place: The name of a region, or coordinates.
        radius_km: The distance from the point or the outline that still counts as inside.
        outline: The user's own outline in its text form. `place` is then only a label.

    Raises:
        NotFound: "unknown-city" if nothing has this name; the message suggests similar names.
        InputError: "bad-station" for invalid coordinates, or "bad-region" for an invalid radius or
            outline.
    """
    if not 0 <= radius_km <= 20_040:
        raise InputError("bad-region", "a region needs a radius of up to 20,040 km")
    if outline:
        return _outlined(place[-128:], outline, radius_km)
    if fold(place) == SUNLIT:
        if radius_km != RADIUS_KM:
            raise InputError("bad-region", f"the region {SUNLIT} has no radius; omit it")
        return RegionSpec(0.0, 0.0, area=AreaSpec(SUNLIT, sunlit=True))
    try:
        point = point_of(place)
    except NotFound:
        row = _by_name().get(fold(place).removeprefix("the-"))
        if row is None:
            raise _unknown(place) from None
        return _outlined(row.name, row.outline, radius_km)
    if not radius_km:
        raise InputError("bad-region", "a region around a point needs a radius above 0 km")
    return RegionSpec(point.latitude_deg, point.longitude_deg, radius_km)


def kind_of(place: str, region: RegionSpec) -> RegionKind:
    """Return how a region that was found under the name `place` is defined."""
    if not region.area:
        return "point" if any(character.isdigit() for character in place) else "city"
    if region.area.sunlit:
        return "sunlit"
    row = _by_name().get(region.area.name)
    return row.kind if row and row.outline == region.area.outline else "geojson"


def region_names() -> list[str]:
    """Return the name of every built-in region, with the largest kinds of region first."""
    cities = [row[0] for row in CITIES]
    taken = set(map(fold, cities))
    return [SUNLIT, *(row.name for row in named_outlines() if row.name not in taken), *cities]


def _outlined(name: str, outline: str, radius_km: float) -> RegionSpec:
    latitude, longitude = (round(angle, 3) for angle in decode_outline(outline).centre_deg())
    return RegionSpec(latitude, longitude, radius_km, area=AreaSpec(name, outline))


def _unknown(place: str) -> NotFound:
    near = nearest(place, [*region_names(), *(name for name in _by_name() if name[3:])], 3, 0.7)
    hint = f"did you mean {' or '.join(near)}?" if near else "see meshd region catalog --all"
    hint += " (for a station of your own, give its coordinates, as in Esrange=67.88,21.07)"
    return NotFound("unknown-city", f"no region or city is called {place!r}; {hint}")
