"""The link model: store-and-forward links, each with a rate and a drop-tail queue.

The model is a discrete-event simulation with time as an argument. It spends an event only on a link
where a queue can form: the first link of a path, a link that is slower than the one that paces its
traffic, and a link where active paths merge. The links up to the next such link are a *leg*, which
a packet crosses in one step, so its cost does not depend on the number of hops.

docs/reference/emulator.md states how far this can differ from simulating every hop.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import Counter, deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from heapq import heapify, heappop, heappush
from itertools import accumulate, count, repeat
from operator import mul
from random import Random
from typing import TypeAlias

from protocols.types import MILLISECOND, SECOND, Duration
from sim.emulator.measurements import DropCause
from sim.emulator.schedule import NO_TRACE, Hop, LinkId, LinkTrace

PATH_IDLE_NS = 2 * SECOND
"""Time without packets after which a path stops counting as active."""

_TIDY_NS = 10 * MILLISECOND
"""Interval at which some paths are checked for idleness."""

_TIDY_PATHS_MAX = 16
"""Maximum number of paths checked at a time, which keeps the check from delaying packets."""

_BYTE_NS = 8 * SECOND
"""Time to transmit one byte at 1 b/s."""


@dataclass(slots=True, eq=False)
class Meter:
    """The counters of one pair of sites since its last sample."""

    packets: int = 0
    size_bytes: int = 0
    delay_sum_ns: Duration = 0
    dropped: int = 0
    queue_ns: Duration = 0


@dataclass(slots=True, eq=False)
class Itinerary:
    """The hops that packets are sent along, and what the model has derived from them."""

    hops: tuple[Hop, ...]
    meter: Meter
    path: _Path = field(default_factory=lambda: _Path((), is_active=False))
    version: int = -1
    """The version of the path for which `legs` was computed."""
    legs: dict[int, _Leg] = field(default_factory=dict)
    """The leg that starts at each hop."""
    lost_by: list[float] = field(default_factory=list)
    """Probability that a packet is lost on or before each hop. It is empty if none is ever lost."""


Flight: TypeAlias = tuple[int, int, Itinerary, bytearray, int, int, int, int, int]
"""A packet under way. It is a plain tuple because one is built for each event.

