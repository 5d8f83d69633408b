"""One endpoint of a reliable, ordered byte stream over the mesh's packets, modelled on TCP.

Hop-by-hop custody transfer carries packets across handovers, but it can reorder them, and a relay
that crashes loses the packets that it holds. The endpoints therefore use cumulative
acknowledgements, retransmission with exponential backoff (after RFC 6298) and a receive window for
flow control. A congested mesh queues packets instead of dropping them, so congestion control reacts
to delay and not to loss.

All times are nanoseconds of real time, regardless of the speed of the mission clock.
"""

from collections import deque
from dataclasses import dataclass

from meshd.base.waits import Backoff
from protocols.stream import (
    NO_TICKET,
    SEGMENT_BYTES_MAX,
    SILENCE_MAX_NS,
    WINDOW_BYTES,
    Segment,
    Target,
)
from protocols.types import MILLISECOND, SECOND, Duration, Instant

ACK_DELAY_NS = 200 * MILLISECOND
"""Maximum time for which an acknowledgement is delayed so that it can piggyback on
outgoing data.
"""

LARGE_ACK_DELAY_NS = 20 * MILLISECOND
"""Maximum acknowledgement delay for a large segment (above 1/8 of the maximum segment size).

This delay is short because a bulk sender sizes its congestion window from the measured RTT.
"""

RTO_MARGIN_MIN_NS = 500 * MILLISECOND
"""Minimum amount by which the retransmission timeout exceeds the smoothed RTT."""

BACKOFF_MAX_NS = 8 * SECOND
"""Limit up to which exponential backoff may raise the retransmission timeout."""

KEEPALIVE_NS = 10 * SECOND
"""Time without sending after which an endpoint sends an empty segment as a keepalive."""

QUEUE_NS = 50 * MILLISECOND
"""Queueing delay that signals congestion.

The congestion window shrinks while RTT samples exceed twice the minimum RTT by more than this.
"""

FLIGHT_MIN_BYTES = 2 * SEGMENT_BYTES_MAX
"""Minimum congestion window. A receiver also acknowledges at once after this many bytes."""

FLIGHT_FIRST_BYTES = 8 * SEGMENT_BYTES_MAX
"""Initial congestion window of a stream."""

BULK_SEGMENT_BYTES = SEGMENT_BYTES_MAX // 4
"""Segment size of data that is written as bulk. One holds up a link of 1 Mb/s for 0.26 s."""

THIN_SEGMENT_BYTES = BULK_SEGMENT_BYTES // 4
"""Size of all segments on a thin route. One holds up a link of 0.25 Mb/s for 0.26 s."""

THIN_FLIGHT_NS = 2 * SECOND
"""Transmission time that the window holds on a thin route, on top of the minimum RTT."""

SEGMENTS_MAX = 1_024
"""Maximum number of unacknowledged segments at a sender, and of out-of-order ones at a receiver."""


@dataclass(slots=True)
class _Sent:
    """A segment that has been sent and is kept for retransmission until it is acknowledged."""

    offset: int
    data: bytes
    fin: bool
    at: Instant
    """Time of the first transmission."""
    is_retransmitted: bool = False

    @property
    def end(self) -> int:
        """The stream offset just after this segment. As in TCP, a FIN counts as one byte."""
        return self.offset + len(self.data) + self.fin


