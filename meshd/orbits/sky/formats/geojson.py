"""Reads a GeoJSON document (RFC 7946): its polygons as one outline, or its points as stations.

Real files break the RFC in well-known ways, which are accepted: rings may run in either direction
or lack their closing vertex, cross the date line without being cut there, or circle a pole. An
edge across more than 180 degrees of longitude can therefore mean two things, and `_unwrapped`
chooses between them.
"""

import json
import math
import re
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np

from meshd.base.intake.columns import UnreadColumns
from meshd.base.intake.places import Point, point_with_properties, warn_of_doubts
from meshd.base.intake.text import plain_blanks
from meshd.orbits.sky.outline import BORDER_DEG_MAX, PER_DEGREE, decode_outline, encode_outline
from meshd.orbits.sky.stations import EARTH_MEAN_RADIUS_KM
from meshd.orbits.sky.timescale import FloatArray, IntArray
from protocols.errors import InputError
from protocols.jobspec import OUTLINE_CHARS_MAX

SIMPLIFIED_SHARE_MAX = 0.01
"""Maximum distance by which a detailed border is moved to fit a job, as a share of the radius."""

_JUMP_DEG_MAX = 90
"""Longest edge, in degrees of longitude, that is typical of a border that wraps around the map."""

_LONGITUDE_LATITUDE = re.compile(
    r"(CRS:?84h?|\b(4326|4258|4269|4979|4937|9707|9518)|\b4326(\+|,crs:EPSG::)(5773|3855))$",
    re.IGNORECASE,
)
"""Pattern of the names of reference systems that agree with WGS 84 to within metres.

From EPSG:4979 on, they also have heights in metres, above the ellipsoid or the geoid.
"""

_SEPARATOR = re.compile(r"[ \t\r\n\x1e\ufeff]*")
"""Pattern of what stands between the objects of a sequence. RFC 8142 puts U+001E before each."""

_MEMBERS = {"FeatureCollection": "features", "GeometryCollection": "geometries"}
"""The key under which each kind of GeoJSON collection lists its members."""


def parse_geojson(
    text: str, source: str, radius_km: float, warn: Callable[[str], None] | None = None
) -> str:
    """Return the union of all polygons in a GeoJSON document, in the text form of an outline.

    Args:
        text: A geometry, a feature, a collection of either, or a sequence of those.
        source: The name of the document in error messages.
        radius_km: The region's radius, which limits how far a detailed border may be simplified.
        warn: Receives one warning about all ambiguous rings, and one about all skipped features.

    Raises:
        InputError: "bad-region" if the document is invalid, has a geometry without an area, or is
            too detailed.
    """
    doubts: list[str] = []
    try:
        polygons = [polygon for each in _objects_in(text) for polygon in _polygons_in(each)]
        rings = [ring for polygon in polygons for ring in _rings_of(polygon, doubts)]
        if not rings:
            reason = "its features have no geometry" if polygons else "it contains no polygon"
            raise InputError("bad-region", reason)
        outline = _fitted(rings, radius_km)
        decode_outline(outline)
    except (ValueError, RecursionError) as error:
        raise InputError("bad-region", f"{source} is not valid JSON: {error}") from None
    except InputError as error:
        raise InputError("bad-region", f"{source} is not a region: {error.message}") from None
    if warn and doubts:
        others = f" ({len(doubts):,} rings are ambiguous)" if doubts[1:] else ""
        advice = "add vertices so that no edge spans more than 180 degrees, writing 190 for -170"
        warn(f"{source}: {doubts[0]}{others}; to say which you mean, {advice}")
    if warn and (skipped := polygons.count([])):
        features = "1 feature that has" if skipped == 1 else f"{skipped:,} features that have"
        warn(f"{source}: skipped {features} no geometry")
    return outline


