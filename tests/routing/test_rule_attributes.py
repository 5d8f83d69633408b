"""Every documented attribute that a link policy or a routing rule sees is what the run really has.

The authorities are the scenario itself, the records of the simulator, and plain geometry.
"""

import math
import re
from collections import defaultdict
from collections.abc import Callable
from itertools import combinations, pairwise
from pathlib import Path

import networkx
import numpy as np
import pytest

from protocols.forward import TAG_BYTES
from protocols.types import MILLISECOND, SECOND
from sim import Simulation

pytestmark = pytest.mark.long

MANUAL = Path(__file__).parents[2] / "docs" / "research"

TABLES = {
    "sky": "own-algorithms.md",
    "view": "own-algorithms.md",
    "view.packet": "own-algorithms.md",
    "hop": "adaptive-routing.md",
}
"""The page with the table of each object's attributes."""

LIGHT_KM_PER_NS = 299_792.458 / SECOND
EARTH_KM = 6378.137
SLOW_BPS = 1e5


class Comparisons:
    """The pairs of a seen and a true value, by the attribute's name."""

    def __init__(self) -> None:
        self.pairs = defaultdict(list)

    def add(self, name: str, seen: object, true: object, within: float | None = None) -> None:
        self.pairs[name].append((seen, true, within))


def documented() -> list[str]:
    """Return each attribute in the first column of the manual's tables, as `view.contact`."""
    names = []
    for owner, page in TABLES.items():
        text = (MANUAL / page).read_text("utf-8")
        table = text.split(f"| attribute of `{owner}` | meaning |\n")[1].split("\n\n")[0]
        for row in table.splitlines()[1:]:
            names += [f"{owner}.{name}" for name in re.findall(r"`(\w+)[^`]*`", row.split("|")[1])]
    return names


class Spy:
    """Routes by the shortest path, and keeps what every node is shown during the run."""

    asked: list
    reports: list

    def __call__(self, view, here, destination):
        self.asked.append((view, here))
        path = view.shortest_path(here, destination)
        return path and path[1]

    def reply(self, view, here, neighbour, destination):
        return bytes([here, neighbour, destination])

    def on_hop(self, view, here, hop):
        self.reports.append((view, here, hop))


def spy() -> type[Spy]:
    return type("Spy", (Spy,), {"asked": [], "reports": []})


def latitudes_of(positions):
    return np.degrees(np.arcsin(positions[:, 2] / np.linalg.norm(positions, axis=1)))


def is_in_sight(a, b, range_km: float) -> bool:
    """Return whether a line is short enough, and passes at least 80 km above the Earth."""
    points = a + np.linspace(0, 1, 201)[:, None] * (b - a)
    return math.dist(a, b) <= range_km and np.linalg.norm(points, axis=1).min() >= EARTH_KM + 80


def compare_link_policy(found: Comparisons, code: str, planes: int, terminals: int) -> None:
    calls = []

    def policy(sky, at):
        calls.append((sky, at))
        return [(0, 1)]

    link = {"isl": policy, "terminals": terminals, "isl_range_max_km": 6000}
    with Simulation({"constellation": code, "duration": "20s", "link": link}) as mesh:
        world = mesh._run.mesh.world
        for sky, at in (calls[0], calls[-1]):
            seconds = (at - world.now) / SECOND
            true = mesh.sky.positions(seconds, frame="inertial")
            later = mesh.sky.positions(seconds + 0.001, frame="inertial")
            found.add("sky.names", sky.names, tuple(world.hosts))
            found.add("sky.terminals", sky.terminals, terminals)
            found.add("sky.positions", sky.positions(at), true, 1e-3)
            found.add("sky.velocities", sky.velocities(at), (later - true) * 1000, 1e-2)
            found.add("sky.latitudes", sky.latitudes(at), latitudes_of(true), 1e-4)
            shells = [(shell.planes, shell.slots) for shell in sky.shells]
            found.add("sky.shells", shells, [(planes, 8)])
            named = {place: sky.names[index] for place, index in sky.slots.items()}
            places = [(plane, slot) for plane in range(planes) for slot in range(8)]
            found.add("sky.slots", named, {(0, p, s): f"s-{p + 1}-{s + 1}" for p, s in places})
            pairs = combinations(range(len(true)), 2)
            visible = [(a, b) for a, b in pairs if is_in_sight(true[a], true[b], 6000)]
            seen = sky.in_sight(at, nearest=len(true))
            found.add("sky.in_sight", sorted((a, b) for a, b, _ in seen), visible)
            lengths = sorted(math.dist(true[a], true[b]) for a, b in visible)
            found.add("sky.in_sight", [km for *_, km in seen], lengths, 1e-2)


