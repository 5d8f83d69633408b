"""Enumeration of all paths between two sites within a cost bound (Byers and Waterman, 1984).

`costs_to` first computes the minimum cost from every site to the target. `near_shortest_paths` then
runs a depth-first search, and uses those costs to prune every hop from which the target cannot be
reached within the bound. Each path is written to one row of an array that the caller provides, so
its shape limits both the number of paths and their length, including the terminating -1.
"""

from typing import NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.orbits.kernels import kernel
from meshd.orbits.kernels.heap import drop, push

FloatArray: TypeAlias = NDArray[np.float64]
IntArray: TypeAlias = NDArray[np.int64]

TOO_MANY = -1
"""The result of `near_shortest_paths` if the paths are too many or too long for its output."""


class Arcs(NamedTuple):
    """An undirected graph as adjacency lists in compressed sparse row (CSR) form.

    Each link appears once from each end. The arcs of site s have the indices `first[s]` to `first[s
    + 1] - 1`. `peer` is the site at the other end of an arc, and `link` is its link's index.
    """

    first: IntArray
    peer: IntArray
    link: IntArray


@kernel
def costs_to(arcs: Arcs, cost: FloatArray, target: int, limit: float) -> FloatArray:
    """Return the minimum path cost from each site to `target`, by Dijkstra's algorithm.

    `cost` holds one positive cost per link, which applies in both directions. Sites whose minimum
    cost exceeds `limit` get infinity.
    """
    left = np.full(arcs.first.size - 1, np.inf)
    bits = left.view(np.int64)  # positive floats sort in the same order as their bit patterns
    heap = np.empty((arcs.peer.size + 1, 2), np.int64)
    left[target] = 0.0
    size = push(heap, 0, bits[target], target)
    while size > 0:
        when = heap[0, 0]
        site = heap[0, 1]
        size = drop(heap, size)
        if when != bits[site]:
            continue  # stale entry: a cheaper path to this site was found later
        for arc in range(arcs.first[site], arcs.first[site + 1]):
            over = left[site] + cost[arcs.link[arc]]
            peer = arcs.peer[arc]
            if over < left[peer] and over <= limit:
                left[peer] = over
                size = push(heap, size, bits[peer], peer)
    return left


@kernel
def near_shortest_paths(
    arcs: Arcs,
    cost: FloatArray,
    left: FloatArray,
    ends: tuple[int, int],
    bound: float,
    paths: IntArray,
) -> int:
    """Find all loop-free paths between the two sites `ends` whose cost is at most `bound`.

    `cost` is per link, and `left` comes from `costs_to`. Each path fills a row of `paths` with link
    indices followed by -1. Returns the number of paths, or `TOO_MANY` if they do not fit.
    """
    source, target = ends
    count = 0
    depth = 0
    columns = paths.shape[1]
    site = np.empty(columns + 1, np.int64)
    arc = np.empty(columns + 1, np.int64)
    spent = np.zeros(columns + 1)
    taken = np.zeros(left.size, np.bool_)
    site[0] = source
    arc[0] = arcs.first[source]
    taken[source] = True
    while depth >= 0:
        here = site[depth]
        if here == target or arc[depth] == arcs.first[here + 1]:
            if here == target:
                if count == paths.shape[0]:
                    return TOO_MANY
                for step in range(depth):
                    paths[count, step] = arcs.link[arc[step] - 1]
                paths[count, depth] = -1
                count += 1
            taken[here] = False
            depth -= 1
            continue
        step = arc[depth]
        arc[depth] = step + 1
        peer = arcs.peer[step]
        total = spent[depth] + cost[arcs.link[step]]
        if not taken[peer] and total + left[peer] <= bound:
            depth += 1
            if depth == columns:
                return TOO_MANY
            site[depth] = peer
            arc[depth] = arcs.first[peer]
            spent[depth] = total
            taken[peer] = True
    return count
