"""The way of most packets by arithmetic, all at once, in a mesh in which nothing fails.

A relay routes by a search that is up to a tick old. Where a router finds one and the same path,
without a wait, from a tick before a packet leaves until a tick after, every relay on it agrees. The
packet's instants are then sums of transmission and light times. All other packets are left to
events: those near a change of path, and those that want one link at once.

What this leaves out is that a computed packet and one of the events may meet on a link. So it is
done only under a load at which such a wait is a matter of microseconds.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import NamedTuple, TypeAlias

import msgspec
import numpy as np

import protocols
from meshd.contacts.plan import ContactPlan
from meshd.contacts.trajectory import IntArray
from meshd.forwarding.custody import FLIGHT_BYTES_MAX, HELD_MAX
from meshd.forwarding.echo import PING_PORT, PONG_LIFETIME_NS, PONG_PORT
from meshd.routing.route_cache import TREE_TICK_NS
from meshd.routing.router import Router
from protocols.bounds import HOP_LIMIT_MAX
from protocols.forward import MAC_BYTES, Accepted, Hop, Packet, answer_id
from protocols.frame import LENGTH_BYTES
from protocols.types import MICROSECOND, SECOND, SPEED_OF_LIGHT_KM_S, Duration, Instant, NodeId
from sim.engine.links import HANDSHAKE_LIGHT_TIMES

LOAD_NS_MAX = 500 * MICROSECOND
"""What the slowest link may need for all the packets that the mesh is given in a second."""

HEADER_BYTES = 1_000
"""Of a packet that has come some twelve hops."""

_PROBES_MAX = 12
_SHORT_ARRAY_MAX = 15
"""msgpack takes two more bytes to count a longer one."""

Path: TypeAlias = tuple[int, ...]


class ComputedPacket(NamedTuple):
    """What becomes of a packet; of a ping, `path` is that of its answer."""

    predicted_at: Instant
    predicted_path: Path
    arrived_at: Instant
    path: Path
    sending_ns: Duration
    queued_ns: Duration


class Hops(NamedTuple):
    """Columns: a packet, by its number, goes from site `a` to site `b`."""

    number: IntArray
    a: IntArray
    b: IntArray
    ready: IntArray
    """When `a` routes it."""
    depart: IntArray
    sent: IntArray
    arrive: IntArray
    accepted: IntArray
    frame_bytes: IntArray
    answer_bytes: IntArray

    def where(self, rows: IntArray | np.ndarray) -> Hops:
        return Hops(*(column[rows] for column in self))


NO_HOPS = Hops(*(np.zeros(0, np.int64) for _ in Hops._fields))


class _Way(NamedTuple):
    """A path, the rates of its links, and when all of them are ready."""

    path: Path
    rates_bps: tuple[float, ...]
    begin: Instant
    finish: Instant


@dataclass(frozen=True, slots=True)
class _Leg:
    """A packet from its source to its destination; it may have to `wait` for the first link."""

    number: int
    packet: Packet
    way: _Way
    predicted_from: Instant
    wait_ns: Duration = 0


def compute_packets(
    router: Router, packets: Sequence[Packet], span: tuple[Instant, Instant]
) -> tuple[dict[str, ComputedPacket], Hops]:
    """By id, those packets whose way is plain, and their hops by departure.

    `packets` are all of a run, as they leave their sources and in order; `router` knows the plan
    and all nodes. Those that do not end within the span are left to events.
    """
    plan = router.plan
    if plan is None or plan.trajectory is None or not packets or not _is_light(plan, packets):
        return {}, NO_HOPS
    ways = _Ways(router, plan, span)
    legs = [
        _Leg(number, packet, way, packet.sent_at)
        for number, packet in enumerate(packets)
        if not packet.durable and (way := ways.steady(packet))
    ]
    out, there = _travel(plan, legs)
    pongs = [_pong(leg, there[leg.number], ways) for leg in legs if leg.packet.port == PING_PORT]
    back, home = _travel(plan, [leg for leg in pongs if leg is not None])
    hops = Hops(*map(np.concatenate, zip(out, back, strict=True)))
    met = set(_that_meet(hops).tolist())
    computed = {}
    for number, first in there.items():
        packet = packets[number]
        last = home.get(number) if packet.port == PING_PORT else first
        is_in_time = first.arrived_at - packet.sent_at < (packet.expires_at - packet.sent_at) // 2
        if last is not None and is_in_time and number not in met:
            sending_ns = first.sending_ns + last.sending_ns * (last is not first)
            computed[number] = last._replace(predicted_path=first.path, sending_ns=sending_ns)
    if len(packets) - len(computed) >= HELD_MAX and ways.has_seen_waits:
        return {}, NO_HOPS  # those that wait may fill a store, which then refuses all others
    hops = hops.where(np.isin(hops.number, list(computed)))
    by_id: dict[str, ComputedPacket] = {packets[n].id: each for n, each in computed.items()}
    return by_id, hops.where(np.argsort(hops.ready, kind="stable"))


def _is_light(plan: ContactPlan, packets: Sequence[Packet]) -> bool:
    instants = np.array([packet.sent_at for packet in packets])
    sizes = [(len(p.payload) + HEADER_BYTES) * (1 + (p.port == PING_PORT)) for p in packets]
    total = np.concatenate([[0], np.cumsum(sizes)])
    most = int((total[np.searchsorted(instants, instants + SECOND)] - total[:-1]).max())
    rate_bps = plan.rate_bps.min(initial=np.inf)
    return bool(most <= FLIGHT_BYTES_MAX and most * 8 * SECOND / rate_bps <= LOAD_NS_MAX)


def _pong(ping: _Leg, came: ComputedPacket, ways: _Ways) -> _Leg | None:
    """The answer to a ping. On the link by which that came it leaves behind the `Accepted`."""
    asked = ping.packet
    now = came.arrived_at
    packet = Packet(
        *(answer_id(asked.id, "~"), asked.destination, asked.source, PONG_PORT, asked.payload),
        *(now, now + PONG_LIFETIME_NS, HOP_LIMIT_MAX, (Hop(asked.destination, now),)),
        mac=bytes(MAC_BYTES),
    )
    way = ways.steady(packet)
    if way is None:
        return None
    wait_ns = round(_answer_bytes(asked) * 8 * SECOND / way.rates_bps[0])
    return _Leg(
        ping.number, packet, way, came.predicted_at, wait_ns * (way.path[1] == came.path[-2])
    )


# --- paths --------------------------------------------------------------------------------------

_Ends: TypeAlias = tuple[NodeId, NodeId, int]
"""Source, destination, and the bytes of a payload."""


class _Ways:
    """Asks a router for paths, once for each pair and tick."""

    def __init__(self, router: Router, plan: ContactPlan, span: tuple[Instant, Instant]) -> None:
        self._router = router
        self._plan = plan
        self._span = span
        self._paths: dict[tuple[_Ends, Instant], tuple[Path, Duration]] = {}
        self._steady: dict[tuple[_Ends, Instant], _Way | None] = {}
        self._ways: dict[Path, _Way] = {}
        in_orbit = np.array([kind == "satellite" for kind in plan.kinds])
        self._laser_begins: list[Instant] = plan.begin[in_orbit[plan.a] & in_orbit[plan.b]].tolist()
        self.has_seen_waits = False
        """Whether any packet may have to wait for a second or more."""

    def steady(self, packet: Packet) -> _Way | None:
        """The way of a packet, if every relay will choose it and have its link ready."""
        ends = (packet.source, packet.destination, len(packet.payload))
        now = packet.sent_at
        key = ends, now - now % TREE_TICK_NS
        if key not in self._steady:
            self._steady[key] = self._steady_in(*key)
        way = self._steady[key]
        return way if way is not None and way.begin <= now else None

    def _steady_in(self, ends: _Ends, tick: Instant) -> _Way | None:
        path, flight_ns = self._path(ends, tick)
        first = max(self._span[0], tick - TREE_TICK_NS)
        last = tick + TREE_TICK_NS
        if not 1 < len(path) < HOP_LIMIT_MAX - 1 or flight_ns > TREE_TICK_NS:
            return None
        # A better path that comes and goes between two ticks has a contact that begins there.
        begins = self._begins(path, (first, last + flight_ns))
        probes = [first, last, *(at - early for at in begins for early in (0, flight_ns))]
        probes = [at for at in probes if first <= at <= last]
        if len(probes) > _PROBES_MAX or any(self._path(ends, at)[0] != path for at in probes):
            return None
        way = self._ways.get(path)
        if way is None or not way.begin <= last < way.finish:
            way = self._way(path, last)
        is_lasting = way is not None and last + 2 * flight_ns < min(way.finish, self._span[1])
        return way if is_lasting else None

    def _path(self, ends: _Ends, at: Instant) -> tuple[Path, Duration]:
        """The router's path and how long it takes; empty if it waits, or if there is none."""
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
        """Of the contacts that a path between the same ends could have, after the window's own."""
        low, high = window
        lasers = self._laser_begins
        begins = lasers[bisect_left(lasers, low + 1) : bisect_left(lasers, high)]
        for site in (path[0], path[-1]):
            contacts = self._plan.contacts_of(site)
            cut = (bisect_left(contacts, at, key=lambda each: each.begin) for at in (low + 1, high))
            begins += [contact.begin for contact in contacts[slice(*cut)]]
        return begins

    def _way(self, path: Path, at: Instant) -> _Way | None:
        """By the contacts of an instant."""
        plan = self._plan
        links = list(pairwise(path))
        contacts = [contact for a, b in links if (contact := plan.open_contact(a, b, at))]
        if len(contacts) < len(links):
            return None
        newest = max(contact.begin for contact in contacts)
        light_ns = max(plan.light_time_ns(a, b, max(newest, plan.start)) for a, b in links)
        way = self._ways[path] = _Way(
            path,
            tuple(contact.rate_bps for contact in contacts),
            begin=newest + (HANDSHAKE_LIGHT_TIMES + 5) * light_ns,
            finish=min(contact.finish for contact in contacts),
        )
        return way


