"""Computes the paths and arrival times of most packets in bulk, for meshes without failures.

A relay routes with a cached search that is up to one tick (a second) old. If a router finds the
same path, with no waiting, from one tick before a packet leaves until one tick after, then every
relay on that path agrees with it. The packet's arrival time is then a sum of transmission times and
light times, which is computed here with NumPy. The remaining packets are simulated as events: those
sent near a path change, and those that contend for a link.

The approximation ignores that a computed packet and a simulated one may contend for the same link.
It is therefore used only when the load is so low that such a wait would last microseconds.
"""

from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import NamedTuple, TypeAlias

import msgspec
import numpy as np

import protocols
from meshd.network.forwarding.custody import HELD_MAX
from meshd.network.forwarding.echo import PING_PORT, PONG_LIFETIME_NS, PONG_PORT
from meshd.network.forwarding.lanes import FLIGHT_BYTES_MAX
from meshd.orbits.contacts.plan import ContactPlan
from meshd.orbits.contacts.trajectory import IntArray
from meshd.routing.route_cache import TREE_TICK_NS
from meshd.routing.router import Router
from protocols.bounds import HOP_LIMIT_MAX
from protocols.cipher import NONCE_BYTES
from protocols.forward import Accepted, Hop, Packet, answer_id
from protocols.frame import LENGTH_BYTES
from protocols.types import MICROSECOND, SECOND, SPEED_OF_LIGHT_KM_S, Duration, Instant, NodeId
from sim.engine.links import HANDSHAKE_LIGHT_TIMES

LOAD_NS_MAX = 500 * MICROSECOND
"""Load limit for computing packets in bulk, expressed as a transmission time.

The slowest link must be able to transmit, within this time, all packets that the whole mesh is
offered in any one second.
"""

HEADER_BYTES = 1_000
"""Assumed packet header size for the load estimate; it corresponds to about twelve hops."""

_PROBES_MAX = 12
"""Maximum number of route queries spent on showing that a path is stable around one tick."""

_SHORT_ARRAY_MAX = 15
"""Longest array that msgpack encodes with a one-byte header; longer ones take two more bytes."""

Path: TypeAlias = tuple[int, ...]


class ComputedPacket(NamedTuple):
    """The computed path and timing of one packet, beside the source router's prediction.

    For a ping, `path` and `arrived_at` describe the reply, and `predicted_path` the request.
    """

    predicted_at: Instant
    predicted_path: Path
    arrived_at: Instant
    path: Path
    sending_ns: Duration
    """Total transmission time over all hops, excluding light time."""
    queued_ns: Duration
    """Time spent waiting for a busy link."""


class Hops(NamedTuple):
    """A columnar table of computed hops: in each row, packet `number` goes from site `a` to `b`."""

    number: IntArray
    a: IntArray
    b: IntArray
    ready: IntArray
    """The time at which site `a` routes the packet."""
    depart: IntArray
    """The time at which the first bit leaves `a`."""
    sent: IntArray
    """The time at which the last bit leaves `a`."""
    arrive: IntArray
    """The time at which the last bit reaches `b`."""
    accepted: IntArray
    """The time at which the acknowledgement reaches `a`."""
    frame_bytes: IntArray
    answer_bytes: IntArray
    """The size of the acknowledgement on the wire."""

    def where(self, rows: IntArray | np.ndarray) -> Hops:
        """Return the rows selected by an index array or a boolean mask."""
        return Hops(*(column[rows] for column in self))


NO_HOPS = Hops(*(np.zeros(0, np.int64) for _ in Hops._fields))
"""An empty table of hops."""


class _Route(NamedTuple):
    """A path, the rates of its links, and the interval in which all of those links are ready."""

    path: Path
    rates_bps: tuple[float, ...]
    begin: Instant
    finish: Instant


@dataclass(frozen=True, slots=True)
class _Leg:
    """A one-way trip of a packet from its source to its destination.

    `wait_ns` is the time for which the packet queues for the first link.
    """

    number: int
    packet: Packet
    route: _Route
    predicted_from: Instant
    wait_ns: Duration = 0


