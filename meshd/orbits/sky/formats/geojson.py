"""Reads the polygons of a GeoJSON document (RFC 7946) as one outline.

Real files break the RFC in well-known ways, which are accepted: rings may run in either direction
or lack their closing vertex, cross the date line without being cut there, or circle a pole.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Iterator
from typing import Any

import numpy as np

from meshd.orbits.sky.outline import PER_DEGREE, decode_outline, encode_outline
from meshd.orbits.sky.stations import EARTH_MEAN_RADIUS_KM
from meshd.orbits.sky.timescale import FloatArray
from protocols.errors import InputError
from protocols.jobspec import OUTLINE_CHARS_MAX

SIMPLIFIED_SHARE_MAX = 0.01
"""Maximum distance by which a detailed border is moved to fit a job, as a share of the radius."""

_LONGITUDE_LATITUDE = re.compile(r"(CRS:?84|\b(4326|4258|4269))$", re.IGNORECASE)
"""Pattern of the names of reference systems that agree with WGS 84 to within metres."""

_MEMBERS = {"FeatureCollection": "features", "GeometryCollection": "geometries"}
"""The key under which each kind of GeoJSON collection lists its members."""


def parse_geojson(text: str, source: str, radius_km: float) -> str:
    """Return the union of all polygons in a GeoJSON document, in the text form of an outline.

    Args:
        text: A geometry, a feature or a collection of either.
        source: The name of the document in error messages.
        radius_km: The region's radius, which limits how far a detailed border may be simplified.

    Raises:
        InputError: "bad-region" if the document is invalid, has a geometry without an area, or is
            too detailed.
    """
    try:
        rings = list(_rings_in(json.loads(text)))
        if not rings:
            raise InputError("bad-region", "it contains no polygon")
        outline = _fitted(rings, radius_km)
        decode_outline(outline)
    except (ValueError, RecursionError) as error:
        raise InputError("bad-region", f"{source} is not valid JSON: {error}") from None
    except InputError as error:
        raise InputError("bad-region", f"{source} is not a region: {error.message}") from None
    return outline


def _rings_in(item: Any) -> Iterator[FloatArray]:
    """Yield the normalised rings of all polygons in a GeoJSON object."""
    kind = item.get("type") if isinstance(item, dict) else None
    if not isinstance(kind, str):
        raise InputError("bad-region", 'expected a GeoJSON object with a "type", such as "Polygon"')
    _check_reference_system(item.get("crs"))
    if kind in _MEMBERS:
        for member in _list(item.get(_MEMBERS[kind]), _MEMBERS[kind]):
            yield from _rings_in(member)
    elif kind == "Feature":
        if item.get("geometry") is None:
            raise InputError("bad-region", "one of its features has no geometry")
        yield from _rings_in(item["geometry"])
    elif kind in ("Polygon", "MultiPolygon"):
        coordinates = _list(item.get("coordinates"), "coordinates")
        for polygon in [coordinates] if kind == "Polygon" else coordinates:
            for number, ring in enumerate(_list(polygon, "a polygon")):
                yield _oriented(_planar(_vertices(ring)), is_hole=number > 0)
    else:
        advice = "use only Polygon and MultiPolygon, or give a point as LAT,LON"
        raise InputError("bad-region", f"it contains a {kind[:40]!r}; {advice}")


def _check_reference_system(crs: Any) -> None:
    properties = crs.get("properties") if isinstance(crs, dict) else None
    name = str(properties.get("name") if isinstance(properties, dict) else crs)
    if crs is not None and not _LONGITUDE_LATITUDE.search(name):
        message = f"its coordinates are in {name[:60]!r}; export it in WGS 84 (EPSG:4326)"
        raise InputError("bad-region", message)


def _list(value: Any, what: str) -> list[Any]:
    if not isinstance(value, list):
        raise InputError("bad-region", f"{what} must be a list")
    return value


def _vertices(ring: Any) -> FloatArray:
    """Validate a ring's positions, and return its distinct vertices without their heights."""
    for position in _list(ring, "a ring"):
        pair = _list(position, "a position")[:2]
        if len(pair) < 2 or not all(type(number) in (int, float) for number in pair):
            raise InputError("bad-region", f"{str(position)[:60]} is not [longitude, latitude]")
        if not (abs(pair[0]) <= 360.0001 and abs(pair[1]) <= 90.0001):
            message = f"{str(pair)[:60]} is out of range; write [longitude, latitude] in degrees"
            raise InputError("bad-region", message)
    vertices = np.array([position[:2] for position in ring], np.float64).reshape(-1, 2)
    vertices = np.rint(vertices * PER_DEGREE)
    is_new = (vertices != np.roll(vertices, 1, axis=0)).any(axis=1)
    if len({tuple(position[:2]) for position in ring}) < 3:
        raise InputError("bad-region", "a ring needs at least three different positions")
    return np.asarray((vertices[is_new] if is_new.sum() >= 3 else vertices[:3]) / PER_DEGREE)


