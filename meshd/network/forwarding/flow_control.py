"""Decides when a packet may cross its next link, and how long to wait for the acknowledgement."""

from enum import Enum, auto

from msgspec.structs import replace

from meshd.cluster.cluster import Cluster
from meshd.cluster.tolerances import TRANSFER
from meshd.network.forwarding.clock_offsets import expiry
from meshd.network.forwarding.custody import Custody, CustodyStore
from meshd.network.forwarding.fair_queue import Flow, is_datagram
from meshd.network.forwarding.lanes import Lane, LinkLanes, frame_bytes
from meshd.routing.router import NextHop, Router
from protocols.forward import Packet
from protocols.priority import Priority
from protocols.types import SECOND, Duration, Instant, NodeId

ACK_MARGIN_NS = 2 * SECOND
"""Minimum time, beyond the round-trip light time, to wait for a packet's acknowledgement.

The margin is multiplied by the number of the transmission attempt.
"""

LATENESS_FACTOR = 2
"""Factor applied to a neighbour's recent acknowledgement delay in the retransmission timeout.

Without this adaptation, an overloaded neighbour would receive every packet twice and fall further
behind.
"""

PATIENCE_MAX_NS = 30 * SECOND
"""Longest wait that a neighbour's lateness adds. The link may recover long before a longer one."""

RATE_REVIEW_NS = SECOND
"""Time for which the planned rates and the light time of a link are reused."""


class LaneVerdict(Enum):
    """The outcome of offering a packet to its next link."""

    SENT = auto()
    """The packet counts as in flight, and the caller must transmit it."""
    QUEUED = auto()
    TOO_LATE = auto()
    """The packet would expire behind others, and the caller must drop it."""


