"""Fixed laser pairs: the +Grid topology of Walker shells, and pairs loaded with a constellation."""

from typing import NamedTuple

import numpy as np

from meshd.orbits.contacts.trajectory import IntArray
from meshd.orbits.kernels.contact_edges import SitePairs
from meshd.orbits.kernels.visibility import CROSS, IN_PLANE
from meshd.orbits.sky.propagate import EARTH_RADIUS_KM
from meshd.orbits.sky.walker import Shell


class LaserPairs(NamedTuple):
    """Pairs of satellites that may have a laser link, as parallel arrays of indices with a < b."""

    a: IntArray
    b: IntArray
    cross: np.ndarray[tuple[int], np.dtype[np.bool_]]
    """Whether each pair is treated as a link between different orbital planes."""

    def site_pairs(self) -> SitePairs:
        """Convert the pairs to the form that the visibility kernels take."""
        return SitePairs(self.a, self.b, np.where(self.cross, CROSS, IN_PLANE).astype(np.int8))


def grid_pairs(shells: tuple[Shell, ...]) -> LaserPairs:
    """Return the +Grid pairs of all shells, sorted by (a, b) and without duplicates.

    In +Grid, the satellites of each orbital plane form a ring, and each satellite has one link to
    each adjacent plane. A Walker star has no links across the seam between its last and first
    plane, where satellites fly in opposite directions. Shells are not linked to each other.
    """
    columns: list[tuple[IntArray, IntArray, bool]] = []
    base = 0
    for shell in shells:
        planes = shell.planes
        slots = shell.slots
        site = base + np.arange(planes * slots, dtype=np.int64).reshape(planes, slots)
        columns.append((site, np.roll(site, -1, axis=1), False))
        shift = slot_shift(shell)
        columns.append((site[:-1], np.roll(site[1:], -shift, axis=1), True))
        if shell.pattern == "delta" and planes > 2:
            # Over a full circle, the phase offsets between planes add up to F (`phasing`) slots.
            columns.append((site[-1:], np.roll(site[:1], -(shift + shell.phasing), axis=1), True))
        base += planes * slots
    a = np.concatenate([np.minimum(p, q).ravel() for p, q, _ in columns])
    b = np.concatenate([np.maximum(p, q).ravel() for p, q, _ in columns])
    cross = np.concatenate([np.full(p.size, flag) for p, _, flag in columns])
    key, first = np.unique(a * base + b, return_index=True)
    keep = first[a[first] != b[first]]
    assert key.size >= keep.size
    return LaserPairs(a[keep], b[keep], cross[keep])


def has_blocked_rings(shell: Shell, grazing_altitude_km: float) -> bool:
    """Return whether the beam between neighbours in a plane passes below the grazing altitude."""
    lowest_km = (EARTH_RADIUS_KM + shell.altitude_km) * float(np.cos(np.pi / shell.slots))
    return shell.slots > 1 and lowest_km < EARTH_RADIUS_KM + grazing_altitude_km


def listed_pairs(pairs: tuple[tuple[int, int], ...]) -> LaserPairs:
    """Return the pairs that were loaded with a constellation, sorted and without duplicates."""
    rows = np.array(sorted({(min(p), max(p)) for p in pairs}), dtype=np.int64).reshape(-1, 2)
    a, b = np.ascontiguousarray(rows.T)  # strided arrays would make Numba recompile kernels
    return LaserPairs(a, b, np.ones(len(rows), dtype=bool))


def slot_shift(shell: Shell) -> int:
    """Return the slot offset from a satellite to its +Grid partner in the next orbital plane.

    The offset minimises the maximum link length over an orbit. Lengths are rounded to 1 km, and
    ties go to the offset closest to 0, then to the lower one.
    """
    lead = np.radians(shell.phasing * 360.0 / shell.total)
    node = np.radians(shell.arc_deg / shell.planes)
    inclination = np.radians(shell.inclination_deg)
    u = np.radians(np.arange(0.0, 360.0, 1.0))
    shifts = sorted(range(-(shell.slots // 2), shell.slots - shell.slots // 2), key=_near_zero)
    best = (np.inf, 0, 0)
    for order, shift in enumerate(shifts):
        v = u + lead + np.radians(shift * 360.0 / shell.slots)
        cosine = (
            np.cos(node) * np.cos(u) * np.cos(v)
            + np.cos(inclination) * np.sin(node) * (np.sin(u) * np.cos(v) - np.cos(u) * np.sin(v))
            + (np.cos(inclination) ** 2 * np.cos(node) + np.sin(inclination) ** 2)
            * np.sin(u)
            * np.sin(v)
        )
        longest = (EARTH_RADIUS_KM + shell.altitude_km) * np.sqrt(2 - 2 * float(cosine.min()))
        best = min(best, (round(longest), order, shift))
    return best[2]


def _near_zero(shift: int) -> tuple[int, int]:
    return abs(shift), shift
