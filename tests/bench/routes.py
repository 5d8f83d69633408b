"""Measures contact planning and route searches against SciPy, NetworkX and rustworkx."""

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
from protocols.types import MINUTE, SECOND, SPEED_OF_LIGHT_KM_S
from tests.bench.measure import Row, compare, median_s

AT = parse_time("2026-01-01T12:00:00Z")
"""Time at which the plans start and the routes are computed."""

CALLS = 10
"""Number of searches that are timed together."""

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

        took = median_s(build, runs_max=3)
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
    matrix = matrix_of(plan)
    return compare(
        "starlink-1: links and all next hops to 100 cities",
        lambda: all_next_hops(snapshot_at(graph, AT), stations),
        {"scipy": lambda: dijkstra(matrix, indices=stations, return_predecessors=True)},
    )


def sky(name: str) -> Sky:
    return sky_from_preset(name, [find_city(city) for city in CITIES])


def matrix_of(plan: ContactPlan) -> Any:
    """Return the light times of the links that are open at `AT`, as SciPy searches them fastest.

    That is with 32-bit indices and both directions of each link. SciPy would otherwise convert or
    transpose the matrix in every search.
    """
    assert plan.trajectory is not None
    rows = plan.open_rows(AT)
    a = plan.a[rows].astype(np.int32)
    b = plan.b[rows].astype(np.int32)
    places = plan.trajectory.positions_km(AT)
    light_ns = np.linalg.norm(places[a] - places[b], axis=1) * (SECOND / SPEED_OF_LIGHT_KM_S)
    ends = np.concatenate([a, b]), np.concatenate([b, a])
    return csr_array((np.tile(light_ns, 2), ends), shape=(plan.n_sites,) * 2)


def routes(name: str, plan: ContactPlan) -> list[Row]:
    """Time searches from London, each with its baselines.

    The baselines search a snapshot of the links at `AT`, so they never wait for a later contact.
    """
    source = plan.index_of("London")
    target = plan.index_of("Sydney")
    matrix = matrix_of(plan)
    graph = networkx.from_scipy_sparse_array(matrix)
    rust = rustworkx.PyGraph()
    rust.add_nodes_from(range(plan.n_sites))
    rust.add_edges_from(list(graph.edges(data="weight")))
    lengths = dijkstra(matrix, indices=source)
    assert np.isfinite(lengths).mean() > 0.9, f"{name}: too few sites are reachable"
    limit = lengths[target] + 1
    contacts = graph_of(plan)
    assert contacts is not None
    to_all = {
        "scipy, building its graph": lambda: dijkstra(matrix_of(plan), indices=source),
        "scipy": lambda: dijkstra(matrix, indices=source),
        "rustworkx": lambda: rustworkx.dijkstra_shortest_path_lengths(rust, source, float),
        "networkx": lambda: networkx.single_source_dijkstra_path_length(graph, source),
    }
    to_one = {
        "scipy, with the length as limit": lambda: dijkstra(matrix, indices=source, limit=limit),
        "rustworkx, with a goal": lambda: rustworkx.dijkstra_shortest_path_lengths(
            rust, source, float, target
        ),
        "networkx, bidirectional": lambda: networkx.bidirectional_dijkstra(graph, source, target),
    }
    tree = f"{name} ({plan.n_sites:,} sites): shortest paths to all"
    pair = f"{name}: shortest path from London to Sydney"
    arrivals_s = median_s(lambda: earliest_arrival(plan, source, AT))
    return [
        *compare(tree, lambda: snapshot_tree(contacts, source, AT), to_all, CALLS),
        Row(f"{name}: earliest arrivals at all", arrivals_s),
        *compare(pair, lambda: snapshot_route(plan, source, target, AT), to_one, CALLS),
    ]
