"""Creates two-line element sets (TLEs) for a given epoch, from other elements or from a preset.

A preset has ideal circular orbits and no elements. SGP4 places its satellites within 17 km of their
positions in meshd, mostly along the track, because it adds the short-period J2 terms that circular
orbits leave out. The difference does not grow over time.
"""

import math
from collections.abc import Sequence

import numpy as np
from sgp4.api import WGS72, Satrec

from meshd.orbits.contacts.trajectory import FloatArray
from meshd.orbits.sky import format_time
from meshd.orbits.sky.elements import Elements
from meshd.orbits.sky.formats.tle import checksum, circle_lines
from meshd.orbits.sky.propagate import satrec
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.timescale import calendar_instant, julian_date
from protocols.errors import InputError
from protocols.types import HOUR, MINUTE, SECOND, Instant

SATELLITES_MAX = 99_999
"""Maximum number of satellites in a set of TLEs, whose catalogue numbers have five digits."""

_ROUNDS = 5
"""Number of fixed-point iterations that fit a mean motion. Each gains three digits."""


def synthesize_tles(sky: Sky, at: Instant) -> list[tuple[str, str]]:
    """Return a TLE with the epoch `at` for every satellite, treating its orbit as circular.

    Raises:
        InputError: "too-many" if there are more than `SATELLITES_MAX` satellites.
    """
    count = sky.n_satellites
    if count > SATELLITES_MAX:
        message = f"two-line elements can number at most {SATELLITES_MAX:,} satellites"
        raise InputError("too-many", message)
    positions, velocities = sky.states(at)
    inclination, node, latitude = _angles(positions[:count], velocities[:count])
    rates = sky.satellites.mean_motions_rad_s()
    motions: dict[tuple[float, float], float] = {}
    epoch = _epoch(at)
    tles = []
    for number in range(count):
        key = (round(float(rates[number]), 12), round(float(inclination[number]), 6))
        if key not in motions:
            motions[key] = _mean_motion(*key)
        rev_day = motions[key] * 24 * HOUR / MINUTE / (2 * math.pi)
        angles = [math.degrees(angle[number]) % 360 for angle in (inclination, node, latitude)]
        tles.append(circle_lines(number + 1, "00000A", epoch, *(*angles, rev_day)))
    return tles


def tle_at(e: Elements, number: int, at: Instant) -> tuple[str, str]:
    """Propagate mean elements to `at` with SGP4, and return them as a TLE with that epoch.

    If the elements came from a TLE with that epoch, its original lines are returned. Otherwise the
    new TLE gets `number` as its catalogue number.
    """
    if e.epoch == at and e.line1:
        return e.line1, e.line2
    record = satrec(e)
    record.sgp4_tsince(0.0)
    motion = record.nm
    record.sgp4(*julian_date(at))
    tilt, node, perigee, anomaly = np.degrees([record.im, record.Om, record.om, record.mm]) % 360
    rev_day = e.mean_motion_rev_day * record.nm / motion
    first, second = circle_lines(
        number % 100_000, "00000A", _epoch(at), tilt, node, anomaly, rev_day
    )
    digits, power = f"{record.bstar * 10: .4e}".replace(".", "").split("e")
    drag = f"{digits}{int(power):+d}" if abs(int(power)) < 10 else " 00000+0"
    first = first[:53] + drag + first[61:68]
    second = f"{second[:26]}{round(record.em * 1e7):07d} {perigee:8.4f}{second[42:68]}"
    return f"{first}{checksum(first)}", f"{second}{checksum(second)}"


def deviations_km(tles: Sequence[tuple[str, str]], sky: Sky, at: Instant) -> FloatArray:
    """Return the distance between each TLE's SGP4 position and that satellite's position in `sky`.

    The distance is NaN if either position is undefined at `at`.
    """
    flown = np.array([Satrec.twoline2rv(*lines).sgp4(*julian_date(at))[1] for lines in tles])
    return np.asarray(np.linalg.norm(flown - sky.states(at)[0][: len(tles)], axis=1))


def _epoch(at: Instant) -> str:
    """Format an instant as a TLE epoch: a two-digit year and the fractional day of the year."""
    year = int(format_time(at)[:4])
    return f"{year % 100:02d}{1 + (at - calendar_instant(year, 1, 1)) / (24 * HOUR):012.8f}"


def _angles(positions: FloatArray, velocities: FloatArray) -> tuple[FloatArray, ...]:
    """Return the inclination, ascending node and argument of latitude of each orbit, in radians."""
    normal = np.cross(positions, velocities)
    normal /= np.linalg.norm(normal, axis=1, keepdims=True)
    node = np.arctan2(normal[:, 0], -normal[:, 1])
    to_node = np.stack([np.cos(node), np.sin(node), np.zeros_like(node)], axis=1)
    across = np.cross(normal, to_node)
    latitude = np.arctan2((positions * across).sum(axis=1), (positions * to_node).sum(axis=1))
    return np.arccos(np.clip(normal[:, 2], -1.0, 1.0)), node, latitude


def _mean_motion(latitude_rate_rad_s: float, inclination: float) -> float:
    """Return the mean motion (rad/min) at which SGP4's argument of latitude has the given rate."""
    target = latitude_rate_rad_s * MINUTE / SECOND
    motion = target
    for _ in range(_ROUNDS):
        satellite = Satrec()
        satellite.sgp4init(
            WGS72, "i", 1, 0.0, 0.0, 0.0, 0.0, 1e-7, 0.0, inclination, 0.0, motion, 0.0
        )
        motion *= target / (satellite.mdot + satellite.argpdot)
    return motion
