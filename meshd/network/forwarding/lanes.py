"""The send window and the queue of each neighbour and class, which together form a *lane*.

A window holds twice its link's bandwidth-delay product, which keeps the link busy. All further
packets wait in the lane's queue, where they can still be refused, rerouted or passed by another
source's. The rate comes from the plan, and from the acknowledgements if those contradict it.
"""

import math

from meshd.base.waits import Pace
from meshd.network.forwarding.fair_queue import FairQueue, Flow
from protocols.bounds import CHUNK_BYTES_MAX
from protocols.forward import Packet
from protocols.priority import Priority
from protocols.transfer_budget import DEFAULT_BUDGET, TransferBudget
from protocols.types import MILLISECOND, SECOND, Duration, Instant

FLIGHT_BYTES_MAX = 1 << 20
"""The send window of a link whose rate is not known yet, and what no other class can take away."""

BULK_FLIGHT_FACTOR = 4
"""Factor by which that first window is larger for bulk. It sustains 200 Mb/s over 150 ms."""

LINK_FLIGHT_BYTES_MAX = DEFAULT_BUDGET.link_bytes
"""Largest send window for control and interactive packets, whatever the budget.

Nothing of its own class overtakes a packet in flight, so more would delay small messages.
"""

FLIGHT_PACKETS_MIN = 2
"""Number of packets that any window admits, so that one is sent while the other is acknowledged."""

WINDOW_BYTES_MIN = 32 << 10
"""Smallest send window, unless the link needs more than `WINDOW_NS_MAX` to send it."""

WINDOW_NS_MAX = 2 * SECOND
"""Transmission time to which the smallest send window is reduced on a thin link."""

ALLOWANCE_NS = 100 * MILLISECOND
"""Time by which a window exceeds two round trips, for busy processors and for disks."""

SMALL_FRAME_BYTES = 2_048
"""Size up to which the rate of packets is usually limited by processors, and not by their link."""

SMALL_WINDOW_NS = 600 * MILLISECOND
"""Transmission time that the window of an unplanned link holds for such small packets.

Busy processors look like a slow link. A shorter window would shrink their batches of packets, which
makes them slower still.
"""

PERSISTENT_NS = 200 * MILLISECOND
"""Time for which packets must have waited without a break before a link counts as full."""

CALM_NS = 3 * SECOND
"""Time without a full window after which a lane may forget that its link is slow.

If a pause in the load made it forget, the next burst would flood the link with a first window.
"""

SMOOTHING = 4
"""Number of late acknowledgements over which the estimate of a lane's rate follows them."""

PROOF_DECAY = 1.125
"""Factor by which each slower acknowledgement lowers the rate that a lane has proven."""

HEADER_BYTES = 210
"""Typical size of a packet's frame without its payload and its lists of nodes."""

NODE_BYTES = 60
"""Typical size of a node in a packet's lists of hops and of dead links."""


def frame_bytes(packet: Packet) -> int:
    """Estimate the size of a packet on a link, without encoding it."""
    nodes = len(packet.hops) + 2 * len(packet.dead)
    return len(packet.payload) + HEADER_BYTES + nodes * NODE_BYTES


