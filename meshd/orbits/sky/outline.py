"""Areas on the ground that are bounded by polygons, and their compact text form.

An outline is a list of closed rings of (longitude, latitude) vertices. As in GeoJSON (RFC 7946),
an edge is a straight line in those coordinates. Longitudes are unwrapped, so a ring that crosses
the date line continues beyond 180 degrees. Outer rings run anticlockwise and holes clockwise, and
a point is inside if its winding number is not zero.

The text form holds each ring in Google's encoded polyline format, with longitude first and three
decimal places. Rings are separated by spaces.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import lru_cache
from typing import TYPE_CHECKING

import numpy as np
from numpy.typing import NDArray

from meshd.orbits.sky.stations import EARTH_MEAN_RADIUS_KM
from meshd.orbits.sky.timescale import FloatArray, IntArray
from protocols.errors import InputError

if TYPE_CHECKING:
    from scipy.spatial import KDTree

PER_DEGREE = 1_000
"""Number of coordinate units in a degree. Vertices are rounded to a unit, which is about 110 m."""

BORDER_DEG_MAX = 36_000
"""Maximum total length of an outline's edges in degrees, which bounds the work of one query."""

DISTANCE_ERROR_KM = 0.1
"""Error allowed in the distance to a border, which is measured to points sampled along it."""

_SAMPLES_MAX = 200_000
"""Maximum number of points sampled along a border, in addition to its vertices."""

_POINTS_AT_ONCE = 20_000
"""Number of points whose winding numbers are computed together."""

_TURN = 360 * PER_DEGREE
"""A full circle of longitude, in coordinate units."""

_KM_PER_DEGREE = math.radians(EARTH_MEAN_RADIUS_KM)
"""Length of one degree of a great circle."""


@dataclass(frozen=True, slots=True, eq=False)
class Outline:
    """The edges of an area's rings, as arrays of shape (edges, 2) in coordinate units."""

    starts: IntArray
    ends: IntArray

    def contains(self, longitude_deg: FloatArray, latitude_deg: FloatArray) -> NDArray[np.bool_]:
        """Return whether each point is inside, by casting a ray from it to the north."""
        inside = np.zeros(longitude_deg.size, np.bool_)
        for first in range(0, inside.size, _POINTS_AT_ONCE):
            some = slice(first, first + _POINTS_AT_ONCE)
            inside[some] = self._winding(longitude_deg[some], latitude_deg[some]) != 0
        return inside

    def _winding(self, longitude_deg: FloatArray, latitude_deg: FloatArray) -> FloatArray:
        # Each ray runs half-way between two units of longitude, so it never hits a vertex.
        x = np.floor(longitude_deg * PER_DEGREE) % _TURN + 0.5
        y = np.clip(latitude_deg, -89.9999, 89.9999) * PER_DEGREE
        order = np.argsort(x)
        rays = np.concatenate([x[order], x[order] + _TURN])
        is_eastward = self.ends[:, :1] > self.starts[:, :1]
        west = np.where(is_eastward, self.starts, self.ends)
        width, rise = (np.where(is_eastward, self.ends, self.starts) - west).T
        left = west[:, 0] % _TURN
        first = np.searchsorted(rays, left)
        counts = np.searchsorted(rays, left + width) - first
        edge = np.repeat(np.arange(counts.size), counts)
        ray = np.arange(edge.size) + (first - np.cumsum(counts) + counts)[edge]
        point = order[ray % x.size]
        crossing = west[edge, 1] + rise[edge] * (rays[ray] - left[edge]) / width[edge]
        signs = np.where(is_eastward[edge, 0], -1.0, 1.0) * (crossing > y[point])
        return np.asarray(np.bincount(point, signs, x.size), np.float64)

    def border(self, spacing_km: float) -> FloatArray:
        """Return unit vectors to points along the edges, about `spacing_km` apart or closer."""
        steps = (self.ends - self.starts) / PER_DEGREE
        lengths_km = np.hypot(*steps.T) * _KM_PER_DEGREE
        counts = 1 + (lengths_km / max(spacing_km, lengths_km.sum() / _SAMPLES_MAX)).astype(int)
        edge = np.repeat(np.arange(counts.size), counts)
        share = (np.arange(edge.size) - (np.cumsum(counts) - counts)[edge]) / counts[edge]
        return unit_vectors(*(self.starts[edge] / PER_DEGREE + share[:, None] * steps[edge]).T)

    def centre_deg(self) -> tuple[float, float]:
        """Return the latitude and longitude of the centroid of the border."""
        x, y, z = self.border(100.0).mean(axis=0)
        return math.degrees(math.atan2(z, math.hypot(x, y))), math.degrees(math.atan2(y, x))


