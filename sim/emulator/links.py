"""The link model: store-and-forward links, each with a rate and a drop-tail queue.

The model is a discrete-event simulation with time as an argument. It spends an event only on a link
where a queue can form: the first link of a path, a link that is slower than the one that paces its
traffic, a link around the time of a change, and a link where active paths merge. The links up to
the next such link are a *leg*, which a packet crosses in one step, so its cost does not depend on
the number of hops.

A packet is transmitted by integrating the link's rate over time. Whatever changes a rate, a delay
or a loss reaches the model as a step in the `Timeline` of a path. Timelines are known only a few
seconds ahead, so a packet whose transmission would end later waits until more is known.

docs/reference/emulator.md states how far this can differ from simulating every hop.
"""

from bisect import bisect_left, bisect_right
from collections import Counter, deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from heapq import heapify, heappop, heappush
from itertools import count
from math import inf, log
from random import Random
from typing import TypeAlias

from protocols.types import MILLISECOND, SECOND, Duration
from sim.emulator.measurements import DropCause
from sim.emulator.packets import MTU_BYTES
from sim.emulator.schedule import NO_TRACE, Hop, LinkId, LinkTrace, Route

PATH_IDLE_NS = 2 * SECOND
"""Time without packets after which a path stops counting as active."""

_TIDY_NS = 10 * MILLISECOND
"""Interval at which some paths are checked for idleness."""

_TIDY_PATHS_MAX = 16
"""Maximum number of paths checked at a time, which keeps the check from delaying packets."""

_BYTE_NS = 8.0 * SECOND
"""Time to transmit one byte at 1 b/s."""

_FOREVER = 2**62
"""A time that no run reaches."""

_HISTORY_NS = 5 * SECOND
"""Time for which a timeline keeps past steps, for the packets that are still crossing a leg."""

_OVERDUE_NS = SECOND
"""Time beyond the present for which a timeline's last step holds if the next one is overdue."""

_DRIFT_NS = MILLISECOND // 10
"""Largest change of a delay between two steps that counts as motion, which is 50 µs at 15 km/s."""

_CHANGE_MARGIN_NS = 50 * MILLISECOND
"""Time before and after a change of a link in which each packet has an event at that link."""

_SKIPPED_BPS_MIN = 8 * MTU_BYTES
"""Lowest rate of a link without events, which must send a packet well within the known future."""


@dataclass(slots=True, eq=False)
class Meter:
    """The counters of one pair of sites since its last sample."""

    packets: int = 0
    size_bytes: int = 0
    delay_sum_ns: Duration = 0
    dropped: int = 0
    queue_ns: Duration = 0


@dataclass(slots=True, eq=False)
class Timeline:
    """The state of a path's hops as a step function of time. Without steps it never changes."""

    begins: list[Duration] = field(default_factory=list)
    steps: list[tuple[Hop, ...]] = field(default_factory=list)
    """The hops from each of `begins` on."""
    known_until: Duration = _FOREVER
    packets: int = 0
    """Number of packets that are under way on the path."""


@dataclass(slots=True, eq=False)
class Itinerary:
    """The hops that packets are sent along, and what the model has derived from them."""

    hops: tuple[Hop, ...]
    meter: Meter
    timeline: Timeline = field(default_factory=Timeline)
    """The state of the hops over time. Its steps may have further hops after these."""
    path: _Path = field(default_factory=lambda: _Path((), is_active=False))
    version: int = -1
    """The version of the path for which `legs` was computed."""
    legs: dict[int, _Leg] = field(default_factory=dict)
    """The leg that starts at each hop, as it was for the last packet there."""

    def step_at(self, at: Duration) -> tuple[tuple[Hop, ...], Duration]:
        """Return the hops at some time, and the time at which the next known step begins."""
        timeline = self.timeline
        if not timeline.steps:
            return self.hops, _FOREVER
        following = bisect_right(timeline.begins, at) or 1
        is_last = following == len(timeline.begins)
        return timeline.steps[following - 1], _FOREVER if is_last else timeline.begins[following]


