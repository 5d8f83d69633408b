"""Sample element sets, newer versions of them, and their encoding as OMM files."""

import json
from dataclasses import replace

from meshd.orbits.sky import Elements, format_time
from protocols.types import SECOND, Instant
from tests.orbits.contacts.skies import irregular_elements

SETS = irregular_elements()[:120]
"""The orbital elements of the 120 sample satellites."""


def newer(count: int, after: Instant = SECOND) -> tuple[Elements, ...]:
    """Return newer element sets for the first `count` satellites, slightly ahead in their
    orbits.
    """
    return tuple(
        replace(e, epoch=e.epoch + after, mean_anomaly_deg=(e.mean_anomaly_deg + 0.1) % 360)
        for e in SETS[:count]
    )


def omm(sets: tuple[Elements, ...]) -> str:
    """Encode element sets as a JSON file in the Orbit Mean-Elements Message (OMM) format."""
    return json.dumps(
        [
            {
                "OBJECT_NAME": e.name,
                "NORAD_CAT_ID": e.norad_id,
                "EPOCH": format_time(e.epoch).rstrip("Z") + "000",
                "MEAN_MOTION": e.mean_motion_rev_day,
                "ECCENTRICITY": e.eccentricity,
                "INCLINATION": e.inclination_deg,
                "RA_OF_ASC_NODE": e.raan_deg,
                "ARG_OF_PERICENTER": e.argp_deg,
                "MEAN_ANOMALY": e.mean_anomaly_deg,
                "BSTAR": 0.0,
            }
            for e in sets
        ]
    )
