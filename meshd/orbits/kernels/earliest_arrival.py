"""Earliest-arrival search from one source to all vertices, as in contact graph routing.

This is a time-dependent Dijkstra search, in which a packet may wait for a future contact. Every
contact with enough time left is tried, because a later contact of the same pair can be faster, or
can be the first that lasts long enough for the transfer.

The search runs over states. Each vertex is a state, and the n-th ground station has a second state,
numbered `vertices + n`, for when it is reached over a contact. That state is separate because only
standing links (permanent links outside the plan) may leave it.

The priority queue is a circular bucket queue (Dial's algorithm) with buckets 2^shift ns wide, plus
a heap for states beyond the last bucket. If a hop turns out to be shorter than a bucket, the search
restarts with narrower buckets. All states in the current bucket are therefore final and can be
expanded in any order.
"""

from typing import NamedTuple

import numpy as np

from meshd.orbits.kernels import inner, kernel, part
from meshd.orbits.kernels.graph import FAR, BoolArray, ContactMultigraph, IntArray, SiteArray
from meshd.orbits.kernels.heap import Heap, drop, push
from meshd.orbits.kernels.light_time import (
    SitePosition,
    light_between,
    light_ns,
    place_within,
    spot_at,
)
from meshd.orbits.kernels.prefetch import FAR_APART, fetch
from protocols.types import SECOND

NOBODY = -1
"""The `ArrivalQuery.target` that requests a search to all vertices."""

RING = 32
"""Number of buckets in the circular queue of the earliest-arrival search. Must be a power of two.

It is small so that the buckets stay in the CPU cache. Later arrivals go to an overflow heap.
"""

_NEAR = RING
"""Index in `BucketQueue.filled` of the total number of entries in all buckets."""

_LATER = RING + 1
"""Index in `BucketQueue.filled` of the number of entries in the overflow heap."""

_FULL = RING + 2
"""Index in `BucketQueue.filled` of the flag that a bucket or the heap ran out of space."""

_SHORT = RING + 3
"""Index in `BucketQueue.filled` of the duration of a hop that stayed within one bucket, or 0."""

_NOW = RING + 4
"""Index in `BucketQueue.filled` of the number of the current bucket (its time >> shift)."""

_PAIR = np.int64(1 << 32)
"""Multiplier that packs a link's two vertices into one key: `lower * _PAIR + higher`."""


class ArrivalQuery(NamedTuple):
    """The parameters of an earliest-arrival search."""

    source: int
    start: int
    """The earliest departure time from the source, in ns."""
    size_bytes: int
    """Size of the data, which must fit into each contact. 0 ignores transmission time."""
    target: int
    """The destination vertex, or `NOBODY` to search to all vertices."""


class Corrections(NamedTuple):
    """The known differences between the actual network and the contact plan, as arrays.

    Vertices are the sites of the plan, followed by any nodes outside it. `first`, `peer` and
    `delay_ns` hold the standing links (permanent links outside the plan) in compressed sparse row
    form: those of vertex v are at `first[v]:first[v + 1]`.
    """

    absent: BoolArray
    """Whether each vertex is unavailable and must not be routed through or to."""
    dead: IntArray
    """The links that are down, as sorted keys `lower vertex * 2^32 + higher vertex`."""
    first: IntArray
    peer: SiteArray
    delay_ns: IntArray


class ArrivalLabels(NamedTuple):
    """The result of an earliest-arrival search: each state's arrival time and last hop.

    A state is a vertex, or the extra entry that a ground station has for arrivals over a contact.
    """

    when: IntArray
    """The earliest arrival time in ns, or `FAR` if the state was not reached."""
    hops: SiteArray
    """The number of hops from the source."""
    before: SiteArray
    """The previous state on the path. The source is its own predecessor."""
    depart: IntArray
    """The departure time of the last hop, in ns."""
    arc: SiteArray
    """The last hop's arc index in the graph, or `-1 - i` if it uses the standing link i."""


class BucketQueue(NamedTuple):
    """The priority queue of the earliest-arrival search: circular buckets and an overflow heap."""

    buckets: SiteArray
    """The queued states, in an array of shape (`RING`, capacity of a bucket)."""
    filled: IntArray
    """The entry count of each bucket, followed by the five counters and flags `_NEAR` to `_NOW`."""
    later: Heap
    """The heap of states whose arrival lies beyond the last bucket."""
    shift: int
    """The base-2 logarithm of the bucket width in ns."""


class SearchStep(NamedTuple):
    """A candidate hop that leaves `state` over the link `arc`, with its times in ns.

    `hops` is the length of the path including this hop.
    """

    state: int
    hops: int
    depart: int
    arrive: int
    arc: int


