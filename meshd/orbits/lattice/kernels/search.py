"""Bidirectional A* over the links of a lattice, which it computes as it reaches them.

Both directions use the average of the two great-circle potentials (Ikeda et al., 1994), so the
search is exact and stops as bidirectional Dijkstra does. Side 0 starts at the source, and side 1 at
the target.
"""

from __future__ import annotations

import math
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from meshd.orbits.kernels.heap import drop, push
from meshd.orbits.lattice.kernels import kernel, part
from meshd.orbits.lattice.kernels.links import (
    TERMINALS,
    Pairing,
    acquired_pairing,
    class_of,
    class_peer,
    ring_peer,
    within_limits,
)
from meshd.orbits.lattice.kernels.orbits import (
    LatticeTables,
    Vector,
    dot,
    locate,
    minus,
    site_of,
    state,
)
from meshd.orbits.sky.timescale import FloatArray, IntArray

LABEL = np.dtype(
    [
        ("cost", np.float64, 2),
        ("bound", np.float64, 2),
        ("parent", np.int32, 2),
        ("site", np.int32),
        ("done", np.uint8, 2),
    ],
    align=True,
)
"""The record of a satellite that a search has reached, with one value for each side.

`cost` is the cost from that side's start, and `bound` a lower bound of the cost to the other's.
The label at which a side starts is its own `parent`.
"""

KEYS_PER_KM = 1e6
"""Number of integer heap keys in one km of cost."""


class Memory(NamedTuple):
    """The working memory of a search. Only the part that a search uses is ever written."""

    label_of: NDArray[np.int32]
    """The index of each site's label, valid only if that label is in use and names the site."""
    labels: NDArray[np.void]
    forward: IntArray
    """The heap of side 0."""
    backward: IntArray
    """The heap of side 1."""
    counts: IntArray
    """The sizes of the two heaps, and the number of labels in use."""
    pairings: IntArray
    """The second at which a pairing was computed and the pairing, by [wire, end, strand]."""


class Query(NamedTuple):
    """The input of one search."""

    second: int
    directions: FloatArray
    """The unit vectors from the Earth's centre to the source and to the target, of shape (2, 3)."""
    starts: IntArray
    """Rows of (side, satellite) at which the search starts."""
    start_costs: FloatArray
    avoided: IntArray
    """The links to avoid as `low << 32 | high`, and the sites as `site << 32 | site`, sorted."""
    alive: NDArray[np.uint8]
    """One bit for each satellite, least significant first, or an empty array if all are alive."""
    hop_km: float
    km_per_radian: float
    """A lower bound of the cost of any link for the angle that it spans at the Earth's centre."""
    settled_max: int


@part
def contains(keys: IntArray, key: int) -> bool:
    low = 0
    high = len(keys)
    while low < high:
        middle = (low + high) >> 1
        if keys[middle] < key:
            low = middle + 1
        else:
            high = middle
    return low < len(keys) and keys[low] == key


@part
def is_avoided(query: Query, site: int, peer: int) -> bool:
    """Return whether a search must not go from one satellite to another."""
    if len(query.alive) and not query.alive[peer >> 3] >> (peer & 7) & 1:
        return True
    link = min(site, peer) << 32 | max(site, peer)
    return contains(query.avoided, link) or contains(query.avoided, peer << 32 | peer)


@part
def find_label(memory: Memory, site: int) -> int:
    """Return the index of a site's label, or -1 if the search has not reached the site."""
    index = int(memory.label_of[site])
    return index if index < memory.counts[2] and memory.labels[index]["site"] == site else -1


@part
def new_label(memory: Memory, query: Query, site: int, position: Vector) -> int:
    index = int(memory.counts[2])
    memory.counts[2] += 1
    memory.label_of[site] = index
    label = memory.labels[index]
    label["site"] = site
    radius = math.sqrt(dot(position, position))
    for side in range(2):
        goal = query.directions[1 - side]
        cosine = dot(position, (goal[0], goal[1], goal[2])) / radius
        label["bound"][side] = query.km_per_radian * math.acos(min(1.0, max(-1.0, cosine)))
        label["cost"][side] = math.inf
        label["done"][side] = 0
    return index