The fields are: the time at which it reaches its next hop, its serial number, its itinerary, its
bytes, the time at which it was sent, the index of the next hop, the hop on which it will be lost,
and the hop where it last queued with the time at which it leaves that queue.
"""

_Burst: TypeAlias = Iterable[tuple[bytearray, int, int]]
"""Packets that reach a hop together, each with its serial number and the hop that will lose it."""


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

    def send(self, itinerary: Itinerary, packets: Sequence[bytearray], now: Duration) -> None:
        """Put packets into the queue of their first hop."""
        if self._flights and self._flights[0][0] <= now:
            self._run_until(now)
        if not itinerary.path.is_active:
            self._activate(itinerary, now)
        lost_on: Iterable[int] = repeat(len(itinerary.hops))
        if itinerary.lost_by:
            lost_on = [bisect_right(itinerary.lost_by, self._rng.random()) for _ in packets]
        self._cross(itinerary, 0, now, now, zip(packets, self._serials, lost_on, strict=False))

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
        flights = self._flights
        arrived = self._arrived
        while flights and flights[0][0] <= now:
            flight = heappop(flights)
            if flight[5] == len(flight[2].hops):
                arrived.append(flight)
            else:
                at, serial, itinerary, packet, sent_at, hop, lost_on, _, _ = flight
                self._cross(itinerary, hop, at, sent_at, ((packet, serial, lost_on),))

    def _cross(
        self, itinerary: Itinerary, hop: int, now: Duration, sent_at: Duration, burst: _Burst
    ) -> None:
        """Put packets through the queue that they have reached, and along the leg behind it."""
        path = itinerary.path
        leg = itinerary.legs.get(hop) if itinerary.version == path.version else None
        if leg is None:
            leg = self._plan_leg(itinerary, hop, now)
        departures = leg.departures
        while departures and departures[0] <= now:
            departures.popleft()
        start = now
        end = leg.end
        for packet, serial, lost_on in burst:
            self.events += 1
            if len(departures) > self._queue_packets:
                self.drop(itinerary.meter, "queue")
                continue
            start = departures[-1] if departures else now
            size = len(packet)
            is_lost = lost_on < end
            if leg.replay is None:
                left_at = start + int(size * leg.byte_ns)
                departures.append(left_at)
            else:
                left_at = leg.replay.transmit(start, size)
                departures.append(left_at)
                is_lost |= self._rng.random() < leg.replay.loss(left_at)
                left_at += leg.replay.delay_ns(left_at)
            at = leg.arrival(left_at, size)
            if is_lost:
                self.drop(itinerary.meter, "loss")
            else:
                flight = (at, serial, itinerary, packet, sent_at, end, lost_on, hop, left_at)
                heappush(self._flights, flight)
        if start - now > itinerary.meter.queue_ns:
            itinerary.meter.queue_ns = start - now
        if leg.last_arrival[0] > path.busy_until:
            path.busy_until = leg.last_arrival[0]

    def _plan_leg(self, itinerary: Itinerary, begin: int, now: Duration) -> _Leg:
        """Find the leg that starts at a hop, and remember it until the path's queues change."""
        hops = itinerary.hops
        path = itinerary.path
        first = hops[begin]
        pace_bps = (
            first.rate_bps if first.trace == NO_TRACE else self._replays[first.trace].peak_bps
        )
        end = begin + 1
        while end < len(hops):
            link = path.links[end]
            if hops[end].rate_bps < pace_bps or hops[end].trace != NO_TRACE:
                link.is_slower = True
                self._start_queueing(link, now)
            if link.is_queueing:
                break
            end += 1
        if itinerary.version != path.version:
            itinerary.version = path.version
            itinerary.legs.clear()
        leg = itinerary.legs[begin] = self._leg(itinerary, begin, end)
        return leg

    def _leg(self, itinerary: Itinerary, begin: int, end: int) -> _Leg:
        first = itinerary.hops[begin]
        delay_ns = first.delay_ns
        onward_byte_ns = 0.0
        last_byte_ns = 0.0
        for hop in itinerary.hops[begin + 1 : end]:
            last_byte_ns = _BYTE_NS / hop.rate_bps
            onward_byte_ns += last_byte_ns
            delay_ns += hop.delay_ns
        return _Leg(
            end,
            itinerary.path.links[begin].departures,
            None if first.trace == NO_TRACE else self._replays[first.trace],
            _BYTE_NS / first.rate_bps,
            delay_ns,
            onward_byte_ns,
            last_byte_ns,
            itinerary.path.last_arrivals.setdefault((begin, end), [0]),
        )

    def _activate(self, itinerary: Itinerary, now: Duration) -> None:
        """Attach an itinerary to its path, which becomes active if it was not."""
        ids = tuple([hop.link for hop in itinerary.hops])
        itinerary.path = self._paths.get(ids) or self._add_path(ids, now)
        itinerary.version = -1
        if any(hop.loss for hop in itinerary.hops):
            survival = accumulate((1 - hop.loss for hop in itinerary.hops), mul)
            itinerary.lost_by = [1 - each for each in survival]

    def _add_path(self, ids: tuple[LinkId, ...], now: Duration) -> _Path:
        path = self._paths[ids] = _Path(ids, busy_until=now)
        self._unchecked.append(path)
        for index, (feeder, link_id) in enumerate(zip((None, *ids), ids, strict=False)):
            link = self._links.get(link_id) or self._links.setdefault(link_id, _Link())
            path.links.append(link)
            link.paths[path] = index
            link.feeders[feeder] = link.feeders.get(feeder, 0) + 1
            if len(link.feeders) > 1:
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
            _, serial, itinerary, packet, sent_at, _, lost_on, begin, left_at = flights[position]
            end = busy[itinerary.path]
            if (itinerary, begin) not in legs:
                legs[itinerary, begin] = self._leg(itinerary, begin, end)
            at = legs[itinerary, begin].arrival(left_at, len(packet))
            if at >= now:
                flight = (at, serial, itinerary, packet, sent_at, end, lost_on, begin, left_at)
                flights[position] = flight
        if skipping:
            heapify(flights)

    def _tidy(self, now: Duration) -> None:
        """Retire some idle paths, and stop spending events on links where no paths merge."""
        self._tidy_at = now + _TIDY_NS
        for _ in range(min(len(self._unchecked), _TIDY_PATHS_MAX)):
            path = self._unchecked.popleft()
            if path.busy_until + PATH_IDLE_NS <= now:
                self._retire(path)
                continue
            self._unchecked.append(path)
            for link in path.links:
                is_needless = link.is_queueing and len(link.feeders) == 1 and not link.is_slower
                # A queue that the merging flows left behind must drain first.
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
    """The time at which each queued packet will have been transmitted."""
    paths: dict[_Path, int] = field(default_factory=dict)
    """The active paths that use the link, each with the link's position in it."""
    feeders: dict[LinkId | None, int] = field(default_factory=dict)
    """Number of active paths that come from each previous link, or that start here (None)."""
    is_queueing: bool = False
    """Whether legs end before this link, so that each packet has an event at it."""
    is_slower: bool = False
    """Whether the link has been slower than the link that paces its traffic."""

    def set_queueing(self, is_queueing: bool) -> None:
        self.is_queueing = is_queueing
        for path in self.paths:
            path.version += 1


