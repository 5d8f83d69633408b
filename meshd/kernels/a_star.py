"""The earliest arrival at one site by A*, which settles few sites beside the path.

Its answer is that of `earliest_arrival.py`, ties included.
"""

from __future__ import annotations

from typing import NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.kernels import inner, kernel, part
from meshd.kernels.earliest_arrival import (
    ArrivalLabels,
    ArrivalQuery,
    Corrections,
    SearchStep,
    is_dead,
    light_over,
    sending_ns,
)
from meshd.kernels.graph import FAR, ContactMultigraph, IntArray
from meshd.kernels.heap import Heap, drop, push
from meshd.kernels.light_time import spot_at

BoolArray: TypeAlias = NDArray[np.bool_]

_SITE = np.int64(1 << 24)
"""More sites than a plan has; and 2^39 ns, 9 minutes, are more than a tick."""


class Frontier(NamedTuple):
    """Open sites, and by site the least time that is left to the target."""

    heap: Heap
    waiting: BoolArray
    left: IntArray


@kernel
def a_star_search(
    graph: ContactMultigraph,
    corrections: Corrections,
    query: ArrivalQuery,
    left: IntArray,
    end: int,
) -> ArrivalLabels:
    """The earliest arrivals along the paths to the target of a query; no standing links.

    `left` is by site the least time that remains to the target: no step lowers it by more than the
    step takes. Of steps that arrive together in as few hops, the one from the site that a search to
    all sites settles first wins. Arrivals at `end` or later are ignored. The target's arrival is
    FAR if it is not reached before; those of other sites may not be the earliest.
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
    """Fill in the labels; `bounds` are the queue and the instant before which all must arrive."""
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
    """Steps to every neighbour on a path that can still be as early as the best.

    Returns the size of the queue.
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
    """Whether a step that is no later than the known one is better."""
    if step.arrive < labels.when[to] or step.hops != labels.hops[to]:
        return bool(step.arrive < labels.when[to] or step.hops < labels.hops[to])
    rival = labels.before[to]
    return (labels.when[step.state], labels.hops[step.state], step.state) < (
        labels.when[rival],
        labels.hops[rival],
        rival,
    )
