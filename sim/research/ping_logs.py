"""Parser for the output of `ping -D`, which recovers the lost packets from sequence numbers."""

import re
from collections.abc import Iterator
from itertools import pairwise

from protocols.types import MILLISECOND, SECOND, Instant
from sim.research.round_trips import Notes, Probe, lost_between, packet_probe
from sim.scenario.cells import parse_instant, parse_number, reading

_STAMP = re.compile(r"(?:\[?(\d{4}-\d\d-\d\d[ T][\d:.+-]*\dZ?|\d{10,19}(?:\.\d+)?)\]?:?(?: |$))*")
"""Pattern for the timestamps that `ping -D` or `ts` put before a line. It captures the last one."""

_REPLY = re.compile(r"\d+ bytes from .*icmp_seq=(\d+) .*time=([\d.,]+) ?ms")
"""Pattern for a reply. It captures the sequence number and the RTT."""

_NO_REPLY = re.compile(r"(?:no answer yet for|From .*) icmp_seq=(\d+)")
"""Pattern for a message about an unanswered packet. It captures the sequence number."""

_TOTALS = re.compile(r"(\d+) packets transmitted, (\d+) ")
"""Pattern for the closing statistics. It captures the packets sent and received."""

_SKIPPED = re.compile(r"--- |rtt min|pipe \d|\s*$")
"""Pattern for the lines of ping output that say nothing about single packets."""

_SEQUENCE = 1 << 16
"""Modulus at which 16-bit ICMP sequence numbers wrap around."""

_STEADY_PACKETS = 20
"""Number of packets after which the sending interval is known well enough to count wraparounds."""


def ping_probes(text: str, notes: Notes) -> Iterator[Probe]:
    """Parse the output of one or several runs of `ping -D`, or of `ping | ts`, into probes.

    Raises:
        ValueError: If a reply has no timestamp, or none has a timestamp in a known form.
    """
    run = _PingRun(notes, is_from_start=False)
    reply_stamp = ""
    for line_number, whole_line in enumerate(text.splitlines(), start=1):
        prefix = _STAMP.match(whole_line)
        assert prefix is not None
        stamp = prefix[1]
        line = whole_line[prefix.end() :]
        with reading("bad-measurements", f"line {line_number}"):
            if stamp and (found := _REPLY.match(line)):
                rtt_ms = parse_number(found[2].replace(",", "."), "the time")
                run.add_reply(int(found[1]), parse_instant(stamp), rtt_ms)
                reply_stamp = stamp
            elif stamp and (found := _NO_REPLY.match(line)):
                run.add_unanswered(int(found[1]), parse_instant(stamp))
            elif line.startswith("PING "):
                yield from run.probes()
                run = _PingRun(notes, is_from_start=True)
            elif found := _TOTALS.match(line):
                run.totals = int(found[1]), int(found[2])
            elif not stamp and re.match(r"\d+ bytes from ", line):
                raise ValueError("the reply has no timestamp: measure with ping -D")
            elif not _SKIPPED.match(line):
                notes["lines that are not replies: {}"] += 1
    if not reply_stamp and _REPLY.search(text):
        raise ValueError("the replies have no Unix or ISO 8601 timestamps: measure with ping -D")
    if re.search(r"[ T][\d:.]+$", reply_stamp):
        notes["the times have no time zone, so they are taken as UTC"] += 1
    yield from run.probes()


class _PingRun:
    """The packets of one run of ping, by sequence number without wraparound.

    Args:
        is_from_start: Whether the log includes ping's first line, and so begins with packet 1.
    """

    def __init__(self, notes: Notes, *, is_from_start: bool) -> None:
        self._notes = notes
        self._is_from_start = is_from_start
        self._replies: dict[int, Probe] = {}
        self._unanswered: dict[int, Instant] = {}
        self._first: tuple[int, Instant] | None = None
        self._latest = (0, 0)
        self.totals: tuple[int, int] | None = None
        """The packets sent and received according to the closing statistics."""

    def add_reply(self, sequence: int, answered_at: Instant, rtt_ms: float) -> None:
        sent_at = answered_at - round(rtt_ms * MILLISECOND)
        number = self._unwrapped(sequence, sent_at)
        if number in self._replies:
            self._notes["duplicate replies, left out: {}"] += 1
        self._replies.setdefault(number, packet_probe(sent_at, rtt_ms))

    def add_unanswered(self, sequence: int, noticed_at: Instant) -> None:
        self._unanswered.setdefault(self._unwrapped(sequence, noticed_at), noticed_at)

    def _unwrapped(self, sequence: int, at: Instant) -> int:
        """Return the packet number that has this sequence number and best fits the time.

        At 100 packets a second, the numbers wrap around within an outage of 11 minutes.
        """
        expected, latest_at = self._latest
        first, first_at = self._first or (expected, at)
        if expected - first >= _STEADY_PACKETS and latest_at > first_at:
            expected += (at - latest_at) * (expected - first) // (latest_at - first_at)
        number = expected + (sequence - expected + _SEQUENCE // 2) % _SEQUENCE - _SEQUENCE // 2
        self._first = self._first or (number, at)
        self._latest = number, at
        return number

    def probes(self) -> Iterator[Probe]:
        """Yield the replies, and a loss at an estimated time for each other packet of the run."""
        if self.totals and self.totals[1] != len(self._replies):
            self._notes["runs whose statistics count other replies than the log has: {}"] += 1
        times = {number: probe.sent_at for number, probe in self._replies.items()}
        if len(times) < 2:
            times = self._unanswered | times
        if not times:
            if self.totals:
                self._notes["lost packets without a time, left out: {}"] += self.totals[0]
            return
        numbers = sorted(times)
        low = numbers[0]
        high = numbers[-1]
        interval = (times[high] - times[low]) // (high - low) if high > low else SECOND
        before, after = self._lost_at_ends(low, high)
        yield from lost_between(times[low] - (before + 1) * interval, times[low], before)
        for number, following in pairwise(numbers):
            yield from lost_between(times[number], times[following], following - number - 1)
        yield from lost_between(times[high], times[high] + (after + 1) * interval, after)
        yield from (self._replies.get(n) or packet_probe(times[n], None) for n in numbers)

    def _lost_at_ends(self, low: int, high: int) -> tuple[int, int]:
        """Return how many packets were sent before number `low` and after number `high`."""
        first = min(low, *self._unanswered, 1 if self._is_from_start else low)
        last = max([high, *self._unanswered])
        if self.totals and self._is_from_start and self.totals[1] == len(self._replies):
            # The first reply after a long outage has a number that seems to be negative.
            before = (low - 1) % _SEQUENCE
            return before, max(self.totals[0] - before - (high - low + 1), last - high)
        if self.totals and (missing := (self.totals[0] - last) % _SEQUENCE) < _SEQUENCE // 2:
            last += missing
        return low - first, last - high