def parse_geojson_stations(text: str, warn: Callable[[str], None]) -> list[Point]:
    """Return the points of a GeoJSON document. Several points of one feature are numbered.

    Raises:
        InputError: "bad-station" if the document is invalid, or has another geometry or no point.
    """
    points: list[Point] = []
    unread = UnreadColumns()
    skipped = []
    where = ""
    try:
        features = []
        for each in _objects_in(text):
            is_collection = _kind_of(each, "Point") == "FeatureCollection"
            features += _list(each.get("features"), "features") if is_collection else [each]
        for number, feature in enumerate(features, 1):
            where = f"feature {number}: "
            points += (found := list(_stations_in(feature, unread)))
            if not found:
                skipped.append(number)
    except (ValueError, RecursionError) as error:
        raise InputError("bad-station", f"it is not valid JSON: {error}") from None
    except InputError as error:
        advice = "" if where else "; stations must be GeoJSON points or a CSV table"
        raise InputError("bad-station", f"{where}{error.message}{advice}") from None
    if not points:
        raise InputError("bad-station", "it contains no point")
    if skipped:
        warn(f"skipped features without a geometry: {len(skipped):,}, first feature {skipped[0]}")
    warn_of_doubts(points, unread, warn)
    return points


def _objects_in(text: str) -> Iterator[Any]:
    """Yield the object of a document, or each one of a sequence, such as one feature a line."""
    decoder = json.JSONDecoder()
    position = _after_separator(text, 0)
    while True:
        item, position = decoder.raw_decode(text, position)
        yield item
        if (position := _after_separator(text, position)) == len(text):
            return


def _after_separator(text: str, position: int) -> int:
    found = _SEPARATOR.match(text, position)
    return found.end() if found else position


def _stations_in(feature: Any, unread: UnreadColumns) -> Iterator[Point]:
    positions = list(_positions_in(feature))
    given = feature.get("properties") or {}
    if not isinstance(given, dict):
        raise InputError("bad-station", "its properties must be an object")
    properties = {key: text for key, value in given.items() if (text := _text_of(value))}
    for number, position in enumerate(positions, 1):
        longitude, latitude = _pair_in(position)
        words = [str(each) for each in (latitude, longitude, *position[2:3]) if each is not None]
        point = point_with_properties(words, properties, _text_of(feature.get("id")), unread)
        yield point._replace(name=f"{point.name}-{number}") if len(positions) > 1 else point


def _text_of(value: Any) -> str:
    return "" if value is None else " ".join(plain_blanks(str(value)).split())


def _positions_in(item: Any) -> Iterator[Any]:
    """Yield the position of each point in a feature or a geometry."""
    kind = _kind_of(item, "Point")
    if kind == "Feature":
        if item.get("geometry") is not None:
            yield from _positions_in(item["geometry"])
    elif kind == "GeometryCollection":
        for member in _list(item.get("geometries"), "geometries"):
            yield from _positions_in(member)
    elif kind not in ("Point", "MultiPoint"):
        raise InputError("bad-station", f"it is a {kind[:40]!r}; use only Point and MultiPoint")
    elif coordinates := _list(item.get("coordinates"), "coordinates"):
        yield from [coordinates] if kind == "Point" else coordinates


def _kind_of(item: Any, example: str) -> str:
    """Return the type of a GeoJSON object, after checking its reference system."""
    kind = item.get("type") if isinstance(item, dict) else None
    if not isinstance(kind, str):
        message = f'expected a GeoJSON object with a "type", such as "{example}"'
        raise InputError("bad-region", message)
    _check_reference_system(item.get("crs"))
    return kind


def _polygons_in(item: Any) -> Iterator[list[Any]]:
    """Yield the rings of each polygon in a GeoJSON object, and [] for each missing geometry."""
    kind = _kind_of(item, "Polygon")
    if kind in _MEMBERS:
        for member in _list(item.get(_MEMBERS[kind]), _MEMBERS[kind]):
            yield from _polygons_in(member)
    elif kind == "Feature":
        geometry = item.get("geometry")
        found = [] if geometry is None else list(_polygons_in(geometry))
        yield from found or [[]]
    elif item.get("coordinates") == []:  # Section 3.1 lets an empty geometry count as null.
        yield []
    elif kind in ("Polygon", "MultiPolygon"):
        coordinates = _list(item.get("coordinates"), "coordinates")
        for polygon in [coordinates] if kind == "Polygon" else coordinates:
            yield _list(polygon, "a polygon")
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


