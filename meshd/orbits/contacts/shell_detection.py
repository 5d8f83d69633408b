"""Detection of shells and orbital planes in a real catalogue, by clustering its mean elements.

Satellites are sorted by one element at a time and split wherever the gap is too wide. Gaps of more
than 0.02 degrees in inclination separate groups. Within a group, only satellites at a crowded
altitude are kept (8 satellites within 1.5 km), and gaps of more than 6 km separate shells. Within a
shell, gaps of more than 0.9 degrees in the ascending node separate planes, each of which needs at
least 3 members. The thresholds fit the Starlink and OneWeb catalogues of 2025-09-23.
"""

import math
from dataclasses import dataclass

import numpy as np

from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from meshd.orbits.sky.mean import MeanElements

INCLINATION_GAP = math.radians(0.02)
"""Gap between sorted inclinations, in radians, above which satellites are in different shells."""

NODE_GAP = math.radians(0.9)
"""Gap between sorted ascending nodes, in radians, above which a new orbital plane starts."""

ALTITUDE_GAP_KM = 6.0
"""Gap between sorted altitudes above which satellites are in different shells."""

CROWD_KM = 1.5
"""Altitude difference within which satellites count towards the `CROWD` that a shell requires."""

CROWD = 8
"""Minimum number of satellites in a shell, and within `CROWD_KM` of each member's altitude."""

PLANE_MEMBERS_MIN = 3
"""Minimum number of satellites that form an orbital plane."""

_ALTITUDE_MIN_KM = 200.0
"""Altitude that a satellite must exceed to be assigned to a shell."""

_ECCENTRICITY_MAX = 0.005
"""Eccentricity that an orbit must stay below for its satellite to be assigned to a shell."""


@dataclass(frozen=True, slots=True)
class FittedShell:
    """A detected shell: its median altitude and inclination, and its satellite and plane counts."""

    altitude_km: float
    inclination_deg: float
    satellites: int
    planes: int


@dataclass(frozen=True, slots=True)
class CatalogStructure:
    """The shells detected in a catalogue, and the shell and orbital plane of each satellite."""

    shells: tuple[FittedShell, ...]
    shell: IntArray
    """The index into `shells` for each satellite, or -1 for a satellite outside all shells."""
    plane: IntArray
    """The plane number of each satellite, counted across all shells, or -1 if it has none."""

    @property
    def planes(self) -> int:
        """The total number of orbital planes in all shells."""
        return int(self.plane.max(initial=-1)) + 1

    @property
    def unassigned(self) -> int:
        """The number of satellites outside all shells: rising, descending, spare or failed."""
        return int((self.shell < 0).sum())


def structure_of(mean: MeanElements) -> CatalogStructure:
    """Detect the shells and planes of a catalogue, ordering shells by inclination and altitude."""
    count = mean.altitude_km.size
    shell = np.full(count, -1)
    plane = np.full(count, -1)
    shells: list[FittedShell] = []
    planes = 0
    with np.errstate(invalid="ignore"):
        sound = (mean.altitude_km > _ALTITUDE_MIN_KM) & (mean.eccentricity < _ECCENTRICITY_MAX)
    for group in _groups(np.flatnonzero(sound), mean.inclination, INCLINATION_GAP):
        for members in _groups(
            _crowded(group, mean.altitude_km), mean.altitude_km, ALTITUDE_GAP_KM
        ):
            if members.size < CROWD:
                continue
            shell[members] = len(shells)
            before = planes
            for ring in _around(members, mean.raan):
                if ring.size >= PLANE_MEMBERS_MIN:
                    plane[ring] = planes
                    planes += 1
            inclination = math.degrees(float(np.median(mean.inclination[members])))
            altitude_km = float(np.median(mean.altitude_km[members]))
            shells.append(FittedShell(altitude_km, inclination, members.size, planes - before))
    return CatalogStructure(tuple(shells), shell, plane)


def _groups(members: IntArray, values: FloatArray, gap: float) -> list[IntArray]:
    """Sort satellites by `values`, and split them wherever neighbours differ by more than `gap`."""
    if not members.size:
        return []
    order = members[np.argsort(values[members], kind="stable")]
    return np.split(order, np.flatnonzero(np.diff(values[order]) > gap) + 1)


def _around(members: IntArray, angles: FloatArray) -> list[IntArray]:
    """Sort satellites by angle, and split them at gaps wider than `NODE_GAP`, wrapping at 2 pi."""
    order = members[np.argsort(angles[members], kind="stable")]
    gaps = np.diff(angles[order], append=angles[order[0]] + 2 * math.pi)
    widest = int(np.argmax(gaps)) + 1
    order = np.roll(order, -widest)
    gaps = np.roll(gaps, -widest)
    return np.split(order, np.flatnonzero(gaps[:-1] > NODE_GAP) + 1)


def _crowded(members: IntArray, altitude_km: FloatArray) -> IntArray:
    """Return the members that have at least `CROWD` members within `CROWD_KM` of their altitude."""
    heights = altitude_km[members]
    ladder = np.sort(heights)
    above = np.searchsorted(ladder, heights + CROWD_KM)
    return members[above - np.searchsorted(ladder, heights - CROWD_KM) >= CROWD]
