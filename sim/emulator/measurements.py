"""The records of what the packet loop measures, and the verdict on whether it kept up.

Times are nanoseconds since the start of the run, and sites are indices in the sky.
"""

from collections import Counter
from typing import Literal

from msgspec import Struct, field

from protocols.types import MICROSECOND, MILLISECOND, Duration

DropCause = Literal["queue", "loss", "no-route", "ttl", "too-big", "invalid", "refused", "overload"]
"""The reasons for which a packet is dropped. docs/reference/emulator.md explains each."""

LATE_NS = 5 * MILLISECOND
"""Lateness that 99% of the packets must stay within for a run to have kept up."""

STALL_NS = 100 * MILLISECOND
"""Lateness that every packet must stay within for a run to have kept up."""


class FlowSample(Struct, frozen=True, array_like=True):
    """The traffic from one site to another in one sampling interval.

    An interval in which no packet of the pair arrived or was dropped has no sample.
    """

    at_ns: Duration
    """End of the interval."""
    source: int
    target: int
    packets: int
    """Number of packets that arrived."""
    size_bytes: int
    """Total size of the packets that arrived, including their IP headers."""
    dropped: int
    """Number of packets that were dropped, for any cause."""
    delay_ns: Duration | None
    """Mean one-way delay of the packets that arrived, including queues. None if none did."""
    rtt_ns: Duration | None
    """The sum of `delay_ns` and the same for the other direction, or that direction's propagation
    delay if it carried nothing. None if either is unknown."""
    queue_ns: Duration
    """Longest time for which a packet of the pair had to wait in one queue."""


class PathChange(Struct, frozen=True, array_like=True):
    """The path that the packets of a pair take from some time on. The first path is one too."""

    at_ns: Duration
    source: int
    target: int
    path: tuple[int, ...]
    """The sites on the path, including both ends. It is empty if there is no path."""
    delay_ns: Duration = 0
    """The one-way delay of the path at that time, without queues and measured traces."""


class Samples(Struct, frozen=True):
    """The measurements of one sampling interval, which the loop hands over as it runs."""

    at_ns: Duration
    """End of the interval."""
    flows: list[FlowSample]
    path_changes: list[PathChange]
    late_max_ns: Duration
    """Greatest lateness with which a packet was read or written in the interval."""


class Lateness(Struct, frozen=True):
    """The distribution of the time by which packets were handled later than they should be."""

    median_ns: Duration = 0
    p99_ns: Duration = 0
    max_ns: Duration = 0


class LoopTotals(Struct, frozen=True):
    """The counts of a whole run, and the evidence for whether the machine kept up."""

    packets: int = 0
    """Number of packets that arrived at their targets."""
    size_bytes: int = 0
    drops: dict[DropCause, int] = field(default_factory=dict)
    """Number of dropped packets for each cause that occurred."""
    written_late: Lateness = Lateness()
    """Time from the arrival that the model computed until the packet was written to its device."""
    read_late: Lateness = Lateness()
    """Time for which packets may have waited in a device because the loop was busy or stalled."""
    device_drops: int = 0
    """Number of packets that the kernel dropped because the loop did not read them in time."""
    late_routes: int = 0
    """Number of packets that took an outdated route because the next one had not come yet."""
    held_max_ns: Duration = 0
    """Longest time for which the first packet of a pair waited for its first route."""
    cpu_ns: Duration = 0
    """CPU time that the loop used."""
    capture_errors: tuple[str, ...] = ()
    """A phrase for each pcap file that is incomplete because it could not be written."""

    @property
    def kept_up(self) -> bool:
        """Whether the programs saw the network of the model, and not the limits of the machine."""
        return not self.problems()

    def problems(self) -> list[str]:
        """Return a phrase for each way in which the emulator fell behind."""
        found = []
        stages = (("left", self.written_late), ("may have been read", self.read_late))
        for verb, late in stages:
            if late.p99_ns > LATE_NS:
                found.append(f"1% of the packets {verb} {_in_ms(late.p99_ns)} late or more")
            elif late.max_ns > STALL_NS:
                found.append(f"some packets {verb} {_in_ms(late.max_ns)} late")
        counts = {
            "were dropped by the kernel before the emulator read them": self.device_drops,
            "took an outdated route because routes were computed too slowly": self.late_routes,
            "were dropped because a table of the emulator was full": self.drops.get("overload", 0),
        }
        found += [f"{count:,} packets {what}" for what, count in counts.items() if count]
        return [*found, *self.capture_errors]


class LatenessHistogram:
    """Counts lateness in bounded memory, rounded down to 1 µs and to 7 significant bits."""

    def __init__(self) -> None:
        self._counts: Counter[Duration] = Counter()
        self._max_ns = 0

    def add(self, late_ns: Duration, packets: int) -> None:
        """Count a number of packets that were all late by `late_ns`."""
        late_us = late_ns // MICROSECOND
        shift = max(late_us.bit_length() - 7, 0)
        self._counts[(late_us >> shift << shift) * MICROSECOND] += packets
        self._max_ns = max(self._max_ns, late_ns)

    def summary(self) -> Lateness:
        """Return the median, the 99th percentile and the maximum."""
        return Lateness(self._quantile(0.5), self._quantile(0.99), self._max_ns)

    def _quantile(self, fraction: float) -> Duration:
        remaining = fraction * self._counts.total()
        for late_ns, packets in sorted(self._counts.items()):
            remaining -= packets
            if remaining <= 0:
                return late_ns
        return 0


def _in_ms(duration_ns: Duration) -> str:
    return f"{duration_ns / MILLISECOND:,.1f} ms"
