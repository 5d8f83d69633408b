"""Bidirectional A* over the links of a lattice, which it computes as it reaches them.

Both directions use the average of the two great-circle potentials (Ikeda et al., 1994), so the
search is exact and stops as bidirectional Dijkstra does. Side 0 starts at the source, and side 1 at
the target.

A long search is limited by cache misses. A label therefore fills one cache line, and whenever the
queue opens a bucket, the memory that its satellites will need is prefetched.
"""

import math
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from meshd.orbits.kernels.prefetch import fetch
from meshd.orbits.lattice.kernels import kernel, part
from meshd.orbits.lattice.kernels.calendar_queue import (
    HEAPED,
    SIZE,
    Calendars,
    advance,
    clear,
    dequeue,
    enqueue,
)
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
    Place,
    Planar,
    Vector,
    dot,
    in_plane,
    inertial,
    locate,
    minus,
    node_direction,
    site_of,
)
from meshd.orbits.sky.timescale import FloatArray, IntArray

LABEL = np.dtype(
    [
        ("cost", np.float64, 2),
        *((name, np.float64) for name in ("potential", "along", "across")),
        ("parent", np.int32, 2),
        *((name, np.int32) for name in ("site", "shell", "plane", "slot")),
    ]
)
"""The record of a satellite that a search has reached.

`cost` is the cost from each side's start, and the label at which a side starts is its own `parent`.
`potential` is that of side 0, and the negative of side 1's. `along` and `across` are the position
in the orbital plane.
"""

UPCOMING = np.dtype(
    [("rank", np.int64), ("strand", np.int64), ("wire", np.int64, 2), ("peer", np.int64, 2)]
)
"""The record in which the stages of prefetching pass on what they know of a satellite's links."""

KEYS_PER_KM = 1e6
"""Number of integer queue keys in one km of cost."""

CACHED_LABELS = 8_192
"""Number of labels up to which a search fits in a core's cache, and does not prefetch."""

_WIDE = np.int64(0)
"""A zero whose addition widens a 32-bit integer, which `int` does not do in compiled code."""


class Memory(NamedTuple):
    """The working memory of a search. Only the part that a search uses is ever written."""

    marks: NDArray[np.int32]
    """Each site's `(index of its label + 1) << 2`, or 0. Bit `side` is set once it is settled."""
    labels: NDArray[np.void]
    used: IntArray
    """The number of labels in use, as an array of one element."""
    queues: Calendars
    """The priority queue of each side."""
    pairings: IntArray
    """The second at which a pairing was computed and the pairing, by [wire, end, strand]."""
    nodes: FloatArray
    """The second at which a `node_direction` was computed and its result, by [shell, plane]."""
    upcoming: NDArray[np.void]
    """One `UPCOMING` record for each satellite that is prefetched at once."""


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
def cached_state(
    tables: LatticeTables, memory: Memory, place: Place, point: Planar, t: float
) -> tuple[Vector, Vector]:
    """Return the `state` of a satellite at `point`, computing each plane's direction only once."""
    row = memory.nodes[place[0], place[1]]
    if row[0] != t:
        row[1], row[2] = node_direction(tables, place, t)
        row[0] = t
    return inertial(tables, place[0], (row[1], row[2]), point)


@part
def bound(query: Query, position: Vector, end: int) -> float:
    """Return a lower bound of the cost from a position to the source (`end` 0) or target (1)."""
    goal = query.directions[end]
    cosine = dot(position, (goal[0], goal[1], goal[2])) / math.sqrt(dot(position, position))
    return query.km_per_radian * math.acos(min(1.0, max(-1.0, cosine)))


@part
def new_label(
    memory: Memory, query: Query, site: int, place: Place, point: Planar, position: Vector
) -> int:
    index = int(memory.used[0])
    label = memory.labels[index]
    label["site"] = site
    memory.used[0] += 1
    memory.marks[site] = (index + 1) << 2
    label["shell"], label["plane"], label["slot"] = place
    label["along"], label["across"] = point
    label["potential"] = (bound(query, position, 1) - bound(query, position, 0)) / 2
    for side in range(2):
        label["cost"][side] = math.inf
    return index


@part
def find_label(memory: Memory, site: int) -> int:
    """Return the index of a site's label, or -1 if the search has not reached the site."""
    return int(((memory.marks[site] + _WIDE) >> 2) - 1)


@part
def is_settled(memory: Memory, side: int, site: int) -> bool:
    return bool(memory.marks[site] >> side & 1)


@part
def place_of(memory: Memory, index: int) -> Place:
    label = memory.labels[index]
    return label["shell"] + _WIDE, label["plane"] + _WIDE, label["slot"] + _WIDE


@part
def relax(memory: Memory, side: int, index: int, cost: float, parent: int) -> float:
    """Offer a label a new cost from one side, and return the cost of the best path through it."""
    label = memory.labels[index]
    if cost < label["cost"][side]:
        label["cost"][side] = cost
        label["parent"][side] = parent
        key = int((cost + (1 - 2 * side) * label["potential"]) * KEYS_PER_KM)
        enqueue(memory.queues, side, key, index)
    return float(label["cost"][0] + label["cost"][1])


@part
def cached_pairing(
    tables: LatticeTables, memory: Memory, wire: int, strand: int, end: int, second: int
) -> Pairing:
    """Return a strand's pairing, which is computed only once for all its satellites."""
    row = memory.pairings[wire, end, strand]
    if row[0] != second:
        row[1], row[2], row[3] = acquired_pairing(tables, wire, strand, end, float(second))
        row[0] = second
    return row[1], row[2], row[3]