# --- instants -----------------------------------------------------------------------------------


def _travel(plan: ContactPlan, legs: Sequence[_Leg]) -> tuple[Hops, dict[int, ComputedPacket]]:
    """The first hops of all legs, then the second ones, and so on."""
    if not legs:
        return NO_HOPS, {}
    counts = np.array([len(leg.way.rates_bps) for leg in legs])
    sites = np.zeros((len(legs), counts.max() + 1), np.int64)
    rates = np.ones((len(legs), counts.max()))
    for row, leg in enumerate(legs):
        sites[row, : counts[row] + 1] = leg.way.path
        rates[row, : counts[row]] = leg.way.rates_bps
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
        leg.number: ComputedPacket(at, leg.way.path, arrived, leg.way.path, ns, leg.wait_ns)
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


def _that_meet(hops: Hops) -> IntArray:
    """The numbers of packets that want a link while another is sent on it."""
    order = np.lexsort((hops.ready, hops.b, hops.a))
    a = hops.a[order]
    b = hops.b[order]
    number = hops.number[order]
    is_early = hops.ready[order][1:] < hops.sent[order][:-1]
    meets = (a[1:] == a[:-1]) & (b[1:] == b[:-1]) & is_early
    numbers: IntArray = np.union1d(number[1:][meets], number[:-1][meets])
    return numbers