class LinkLanes:
    """The three lanes to one neighbour, and what they know about their link."""

    def __init__(self, pace: Pace, budget: TransferBudget = DEFAULT_BUDGET) -> None:
        self.pace = pace
        self.budget = budget
        """The smaller of the two nodes' budgets.

        Beyond its `link_bytes` in flight, each class is held to `FLIGHT_BYTES_MAX`.
        """
        self.lanes = tuple(Lane(self, priority) for priority in Priority)
        self.byte_ns = 0.0
        """The planned time to send one byte to the neighbour, or 0 if the link is not planned."""
        self.back_byte_ns = 0.0
        """The same for the neighbour's direction."""
        self.round_trip_ns: Duration = 0
        self.planned_until: Instant = 0
        """The time from which these three values must be looked up again."""
        self.late_ns: Duration = 0
        """Decaying maximum of the time by which acknowledgements have been later than predicted."""
        self.received_bytes = 0
        """Decaying maximum of the neighbour's packets, one of which may precede each answer."""

    @property
    def flight_bytes(self) -> int:
        control, interactive, bulk = self.lanes
        return control.flight_bytes + interactive.flight_bytes + bulk.flight_bytes

    @property
    def has_queue(self) -> bool:
        control, interactive, bulk = self.lanes
        return bool(control.queue.count or interactive.queue.count or bulk.queue.count)

    def has_packets_max(self, priority: Priority) -> bool:
        """Return whether as many packets are in flight as the smaller node could hold in custody.

        More would overflow its send queue, with the packets or with their acknowledgements.
        """
        control, interactive, bulk = self.lanes
        data_count = interactive.flight_count + bulk.flight_count
        return (
            control.flight_count + data_count >= self.budget.custody_packets
            or (priority is not Priority.CONTROL and data_count >= self.budget.data_packets)
            or (priority is Priority.BULK and bulk.flight_count >= self.budget.bulk_packets)
        )

    def set_plan(self, byte_ns: tuple[float, float], light_ns: Duration, until: Instant) -> None:
        """Record the planned time of a byte in each direction, and the one-way light time."""
        if byte_ns[0] != self.byte_ns:
            for lane in self.lanes:
                lane.measured_byte_ns = 0.0
        self.byte_ns, self.back_byte_ns = byte_ns
        self.round_trip_ns = 2 * light_ns
        self.planned_until = until

    def on_received(self, size_bytes: int) -> None:
        self.received_bytes = max(size_bytes, self.received_bytes * 7 // 8)


class Lane:
    """The packets of one class that are in flight to a neighbour, or wait for their turn."""

    def __init__(self, link: LinkLanes, priority: Priority) -> None:
        self._link = link
        self._priority = priority
        self.queue = FairQueue()
        self._full_since: Instant = 0
        """The start of the latest period in which packets have kept finding the window full."""
        self._full_at: Instant = 0
        self.flight_count = 0
        self.flight_bytes = 0
        self.payload_bytes = 0
        """The size of the payloads in flight and in the queue."""
        self.measured_byte_ns = 0.0
        """The time that a byte has lately taken, or 0 if nothing contradicts the plan."""
        self.proven_byte_ns = math.inf
        """The least time in which a byte has lately crossed, which bounds the rate from below."""
        self.answered: tuple[Instant, Instant] | None = None
        """The times at which the latest acknowledged packet was sent and acknowledged."""
        self.repeated_bytes: int = 0
        """Size of the retransmissions that may still occupy the link."""
        self.repeated_at: Instant = 0
        """Time of the latest retransmission, which has passed once a later packet is answered."""

    # --- the window -------------------------------------------------------------------------------

    @property
    def byte_ns(self) -> float:
        """The time that the lane takes for one byte, or 0 if that is not known."""
        return self.measured_byte_ns or self._link.byte_ns

    @property
    def window_bytes(self) -> float:
        byte_ns = self.byte_ns
        if not byte_ns:
            return self._first_window_bytes()
        least = min(WINDOW_BYTES_MIN, self._link.pace.stretch(WINDOW_NS_MAX) / byte_ns)
        return max(least, min(self._window_ns() / byte_ns, self._window_bytes_max()))

    def _window_bytes_max(self) -> int:
        is_bulk = self._priority is Priority.BULK
        return self._link.budget.link_bytes if is_bulk else LINK_FLIGHT_BYTES_MAX

    def is_full(self, size_bytes: int) -> bool:
        """Return whether a packet must wait until earlier ones have been acknowledged."""
        if self.flight_count < FLIGHT_PACKETS_MIN:
            return False
        if self._link.has_packets_max(self._priority):
            return True
        if size_bytes > 2 * CHUNK_BYTES_MAX:  # Headers must not keep a window's last run out.
            size_bytes -= CHUNK_BYTES_MAX
        flight_bytes = self.flight_bytes + size_bytes
        if flight_bytes <= FLIGHT_BYTES_MAX and flight_bytes * self.byte_ns <= ALLOWANCE_NS:
            return False  # No window is that small, so it need not be computed.
        if flight_bytes > self._small_window_bytes(size_bytes) and flight_bytes > self.window_bytes:
            return True
        is_link_full = self._link.flight_bytes + size_bytes > self._link.budget.link_bytes
        return is_link_full and flight_bytes > FLIGHT_BYTES_MAX

    def _small_window_bytes(self, size_bytes: int) -> float:
        """Return the wider window for a small packet on a link that is only measured, or else 0."""
        if size_bytes > SMALL_FRAME_BYTES or self._link.byte_ns or not self.byte_ns:
            return 0
        return min(self._link.pace.stretch(SMALL_WINDOW_NS) / self.byte_ns, FLIGHT_BYTES_MAX)

    def _first_window_bytes(self) -> int:
        return FLIGHT_BYTES_MAX * (BULK_FLIGHT_FACTOR if self._priority is Priority.BULK else 1)

    def _answer_ns(self) -> float:
        """Return the time from the end of a transmission until its acknowledgement is due."""
        link = self._link
        return link.round_trip_ns + link.received_bytes * (link.back_byte_ns or self.byte_ns)

    def _window_ns(self) -> float:
        """Return the transmission time that the window should hold."""
        link = self._link
        return link.round_trip_ns + self._answer_ns() + link.pace.stretch(ALLOWANCE_NS)

    def on_crossed(self, crossed_bytes: int, delay_ns: Duration) -> None:
        """Record that a packet and those ahead of it were acknowledged within `delay_ns`."""
        sample_ns = max(1, delay_ns) / crossed_bytes
        self.proven_byte_ns = min(sample_ns, self.proven_byte_ns * PROOF_DECAY)

    def may_learn(self, delay_ns: Duration) -> bool:
        """Return whether an acknowledgement could change the rate. Most punctual ones cannot."""
        return delay_ns > ALLOWANCE_NS or self.measured_byte_ns > 0 or self.queue.count > 0

    def on_answer(self, sent_at: Instant, ahead_bytes: int, size_bytes: int, now: Instant) -> None:
        """Correct the rate by the acknowledgement of a packet that was transmitted only once.

        The bytes that were in flight with the packet have crossed within its round trip, except
        for the packet that was being transmitted already. This gives a lower bound of the rate. If
        the answer is late, the bound is the rate itself.

        Args:
            ahead_bytes: The bytes of this lane that were in flight when the packet was sent.
        """
        if not (ahead_bytes or self.measured_byte_ns):
            return
        delay_ns = max(1, now - sent_at)
        crossed_bytes = ahead_bytes + size_bytes
        window_ns = self._window_ns()
        assumed_ns = self._link.byte_ns or window_ns / self._first_window_bytes()
        byte_ns = self.measured_byte_ns or assumed_ns
        least_bytes = max(ahead_bytes, size_bytes)
        if delay_ns < byte_ns * least_bytes and (self.queue or self.measured_byte_ns):
            byte_ns = self.measured_byte_ns = delay_ns / least_bytes
        elif delay_ns > window_ns and ahead_bytes:
            # A few small packets that were held up say little about how long large ones take.
            slower_ns = delay_ns / max(crossed_bytes, WINDOW_BYTES_MIN // 2) - byte_ns
            if slower_ns > 0:
                byte_ns = self.measured_byte_ns = byte_ns + slower_ns / SMOOTHING
            elif self.queue and self._link.byte_ns:
                # With two packets in flight, the lower bound is too weak to show a recovery.
                faster_ns = byte_ns - max(assumed_ns, delay_ns / crossed_bytes)
                if faster_ns > 0:
                    byte_ns = self.measured_byte_ns = byte_ns - faster_ns / SMOOTHING
        has_recovered = not self.flight_count or 2 * delay_ns < window_ns
        is_calm = not self.queue and now - self._full_at > self._link.pace.stretch(CALM_NS)
        if byte_ns > assumed_ns and has_recovered and is_calm:
            self.measured_byte_ns = 0.0

    # --- waits ------------------------------------------------------------------------------------

    def link_wait_ns(self) -> Duration:
        """Return how long a packet that is sent now waits behind those in flight.

        Routes count a packet's own transmission at the planned rate, or not at all without a plan.
        What it takes beyond that is included here, for a packet as large as those in flight.
        """
        if not self.flight_bytes or not (byte_ns := self.byte_ns):
            return 0
        unplanned_ns = max(0.0, byte_ns - self._link.byte_ns)
        own_ns = unplanned_ns * self.flight_bytes / self.flight_count
        return round(max(0, self.flight_bytes * byte_ns - self._answer_ns()) + own_ns)

    def queue_wait_ns(self, flow: Flow, size_bytes: int = 0) -> Duration:
        """Return how long a further packet of a flow would wait for the window."""
        return round(self.queue.bytes_before(flow, size_bytes) * self.drain_byte_ns())

    def drain_byte_ns(self) -> float:
        """Return the time in which a byte leaves the queue, which the largest window may limit."""
        return max(self.byte_ns, self._link.round_trip_ns / self._window_bytes_max())

    def on_overflow(self, now: Instant) -> None:
        """Record that a packet has found the window full."""
        if not self._is_overflowing(now):
            self._full_since = now
        self._full_at = now

    def _is_overflowing(self, now: Instant) -> bool:
        """Return whether packets wait, or have just been refused because they could not wait."""
        return bool(self.queue) or now - self._full_at <= self._link.pace.stretch(ALLOWANCE_NS)

    def is_backlogged(self, now: Instant) -> bool:
        """Return whether the window has stayed full, as opposed to holding up a short burst."""
        since = now - self._link.pace.stretch(PERSISTENT_NS)
        return self._full_since <= since and self._is_overflowing(now)
