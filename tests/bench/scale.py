"""Measures single-source route searches on +Grid shells of up to a million satellites.

The graph is built directly as arrays, with one permanently open contact per link. `python -m
tests.bench.scale NODES` measures one size in this process and prints JSON.
"""

import json
import sys
from collections.abc import Callable
from typing import Any

import numpy as np
import rustworkx
from numba import njit
from rich.console import Console
from rich.table import Table
from scipy.sparse import csr_array
from scipy.sparse.csgraph import dijkstra

from meshd.orbits.contacts.policies.plus_grid import grid_pairs
from meshd.orbits.kernels.earliest_arrival import NOBODY, ArrivalQuery, arrival_search
from meshd.orbits.kernels.graph import FAR, ContactMultigraph, Snapshot, arcs_by_site, snapshot_at
from meshd.orbits.kernels.light_time import TrajectoryKnots, cubics_from
from meshd.orbits.kernels.shortest_path import bucket_search
from meshd.orbits.sky import WALKER_EPOCH
from meshd.orbits.sky.presets import shells_of
from meshd.orbits.sky.secular import CircularJ2
from meshd.routing.graph import NO_GRAPH, shift_of
from meshd.routing.overlay import EMPTY
from protocols.types import HOUR, SECOND
from tests.bench.measure import in_a_process, median_s, memory_peak_mb, show

SHELLS = {
    10_000: "D:550:53:10000/100/50",
    100_000: "D:550:53:100000/400/200",
    1_000_000: "D:550:53:1000000/1000/500",
}
"""The constellation code of each measured shell, keyed by its number of satellites."""

NETWORKX_MAX = 10_000
"""Largest number of satellites for which NetworkX is measured."""

RUSTWORKX_MAX = 100_000
"""Largest number of satellites for which rustworkx is measured."""

STEP_NS = 30 * SECOND
"""Time between the two sampled positions of each satellite's trajectory."""


def graph_of_size(nodes: int) -> ContactMultigraph:
    """Build the +Grid graph of the shell with `nodes` satellites, with links open for an hour."""
    shell = shells_of(SHELLS[nodes])
    pairs = grid_pairs(shell)
    a = pairs.a.astype(np.int32)
    b = pairs.b.astype(np.int32)
    first, peer, row = arcs_by_site(a, b, nodes)
    instants = WALKER_EPOCH + np.arange(2) * STEP_NS
    states = CircularJ2.of(shell).states(instants)
    knots = TrajectoryKnots(WALKER_EPOCH, STEP_NS, *states, WALKER_EPOCH, np.empty((0, 12)))
    graph = NO_GRAPH._replace(
        first=first,
        peer=peer,
        begin=np.full(peer.size, WALKER_EPOCH),
        finish=np.full(peer.size, WALKER_EPOCH + HOUR),
        rate_bps=np.full(peer.size, 100e9),
        row=row,
        ground=np.zeros(nodes, np.bool_),
        station=np.full(nodes, -1, np.int32),
        knots=knots._replace(table=cubics_from(knots, WALKER_EPOCH)),
    )
    return graph._replace(shift=shift_of(graph, WALKER_EPOCH))


@njit
def _read(peers: Any, lengths: Any, labels: Any) -> float:
    total = 0.0
    for site in range(labels.size):
        for arc in range(4):
            total += peers[site, arc] + lengths[site, arc]
        total += labels[site]
    return total


def floor_of(nodes: int) -> Callable[[int], float]:
    """Return a function that reads every link and label once: a lower bound for any search."""
    arrays = np.ones((nodes, 4), np.int32), np.ones((nodes, 4)), np.ones(nodes)
    assert _read(*arrays) == 9 * nodes
    return lambda _: _read(*arrays)


def matrix_of(snapshot: Snapshot) -> Any:
    nodes = snapshot.first.size - 1
    first = snapshot.first.astype(np.int32)  # SciPy would convert wider indices in every search.
    return csr_array((snapshot.length_ns.astype(float), snapshot.peer, first), (nodes,) * 2)


