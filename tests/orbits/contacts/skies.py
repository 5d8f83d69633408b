"""Irregular constellations for topology tests, and a reference check of laser visibility."""

import math
import random

import numpy as np

from meshd.orbits.contacts import LinkPolicy
from meshd.orbits.sky import Elements, Sky, parse_time, sky_from_catalog
from meshd.orbits.sky.elements import make_catalog, semi_major_axis_km
from meshd.orbits.sky.sun import sun_direction
from protocols.types import SECOND, Instant

NOON = parse_time("2025-09-23T12:00:00Z")
"""The instant around which the tests plan, six hours after the epoch of the generated elements."""

SHELLS = ((547.0, 53.05, 12, 14), (475.0, 53.16, 10, 12), (560.0, 97.6, 4, 20))
"""The generated shells, as (altitude in km, inclination in degrees, planes, slots per plane).

About a third of the slots are left empty.
"""


def irregular_elements(seed: int = 1, nudge: float = 0.0) -> list[Elements]:
    """Generate orbital elements for `SHELLS`, with empty slots and eight stray satellites.

    `nudge` is added to each inclination, ascending node and mean anomaly, in degrees.
    """
    rng = random.Random(seed)
    catalogue = []
    for height, inclination, planes, slots in SHELLS:
        for plane in range(planes):
            for slot in range(slots):
                occupied = rng.random() > 1 / 3
                jitter = rng.gauss(0.0, 0.05)
                if occupied:
                    angles = (plane * 360 / planes, slot * 360 / slots + plane * 7 + jitter)
                    catalogue.append(
                        _elements(len(catalogue), (height, inclination), angles, nudge)
                    )
    for _ in range(8):
        orbit = (rng.uniform(330, 420), rng.choice((53.1, 97.6)))
        angles = (rng.uniform(0, 360), rng.uniform(0, 360))
        catalogue.append(_elements(len(catalogue), orbit, angles, nudge))
    return catalogue


def _elements(
    number: int, orbit: tuple[float, float], angles: tuple[float, float], nudge: float
) -> Elements:
    height, inclination = orbit
    # Kepler's third law, scaled from an orbit of 15 revolutions per day.
    motion = 15.0 * ((6_378.135 + height) / semi_major_axis_km(15.0)) ** -1.5
    return Elements(
        name=f"sat-{number}",
        norad_id=number + 1,
        epoch=NOON - 6 * 3600 * SECOND,
        inclination_deg=inclination + nudge,
        raan_deg=(angles[0] + nudge) % 360,
        eccentricity=0.0001,
        argp_deg=90.0,
        mean_anomaly_deg=(angles[1] + nudge) % 360,
        mean_motion_rev_day=motion,
    )


def sky_of(elements: list[Elements], stations: tuple = ()) -> Sky:  # type: ignore[type-arg]
    """Build a constellation from a list of orbital elements and optional ground stations."""
    return sky_from_catalog(make_catalog(enumerate(elements)), stations)


def laser_possible(sky: Sky, policy: LinkPolicy, a: int, b: int, at: Instant) -> bool:
    """Return whether a policy allows a laser link, computed from the propagator without kernels."""
    (p, q), (v, w) = (states[[a, b]] for states in sky.states(at))
    away = q - p
    range_km = float(np.linalg.norm(away))
    least = min(float(np.linalg.norm(p + f / 500 * away)) for f in range(501))
    if least < 6_378.137 + policy.grazing_altitude_km:
        return False
    if policy.slew_max_deg_s is not None:
        turning = float(np.linalg.norm(np.cross(away, w - v))) / range_km**2
        if math.degrees(turning) > policy.slew_max_deg_s:
            return False
    if policy.sun_exclusion_deg is None:
        return True
    sun = sun_direction(np.array([at]))[0]
    return not (
        _blinded_by_sun(p, away / range_km, sun, policy.sun_exclusion_deg)
        or _blinded_by_sun(q, -away / range_km, sun, policy.sun_exclusion_deg)
    )


def _blinded_by_sun(
    at: np.ndarray, beam: np.ndarray, sun: np.ndarray, exclusion_deg: float
) -> bool:
    angle = math.degrees(math.acos(max(-1.0, min(1.0, float(beam @ sun)))))
    behind = float(at @ sun) < 0 and float(np.linalg.norm(at - (at @ sun) * sun)) < 6_378.137
    return angle < exclusion_deg and not behind
