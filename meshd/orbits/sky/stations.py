"""Defines ground stations and converts between geodetic, Earth-fixed and inertial coordinates."""

import math
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from meshd.orbits.sky.obstructions import ObstructionMap
from meshd.orbits.sky.timescale import EARTH_ROTATION_RAD_S, FloatArray, IntArray, gmst_rad
from protocols.errors import InputError

_A_KM = 6_378.137
"""The semi-major axis of the WGS-84 ellipsoid (NIMA TR8350.2)."""

_F = 1 / 298.257223563
"""The flattening of the WGS-84 ellipsoid."""

_E2 = _F * (2 - _F)
"""The square of the first eccentricity of the WGS-84 ellipsoid."""

EARTH_MEAN_RADIUS_KM = 6_371.0088
"""The Earth's mean radius (IUGG), used for great-circle distances."""


@dataclass(frozen=True, slots=True)
class GroundStation:
    """A named location in WGS-84 geodetic coordinates: degrees north and east, height in km."""

    name: str
    latitude_deg: float
    longitude_deg: float
    altitude_km: float = 0.0
    obstructions: ObstructionMap | None = None
    """The blocked parts of the station's sky, or None if all of it is open."""


def check_station(station: GroundStation) -> GroundStation:
    """Return `station` unchanged if it has a name and coordinates on the Earth.

    Raises:
        InputError: "bad-station" otherwise; the message gives the valid ranges.
    """
    s = station
    if not (
        s.name
        and -90.0 <= s.latitude_deg <= 90.0
        and -180.0 <= s.longitude_deg <= 360.0
        and -1.0 <= s.altitude_km <= 50.0
    ):
        message = (
            f"invalid ground station {s.name!r} at latitude {s.latitude_deg:g}, longitude "
            f"{s.longitude_deg:g}, altitude {s.altitude_km:g} km; latitudes are -90 to 90, "
            "longitudes -180 to 360, altitudes -1 to 50 km"
        )
        raise InputError("bad-station", message)
    return station


def ecef_km(stations: Sequence[GroundStation]) -> FloatArray:
    """Return the stations' Earth-fixed (ECEF) positions on WGS-84, shape (stations, 3)."""
    latitude = np.radians([s.latitude_deg for s in stations])
    longitude = np.radians([s.longitude_deg for s in stations])
    height = np.array([s.altitude_km for s in stations])
    prime_vertical = _A_KM / np.sqrt(1 - _E2 * np.sin(latitude) ** 2)
    return np.stack(
        [
            (prime_vertical + height) * np.cos(latitude) * np.cos(longitude),
            (prime_vertical + height) * np.cos(latitude) * np.sin(longitude),
            (prime_vertical * (1 - _E2) + height) * np.sin(latitude),
        ],
        axis=-1,
    ).reshape(-1, 3)


def zenith(stations: Sequence[GroundStation]) -> FloatArray:
    """Return each station's Earth-fixed unit normal to the ellipsoid, shape (stations, 3)."""
    latitude = np.radians([s.latitude_deg for s in stations])
    longitude = np.radians([s.longitude_deg for s in stations])
    return np.stack(
        [
            np.cos(latitude) * np.cos(longitude),
            np.cos(latitude) * np.sin(longitude),
            np.sin(latitude),
        ],
        axis=-1,
    ).reshape(-1, 3)


def look_angles_deg(station: GroundStation, fixed: FloatArray) -> tuple[FloatArray, FloatArray]:
    """Return the azimuth (clockwise from north) and elevation of n Earth-fixed positions."""
    up = zenith([station])[0]
    longitude = math.radians(station.longitude_deg)
    east = np.array([-math.sin(longitude), math.cos(longitude), 0.0])
    away = fixed - ecef_km([station])
    eastward = away @ east
    northward = away @ np.cross(up, east)
    elevation = np.arctan2(away @ up, np.hypot(eastward, northward))
    return np.degrees(np.arctan2(eastward, northward)) % 360, np.degrees(elevation)


