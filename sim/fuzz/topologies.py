"""Random topologies for the swarm: lines, rings, stars and grids, or a few satellites and cities.

`generate_topology` joins named nodes by cables and contacts with gaps. `generate_sky_topology`
takes part of a real constellation, whose contacts and light times change all the time.
"""

from __future__ import annotations

from dataclasses import dataclass
from random import Random
from typing import Any, TypeAlias

import networkx as nx

from meshd.contacts import build_plan, policy_with
from meshd.sky import CITIES, find_city, format_time, parse_time, sky_from_preset
from protocols.types import MINUTE, SECOND
from sim.faults.registry import format_seconds
from sim.scenario.schema import Cable, ContactWindow, Subset

Edge: TypeAlias = tuple[int, int]

SHAPES = ("grid", "line", "ring", "star")

PLANES = 6
SLOTS = 11
"""Of iridium. No laser crosses the seam between its last plane and the first."""

DAY = parse_time("2026-01-01T00:00:00Z")
ANTENNAS = 4
"""Satellites that a city follows at once. Most satellites in view have no daemon here."""

CRAFT = "cubesat"
"""Its battery lasts through a night of this constellation."""

SNAPSHOT_S = 5
"""Interval at which a sky is checked for being connected."""


@dataclass(frozen=True, slots=True)
class RandomTopology:
    """Nodes, the pairs that are ever joined, and the fields of a scenario that make them so."""

    shape: str
    members: tuple[str, ...]
    edges: tuple[tuple[str, str], ...]
    fields: dict[str, Any]
    antennas: int | None = None
    craft: str = "bench"
    """Power supply of satellites, in scenarios that model power."""


def generate_topology(rng: Random, lasts_s: int) -> RandomTopology:
    """3 to 12 nodes. Every edge is a cable, or contacts with gaps that go on to the end."""
    shape = rng.choice(SHAPES)
    count = rng.choice((3, 3, 4, 4, 5, 5, 6, 6, 7, 8, 9, 12))
    members = tuple(f"n{k}" for k in range(count))
    contact_share = rng.choice((0.0, 0.0, 0.5, 1.0))
    edges = []
    cables = []
    contacts = []
    for low, high in _edges(shape, count):
        ends = (members[low], members[high])
        ends = ends if rng.random() < 0.5 else ends[::-1]
        edges.append(ends)
        if rng.random() < contact_share:
            contacts += _windows(rng, ends, lasts_s)
        else:
            cables.append(Cable(ends, f"{rng.choice((1, 3, 5, 12, 120))}ms"))
    fields = {"members": members, "cables": tuple(cables), "contacts": tuple(contacts)}
    return RandomTopology(shape, members, tuple(edges), fields)


def _edges(shape: str, count: int) -> list[Edge]:
    line = [(k, k + 1) for k in range(count - 1)]
    match shape:
        case "ring":
            return [*line, (0, count - 1)]
        case "star":
            return [(0, k) for k in range(1, count)]
        case "grid":  # rows of three
            across = [(a, b) for a, b in line if a % 3 != 2]
            return [*across, *((k, k + 3) for k in range(count - 3))]
    return line


def _windows(rng: Random, ends: tuple[str, str], lasts_s: int) -> list[ContactWindow]:
    """Contacts of a pair: some last from the start to the end, most have gaps."""
    if rng.random() < 0.3:
        return [ContactWindow(ends, "0s", f"{lasts_s}s")]
    windows = []
    at = rng.uniform(0.0, 8.0)
    while at < lasts_s:
        length = rng.uniform(8.0, 60.0)
        gap = rng.uniform(1.0, 20.0)
        windows.append(ContactWindow(ends, format_seconds(at), format_seconds(at + length)))
        at += length + gap
    return windows


def generate_sky_topology(rng: Random, connected_s: int, lasts_s: int) -> RandomTopology:
    """2 to 8 neighbouring satellites of iridium, and one to three cities that see some of them.

    The plan also has the 58 or more satellites without a daemon. From `connected_s` on the mesh is
    connected at all times.
    """
    start = DAY + rng.randrange(24 * 60) * MINUTE
    sky = sky_from_preset("iridium", [find_city(name) for name, *_ in CITIES])
    end = start + lasts_s * SECOND
    plan = build_plan(sky, policy_with(sky, {"antennas": ANTENNAS}), start, end)
    graphs = [
        plan.snapshot(at) for at in range(start + connected_s * SECOND, end, SNAPSHOT_S * SECOND)
    ]
    while True:  # a few draws are enough
        satellites = _neighbours(rng)
        seen = sorted({city for graph in graphs for city in _cities_in_view(graph, satellites)})
        cities = tuple(rng.sample(seen, min(len(seen), rng.randint(1, 3))))
        if cities and all(_is_connected(graph, satellites, cities) for graph in graphs):
            break
    members = (*satellites, *cities)
    # A graph is undirected, and lists its edges in an order that depends on hashes.
    pairs = {(min(ends), max(ends)) for graph in graphs for ends in graph.subgraph(members).edges}
    fields = {
        "constellation": "iridium",
        "stations": cities,
        "subset": Subset(satellites),
        "epoch": format_time(start),
    }
    return RandomTopology("sky", members, tuple(sorted(pairs)), fields, ANTENNAS, CRAFT)


def _neighbours(rng: Random) -> tuple[str, ...]:
    """Satellites in a row, of one plane or of two."""
    plane = rng.randrange(PLANES)
    slot = rng.randrange(SLOTS)
    length = rng.randint(2, 4)
    return tuple(
        f"iridium-{(plane + p) % PLANES + 1}-{(slot + s) % SLOTS + 1}"
        for p in range(rng.randint(1, 2))
        for s in range(length)
    )


def _is_connected(graph: nx.Graph, satellites: tuple[str, ...], cities: tuple[str, ...]) -> bool:
    """Whether paths join all nodes. A city relays nothing."""
    seen = _cities_in_view(graph, satellites)
    return nx.is_connected(graph.subgraph(satellites)) and {*cities} <= {*seen}


def _cities_in_view(graph: nx.Graph, satellites: tuple[str, ...]) -> list[str]:
    return [
        peer for name in satellites for peer in graph[name] if graph.nodes[peer]["kind"] == "ground"
    ]