@part
def prefetch(tables: LatticeTables, memory: Memory, side: int, second: int) -> None:
    """Prefetch what `expand` will read for the satellites that are next in a side's queue.

    Each address depends on an earlier read, so there are four stages: labels, pairings, the peers'
    marks, and the peers' labels. Within a stage, the cache misses of all satellites overlap.
    """
    heap = memory.queues.heaps[side]
    count = min(memory.queues.counts[side, HEAPED], len(memory.upcoming))
    for row in range(count):
        fetch(memory.labels, heap[row, 1])
    for row in range(count):
        links = memory.upcoming[row]
        place = place_of(memory, heap[row, 1])
        fetch(memory.marks, memory.labels[heap[row, 1]]["site"])
        fetch(memory.nodes[place[0], place[1]], 0)
        links["rank"], links["strand"], number = class_of(tables, place)
        for end in range(2):
            links["wire"][end] = tables.wire_of[place[0], number, end] if number >= 0 else -1
            if links["wire"][end] >= 0:
                fetch(memory.pairings[links["wire"][end], end, links["strand"]], 0)
    for row in range(count):
        links = memory.upcoming[row]
        for end in range(2):
            wire = links["wire"][end]
            links["peer"][end] = 0
            if wire < 0 or memory.pairings[wire, end, links["strand"], 0] != second:
                continue
            known = memory.pairings[wire, end, links["strand"]]
            other = class_peer(tables, wire, end, links["rank"], (known[1], known[2], known[3]))
            if other[0] >= 0:
                links["peer"][end] = site_of(tables, other)
                fetch(memory.marks, links["peer"][end])
                fetch(memory.nodes[other[0], other[1]], 0)
    for row in range(count):
        site = memory.labels[heap[row, 1]]["site"]
        for end in range(2):
            beside = min(max(site + 1 - 2 * end, 0), len(memory.marks) - 1)
            for peer in (beside, memory.upcoming[row]["peer"][end]):
                fetch(
                    memory.labels, find_label(memory, peer) * (not is_settled(memory, side, peer))
                )


@part
def expand(
    tables: LatticeTables, memory: Memory, query: Query, side: int, index: int
) -> tuple[float, int]:
    """Relax the links of a settled label. Returns the cheapest whole path seen, and its label."""
    t = float(query.second)
    label = memory.labels[index]
    place = place_of(memory, index)
    site = site_of(tables, place)
    here, velocity = cached_state(tables, memory, place, (label["along"], label["across"]), t)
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
        if is_settled(memory, side, peer) or is_avoided(query, site, peer):
            continue
        reached = find_label(memory, peer)
        if reached < 0:
            point = in_plane(tables, other, t)
        else:
            point = memory.labels[reached]["along"], memory.labels[reached]["across"]
        there, peer_velocity = cached_state(tables, memory, other, point, t)
        offset = minus(there, here)
        if wire >= 0 and not within_limits(tables, wire, offset, minus(peer_velocity, velocity)):
            continue
        if reached < 0:
            reached = new_label(memory, query, peer, other, point, there)
        cost = label["cost"][side] + math.sqrt(dot(offset, offset)) + query.hop_km
        whole = relax(memory, side, reached, cost, index)
        if whole < best:
            best = whole
            meeting = reached
    return best, meeting


@part
def restart(tables: LatticeTables, memory: Memory, query: Query) -> tuple[float, int]:
    """Forget the previous search and queue the starts. The result is as that of `expand`."""
    for index in range(memory.used[0]):
        memory.marks[memory.labels[index]["site"]] = 0
    memory.used[0] = 0
    for side in range(2):
        clear(memory.queues, side)
    t = float(query.second)
    best = math.inf
    meeting = -1
    for row in range(len(query.starts)):
        site = query.starts[row, 1]
        index = find_label(memory, site)
        if index < 0:
            place = locate(tables, site)
            point = in_plane(tables, place, t)
            position = cached_state(tables, memory, place, point, t)[0]
            index = new_label(memory, query, site, place, point, position)
        whole = relax(memory, query.starts[row, 0], index, query.start_costs[row], index)
        if whole < best:
            best = whole
            meeting = index
    return best, meeting


@kernel
def search(tables: LatticeTables, memory: Memory, query: Query) -> tuple[int, int]:
    """Find the cheapest path between the starts of the two sides.

    Returns:
        The label at which the two halves of the path meet, and the number of labels settled. The
        label is -1 if there is no path, or if `query.settled_max` labels did not suffice.
    """
    best, meeting = restart(tables, memory, query)
    queues = memory.queues
    settled = 0
    while queues.counts[0, SIZE] and queues.counts[1, SIZE]:
        for side in range(2):
            if advance(queues, side) and memory.used[0] > CACHED_LABELS:
                prefetch(tables, memory, side, query.second)
        if queues.heaps[0, 0, 0] + queues.heaps[1, 0, 0] >= best * KEYS_PER_KM:
            break
        side = int(queues.counts[1, SIZE] < queues.counts[0, SIZE])
        index = dequeue(queues, side)
        site = memory.labels[index]["site"]
        if is_settled(memory, side, site):
            continue
        if settled == query.settled_max:
            return -1, settled
        memory.marks[site] |= 1 << side
        settled += 1
        whole, index = expand(tables, memory, query, side, index)
        if whole < best:
            best = whole
            meeting = index
    return meeting, settled
