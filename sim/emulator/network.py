"""The emulated IP network: it picks each packet's route, applies its TTL and answers for sites.

Like the link model beneath it, the network is sans-I/O and takes the time as an argument.
"""

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from heapq import heappop, heappush
from random import Random
from typing import Protocol, TypeAlias

from msgspec import Struct

from protocols.types import MILLISECOND, SECOND, Duration
from sim.emulator.addresses import GATEWAY_SITE, site_of
from sim.emulator.links import Itinerary, LinkModel, Meter
from sim.emulator.measurements import FlowSample, PathChange
from sim.emulator.packets import (
    MTU_BYTES,
    TTL_MAX,
    IcmpError,
    Packet,
    bursts_of,
    echo_reply,
    fragments_of,
    icmp_error,
    is_multicast,
    lower_ttl,
    name_query_in,
    ttl_of,
)
from sim.emulator.schedule import LinkId, LinkTrace, Route

PAIRS_MAX = 20_000
"""Maximum number of ordered pairs of sites that exchange packets at one time."""

HELD_PACKETS_MAX = 20_000
"""Maximum number of packets that wait for the first route of their pair."""

PAIR_IDLE_NS = 30 * SECOND
"""Time without packets in either direction after which a pair's routes are not needed."""

Delivery: TypeAlias = tuple[Duration, int, Packet]
"""The time at which a packet is due, the site whose device receives it, and the packet."""


class LoopSettings(Struct, frozen=True):
    """The settings of an emulated network."""

    sites: int
    """Number of sites in the sky."""
    queue_packets: int = 1000
    """Maximum number of packets that wait for each link, besides the one being transmitted."""
    seed: int = 1
    sample_ns: Duration = 100 * MILLISECOND
    """Length of a sampling interval."""
    traces: tuple[LinkTrace, ...] = ()
    """The measured traces that `Hop.trace` refers to."""


class PairCallback(Protocol):
    """A function that is told about an ordered pair of sites. It must not block."""

    def __call__(self, source: int, target: int, /) -> None: ...


