"""Builds sample orbits, skies and versions of the sky."""

from meshd.orbits.sky import Elements, Sky
from meshd.orbits.sky.changes import decode_changes, encode_changes
from meshd.orbits.sky.propagate import Sgp4
from meshd.orbits.sky.sky import sky_from_parts
from meshd.orbits.sky.stations import GroundStation
from meshd.orbits.sky.versions import SkyVersion
from protocols.types import HOUR, SECOND

T0 = 1_767_225_600 * SECOND
"""The reference time of the samples, 2026-01-01T00:00:00Z."""

OSLO = GroundStation("Oslo", 60.0, 11.0)
LIMA = GroundStation("Lima", -12.0, -77.0)


def orbit(number, hour=0):
    epoch = T0 + hour * HOUR
    return Elements(f"sat-{number}", number, epoch, 53.0, number / 2, 1e-4, 90.0, 10.0, 15.2)


def sky_of(numbers, hour=0, stations=()) -> Sky:
    return sky_from_parts(Sgp4.of_histories([(orbit(n, hour),) for n in numbers]), None, stations)


def version(hour, *changes, issued=0, author="a"):
    changes = decode_changes(encode_changes(changes))
    return SkyVersion(T0 + hour * HOUR, T0 + issued, author, 1, changes)