@dataclass(frozen=True, slots=True, eq=False)
class BufferedOutline:
    """An outline together with everything within `radius_km` of it."""

    outline: Outline
    radius_km: float
    border: KDTree

    def margin_km(
        self, longitude_deg: FloatArray, latitude_deg: FloatArray, limit_km: float
    ) -> FloatArray:
        """Return how far inside each point is: negative outside, and clipped to `limit_km`."""
        directions = unit_vectors(longitude_deg, latitude_deg)
        inside = self.outline.contains(longitude_deg, latitude_deg)
        margins = np.empty(inside.size)
        for rows, sign in ((inside, 1), (~inside, -1)):
            angle = max(0.0, limit_km - sign * self.radius_km) / EARTH_MEAN_RADIUS_KM
            if not (angle and rows.any()):  # No distance to the border can change the result.
                margins[rows] = sign * limit_km
                continue
            bound = 2 * math.sin(angle / 2) if angle < math.pi else math.inf
            chords, _ = self.border.query(directions[rows], distance_upper_bound=bound)
            away_km = 2 * EARTH_MEAN_RADIUS_KM * np.arcsin(np.minimum(chords / 2, 1.0))
            margins[rows] = self.radius_km + sign * np.where(np.isinf(chords), np.inf, away_km)
        return np.asarray(np.clip(margins, -limit_km, limit_km))


@lru_cache(maxsize=512)
def buffered_outline(text: str, radius_km: float) -> BufferedOutline:
    """Decode an outline, index its border, and cache the result.

    Raises:
        InputError: As `decode_outline` does.
    """
    from scipy.spatial import KDTree  # takes 0.2 s, which only outlines need

    outline = decode_outline(text)
    # Samples s apart overestimate a distance d by at most s * s / (8 * d).
    spacing_km = max(1.0, math.sqrt(8 * radius_km * DISTANCE_ERROR_KM))
    return BufferedOutline(outline, radius_km, KDTree(outline.border(spacing_km), leafsize=32))


def unit_vectors(longitude_deg: FloatArray, latitude_deg: FloatArray) -> FloatArray:
    """Return the points of the unit sphere that have these coordinates, with shape (..., 3)."""
    longitude = np.radians(longitude_deg)
    latitude = np.radians(latitude_deg)
    level = np.cos(latitude)
    return np.stack([level * np.cos(longitude), level * np.sin(longitude), np.sin(latitude)], -1)


def encode_outline(rings: Iterable[FloatArray]) -> str:
    """Return the text form of rings, each of which has the shape (vertices, 2) in degrees."""
    units = (np.rint(ring * PER_DEGREE).astype(np.int64) for ring in rings)
    steps = (np.diff(ring, axis=0, prepend=0).ravel().tolist() for ring in units)
    return " ".join("".join(map(_encode_number, ring)) for ring in steps)


def decode_outline(text: str) -> Outline:
    """Read the text form of an outline.

    Raises:
        InputError: "bad-region" if the text is malformed, or the border is too long.
    """
    rings = decode_rings(text)
    starts = np.concatenate(rings)
    ends = np.concatenate([np.roll(ring, -1, axis=0) for ring in rings])
    if np.abs(starts[:, 1]).max() > _TURN // 4 or np.abs(ends - starts).max() > _TURN:
        raise InputError("bad-region", "the region's outline has coordinates that are out of range")
    if np.hypot(*(ends - starts).T).sum() > BORDER_DEG_MAX * PER_DEGREE:
        message = f"the region's border is longer than {BORDER_DEG_MAX:,} degrees; simplify it"
        raise InputError("bad-region", message)
    return Outline(starts, ends)


def decode_rings(text: str) -> list[IntArray]:
    """Return the vertices of each ring of an outline's text form, in coordinate units.

    Raises:
        InputError: "bad-region" if the text is malformed.
    """
    rings = [list(_decode_numbers(part)) for part in text.split(" ")]
    if any(len(ring) < 6 or len(ring) % 2 for ring in rings):
        raise InputError("bad-region", "each ring of an outline needs at least three vertices")
    return [np.array(ring, np.int64).reshape(-1, 2).cumsum(axis=0) for ring in rings]


def _encode_number(number: int) -> str:
    rest = ~(number << 1) if number < 0 else number << 1
    text = ""
    while rest >= 32:
        text += chr(95 + rest % 32)
        rest >>= 5
    return text + chr(63 + rest)


def _decode_numbers(text: str) -> Iterator[int]:
    number = 0
    shift = 0
    for character in text:
        digit = ord(character) - 63
        if not 0 <= digit < 64 or shift > 25:
            raise InputError("bad-region", "the region's outline is not an encoded polyline")
        number |= (digit % 32) << shift
        shift += 5
        if digit < 32:
            yield ~(number >> 1) if number % 2 else number >> 1
            number = 0
            shift = 0
    if shift:
        raise InputError("bad-region", "the region's outline ends in the middle of a number")
