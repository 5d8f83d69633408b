"""A* search for the earliest arrival at one target, which visits few sites off the best path.

It finds the same path as the search to all sites in `earliest_arrival.py`, even in case of ties.
"""

from typing import NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.orbits.kernels import inner, kernel, part
from meshd.orbits.kernels.earliest_arrival import (
    ArrivalLabels,
    ArrivalQuery,
    Corrections,
    SearchStep,
    is_dead,
    light_over,
    sending_ns,
)
from meshd.orbits.kernels.graph import FAR, ContactMultigraph, IntArray
from meshd.orbits.kernels.heap import Heap, drop, push
from meshd.orbits.kernels.light_time import spot_at

BoolArray: TypeAlias = NDArray[np.bool_]

_SITE = np.int64(1 << 24)
"""Multiplier that packs an arrival time and a site index into one 64-bit heap tiebreaker.

It exceeds the number of sites in any plan. The remaining 39 bits hold up to 9 minutes in
nanoseconds, which is longer than the time span of a search.
"""


class Frontier(NamedTuple):
    """The open set of an A* search, together with its heuristic."""

    heap: Heap
    """The queued sites, ordered by their estimated arrival time at the target."""
    waiting: BoolArray
    """Whether each site still has to be expanded. Other entries in the heap are stale."""
    left: IntArray
    """The heuristic: a lower bound in ns on the time from each site to the target."""


@kernel
def a_star_search(
    graph: ContactMultigraph,
    corrections: Corrections,
    query: ArrivalQuery,
    left: IntArray,
    end: int,
) -> ArrivalLabels:
    """Find the earliest arrival at a query's target by A*, using contacts but no standing links.

    Among paths with the same arrival time and hop count, the winner is the one whose predecessor
    `arrival_search` would settle first.

    Args:
        left: A lower bound in ns on the time from each site to the target, of shape (sites,). It
            must be consistent: no hop may lower it by more than the hop takes.
        end: The instant at or after which arrivals are ignored.

    Returns:
        The labels of all sites. The target's arrival is `FAR` if it cannot be reached before `end`.
            The arrivals at sites off its path need not be the earliest.
    """
    sites = graph.station.size
    labels = ArrivalLabels(
        np.full(sites, FAR),
        np.zeros(sites, np.int32),
        np.full(sites, query.source, np.int32),
        np.empty(sites, np.int64),
        np.empty(sites, np.int32),
    )
    absent = corrections.absent
    if not (absent[query.source] or absent[query.target] or left[query.source] >= FAR):
        room = graph.peer.size + 1
        queue = Frontier(np.empty((room, 2), np.int64), np.zeros(sites, np.bool_), left)
        _search(graph, corrections, query, (queue, end), labels)
    return labels


@inner
def _search(
    graph: ContactMultigraph,
    corrections: Corrections,
    query: ArrivalQuery,
    bounds: tuple[Frontier, int],
    labels: ArrivalLabels,
) -> None:
    """Run the A* main loop to fill in `labels`. `bounds` is (queue, arrival deadline)."""
    (queue, end) = bounds
    source = query.source
    target = query.target
    labels.when[source] = query.start
    queue.waiting[source] = True
    size = push(queue.heap, 0, query.start + queue.left[source], source)
    best = end - 1
    while size > 0 and queue.heap[0, 0] <= best:
        site = queue.heap[0, 1] & (_SITE - 1)
        size = drop(queue.heap, size)
        if queue.waiting[site]:
            queue.waiting[site] = False
            if site != target:
                size = _take_contacts(graph, corrections, query, (site, best), queue, labels, size)
                best = min(labels.when[target], end - 1)


@part
def _take_contacts(
    graph: ContactMultigraph,
    corrections: Corrections,
    query: ArrivalQuery,
    at: tuple[int, int],
    queue: Frontier,
    labels: ArrivalLabels,
    size: int,
) -> int:
    """Relax a site's contacts, skipping those that cannot match the best arrival at the target.

    `at` is (site, best arrival so far), and `size` is the heap's size. Returns the new heap size.
    """
    (site, best) = at
    left = queue.left
    now = labels.when[site]
    hops = labels.hops[site] + 1
    station = graph.station
    when = labels.when
    absent = corrections.absent
    dead = corrections.dead
    spot = spot_at(graph.knots, site, now)
    for arc in range(graph.first[site], graph.first[site + 1]):
        peer = graph.peer[arc]
        depart = max(graph.begin[arc], now)
        sent = depart
        if query.size_bytes > 0:
            sent += sending_ns(query.size_bytes, graph.rate_bps[arc])
        if max(sent, depart + 1) > graph.finish[arc] or sent + left[peer] > best:
            continue
        if (station[peer] >= 0 and peer != query.target) or absent[peer] or sent >= when[peer]:
            continue
        arrive = sent + light_over(graph, arc, (site, peer), spot, depart)
        step = SearchStep(site, hops, depart, arrive, arc)
        if arrive > when[peer] or not _is_better(labels, peer, step):
            continue
        if dead.size and is_dead(dead, site, peer):
            continue
        again = arrive < when[peer] or hops < labels.hops[peer]
        when[peer] = arrive
        labels.hops[peer] = hops
        labels.before[peer] = site
        labels.depart[peer] = depart
        labels.arc[peer] = arc
        if again:
            queue.waiting[peer] = True
            rank = (arrive - query.start) * _SITE + peer
            size = push(queue.heap, size, arrive + left[peer], rank)
    return size


@inner
def _is_better(labels: ArrivalLabels, to: int, step: SearchStep) -> bool:
    """Return whether a hop that arrives no later than the label of site `to` should replace it.

    The earlier arrival wins, then fewer hops, then the predecessor with the lower (arrival, hops,
    index).
    """
    if step.arrive < labels.when[to] or step.hops != labels.hops[to]:
        return bool(step.arrive < labels.when[to] or step.hops < labels.hops[to])
    rival = labels.before[to]
    return (labels.when[step.state], labels.hops[step.state], step.state) < (
        labels.when[rival],
        labels.hops[rival],
        rival,
    )