def rust_of(snapshot: Snapshot) -> rustworkx.PyGraph[int, float]:
    nodes = snapshot.first.size - 1
    graph: rustworkx.PyGraph[int, float] = rustworkx.PyGraph()
    graph.add_nodes_from(range(nodes))
    site = np.repeat(np.arange(nodes), np.diff(snapshot.first))
    once = site < snapshot.peer
    columns = (site[once], snapshot.peer[once], snapshot.length_ns[once].astype(float))
    graph.add_edges_from(list(zip(*(column.tolist() for column in columns), strict=True)))
    return graph


def searches(nodes: int) -> dict[str, Callable[[int], Any]]:
    """Return the searches to time, as functions of the source node.

    Raises:
        AssertionError: If meshd's path lengths differ from SciPy's, or a satellite is unreachable.
    """
    graph = graph_of_size(nodes)
    snapshot = snapshot_at(graph, WALKER_EPOCH)
    matrix = matrix_of(snapshot)
    corrections = EMPTY.columns(nodes)
    functions: dict[str, Callable[[int], Any]] = {
        "floor": floor_of(nodes),
        "tree": lambda source: bucket_search(snapshot, source),
        "links": lambda source: snapshot_at(graph, WALKER_EPOCH + source),
        "arrivals": lambda source: arrival_search(
            graph, corrections, ArrivalQuery(source, WALKER_EPOCH, 0, NOBODY)
        ),
        "scipy": lambda source: dijkstra(matrix, indices=source, return_predecessors=True),
    }
    expected = dijkstra(matrix, indices=7)
    assert (bucket_search(snapshot, 7).length == expected).all()
    assert functions["arrivals"](7).when.max() < FAR
    if nodes <= RUSTWORKX_MAX:
        rust = rust_of(snapshot)
        functions["rustworkx"] = lambda source: rustworkx.dijkstra_shortest_path_lengths(
            rust, source, float
        )
    if nodes <= NETWORKX_MAX:
        import networkx

        graph_x = networkx.from_scipy_sparse_array(matrix)
        functions["networkx"] = lambda source: networkx.single_source_dijkstra_path_length(
            graph_x, source
        )
    return functions


def measure(nodes: int) -> dict[str, float]:
    """Return the median seconds of each search over many sources, from the better of two rounds."""
    functions = searches(nodes)
    spent: dict[str, list[float]] = {name: [] for name in functions}
    for turn in range(2):
        for name, search in functions.items():
            sources = iter(range(7_919 * turn, 1 << 62, 7_919))
            spent[name].append(median_s(lambda: search(next(sources) % nodes)))  # noqa: B023
    return {name: min(times) for name, times in spent.items()}


def show_scale(console: Console) -> None:
    """Measure each size in its own process, and print the times and speedups as a table."""
    libraries = ("scipy", "rustworkx", "networkx")
    table = Table("satellites: task", box=None)
    for title in ("meshd", "time / floor", *libraries):
        table.add_column(title, justify="right", no_wrap=True)
    for nodes in SHELLS:
        took = in_a_process("scale", nodes)
        for name, label in (
            ("tree", "shortest paths on a prebuilt graph"),
            ("links", "build the graph of an instant"),
            ("arrivals", "earliest arrivals over contacts"),
        ):
            speedups = [
                f"{took[peer] / took[name]:.1f} x" if peer in took and name != "links" else ""
                for peer in libraries
            ]
            over_floor = f"{took[name] / took['floor']:.1f}"
            table.add_row(f"{nodes:,}: {label}", show(took[name]), over_floor, *speedups)
    console.print(table)


if __name__ == "__main__":
    size = int(sys.argv[1])
    sys.stdout.write(json.dumps({**measure(size), "memory_mb": memory_peak_mb()}))
