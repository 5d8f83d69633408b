"""Test orbits, and helpers that write them as OEM files and operator ephemerides."""

import numpy as np
import pytest

from meshd.orbits.sky import Elements, parse_time
from meshd.orbits.sky.propagate import Sgp4
from meshd.orbits.sky.timescale import FloatArray, IntArray, format_time
from protocols.types import HOUR, MINUTE

T0 = parse_time("2025-06-28T00:00:00Z")
"""The epoch of the test orbits, and the start of their ephemerides."""

LOW = Elements("LOW", 1, T0, 53.0, 10.0, 0.001, 20.0, 30.0, 15.05, bstar=1e-4)
"""A test satellite in a low orbit inclined at 53 degrees, with drag."""

HIGH = Elements("HIGH", 2, T0, 98.0, 50.0, 0.01, 0.0, 0.0, 14.2)
"""A test satellite in a higher, slightly eccentric, near-polar orbit."""

HEADER = "CCSDS_OEM_VERS = 2.0\nCREATION_DATE = 2025-06-28T00:00:00\nORIGINATOR = MESHD\n"
"""The header lines of an OEM in key = value notation."""


def sgp4_states(e: Elements, instants: IntArray) -> FloatArray:
    positions, velocities = Sgp4.of([e]).states(instants)
    return np.concatenate([positions[:, 0], velocities[:, 0]], axis=1)


def grid(count: int = 61, step: int = MINUTE, start: int = T0) -> IntArray:
    return start + np.arange(count, dtype=np.int64) * step


def ccsds(at: int) -> str:
    return format_time(at)[:-1]


def segment(
    name: str,
    instants: IntArray,
    states: FloatArray,
    frame: str = "TEME",
    system: str = "UTC",
    more: str = "INTERPOLATION = HERMITE\nINTERPOLATION_DEGREE = 7\n",
) -> str:
    rows = "".join(
        f"{ccsds(int(at))} " + " ".join(f"{value:.12f}" for value in row) + "\n"
        for at, row in zip(instants, states, strict=True)
    )
    return (
        f"META_START\nOBJECT_NAME = {name}\nOBJECT_ID = 2025-001A\nCENTER_NAME = EARTH\n"
        f"REF_FRAME = {frame}\nTIME_SYSTEM = {system}\nSTART_TIME = {ccsds(int(instants[0]))}\n"
        f"STOP_TIME = {ccsds(int(instants[-1]))}\n{more}META_STOP\n\n{rows}\n"
    )


def random_instants(count: int = 50) -> IntArray:
    return T0 + np.random.default_rng(1).integers(0, HOUR, count)


LAGRANGE_9 = "INTERPOLATION = LAGRANGE\nINTERPOLATION_DEGREE = 9\n"
"""OEM metadata that selects Lagrange interpolation, which treats positions separately.

SGP4's velocities are not exactly the derivative of its positions, so a Hermite polynomial through
both is 10 to 50 cm off between states a minute apart.
"""


def astropy_to(frame: str, instants: IntArray, states: FloatArray) -> FloatArray:
    """Convert TEME states to another reference frame with astropy."""
    coordinates = pytest.importorskip("astropy.coordinates")
    from astropy import units as u
    from astropy.time import Time
    from astropy.utils import iers

    iers.conf.auto_download = False  # the bundled tables suffice

    times = Time([ccsds(at) for at in instants.tolist()], scale="utc")
    motion = coordinates.CartesianDifferential(states[:, 3:].T * u.km / u.s)
    state = coordinates.CartesianRepresentation(states[:, :3].T * u.km, differentials=motion)
    teme = coordinates.TEME(state, obstime=times)
    frames = {
        "GCRF": lambda: coordinates.GCRS(obstime=times),
        "ITRF": lambda: coordinates.ITRS(obstime=times),
        "EME2000": lambda: coordinates.PrecessedGeocentric(equinox="J2000", obstime=times),
    }
    converted = teme.transform_to(frames[frame]()).cartesian
    position = converted.xyz.to_value(u.km).T
    if "s" not in converted.differentials:
        return np.asarray(position)
    return np.hstack([position, converted.differentials["s"].d_xyz.to_value(u.km / u.s).T])


def operator_text(instants: IntArray, states: FloatArray, covariance: bool = True) -> str:
    lines = [
        "created:2025-06-28 00:10:00 UTC",
        "ephemeris_start:2025-06-28 00:00:00 UTC ephemeris_stop:2025-07-01 00:00:00 UTC "
        "step_size:60",
        "ephemeris_source:blend",
        "UVW",
    ]
    for at, row in zip(instants.tolist(), states, strict=True):
        stamp = f"2025179{ccsds(at)[11:]}".replace(":", "")
        lines.append(f"{stamp} " + " ".join(f"{value:.10f}" for value in row))
        lines += ["4.6343390768e-07 " * 6 + "1.8398914684e-10"] * 3 if covariance else []
    return "\n".join(lines) + "\n"


NAME = "MEME_100002_STARLINK-36840_1790000_Operational_1463017380_UNCLASSIFIED.txt"
"""A file name in the form that SpaceX uses for operator ephemerides."""


def omm(*elements: Elements) -> str:
    rows = [
        f"{e.name},{e.norad_id},{ccsds(e.epoch)},{e.mean_motion_rev_day},{e.eccentricity},"
        f"{e.inclination_deg},{e.raan_deg},{e.argp_deg},{e.mean_anomaly_deg},{e.bstar}\n"
        for e in elements
    ]
    return (
        "OBJECT_NAME,NORAD_CAT_ID,EPOCH,MEAN_MOTION,ECCENTRICITY,INCLINATION,RA_OF_ASC_NODE,"
        "ARG_OF_PERICENTER,MEAN_ANOMALY,BSTAR\n" + "".join(rows)
    )


OEM = HEADER + "".join(segment(e.name, grid(6), sgp4_states(e, grid(6))) for e in (LOW, HIGH))
"""A short OEM with one segment for each of `LOW` and `HIGH`."""

OPERATOR = operator_text(grid(6), sgp4_states(LOW, grid(6)))
"""A short operator ephemeris of the satellite `LOW`."""
