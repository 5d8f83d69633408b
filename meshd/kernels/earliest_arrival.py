"""Earliest arrival over contacts: from one vertex to all, waiting for contacts that are to come.

A state is a vertex, or vertices + n for the n-th ground station reached over a contact: from there
only standing links lead on, so it is kept apart from the same station reached otherwise. Open
states wait in a ring of buckets of 2^shift ns, and much later ones in a heap beside it. No step is
shorter than a bucket, or the search starts anew with narrower ones: so all states in the current
bucket are final, in any order. Every contact that leaves enough time is tried: of two of a pair a
later one can be the quicker, or the first to last long enough.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from meshd.kernels import inner, kernel, part
from meshd.kernels.graph import FAR, BoolArray, ContactMultigraph, IntArray, SiteArray
from meshd.kernels.heap import Heap, drop, push
from meshd.kernels.light_time import SitePosition, light_between, light_ns, place_within, spot_at
from meshd.kernels.prefetch import FAR_APART, fetch
from protocols.types import SECOND

NOBODY = -1
"""The target of a search to all."""

RING = 32
"""Buckets: a power of two. Few, so that they stay in the cache; long steps go to the heap."""

_NEAR = RING
_LATER = RING + 1
_FULL = RING + 2
_SHORT = RING + 3
_NOW = RING + 4
_PAIR = np.int64(1 << 32)


class ArrivalQuery(NamedTuple):
    """The source, the earliest departure, the size and the target of a search."""

    source: int
    start: int
    size_bytes: int
    target: int


class Corrections(NamedTuple):
    """What differs from the plan, by vertex: the sites of the graph, then others.

    `dead` are links, lower end * 2^32 + higher end, in order. Standing links are by vertex.
    """

    absent: BoolArray
    dead: IntArray
    first: IntArray
    peer: SiteArray
    delay_ns: IntArray


class ArrivalLabels(NamedTuple):
    """The earliest arrival of every state, FAR without any, and the last step there.

    `before` is the state that the step is from; the source's is itself. `arc` is the graph's, or
    -1 - the arc among the standing links.
    """

    when: IntArray
    hops: SiteArray
    before: SiteArray
    depart: IntArray
    arc: SiteArray


class BucketQueue(NamedTuple):
    """Open states, as entries of buckets and of the heap beside them.

    `filled` counts the entries of each bucket, then of the ring, then of the heap; after these it
    has whether there was no room, the length of a step that began and ended in one bucket, and the
    current bucket.
    """

    buckets: SiteArray
    filled: IntArray
    later: Heap
    shift: int


class SearchStep(NamedTuple):
    """One link from a state on, the last of `hops`."""

    state: int
    hops: int
    depart: int
    arrive: int
    arc: int


@kernel
def arrival_search(
    graph: ContactMultigraph, corrections: Corrections, query: ArrivalQuery
) -> ArrivalLabels:
    """The earliest arrivals of a query; with a target, of states reached no later than it.

    Ties go to fewer hops, then to the state before that is first by arrival, hops and vertex.
    Exact for steps of a nanosecond at least.
    """
    states = corrections.absent.size + graph.stations.size
    room = 64 + states // 8
    links = graph.peer.size + corrections.peer.size + 1
    labels = ArrivalLabels(
        np.empty(states, np.int64),
        np.empty(states, np.int32),
        np.empty(states, np.int32),
        np.empty(states, np.int64),
        np.empty(states, np.int32),
    )
    shift = graph.shift
    while True:
        labels.when[:] = FAR
        queue = BucketQueue(
            np.empty((RING, room), np.int32),
            np.zeros(RING + 5, np.int64),
            np.empty((links, 2), np.int64),
            shift,
        )
        if not corrections.absent[query.source]:
            _search(graph, corrections, query, queue, labels)
        if queue.filled[_SHORT] > 0:
            while 1 << shift > queue.filled[_SHORT]:
                shift -= 1
        elif queue.filled[_FULL] > 0:
            room *= 4
        else:
            break
    if query.target != NOBODY:
        _clear_unsettled(graph, corrections, query.target, labels)
    return labels


@inner
def _search(
    graph: ContactMultigraph,
    corrections: Corrections,
    query: ArrivalQuery,
    queue: BucketQueue,
    labels: ArrivalLabels,
) -> None:
    """Fill in the labels, unless the buckets turn out too small or too wide."""
    buckets = queue.buckets
    filled = queue.filled
    shift = queue.shift
    when = labels.when
    sites = graph.station.size
    current = _start(query, queue, labels)
    while _continues(filled) and current <= _last(graph, corrections, query, when) >> shift:
        if filled[_LATER] > 0:
            current = _recall(queue, when, current)
        filled[_NOW] = current
        place = current & (RING - 1)
        taken = 0
        while taken < filled[place]:
            state = buckets[place, taken]
            taken += 1
            if when[state] >> shift != current:
                continue
            if corrections.peer.size:
                _take_standing_links(graph, corrections, state, queue, labels)
            if sites > FAR_APART:
                last = filled[place] - 1
                soon = min(taken + 2, last)
                later = min(taken + 7, last)
                _prefetch(graph, labels, buckets[place, soon], buckets[place, later])
            if state < sites:
                _take_contacts(graph, corrections, query, state, queue, labels)
        filled[_NEAR] -= taken
        filled[place] = 0
        current += 1


@part
def _prefetch(graph: ContactMultigraph, labels: ArrivalLabels, soon: int, later: int) -> None:
    """Prefetch for the next states: the contacts of one, the neighbours of another."""
    first = graph.first
    peers = graph.peer
    sites = graph.station.size
    if later < sites:
        arc = first[later]
        fetch(peers, arc)
        fetch(graph.begin, arc)
        fetch(graph.finish, arc)
    if soon < sites:
        for arc in range(first[soon], min(first[soon + 1], first[soon] + 4)):
            fetch(labels.when, peers[arc])
            fetch(graph.station, peers[arc])
            fetch(graph.knots.table, peers[arc])


@part
def _take_contacts(
    graph: ContactMultigraph,
    corrections: Corrections,
    query: ArrivalQuery,
    state: int,
    queue: BucketQueue,
    labels: ArrivalLabels,
) -> None:
    """Steps over the contacts of a site."""
    peers = graph.peer
    begins = graph.begin
    when = labels.when
    absent = corrections.absent
    now = when[state]
    hops = labels.hops[state] + 1
    dead = corrections.dead
    spot = spot_at(graph.knots, state, now)
    for arc in range(graph.first[state], graph.first[state + 1]):
        peer = peers[arc]
        to = peer if graph.station[peer] < 0 else absent.size + graph.station[peer]
        known = when[to]
        begin = begins[arc]
        if known <= now or begin >= known:
            continue  # without reading more of the contact: most peers are settled
        depart = max(begin, now)
        sent = depart
        if query.size_bytes > 0:
            sent += sending_ns(query.size_bytes, graph.rate_bps[arc])
        if max(sent, depart + 1) > graph.finish[arc] or known <= sent or absent[peer]:
            continue
        arrive = sent + light_over(graph, arc, (state, peer), spot, depart)
        if arrive > known or (dead.size and is_dead(dead, state, peer)):
            continue
        step = SearchStep(state, hops, depart, arrive, arc)
        if arrive < known or _wins_tie(graph, absent.size, labels, to, step):
            _improve(labels, queue, to, step)


@inner
def _start(query: ArrivalQuery, queue: BucketQueue, labels: ArrivalLabels) -> int:
    labels.when[query.source] = query.start
    labels.hops[query.source] = 0
    labels.before[query.source] = query.source
    current = query.start >> queue.shift
    queue.filled[_NOW] = current
    _put(queue.buckets, queue.filled, query.source, current)
    return current


@part
def _put(buckets: SiteArray, filled: IntArray, state: int, bucket: int) -> None:
    """Add a state to a bucket of the ring."""
    place = bucket & (RING - 1)
    if filled[place] == buckets.shape[1]:
        filled[_FULL] = 1
        return
    buckets[place, filled[place]] = state
    filled[place] += 1
    filled[_NEAR] += 1


@inner
def _defer(queue: BucketQueue, state: int, arrive: int) -> None:
    """Add a state to the heap."""
    if queue.filled[_LATER] == queue.later.shape[0]:
        queue.filled[_FULL] = 1  # only where buckets are too wide, and states have several turns
        return
    queue.filled[_LATER] = push(queue.later, queue.filled[_LATER], arrive, state)


@inner
def _recall(queue: BucketQueue, when: IntArray, current: int) -> int:
    """Move states from the heap into the ring as far as it reaches; returns the next bucket."""
    later = queue.later
    filled = queue.filled
    shift = queue.shift
    if filled[_NEAR] == 0:
        current = later[0, 0] >> shift
    while filled[_LATER] > 0 and later[0, 0] >> shift < current + RING:
        arrive = later[0, 0]
        state = later[0, 1]
        filled[_LATER] = drop(later, filled[_LATER])
        if when[state] >> shift == arrive >> shift:
            _put(queue.buckets, filled, state, arrive >> shift)
    return current


@part
def _improve(labels: ArrivalLabels, queue: BucketQueue, to: int, step: SearchStep) -> None:
    """Label the end of a better step, and queue it if it is not queued there already."""
    known = labels.when[to]
    labels.when[to] = step.arrive
    labels.hops[to] = step.hops
    labels.before[to] = step.state
    labels.depart[to] = step.depart
    labels.arc[to] = step.arc
    shift = queue.shift
    bucket = step.arrive >> shift
    if bucket == queue.filled[_NOW] and shift > 0:
        queue.filled[_SHORT] = max(1, step.arrive - labels.when[step.state])
    if known >> shift == bucket:
        return  # it is in that bucket
    if bucket >= queue.filled[_NOW] + RING:
        _defer(queue, to, step.arrive)
    else:
        _put(queue.buckets, queue.filled, to, bucket)


@inner
def _wins_tie(
    graph: ContactMultigraph, vertices: int, labels: ArrivalLabels, to: int, step: SearchStep
) -> bool:
    """Whether a step is better than the known one, which arrives no later."""
    if step.arrive > labels.when[to] or step.hops > labels.hops[to]:
        return False
    rival = labels.before[to]
    return bool(step.hops < labels.hops[to]) or (
        (labels.when[step.state], labels.hops[step.state], _order(graph, vertices, step.state))
        < (labels.when[rival], labels.hops[rival], _order(graph, vertices, rival))
    )


@part
def _order(graph: ContactMultigraph, vertices: int, state: int) -> int:
    """States by vertex; of one vertex the state reached over a contact is second."""
    return int(2 * state if state < vertices else 2 * graph.stations[state - vertices] + 1)


@part
def _continues(filled: IntArray) -> bool:
    """Whether there are open states, and the buckets suffice."""
    return bool(filled[_NEAR] + filled[_LATER] > 0 and filled[_FULL] + filled[_SHORT] == 0)


@part
def _last(
    graph: ContactMultigraph, corrections: Corrections, query: ArrivalQuery, when: IntArray
) -> int:
    """The instant at which the search may end."""
    if query.target == NOBODY:
        return int(FAR)
    return arrival_at(graph, corrections, query.target, when)


@inner
def arrival_at(
    graph: ContactMultigraph, corrections: Corrections, vertex: int, when: IntArray
) -> int:
    """The earliest arrival at a vertex, in whichever state."""
    if vertex < graph.station.size and graph.station[vertex] >= 0:
        other = corrections.absent.size + graph.station[vertex]
        return int(min(when[vertex], when[other]))
    return int(when[vertex])


@inner
def _clear_unsettled(
    graph: ContactMultigraph, corrections: Corrections, target: int, labels: ArrivalLabels
) -> None:
    """Only states no later than the target are final: the others become FAR."""
    last = arrival_at(graph, corrections, target, labels.when)
    for state in range(labels.when.size):
        if labels.when[state] > last:
            labels.when[state] = FAR


@kernel
def first_hops(labels: ArrivalLabels, source: int) -> SiteArray:
    """For each state the first on the path to it; -1 out of reach and at the source."""
    entered = np.full(labels.when.size, -1, np.int32)
    for state in range(labels.when.size):
        if labels.when[state] == FAR or state == source:
            continue
        nearest = state
        while entered[nearest] < 0 and labels.before[nearest] != source:
            nearest = labels.before[nearest]
        entry = nearest if entered[nearest] < 0 else entered[nearest]
        here = state
        while entered[here] < 0 and here != source:
            entered[here] = entry
            here = labels.before[here]
    return entered


@inner
def is_dead(dead: IntArray, a: int, b: int) -> bool:
    """Whether the link of two vertices is reported down."""
    key = min(a, b) * _PAIR + max(a, b)
    place = np.searchsorted(dead, key)
    return bool(place < dead.size and dead[place] == key)


@part
def sending_ns(size_bytes: int, rate_bps: float) -> int:
    """How long a transfer occupies a contact, rounded up."""
    return int(np.ceil(size_bytes * 8 / rate_bps * SECOND))


@part
def light_over(
    graph: ContactMultigraph, arc: int, ends: tuple[int, int], spot: SitePosition, depart: int
) -> int:
    """Light time over an arc between two sites; `spot` has the first one's position."""
    if graph.fixed_ns.size:
        return int(graph.fixed_ns[arc])
    if spot.at != depart or spot.u < 0.0:
        return light_between(graph.knots, ends, depart)
    return light_ns(spot.place, place_within(graph.knots, ends[1], spot.u))


@inner
def _take_standing_links(
    graph: ContactMultigraph,
    corrections: Corrections,
    state: int,
    queue: BucketQueue,
    labels: ArrivalLabels,
) -> None:
    """Steps over the standing links of a state's vertex, which are always open."""
    vertices = corrections.absent.size
    now = labels.when[state]
    vertex = state if state < vertices else graph.stations[state - vertices]
    for arc in range(corrections.first[vertex], corrections.first[vertex + 1]):
        peer = corrections.peer[arc]
        arrive = now + corrections.delay_ns[arc]
        if corrections.absent[peer] or is_dead(corrections.dead, vertex, peer):
            continue
        step = SearchStep(state, labels.hops[state] + 1, now, arrive, -1 - arc)
        if arrive < labels.when[peer] or _wins_tie(graph, vertices, labels, peer, step):
            _improve(labels, queue, peer, step)
