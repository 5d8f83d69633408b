"""Draws the constellation on a world map, as it is at the start of a run."""

import json
import math
from functools import cache
from itertools import pairwise
from pathlib import Path
from typing import TypeAlias

from matplotlib.collections import LineCollection, PolyCollection

from meshd.orbits.sky import format_time
from sim.outcomes.outcome import Outcome
from sim.report.map_data import LINKS_MAX, WHOLE_PLACES_MAX, MapData, NodePosition
from sim.report.plotting import (
    BLUE,
    GREEN,
    INK,
    LAND,
    ORANGE,
    RED,
    Axes,
    FigureSize,
    Plot,
    fits_as_vectors,
    sentences,
)

LAND_FILE = Path(__file__).with_name("land.json")
"""Path of the land outlines, simplified from Natural Earth 1:110m (public domain).

The file itself records how much they were simplified.
"""

NAMES_MAX = 60
"""Maximum number of stations or nodes for which the map still shows name labels."""

Point: TypeAlias = tuple[float, float]
"""A position on the map, as (longitude, latitude) in degrees."""


@cache
def land() -> tuple[tuple[Point, ...], ...]:
    """Return the outlines of the continents and large islands as polygons."""
    rings = json.loads(LAND_FILE.read_text(encoding="utf-8"))["rings"]
    return tuple(
        tuple((ring[i] / 5, ring[i + 1] / 5) for i in range(0, len(ring), 2)) for ring in rings
    )


def map_plot(chart: MapData, outcome: Outcome) -> list[Plot]:
    """Return the map of the network as a list of one plot, or an empty list without nodes.

    Nodes are drawn on a world map if they have positions, and in a circle otherwise.
    """
    if not chart.places:
        return []
    if not chart.has_orbits:
        links = "the links that flows used" if outcome.programs else "their links"
        caption = f"{len(chart.places)} nodes, drawn in a circle, and {links} at the start."
        return [Plot("map", "The mesh", caption, lambda axes: _ring(axes, chart))]
    satellites = sum(place.kind == "satellite" for place in chart.places)
    # Highlight the path of the first packet that took more than one hop.
    path = next((packet.path for packet in outcome.packets if len(packet.path) > 2), ())
    caption = (
        f"{satellites} satellites and {len(chart.places) - satellites} stations at "
        f"{format_time(chart.at)[:19].replace('T', ' ')} UTC, with the {len(chart.links)} links "
        "planned then."
    )
    if outcome.programs:
        path = next((span.path for span in outcome.paths if span.path), ())
        caption = (
            f"The stations and {satellites:,} satellites at the start. Of a constellation of over "
            f"{WHOLE_PLACES_MAX:,}, these are a sample."
        )
    elif outcome.dormant:
        caption = f"The stations, and {satellites:,} of the satellites that were whole nodes."
    if path:
        caption += (
            f" The red line is the path of the first relayed packet, {path[0]} to {path[-1]}, "
        )
        caption += "drawn through the positions that its nodes had at the start."

    def paint(axes: Axes) -> None:
        _world(axes, chart, path)

    unplaced = sum(place.latitude_deg is None for place in chart.places)
    note = sentences(
        f"{unplaced:,} satellites have no position then, and are not shown." * (unplaced > 0),
        f"At most {LINKS_MAX:,} links are shown." * (len(chart.links) >= LINKS_MAX),
    )
    size = FigureSize(8.6, 4.4)
    return [Plot("map", "The constellation", caption, paint, size, wide=True, note=note)]


