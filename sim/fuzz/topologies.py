"""Random topologies for fuzzing: lines, rings, stars and grids, or a few satellites and cities.

`generate_topology` joins named nodes by cables and intermittent contacts. `generate_sky_topology`
uses part of a real constellation, whose contacts and propagation delays change continuously.
`generate_lattice_topology` does the same with the link policy `lattice`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence, Set
from dataclasses import dataclass, replace
from functools import cache
from itertools import product
from random import Random
from typing import TYPE_CHECKING, Any, Literal, TypeAlias

from msgspec import UNSET, UnsetType

from meshd.base.mesh_tables import Cable, Subset
from meshd.orbits.contacts import build_plan, policy_with
from meshd.orbits.lattice import Lattice
from meshd.orbits.sky import CITIES, find_city, format_time, parse_time, sky_from_preset
from protocols.types import MINUTE, SECOND
from sim.faults.registry import format_seconds
from sim.scenario.schema import ContactWindow

if TYPE_CHECKING:
    import networkx as nx

Edge: TypeAlias = tuple[int, int]

SHAPES = ("grid", "line", "ring", "star")
"""The graph shapes from which a topology without orbits is chosen."""

PLANES = 6
"""Number of Iridium's orbital planes. No laser crosses the seam between the last and the first."""

SLOTS = 11
"""Number of satellites in each of Iridium's orbital planes."""

DAY = parse_time("2026-01-01T00:00:00Z")
"""Start of the day within which a random constellation topology begins."""

ANTENNAS = 4
"""Number of satellites that a city tracks at a time.

It needs several, because most of the satellites in view run no daemon in these topologies.
"""

CRAFT = "cubesat"
"""Power model for topologies in orbit, whose battery lasts through an eclipse in
Iridium's orbit.
"""

LATTICE = "D:1200:55:168/12/1"
"""The constellation of random lattice topologies, whose links form a grid."""

LASTING_UNTIL = "1h"
"""End of each pair's last contact. An end within 20 minutes would make every contact a pass."""

SNAPSHOT_S = 5
"""Interval in seconds at which a random constellation topology is checked for connectivity."""


@dataclass(frozen=True, slots=True)
class RandomTopology:
    """A generated topology: its nodes, the pairs that ever link, and how a scenario
    describes it.
    """

    shape: str
    members: tuple[str, ...]
    edges: tuple[tuple[str, str], ...]
    fields: dict[str, Any]
    """The keyword arguments for `Scenario` that produce this topology."""
    antennas: int | None = None
    craft: str = "bench"
    """The satellites' power model, if the generated scenario simulates power."""
    isl: str | None = None
    """The link policy, or None for the default."""
    whole: Literal["reached"] | UnsetType = UNSET
    """The scenario's `node.whole`. With `reached`, the sites that are not members are alive too."""
    later_links: Callable[[], Sequence[nx.Graph[str]]] | None = None
    """Returns snapshots of the members' links until the longest run ends; None without orbits."""

    def is_connected_without(self, names: Set[str]) -> bool:
        """Return whether at least two other members remain, and stay connected without these."""
        import networkx as nx  # imported late, or every command would wait for it

        stations = [name for name in self.fields.get("stations", ()) if name not in names]
        relays = [name for name in self.members if name not in {*names, *stations}]
        graphs = self.later_links() if self.later_links else [nx.Graph(self.edges)]
        return len(relays) >= 2 and all(
            nx.is_connected(graph.subgraph(relays))
            and all(not set(graph[name]).isdisjoint(relays) for name in stations)
            for graph in graphs
        )


def generate_topology(rng: Random, lasts_s: int) -> RandomTopology:
    """Generate a random line, ring, star or grid of 3 to 12 nodes.

    Each edge is either a cable, or a series of contacts that continues for `lasts_s` seconds.
    """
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
    """Generate the contacts of one pair: usually intermittent ones, sometimes a permanent one."""
    if rng.random() < 0.3:
        return [ContactWindow(ends, "0s", LASTING_UNTIL)]
    windows = []
    at = rng.uniform(0.0, 8.0)
    while at < lasts_s:
        length = rng.uniform(8.0, 60.0)
        gap = rng.uniform(1.0, 20.0)
        windows.append(ContactWindow(ends, format_seconds(at), format_seconds(at + length)))
        at += length + gap
    return [*windows, ContactWindow(ends, format_seconds(at), LASTING_UNTIL)]


def generate_sky_topology(rng: Random, connected_s: int, lasts_s: int) -> RandomTopology:
    """Choose 2 to 8 neighbouring Iridium satellites, and one to three cities that see them.

    The contact plan also contains the 58 or more satellites that run no daemon. The mesh is
    connected from `connected_s` until `lasts_s` seconds after the start.
    """
    start = DAY + rng.randrange(24 * 60) * MINUTE
    sky = sky_from_preset("iridium", [find_city(name) for name, *_ in CITIES])
    end = start + lasts_s * SECOND
    plan = build_plan(sky, policy_with(sky, {"antennas": ANTENNAS}), start, end)
    graphs = [
        plan.snapshot(at) for at in range(start + connected_s * SECOND, end, SNAPSHOT_S * SECOND)
    ]
    while True:  # rejection sampling, which needs only a few attempts
        satellites = _neighbours(rng)
        seen = sorted({city for graph in graphs for city in _cities_in_view(graph, satellites)})
        cities = tuple(rng.sample(seen, min(len(seen), rng.randint(1, 3))))
        if cities and all(_is_connected(graph, satellites, cities) for graph in graphs):
            break
    members = (*satellites, *cities)
    # The graphs are undirected, and the order of an edge's ends depends on string hashes.
    pairs = {(min(ends), max(ends)) for graph in graphs for ends in graph.subgraph(members).edges}
    fields = {
        "constellation": "iridium",
        "stations": cities,
        "subset": Subset(satellites),
        "epoch": format_time(start),
    }

    @cache
    def later_links() -> list[nx.Graph[str]]:
        instants = _later_instants(start, connected_s, lasts_s)
        longer = build_plan(sky, policy_with(sky, {"antennas": ANTENNAS}), start, instants.stop)
        return [longer.snapshot(at).subgraph(members) for at in instants]

    mesh = RandomTopology("sky", members, tuple(sorted(pairs)), fields, ANTENNAS, CRAFT)
    return replace(mesh, later_links=later_links)