Flight: TypeAlias = tuple[int, int, Itinerary, bytearray, int, int, float, int, int]
"""A packet under way. It is a plain tuple because one is built for each event.

The fields are: the time at which it reaches its next hop, its serial number, its itinerary, its
bytes, the time at which it was sent, the index of the next hop, its life, and the hop where it last
queued with the time at which it leaves that queue.

The life is an exponentially distributed number, from which each link subtracts its `_hazard`. The
packet is lost if it is negative. It is 0, which means not yet sampled, until a link is lossy.
"""


class LinkModel:
    """Carries packets along their hops. The times given to it must never decrease."""

    def __init__(self, queue_packets: int, rng: Random, traces: Sequence[LinkTrace] = ()) -> None:
        self.drops: Counter[DropCause] = Counter()
        self.events = 0
        """Number of times that a packet has been put through a queue."""
        self._queue_packets = queue_packets
        self._rng = rng
        self._replays = [_Replay(trace) for trace in traces]
        self._flights: list[Flight] = []
        self._arrived: list[Flight] = []
        self._serials = count()
        self._links: dict[LinkId, _Link] = {}
        self._paths: dict[tuple[LinkId, ...], _Path] = {}
        self._unchecked: deque[_Path] = deque()
        self._tidy_at = 0
        self._changes: list[tuple[Duration, int, LinkId]] = []
        """A heap of the times at which links need events for a change, with their hop indices."""
        self._changing_until: dict[LinkId, Duration] = {}
        """The time until which each link keeps those events."""

    def send(self, itinerary: Itinerary, packets: Sequence[bytearray], now: Duration) -> None:
        """Put packets into the queue of their first hop."""
        if self._flights and self._flights[0][0] <= now:
            self._run_until(now)
        if not itinerary.path.is_active:
            ids = tuple([hop.link for hop in itinerary.hops])
            itinerary.path = self._paths.get(ids) or self._add_path(ids, now)
            itinerary.version = -1
        itinerary.timeline.packets += len(packets)
        link = itinerary.path.links[0]
        room = link.room(self._queue_packets, now)
        self.events += len(packets)
        for packet in packets[:room]:
            link.waiting.append((now, next(self._serials), itinerary, packet, now, 0, 0.0, 0, now))
        for _ in packets[room:]:
            self._discard(itinerary, "queue")
        self._serve(link, now)

    def extend(self, itinerary: Itinerary, route: Route, now: Duration) -> None:
        """Add a step to a timeline, and transmit the packets that were waiting to know it.

        The route must have the itinerary's links. It replaces the steps that begin no earlier.
        """
        self._run_until(now)
        timeline = itinerary.timeline
        before = timeline.steps[-1] if timeline.steps else route.hops
        if route.begin < timeline.known_until:
            itinerary.legs.clear()
        kept = slice(
            max(bisect_right(timeline.begins, min(route.begin, now - _HISTORY_NS)) - 1, 0),
            bisect_left(timeline.begins, route.begin),
        )
        timeline.begins = [*timeline.begins[kept], route.begin]
        timeline.steps = [*timeline.steps[kept], route.hops]
        timeline.known_until = route.finish
        for index, (old, new) in enumerate(zip(before, route.hops, strict=True)):
            is_steady = old.rate_bps == new.rate_bps and old.loss == new.loss
            if not is_steady or abs(old.delay_ns - new.delay_ns) > _DRIFT_NS:
                packet_ns = int(MTU_BYTES * _BYTE_NS / max(old.rate_bps, _SKIPPED_BPS_MIN))
                since = max(now, route.begin - packet_ns - _CHANGE_MARGIN_NS)
                heappush(self._changes, (since, index, new.link))
                until = max(route.begin + _CHANGE_MARGIN_NS, self._changing_until.get(new.link, 0))
                self._changing_until[new.link] = until
        for hop in route.hops if timeline.packets else ():
            if (link := self._links.get(hop.link)) and link.waiting:
                self._serve(link, now)

    def advance(self, now: Duration) -> list[Flight]:
        """Return the packets that have reached the end of their hops by `now`, in order."""
        self._run_until(now)
        if now >= self._tidy_at:
            self._tidy(now)
        arrived = self._arrived
        self._arrived = []
        return arrived

    def next_deadline(self) -> Duration | None:
        """Return the time at which `advance` next has work, or None if nothing is under way."""
        flights = self._arrived or self._flights
        return flights[0][0] if flights else None

    def propagation_ns(self, hops: Sequence[Hop], now: Duration) -> Duration:
        """Return the delay of some hops without queueing and transmission."""
        replays = [self._replays[hop.trace] for hop in hops if hop.trace != NO_TRACE]
        return sum(hop.delay_ns for hop in hops) + sum(each.delay_ns(now) for each in replays)

    def drop(self, meter: Meter, cause: DropCause) -> None:
        """Count a dropped packet."""
        meter.dropped += 1
        self.drops[cause] += 1

    def _run_until(self, now: Duration) -> None:
        while self._changes and self._changes[0][0] <= now:
            since, _, link_id = heappop(self._changes)
            if link_id in self._links:
                self._start_queueing(self._links[link_id], since)
        flights = self._flights
        arrived = self._arrived
        while flights and flights[0][0] <= now:
            flight = heappop(flights)
            itinerary = flight[2]
            if flight[6] < 0.0:
                self._discard(itinerary, "loss")
            elif flight[5] == len(itinerary.hops):
                itinerary.timeline.packets -= 1
                arrived.append(flight)
            else:
                self.events += 1
                link = itinerary.path.links[flight[5]]
                if link.room(self._queue_packets, flight[0]):
                    link.waiting.append(flight)
                    self._serve(link, flight[0])
                else:
                    self._discard(itinerary, "queue")

    def _discard(self, itinerary: Itinerary, cause: DropCause) -> None:
        itinerary.timeline.packets -= 1
        self.drop(itinerary.meter, cause)

    def _serve(self, link: _Link, now: Duration) -> None:
        """Transmit a link's waiting packets, and send them along the leg behind it.

        It stops at the first packet whose transmission does not end within the known future.
        """
        waiting = link.waiting
        while waiting:
            reached_at, serial, itinerary, packet, sent_at, hop, life, _, _ = waiting[0]
            size = len(packet)
            path = itinerary.path
            start = link.free_at if link.free_at > reached_at else reached_at
            leg = itinerary.legs.get(hop) if itinerary.version == path.version else None
            left_at = start + int(size * _BYTE_NS / leg.rate_bps) if leg else _FOREVER
            if leg is None or left_at >= leg.until or link.progress:
                link.free_at = start
                if (leg := self._transmit(link, now)) is None:
                    return
                left_at = link.free_at
                start = left_at - int(size * _BYTE_NS / leg.rate_bps)
            waiting.popleft()
            link.free_at = left_at
            link.departures.append(left_at)
            if start - reached_at > itinerary.meter.queue_ns:
                itinerary.meter.queue_ns = start - reached_at
            at = leg.arrival(left_at, size)
            if at > path.busy_until:
                path.busy_until = at
            if leg.hazard:
                life = (life or self._rng.expovariate(1)) - leg.hazard
            flight = (at, serial, itinerary, packet, sent_at, leg.end, life, hop, left_at)
            heappush(self._flights, flight)

    def _transmit(self, link: _Link, now: Duration) -> _Leg | None:
        """Transmit the first waiting packet from `link.free_at` on, through steps of its rate.

        Returns:
            The leg in the step in which the transmission ends, which is at the new `free_at`.
            None if the known future ends first; the link then remembers how far it has come.
        """
        _, _, itinerary, packet, _, hop, _, _, _ = link.waiting[0]
        known_until = itinerary.timeline.known_until
        horizon = known_until if now < known_until else now + _OVERDUE_NS
        while link.free_at < horizon:
            hops, state, until = self._state_at(itinerary, hop, link.free_at)
            until = min(until, horizon)
            if state.rate_bps:
                rest_ns = int((len(packet) * _BYTE_NS - link.progress) / state.rate_bps)
                if link.free_at + rest_ns <= until:
                    link.free_at += rest_ns
                    link.progress = 0
                    leg = self._plan_leg(itinerary, hop, hops, now)
                    leg.enter(state, min(until, known_until))
                    return leg
                link.progress += (until - link.free_at) * state.rate_bps
            link.free_at = until
        return None

    def _state_at(
        self, itinerary: Itinerary, hop: int, at: Duration
    ) -> tuple[tuple[Hop, ...], Hop, Duration]:
        """Return the hops at some time, one of them with its trace applied, and when it changes."""
        hops, until = itinerary.step_at(at)
        state = hops[hop]
        if state.trace != NO_TRACE and 0 < state.rate_bps < inf:
            state, replayed_until = self._replays[state.trace].apply(state, at)
            until = min(until, replayed_until)
        return hops, state, until

    def _plan_leg(
        self, itinerary: Itinerary, begin: int, hops: tuple[Hop, ...], now: Duration
    ) -> _Leg:
        """Find the leg that starts at a hop, and keep it until the step or the queues change."""
        path = itinerary.path
        leg = itinerary.legs.get(begin)
        if leg and leg.hops is hops and itinerary.version == path.version:
            return leg
        first = hops[begin]
        pace_bps = (
            first.rate_bps if first.trace == NO_TRACE else self._replays[first.trace].peak_bps
        )
        pace_bps = max(pace_bps, _SKIPPED_BPS_MIN)
        end = begin + 1
        while end < len(path.links):
            link = path.links[end]
            is_far = hops[end - 1].delay_ns > SECOND  # A leg must not outlast `_HISTORY_NS`.
            if hops[end].rate_bps < pace_bps or hops[end].trace != NO_TRACE or is_far:
                link.needs_events = True
                self._start_queueing(link, now)
            if link.is_queueing:
                break
            end += 1
        if itinerary.version != path.version:
            itinerary.version = path.version
            itinerary.legs.clear()
        leg = itinerary.legs[begin] = _Leg.from_hops(path, hops, begin, end)
        return leg

    def _add_path(self, ids: tuple[LinkId, ...], now: Duration) -> _Path:
        path = self._paths[ids] = _Path(ids, busy_until=now)
        self._unchecked.append(path)
        for index, (feeder, link_id) in enumerate(zip((None, *ids), ids, strict=False)):
            link = self._links.get(link_id) or self._links.setdefault(link_id, _Link())
            path.links.append(link)
            link.paths[path] = index
            link.feeders[feeder] = link.feeders.get(feeder, 0) + 1
            if len(link.feeders) > 1 or link_id in self._changing_until:
                self._start_queueing(link, now)
        return path

    def _start_queueing(self, link: _Link, now: Duration) -> None:
        """Give a link events of its own, including for packets that were about to skip it."""
        if link.is_queueing:
            return
        link.set_queueing(True)
        busy = {path: hop for path, hop in link.paths.items() if path.busy_until > now}
        if not busy:
            return
        flights = self._flights
        skipping = [
            (flight[1], position)
            for position, flight in enumerate(flights)
            if flight[7] < busy.get(flight[2].path, 0) < flight[5]
        ]
        legs: dict[tuple[Itinerary, int], _Leg] = {}
        for _, position in sorted(skipping):
            _, serial, itinerary, packet, sent_at, old_end, life, begin, left_at = flights[position]
            end = busy[itinerary.path]
            leg = legs.get((itinerary, begin))
            if leg is None or left_at > leg.until:
                hops, state, until = self._state_at(itinerary, begin, left_at - 1)
                leg = legs[itinerary, begin] = _Leg.from_hops(itinerary.path, hops, begin, end)
                leg.enter(state, until)
            at = leg.arrival(left_at, len(packet))
            if at >= now:
                if life:
                    life += sum(_hazard(hop.loss) for hop in leg.hops[end:old_end])
                flight = (at, serial, itinerary, packet, sent_at, end, life, begin, left_at)
                flights[position] = flight
        if skipping:
            heapify(flights)

    def _tidy(self, now: Duration) -> None:
        """Retire some idle paths, and stop spending events on links that need none any more."""
        self._tidy_at = now + _TIDY_NS
        changing = {
            link_id: until for link_id, until in self._changing_until.items() if until > now
        }
        self._changing_until = changing
        for _ in range(min(len(self._unchecked), _TIDY_PATHS_MAX)):
            path = self._unchecked.popleft()
            stalled = [link for link in path.links if link.waiting]
            for link in stalled:
                self._serve(link, now)  # The next step of a timeline may be overdue.
            if not stalled and path.busy_until + PATH_IDLE_NS <= now:
                self._retire(path)
                continue
            self._unchecked.append(path)
            for link_id, link in zip(path.ids, path.links, strict=True):
                is_needless = link.is_queueing and len(link.feeders) == 1 and not link.needs_events
                # A queue that the merging flows left behind must drain first.
                is_needless = is_needless and not link.waiting and link_id not in changing
                if is_needless and (len(link.departures) < 3 or link.departures[-3] <= now):
                    link.set_queueing(False)

    def _retire(self, path: _Path) -> None:
        path.is_active = False
        del self._paths[path.ids]
        for feeder, link_id, link in zip((None, *path.ids), path.ids, path.links, strict=False):
            link.paths.pop(path, None)
            link.feeders[feeder] -= 1
            if not link.feeders[feeder]:
                del link.feeders[feeder]
            if not link.feeders:
                del self._links[link_id]


