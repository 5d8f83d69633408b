"""Links computed directly from the contact plan, for meshes in which nothing fails.

Such a link becomes ready one handshake after its contact begins, and goes down when the contact
ends. Nothing unexpected happens, so the nodes do not gossip. `is_predictable` decides whether a
plan allows this shortcut.
"""

from collections.abc import Iterator, Set
from itertools import pairwise

import numpy as np

import protocols
from meshd.cluster.tolerances import PROMPT
from meshd.core import LinkDown, LinkUp
from meshd.network.forwarding.dialing import DIAL_TIMEOUT_NS, light_allowance_ns
from meshd.network.membership.membership import REVIEW_NS
from meshd.orbits.contacts.plan import ContactPlan
from meshd.orbits.contacts.trajectory import IntArray
from meshd.routing.earliest_arrival import earliest_arrival_at
from meshd.routing.overlay import Overlay
from meshd.routing.route_cache import TREE_TICK_NS
from meshd.routing.router import NextHop
from protocols.forward import Packet
from protocols.link import FEATURES, VERSION, Hello
from protocols.types import MILLISECOND, Duration, Instant, LinkId
from sim.engine.fast_path import FastPath
from sim.engine.hop_arithmetic import NO_HOPS, Hops
from sim.engine.host import Host
from sim.engine.links import HANDSHAKE_LIGHT_TIMES
from sim.engine.medium import Link, Medium, Transmission
from sim.engine.packet_node import PacketNode
from sim.engine.simulator import Simulator

RATE_MIN_BPS = 100e6
"""Minimum link rate at which gossip traffic may be left out of the simulation.

A gossip digest occupies a link for 5 us at this rate. On slower links it would delay packets
noticeably.
"""

_READY_LIGHT_TIMES = HANDSHAKE_LIGHT_TIMES + 4
"""Light times after which both ends of a new link have had their `Hello` answered, plus one."""