def _later_instants(start: int, connected_s: int, lasts_s: int) -> range:
    """Return the instants at which a mesh must be connected if its time to recover is doubled."""
    end = start + (2 * lasts_s - connected_s) * SECOND
    return range(start + connected_s * SECOND, end + 1, SNAPSHOT_S * SECOND)


def generate_lattice_topology(rng: Random, connected_s: int, lasts_s: int) -> RandomTopology:
    """Choose 3 to 10 neighbouring satellites of a lattice, and up to two cities that see them.

    The other sites are either all vacant, so that relays must repair most long paths, or all
    dormant. The members alone are connected from `connected_s` until `lasts_s` seconds.
    """
    import networkx as nx  # imported late, or every command would wait for it

    start = DAY + rng.randrange(24 * 60) * MINUTE
    sky = sky_from_preset(LATTICE, [find_city(name) for name, *_ in CITIES])
    lattice = Lattice.from_sky(sky, policy_with(sky, {"isl": "lattice"}))
    instants = range(start + connected_s * SECOND, start + lasts_s * SECOND, SNAPSHOT_S * SECOND)
    while True:  # rejection sampling, because links between planes can end
        plane, slot = (
            rng.randrange(count) for count in (sky.shells[0].planes, sky.shells[0].slots)
        )
        rows = product(range(rng.randint(1, 2)), range(rng.randint(3, 5)))
        sites = [lattice.site_at(0, plane + p, slot + s) for p, s in rows]
        graphs = _snapshots(lattice, sites, instants)
        if all(nx.is_connected(graph.subgraph(sites)) for graph in graphs):
            break
    always = [n for n in range(sky.n_satellites, sky.n_sites) if all(n in each for each in graphs)]
    cities = rng.sample(always, min(len(always), rng.randint(0, 2)))
    ends = (edge for graph in graphs for edge in graph.subgraph((*sites, *cities)).edges)
    edges = sorted({(sky.names[min(edge)], sky.names[max(edge)]) for edge in ends})
    members = tuple(sky.names[site] for site in (*sites, *cities))
    fields: dict[str, Any] = {
        "constellation": LATTICE,
        "stations": members[len(sites) :],
        "epoch": format_time(start),
    }
    mesh = RandomTopology("lattice", members, tuple(edges), fields, craft=CRAFT, isl="lattice")

    @cache
    def later_links() -> list[nx.Graph[str]]:
        later = _snapshots(lattice, (*sites, *cities), _later_instants(start, connected_s, lasts_s))
        return [nx.relabel_nodes(graph, sky.names.__getitem__) for graph in later]

    mesh = replace(mesh, later_links=later_links)
    if rng.random() < 0.5:
        return replace(mesh, whole="reached")
    return replace(mesh, fields=fields | {"subset": Subset(members[: len(sites)])})


def _snapshots(lattice: Lattice, sites: Sequence[int], instants: range) -> list[nx.Graph[int]]:
    """Return the graph of the links of some sites at each instant."""
    import networkx as nx  # imported late, or every command would wait for it

    contacts = {site: lattice.contacts_of(site, instants.start, instants.stop) for site in sites}
    return [
        nx.Graph(
            {
                site: [contact.peer for contact in own if contact.begin <= at < contact.finish]
                for site, own in contacts.items()
            }
        )
        for at in instants
    ]


def _neighbours(rng: Random) -> tuple[str, ...]:
    """Choose two to four consecutive satellites in one orbital plane, or in two adjacent planes."""
    plane = rng.randrange(PLANES)
    slot = rng.randrange(SLOTS)
    length = rng.randint(2, 4)
    return tuple(
        f"iridium-{(plane + p) % PLANES + 1}-{(slot + s) % SLOTS + 1}"
        for p in range(rng.randint(1, 2))
        for s in range(length)
    )


def _is_connected(graph: nx.Graph, satellites: tuple[str, ...], cities: tuple[str, ...]) -> bool:
    """Return whether all satellites and cities are connected, given that cities do not relay."""
    import networkx as nx  # imported late, or every command would wait for it

    seen = _cities_in_view(graph, satellites)
    return nx.is_connected(graph.subgraph(satellites)) and {*cities} <= {*seen}


def _cities_in_view(graph: nx.Graph, satellites: tuple[str, ...]) -> list[str]:
    return [
        peer for name in satellites for peer in graph[name] if graph.nodes[peer]["kind"] == "ground"
    ]
