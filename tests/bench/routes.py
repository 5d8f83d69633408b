"""Measures contact planning and route searches against SciPy, NetworkX and rustworkx."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import networkx
import numpy as np
import rustworkx
from scipy.sparse import csr_array
from scipy.sparse.csgraph import dijkstra

from meshd.orbits.contacts import ContactPlan, build_plan, policy_for
from meshd.orbits.kernels.graph import snapshot_at
from meshd.orbits.kernels.next_hops import all_next_hops
from meshd.orbits.sky import CITIES as CITIES_KNOWN
from meshd.orbits.sky import Sky, find_city, parse_time, sky_from_preset
from meshd.routing import earliest_arrival, snapshot_route, snapshot_tree
from meshd.routing.graph import graph_of
from protocols.types import MINUTE
from tests.bench.measure import Row, median_s

AT = parse_time("2026-01-01T12:00:00Z")
"""Time at which the plans start and the routes are computed."""

CITIES = ("London", "Sydney", "New York", "Tokyo", "Sao Paulo", "Johannesburg")
"""The ground stations that are added to each constellation."""


def rows() -> list[Row]:
    """Time contact plans and route searches for Iridium and Starlink's first shell."""
    results: list[Row] = []
    for name, minutes in (("iridium", 40), ("starlink-1", 5)):
        constellation = sky(name)
        policy = policy_for(constellation)
        plans: list[ContactPlan] = []

        def build() -> None:
            plans.append(build_plan(constellation, policy, AT, AT + minutes * MINUTE))  # noqa: B023

        took = median_s(build, runs_max=3, warm=False)
        results.append(Row(f"{name}: build a contact plan of {minutes} min", took))
        results += routes(name, plans[-1])
    return [*results, *step_of_hypatia()]


def step_of_hypatia() -> list[Row]:
    """Time what Hypatia computes in one step: the next hop of every node to 100 cities."""
    cities = [find_city(row[0]) for row in CITIES_KNOWN[:100]]
    constellation = sky_from_preset("starlink-1", cities)
    plan = build_plan(constellation, policy_for(constellation), AT, AT + MINUTE)
    graph = graph_of(plan)
    n = constellation.n_satellites
    assert graph is not None
    stations = np.arange(n, plan.n_sites, dtype=np.int32)
    a, b, light = edges(plan)
    matrix = csr_array((np.array(light), (a, b)), shape=(plan.n_sites,) * 2)
    ours = median_s(lambda: all_next_hops(snapshot_at(graph, AT), stations))
    theirs = median_s(lambda: dijkstra(matrix, False, stations, return_predecessors=True))
    label = "starlink-1: links and all next hops to 100 cities"
    return [Row(label, ours, "scipy, paths only", theirs)]


def sky(name: str) -> Sky:
    return sky_from_preset(name, [find_city(city) for city in CITIES])


def edges(plan: ContactPlan) -> tuple[list[int], list[int], list[float]]:
    """Return the two ends and the light time of every link that is open at `AT`."""
    rows = plan.open_rows(AT)
    a = plan.a[rows].tolist()
    b = plan.b[rows].tolist()
    return a, b, [float(plan.light_time_ns(x, y, AT)) for x, y in zip(a, b, strict=True)]


def routes(name: str, plan: ContactPlan) -> list[Row]:
    """Time searches from London, each with its baselines.

    The baselines search a snapshot of the links at `AT`, so they never wait for a later contact.
    """
    source = plan.index_of("London")
    a, b, light = edges(plan)
    n = plan.n_sites
    graph = networkx.Graph()
    graph.add_nodes_from(range(n))
    graph.add_weighted_edges_from(zip(a, b, light, strict=True))
    matrix = csr_array((np.array(light), (a, b)), shape=(n, n))
    rust = rustworkx.PyGraph()
    rust.add_nodes_from(range(n))
    rust.add_edges_from(list(zip(a, b, light, strict=True)))

    def from_the_plan() -> Any:
        a, b, light = edges(plan)
        return dijkstra(csr_array((np.array(light), (a, b)), shape=(n, n)), False, source)

    reached = int(np.isfinite(dijkstra(matrix, directed=False, indices=source)).sum())
    assert reached > 0.9 * n, f"{name}: too few sites are reachable ({reached} of {n})"
    baselines: dict[str, Callable[[], Any]] = {
        "scipy, building its graph": from_the_plan,
        "networkx dijkstra": lambda: networkx.single_source_dijkstra_path_length(graph, source),
        "scipy csgraph dijkstra": lambda: dijkstra(matrix, False, source),
        "rustworkx dijkstra": lambda: rustworkx.dijkstra_shortest_path_lengths(rust, source, float),
    }
    graph_now = graph_of(plan)
    assert graph_now is not None
    tree = median_s(lambda: snapshot_tree(graph_now, source, AT))
    label = f"{name} ({n:,} sites): shortest paths to all"
    trees = [Row(label, tree, baseline, median_s(run)) for baseline, run in baselines.items()]
    ours = median_s(lambda: earliest_arrival(plan, source, AT))
    label = f"{name} ({n:,} sites): earliest arrivals at all"
    rows = [Row(label, ours, baseline, median_s(run)) for baseline, run in baselines.items()]
    target = plan.index_of("Sydney")
    single = median_s(lambda: snapshot_route(plan, source, target, AT))
    pair = median_s(lambda: networkx.dijkstra_path_length(graph, source, target))
    return [
        *trees,
        *rows,
        Row(f"{name}: shortest path from London to Sydney", single, "networkx dijkstra", pair),
    ]