@kernel
def arrival_search(
    graph: ContactMultigraph, corrections: Corrections, query: ArrivalQuery
) -> ArrivalLabels:
    """Compute the earliest arrival at every state by a time-dependent Dijkstra search.

    If the query has a target, states that are reached later than the target are left at `FAR`. Ties
    go to fewer hops, then to the predecessor with the lowest (arrival, hops, vertex). The result is
    exact provided that every hop takes at least 1 ns.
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
    """Run the search loop to fill in `labels`, aborting if buckets overflow or are too wide."""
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
    """Prefetch the neighbours of the queued state `soon` and the contacts of the state `later`."""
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
    """Relax all contacts that leave a site, queueing each neighbour whose label improves."""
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
        if begin > now and begin > _last(graph, corrections, query, when):
            break  # arcs are sorted by their start, so the rest begin after the target is reached
        if known <= now or begin >= known:
            continue  # most peers are settled, so avoid loading the rest of the contact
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
    """Label and queue the source, and return the number of its bucket."""
    labels.when[query.source] = query.start
    labels.hops[query.source] = 0
    labels.before[query.source] = query.source
    current = query.start >> queue.shift
    queue.filled[_NOW] = current
    _put(queue.buckets, queue.filled, query.source, current)
    return current


@part
def _put(buckets: SiteArray, filled: IntArray, state: int, bucket: int) -> None:
    """Add a state to a bucket of the circular queue, or set the `_FULL` flag if it has no space."""
    place = bucket & (RING - 1)
    if filled[place] == buckets.shape[1]:
        filled[_FULL] = 1
        return
    buckets[place, filled[place]] = state
    filled[place] += 1
    filled[_NEAR] += 1


@inner
def _defer(queue: BucketQueue, state: int, arrive: int) -> None:
    """Add a state to the overflow heap, or set the `_FULL` flag if it has no space."""
    if queue.filled[_LATER] == queue.later.shape[0]:
        queue.filled[_FULL] = 1  # only if buckets are too wide, so states are expanded repeatedly
        return
    queue.filled[_LATER] = push(queue.later, queue.filled[_LATER], arrive, state)


@inner
def _recall(queue: BucketQueue, when: IntArray, current: int) -> int:
    """Move states from the overflow heap into the buckets that now cover their arrival times.

    Returns the bucket to process next, which skips ahead if all buckets were empty.
    """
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
    """Record a better hop to state `to`, and queue the state unless it is in the right bucket."""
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
        return  # the state is already queued in that bucket
    if bucket >= queue.filled[_NOW] + RING:
        _defer(queue, to, step.arrive)
    else:
        _put(queue.buckets, queue.filled, to, bucket)


@inner
def _wins_tie(
    graph: ContactMultigraph, vertices: int, labels: ArrivalLabels, to: int, step: SearchStep
) -> bool:
    """Return whether a hop that arrives no earlier than the label of state `to` should replace it.

    At equal arrival times, fewer hops win, then the predecessor with the lower (arrival, hops,
    vertex).
    """
    if step.arrive > labels.when[to] or step.hops > labels.hops[to]:
        return False
    rival = labels.before[to]
    return bool(step.hops < labels.hops[to]) or (
        (labels.when[step.state], labels.hops[step.state], _order(graph, vertices, step.state))
        < (labels.when[rival], labels.hops[rival], _order(graph, vertices, rival))
    )


@part
def _order(graph: ContactMultigraph, vertices: int, state: int) -> int:
    """Return a state's rank for breaking ties, which follows the order of the vertices.

    Of a ground station's two states, the one for arrivals over a contact comes second.
    """
    return int(2 * state if state < vertices else 2 * graph.stations[state - vertices] + 1)


@part
def _continues(filled: IntArray) -> bool:
    """Return whether states are still queued and the search has not been flagged for a restart."""
    return bool(filled[_NEAR] + filled[_LATER] > 0 and filled[_FULL] + filled[_SHORT] == 0)


@part
def _last(
    graph: ContactMultigraph, corrections: Corrections, query: ArrivalQuery, when: IntArray
) -> int:
    """Return the instant after which the search can stop: the target's arrival so far, or `FAR`."""
    if query.target == NOBODY:
        return int(FAR)
    return arrival_at(graph, corrections, query.target, when)


@inner
def arrival_at(
    graph: ContactMultigraph, corrections: Corrections, vertex: int, when: IntArray
) -> int:
    """Return the earliest arrival time at a vertex, over both states if it is a ground station."""
    if vertex < graph.station.size and graph.station[vertex] >= 0:
        other = corrections.absent.size + graph.station[vertex]
        return int(min(when[vertex], when[other]))
    return int(when[vertex])


@inner
def _clear_unsettled(
    graph: ContactMultigraph, corrections: Corrections, target: int, labels: ArrivalLabels
) -> None:
    """Reset all arrivals later than the target's to `FAR`, because they may not be final."""
    last = arrival_at(graph, corrections, target, labels.when)
    for state in range(labels.when.size):
        if labels.when[state] > last:
            labels.when[state] = FAR


@kernel
def first_hops(labels: ArrivalLabels, source: int) -> SiteArray:
    """Return the first state after the source on the path to each state, of shape (states,).

    The source itself and unreachable states get -1.
    """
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
    """Return whether the link between two vertices is among the sorted failed links `dead`."""
    key = min(a, b) * _PAIR + max(a, b)
    place = np.searchsorted(dead, key)
    return bool(place < dead.size and dead[place] == key)


@part
def sending_ns(size_bytes: int, rate_bps: float) -> int:
    """Return the time needed to transmit `size_bytes` at a link's rate, rounded up to whole ns."""
    return int(np.ceil(size_bytes * 8 / rate_bps * SECOND))


@part
def light_over(
    graph: ContactMultigraph, arc: int, ends: tuple[int, int], spot: SitePosition, depart: int
) -> int:
    """Return the light time in ns over an arc between the sites `ends`, for a departure time.

    `spot` is the precomputed position of the first site, which is reused if its time equals
    `depart`.
    """
    if graph.fixed_ns.size and graph.fixed_ns[arc] >= 0:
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
    """Relax the standing links of a state's vertex, which unlike contacts are open at all times."""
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