class FlowControl:
    """Moves the packets of a `CustodyStore` through the queues and windows of their lanes."""

    def __init__(self, router: Router, cluster: Cluster, custody: CustodyStore) -> None:
        self._router = router
        self._cluster = cluster
        self._custody = custody

    def offer(self, custody: Custody, hop: NextHop, now: Instant) -> LaneVerdict:
        """Send or queue a packet whose next link is ready. A retransmission never waits."""
        packet = custody.packet
        # Routes count a packet's transmission on a planned link, but not on a standing one.
        if byte_ns := self._router.measured_byte_times_ns(hop.node)[0]:
            sending_ns = round(frame_bytes(packet) * byte_ns)
            hop = replace(hop, hop_ns=hop.hop_ns + sending_ns, arrive=hop.arrive + sending_ns)
        link = self._custody.link(hop.node)
        lane = link.lanes[packet.priority]
        wait_ns = 0
        if lane.flight_count:
            if now >= link.planned_until:
                self.review_link(hop, packet, now)
            wait_ns = lane.link_wait_ns()
        if custody.sent_to != hop.node:
            queue = lane.queue
            is_behind = queue.count and queue.head() != custody.key
            if is_behind or (lane.flight_count and lane.is_full(frame_bytes(packet))):
                return self._enqueue(custody, lane, hop, now)
            # The wait is an estimate, so a packet needs a margin if another can take its place.
            margin_ns = (wait_ns + hop.hop_ns) // 4 if queue.count > 1 else 0
            is_delayed = (wait_ns or custody.queued_for) and not packet.durable
            if is_delayed and wait_ns + margin_ns > _slack_ns(packet, hop, now):
                lane.on_overflow(now)
                return LaneVerdict.TOO_LATE
        self._start_flight(custody, link, hop.node, now + wait_ns + 2 * hop.hop_ns, now)
        return LaneVerdict.SENT

    def on_link_ready(self, node: NodeId, now: Instant) -> None:
        """Adopt the budget of a new link, as a neighbour may have restarted with another one.

        If it is smaller, the packets for that neighbour are parked, and the caller must route them.
        As retransmissions they would all pass the window at once.
        """
        link = self._custody.links.get(node)
        if link is None:
            return
        budget = self._custody.shared_budget(node)
        if budget < link.budget:
            for key in self._custody.bound_for(node):
                packet = self._custody.packets[key].packet
                self._custody.update(Custody(packet, None, now, is_parked=True))
        link.budget = budget

    def review_link(self, hop: NextHop, packet: Packet, now: Instant) -> None:
        """Bring the planned rates and the light time of a packet's next link up to date."""
        link = self._custody.link(hop.node)
        if now >= link.planned_until:
            byte_ns = self._router.byte_times_ns(hop.node, now)
            light_ns = max(0, hop.hop_ns - round(len(packet.payload) * byte_ns[0]))
            link.set_plan(byte_ns, light_ns, now + RATE_REVIEW_NS)

    def _enqueue(self, custody: Custody, lane: Lane, hop: NextHop, now: Instant) -> LaneVerdict:
        """Let a packet wait for its turn, unless it is a datagram that would arrive too late.

        A queue may take half of a packet's slack if further hops follow, and nearly all otherwise.
        """
        packet = custody.packet
        if custody.queued_for == hop.node:
            return LaneVerdict.QUEUED
        lane.on_overflow(now)
        if is_datagram(packet):
            slack_ns = _slack_ns(packet, hop, now)
            allowed_ns = slack_ns * 9 // 10 if hop.node == packet.destination else slack_ns // 2
            wait_ns = lane.queue_wait_ns(Flow.of(packet), frame_bytes(packet))
            if wait_ns + lane.link_wait_ns() > allowed_ns:
                return LaneVerdict.TOO_LATE
        queued = Custody(
            packet, None, expiry(packet), 0, hop.node, custody.busy_count, queued_at=now
        )
        self._custody.update(queued)
        return LaneVerdict.QUEUED

    def _start_flight(
        self, custody: Custody, link: LinkLanes, node: NodeId, due_at: Instant, now: Instant
    ) -> None:
        """Count a first or further transmission, and set the timer for the next one.

        The wait is longer for a neighbour that has been late, but not beyond the packet's expiry,
        when its source must learn of the loss.
        """
        packet = custody.packet
        tries = custody.tries + 1 if custody.sent_to == node else 1
        pace = self._cluster.local_health.pace
        wake_at = due_at + pace.stretch(ACK_MARGIN_NS) * tries
        patience_ns = LATENESS_FACTOR * link.late_ns * tries
        if due_at + patience_ns > wake_at:
            patient_until = due_at + min(patience_ns, self._cluster.pace.stretch(PATIENCE_MAX_NS))
            wake_at = max(wake_at, min(patient_until, expiry(packet)))
        if tries > 1:
            lane = link.lanes[packet.priority]
            lane.repeated_bytes += frame_bytes(packet)
            lane.repeated_at = now
            self._custody.update(replace(custody, wake_at=wake_at, tries=tries))
            return
        self._custody.update(
            Custody(
                packet=packet,
                sent_to=node,
                wake_at=wake_at,
                tries=1,
                busy_count=custody.busy_count,
                due_at=due_at,
                sent_at=now,
                ahead_bytes=link.lanes[packet.priority].flight_bytes,
                queued_at=custody.queued_at if custody.queued_for == node else 0,
            )
        )

    def on_accepted(self, node: NodeId, custody: Custody, now: Instant) -> None:
        """Learn from the round trip of a packet that has just left custody."""
        packet = custody.packet
        link = self._custody.link(node)
        link.pace = self._cluster.local_health.pace  # A busy processor is not a thin link.
        late_ns = now - custody.due_at
        link.late_ns = max(late_ns, link.late_ns * 7 // 8)
        lane = link.lanes[packet.priority]
        lane.answered = custody.sent_at, now
        if custody.sent_at >= lane.repeated_at:
            lane.repeated_bytes = 0
        if custody.tries == 1 and lane.may_learn(now - custody.sent_at):
            lane.on_answer(custody.sent_at, custody.ahead_bytes, frame_bytes(packet), now)
        if packet.priority is not Priority.BULK:
            self._cluster.local_health.on_late_answer(late_ns)
        elif custody.tries == 1:
            lane.on_crossed(custody.ahead_bytes + frame_bytes(packet), now - custody.sent_at)

    def on_busy(self, node: NodeId, custody: Custody, delay_ns: Duration, now: Instant) -> None:
        """Schedule the retry of a packet that a neighbour has refused as "busy".

        A large node must not offer a small one its whole store after every `delay_ns`. Its bulk
        therefore keeps its place in the window, and its other packets wait longer in proportion.
        """
        store = self._custody
        budget = store.link(node).budget
        packet = custody.packet
        if packet.priority is Priority.BULK and budget < store.budget:
            custody = replace(custody, tries=0)
        else:
            by_count = (len(store.packets) - store.bulk_count) // budget.custody_packets
            delay_ns *= max(1, by_count, (store.bytes - store.bulk_bytes) // budget.custody_bytes)
            custody = Custody(packet, None, now, busy_count=custody.busy_count, is_parked=True)
        wake_at = min(now + delay_ns, expiry(packet))
        store.update(replace(custody, wake_at=wake_at, busy_count=custody.busy_count + 1))

    def behind_earlier_until(self, custody: Custody) -> Instant:
        """Return the time until which to postpone the retransmission of a packet, or 0 not to.

        While a slow link is still acknowledging packets that were sent earlier, this packet is
        presumed to be queued behind them rather than lost. Nor is it lost while a standing link
        is still transmitting it, at a rate that may have been measured only since it was sent. On
        such a link, the packets of other priorities may be ahead of it too, and so may needless
        retransmissions, each of which would otherwise cause the next.
        """
        if custody.sent_to is None or not custody.tries:
            return 0
        lane = self._custody.lane(custody.sent_to, custody.packet.priority)
        byte_ns = self._router.measured_byte_times_ns(custody.sent_to)[0]
        lanes = self._custody.link(custody.sent_to).lanes
        others_ns = round(byte_ns * (sum(each.flight_bytes for each in lanes) - lane.flight_bytes))
        if lane.answered is None or lane.answered[0] > custody.sent_at:
            sending_ns = round((custody.ahead_bytes + frame_bytes(custody.packet)) * byte_ns)
            sent_by = custody.sent_at + 2 * sending_ns + others_ns
            return sending_ns and min(sent_by, expiry(custody.packet))
        since = max(lane.answered[1], custody.sent_at) if others_ns else lane.answered[1]
        next_at = since + 2 * others_ns + round(frame_bytes(custody.packet) * lane.byte_ns)
        next_at += round(lane.repeated_bytes * byte_ns)
        margin_ns = self._cluster.local_health.pace.stretch(ACK_MARGIN_NS)
        return min(next_at + margin_ns, expiry(custody.packet))


def _slack_ns(packet: Packet, hop: NextHop, now: Instant) -> Duration:
    """Return how long a packet may wait for its next hop and still arrive before it expires."""
    arrives_at = now + hop.hop_ns
    if not TRANSFER.is_gap(hop.arrive - arrives_at):  # A later gap would absorb the wait.
        arrives_at = hop.arrive
    return expiry(packet) - arrives_at
