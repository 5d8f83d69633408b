"""Where terminals are: fixed ones, those on great circles, and those on a track of GPX or CSV.

A `Fleet` holds them all. Directions are unit normals of the ellipsoid in the Earth-fixed frame.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple
from xml.etree.ElementTree import ParseError

import numpy as np
from defusedxml import DefusedXmlException, ElementTree

from meshd.adapters.user_files import read_user_text
from meshd.contacts.trajectory import FloatArray, IntArray
from meshd.intake.places import parse_point
from meshd.intake.tables import read_table
from meshd.sky import GroundStation
from meshd.sky.stations import EARTH_MEAN_RADIUS_KM, check_station, ecef_km, zenith
from protocols.errors import InputError
from protocols.types import HOUR, Instant
from sim.research.inputs import cells_of, column_like, parse_instant, parse_number, reading
from sim.research.population import CITIES_MAX, largest_cities

TERMINALS_MAX = 1_000_000
SPREAD_KM = 50.0
"""The standard deviation of a scattered terminal's distance east and north of its city."""

_EQUATOR_KM = float(ecef_km([GroundStation("equator", 0, 0)])[0, 0])
_POLE_KM = float(ecef_km([GroundStation("pole", 90, 0)])[0, 2])
_AXES_SQUARED = np.array([_EQUATOR_KM, _EQUATOR_KM, _POLE_KM]) ** 2


class Vehicle(NamedTuple):
    speed_km_h: float
    altitude_km: float


FLIGHT = Vehicle(900.0, 11.0)
SHIP = Vehicle(37.0, 0.0)
"""An airliner at cruise, and a ship at 20 knots."""


@dataclass(frozen=True, slots=True, eq=False)
class Track:
    """A named terminal that goes along great circles between points; it rests before and after."""

    name: str
    instants: IntArray
    up: FloatArray
    altitude_km: FloatArray

    def at(self, at: Instant) -> tuple[FloatArray, float]:
        """Its direction and altitude."""
        after = int(np.searchsorted(self.instants, at, side="right"))
        a = max(after - 1, 0)
        b = min(after, self.instants.size - 1)
        share = (at - self.instants[a]) / (self.instants[b] - self.instants[a]) if a < b else 0.0
        altitude_km = self.altitude_km[a] + share * (self.altitude_km[b] - self.altitude_km[a])
        heading, angle = _heading(self.up[a], self.up[b])
        return _along(self.up[a], heading, share * angle), float(altitude_km)


def _heading(origin: FloatArray, destination: FloatArray) -> tuple[FloatArray, FloatArray]:
    """The unit tangent of the great circle at its origin, and its angle; by row."""
    cos = (origin * destination).sum(axis=-1, keepdims=True)
    across = destination - cos * origin
    sin = np.linalg.norm(across, axis=-1, keepdims=True)
    return across / np.maximum(sin, 1e-300), np.arctan2(sin, cos)


def _along(origin: FloatArray, heading: FloatArray, angle: FloatArray) -> FloatArray:
    return np.asarray(origin * np.cos(angle) + heading * np.sin(angle))


def track_through(places: Sequence[GroundStation], vehicle: Vehicle, start: Instant) -> Track:
    """From the first place through all others. Raises InputError "bad-track"."""
    name = "-".join(place.name for place in places)
    up = zenith(places)
    angles = _heading(up[:-1], up[1:])[1][:, 0]
    if len(places) < 2 or not ((angles > 1e-9) & (angles < np.pi - 1e-6)).all():
        message = "give two places or more, none the same as or opposite to the one before"
        raise InputError("bad-track", f"{name}: {message}")
    hours = np.cumsum([0, *angles]) * EARTH_MEAN_RADIUS_KM / vehicle.speed_km_h
    instants = start + (hours * HOUR).astype(np.int64)
    return Track(name, instants, up, np.full(len(places), vehicle.altitude_km))


def resting_at(place: GroundStation) -> Track:
    """A fixed terminal with a name."""
    return Track(place.name, np.zeros(1, np.int64), zenith([place]), np.array([place.altitude_km]))


# --- files ----------------------------------------------------------------------------------------

_TIME = r"(DATE_?)?TIME(STAMP)?(_UTC)?|UTC"
_LATITUDE = r"LAT(ITUDE)?(_DEG\w*)?"
_LONGITUDE = r"(LON(G|GITUDE)?|LNG)(_DEG\w*)?"
_ALTITUDE = r"(ALT(ITUDE)?|ELE(VATION)?|HEIGHT)(_\w+)?"
_THOUSANDS = re.compile(r"[1-9]\d?\.\d{3}")
"""As 11.000 is, unless other numbers of its row have so many decimals too."""
_KM_IN = {"M": 1e-3, "METERS": 1e-3, "METRES": 1e-3, "KM": 1.0, "FT": 0.3048e-3, "FEET": 0.3048e-3}


def read_track(path: Path) -> Track:
    """A GPX file, or a CSV file of time, latitude, longitude and altitude, in any order of rows.

    Raises InputError "bad-track".
    """
    with reading("bad-track", path):
        text = read_user_text(path)
        points = _gpx_points(text) if text.lstrip().startswith("<") else _csv_points(text)
        rows = sorted(points, key=lambda point: point[0])
        if not rows:
            raise ValueError("it has no point of a track")
    places = [place for _, place in rows]
    instants = np.array([at for at, _ in rows], dtype=np.int64)
    return Track(path.stem, instants, zenith(places), np.array([p.altitude_km for p in places]))