@part
def relax(memory: Memory, side: int, index: int, cost: float, parent: int) -> float:
    """Offer a label a new cost from one side, and return the cost of the best path through it."""
    label = memory.labels[index]
    if cost < label["cost"][side]:
        label["cost"][side] = cost
        label["parent"][side] = parent
        potential = (label["bound"][side] - label["bound"][1 - side]) / 2
        heap = memory.backward if side else memory.forward
        key = int((cost + potential) * KEYS_PER_KM)
        memory.counts[side] = push(heap, memory.counts[side], key, index)
    return float(label["cost"][0] + label["cost"][1])


@part
def cached_pairing(
    tables: LatticeTables, memory: Memory, wire: int, strand: int, end: int, second: int
) -> Pairing:
    """Return a strand's pairing, which is computed only once for all its satellites."""
    row = memory.pairings[wire, end, strand]
    if row[0] != second:
        row[0] = second
        row[1], row[2], row[3] = acquired_pairing(tables, wire, strand, end, float(second))
    return row[1], row[2], row[3]


@part
def expand(
    tables: LatticeTables, memory: Memory, query: Query, side: int, index: int
) -> tuple[float, int]:
    """Relax the links of a settled label. Returns the cheapest whole path seen, and its label."""
    t = float(query.second)
    site = int(memory.labels[index]["site"])
    place = locate(tables, site)
    here, velocity = state(tables, place, t)
    rank, strand, number = class_of(tables, place)
    best = math.inf
    meeting = -1
    for terminal in range(0 if tables.shells[place[0]]["has_ring"] else 2, TERMINALS):
        end = terminal & 1
        wire = tables.wire_of[place[0], number, end] if terminal >= 2 and number >= 0 else -1
        if terminal < 2:
            other = ring_peer(tables, place, end)
        elif wire >= 0:
            pairing = cached_pairing(tables, memory, wire, strand, end, query.second)
            other = class_peer(tables, wire, end, rank, pairing)
        else:
            continue
        if other[0] < 0:
            continue
        peer = site_of(tables, other)
        reached = find_label(memory, peer)
        if (reached >= 0 and memory.labels[reached]["done"][side]) or is_avoided(query, site, peer):
            continue
        there, peer_velocity = state(tables, other, t)
        offset = minus(there, here)
        if wire >= 0 and not within_limits(tables, wire, offset, minus(peer_velocity, velocity)):
            continue
        if reached < 0:
            reached = new_label(memory, query, peer, there)
        cost = memory.labels[index]["cost"][side] + math.sqrt(dot(offset, offset)) + query.hop_km
        whole = relax(memory, side, reached, cost, index)
        if whole < best:
            best = whole
            meeting = reached
    return best, meeting


@kernel
def search(tables: LatticeTables, memory: Memory, query: Query) -> tuple[int, int]:
    """Find the cheapest path between the starts of the two sides.

    Returns:
        The label at which the two halves of the path meet, and the number of labels settled. The
        label is -1 if there is no path, or if `query.settled_max` labels did not suffice.
    """
    for counter in range(3):
        memory.counts[counter] = 0
    best = math.inf
    meeting = -1
    for row in range(len(query.starts)):
        site = query.starts[row, 1]
        index = find_label(memory, site)
        if index < 0:
            position = state(tables, locate(tables, site), float(query.second))[0]
            index = new_label(memory, query, site, position)
        whole = relax(memory, query.starts[row, 0], index, query.start_costs[row], index)
        if whole < best:
            best = whole
            meeting = index
    settled = 0
    while memory.counts[0] and memory.counts[1]:
        if memory.forward[0, 0] + memory.backward[0, 0] >= best * KEYS_PER_KM:
            break
        side = int(memory.counts[1] < memory.counts[0])
        heap = memory.backward if side else memory.forward
        index = heap[0, 1]
        memory.counts[side] = drop(heap, memory.counts[side])
        label = memory.labels[index]
        if label["done"][side]:
            continue
        if settled == query.settled_max:
            return -1, settled
        label["done"][side] = 1
        settled += 1
        whole, index = expand(tables, memory, query, side, index)
        if whole < best:
            best = whole
            meeting = index
    return meeting, settled