def to_inertial(fixed: FloatArray, instants: IntArray) -> FloatArray:
    """Rotate n Earth-fixed vectors into the inertial frame at K instants, giving (K, n, 3).

    The rotation is by Greenwich mean sidereal time. Polar motion (about 10 m) is ignored.
    """
    angle = gmst_rad(instants)[:, None]
    c = np.cos(angle)
    s = np.sin(angle)
    return np.stack(
        [
            c * fixed[:, 0] - s * fixed[:, 1],
            s * fixed[:, 0] + c * fixed[:, 1],
            np.broadcast_to(fixed[:, 2], (angle.shape[0], fixed.shape[0])),
        ],
        axis=-1,
    )


def to_fixed(inertial: FloatArray, instants: IntArray) -> FloatArray:
    """Rotate inertial vectors of shape (K, n, 3), at K instants, into the Earth-fixed frame."""
    angle = gmst_rad(instants)[:, None]
    c = np.cos(angle)
    s = np.sin(angle)
    x = inertial[..., 0]
    y = inertial[..., 1]
    return np.stack([c * x + s * y, c * y - s * x, inertial[..., 2]], axis=-1)


def ground_points_deg(inertial: FloatArray, instants: IntArray) -> tuple[FloatArray, FloatArray]:
    """Return the longitude and geodetic latitude of the point below each inertial position.

    The point is where the line to the Earth's centre meets the ellipsoid. `inertial` has the shape
    (..., 3), and `instants` must broadcast to (...).
    """
    x, y, z = np.moveaxis(inertial, -1, 0)
    longitude = np.degrees(np.arctan2(y, x) - gmst_rad(instants))
    return (longitude + 180) % 360 - 180, np.degrees(np.arctan2(z, (1 - _E2) * np.hypot(x, y)))


def station_states(fixed: FloatArray, instants: IntArray) -> tuple[FloatArray, FloatArray]:
    """Return the inertial positions (km) and velocities (km/s) of n Earth-fixed points.

    For K instants, each array has shape (K, n, 3).
    """
    positions = to_inertial(fixed, instants)
    velocities = np.zeros_like(positions)
    velocities[..., 0] = -EARTH_ROTATION_RAD_S * positions[..., 1]
    velocities[..., 1] = EARTH_ROTATION_RAD_S * positions[..., 0]
    return positions, velocities


def geodetic(fixed: FloatArray) -> tuple[float, float, float]:
    """Convert an Earth-fixed position in km to WGS-84 latitude, longitude and height.

    Angles are in degrees and the height is in km. Bowring's iteration is used, which is accurate to
    1e-9 degrees for points above the surface.
    """
    x, y, z = (float(value) for value in fixed)
    p = math.hypot(x, y)
    latitude = math.atan2(z, p * (1 - _E2))
    for _ in range(8):
        n = _A_KM / math.sqrt(1 - _E2 * math.sin(latitude) ** 2)
        latitude = math.atan2(z + _E2 * n * math.sin(latitude), p)
    n = _A_KM / math.sqrt(1 - _E2 * math.sin(latitude) ** 2)
    height = p * math.cos(latitude) + z * math.sin(latitude) - _A_KM**2 / n
    return math.degrees(latitude), math.degrees(math.atan2(y, x)), height


def great_circle_km(a: GroundStation, b: GroundStation) -> float:
    """Return the great-circle distance between two stations, by the haversine formula."""
    lat_a = math.radians(a.latitude_deg)
    lat_b = math.radians(b.latitude_deg)
    half_lat = (lat_b - lat_a) / 2
    half_lon = math.radians(b.longitude_deg - a.longitude_deg) / 2
    h = math.sin(half_lat) ** 2 + math.cos(lat_a) * math.cos(lat_b) * math.sin(half_lon) ** 2
    return 2 * EARTH_MEAN_RADIUS_KM * math.asin(math.sqrt(min(1.0, h)))