@dataclass(slots=True, eq=False)
class _Link:
    """One direction of a link that an active path uses."""

    departures: deque[Duration] = field(default_factory=deque)
    """The time at which each queued packet will have been transmitted, as far as it is known."""
    waiting: deque[Flight] = field(default_factory=deque)
    """The queued packets behind those, whose transmission ends beyond the known future."""
    free_at: Duration = 0
    """The time up to which the link's capacity has been given to packets."""
    progress: float = 0
    """The part of the first waiting packet that is sent by `free_at`, in billionths of a bit."""
    paths: dict[_Path, int] = field(default_factory=dict)
    """The active paths that use the link, each with the link's position in it."""
    feeders: dict[LinkId | None, int] = field(default_factory=dict)
    """Number of active paths that come from each previous link, or that start here (None)."""
    is_queueing: bool = False
    """Whether legs end before this link, so that each packet has an event at it."""
    needs_events: bool = False
    """Whether the link must keep its events even if no paths merge, such as a bottleneck."""

    def room(self, queue_packets: int, now: Duration) -> int:
        """Return the number of packets that the link can still take."""
        departures = self.departures
        while departures and departures[0] <= now:
            departures.popleft()
        room = queue_packets + 1 - len(departures) - len(self.waiting)
        return room if room > 0 else 0

    def set_queueing(self, is_queueing: bool) -> None:
        self.is_queueing = is_queueing
        for path in self.paths:
            path.version += 1


