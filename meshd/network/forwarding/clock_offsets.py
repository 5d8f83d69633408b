"""Measures the clock offset across each link, and translates the times in packets by it.

A packet's `sent_at` and `expires_at` are authenticated, and stay in the source's clock. Its hop
list is not, so each node that receives the packet translates the whole list into its own clock. The
first hop is the instant `sent_at`. The difference between the two is therefore the offset between
the source and the packet's holder, however many links lie between them.
"""

from dataclasses import dataclass

import msgspec

import protocols
from meshd.cluster.clocks import AGREEMENT_NS, CORRECTION_MAX_NS, correction_ns
from meshd.cluster.cluster import Cluster
from meshd.core import ClockMeasured, Effect, Note, SendFrame
from meshd.network.forwarding.handshake import Neighbour
from protocols.bounds import NANOSECONDS_MAX
from protocols.forward import Hop, Packet
from protocols.link import Heartbeat, Hello
from protocols.types import HOUR, MINUTE, SECOND, Duration, Instant, LinkId, NodeId

FRESH_NS = SECOND
"""Time for which a measured clock offset is beyond doubt, and the least time between two probes."""

HELD_NS = 5 * SECOND
"""Time that a packet may seem to have spent at a neighbour before their offset is measured anew."""

GROSS_NS = 5 * MINUTE
"""Apparent age of a hello that no delay on a link explains, but only a wrong clock."""


@dataclass(slots=True)
class _Estimate:
    """How far this node's clock is ahead of the clock at the other end of one link."""

    ahead_ns: Duration = 0
    delay_ns: Duration = NANOSECONDS_MAX
    """Half of the shortest round trip so far."""
    measured_at: Instant = 0
    probed_at: Instant = 0