def compute_packets(
    router: Router, packets: Sequence[Packet], span: tuple[Instant, Instant]
) -> tuple[dict[str, ComputedPacket], Hops]:
    """Compute the arrival of every packet whose path is stable and uncontended.

    Args:
        router: A router that has the contact plan and knows all nodes.
        packets: All packets of the run as they leave their sources, ordered by send time.
        span: The start and end of the run. Packets that would arrive later are not computed.

    Returns:
        The computed packets by id, and their hops in chronological order. The caller must simulate
            all other packets as events.
    """
    plan = router.plan
    if plan is None or plan.trajectory is None or not packets or not _is_load_low(plan, packets):
        return {}, NO_HOPS
    routes = _RouteFinder(router, plan, span)
    legs = [
        _Leg(number, packet, route, packet.sent_at)
        for number, packet in enumerate(packets)
        if not packet.durable and (route := routes.steady(packet))
    ]
    out, there = _travel(plan, legs)
    pongs = [_pong(leg, there[leg.number], routes) for leg in legs if leg.packet.port == PING_PORT]
    back, home = _travel(plan, [leg for leg in pongs if leg is not None])
    hops = Hops(*map(np.concatenate, zip(out, back, strict=True)))
    contending = set(_contending_packets(hops).tolist())
    computed = {}
    for number, first in there.items():
        packet = packets[number]
        last = home.get(number) if packet.port == PING_PORT else first
        is_in_time = first.arrived_at - packet.sent_at < (packet.expires_at - packet.sent_at) // 2
        if last is not None and is_in_time and number not in contending:
            sending_ns = first.sending_ns + last.sending_ns * (last is not first)
            computed[number] = last._replace(predicted_path=first.path, sending_ns=sending_ns)
    if len(packets) - len(computed) >= HELD_MAX // 2 and routes.has_seen_waits:
        return {}, NO_HOPS  # waiting packets could fill a custody store, which would refuse others
    hops = hops.where(np.isin(hops.number, list(computed)))
    by_id: dict[str, ComputedPacket] = {packets[n].id: each for n, each in computed.items()}
    return by_id, hops.where(np.argsort(hops.ready, kind="stable"))


def _is_load_low(plan: ContactPlan, packets: Sequence[Packet]) -> bool:
    """Return whether the busiest second of traffic fits a send window and `LOAD_NS_MAX`."""
    instants = np.array([packet.sent_at for packet in packets])
    sizes = [(len(p.payload) + HEADER_BYTES) * (1 + (p.port == PING_PORT)) for p in packets]
    total = np.concatenate([[0], np.cumsum(sizes)])
    most = int((total[np.searchsorted(instants, instants + SECOND)] - total[:-1]).max())
    rate_bps = plan.rate_bps.min(initial=np.inf)
    return bool(most <= FLIGHT_BYTES_MAX and most * 8 * SECOND / rate_bps <= LOAD_NS_MAX)


def _pong(ping: _Leg, arrival: ComputedPacket, routes: _RouteFinder) -> _Leg | None:
    """Return the leg of the reply to a ping, or None if the return path is not stable.

    If the reply leaves on the link by which the ping arrived, it queues behind the ping's
    acknowledgement.
    """
    request = ping.packet
    now = arrival.arrived_at
    packet = Packet(
        *(
            answer_id(request.id, "~"),
            request.destination,
            request.source,
            PONG_PORT,
            request.payload,
        ),
        *(now, now + PONG_LIFETIME_NS, HOP_LIMIT_MAX, (Hop(request.destination, now),)),
        mac=bytes(NONCE_BYTES),
    )
    route = routes.steady(packet)
    if route is None:
        return None
    wait_ns = round(_answer_bytes(request) * 8 * SECOND / route.rates_bps[0])
    return _Leg(
        ping.number,
        packet,
        route,
        arrival.predicted_at,
        wait_ns * (route.path[1] == arrival.path[-2]),
    )


# --- paths --------------------------------------------------------------------------------------

_Ends: TypeAlias = tuple[NodeId, NodeId, int]
"""The key of a route query: (source, destination, payload size in bytes)."""