def compare_geometry(found: Comparisons, stations: list[str]) -> None:
    rule = spy()
    scenario = {"constellation": "D:1200:53:8/1/0", "stations": stations, "duration": "30s"}
    with Simulation(scenario | {"link": {"routing": rule}}) as mesh:
        for _ in range(2):
            mesh.run_for(5)
            now = mesh._run.mesh.world.now
            true = mesh.sky.positions(frame="inertial")
            rule.asked.clear()
            mesh.send("s-1-1", "s-1-3")
            mesh.run_for(0.1)
            view = next(view for view, _ in rule.asked if view.packet.is_test)
            found.add("view.at", view.at, now)
            found.add("view.names", view.names, tuple(mesh._run.mesh.world.hosts))
            on_ground = [name for site, name in enumerate(view.names) if view.is_station(site)]
            found.add("view.is_station", len(on_ground), len(stations))
            found.add("view.is_station", on_ground, list(mesh.sky.stations))
            found.add("view.positions", view.positions, true, 1e-3)
            found.add("view.latitudes", view.latitudes, latitudes_of(true), 1e-4)
            for far in (1, 4, 8):
                found.add(
                    "view.distance_km", view.distance_km(0, far), math.dist(*true[[0, far]]), 1e-3
                )
            light_ns = math.dist(true[0], true[1]) / LIGHT_KM_PER_NS
            found.add("view.neighbours", view.neighbours(0)[1], light_ns, 1000)
            found.add("view.graph", view.graph.edges[0, 1]["delay_ns"], light_ns, 1000)


RING = ["ab", "bc", "cd", "de", "ef", "fg", "ga"]
"""A ring of seven nodes, in which no two paths are equally long."""


def ring(rule: object, **rates: float) -> Simulation:
    contacts = [{"between": list(pair), "to": "90s", **rates} for pair in RING]
    contacts.append({"between": ["a", "d"], "from": "100s", "to": "110s", **rates})
    scenario = {"members": list("abcdefg"), "contacts": contacts, "duration": "120s"}
    return Simulation(scenario | {"link": {"routing": rule}, "node": {"roster": "all"}})


def compare_links(found: Comparisons, owner: str, view, links: set[str], start: int) -> None:
    """Compare every reader of links with the links that work, given as pairs of names."""
    add: Callable[..., None] = lambda name, *values: found.add(owner or name, *values)  # noqa: E731
    graph = networkx.Graph([tuple(map(view.names.index, pair)) for pair in links])
    graph.add_nodes_from(range(7))
    add("view.graph", sorted(map(sorted, view.graph.edges)), sorted(map(sorted, graph.edges)))
    for site in range(7):
        add("view.neighbours", set(view.neighbours(site)), set(graph[site]))
    for a, b in (map(view.names.index, pair) for pair in RING):
        for ends, rate_bps in (((a, b), 2e9), ((b, a), 1e9)):
            contact = view.contact(*ends)
            seen = contact and (contact.begin <= start, contact.finish - start, contact.rate_bps)
            add("view.contact", seen, (True, 90 * SECOND, rate_bps) if b in graph[a] else None)
    add("view.contact", view.contact(0, 3).begin - start, 100 * SECOND)
    for avoid in ([], [6]):
        rest = graph.subgraph(set(graph) - set(avoid))
        for far, path in networkx.shortest_path(rest, 0).items():
            add("view.shortest_path", view.shortest_path(0, far, avoid), path)


def compare_failures(found: Comparisons) -> None:
    rule = spy()
    with ring(rule, rate_bps=2e9, back_rate_bps=1e9) as mesh:
        start = mesh._run.mesh.world.now
        steps = [
            (lambda: None, set()),
            (lambda: mesh.cut("c", "d"), {"cd"}),
            (lambda: mesh.mend("c", "d"), set()),
            (lambda: mesh.do("drain", nodes=["e"]), {"de", "ef"}),
            (lambda: mesh.kill("e"), {"de", "ef"}),
        ]
        for step, down in steps:
            step()
            mesh.run_for(15)
            rule.asked.clear()
            mesh.send("a", "b")
            mesh.run_for(0.1)
            view = next(view for view, _ in rule.asked if view.packet.is_test)
            compare_links(found, "", view, set(RING) - down, start)
            compare_links(found, "view.planned", view.planned, set(RING), start)


