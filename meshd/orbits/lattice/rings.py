"""Finds the satellites near a direction without looking at each satellite.

The part of a circular orbit that lies within some angle of a direction is a single arc, so the
satellites on it are a run of slots. Times are seconds after `WALKER_EPOCH`, and angles are in
radians at the Earth's centre.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from meshd.orbits.lattice.kernels.orbits import TURN, LatticeTables
from meshd.orbits.sky.timescale import EARTH_ROTATION_RAD_S, FloatArray, IntArray


@dataclass(frozen=True, slots=True, eq=False)
class Rings:
    """The rings (orbital planes) of some shells, in the order of their site numbers."""

    shells: NDArray[np.void]
    """The `SHELL` record of each ring's shell."""
    planes: IntArray
    """The plane of each ring within its shell."""

    @classmethod
    def of(cls, tables: LatticeTables, shells: Sequence[int]) -> Rings:
        records = tables.shells[list(shells)]
        planes = np.concatenate([np.arange(count) for count in records["planes"]])
        return cls(records.repeat(records["planes"]), planes)

    def reach(self, radius_km: float, elevation: float) -> FloatArray:
        """Return the angle within which each ring is above an elevation, seen from a radius."""
        return np.asarray(
            np.arccos(radius_km * math.cos(elevation) / self.shells["radius"]) - elevation
        )

    def drift(self, seconds: float) -> FloatArray:
        """Return an upper bound of the angle by which each ring's satellites move over the ground.

        It allows for a place that itself moves at 2,000 km/h, and for the precession of the ring.
        """
        return np.asarray((self.shells["phase_rate"] + 3 * EARTH_ROTATION_RAD_S) * seconds)

    def within(
        self, direction: FloatArray, reach: FloatArray, t: float
    ) -> tuple[IntArray, IntArray]:
        """Return the ring and slot of each satellite within its ring's `reach` of a unit vector."""
        peak, centre = (column[:, 0] for column in self._peaks(direction[None], np.array([t])))
        least = np.cos(np.minimum(reach, math.pi))
        half = np.arccos(np.clip(least / np.maximum(peak, 1e-12), -1.0, 1.0))
        slots = self.shells["slots"]
        lowest = np.ceil((centre - half) * slots / TURN).astype(np.int64)
        highest = np.floor((centre + half) * slots / TURN).astype(np.int64)
        counts = np.minimum(highest - lowest + 1, slots)
        ring = np.repeat(np.arange(len(slots)), counts)
        slot = np.arange(ring.size) + (lowest - np.cumsum(counts) + counts)[ring]
        slot %= slots[ring]
        return ring, slot[np.lexsort((slot, ring))]

    def sites(self, ring: IntArray, slot: IntArray) -> IntArray:
        """Return the site numbers of the satellites with some rings and slots."""
        return np.asarray((self.shells["first"] + self.planes * self.shells["slots"])[ring] + slot)

    def cosines(
        self, ring: IntArray, slot: IntArray, directions: FloatArray, times: FloatArray
    ) -> FloatArray:
        """Return the cosine of the angle between satellites and a moving unit vector.

        `directions` has the shape (times, 3), and the result (satellites, times).
        """
        peak, centre = self._peaks(directions, times)
        angle = (slot * TURN / self.shells["slots"][ring])[:, None]
        cosines = np.cos(angle) * (peak * np.cos(centre))[ring]
        cosines += np.sin(angle) * (peak * np.sin(centre))[ring]
        return np.asarray(cosines)

    def _peaks(self, directions: FloatArray, times: FloatArray) -> tuple[FloatArray, FloatArray]:
        """Return the point of each ring that is nearest to a direction, at each of some times.

        The two arrays of shape (rings, times) hold the cosine of its angle to the direction, and
        the angle by which it is ahead of slot 0.
        """
        s = self.shells[:, None]
        planes = self.planes[:, None]
        x, y, z = directions.T
        node = s["node"] + s["node_rate"] * times + planes * s["arc"] / s["planes"]
        cos_node = np.cos(node)
        sin_node = np.sin(node)
        along = x * cos_node + y * sin_node
        across = (y * cos_node - x * sin_node) * s["cos_i"] + z * s["sin_i"]
        first = s["phase"] + s["phase_rate"] * times + planes * s["lead"]
        return np.hypot(along, across), np.arctan2(across, along) - first