class _RouteFinder:
    """Finds stable routes by querying a router, and caches them per node pair and tick."""

    def __init__(self, router: Router, plan: ContactPlan, span: tuple[Instant, Instant]) -> None:
        self._router = router
        self._plan = plan
        self._span = span
        self._paths: dict[tuple[_Ends, Instant], tuple[Path, Duration]] = {}
        self._steady: dict[tuple[_Ends, Instant], _Route | None] = {}
        self._routes: dict[Path, _Route] = {}
        in_orbit = np.array([kind == "satellite" for kind in plan.kinds])
        self._laser_begins: list[Instant] = plan.begin[in_orbit[plan.a] & in_orbit[plan.b]].tolist()
        self.has_seen_waits = False
        """Whether any query found no route, or a route that takes a second or more."""

    def steady(self, packet: Packet) -> _Route | None:
        """Return the packet's route, or None unless all relays will choose it with links ready."""
        ends = (packet.source, packet.destination, len(packet.payload))
        now = packet.sent_at
        key = ends, now - now % TREE_TICK_NS
        if key not in self._steady:
            self._steady[key] = self._steady_in(*key)
        route = self._steady[key]
        return route if route is not None and route.begin <= now else None

    def _steady_in(self, ends: _Ends, tick: Instant) -> _Route | None:
        path, flight_ns = self._path(ends, tick)
        first = max(self._span[0], tick - TREE_TICK_NS)
        last = tick + TREE_TICK_NS
        if not 1 < len(path) < HOP_LIMIT_MAX - 1 or flight_ns > TREE_TICK_NS:
            return None
        # A better path can appear between two ticks only when a contact begins, so probe there too.
        begins = self._begins(path, (first, last + flight_ns))
        probes = [first, last, *(at - early for at in begins for early in (0, flight_ns))]
        probes = [at for at in probes if first <= at <= last]
        if len(probes) > _PROBES_MAX or any(self._path(ends, at)[0] != path for at in probes):
            return None
        route = self._routes.get(path)
        if route is None or not route.begin <= last < route.finish:
            route = self._route(path, last)
        is_lasting = route is not None and last + 2 * flight_ns < min(route.finish, self._span[1])
        return route if is_lasting else None

    def _path(self, ends: _Ends, at: Instant) -> tuple[Path, Duration]:
        """Return the path that the router predicts at a given time, and its travel time.

        The path is empty if there is no route or if the route waits for a contact.
        """
        if (ends, at) not in self._paths:
            found = self._router.predict(ends[0], ends[1], at, ends[2])
            hops = found.hops if found else ()
            vertex = self._router.node_index.vertex
            waits = found is None or found.arrive - at > sum(h.arrive - h.depart for h in hops)
            self.has_seen_waits |= found is None or found.arrive - at >= SECOND
            path = () if found is None or waits else tuple(vertex[node] for node in found.path)
            self._paths[ends, at] = path, found.arrive - at if found else 0
        return self._paths[ends, at]

    def _begins(self, path: Path, window: tuple[Instant, Instant]) -> list[Instant]:
        """Return the start times, strictly inside `window`, of contacts that could change a path.

        These are all inter-satellite contacts, and the contacts of the path's two endpoints.
        """
        low, high = window
        lasers = self._laser_begins
        begins = lasers[bisect_left(lasers, low + 1) : bisect_left(lasers, high)]
        for site in (path[0], path[-1]):
            contacts = self._plan.contacts_of(site)
            cut = (bisect_left(contacts, at, key=lambda each: each.begin) for at in (low + 1, high))
            begins += [contact.begin for contact in contacts[slice(*cut)]]
        return begins

    def _route(self, path: Path, at: Instant) -> _Route | None:
        """Build the route for a path from the contacts open at `at`, or None if one is missing."""
        plan = self._plan
        links = list(pairwise(path))
        contacts = [contact for a, b in links if (contact := plan.open_contact(a, b, at))]
        if len(contacts) < len(links):
            return None
        newest = max(contact.begin for contact in contacts)
        light_ns = max(plan.light_time_ns(a, b, max(newest, plan.start)) for a, b in links)
        route = self._routes[path] = _Route(
            path,
            tuple(contact.rate_bps for contact in contacts),
            begin=newest + (HANDSHAKE_LIGHT_TIMES + 5) * light_ns,
            finish=min(contact.finish for contact in contacts),
        )
        return route