@dataclass(slots=True, eq=False)
class _Path:
    """A sequence of links. Itineraries that differ only in delays, rates and losses share one."""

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

    end: int
    """Index of the hop after the leg."""
    departures: deque[Duration]
    replay: _Replay | None
    byte_ns: float
    """Time to transmit a byte on the first link."""
    delay_ns: Duration
    onward_byte_ns: float
    """Sum of the times to transmit a byte on the other links."""
    last_byte_ns: float
    """Time to transmit a byte on the last of the other links."""
    last_arrival: list[Duration]
    """A cell with the previous packet's arrival, which the itineraries of a path share."""

    def arrival(self, left_at: Duration, size: int) -> Duration:
        """Return the time at which the next packet reaches the end of the leg.

        Links are FIFO, so neither a small packet nor a falling delay lets it overtake another.
        """
        arrival = left_at + self.delay_ns + int(size * self.onward_byte_ns)
        earliest = self.last_arrival[0] + int(size * self.last_byte_ns)
        if arrival < earliest:
            arrival = earliest
        self.last_arrival[0] = arrival
        return arrival


class _Replay:
    """Replays a measured trace. Capacity that no packet uses is lost, as in Mahimahi."""

    def __init__(self, trace: LinkTrace) -> None:
        self.peak_bps = max(trace.rates_bps)
        self._trace = trace
        step_bytes = (rate * trace.rate_step_ns / _BYTE_NS for rate in trace.rates_bps)
        self._bytes_before = list(accumulate(step_bytes, initial=0.0))

    def transmit(self, start: Duration, size: int) -> Duration:
        """Return the time at which a transmission of `size` bytes from `start` on ends."""
        rates_bps = self._trace.rates_bps
        step_ns = self._trace.rate_step_ns
        before = self._bytes_before
        lap, offset_ns = divmod(start, step_ns * len(rates_bps))
        step, offset_ns = divmod(offset_ns, step_ns)
        goal = before[step] + offset_ns * rates_bps[step] / _BYTE_NS + size
        laps, goal = divmod(goal, before[-1])
        if not goal:
            laps -= 1
            goal = before[-1]
        step = bisect_left(before, goal) - 1
        offset_ns = int((goal - before[step]) * _BYTE_NS / rates_bps[step])
        return ((lap + int(laps)) * len(rates_bps) + step) * step_ns + offset_ns

    def delay_ns(self, at: Duration) -> Duration:
        delays_ns = self._trace.delays_ns
        return delays_ns[at // self._trace.delay_step_ns % len(delays_ns)]

    def loss(self, at: Duration) -> float:
        losses = self._trace.losses
        return losses[at // self._trace.delay_step_ns % len(losses)]
