"""Positions of user terminals: fixed, moving along great circles, or following recorded tracks.

A `Fleet` holds all terminals of a study. A location is represented by its "up" vector, which is the
unit normal of the Earth's ellipsoid in the Earth-fixed frame.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from meshd.orbits.sky import GroundStation
from meshd.orbits.sky.stations import EARTH_MEAN_RADIUS_KM, ecef_km, zenith
from protocols.errors import InputError
from protocols.types import HOUR, Instant
from sim.research.population import CITIES_MAX, largest_cities

TERMINALS_MAX = 1_000_000
"""Maximum number of user terminals in one study."""

SPREAD_KM = 50.0
"""Standard deviation of a randomly placed terminal's east and north offsets from its city."""

_EQUATOR_KM = float(ecef_km([GroundStation("equator", 0, 0)])[0, 0])
"""Equatorial radius of the Earth's ellipsoid."""

_POLE_KM = float(ecef_km([GroundStation("pole", 90, 0)])[0, 2])
"""Polar radius of the Earth's ellipsoid."""

_AXES_SQUARED = np.array([_EQUATOR_KM, _EQUATOR_KM, _POLE_KM]) ** 2
"""Squared semi-axes of the Earth's ellipsoid along x, y and z, in km²."""


class Vehicle(NamedTuple):
    """The constant speed and altitude of a moving terminal."""

    speed_km_h: float
    altitude_km: float


FLIGHT = Vehicle(900.0, 11.0)
"""Speed and altitude of an airliner at cruise."""

SHIP = Vehicle(37.0, 0.0)
"""Speed and altitude of a ship sailing at 20 knots."""


@dataclass(frozen=True, slots=True, eq=False)
class Track:
    """The trajectory of a named terminal, as timed waypoints joined by great circles.

    The terminal is stationary before the first waypoint and after the last.
    """

    name: str
    instants: IntArray
    up: FloatArray
    """Unit normal of the ellipsoid at each waypoint, with shape (waypoints, 3)."""
    altitude_km: FloatArray

    def at(self, at: Instant) -> tuple[FloatArray, float]:
        """Return the terminal's up vector and its altitude in km at time `at`."""
        after = int(np.searchsorted(self.instants, at, side="right"))
        a = max(after - 1, 0)
        b = min(after, self.instants.size - 1)
        share = (at - self.instants[a]) / (self.instants[b] - self.instants[a]) if a < b else 0.0
        altitude_km = self.altitude_km[a] + share * (self.altitude_km[b] - self.altitude_km[a])
        heading, angle = _heading(self.up[a], self.up[b])
        return _along(self.up[a], heading, share * angle), float(altitude_km)


def _heading(origin: FloatArray, destination: FloatArray) -> tuple[FloatArray, FloatArray]:
    """Return the initial unit tangent and the arc in radians of the great circle between points.

    The arguments are unit vectors, or arrays with one unit vector per row.
    """
    cos = (origin * destination).sum(axis=-1, keepdims=True)
    across = destination - cos * origin
    sin = np.linalg.norm(across, axis=-1, keepdims=True)
    return across / np.maximum(sin, 1e-300), np.arctan2(sin, cos)


def _along(origin: FloatArray, heading: FloatArray, angle: FloatArray) -> FloatArray:
    """Return the unit vector `angle` radians from `origin` along the great circle with
    `heading`.
    """
    return np.asarray(origin * np.cos(angle) + heading * np.sin(angle))


def track_through(places: Sequence[GroundStation], vehicle: Vehicle, start: Instant) -> Track:
    """Build the track of a vehicle that leaves the first place at `start` and visits the others.

    Raises:
        InputError: "bad-track" if there are fewer than two places, or two consecutive places are
            identical or antipodal.
    """
    name = "-".join(place.name for place in places)
    up = zenith(places)
    angles = _heading(up[:-1], up[1:])[1][:, 0]
    if len(places) < 2 or not ((angles > 1e-9) & (angles < np.pi - 1e-6)).all():
        message = "give two or more places; consecutive places must not be identical or antipodal"
        raise InputError("bad-track", f"{name}: {message}")
    hours = np.cumsum([0, *angles]) * EARTH_MEAN_RADIUS_KM / vehicle.speed_km_h
    instants = start + (hours * HOUR).astype(np.int64)
    return Track(name, instants, up, np.full(len(places), vehicle.altitude_km))


def resting_at(place: GroundStation) -> Track:
    """Return the track of a stationary terminal that is located at and named after `place`."""
    return Track(place.name, np.zeros(1, np.int64), zenith([place]), np.array([place.altitude_km]))


# --- fleets ---------------------------------------------------------------------------------------


class Whereabouts(NamedTuple):
    """The positions of all user terminals at one instant, with one row per terminal.

    The arrays are column-major, so that NumPy's inner loops run over the terminals.
    """

    up: FloatArray
    """Unit normal of the Earth's ellipsoid at each terminal, in the Earth-fixed frame."""
    altitude_km: FloatArray
    position_km: FloatArray
    """Position of each terminal in the Earth-fixed frame."""


@dataclass(frozen=True, slots=True, eq=False)
class Fleet:
    """All user terminals of a study.

    Terminals are numbered in this order: named terminals with a track, randomly placed fixed
    terminals, and randomly placed airliners.
    """

    tracks: tuple[Track, ...]
    homes: FloatArray
    """Up vectors of the randomly placed terminals at time `start`, with airliners last."""
    headings: FloatArray
    """Unit tangent of the great circle that each randomly placed airliner follows."""
    start: Instant

    @property
    def size(self) -> int:
        return len(self.tracks) + len(self.homes)

    def name_of(self, terminal: int) -> str:
        """Return the name of a terminal's track, or a generated name such as "fixed-7"."""
        if terminal < len(self.tracks):
            return self.tracks[terminal].name
        kind = "fixed" if terminal < self.size - len(self.headings) else "flight"
        return f"{kind}-{terminal - len(self.tracks) + 1}"

    def at(self, at: Instant) -> Whereabouts:
        """Return the positions of all terminals at time `at`."""
        up = np.empty((self.size, 3), order="F")
        up[len(self.tracks) :] = self.homes
        altitude_km = np.zeros(self.size)
        flying = slice(self.size - len(self.headings), None)
        for row, track in enumerate(self.tracks):
            up[row], altitude_km[row] = track.at(at)
        angle = FLIGHT.speed_km_h * (at - self.start) / HOUR / EARTH_MEAN_RADIUS_KM
        up[flying] = _along(up[flying], self.headings, np.array(angle))
        altitude_km[flying] = FLIGHT.altitude_km
        # Find the point on the ellipsoid with this normal, then add the altitude along it.
        scale = 1 / np.sqrt(np.einsum("ij,ij,j->i", up, up, _AXES_SQUARED))
        position_km = up.T * (_AXES_SQUARED[:, None] * scale + altitude_km)
        return Whereabouts(up, altitude_km, position_km.T)


def fleet_of(tracks: Sequence[Track], fixed: int, flying: int, start: Instant, seed: int) -> Fleet:
    """Build a fleet from named tracks and randomly placed terminals.

    Args:
        fixed: The number of stationary terminals to scatter around cities, weighted by population.
        flying: The number of airliners. Each starts at a random point on the great circle between
            two cities, which are also weighted by population.

    Raises:
        InputError: "bad-count" if the total is not between 1 and `TERMINALS_MAX`.
    """
    if not 1 <= (size := len(tracks) + fixed + flying) <= TERMINALS_MAX:
        raise InputError(
            "bad-count", f"a study needs 1 to {TERMINALS_MAX:,} terminals, not {size:,}"
        )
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
