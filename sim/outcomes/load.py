"""The offered load and the goodput of a run, and the congestion that the load has caused.

Both rates count the payload of the packets that applications send. Headers, retransmissions and the
daemons' own traffic count only towards the utilisation of links.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from math import nan
from typing import NamedTuple

from protocols.types import MILLISECOND, SECOND, Duration, Instant
from sim.outcomes.outcome import DIRECTION_UTILISATION, Outcome, PacketOutcome

FULL_SHARE = 0.9
"""Utilisation from which one direction of a link counts as full in a sampling interval."""

QUEUED_MIN_NS = 10 * MILLISECOND
"""Queueing delay below which a packet does not count as delayed by congestion."""

NAMED_MAX = 3
"""Maximum number of links that the summary of a run names."""


def megabits_per_s(size_bytes: float, duration_ns: float) -> float:
    """Return the rate of `size_bytes` in `duration_ns`, in Mb/s; NaN if no time has passed."""
    return size_bytes * 8 * SECOND / (1e6 * duration_ns) if duration_ns > 0 else nan


def offered_mbps(packets: Sequence[PacketOutcome]) -> float:
    """Return the mean rate at which payload was sent; NaN unless it was sent at several times."""
    return megabits_per_s(sum(each.size_bytes for each in packets), _sending_period_ns(packets))


def goodput_mbps(packets: Sequence[PacketOutcome]) -> float:
    """Return the mean rate at which payload arrived; NaN if there are no packets.

    The rate is over the period of sending, which is extended to the last arrival. It is therefore
    never above `offered_mbps`, nor raised by a queue that drains after the sources have stopped.
    """
    arrived = [each for each in packets if each.arrived_at is not None]
    if not arrived:
        return 0.0 if packets else nan
    first = min(each.sent_at for each in packets)
    last = max(each.arrived_at or first for each in arrived)
    period_ns = max(_sending_period_ns(packets), last - first)
    return megabits_per_s(sum(each.size_bytes for each in arrived), period_ns)


def _sending_period_ns(packets: Sequence[PacketOutcome]) -> float:
    """Return the time from the first packet to the last, plus the mean gap between sending times.

    With that gap, a steady flow of 40 packets at 10 Hz lasts 4 s, and not 3.9 s.
    """
    times = {each.sent_at for each in packets}
    return (max(times) - min(times)) * len(times) / (len(times) - 1) if len(times) > 1 else 0.0


def queued_ms_mean(packets: Sequence[PacketOutcome]) -> float:
    """Return the mean queueing delay of the delivered packets; NaN if none was measured."""
    arrived = (each for each in packets if each.arrived_at is not None)
    delays = [each.queued_ns for each in arrived if each.queued_ns is not None]
    return sum(delays) / len(delays) / MILLISECOND if delays else nan


def _has_mostly_queued(packet: PacketOutcome, finish: Instant) -> bool:
    """Return whether a packet that was not lost has spent most of its time in queues."""
    queued_ns = packet.queued_ns or 0
    if queued_ns < QUEUED_MIN_NS or (packet.lost and packet.arrived_at is None):
        return False
    return 2 * queued_ns > (packet.arrived_at or finish) - packet.sent_at


class LinkUse(NamedTuple):
    """How full one direction of a link was during a run."""

    name: str
    """The names of the sender and the receiver, as in "a → b"."""
    shares: dict[Instant, float]
    """The utilisation by the end of each sampling interval in which it was recorded."""
    full_ns: Duration
    """Total length of the intervals in which the utilisation was at least `FULL_SHARE`."""

    @property
    def peak(self) -> float:
        return max(self.shares.values())


def fullest_links(outcome: Outcome) -> list[LinkUse]:
    """Return the link directions that have samples, by their time at full load and then by peak."""
    shares: dict[str, dict[Instant, float]] = {}
    ends = [outcome.start]
    for sample in outcome.samples:
        if sample.metric == DIRECTION_UTILISATION:
            shares.setdefault(sample.subject, {})[sample.at] = sample.value
        elif sample.metric == "link_utilisation_worst":
            ends.append(sample.at)
    lengths = {end: end - begin for begin, end in pairwise(ends)}
    links = []
    for subject, values in shares.items():
        full_ns = sum(lengths[at] for at, share in values.items() if share >= FULL_SHARE)
        links.append(LinkUse(subject.replace(">", " → "), values, full_ns))
    return sorted(links, key=lambda link: (-link.full_ns, -link.peak, link.name))


@dataclass(frozen=True)
class Congestion:
    """The effects of congestion on a run's packets, and the links on which the load was highest."""

    sent: int
    lost: int
    """Number of packets that were lost with the code `congested`."""
    delayed: int
    """Number of other packets that spent most of their time in queues."""
    links: list[LinkUse]

    @classmethod
    def of(cls, outcome: Outcome) -> Congestion:
        packets = outcome.packets
        lost = sum(each.is_congested for each in packets)
        delayed = sum(_has_mostly_queued(each, outcome.finish) for each in packets)
        return cls(len(packets), lost, delayed, fullest_links(outcome))

    @property
    def effect(self) -> str:
        """A clause that says what congestion did to the packets, or "" if it did nothing."""
        parts = []
        if self.lost:
            parts.append(f"{self.lost:,} were dropped because a queue was too long")
        if self.delayed:
            parts.append(f"{self.delayed:,} spent most of their time in queues")
        return f"of {self.sent:,} packets, {' and '.join(parts)}" if parts else ""

    @property
    def bottlenecks(self) -> str:
        """The names of the links that were full, or "" if none was.

        If packets have met congestion although no link was full for a whole sampling interval, the
        links with the highest peaks are named instead.
        """
        full = [link for link in self.links if link.full_ns]
        if not full and self.effect:
            highest = self.links[:NAMED_MAX]
            return ", ".join(f"{link.name} (up to {link.peak:.0%})" for link in highest)
        names = (f"{link.name} (full for {link.full_ns / SECOND:g} s)" for link in full[:NAMED_MAX])
        more = f" and {len(full) - NAMED_MAX:,} more" if len(full) > NAMED_MAX else ""
        return ", ".join(names) + more
