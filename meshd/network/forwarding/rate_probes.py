"""Measurement of the data rates of a link that no contact plan describes.

This is variable packet size probing, as in pathchar. A padded heartbeat takes longer to cross the
link than the hello did, and the difference is the transmission time of its additional bytes. Both
ends compute it from the same two timestamps, in which the offset of their clocks cancels. Queues
only add to a sample, so the fastest one counts. A hello that was held up would make every probe
seem fast, so until a sample is conclusive, later probes are also compared with a plain heartbeat.

The packets that have waited for a link leave before it is measured, and then hold up the probes. A
new link is therefore assumed to be as thin as the previous one to its peer, until a sample differs.
"""

from dataclasses import dataclass
from typing import NamedTuple

from meshd.core import Effect, SendFrame
from meshd.routing.earliest_arrival import transmission_ns
from meshd.routing.route_rates import THIN_BPS, bytes_within
from protocols import LINK
from protocols.bounds import PAYLOAD_BYTES_MAX
from protocols.link import Heartbeat, Hello, PaddedHeartbeat
from protocols.types import MILLISECOND, SECOND, Duration, Instant, LinkId, NodeId

PADDING_BYTES_MIN = 1_024
"""Bytes by which the first probe is larger than a hello. They take 2 s at 4 kb/s."""

PADDING_BYTES_MAX = 8_192
"""The same for the largest probe, which still fits in the initial congestion window of TCP."""

JITTER_NS = 10 * MILLISECOND
"""Time that is added to each sample, because the hello itself may have been held up."""

CONCLUSIVE_NS = 200 * MILLISECOND
"""Transmission time from which a probe shows a rate, even if it is not of the largest size."""

FAST_BPS = 0.8 * THIN_BPS
"""Sample from which a direction is fast. With `JITTER_NS`, a link of `THIN_BPS` yields 87%."""

RATE_STEP = 1.1
"""Factor by which a sample must exceed the known rate to replace it, which costs gossip."""

FINE_RATE_STEP = 1.05
"""The same where gossip costs little, because the smallest probe crosses in `CONCLUSIVE_NS`."""

REFUTING_FACTOR = 2
"""Factor by which an inconclusive sample must exceed an assumed rate to refute it."""

PAUSES_NS = (0, 0, SECOND, 8 * SECOND, 60 * SECOND)
"""The pause after each answered probe of a thin link. Later probes correct a delayed sample.

The last pause is repeated while no sample is conclusive, as on a link that is always busy. It is
left out, with its probe, on a link that one probe would block for longer than `UNANSWERED_NS`.
"""

UNANSWERED_NS = 5 * SECOND
"""Time after which a probe is repeated, in addition to the longest wait behind other frames."""

PROBE_ROUND_TRIPS = 16
"""Number of the handshake's round trips within which a probe crosses a link of any rate."""

THIN_RATES_MAX = 256
"""Maximum number of peers for which the rate of a closed link is kept. The oldest is forgotten."""


class _Crossing(NamedTuple):
    """The passage of one frame over the link."""

    padding_bytes: int
    """The bytes by which the frame is larger than the hello. It is negative for a smaller one."""
    took_ns: Duration
    """The time from the frame's sending to its arrival, each on its own end's clock."""

    def rate_since(self, smaller: _Crossing) -> float:
        """Return the rate in bits a second at which the bytes beyond a smaller frame's crossed."""
        extra_ns = max(0, self.took_ns - smaller.took_ns)
        return (self.padding_bytes - smaller.padding_bytes) * 8 * SECOND / (extra_ns + JITTER_NS)