def _place(latitude: str, longitude: str, altitude: str, unit_km: float) -> GroundStation:
    try:
        point = parse_point(f"point={latitude},{longitude}")
    except InputError:
        point = None
    if point is None or point.height_m:
        raise ValueError(f"{latitude!r} and {longitude!r} are no latitude and longitude")
    altitude_km = parse_number(altitude or "0", "the altitude") * unit_km
    return check_station(GroundStation(*point[:3], altitude_km))


def _gpx_points(text: str) -> Iterator[tuple[Instant, GroundStation]]:
    try:
        root = ElementTree.fromstring(text.lstrip())
    except (ParseError, DefusedXmlException) as error:
        raise ValueError(f"not GPX: {error}") from None
    points = root.findall(".//{*}trkpt") or root.findall(".//{*}rtept")
    for number, point in enumerate(points, start=1):
        with reading("bad-track", f"point {number}"):
            time, altitude = (point.findtext(f"{{*}}{tag}", "").strip() for tag in ("time", "ele"))
            if not time:
                raise ValueError("it has no time; --flight and --ship go through places by speed")
            place = _place(point.get("lat", ""), point.get("lon", ""), altitude, 1e-3)
            at = parse_instant(time)
        yield at, place


def _csv_points(text: str) -> Iterator[tuple[Instant, GroundStation]]:
    forms = _TIME, _LATITUDE, _LONGITUDE
    try:
        rows = read_table(text, lambda header: all(column_like(header, form) for form in forms))
    except InputError as error:
        raise ValueError(
            f"{error.message}; they are time, latitude, longitude, altitude_m"
        ) from None
    for row in rows:
        with reading("bad-track", f"line {row.line}"):
            cells = cells_of(row)
            time, latitude, longitude = (cells[column_like(cells, form)] for form in forms)
            height = column_like(cells, _ALTITUDE)
            unit_km = _KM_IN.get(height.partition("_")[2] or "M")
            if unit_km is None:
                raise ValueError(f"the unit of {height} is not m, km or ft")
            altitude = cells[height] if height else ""
            if (
                unit_km < 1
                and _THOUSANDS.fullmatch(altitude)
                and not re.search(r"\d{3}$", latitude)
            ):
                raise ValueError(f"the altitude {altitude} may part thousands: write it without")
            place = _place(latitude, longitude, altitude, unit_km)
            at = parse_instant(time)
        yield at, place


# --- many -----------------------------------------------------------------------------------------


class Whereabouts(NamedTuple):
    """Of all terminals at an instant, by row. Columns are contiguous: NumPy loops along them."""

    up: FloatArray
    altitude_km: FloatArray
    position_km: FloatArray


@dataclass(frozen=True, slots=True, eq=False)
class Fleet:
    """The terminals of tracks, then fixed ones without names, then airliners without names."""

    tracks: tuple[Track, ...]
    homes: FloatArray
    """Directions of those without names, at `start`."""
    headings: FloatArray
    """Of the last rows of `homes`, which fly straight on."""
    start: Instant

    @property
    def size(self) -> int:
        return len(self.tracks) + len(self.homes)

    def name_of(self, terminal: int) -> str:
        if terminal < len(self.tracks):
            return self.tracks[terminal].name
        kind = "fixed" if terminal < self.size - len(self.headings) else "flight"
        return f"{kind}-{terminal - len(self.tracks) + 1}"

    def at(self, at: Instant) -> Whereabouts:
        up = np.empty((self.size, 3), order="F")
        up[len(self.tracks) :] = self.homes
        altitude_km = np.zeros(self.size)
        flying = slice(self.size - len(self.headings), None)
        for row, track in enumerate(self.tracks):
            up[row], altitude_km[row] = track.at(at)
        angle = FLIGHT.speed_km_h * (at - self.start) / HOUR / EARTH_MEAN_RADIUS_KM
        up[flying] = _along(up[flying], self.headings, np.array(angle))
        altitude_km[flying] = FLIGHT.altitude_km
        # The point of the ellipsoid that has this normal.
        scale = 1 / np.sqrt(np.einsum("ij,ij,j->i", up, up, _AXES_SQUARED))
        position_km = up.T * (_AXES_SQUARED[:, None] * scale + altitude_km)
        return Whereabouts(up, altitude_km, position_km.T)


def fleet_of(tracks: Sequence[Track], fixed: int, flying: int, start: Instant, seed: int) -> Fleet:
    """Terminals around cities, and on the way between two, drawn by population.

    Raises InputError "bad-count".
    """
    if not 1 <= (size := len(tracks) + fixed + flying) <= TERMINALS_MAX:
        raise InputError("bad-count", f"a study has 1 to {TERMINALS_MAX:,} terminals, not {size:,}")
    cities = largest_cities(CITIES_MAX)
    generator = np.random.default_rng(seed)
    people = np.array([city.population for city in cities], dtype=np.float64)
    centres = zenith([city.station for city in cities])

    def scattered(count: int) -> FloatArray:
        up = generator.choice(centres, count, p=people / people.sum())
        up += generator.normal(0, SPREAD_KM / EARTH_MEAN_RADIUS_KM, up.shape)
        return np.asarray(up / np.linalg.norm(up, axis=1, keepdims=True))

    homes = scattered(fixed)
    origins = scattered(flying)
    headings, angles = _heading(origins, scattered(flying))
    flown = angles * generator.random(angles.shape)
    airborne = _along(origins, headings, flown)
    onwards = _along(origins, headings, flown + np.pi / 2)
    homes = np.asfortranarray(np.concatenate([homes, airborne]))
    return Fleet(tuple(tracks), homes, np.asfortranarray(onwards), start)