def compare_packets(found: Comparisons) -> None:
    rule = spy()
    with ring(rule) as mesh:
        mesh.run_for(3)
        mesh.skew("b", by="2s")
        mesh.run_for(10)
        for source, size_bytes, durable in (("a", 100, False), ("g", 700, True)):
            rule.asked.clear()
            rule.reports.clear()
            packet = mesh.send(source, "c", size_bytes, durable=durable)
            mesh.run_for(1)
            sent = mesh.packet(packet)
            asked = [each for each in rule.asked if each[0].packet.size_bytes == size_bytes]
            sites = [asked[0][0].names.index(name) for name in sent.path]
            found.add("view.packet", [here for _, here in asked], sites[:-1])
            found.add("view.packet", {view.packet for view, *_ in rule.reports}, {None})
            wire_bytes = sent.size_bytes + TAG_BYTES
            hop_ns = sent.latency_ns / len(asked)
            for hops, (view, _) in enumerate(asked):
                found.add("view.packet.source", view.packet.source, sites[0])
                found.add("view.packet.size_bytes", view.packet.size_bytes, sent.size_bytes)
                found.add("view.packet.priority", view.packet.priority, "interactive")
                found.add("view.packet.age_ns", view.packet.age_ns, hops * hop_ns, MILLISECOND)
                found.add("view.packet.hops", view.packet.hops, hops)
                found.add("view.packet.is_test", view.packet.is_test, not durable)
            reports = {here: hop for _, here, hop in rule.reports if hop.size_bytes == wire_bytes}
            for here, peer in pairwise(sites):
                found.add("hop.neighbour", reports[here].neighbour, peer)
                found.add("hop.size_bytes", reports[here].size_bytes, wire_bytes)
                found.add("hop.reply", reports[here].reply, bytes([peer, here, sites[-1]]))
                found.add("hop.destination", reports[here].destination, sites[-1])
                found.add("hop.took_ns", reports[here].took_ns, hop_ns, MILLISECOND)
        rule.asked.clear()
        mesh.submit("a", "c", shards=1, estimate_s=0.1, output_bytes=500_000)
        mesh.run_for(5)
        others = {view.packet.priority for view, _ in rule.asked if not view.packet.is_test}
        found.add("view.packet.priority", others - {"interactive"}, {"control", "bulk"})
        found.add("view.packet.is_test", any(view.packet.is_test for view, _ in rule.asked), False)


def compare_queue(found: Comparisons) -> None:
    rule = spy()
    with ring(rule, rate_bps=SLOW_BPS) as mesh:
        mesh.run_for(20)
        rule.asked.clear()
        rule.reports.clear()
        packets = [mesh.send("a", "b", 5000) for _ in range(12)]
        mesh.run_for(10)
        views = [view for view, _ in rule.asked if view.packet.is_test]
        reports = [hop for *_, hop in rule.reports if hop.size_bytes == 5000 + TAG_BYTES]
        for ahead, (packet, view, hop) in enumerate(zip(packets, views, reports, strict=True)):
            sent = mesh.packet(packet)
            found.add(
                "view.queued_bytes",
                (view.queued_bytes(1), view.queued_bytes(6)),
                ((5000 + TAG_BYTES) * ahead, 0),
            )
            found.add("hop.destination", hop.destination, 1)
            found.add("hop.took_ns", hop.took_ns, sent.latency_ns, 30 * MILLISECOND)
            # The window has room for a waiting packet when an earlier one is acknowledged.
            acknowledged = [0, *(each.took_ns + 10 * MILLISECOND for each in reports[:ahead])]
            release_ns = min(acknowledged, key=lambda ns: abs(ns - hop.queued_ns))
            found.add("hop.queued_ns", hop.queued_ns, release_ns, 30 * MILLISECOND)
            found.add("hop.queued_ns", hop.queued_ns <= sent.queued_ns, True)
        assert reports[-1].queued_ns > 0


def test_every_documented_attribute_varies_and_is_true() -> None:
    found = Comparisons()
    compare_link_policy(found, "D:1200:53:16/2/1", planes=2, terminals=4)
    compare_link_policy(found, "D:1400:70:8/1/0", planes=1, terminals=2)
    compare_geometry(found, ["London"])
    compare_geometry(found, ["Tokyo", "Lagos"])
    compare_failures(found)
    compare_packets(found)
    compare_queue(found)
    assert sorted(found.pairs) == sorted(documented())
    for name, pairs in found.pairs.items():
        for seen, true, within in pairs:
            assert seen == (true if within is None else pytest.approx(true, abs=within)), name
        assert len({repr(true) for _, true, _ in pairs}) > 1, f"{name} does not vary"