class IpNetwork:
    """Takes the packets that sites send, and returns them when they are due at other sites.

    Args:
        want_routes: Called when the routes of a pair are needed from the present on.
        forget_routes: Called when they are not needed any more.
    """

    def __init__(
        self, settings: LoopSettings, want_routes: PairCallback, forget_routes: PairCallback
    ) -> None:
        self.links = LinkModel(settings.queue_packets, Random(settings.seed), settings.traces)
        self.hosts: set[int] = set()
        """The sites that have a device. The network answers for all others."""
        self.name_queries: list[Packet] = []
        """The packets that sites have sent to the name server. The caller removes them."""
        self.late_routes = 0
        self.held_max_ns = 0
        self._sites = settings.sites
        self._want_routes = want_routes
        self._forget_routes = forget_routes
        self._pairs: dict[tuple[int, int], _Pair] = {}
        self._by_addresses: dict[bytes, _Pair] = {}
        self._held = 0
        self._errors: list[tuple[Duration, int, bytes]] = []
        self._path_changes: list[PathChange] = []

    def send(self, site: int, packets: list[bytearray], now: Duration) -> None:
        """Take over whatever bytes a site has written to its device."""
        for addresses, burst in bursts_of(packets):
            pair = self._by_addresses.get(addresses)
            if pair is None or pair.source != site:
                pair = self._admit(site, burst, addresses, now)
            if pair is None:
                continue
            fitting = burst if len(burst[0]) <= MTU_BYTES else fragments_of(burst[0])
            pair.under_way += len(fitting or burst)
            if fitting:
                self._forward(pair, fitting, now)
            else:
                self.links.drop(pair, "too-big")
                self._report(site, burst[0], "too-big", GATEWAY_SITE, now)

    def advance(self, now: Duration) -> list[Delivery]:
        """Return the packets that are due at devices by `now`."""
        deliveries: list[Delivery] = []
        for at, _, itinerary, packet, sent_at, _, _, _, _ in self.links.advance(now):
            pair = itinerary.meter
            assert isinstance(pair, _Pair)
            if isinstance(itinerary, _Expiring):
                self.links.drop(pair, "ttl")
                # Errors return with the propagation delay, which spares a route for each router.
                back_at = at + self.links.propagation_ns(itinerary.hops, at)
                self._report(pair.source, packet, "ttl", itinerary.hops[-1].node, back_at)
                continue
            pair.packets += 1
            pair.size_bytes += len(packet)
            pair.delay_sum_ns += at - sent_at
            if pair.target in self.hosts:
                deliveries.append((at, pair.target, packet))
            elif pair.source in self.hosts:
                answer = echo_reply(packet) or icmp_error(packet, "port", pair.target)
                if answer:
                    self.send(pair.target, [bytearray(answer)], now)
        while self._errors and self._errors[0][0] <= now:
            deliveries.append(heappop(self._errors))
        return deliveries

    def next_deadline(self) -> Duration | None:
        """Return the time at which `advance` next has work, or None if nothing is under way."""
        deadline = self.links.next_deadline()
        if self._errors and (deadline is None or self._errors[0][0] < deadline):
            return self._errors[0][0]
        return deadline

    def add_routes(self, routes: Iterable[Route], now: Duration) -> None:
        """Store routes, each of which replaces those of its pair that begin no earlier.

        A former route only tells the packets that are still on its path what their links do.
        """
        for route in routes:
            pair = self._pair(route.source, route.target, now)
            key = tuple([(hop.link, hop.node) for hop in route.hops])
            if route.is_former:
                if course := pair.courses.get(key):
                    self.links.extend(course.itinerary, route, now)
                continue
            course = pair.courses.get(key) or _Course(route.sites, Itinerary(route.hops, pair))
            pair.courses[key] = course
            course.chosen_until = route.finish
            self.links.extend(course.itinerary, route, now)
            while pair.upcoming and pair.upcoming[-1][0].begin >= route.begin:
                pair.upcoming.pop()
            pair.upcoming.append((route, course))
            self._follow_routes(pair, now)

    def former_paths(self, now: Duration) -> list[tuple[int, ...]]:
        """Return the paths that no known route takes any more, but that still carry packets.

        The other paths that pairs have left are forgotten.
        """
        paths = []
        for pair in self._pairs.values():
            self._follow_routes(pair, now)
            for key, course in list(pair.courses.items()):
                if course.chosen_until > now:
                    continue
                if course.itinerary.timeline.packets or course.itinerary is pair.itinerary:
                    paths.append(course.path)
                else:
                    del pair.courses[key]
        return paths

    def sample(self, now: Duration) -> tuple[list[FlowSample], list[PathChange]]:
        """Return what was measured since the last call, and forget pairs that have been idle."""
        active = [pair for pair in self._pairs.values() if pair.packets or pair.dropped]
        samples = [self._sample_of(pair, now) for pair in active]
        for pair in active:
            pair.reset(now)
        for pair in [each for each in self._pairs.values() if each.used_at + PAIR_IDLE_NS <= now]:
            back = self._pairs.get((pair.target, pair.source), pair)
            if back.used_at + PAIR_IDLE_NS <= now and not (pair.under_way or back.under_way):
                self._forget(pair)
        path_changes = self._path_changes
        self._path_changes = []
        return samples, path_changes

    def _admit(
        self, site: int, burst: list[bytearray], addresses: bytes, now: Duration
    ) -> _Pair | None:
        """Return the pair of a burst with unfamiliar addresses, or dispose of the burst."""
        source_address = addresses[: len(addresses) // 2]
        target_address = addresses[len(addresses) // 2 :]
        if addresses and is_multicast(target_address):
            return None  # The kernel sends router solicitations and the like by itself.
        target = site_of(target_address)
        if site_of(source_address) != site or target == site:
            self.links.drops["invalid"] += len(burst)
            return None
        if target is None or target >= self._sites:
            for packet in burst:
                if name_query_in(packet) is not None:
                    self.name_queries.append(packet)
                else:
                    self.links.drops["no-route"] += 1
                    self._report(site, packet, "no-route", GATEWAY_SITE, now)
            return None
        if (site, target) not in self._pairs and len(self._pairs) + 2 > PAIRS_MAX:
            self.links.drops["overload"] += len(burst)
            return None
        for pair in (self._pair(site, target, now), self._pair(target, site, now)):
            if not pair.is_wanted:
                pair.is_wanted = True
                pair.used_at = now
                self._follow_routes(pair, now)
                if pair.finish <= now:
                    pair.itinerary = None
                self._want_routes(pair.source, pair.target)
        pair = self._by_addresses[addresses] = self._pairs[site, target]
        pair.addresses.append(addresses)
        return pair

    def _pair(self, source: int, target: int, now: Duration) -> _Pair:
        if (source, target) not in self._pairs:
            self._pairs[source, target] = _Pair(source=source, target=target, used_at=now)
        return self._pairs[source, target]

    def _forget(self, pair: _Pair) -> None:
        del self._pairs[pair.source, pair.target]
        for addresses in pair.addresses:
            del self._by_addresses[addresses]
        pair.itinerary = None
        if pair.is_wanted:
            self._forget_routes(pair.source, pair.target)

    def _forward(self, pair: _Pair, burst: list[bytearray], now: Duration) -> None:
        if pair.upcoming and pair.upcoming[0][0].begin <= now:
            self._follow_routes(pair, now)
        itinerary = pair.itinerary
        if itinerary is None:
            for packet in burst:
                self._hold(pair, packet, now)
            return
        if now >= pair.finish:
            self.late_routes += len(burst)
        if not itinerary.hops:
            for packet in burst:
                self.links.drop(pair, "no-route")
                self._report(pair.source, packet, "no-route", GATEWAY_SITE, now)
            return
        routers = len(pair.path) - 2
        ttl = ttl_of(burst[0]) or 1
        if ttl <= routers:
            if ttl < TTL_MAX:
                last = [hop.node for hop in itinerary.hops].index(pair.path[ttl])
                itinerary = _Expiring(itinerary.hops[: last + 1], pair, itinerary.timeline)
            routers = ttl - 1
        lower_ttl(burst, routers)
        self.links.send(itinerary, burst, now)

    def _hold(self, pair: _Pair, packet: bytearray, now: Duration) -> None:
        if self._held >= HELD_PACKETS_MAX:
            self.links.drop(pair, "overload")
            return
        self._held += 1
        pair.held.append((now, packet))

    def _follow_routes(self, pair: _Pair, now: Duration) -> None:
        """Move a pair on to its present route, and send the packets that waited for one."""
        while pair.upcoming and pair.upcoming[0][0].begin <= now:
            route, course = pair.upcoming.popleft()
            if pair.itinerary is None and route.finish <= now:
                continue
            path = course.path
            if pair.itinerary is None or path != pair.path:
                delay_ns = self.links.propagation_ns(route.hops, route.begin)
                change = PathChange(route.begin, pair.source, pair.target, path, delay_ns)
                self._path_changes.append(change)
            pair.path = path
            pair.finish = route.finish
            pair.itinerary = course.itinerary
            pair.itinerary.hops = route.hops
        if pair.held and pair.itinerary is not None:
            held = pair.held
            pair.held = []
            self._held -= len(held)
            self.held_max_ns = max(self.held_max_ns, now - held[0][0])
            for _, packet in held:
                self._forward(pair, [packet], now)

    def _report(self, to: int, packet: Packet, error: IcmpError, sender: int, at: Duration) -> None:
        """Deliver an ICMP error about a packet to its source, if the source has a device."""
        if to in self.hosts and (message := icmp_error(packet, error, sender)):
            heappush(self._errors, (at, to, message))

    def _sample_of(self, pair: _Pair, now: Duration) -> FlowSample:
        delay_ns = pair.mean_delay_ns
        back = self._pairs.get((pair.target, pair.source))
        back_ns = back.mean_delay_ns if back else None
        if back_ns is None and back and back.itinerary and back.itinerary.hops:
            back_ns = self.links.propagation_ns(back.itinerary.hops, now)
        rtt_ns = None if delay_ns is None or back_ns is None else delay_ns + back_ns
        counts = (pair.packets, pair.size_bytes, pair.dropped)
        return FlowSample(now, pair.source, pair.target, *counts, delay_ns, rtt_ns, pair.queue_ns)


class _Expiring(Itinerary):
    """The hops up to the router at which a packet's TTL runs out."""

    __slots__ = ()


@dataclass(slots=True, eq=False)
class _Course:
    """One path of a pair, which all the routes along it share."""

    path: tuple[int, ...]
    itinerary: Itinerary
    chosen_until: Duration = 0
    """End of the latest route that sends new packets along the path."""


@dataclass(slots=True, eq=False, kw_only=True)
class _Pair(Meter):
    """The routes and counters of the packets from one site to another."""

    source: int
    target: int
    used_at: Duration
    """Time of the last sample in which the pair had packets."""
    under_way: int = 0
    """Number of packets that have been sent and are in no sample yet."""
    is_wanted: bool = False
    """Whether the pair's routes have been requested."""
    addresses: list[bytes] = field(default_factory=list)
    """The keys under which the pair is cached, one for each IP version."""
    itinerary: Itinerary | None = None
    """The hops of the present route, or None until a route has come."""
    path: tuple[int, ...] = ()
    finish: Duration = 0
    """End of the present route."""
    upcoming: deque[tuple[Route, _Course]] = field(default_factory=deque)
    courses: dict[tuple[tuple[LinkId, int], ...], _Course] = field(default_factory=dict)
    """The present, upcoming and former paths, by the link and the node of each hop."""
    held: list[tuple[Duration, bytearray]] = field(default_factory=list)
    """The packets that wait for the first route, each with the time at which it was sent."""

    @property
    def mean_delay_ns(self) -> Duration | None:
        return self.delay_sum_ns // self.packets if self.packets else None

    def reset(self, now: Duration) -> None:
        """Start a new sampling interval."""
        self.used_at = now
        self.under_way -= self.packets + self.dropped
        self.packets = 0
        self.size_bytes = 0
        self.delay_sum_ns = 0
        self.dropped = 0
        self.queue_ns = 0
