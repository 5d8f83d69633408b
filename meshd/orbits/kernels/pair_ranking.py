"""Filtering and ranking of the satellite pairs that can hold a laser link for whole orbits.

For two circular orbits, the cosine of the angle between the satellites is A + B cos(2 u + phase),
where u is the angle travelled along the orbit. A and B follow from one position and velocity of
each satellite, so the distance between them is known for the whole orbit.
"""

import math
from typing import NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.orbits.kernels import inner, kernel, part
from meshd.orbits.kernels.visibility import FloatArray, dot

IntArray: TypeAlias = NDArray[np.int64]
ByteArray: TypeAlias = NDArray[np.int8]
KeyArray: TypeAlias = NDArray[np.uint64]

AHEAD = 0
"""The laser terminal that faces forward along the satellite's orbit."""

BEHIND = 1
"""The laser terminal that faces backward along the satellite's orbit."""

EAST = 2
"""The laser terminal that faces orbital planes whose ascending node lies further east."""

WEST = 3
"""The laser terminal that faces orbital planes whose ascending node lies further west."""


class Orbits(NamedTuple):
    """The orbit of each satellite at one instant, approximated as a circle.

    `out` (radial), `along` (along-track) and `normal` are unit vectors of shape (satellites, 3).
    `motion_rad_s` is the mean motion. All arrays except that one may have an extra leading time
    axis.
    """

    out: FloatArray
    along: FloatArray
    normal: FloatArray
    radius_km: FloatArray
    motion_rad_s: FloatArray


class PairCriteria(NamedTuple):
    """The limits that a long-lived laser pair must meet, and the preferences that rank pairs."""

    grazing_radius_km: float
    """Minimum distance of the beam from the Earth's centre."""
    range_max_km: float
    range_min_km: float
    mean_range_max_km: float
    """Maximum distance between the two satellites, averaged over an orbit."""
    sight_margin_km: float
    """Safety margin subtracted from the longest unobstructed line of sight."""
    held_s: float
    """Time before and after the evaluated instant for which a pair must stay in view."""
    slew_rad_s: float
    ring_km: float
    """Preferred length of a link along an orbital plane."""
    side_km: float
    """Preferred length of a link between orbital planes."""
    bin_km: float
    """Width of the bins in which deviations from the preferred geometry are ranked."""
    slow_km_h: float
    """Along-track drift rate below which a pair is in the best of three drift classes."""
    quick_km_h: float
    """Along-track drift rate at or above which a pair is in the worst of three drift classes."""


class RankedPairs(NamedTuple):
    """Candidate laser pairs (i, j) that stay in view of each other, as parallel arrays."""

    i: IntArray
    j: IntArray
    key: KeyArray
    """The sort key of each pair. A lower key is better."""
    side: ByteArray
    """The terminal of satellite i that faces j: `AHEAD`, `BEHIND`, `EAST` or `WEST`."""


@inner
def mix(i: int, j: int) -> np.uint64:
    """Return a 64-bit hash of two satellite indices, to break ties independently of positions.

    The multipliers and shifts are those of SplitMix64 (Steele et al., 2014).
    """
    x = np.uint64(i) * np.uint64(0x9E3779B97F4A7C15) ^ np.uint64(j) * np.uint64(0xC2B2AE3D27D4EB4F)
    x = (x ^ (x >> np.uint64(30))) * np.uint64(0xBF58476D1CE4E5B9)
    x = (x ^ (x >> np.uint64(27))) * np.uint64(0x94D049BB133111EB)
    return x ^ (x >> np.uint64(31))


@kernel
def hashes(i: IntArray, j: IntArray) -> KeyArray:
    """Return the 64-bit tie-breaking hash (`mix`) of each pair of satellite indices (i, j)."""
    numbers = np.empty(i.size, np.uint64)
    for row in range(i.size):
        numbers[row] = mix(i[row], j[row])
    return numbers


@inner
def _row(table: FloatArray, i: int) -> tuple[float, float, float]:
    return table[i, 0], table[i, 1], table[i, 2]


@inner
def _angles(orbits: Orbits, i: int, j: int) -> tuple[float, float, float, float, float]:
    """Return the relative geometry of the orbits of satellites i and j.

    Returns:
        The mean and the amplitude, over an orbit, of the cosine of the angle between the
            satellites; the along-track lead of j and the tilt between the planes, both
            approximately in radians; and a number that is positive if j's ascending node lies east
            of i's.
    """
    pi = _row(orbits.out, i)
    pj = _row(orbits.out, j)
    qi = _row(orbits.along, i)
    qj = _row(orbits.along, j)
    pp = dot(pi, pj)
    qq = dot(qi, qj)
    pq = dot(pi, qj)
    qp = dot(qi, pj)
    swing = math.sqrt((pp - qq) ** 2 + (pq + qp) ** 2) / 2
    a = _row(orbits.normal, i)
    b = _row(orbits.normal, j)
    x = a[1] * b[2] - a[2] * b[1]
    y = a[2] * b[0] - a[0] * b[2]
    z = a[0] * b[1] - a[1] * b[0]
    return (pp + qq) / 2, swing, (qp - pq) / 2, math.sqrt(x * x + y * y + z * z), z


@inner
def _depth(radius_km: float, grazing_km: float) -> float:
    """Return the length in km of the tangent from an orbit to the sphere that beams must clear."""
    return math.sqrt(max(radius_km * radius_km - grazing_km * grazing_km, 0.0))


