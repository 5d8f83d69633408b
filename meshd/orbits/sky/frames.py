"""Converts ephemerides from other reference frames and time systems to TEME and UTC.

TEME (true equator, mean equinox) is the frame of SGP4 and of all positions in this package.
Celestial frames are rotated with Skyfield's precession and nutation (IAU 2006/2000A). Earth-fixed
frames are rotated by Greenwich mean sidereal time (GMST) only, as ground stations are. Both ignore
polar motion (10 m) and UT1 - UTC (up to 0.9 s), so satellites and stations stay consistent with
each other.
"""

from functools import cache, lru_cache
from typing import Any, TypeAlias

import numpy as np

from meshd.orbits.sky.timescale import EARTH_ROTATION_RAD_S, FloatArray, IntArray, gmst_rad
from protocols.errors import InputError
from protocols.types import HOUR, SECOND, Instant

States: TypeAlias = tuple[FloatArray, FloatArray]

# Frame names from the CCSDS registry and from real files, with punctuation removed.
_EQUATOR_2000 = ("EME2000", "MEME2000", "J2000", "MEME", "MEMEJ2000")
"""Names of the reference frame of the mean equator and equinox of J2000."""

_CELESTIAL = ("GCRF", "GCRS", "ICRF", "ICRF1", "ICRF2", "ICRF3", "ICRS")
"""Names of the reference frames whose axes are those of the celestial system, ICRS."""

_TRUE = ("TEME", "TEMEOFDATE")
"""Names of the TEME reference frame, which needs no conversion."""

_FIXED = (
    *("ITRF", "ITRS", "ECEF", "ECF", "EFG", "WGS84"),
    *(f"ITRF{year}" for year in ("93", "94", "96", "97", "2000", "2005", "2008", "2014", "2020")),
)
"""Names of Earth-fixed reference frames, which are all treated as the same frame."""

_ROTATING = ("TDR", "GRC", "GTOD", "PEF")
"""Names of the true-of-date rotating frame, which is the Earth-fixed frame without polar motion."""

_OF_DATE = {
    **dict.fromkeys(_TRUE, "TEME"),
    **dict.fromkeys(("TOD", "TODEARTH", "TRUEOFDATE", "TETE"), "TOD"),
    **dict.fromkeys(("MOD", "MODEARTH", "MEANOFDATE"), "MOD"),
}
"""The usual name of each frame whose axes follow the Earth's precession.

TOD has the true equator and equinox of date, and MOD the mean ones.
"""

HOURS_MAX = 200_000
"""Maximum number of hourly frame rotations for one ephemeris segment: over twenty years."""


def to_teme(
    frame: str,
    instants: IntArray,
    positions: FloatArray,
    velocities: FloatArray,
    epoch: Instant | None = None,
) -> States:
    """Convert positions and velocities from the named reference frame to TEME.

    For celestial frames, velocities get the same rotation as positions. This ignores the drift of
    the axes against TEME (8e-12 rad/s), an error of 0.06 mm/s.

    Args:
        frame: A frame name such as "EME2000" or "ITRF"; case and punctuation are ignored.
        instants: The time of each state, shape (M,).
        positions: Positions in km, shape (M, 3).
        velocities: Velocities in km/s, shape (M, 3).
        epoch: The date of a frame of date, such as TOD. By default, that of each state.

    Raises:
        InputError: "bad-frame" for an unknown frame, or "bad-time" if `HOURS_MAX` is exceeded.
    """
    word = _plain(frame)
    if word in _TRUE and epoch is None:
        return positions, velocities
    if word in _OF_DATE:
        dates = instants if epoch is None else np.full(len(instants), epoch)
        back = _from_celestial(_OF_DATE[word], dates).transpose(0, 2, 1)
        turn = _from_celestial("TEME", instants) @ back
        return _rotate(turn, positions), _rotate(turn, velocities)
    if word in _FIXED or word in _ROTATING:
        return _from_fixed(instants, positions, velocities)
    if word in _CELESTIAL or word in _EQUATOR_2000:
        turn = _from_celestial("TEME", instants)
        if word in _EQUATOR_2000:
            turn = turn @ _bias().T
        return _rotate(turn, positions), _rotate(turn, velocities)
    raise InputError(
        "bad-frame", f"frame {frame!r} is not known; write EME2000, GCRF, ICRF, TOD, TEME or ITRF"
    )


def is_of_date(frame: str) -> bool:
    """Return whether the axes of the named frame depend on a date, as those of TOD and TEME do."""
    return _plain(frame) in _OF_DATE


def needs_rules_3(frame: str) -> bool:
    """Return whether the named frame is one that versions 1 and 2 of the sky rules reject."""
    return _plain(frame) in _ROTATING or (is_of_date(frame) and _plain(frame) not in _TRUE)


def _plain(frame: str) -> str:
    return "".join(c for c in frame.upper() if c.isalnum())