def _world(axes: Axes, chart: MapData, path: tuple[str, ...]) -> None:
    axes.add_collection(PolyCollection(land(), facecolors=LAND, edgecolors="none", zorder=0))
    axes.set(xlim=(-180, 180), ylim=(-90, 90), aspect="equal")
    axes.set_xticks(range(-180, 181, 60), [_degrees(x, "EW") for x in range(-180, 181, 60)])
    axes.set_yticks(range(-90, 91, 30), [_degrees(y, "NS") for y in range(-90, 91, 30)])
    places = [place for place in chart.places if place.latitude_deg is not None]
    points = {place.name: _point(place) for place in places}
    lasers: list[list[Point]] = []
    ground_links: list[list[Point]] = []
    for ends in chart.links:
        a, b = (chart.places[index] for index in ends)
        if a.name in points and b.name in points:
            links = ground_links if "ground" in (a.kind, b.kind) else lasers
            links += stretches(points[a.name], points[b.name])
    raster = not fits_as_vectors(len(lasers))
    lines = {"linewidths": 0.7, "zorder": 2, "rasterized": raster}
    axes.add_collection(LineCollection(lasers, colors=BLUE, alpha=0.55, **lines))
    axes.add_collection(LineCollection(ground_links, colors=ORANGE, alpha=0.8, **lines))
    hops = [
        s
        for a, b in pairwise(path)
        if a in points and b in points
        for s in stretches(points[a], points[b])
    ]
    axes.add_collection(LineCollection(hops, colors=RED, linewidths=1.6, zorder=3))
    _dots(axes, places)


def _dots(axes: Axes, places: list[NodePosition]) -> None:
    satellites = [_point(place) for place in places if place.kind == "satellite"]
    raster = not fits_as_vectors(len(satellites))
    size = 16 if len(satellites) < 300 else 5
    axes.scatter(*_columns(satellites), s=size, c=BLUE, linewidths=0, zorder=4, rasterized=raster)
    stations = [place for place in places if place.kind != "satellite"]
    points = [_point(place) for place in stations]
    axes.scatter(*_columns(points), s=20, c=GREEN, marker="^", linewidths=0, zorder=5)
    for place in stations if len(stations) <= NAMES_MAX else ():
        x, y = _point(place)
        right = x > 150
        axes.annotate(
            place.name,
            (x, y),
            xytext=(-4 if right else 4, 4),
            textcoords="offset points",
            ha="right" if right else "left",
            fontsize=8,
            color=INK,
            zorder=6,
        )


def stretches(a: Point, b: Point) -> list[list[Point]]:
    """Return the segments that join two map points the shorter way around the Earth.

    There are two segments if the line crosses the antimeridian, and one otherwise.
    """
    (x, y) = a
    (u, v) = b
    if abs(u - x) <= 180:
        return [[a, b]]
    if x > u:
        (x, y) = b
        (u, v) = a
    # From x west to -180, then from 180 to u.
    share = (x + 180) / (x + 180 + 180 - u)
    middle = y + share * (v - y)
    return [[(x, y), (-180.0, middle)], [(180.0, middle), (u, v)]]


def _ring(axes: Axes, chart: MapData) -> None:
    """Draw nodes that have no positions in a circle, with their links."""
    count = len(chart.places)
    turn = [math.tau * number / count for number in range(count)]
    points = [(math.sin(angle), math.cos(angle)) for angle in turn]
    lines = [[points[a], points[b]] for a, b in chart.links]
    axes.add_collection(LineCollection(lines, colors=BLUE, alpha=0.6, linewidths=0.9))
    axes.scatter(*_columns(points), s=26, c=GREEN, zorder=3, linewidths=0)
    for place, (x, y) in zip(chart.places, points, strict=True):
        if count <= NAMES_MAX:
            side = "left" if x > 0.05 else "right" if x < -0.05 else "center"
            axes.annotate(
                place.name, (1.1 * x, 1.12 * y), ha=side, va="center", fontsize=8, color=INK
            )
    axes.set(xlim=(-2.2, 2.2), ylim=(-1.3, 1.3), aspect="equal")
    axes.axis("off")


def _columns(points: list[Point]) -> tuple[list[float], list[float]]:
    return [x for x, _ in points], [y for _, y in points]


def _point(place: NodePosition) -> Point:
    return (((place.longitude_deg or 0.0) + 180) % 360 - 180, place.latitude_deg or 0.0)


def _degrees(value: int, letters: str) -> str:
    if value == 0:
        return "0°"
    return f"{abs(value)}° {letters[0 if value > 0 else 1]}"