@dataclass(slots=True)
class _Direction:
    """The samples of one direction of a link."""

    hello: _Crossing | None = None
    """The crossing of the first hello."""
    plain: _Crossing | None = None
    """The crossing of the latest heartbeat without padding, up to the first conclusive sample."""
    fastest: _Crossing | None = None
    """The crossing of the probe that has yielded `rate_bps`."""
    rate_bps: float = 0.0
    """The fastest sample, or 0 before the first."""
    is_conclusive: bool = False
    """Whether that sample shows the rate. One of a small probe is otherwise only a lower bound."""

    def on_crossing(self, frame: _Crossing) -> bool:
        """Take the sample of a heartbeat, and return whether it is a probe."""
        if frame.padding_bytes < PADDING_BYTES_MIN:
            if frame.padding_bytes < 0 and not self.is_conclusive:
                self.plain = frame
            return False
        if self.hello is None:
            return True
        plain = self.plain or self.hello
        if self.fastest is not None:
            self.rate_bps = min(self.rate_bps, self.fastest.rate_since(plain))
        base = min(self.hello, plain, key=frame.rate_since)
        if frame.rate_since(base) >= self.rate_bps:  # A slower probe has waited in a queue.
            self.fastest = frame
            self.rate_bps = frame.rate_since(base)
            is_large = frame.padding_bytes > PADDING_BYTES_MAX // 2
            self.is_conclusive |= is_large or frame.took_ns - base.took_ns >= CONCLUSIVE_NS
        return True