def _pair_in(position: Any) -> list[float]:
    """Validate a position, and return its longitude and latitude."""
    pair = _list(position, "a position")[:2]
    if len(pair) < 2 or not all(type(number) in (int, float) for number in pair):
        raise InputError("bad-region", f"{str(position)[:60]} is not [longitude, latitude]")
    if not (abs(pair[0]) <= 360.0001 and abs(pair[1]) <= 90.0001):
        message = f"{str(pair)[:60]} is out of range; write [longitude, latitude] in degrees"
        raise InputError("bad-region", message)
    return pair


def _vertices(ring: Any) -> FloatArray:
    """Validate a ring's positions, and return its distinct vertices without their heights."""
    pairs = [_pair_in(position) for position in _list(ring, "a ring")]
    vertices = np.array(pairs, np.float64).reshape(-1, 2)
    vertices = np.rint(vertices * PER_DEGREE)
    is_new = (vertices != np.roll(vertices, 1, axis=0)).any(axis=1)
    if len({tuple(position[:2]) for position in ring}) < 3:
        raise InputError("bad-region", "a ring needs at least three different positions")
    return np.asarray((vertices[is_new] if is_new.sum() >= 3 else vertices[:3]) / PER_DEGREE)


def _rings_of(polygon: list[Any], doubts: list[str]) -> Iterator[FloatArray]:
    """Yield a polygon's outer ring anticlockwise, and then its holes clockwise."""
    outer = None
    for positions in polygon:
        ring = _unwrapped(_vertices(positions), outer, doubts)
        ring = _without_full_turns(ring if _follows_right_hand_rule(ring, outer) else ring[::-1])
        outer = ring if outer is None else outer
        yield ring


def _unwrapped(ring: FloatArray, outer: FloatArray | None, doubts: list[str]) -> FloatArray:
    """Return a ring whose edges are straight lines between its coordinates.

    By RFC 7946 that is the ring as written. But an edge across more than 180 degrees may instead be
    a jump, at which the longitudes wrap around and the border takes the shorter way.

    Args:
        ring: The vertices as written.
        outer: The polygon's outer ring if this ring is a hole, and otherwise None.
        doubts: Receives a description of the choice if both readings are plausible.
    """
    longitudes = ring[:, 0]
    steps = np.roll(longitudes, -1) - longitudes
    turns = _turns(longitudes, steps)
    jumps = np.flatnonzero(turns)
    if not jumps.size:
        return ring
    if not _is_simple(ring, jumps):
        return _shorter_way(ring, turns)
    west = longitudes.min()
    east = longitudes.max()
    if outer is not None and (room := np.ptp(outer[:, 0])) < 360:
        fits = (west - outer[:, 0].min()) % 360 + east - west <= room + 0.5 / PER_DEGREE
        return ring if fits else _shorter_way(ring, turns)
    widths = np.abs(steps + 360 * turns)
    is_short = widths[jumps].max() <= _JUMP_DEG_MAX
    is_conforming = _follows_right_hand_rule(ring, outer)
    if widths.max() <= min(_JUMP_DEG_MAX, 3 * widths[turns == 0].max(initial=0)):
        is_wrapped = True  # In a detailed border, a jump is about as long as the other edges.
    elif west >= -180 and east <= 180:
        is_wrapped = not is_conforming
    elif west >= 0 and (is_short or not is_conforming):  # From 0 to 360, maps wrap at Greenwich.
        is_wrapped = is_short and not is_conforming
    else:
        return ring
    doubts.append(_describe_jump(longitudes[jumps[0]], steps[jumps[0]], is_wrapped=is_wrapped))
    return _shorter_way(ring, turns) if is_wrapped else ring