def latitudes_deg(positions: FloatArray) -> FloatArray:
    """Return the geocentric latitude of each position in an array of shape (n, 3)."""
    x, y, z = positions.T
    return np.asarray(np.degrees(np.arctan2(z, np.hypot(x, y))))


def _rotate(turn: FloatArray, vectors: FloatArray) -> FloatArray:
    return np.asarray(np.einsum("mij,mj->mi", turn, vectors))


def _from_fixed(instants: IntArray, positions: FloatArray, velocities: FloatArray) -> States:
    """Convert Earth-fixed states to TEME, adding the velocity of the Earth's rotation."""
    angle = gmst_rad(instants)
    c = np.cos(angle)
    s = np.sin(angle)

    def rotate_by_gmst(v: FloatArray) -> FloatArray:
        return np.stack([c * v[:, 0] - s * v[:, 1], s * v[:, 0] + c * v[:, 1], v[:, 2]], axis=1)

    inertial = rotate_by_gmst(positions)
    moving = rotate_by_gmst(velocities)
    moving[:, 0] -= EARTH_ROTATION_RAD_S * inertial[:, 1]
    moving[:, 1] += EARTH_ROTATION_RAD_S * inertial[:, 0]
    return inertial, moving


def _from_celestial(frame: str, instants: IntArray) -> FloatArray:
    """Return the rotation matrix from GCRS to TEME, TOD or MOD at each instant, shape (M, 3, 3).

    The matrices are interpolated linearly between whole hours. The fastest large term of nutation
    (13.7 days, 0.2 arcseconds) departs from a line by 5e-11 rad in an hour, which is 0.4 mm in low
    orbit.
    """
    hours, rest = np.divmod(np.asarray(instants, dtype=np.int64), HOUR)
    wanted = np.unique(np.concatenate([hours, hours + 1]))
    if wanted.size > HOURS_MAX:
        message = f"the ephemeris covers {wanted.size} hours; the limit is {HOURS_MAX}"
        raise InputError("bad-time", message)
    turns = _rotations(frame, tuple(wanted.tolist()))
    at = np.searchsorted(wanted, hours)
    u = (rest / HOUR)[:, None, None]
    return np.asarray(turns[at] * (1 - u) + turns[at + 1] * u)


@cache
def _skyfield() -> Any:
    """Return Skyfield's `Timescale`, built from its bundled tables without any download."""
    from skyfield.api import load  # takes 0.2 s; only celestial frames and atomic time need it

    return load.timescale(builtin=True)


@lru_cache(maxsize=16)
def _rotations(frame: str, hours: tuple[int, ...]) -> FloatArray:
    """Return the rotations from GCRS to a frame at whole hours since 1970, shape (n, 3, 3).

    Recent results are cached, because one operator's ephemerides cover the same hours.
    """
    from skyfield.framelib import mean_equator_and_equinox_of_date, true_equator_and_equinox_of_date
    from skyfield.sgp4lib import TEME

    axes = {
        "TEME": TEME,
        "TOD": true_equator_and_equinox_of_date,
        "MOD": mean_equator_and_equinox_of_date,
    }[frame]
    at = _skyfield().utc(1970, 1, 1, np.array(hours, dtype=np.float64))
    return np.moveaxis(np.asarray(axes.rotation_at(at)), -1, 0)


def _bias() -> FloatArray:
    """Return the frame bias: the rotation of 17 milliarcseconds from GCRS to mean J2000."""
    from skyfield.framelib import ICRS_to_J2000

    return np.asarray(ICRS_to_J2000)


_AHEAD_OF_TAI_S = {"TAI": 0.0, "TT": 32.184, "TDT": 32.184, "GPS": -19.0}
"""Seconds by which each time system is ahead of TAI. UTC uses the leap-second table instead."""


def to_utc(system: str, instants: IntArray) -> IntArray:
    """Convert instants from the named time system (UTC, TAI, TT or GPS) to UTC.

    Raises:
        InputError: "bad-time-system" for any other system, including TDB and UT1.
    """
    word = system.upper()
    if word == "UTC":
        return instants
    if word not in _AHEAD_OF_TAI_S:
        raise InputError(
            "bad-time-system", f"time system {system!r} is not known; write UTC, TAI, TT or GPS"
        )
    tai = np.asarray(instants, dtype=np.int64) - round(_AHEAD_OF_TAI_S[word] * SECOND)
    starts, leaps = _leap_table()
    return np.asarray(tai - leaps[np.searchsorted(starts, tai, side="right") - 1])


@cache
def _leap_table() -> tuple[IntArray, IntArray]:
    """Return the TAI instant of each leap second since July 1972, and TAI - UTC after it.

    Both arrays are in nanoseconds. The first offset also applies to all earlier times.
    """
    scale = _skyfield()
    utc_s = (np.asarray(scale.leap_dates) - 2_440_587.5) * 86_400
    behind = np.asarray(scale.leap_offsets, dtype=np.int64) * SECOND
    starts = np.rint(utc_s).astype(np.int64) * SECOND + behind
    starts[0] = np.iinfo(np.int64).min
    return starts, behind