@inner
def _lasts(orbits: Orbits, criteria: PairCriteria, i: int, j: int) -> bool:
    """Return whether a pair meets the visibility, range and slew limits throughout its orbit."""
    mean, swing, _, _, _ = _angles(orbits, i, j)
    ri = orbits.radius_km[i]
    rj = orbits.radius_km[j]
    squares = ri * ri + rj * rj
    product = 2 * ri * rj
    range_km = math.sqrt(max(squares - product * mean, 0.0))
    if range_km > criteria.mean_range_max_km:
        return False
    drift = abs(orbits.motion_rad_s[i] - orbits.motion_rad_s[j]) * ri
    drifted = drift * criteria.held_s
    longest = math.sqrt(squares - product * (mean - swing)) + drifted
    shortest = math.sqrt(max(squares - product * (mean + swing), 0.0)) - drifted
    graze = criteria.grazing_radius_km
    sight = _depth(ri, graze) + _depth(rj, graze) - criteria.sight_margin_km
    if longest >= min(sight, criteria.range_max_km) or shortest <= criteria.range_min_km:
        return False
    # The relative speed of two neighbours is at most the mean motion times their maximum distance.
    return bool(orbits.motion_rad_s[i] * longest <= criteria.slew_rad_s * shortest)


@inner
def _rank(orbits: Orbits, criteria: PairCriteria, i: int, j: int) -> tuple[int, int]:
    """Return a pair's rank (lower is better) and the terminal of satellite i that faces j.

    Pairs are ranked by drift class, then by their binned deviation from the preferred geometry.
    """
    mean, _, lead, tilt, east = _angles(orbits, i, j)
    ri = orbits.radius_km[i]
    rj = orbits.radius_km[j]
    range_km = math.sqrt(max(ri * ri + rj * rj - 2 * ri * rj * mean, 0.0))
    aside = tilt > abs(lead)
    if aside:
        side = EAST if east > 0 else WEST
        off = abs(range_km - criteria.side_km) + abs(lead) * ri
    else:
        side = AHEAD if lead > 0 else BEHIND
        off = abs(range_km - criteria.ring_km) + tilt * ri
    km_h = abs(orbits.motion_rad_s[i] - orbits.motion_rad_s[j]) * ri * 3_600
    grade = 0 if km_h < criteria.slow_km_h else 1 if km_h < criteria.quick_km_h else 2
    return (grade << 16) + int(off / criteria.bin_km), side


@kernel
def _at(references: Orbits, phase: int) -> Orbits:
    """Select the orbits at one reference time from `references`, which has a leading time axis."""
    return Orbits(
        references.out[phase],
        references.along[phase],
        references.normal[phase],
        references.radius_km[phase],
        references.motion_rad_s,
    )


@kernel
def rank_pairs(
    orbits: Orbits, references: Orbits, criteria: PairCriteria, i: IntArray, j: IntArray
) -> RankedPairs:
    """Keep the pairs (i < j) that can hold a long-lived link, and compute their sort keys.

    A key orders by rank, then by a hash of the pair. The result keeps the order of the input.

    Args:
        orbits: The orbits at the instant for which the limits are checked.
        references: The orbits at several reference times, along a leading axis. Each pair is ranked
            at the one time that its hash selects.
    """
    phases = references.out.shape[0]
    count = i.size
    ranked = RankedPairs(
        np.empty(count, np.int64),
        np.empty(count, np.int64),
        np.empty(count, np.uint64),
        np.empty(count, np.int8),
    )
    kept = 0
    for row in range(count):
        if _lasts(orbits, criteria, i[row], j[row]):
            tie = mix(i[row], j[row])
            phase = int(tie % np.uint64(phases))
            rank, side = _rank(_at(references, phase), criteria, i[row], j[row])
            ranked.i[kept] = i[row]
            ranked.j[kept] = j[row]
            ranked.side[kept] = side
            ranked.key[kept] = (np.uint64(rank) << np.uint64(40)) | (tie >> np.uint64(24))
            kept += 1
    return RankedPairs(ranked.i[:kept], ranked.j[:kept], ranked.key[:kept], ranked.side[:kept])


@kernel
def replaced(old: RankedPairs, satellite: int, new: RankedPairs) -> RankedPairs:
    """Return the candidate pairs `old` with all pairs of one satellite replaced by `new`.

    Both inputs must be sorted by (key, i, j), and so is the result.
    """
    size = old.i.size + new.i.size
    ranked = RankedPairs(
        np.empty(size, np.int64),
        np.empty(size, np.int64),
        np.empty(size, np.uint64),
        np.empty(size, np.int8),
    )
    kept = 0
    at = 0
    for row in range(old.i.size + 1):
        last = row == old.i.size
        if not last and (old.i[row] == satellite or old.j[row] == satellite):
            continue
        while at < new.i.size and (last or _before(new, at, old, row)):
            _copy(ranked, kept, new, at)
            kept = kept + 1
            at = at + 1
        if not last:
            _copy(ranked, kept, old, row)
            kept += 1
    return RankedPairs(ranked.i[:kept], ranked.j[:kept], ranked.key[:kept], ranked.side[:kept])


@part
def _before(one: RankedPairs, a: int, other: RankedPairs, b: int) -> bool:
    if one.key[a] != other.key[b]:
        return bool(one.key[a] < other.key[b])
    return bool((one.i[a], one.j[a]) < (other.i[b], other.j[b]))


@part
def _copy(ranked: RankedPairs, to: int, source: RankedPairs, row: int) -> None:
    ranked.i[to] = source.i[row]
    ranked.j[to] = source.j[row]
    ranked.key[to] = source.key[row]
    ranked.side[to] = source.side[row]