def _planar(ring: FloatArray) -> FloatArray:
    """Unwrap a ring's longitudes, and close it over the nearer pole if it circles the Earth.

    An edge takes the shorter way round. The exception is an edge that continues a cut along the
    date line, such as the top of a band from -180 to 180 degrees, which is taken as written.
    """
    longitudes = ring[:, 0]
    steps = np.roll(longitudes, -1) - longitudes
    on_line = np.abs(longitudes) == 180
    to_line = np.roll(on_line, -1)
    is_cut = (on_line | to_line) & (~on_line | (np.roll(steps, 1) == 0))
    is_cut &= ~to_line | (np.roll(steps, -1) == 0)
    is_cut |= (np.abs(steps) == 360) & (np.roll(steps, 1) == 0) & (np.roll(steps, -1) == 0)
    turns = np.where(is_cut | (np.abs(steps) <= 180), 0, -np.rint(steps / 360))
    unwrapped = ring.copy()
    unwrapped[1:, 0] += 360 * np.cumsum(turns[:-1])
    if not turns.sum():
        return unwrapped
    if abs(turns.sum()) > 1:
        raise InputError("bad-region", "a ring circles the Earth more than once")
    heights = (ring[:, 1] + np.roll(ring[:, 1], -1)) * (steps + 360 * turns) * turns.sum()
    pole = math.copysign(90.0, heights.sum())
    end = longitudes[0] + 360 * turns.sum()
    return np.vstack([unwrapped, (end, ring[0, 1]), (end, pole), (longitudes[0], pole)])


def _oriented(ring: FloatArray, *, is_hole: bool) -> FloatArray:
    """Return a ring that runs anticlockwise, or clockwise if it is a hole (shoelace formula)."""
    x, y = (ring - ring[0]).T
    is_clockwise = bool(np.sum(x * np.roll(y, -1) - y * np.roll(x, -1)) < 0)
    return ring if is_clockwise == is_hole else ring[::-1]


def _fitted(rings: list[FloatArray], radius_km: float) -> str:
    """Encode rings, simplified as little as is needed for the text to fit in a job."""
    allowed_deg = math.degrees(SIMPLIFIED_SHARE_MAX * radius_km / EARTH_MEAN_RADIUS_KM)
    tolerances = [allowed_deg / 16, allowed_deg / 4, allowed_deg]
    count = sum(map(len, rings))
    text = encode_outline(rings)
    while len(text) > OUTLINE_CHARS_MAX and tolerances:
        tolerance = tolerances.pop(0)
        text = encode_outline(_simplified(ring, tolerance) for ring in rings)
    if len(text) > OUTLINE_CHARS_MAX:
        size = f"its {count:,} vertices in {len(rings):,} rings are too many"
        advice = f"simplify it to about {OUTLINE_CHARS_MAX // 6:,}, or give a larger radius"
        raise InputError("bad-region", f"{size}; {advice}")
    return text


def _simplified(ring: FloatArray, tolerance_deg: float) -> FloatArray:
    """Simplify a ring with the Douglas-Peucker algorithm, keeping at least three vertices."""
    points = np.append(ring @ (1, 1j), ring[0] @ (1, 1j))
    kept = [0, len(ring) // 3, 2 * len(ring) // 3]
    spans = list(zip(kept, [*kept[1:], len(ring)], strict=True))
    while spans:
        first, last = spans.pop()
        if last - first < 2:
            continue
        chord = points[last] - points[first]
        offsets = points[first + 1 : last] - points[first]
        along = np.clip((offsets / chord).real, 0, 1) if chord else 0
        errors = np.abs(offsets - along * chord)
        if errors.max() > tolerance_deg:
            kept.append(first + 1 + int(errors.argmax()))
            spans += [(first, kept[-1]), (kept[-1], last)]
    return ring[sorted(kept)]