class RttEstimator:
    """Estimates round-trip time (RTT), and derives the retransmission timeout and congestion
    window.

    `srtt` and `rttvar` are smoothed as in RFC 6298, with gains of 1/8 and 1/4. The timeout starts
    at 1 s and is then `srtt + max(RTO_MARGIN_MIN_NS, 4 * rttvar)`. `min_rtt` is the lowest sample
    so far. All three are in nanoseconds, and are 0 before the first sample.
    """

    def __init__(self) -> None:
        self.window_bytes = FLIGHT_FIRST_BYTES
        """The congestion window: no new segment is sent while this many bytes are in flight."""
        self.min_rtt = self.srtt = self.rttvar = 0
        self._timeout_ns = SECOND

    def measure(self, round_trip_ns: Duration, acked_bytes: int) -> None:
        """Update the RTT estimates, the timeout and the congestion window with one RTT sample.

        The window grows by `acked_bytes`, or shrinks by half of that if the sample shows queueing.

        Args:
            round_trip_ns: Time from sending a segment to receiving its acknowledgement.
            acked_bytes: Number of bytes newly acknowledged. Pass 0 if the sender is not filling its
                window (it is application-limited), to leave the window unchanged.
        """
        if not self.srtt:
            self.min_rtt = self.srtt = round_trip_ns
            self.rttvar = round_trip_ns // 2
        self.min_rtt = min(self.min_rtt, round_trip_ns)
        self.rttvar += (abs(round_trip_ns - self.srtt) - self.rttvar) // 4
        self.srtt += (round_trip_ns - self.srtt) // 8
        self._timeout_ns = self.srtt + max(RTO_MARGIN_MIN_NS, 4 * self.rttvar)
        is_queued = round_trip_ns > 2 * self.min_rtt + QUEUE_NS
        window = self.window_bytes + (-acked_bytes // 2 if is_queued else acked_bytes)
        self.window_bytes = min(max(window, FLIGHT_MIN_BYTES), WINDOW_BYTES)

    def timeout_ns(self, timeouts: int) -> Duration:
        """Return the retransmission timeout after the given number of consecutive timeouts.

        Each timeout doubles the result (exponential backoff), up to `BACKOFF_MAX_NS`. The result is
        never less than the timeout estimated from the RTT.
        """
        return max(self._timeout_ns, Backoff(self._timeout_ns, BACKOFF_MAX_NS).delay_ns(timeouts))


class Connection:
    """Sans-I/O state machine for one endpoint of a reliable, bidirectional byte stream.

    Call `poll` after every other call, and when `next_deadline` is reached. It returns the segments
    to send to the peer.
    """

    def __init__(
        self, stream: int, target: Target | None, now: Instant, ticket: int | None = None
    ) -> None:
        """Create one endpoint of a stream.

        Args:
            stream: The stream id, which both endpoints share.
            target: The service to connect to if this endpoint opens the stream, or None if it
                accepts the stream.
            now: The current real time.
            ticket: The opener's ticket (see `meshd.network.streams.admission`). With `NO_TICKET`,
            no data
                is sent until the peer has issued one, or has accepted the stream without.
        """
        self.stream = stream
        self.target = target
        """The service to connect to, which every segment carries until the peer replies;
        then None.
        """
        self.ticket = ticket
        """The ticket that accompanies `target`; None once the peer has replied."""
        self.ack_delay_ns = ACK_DELAY_NS
        """Delay of the acknowledgements after the first. Both endpoints must have the same."""
        self._heard_at = self._last_sent_at = now
        # Sending
        self._unsent = bytearray()
        self._is_finishing = self._is_fin_sent = False
        self._flight: deque[_Sent] = deque()
        self._offset = 0
        self.bulk_until = 0
        """The stream offset just after the latest data that was written as bulk."""
        self.thin_byte_ns = 0.0
        """The time of one byte if the writer knows the route to be thin, and otherwise 0."""
        self._limit = WINDOW_BYTES
        self._rtt = RttEstimator()
        self._retransmit_at: Instant = 0
        self._timeouts = 0
        self._to_retransmit: list[_Sent] = []
        # Receiving
        self._readable: deque[bytes] = deque()
        self._out_of_order: dict[int, Segment] = {}
        self._out_of_order_bytes = 0
        self._received = self._read = self._reported_ack = self._reported_read = 0
        self._has_fin = False
        self._ack_at: Instant | None = None if target is None else now

    # --- application interface --------------------------------------------------------------------

    def write(self, data: bytes, *, is_bulk: bool = False) -> None:
        """Append bytes to the send buffer, which has no size limit of its own.

        Args:
            is_bulk: Send the buffer in smaller segments, between which other packets can pass.
        """
        assert not self._is_finishing
        self._unsent += data
        if is_bulk:
            self.bulk_until = self._offset + len(self._unsent)

    def finish(self) -> None:
        """Close the sending direction (half-close). A FIN follows the data already written."""
        self._is_finishing = True

    def read(self) -> bytes:
        """Return the next chunk of in-order data, or b"" if none is available yet.

        Reading frees space in the receive window, which lets the peer send more.
        """
        data = self._readable.popleft() if self._readable else b""
        self._read += len(data)
        return data

    @property
    def unsent_bytes(self) -> int:
        """Number of bytes that have been written but not yet sent."""
        return len(self._unsent)

    @property
    def flight_bytes(self) -> int:
        """Number of bytes that have been sent but not yet acknowledged."""
        return self._offset - self._flight[0].offset if self._flight else 0

    @property
    def acknowledged_bytes(self) -> int:
        """Number of bytes that the peer has acknowledged since the stream was opened."""
        return self._offset - self.flight_bytes

    @property
    def written_bytes(self) -> int:
        """Number of bytes that have been written since the stream was opened."""
        return self._offset + len(self._unsent)

    @property
    def is_at_eof(self) -> bool:
        """Whether the peer has finished sending and all of its data has been read."""
        return self._has_fin and not self._readable

    @property
    def is_closed(self) -> bool:
        """Whether both directions have finished and both FINs have been acknowledged."""
        is_sent = self._is_fin_sent and not self._flight
        return is_sent and self.is_at_eof and self._ack_at is None

    def is_silent(self, now: Instant) -> bool:
        """Return whether nothing has arrived from the peer for `SILENCE_MAX_NS`."""
        return now - self._heard_at >= SILENCE_MAX_NS

    # --- network interface ------------------------------------------------------------------------

    def on_heard(self, now: Instant) -> None:
        """Record that a packet has arrived from the peer, which shows that the stream is open."""
        self._heard_at = now
        self.target = self.ticket = None

    def reopen(self, ticket: int, now: Instant) -> None:
        """Open the stream again with a new ticket, after the peer has refused the previous one."""
        self.ticket = ticket
        self._ack_at = now
        self.retransmit_all()

    def on_segment(self, segment: Segment, now: Instant) -> None:
        """Process a segment from the peer: its acknowledgement, its receive window and its data.

        An outdated acknowledgement is no sign of life. A peer that has restarted, and then received
        a delayed opening segment, would otherwise keep a stream open that can never continue.
        """
        if segment.ack >= self._offset - self.flight_bytes:
            self.on_heard(now)
        self._limit = max(self._limit, segment.limit)
        self._on_ack(segment.ack, now)
        if segment.data or segment.fin:
            self._on_bytes(segment)
        elif segment.target is None:
            return
        is_large = len(segment.data) > SEGMENT_BYTES_MAX // 8
        delay_ns = self.ack_delay_ns if self._reported_ack else ACK_DELAY_NS
        due = now + (0 if segment.fin else LARGE_ACK_DELAY_NS if is_large else delay_ns)
        self._ack_at = min(due, self._ack_at or due)

    def retransmit_all(self) -> None:
        """Make the next `poll` retransmit every unacknowledged segment, after a path has failed."""
        self._to_retransmit = list(self._flight)

    def poll(self, now: Instant) -> list[Segment]:
        """Return the segments to send now: retransmissions, new data, or a bare acknowledgement."""
        if self._flight and now >= self._retransmit_at:
            # Retransmit only the oldest segment: the rest may just be queued for a later contact.
            self._to_retransmit = self._to_retransmit or [self._flight[0]]
            self._timeouts += 1
            self._retransmit_at = now + self._timeout_ns(self._timeouts)
        for sent in self._to_retransmit:
            sent.is_retransmitted = True
        outgoing = [*self._to_retransmit, *self._new_segments(now)]
        self._to_retransmit = []
        if not outgoing and self._owes_ack(now):
            outgoing = [_Sent(self._offset, b"", False, now)]
        if outgoing:
            self._last_sent_at = now
            self._ack_at = None
            self._reported_ack = self._received
            self._reported_read = self._read
        state = self._received, self._read + WINDOW_BYTES, self.target, self.ticket
        return [Segment(self.stream, sent.offset, sent.data, sent.fin, *state) for sent in outgoing]

    def next_deadline(self) -> Instant:
        """Return the time at which the next timer expires and `poll` must be called."""
        at = min(self._keepalive_at, self._heard_at + SILENCE_MAX_NS)
        at = min(at, self._retransmit_at) if self._flight else at
        return min(at, self._ack_at or at)

    @property
    def _keepalive_at(self) -> Instant:
        return self._last_sent_at + (KEEPALIVE_NS if self.target is None else SECOND)

    def _timeout_ns(self, timeouts: int) -> Duration:
        """Return the retransmission timeout, with the time of two segments on a thin route."""
        timeout_ns = self._rtt.timeout_ns(timeouts) + self.ack_delay_ns - ACK_DELAY_NS
        return timeout_ns + round(2 * THIN_SEGMENT_BYTES * self.thin_byte_ns)

    def _window_bytes(self) -> float:
        """Return the congestion window. On a thin route, a full one would expire in its queue."""
        if not self.thin_byte_ns:
            return self._rtt.window_bytes
        return min(self._rtt.window_bytes, (self._rtt.min_rtt + THIN_FLIGHT_NS) / self.thin_byte_ns)

    def _owes_ack(self, now: Instant) -> bool:
        """Return whether an acknowledgement, a window update or a keepalive is due."""
        return (
            now >= min(self._keepalive_at, now + 1 if self._ack_at is None else self._ack_at)
            or self._received - self._reported_ack >= FLIGHT_MIN_BYTES
            or self._read - self._reported_read >= WINDOW_BYTES // 4
        )

    def _new_segments(self, now: Instant) -> list[_Sent]:
        """Split unsent data into segments, as far as the congestion and receive windows allow."""
        new: list[_Sent] = []
        if self.ticket == NO_TICKET:
            return new
        while (self._unsent or self._is_finishing) and not self._is_fin_sent:
            size_max = BULK_SEGMENT_BYTES if self._offset < self.bulk_until else SEGMENT_BYTES_MAX
            size_max = THIN_SEGMENT_BYTES if self.thin_byte_ns else size_max
            size = min(len(self._unsent), size_max, self._limit - self._offset)
            is_full = self.flight_bytes >= self._window_bytes()
            if is_full or len(self._flight) >= SEGMENTS_MAX or (self._unsent and size <= 0):
                break
            data = bytes(memoryview(self._unsent)[:size])
            del self._unsent[:size]
            self._is_fin_sent = self._is_finishing and not self._unsent
            if not self._flight:
                self._retransmit_at = now + self._timeout_ns(0)
            new.append(_Sent(self._offset, data, self._is_fin_sent, now))
            self._flight.append(new[-1])
            self._offset = new[-1].end
        return new

    def _on_ack(self, ack: int, now: Instant) -> None:
        """Release the segments that a cumulative acknowledgement covers, and take an RTT sample."""
        acked: list[_Sent] = []
        while self._flight and self._flight[0].end <= ack:
            acked.append(self._flight.popleft())
        if not acked:
            return
        if self._timeouts:  # The path has recovered, so presume the unacknowledged segments lost.
            self._to_retransmit = [sent for sent in self._flight if not sent.is_retransmitted]
        elif not any(sent.is_retransmitted for sent in acked):  # Karn's rule
            size = acked[-1].end - acked[0].offset
            was_used = 2 * (self.flight_bytes + size) > self._rtt.window_bytes
            self._rtt.measure(now - acked[-1].at, size * was_used)
        self._timeouts = 0
        self._retransmit_at = now + self._timeout_ns(0)

    def _on_bytes(self, segment: Segment) -> None:
        """Buffer a segment's data, and make readable whatever is now in order.

        Duplicates and segments beyond the receive window are dropped.
        """
        offset = segment.offset
        size = len(segment.data)
        is_new = offset >= self._received and offset not in self._out_of_order and not self._has_fin
        is_buffer_full = (
            len(self._out_of_order) >= SEGMENTS_MAX
            or self._out_of_order_bytes + size > WINDOW_BYTES
        )
        if not is_new or offset + size > self._read + WINDOW_BYTES:
            return
        if is_buffer_full and offset > self._received:
            return
        self._out_of_order[offset] = segment
        self._out_of_order_bytes += size
        while not self._has_fin and (ready := self._out_of_order.pop(self._received, None)):
            self._out_of_order_bytes -= len(ready.data)
            self._received += len(ready.data) + ready.fin
            self._has_fin = ready.fin
            if ready.data:
                self._readable.append(ready.data)