class LinkClocks:
    """Keeps the clock offset across each ready link, and measures it again when it is in doubt."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._fresh_ns = cluster.pace.stretch(FRESH_NS)
        self._links: dict[LinkId, _Estimate] = {}

    def measure(
        self, link: LinkId, node: NodeId, reply: Hello | Heartbeat, now: Instant
    ) -> tuple[Duration, list[Effect]]:
        """Return a link's offset after a round trip, and the signal of any change.

        The round trip bounds the offset from both sides (Cristian's algorithm). The estimate is 0
        or stays as it is if the bounds allow that, so that a queue is not taken for an offset.
        """
        known = self._links.setdefault(link, _Estimate())
        least_ns = reply.answers - reply.sent_at - AGREEMENT_NS
        most_ns = now - reply.sent_at + AGREEMENT_NS
        known.measured_at = now
        known.delay_ns = min(known.delay_ns, max(0, now - reply.answers) // 2)
        if least_ns <= 0 <= most_ns:
            known.ahead_ns = 0
        elif not least_ns <= known.ahead_ns <= most_ns:
            known.ahead_ns = (least_ns + most_ns) // 2
        self._cluster.clocks.learn(node, known.ahead_ns)
        was_wrong = node in self._cluster.clocks.errors
        if now - reply.answers <= CORRECTION_MAX_NS:  # A longer round trip may span a step.
            self._compare(node, known.ahead_ns, now)
        ahead_ns = correction_ns(known.ahead_ns)
        is_news = ahead_ns != self._cluster.outages.ahead_ns(node)
        is_news |= was_wrong != (node in self._cluster.clocks.errors)
        return known.ahead_ns, [ClockMeasured(node, ahead_ns)] if is_news else []

    def on_hello(self, node: NodeId, hello: Hello, now: Instant) -> list[Effect]:
        """Report a known node whose first hello shows that one of the two clocks is far off.

        The handshake may never complete, since certificates and passes depend on the date. The
        note is repeated at most once an hour, which keeps the health report of the error current.
        """
        ahead_ns = now - hello.sent_at
        is_gross = abs(ahead_ns) > self._cluster.pace.stretch(GROSS_NS)
        if hello.answers or not is_gross or node not in self._cluster.directory.members:
            return []
        before = self._cluster.clocks.errors.get(node)
        is_news = before is None or before.at // HOUR != self._cluster.steady.read(now) // HOUR
        self._compare(node, ahead_ns, now)
        note = Note("clock-differs", {"node": node, "ahead_s": round(ahead_ns / SECOND)})
        return [note] if is_news else []

    def defers_to_peer(self, link: Neighbour) -> bool:
        """Return whether the peer's plan decides how long a link lasts, and not this node's.

        It does if the peer has dialled, and disagrees with a date to which this node has jumped.
        Closing the link would only make the peer redial for the rest of the pass.
        """
        has_jumped = self._cluster.steady.unconfirmed_ns != 0
        return has_jumped and not link.dialled and link.node in self._cluster.clocks.errors

    def _compare(self, node: NodeId, ahead_ns: Duration, now: Instant) -> None:
        steady = self._cluster.steady
        steady.on_neighbour(ahead_ns, now)
        self._cluster.clocks.on_measured(node, ahead_ns, steady.read(now))

    def end(self, link: LinkId) -> None:
        self._links.pop(link, None)

    def on_probe(self, link: LinkId, probe: Heartbeat, now: Instant) -> list[Effect]:
        """Return a probe in return, if the time in the peer's probe is not the expected one."""
        is_in_doubt = self._is_in_doubt(link, probe.sent_at, self._fresh_ns, now)
        return self.probe(link, now) if is_in_doubt else []

    def on_packet(self, link: LinkId, packet: Packet, now: Instant) -> tuple[Packet, bool]:
        """Translate a received packet, and return it with whether the offset is in doubt."""
        known = self._links.get(link)
        if known is None:
            return packet, False
        if now < known.measured_at + self._fresh_ns:
            return translated(packet, known.ahead_ns), False
        stamp = packet.hops[-1].arrived_at
        left_ns = expiry(packet) - stamp + AGREEMENT_NS
        age_max_ns = min(left_ns, self._cluster.pace.stretch(HELD_NS))
        return translated(packet, known.ahead_ns), self._is_in_doubt(link, stamp, age_max_ns, now)

    def probe(self, link: LinkId, now: Instant) -> list[Effect]:
        """Return the effect that starts a new measurement, unless one has just been started."""
        known = self._links[link]
        if now < known.probed_at + self._fresh_ns:
            return []
        known.probed_at = now
        return [SendFrame(link, protocols.LINK.encode(Heartbeat(now)))]

    def _is_in_doubt(
        self, link: LinkId, stamp: Instant, age_max_ns: Duration, now: Instant
    ) -> bool:
        """Return whether a time on the peer's clock suggests that either clock has been set.

        It does if it lies in the future, or was more than `age_max_ns` old when it was sent.
        """
        known = self._links[link]
        age_ns = now - stamp - known.ahead_ns
        is_plausible = -2 * AGREEMENT_NS <= age_ns <= age_max_ns + known.delay_ns
        return not is_plausible and now >= known.measured_at + self._fresh_ns


def translated(packet: Packet, ahead_ns: Duration) -> Packet:
    """Return a neighbour's packet with its hop times in a clock that is ahead by `ahead_ns`."""
    if not ahead_ns:
        return packet
    hops = (
        Hop(hop.node, min(max(0, hop.arrived_at + ahead_ns), NANOSECONDS_MAX))
        for hop in packet.hops
    )
    return msgspec.structs.replace(packet, hops=tuple(hops))


def source_offset_ns(packet: Packet) -> Duration:
    """Return how far the clock of a packet's holder is ahead of the clock of its source."""
    return packet.hops[0].arrived_at - packet.sent_at


def ahead_of_source_ns(packet: Packet) -> Duration:
    """Return `source_offset_ns`, limited to the largest correction that a relay may cause."""
    ahead_ns = packet.hops[0].arrived_at - packet.sent_at
    return ahead_ns and correction_ns(ahead_ns)


def expiry(packet: Packet) -> Instant:
    """Return the time until which a packet is carried, on the clock of the node that holds it.

    A relay whose clock is far ahead keeps the packet for what is left of its lifetime.
    """
    sent_at = packet.hops[0].arrived_at
    if sent_at == packet.sent_at:
        return packet.expires_at
    lifetime_ns = packet.expires_at - packet.sent_at
    return max(delivery_expiry(packet), min(sent_at, packet.hops[-1].arrived_at) + lifetime_ns)


def delivery_expiry(packet: Packet) -> Instant:
    """Return the time until which a packet's destination accepts it, which bounds any replay."""
    return packet.expires_at + ahead_of_source_ns(packet)


def spans_clocks(packet: Packet, offset_ns: Duration) -> bool:
    """Return whether a packet may pass between two nodes whose clocks differ by an offset.

    The node that is ahead finds the other's packets expired. It is not heard either, or it would
    keep its leases and its leaderships although it is deaf. A durable packet is always tried.
    """
    lifetime_ns = packet.expires_at - packet.sent_at
    return packet.durable or abs(offset_ns) <= CORRECTION_MAX_NS + lifetime_ns
