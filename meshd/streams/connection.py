"""Connection: one end of a stream of ordered bytes over packets.

Custody carries packets over hand-overs, but it reorders them, and a relay that dies takes those in
its custody with it. So the ends acknowledge and send again, as TCP does (RFC 6298). The mesh drops
nothing when it is full, so the congestion window follows delay, not loss.

Times are real nanoseconds, whatever the speed of the mission clock.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass

from protocols.stream import SEGMENT_BYTES_MAX, WINDOW_BYTES, Segment, Target
from protocols.types import MILLISECOND, SECOND, Duration, Instant

ACK_DELAY_NS = 200 * MILLISECOND
LARGE_ACK_DELAY_NS = 20 * MILLISECOND
"""An acknowledgement waits so long for bytes to travel with: less for a large segment, whose sender
sets its window by the round trip.
"""

RESEND_MIN_NS = 500 * MILLISECOND
RESEND_MAX_NS = 8 * SECOND
KEEPALIVE_NS = 10 * SECOND

SILENCE_MAX_NS = 120 * SECOND
"""A stream outlasts a gap between two contacts that is shorter."""

QUEUE_NS = 50 * MILLISECOND
"""The window shrinks while a round trip takes this much longer than twice the shortest."""

FLIGHT_MIN_BYTES = 2 * SEGMENT_BYTES_MAX
FLIGHT_FIRST_BYTES = 8 * SEGMENT_BYTES_MAX
SEGMENTS_MAX = 1_024
"""In flight, and waiting at a receiver for an earlier one."""


@dataclass(slots=True)
class _Sent:
    offset: int
    data: bytes
    fin: bool
    at: Instant
    is_resent: bool = False

    @property
    def end(self) -> int:
        return self.offset + len(self.data) + self.fin


class RttEstimator:
    """Measured round trips, and the time-out and the window that follow from them."""

    def __init__(self) -> None:
        self.window_bytes = FLIGHT_FIRST_BYTES
        self.min_rtt = self.srtt = self.rttvar = 0
        self._timeout_ns = SECOND

    def measure(self, round_trip_ns: Duration, acked_bytes: int) -> None:
        """`acked_bytes` is 0 for a writer that does not use its window: that stays as it is."""
        if not self.srtt:
            self.min_rtt = self.srtt = round_trip_ns
            self.rttvar = round_trip_ns // 2
        self.min_rtt = min(self.min_rtt, round_trip_ns)
        self.rttvar += (abs(round_trip_ns - self.srtt) - self.rttvar) // 4
        self.srtt += (round_trip_ns - self.srtt) // 8
        self._timeout_ns = self.srtt + max(RESEND_MIN_NS, 4 * self.rttvar)
        is_queued = round_trip_ns > 2 * self.min_rtt + QUEUE_NS
        window = self.window_bytes + (-acked_bytes // 2 if is_queued else acked_bytes)
        self.window_bytes = min(max(window, FLIGHT_MIN_BYTES), WINDOW_BYTES)

    def timeout_ns(self, timeouts: int) -> Duration:
        return max(self._timeout_ns, min(self._timeout_ns << min(timeouts, 8), RESEND_MAX_NS))


class Connection:
    """Call `poll` after anything else, and at `next_deadline`; it returns what is to be sent."""

    def __init__(self, stream: int, target: Target | None, now: Instant) -> None:
        """The opener has a `target`."""
        self.stream = stream
        self.target = target
        """None once the other end has been heard."""
        self._heard_at = self._spoke_at = now
        # Sending
        self._unsent = bytearray()
        self._is_finishing = self._is_fin_sent = False
        self._flight: deque[_Sent] = deque()
        self._offset = 0
        self._limit = WINDOW_BYTES
        self._rtt = RttEstimator()
        self._resend_at: Instant = 0
        self._timeouts = 0
        self._again: list[_Sent] = []
        # Receiving
        self._readable: deque[bytes] = deque()
        self._early: dict[int, Segment] = {}
        self._early_bytes = 0
        self._received = self._read = self._reported_ack = self._reported_read = 0
        self._has_fin = False
        self._ack_at: Instant | None = None if target is None else now

    # --- the program's side -----------------------------------------------------------------------

    def write(self, data: bytes) -> None:
        assert not self._is_finishing
        self._unsent += data

    def finish(self) -> None:
        """No more bytes in this direction."""
        self._is_finishing = True

    def read(self) -> bytes:
        """The next bytes that have come in order; none while there are none."""
        data = self._readable.popleft() if self._readable else b""
        self._read += len(data)
        return data

    @property
    def unsent_bytes(self) -> int:
        return len(self._unsent)

    @property
    def flight_bytes(self) -> int:
        return self._offset - self._flight[0].offset if self._flight else 0

    @property
    def is_read_out(self) -> bool:
        return self._has_fin and not self._readable

    @property
    def is_closed(self) -> bool:
        """Both directions have ended, and each end knows."""
        is_sent = self._is_fin_sent and not self._flight
        return is_sent and self.is_read_out and self._ack_at is None

    def is_silent(self, now: Instant) -> bool:
        return now - self._heard_at >= SILENCE_MAX_NS

    # --- the mesh's side --------------------------------------------------------------------------

    def on_heard(self, now: Instant) -> None:
        self._heard_at = now
        self.target = None

    def on_segment(self, segment: Segment, now: Instant) -> None:
        self.on_heard(now)
        self._limit = max(self._limit, segment.limit)
        self._on_ack(segment.ack, now)
        if segment.data or segment.fin:
            self._on_bytes(segment)
        elif segment.target is None:
            return
        is_large = len(segment.data) > SEGMENT_BYTES_MAX // 8
        due = now + (0 if segment.fin else LARGE_ACK_DELAY_NS if is_large else ACK_DELAY_NS)
        self._ack_at = min(due, self._ack_at or due)

    def resend(self) -> None:
        """The path has failed: all that is not acknowledged leaves again."""
        self._again = list(self._flight)

    def poll(self, now: Instant) -> list[Segment]:
        if self._flight and now >= self._resend_at:
            # The first alone: the others may only be waiting for a contact.
            self._again = self._again or [self._flight[0]]
            self._timeouts += 1
            self._resend_at = now + self._rtt.timeout_ns(self._timeouts)
        for sent in self._again:
            sent.is_resent = True
        leaving = [*self._again, *self._cut(now)]
        self._again = []
        if not leaving and self._owes_ack(now):
            leaving = [_Sent(self._offset, b"", False, now)]
        if leaving:
            self._spoke_at = now
            self._ack_at = None
            self._reported_ack, self._reported_read = self._received, self._read
        state = self._received, self._read + WINDOW_BYTES, self.target
        return [Segment(self.stream, sent.offset, sent.data, sent.fin, *state) for sent in leaving]

    def next_deadline(self) -> Instant:
        at = min(self._keepalive_at, self._heard_at + SILENCE_MAX_NS)
        at = min(at, self._resend_at) if self._flight else at
        return min(at, self._ack_at or at)

    @property
    def _keepalive_at(self) -> Instant:
        return self._spoke_at + (KEEPALIVE_NS if self.target is None else SECOND)

    def _owes_ack(self, now: Instant) -> bool:
        return (
            now >= min(self._keepalive_at, now + 1 if self._ack_at is None else self._ack_at)
            or self._received - self._reported_ack >= FLIGHT_MIN_BYTES
            or self._read - self._reported_read >= WINDOW_BYTES // 4
        )

    def _cut(self, now: Instant) -> list[_Sent]:
        """New segments, as far as both windows allow."""
        new: list[_Sent] = []
        while (self._unsent or self._is_finishing) and not self._is_fin_sent:
            size = min(len(self._unsent), SEGMENT_BYTES_MAX, self._limit - self._offset)
            is_full = self.flight_bytes >= self._rtt.window_bytes
            if is_full or len(self._flight) >= SEGMENTS_MAX or (self._unsent and size <= 0):
                break
            data = bytes(memoryview(self._unsent)[:size])
            del self._unsent[:size]
            self._is_fin_sent = self._is_finishing and not self._unsent
            if not self._flight:
                self._resend_at = now + self._rtt.timeout_ns(0)
            new.append(_Sent(self._offset, data, self._is_fin_sent, now))
            self._flight.append(new[-1])
            self._offset = new[-1].end
        return new

    def _on_ack(self, ack: int, now: Instant) -> None:
        acked: list[_Sent] = []
        while self._flight and self._flight[0].end <= ack:
            acked.append(self._flight.popleft())
        if not acked:
            return
        if self._timeouts:  # the path works again; what is still missing was lost with the first
            self._again = [sent for sent in self._flight if not sent.is_resent]
        elif not any(sent.is_resent for sent in acked):  # Karn's rule
            size = acked[-1].end - acked[0].offset
            was_used = 2 * (self.flight_bytes + size) > self._rtt.window_bytes
            self._rtt.measure(now - acked[-1].at, size * was_used)
        self._timeouts = 0
        self._resend_at = now + self._rtt.timeout_ns(0)

    def _on_bytes(self, segment: Segment) -> None:
        offset = segment.offset
        size = len(segment.data)
        is_new = offset >= self._received and offset not in self._early and not self._has_fin
        is_crowded = len(self._early) >= SEGMENTS_MAX or self._early_bytes + size > WINDOW_BYTES
        if not is_new or offset + size > self._read + WINDOW_BYTES:
            return
        if is_crowded and offset > self._received:
            return
        self._early[offset] = segment
        self._early_bytes += size
        while not self._has_fin and (ready := self._early.pop(self._received, None)):
            self._early_bytes -= len(ready.data)
            self._received += len(ready.data) + ready.fin
            self._has_fin = ready.fin
            if ready.data:
                self._readable.append(ready.data)
