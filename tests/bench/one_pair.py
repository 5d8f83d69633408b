"""Measures the search for one path among a million satellites, beside SciPy and rustworkx.

All searches get the same random pairs of satellites of `spacex-odc` at the same instant, take
turns, and must find paths of the same cost. The libraries search a graph that is built beforehand.
"""

import gc
import math
import sys
import time
from collections.abc import Callable, Sequence
from functools import partial
from itertools import pairwise
from statistics import median
from typing import Any, NamedTuple

import numpy as np
import rustworkx
from rich.console import Console
from rich.table import Table
from scipy.sparse.csgraph import dijkstra

from meshd.host.adapters.compiler import compile_lattice_kernels
from meshd.orbits.lattice import PathFinder
from tests.bench.measure import show as duration
from tests.orbits.lattice.whole_graph import START, WholeGraph, lattice_of

PAIRS = 60
"""Number of random pairs that each search gets."""

SLACK_KM = 1e-3
"""Difference up to which two costs count as equal, and by which SciPy's limit exceeds the cost."""


class Pair(NamedTuple):
    """Two satellites, and the cost of the cheapest path between them."""

    source: int
    target: int
    cost_km: float


class Search(NamedTuple):
    """One way to find the path of a pair."""

    label: str
    find: Callable[[Pair], Sequence[int]]
    graph_s: float | None = None
    """CPU time that it took to build the graph, if the search needs one."""


def show(console: Console, constellation: str = "spacex-odc") -> None:
    """Print the CPU time of each search, and that of building its graph."""
    compile_lattice_kernels(lambda line: None)
    finder = PathFinder(lattice_of(constellation, stations=()))
    graph, graph_s = _timed(partial(WholeGraph, finder.lattice, START))
    searches = [
        Search("meshd", lambda pair: finder.find(pair.source, pair.target, START).sites),
        *_scipy_searches(graph.edges, graph_s),
        *_rustworkx_searches(finder, graph.edges, graph_s),
    ]
    rng = np.random.default_rng(2)
    spent: list[list[float]] = [[] for _ in searches]
    gc.disable()  # A collection would scan the million objects of rustworkx's graph.
    try:
        for ends in rng.choice(finder.lattice.first_sites[-1], (PAIRS, 2), replace=False).tolist():
            pair = Pair(ends[0], ends[1], graph.cost_of(finder.find(ends[0], ends[1], START)))
            for search, times in zip(searches[::-1], spent[::-1], strict=True):
                path, cpu_s = _timed(partial(search.find, pair))
                cost_km = sum(graph.edges[link] for link in pairwise(path))
                assert abs(cost_km - pair.cost_km) < SLACK_KM, f"{search.label} differs on {pair}"
                times.append(cpu_s)
    finally:
        gc.enable()
    table = Table(f"search, {PAIRS} pairs", "median", "mean", "slowest", "its graph", box=None)
    for search, times in zip(searches, spent, strict=True):
        figures = median(times), sum(times) / PAIRS, max(times), search.graph_s
        table.add_row(search.label, *map(duration, figures))
    console.print(table)


def _timed[T](work: Callable[[], T]) -> tuple[T, float]:
    """Return the result of `work`, and its CPU time in seconds."""
    began = time.thread_time()
    result = work()
    return result, time.thread_time() - began


def _scipy_searches(edges: Any, graph_s: float) -> list[Search]:
    """Return SciPy's searches. It cannot stop at a target, only at a limit on the cost."""
    assert edges.indices.dtype == np.int32, "SciPy would convert the indices in every search"

    def find(pair: Pair, limit: float = np.inf) -> list[int]:
        _, before = dijkstra(edges, indices=pair.source, return_predecessors=True, limit=limit)
        path = [pair.target]
        while path[-1] != pair.source:
            path.append(before[path[-1]])
        return path[::-1]

    label = "SciPy, Dijkstra with the path's cost as `limit`"
    return [
        Search(label, lambda pair: find(pair, pair.cost_km + SLACK_KM), graph_s),
        Search("SciPy, Dijkstra to all satellites", find, graph_s),
    ]


def _rustworkx_searches(finder: PathFinder, edges: Any, graph_s: float) -> list[Search]:
    """Return rustworkx's A* search, which gets the lower bound that meshd's own search uses."""
    rust, copy_s = _timed(partial(_copy_to_rustworkx, edges))
    places = finder.lattice.sky.states(START)[0]
    directions = (places / np.linalg.norm(places, axis=1, keepdims=True)).tolist()
    km_per_radian = finder._km_per_radian

    def find(pair: Pair) -> Sequence[int]:
        goal = directions[pair.target]

        def bound_km(site: int) -> float:
            return km_per_radian * 2 * math.asin(math.dist(directions[site], goal) / 2)

        return rustworkx.astar_shortest_path(rust, pair.source, pair.target.__eq__, float, bound_km)

    return [Search("rustworkx, A* with meshd's lower bound", find, graph_s + copy_s)]


def _copy_to_rustworkx(matrix: Any) -> Any:
    edges = matrix.tocoo()
    rust = rustworkx.PyDiGraph()
    rust.add_nodes_from(range(edges.shape[0]))
    for first in range(0, edges.nnz, 100_000):
        some = (column[first : first + 100_000].tolist() for column in (*edges.coords, edges.data))
        rust.extend_from_weighted_edge_list(list(zip(*some, strict=True)))
    return rust


if __name__ == "__main__":
    show(Console(width=165), *sys.argv[1:])
