"""Resolves a place that a user has typed: a site name, a city, coordinates or a node number."""

from collections.abc import Sequence

from meshd.base.intake.places import parse_point
from meshd.base.names import fold, not_found
from meshd.orbits.sky.cities import CITIES, find_city
from meshd.orbits.sky.obstructions import ObstructionMap
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.stations import GroundStation, check_station, great_circle_km
from protocols.errors import InputError, NotFound
from protocols.types import Instant

NEAR_KM = 50.0
"""Distance within which a city resolves to an existing station of a Hypatia constellation."""


def place_in(sky: Sky, place: str, fallback: GroundStation | None = None) -> int | GroundStation:
    """Resolve a place to the index of an existing site, or to a new ground station to add.

    In a Hypatia constellation, `place` may also be a node number, or the usual name of a city that
    Hypatia spells differently (`Saint Petersburg`, `New York`).

    Raises:
        NotFound: "unknown-site" if nothing matches, and there is no `fallback` to return.
        InputError: "bad-station" for invalid coordinates.
    """
    if sky.wiring is not None and place.isascii() and place.isdigit() and len(place) < 8:
        if int(place) < sky.n_sites:
            return int(place)
        raise NotFound("unknown-site", f"no node {place}: this sky has 0 to {sky.n_sites - 1}")
    if (known := sky.find_site(place)) is not None:
        return known
    if parse_point(place):
        return point_of(place)
    try:
        station = find_city(place)
    except NotFound:
        if fallback is not None:
            return fallback
        names = [*(row[0] for row in CITIES), *sky.suggested_names()]
        raise not_found("unknown-site", "satellite or city", place, names) from None
    if sky.wiring is not None:
        near = [(great_circle_km(station, own), site) for site, own in enumerate(sky.stations)]
        distance_km, site = min(near, default=(NEAR_KM, 0))
        if distance_km < NEAR_KM:
            return sky.n_satellites + site
    return station


def site_in(sky: Sky, place: str) -> int:
    """Return the index of the existing site that a name or coordinates refer to.

    This is for a running daemon, whose constellation cannot gain stations.

    Raises:
        NotFound: "unknown-site" if no site has this name.
        InputError: "bad-station" if the coordinates are invalid or match no station.
    """
    if "," not in place or (named := parse_point(place)) is None:
        return sky.index_of(place)
    point = point_of(str(named._replace(obstruction_map="")))
    for site, station in enumerate(sky.stations, sky.n_satellites):
        if fold(station.name) == fold(point.name) and great_circle_km(station, point) < 1:
            return site
    message = f"the sky has no station {place}: name it in --stations, on every daemon"
    raise InputError("bad-station", message)


def with_places(sky: Sky, places: Sequence[str]) -> tuple[Sky, tuple[str, ...]]:
    """Add a ground station for each new city or coordinate pair among `places`.

    A place may refer by name to coordinates that another entry defines, as in `Cape=33.9S,18.4E`.

    Returns:
        The extended constellation, and the site name of each place in order.

    Raises:
        NotFound: "unknown-site" if a place matches nothing.
        InputError: "bad-station" for invalid coordinates, or "duplicate-name".
    """
    points = [place_in(sky, place) for place in places if "=" in place]
    named = {fold(point.name): point for point in points if not isinstance(point, int)}
    sites = [named.get(fold(place)) or place_in(sky, place) for place in places]
    stations = dict.fromkeys(site for site in sites if not isinstance(site, int))
    names = (sky.names[site] if isinstance(site, int) else site.name for site in sites)
    return sky.with_stations((*sky.stations, *stations)), tuple(names)


def point_of(text: str) -> GroundStation:
    """Return a ground station for a city, or for coordinates such as `Cape=33.9S,18.4E,25`.

    The name and the height in metres are optional, as in `50.1,-20.3`.

    Raises:
        NotFound: "unknown-city" if the text is neither coordinates nor a known city.
        InputError: "bad-station" for invalid coordinates.
    """
    point = parse_point(text)
    if point is None:
        return find_city(text)
    if point.map_file:
        message = f"only a ground station can have an obstruction map: remove @{point.map_file}"
        raise InputError("bad-station", message)
    blocked = ObstructionMap.from_text(point.obstruction_map) if point.obstruction_map else None
    return check_station(GroundStation(*point[:3], point.height_m / 1e3, blocked))


def first_instant(sky: Sky, now: Instant) -> Instant:
    """Return the default time of a query: `now`, or the epoch of a Hypatia constellation."""
    epochs = sky.satellites.epochs()
    return now if sky.wiring is None or epochs is None else int(epochs[0])