@dataclass(slots=True, eq=False)
class _Path:
    """A sequence of links. Itineraries that cross the same links share one."""

    ids: tuple[LinkId, ...]
    links: list[_Link] = field(default_factory=list)
    is_active: bool = True
    busy_until: Duration = 0
    """Time of the latest event of any packet on the path."""
    version: int = 0
    """A number that rises whenever the path's division into legs changes."""
    last_arrivals: dict[tuple[int, int], list[Duration]] = field(default_factory=dict)
    """The `last_arrival` cell of each leg, by its first hop and its end."""


@dataclass(slots=True, eq=False)
class _Leg:
    """A link with a queue, and the links behind it on which no queue can form."""

    hops: tuple[Hop, ...]
    """All hops of the path, in the step for which the leg was computed."""
    end: int
    """Index of the hop after the leg."""
    onward_delay_ns: Duration
    """Sum of the delays of the links after the first."""
    onward_hazard: float
    onward_byte_ns: float
    """Sum of the times to transmit a byte on those links."""
    last_byte_ns: float
    """Time to transmit a byte on the last of those links."""
    last_arrival: list[Duration]
    """A cell with the previous packet's arrival, which the itineraries of a path share."""
    rate_bps: float = inf
    """The rate of the first link."""
    delay_ns: Duration = 0
    hazard: float = 0.0
    """Sum of the hazards of all links of the leg."""
    until: Duration = -1
    """The time up to which the rate, the delay and the hazard hold."""
    sized: tuple[int, Duration, Duration] = (0, 0, 0)
    """The previous packet's size, and its time on all links after the first and on the last."""

    @classmethod
    def from_hops(cls, path: _Path, hops: tuple[Hop, ...], begin: int, end: int) -> _Leg:
        """Return the leg between two hops. `enter` must then give it its first link's state."""
        delay_ns = 0
        hazard = 0.0
        onward_byte_ns = 0.0
        last_byte_ns = 0.0
        for hop in hops[begin + 1 : end]:
            last_byte_ns = _BYTE_NS / max(hop.rate_bps, _SKIPPED_BPS_MIN)
            onward_byte_ns += last_byte_ns
            delay_ns += hop.delay_ns
            hazard += _hazard(hop.loss)
        last_arrival = path.last_arrivals.setdefault((begin, end), [0])
        return cls(hops, end, delay_ns, hazard, onward_byte_ns, last_byte_ns, last_arrival)

    def enter(self, first: Hop, until: Duration) -> None:
        """Set the state of the first link, which holds until some time."""
        self.rate_bps = first.rate_bps
        self.delay_ns = first.delay_ns + self.onward_delay_ns
        self.hazard = _hazard(first.loss) + self.onward_hazard
        self.until = until

    def arrival(self, left_at: Duration, size: int) -> Duration:
        """Return the time at which the next packet reaches the end of the leg.

        Links are FIFO, so neither a small packet nor a falling delay lets it overtake another.
        """
        if size != self.sized[0]:
            self.sized = (size, int(size * self.onward_byte_ns), int(size * self.last_byte_ns))
        _, onward_ns, last_ns = self.sized
        arrival = left_at + self.delay_ns + onward_ns
        earliest = self.last_arrival[0] + last_ns
        if arrival < earliest:
            arrival = earliest
        self.last_arrival[0] = arrival
        return arrival