def _turns(longitudes: FloatArray, steps: FloatArray) -> FloatArray:
    """Return the number of full turns to add to each edge so that it takes the shorter way round.

    An edge that continues a cut along the date line, such as the top of a band from -180 to 180
    degrees, is never a jump and gets none.
    """
    on_line = np.abs(longitudes) == 180
    to_line = np.roll(on_line, -1)
    is_cut = (on_line | to_line) & (~on_line | (np.roll(steps, 1) == 0))
    is_cut &= ~to_line | (np.roll(steps, -1) == 0)
    is_cut |= (np.abs(steps) == 360) & (np.roll(steps, 1) == 0) & (np.roll(steps, -1) == 0)
    return np.where(is_cut | (np.abs(steps) <= 180), 0, -np.rint(steps / 360))


def _is_simple(ring: FloatArray, long_edges: IntArray) -> bool:
    """Return whether a ring has an area, and none of the given edges crosses another of its edges.

    A ring with more long edges than an outline may have is not examined, and counts as not simple.
    """
    if long_edges.size > BORDER_DEG_MAX // 180 or not _signed_area(ring):
        return False
    starts = np.rint(ring * PER_DEGREE) @ (1, 1j)  # Whole units make the cross products exact.
    edges = np.roll(starts, -1) - starts
    for edge in long_edges:
        offsets = starts - starts[edge]
        sides = (edges[edge].conjugate() * offsets).imag
        own_sides = (edges.conjugate() * offsets).imag
        other_sides = (edges.conjugate() * (offsets - edges[edge])).imag
        if np.any((sides * np.roll(sides, -1) < 0) & (own_sides * other_sides < 0)):
            return False
    return True


def _shorter_way(ring: FloatArray, turns: FloatArray) -> FloatArray:
    """Add turns to a ring's edges, and close it over the nearer pole if it circles the Earth."""
    unwrapped = ring.copy()
    unwrapped[1:, 0] += 360 * np.cumsum(turns[:-1])
    if not turns.sum():
        return unwrapped
    if abs(turns.sum()) > 1:
        raise InputError("bad-region", "a ring circles the Earth more than once")
    start = ring[0, 0]
    end = start + 360 * turns.sum()
    steps = np.diff(unwrapped[:, 0], append=end)
    heights = (ring[:, 1] + np.roll(ring[:, 1], -1)) * steps * turns.sum()
    pole = math.copysign(90.0, heights.sum())
    return np.vstack([unwrapped, (end, ring[0, 1]), (end, pole), (start, pole)])


def _describe_jump(longitude: float, step: float, *, is_wrapped: bool) -> str:
    """Say which way round an ambiguous edge was taken, and which was the alternative."""
    is_western = max(longitude, longitude + step) <= 180
    meridian = "the date line" if is_western else "Greenwich"
    shorter = f"{abs(360 - abs(step)):g} degrees across {meridian}"
    written = f"{abs(step):g} degrees as written (RFC 7946)"
    taken, other = (shorter, written) if is_wrapped else (written, shorter)
    edge = f"the edge from longitude {longitude:g} to {longitude + step:g}"
    return f"{edge} is taken to span {taken}, but could span {other}"


def _follows_right_hand_rule(ring: FloatArray, outer: FloatArray | None) -> bool:
    """Return whether a ring runs anticlockwise, or clockwise if it is a hole in `outer`."""
    return (_signed_area(ring) >= 0) == (outer is None)


def _signed_area(ring: FloatArray) -> float:
    """Return a ring's area in square coordinate units, which is negative if it runs clockwise."""
    x, y = np.rint((ring - ring[0]) * PER_DEGREE).T
    return float(np.sum(x * np.roll(y, -1) - y * np.roll(x, -1))) / 2  # the shoelace formula


def _without_full_turns(ring: FloatArray) -> FloatArray:
    """Halve the edges that span more than 360 degrees, which an outline cannot have."""
    following = np.roll(ring, -1, axis=0)
    edges = np.flatnonzero(np.abs(following[:, 0] - ring[:, 0]) > 360 + 0.5 / PER_DEGREE)
    return np.insert(ring, edges + 1, (ring[edges] + following[edges]) / 2, axis=0)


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