class PlannedLinks(FastPath):
    """A link layer that brings links up and down by the contact plan, without dialling.

    All nodes must be `PlannedNode`s.
    """

    def __init__(self, simulator: Simulator, medium: Medium, heartbeat_ns: Duration) -> None:
        super().__init__(simulator, medium, heartbeat_ns)
        self.tally.omit("signalling")  # Its nodes do not gossip.
        self.up_count = 0
        """The number of links that are ready at both ends."""
        self._latest: dict[tuple[int, int], tuple[Link, int]] = {}
        """The most recent link and the sender's side of it, by (sending site, receiving site)."""
        self._computed = NO_HOPS
        self._counted = 0
        self._first_departures: dict[tuple[int, int], Instant] = {}
        """The time of the first computed packet that each host routes in each tick, by (host,
        tick).
        """

    # --- packets computed in bulk (hop_arithmetic.py) -------------------------------------------

    def add_computed(self, hops: Hops, host_at: IntArray) -> None:
        """Register the hops of the packets that were computed in bulk instead of simulated.

        Args:
            hops: The hops in chronological order, as returned by `compute_packets`.
            host_at: The host index of each site of the plan.
        """
        self._computed = hops
        last_first = slice(None, None, -1)
        instants = hops.ready[last_first]
        keys = zip(
            host_at[hops.a[last_first]].tolist(), (instants // TREE_TICK_NS).tolist(), strict=True
        )
        self._first_departures = dict(zip(keys, instants.tolist(), strict=True))

    def catch_up(self, host: Host) -> None:
        """Tell a host's router about the first computed packet that it sent in the current tick.

        A router's cached search starts at the first departure of a tick. Call this before the node
        routes, so that it searches from the same time as in a full simulation.
        """
        now = self._simulator.now
        first = self._first_departures.get((host.index, now // TREE_TICK_NS))
        if first is not None and first <= now and host.node is not None:
            host.node.router.note_departure(first)

    def _next_hop_and_link(
        self, host: Host, node: PacketNode, packet: Packet
    ) -> tuple[NextHop, Link] | None:
        self.catch_up(host)
        return super()._next_hop_and_link(host, node, packet)

    def settle_all(self) -> None:
        """Settle all fast-path hops, and add computed traffic up to now to the links'
        byte counts.
        """
        super().settle_all()
        now = self._simulator.now
        begin = self._counted
        self._counted = int(np.searchsorted(self._computed.ready, now, "right"))
        if self._counted == begin:
            return
        hops = Hops(*(column[begin : self._counted] for column in self._computed))
        self.tally.add("data", int(hops.frame_bytes.sum()), len(hops.a))
        self.tally.add("ack", int(hops.answer_bytes.sum()), len(hops.a))
        senders = np.concatenate([hops.a, hops.b])
        receivers = np.concatenate([hops.b, hops.a])
        directions, rows = np.unique(senders << 32 | receivers, return_inverse=True)
        sizes = np.bincount(rows, np.concatenate([hops.frame_bytes, hops.answer_bytes]))
        for direction, size in zip(directions.tolist(), sizes.tolist(), strict=True):
            link, side = self._latest[divmod(direction, 1 << 32)]
            transmitter = link.transmitters[side]
            transmitter.taken_bytes += int(size)
            transmitter.free_at = max(transmitter.free_at, now)
            self._medium.changed_links.add(link.id)

    def computed_in_custody(self) -> list[int]:
        """Return the sending site of each computed packet that is awaiting its acknowledgement."""
        now = self._simulator.now
        hops = self._computed
        rows = slice(*np.searchsorted(hops.ready, (now - 2 * TREE_TICK_NS, now), "right"))
        sites: list[int] = hops.a[rows][hops.accepted[rows] > now].tolist()
        return sites

    # --- links ----------------------------------------------------------------------------------

    def follow_plan(self, plan: ContactPlan, end: Instant) -> None:
        """Schedule a link for every contact between two hosts from now until `end`."""
        simulator = self._simulator
        hosts = {plan.site_of(host.config.site): host for host in simulator.hosts_by_index}
        sites = {site for site in hosts if site is not None}
        for a, b, begin, _ in _contacts(plan, sites, (simulator.now, end)):
            ends = (a, b) if hosts[a].id < hosts[b].id else (b, a)  # the lower id dials
            simulator.schedule(begin, self._shake_hands, (plan, ends, *map(hosts.get, ends)))

    def _shake_hands(
        self, plan: ContactPlan, sites: tuple[int, int], dialler: Host, listener: Host
    ) -> None:
        """Create the link of a contact, and schedule when each end becomes ready and goes down.

        The timing reproduces `LinkLayer.open` and the four `Hello` messages that follow it.
        """
        now = self._simulator.now
        channel = self._medium.channel_between(dialler.index, listener.index, now)
        assert channel is not None and channel.finish is not None
        accepted = now + HANDSHAKE_LIGHT_TIMES * channel.light_time(now)
        ends = dialler.index, listener.index
        link = Link(LinkId(len(self.all_links) + 1), ends, channel, accepted)
        self.all_links.append(link)
        self._latest[sites] = (link, 0)
        self._latest[sites[1], sites[0]] = (link, 1)
        hosts = (dialler, listener)
        up = (accepted + channel.light_time(accepted), accepted)
        arrivals = [self._send_hello(plan, hosts[side], link, up[side], 0) for side in (0, 1)]
        for side, host in enumerate(hosts):
            other = hosts[1 - side]
            ready = self._send_hello(plan, other, link, arrivals[side], up[side])
            if ready < channel.finish:
                self._simulator.schedule(ready, self._on_ready, (host, other, link))
                self._simulator.schedule(channel.finish, self._on_contact_end, (host, link))

    def _send_hello(
        self, plan: ContactPlan, host: Host, link: Link, at: Instant, answers: Instant
    ) -> Instant:
        """Transmit a `Hello` at `at` and return its arrival time.

        If the contact has already ended, the result is `at`, which is then not before the end.
        """
        hello = Hello(
            *(VERSION, host.id, host.name, plan.sky_digest, plan.policy_code, False, at, answers),
            *(host.config.trust.certificate, FEATURES + host.config.budget.features),
        )
        size = len(protocols.LINK.encode(hello))
        sent = self._medium.transmit(link, link.side(host.index), size, at)
        return sent.arrive if isinstance(sent, Transmission) else at

    def _on_ready(self, host: Host, other: Host, link: Link) -> None:
        self._attach(host, link)
        self.up_count += link.id in other.links
        self._simulator.deliver(host, LinkUp(link.id, other.id, link.ends[0] == host.index))

    def _on_contact_end(self, host: Host, link: Link) -> None:
        self._detach(host, link.id)
        self.up_count -= link.id in self._host_at(link, 1 - link.side(host.index)).links
        self._simulator.deliver(host, LinkDown(link.id, "contact-ended"))


def is_predictable(plan: ContactPlan, sites: Set[int], span: tuple[Instant, Instant]) -> bool:
    """Return whether `PlannedLinks` reproduces the links and routes of real nodes at these sites.

    It does not if a link is slow or very long, or if two contacts of one pair are so close that the
    dial of the first would still affect the second. A contact that is too short for a handshake
    makes its two ends suspect each other. That is acceptable as long as another path connects them,
    because routes then stay the same.
    """
    if plan.rate_bps.min(initial=RATE_MIN_BPS) < RATE_MIN_BPS:
        return False
    if plan.fibre or not plan.is_symmetric:  # the arithmetic of hops models neither
        return False
    overlay = Overlay(absent=frozenset(range(plan.n_sites)) - sites)
    free_at: dict[tuple[int, int], Instant] = {}
    for a, b, begin, finish in _contacts(plan, sites, span):
        light = plan.light_time_ns(a, b, begin)
        if light_allowance_ns(light) or begin < free_at.get((a, b), begin):
            return False
        free_at[a, b] = finish + 1 + 2 * light
        if finish - begin <= _READY_LIGHT_TIMES * light + MILLISECOND:
            free_at[a, b] = finish + DIAL_TIMEOUT_NS
            instants = range(begin, span[1], REVIEW_NS)
            if any(_wait_ns(plan, overlay, (a, b), at) > PROMPT.limit_ns // 2 for at in instants):
                return False
    return True


def _contacts(
    plan: ContactPlan, sites: Set[int], span: tuple[Instant, Instant]
) -> Iterator[tuple[int, int, Instant, Instant]]:
    """Yield (a, b, begin, finish) for each contact between these sites that overlaps `span`.

    Contacts are ordered by start time, and `begin` is clamped to the start of the span.
    """
    start, end = span
    for a, b, begin, finish, _ in plan.all_contacts():
        if begin > end:
            return
        if finish > start and a in sites and b in sites:
            yield a, b, max(begin, start), finish


def _wait_ns(plan: ContactPlan, overlay: Overlay, ends: tuple[int, int], at: Instant) -> Duration:
    """Return how long the earliest route between two sites waits for contacts to open.

    The result is the limit of `PROMPT` if there is no route.
    """
    tree = earliest_arrival_at(plan, ends[0], at, overlay, ends[1])
    hops = tree.path(ends[1])
    if not hops:
        return PROMPT.limit_ns
    return hops[0].depart - at + sum(after.depart - hop.arrive for hop, after in pairwise(hops))