def _hazard(loss: float) -> float:
    """Return the cumulative hazard of a probability of loss. It is finite, so it can be undone."""
    return -log(max(1 - loss, 1e-30)) if loss else 0.0


class _Replay:
    """Replays a measured trace. Capacity that no packet uses is lost, as in Mahimahi."""

    def __init__(self, trace: LinkTrace) -> None:
        self.peak_bps = max(trace.rates_bps)
        self._trace = trace
        self._open_steps = [step for step, rate in enumerate(trace.rates_bps) if rate]
        """The steps with any capacity, by which a long gap is crossed at once."""

    def apply(self, hop: Hop, at: Duration) -> tuple[Hop, Duration]:
        """Return a hop with the trace's values at some time, and the time at which they change."""
        trace = self._trace
        lap, step = divmod(at // trace.rate_step_ns, len(trace.rates_bps))
        rate_bps = trace.rates_bps[step]
        if rate_bps:
            until = min(at - at % each + each for each in (trace.rate_step_ns, trace.delay_step_ns))
        else:
            laps, index = divmod(bisect_left(self._open_steps, step), len(self._open_steps))
            step = (lap + laps) * len(trace.rates_bps) + self._open_steps[index]
            until = step * trace.rate_step_ns
        loss = trace.losses[at // trace.delay_step_ns % len(trace.losses)]
        loss = 1 - (1 - hop.loss) * (1 - loss)
        return Hop(hop.link, hop.node, hop.delay_ns + self.delay_ns(at), rate_bps, loss), until

    def delay_ns(self, at: Duration) -> Duration:
        delays_ns = self._trace.delays_ns
        return delays_ns[at // self._trace.delay_step_ns % len(delays_ns)]