class RateProbe:
    """Measures both directions of one link, and times the probes that this end sends.

    Args:
        hello_bytes: The size of this end's first hello.
        opened_at: The time at which the link came up at this end.
    """

    def __init__(self, link: LinkId, hello_bytes: int, opened_at: Instant) -> None:
        self._link = link
        self._heard_at = opened_at
        self._out = _Direction()
        self._in = _Direction()
        self._own_hello_bytes = hello_bytes
        self._peer_hello_bytes = 0
        self._gap_ns: Duration = 0
        """The time between two consecutive frames of the handshake, of which one is a hello."""
        self._round_trip_ns: Duration = 0
        self._count = 0
        self._pending: tuple[Instant, int] | None = None
        """The time and the padding of the heartbeat that awaits its reply."""
        self._is_plain_next = False
        self.due_at: Instant | None = None
        self.thin_bps: int | None = None
        """The rate from this end to the other, or None unless it has proved to be thin."""
        self.assumed_bps: int | None = None
        """The rate of an earlier link to the same peer, until a sample replaces or refutes it."""

    def on_hello(self, hello: Hello, size_bytes: int, dialled: bool, now: Instant) -> None:
        """Take the times of a hello, with which those of the probes are compared.

        The listener's first hello directly follows the opening of the link, and the dialler's
        second directly follows its first. Both gaps are thus transmission times.
        """
        if self._out.hello is not None:
            return
        if dialled != bool(hello.answers):
            self._gap_ns = now - self._heard_at
        self._heard_at = now
        if hello.answers:
            self._out.hello = _Crossing(0, hello.sent_at - hello.answers)
            self._round_trip_ns = max(0, now - hello.answers)
        else:
            self._in.hello = _Crossing(0, now - hello.sent_at)
            self._peer_hello_bytes = size_bytes

    @property
    def looks_thin(self) -> bool:
        """Whether a hello has taken longer than it would at `THIN_BPS`."""
        return self._gap_ns > transmission_ns(self._peer_hello_bytes, THIN_BPS) > 0

    @property
    def is_started(self) -> bool:
        """Whether this end has sent a probe."""
        return self._count > 0

    @property
    def expected_bps(self) -> int | None:
        """The measured rate of a thin link, or else the assumed one, or else None."""
        return self.thin_bps or self.assumed_bps

    @property
    def queue_ns(self) -> Duration:
        """The time of the largest frame in each thin direction, for which the link may be silent.

        The handshake stands in for a direction without a sample. A peer sends its first probe
        before it answers ours, so one that has only answered does not probe at all.
        """
        rates_bps = [each.rate_bps for each in (self._out, self._in) if each.rate_bps]
        thin_ns = sum(transmission_ns(PAYLOAD_BYTES_MAX, r) for r in rates_bps if r < FAST_BPS)
        if self._out.rate_bps or not self._count:
            return thin_ns
        hellos = PAYLOAD_BYTES_MAX // max(1, self._peer_hello_bytes) if self.looks_thin else 0
        return thin_ns + hellos * self._gap_ns + PROBE_ROUND_TRIPS * self._round_trip_ns

    def start(self, now: Instant) -> list[Effect]:
        """Return the effect that sends the first probe, unless that has been sent."""
        return [] if self._count or self._out.hello is None else self._send(now)

    def poll(self, now: Instant) -> list[Effect]:
        """Return the effect that sends the next probe or the heartbeat before it, if due."""
        return self._send(now) if self.due_at is not None and self.due_at <= now else []

    def _send(self, now: Instant) -> list[Effect]:
        padding_bytes = bytes_within(
            2 * CONCLUSIVE_NS, self._out.rate_bps, PADDING_BYTES_MIN, PADDING_BYTES_MAX
        )
        sent_at = now - 1  # This tells its reply from that to a plain heartbeat of this instant.
        if self._is_plain_next and not self._out.is_conclusive:
            frame = LINK.encode(Heartbeat(sent_at))
            self._is_plain_next = False
        else:
            padding = bytes(self._own_hello_bytes + padding_bytes)
            frame = LINK.encode(PaddedHeartbeat(sent_at, 0, padding))
            self._count += 1
            self._is_plain_next = True
        self._pending = sent_at, len(frame) - self._own_hello_bytes
        self.due_at = now + UNANSWERED_NS + self.queue_ns
        return [SendFrame(self._link, frame)]

    def on_heartbeat(self, beat: Heartbeat, size_bytes: int, now: Instant) -> bool:
        """Take a sample from a heartbeat, and return whether it is a probe or an awaited reply."""
        if self._in.on_crossing(_Crossing(size_bytes - self._peer_hello_bytes, now - beat.sent_at)):
            return True
        if self._pending is None or beat.answers != self._pending[0]:
            return False
        answered = _Crossing(self._pending[1], beat.sent_at - beat.answers)
        self._pending = None
        if not self._out.on_crossing(answered):
            self.due_at = now  # The probe has waited, because TCP could deliver both together.
            return True
        rate_bps = self._out.rate_bps
        refuting_bps = min(FAST_BPS, REFUTING_FACTOR * (self.assumed_bps or 0))
        if self._out.is_conclusive or rate_bps >= refuting_bps:
            self.assumed_bps = None
        probe_ns = transmission_ns(PADDING_BYTES_MIN, rate_bps)
        step = FINE_RATE_STEP if probe_ns < CONCLUSIVE_NS else RATE_STEP
        if rate_bps >= FAST_BPS:
            self.thin_bps = None
        elif self._out.is_conclusive and rate_bps > step * (self.thin_bps or 0):
            self.thin_bps = max(1, round(rate_bps))
        is_fast = rate_bps >= FAST_BPS and self._out.is_conclusive
        pauses = len(PAUSES_NS) - (probe_ns > UNANSWERED_NS)
        is_done = is_fast or (self.thin_bps and self._count > pauses)
        self.due_at = None if is_done else now + PAUSES_NS[min(self._count, len(PAUSES_NS)) - 1]
        return True


class RateProbes:
    """The probes of a node's links, and the rates that its closed thin links have had."""

    def __init__(self) -> None:
        self.by_link: dict[LinkId, RateProbe] = {}
        """The measurement of each link that is unplanned, or is still in its handshake."""
        self._earlier_bps: dict[NodeId, int] = {}

    def start(self, link: LinkId, peer: NodeId, now: Instant) -> list[Effect]:
        """Send a new link's first probe, and assume the rate of the peer's previous link."""
        probe = self.by_link[link]
        probe.assumed_bps = self._earlier_bps.get(peer)
        return probe.start(now)

    def end(self, link: LinkId, peer: NodeId) -> None:
        """Stop measuring a link, and remember its rate if it was thin."""
        probe = self.by_link.pop(link, None)
        if probe is None or not probe.is_started:
            return
        self._earlier_bps.pop(peer, None)
        if probe.expected_bps:
            self._earlier_bps[peer] = probe.expected_bps
        if len(self._earlier_bps) > THIN_RATES_MAX:
            del self._earlier_bps[next(iter(self._earlier_bps))]

    def poll(self, now: Instant) -> list[Effect]:
        """Return the effects that send the probes that are due."""
        return [effect for probe in self.by_link.values() for effect in probe.poll(now)]