# --- timing -------------------------------------------------------------------------------------


def _travel(plan: ContactPlan, legs: Sequence[_Leg]) -> tuple[Hops, dict[int, ComputedPacket]]:
    """Compute the timing of all legs, vectorised by hop: all first hops, then all second hops.

    Returns:
        The table of all hops, and the result of each leg by packet number.
    """
    if not legs:
        return NO_HOPS, {}
    counts = np.array([len(leg.route.rates_bps) for leg in legs])
    sites = np.zeros((len(legs), counts.max() + 1), np.int64)
    rates = np.ones((len(legs), counts.max()))
    for row, leg in enumerate(legs):
        sites[row, : counts[row] + 1] = leg.route.path
        rates[row, : counts[row]] = leg.route.rates_bps
    number, now, predicted, wait, size, answer = np.array([_start_of(leg) for leg in legs]).T.copy()
    growth = len(msgspec.msgpack.encode(legs[0].packet.hops[0]))
    sending = np.zeros(len(legs), np.int64)
    steps = []
    for step in range(counts.max()):
        on = np.flatnonzero(counts > step)
        a = sites[on, step]
        b = sites[on, step + 1]
        rate = rates[on, step]
        frame = size[on] + step * growth + 2 * (step >= _SHORT_ARRAY_MAX)
        depart = now[on] + wait[on] * (step == 0)
        sent = depart + _sending_ns(frame, rate)
        light = _light_ns(plan, a, b, depart)
        arrive = sent + light
        accepted = arrive + _sending_ns(answer[on], rate) + light
        steps.append(
            Hops(number[on], a, b, now[on], depart, sent, arrive, accepted, frame, answer[on])
        )
        sending[on] += sent - depart
        predicted[on] += _light_ns(plan, a, b, predicted[on])
        now[on] = arrive
    ends = zip(legs, predicted.tolist(), now.tolist(), sending.tolist(), strict=True)
    computed = {
        leg.number: ComputedPacket(at, leg.route.path, arrived, leg.route.path, ns, leg.wait_ns)
        for leg, at, arrived, ns in ends
    }
    return Hops(*map(np.concatenate, zip(*steps, strict=True))), computed


def _start_of(leg: _Leg) -> tuple[int, ...]:
    packet = leg.packet
    size = len(protocols.LINK.encode(packet)) + LENGTH_BYTES
    return leg.number, packet.sent_at, leg.predicted_from, leg.wait_ns, size, _answer_bytes(packet)


def _answer_bytes(packet: Packet) -> int:
    return len(protocols.LINK.encode(Accepted(packet.id, 1))) + LENGTH_BYTES


def _sending_ns(size_bytes: IntArray, rate_bps: np.ndarray) -> IntArray:
    sending: IntArray = np.rint(size_bytes * 8 * SECOND / rate_bps).astype(np.int64)
    return sending


def _light_ns(plan: ContactPlan, a: IntArray, b: IntArray, at: IntArray) -> IntArray:
    assert plan.trajectory is not None
    here, there = (plan.trajectory.site_positions_km(sites, at) for sites in (a, b))
    distance_km = np.linalg.norm(here - there, axis=1)
    light: IntArray = np.rint(distance_km / SPEED_OF_LIGHT_KM_S * SECOND).astype(np.int64)
    return light


def _contending_packets(hops: Hops) -> IntArray:
    """Return the numbers of the packets whose transmissions would overlap on some link."""
    order = np.lexsort((hops.ready, hops.b, hops.a))
    a = hops.a[order]
    b = hops.b[order]
    number = hops.number[order]
    is_early = hops.ready[order][1:] < hops.sent[order][:-1]
    contends = (a[1:] == a[:-1]) & (b[1:] == b[:-1]) & is_early
    numbers: IntArray = np.union1d(number[1:][contends], number[:-1][contends])
    return numbers
