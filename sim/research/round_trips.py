"""A series of measured round-trip times (RTTs), and the outages and gaps in it."""

import math
from collections import Counter
from dataclasses import dataclass
from typing import NamedTuple, TypeAlias

import numpy as np

from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from protocols.types import SECOND, Duration, Instant

DISH = "Starlink dish"
"""Name of the format of a dish's own history and status, whose rows are means over a second."""

OUTAGE_MIN_NS = SECOND
"""Shortest run of lost probes that counts as an outage."""

GAP_INTERVALS = 20
"""Number of usual intervals without any probe from which a log counts as having a gap."""

LOST_MAX = 5_000_000
"""Maximum number of lost packets that one gap in sequence numbers may stand for."""

Notes: TypeAlias = Counter[str]
"""Warnings about a file, each with the count that replaces the `{}` in its text."""


class Probe(NamedTuple):
    """One RTT measurement: a single packet, or a table row that summarises several packets."""

    sent_at: Instant
    rtt_ms: float
    """RTT of the packet, or the mean RTT of several. It is NaN if all were lost."""
    least_ms: float
    """Minimum RTT among the probe's packets, or NaN if all were lost."""
    loss: float
    """Fraction of the probe's packets that were lost, or NaN if the file does not say."""
    series: str = ""
    """Name of the probe's series (source, target and hop), or "" if the format has none."""


def packet_probe(sent_at: Instant, rtt_ms: float | None, series: str = "") -> Probe:
    """Return the `Probe` for a single packet. An `rtt_ms` of None means that it was lost."""
    rtt = math.nan if rtt_ms is None else rtt_ms
    return Probe(sent_at, rtt, rtt, float(rtt_ms is None), series)


def lost_between(begin: Instant, end: Instant, count: int, series: str = "") -> list[Probe]:
    """Return `count` lost packets, evenly spaced strictly between two instants.

    Raises:
        ValueError: If there are more than `LOST_MAX`.
    """
    if count > LOST_MAX:
        raise ValueError(f"{count:,} packets in a row are missing: split the file at that gap")
    instants = (begin + (end - begin) * lost // (count + 1) for lost in range(1, count + 1))
    return [packet_probe(at, None, series) for at in instants]


@dataclass(frozen=True, slots=True, eq=False)
class RoundTrips:
    """One series of RTT measurements, as arrays of the `Probe` fields sorted by send time."""

    format: str
    """Name of the detected file format, such as "irtt" or "RIPE Atlas"."""
    sent_at: IntArray
    rtt_ms: FloatArray
    least_ms: FloatArray
    loss: FloatArray
    notes: tuple[str, ...] = ()
    """Warnings for the user about skipped records and limitations of the file's format."""

    def during(self, start: Instant, end: Instant) -> RoundTrips:
        """Return the probes that were sent in the interval [start, end)."""
        rows = slice(*np.searchsorted(self.sent_at, (start, end)))
        columns = self.sent_at[rows], self.rtt_ms[rows], self.least_ms[rows], self.loss[rows]
        return RoundTrips(self.format, *columns, self.notes)

    @property
    def interval_ns(self) -> Duration:
        """The median time between probes, or 0 if all were sent at once."""
        steps = np.diff(np.unique(self.sent_at))
        return int(np.median(steps)) if steps.size else 0

    def outages(self) -> tuple[IntArray, IntArray]:
        """Return the start and end of each outage, including those at either end of the series.

        An outage is a run of lost probes that lasts at least `OUTAGE_MIN_NS`, from its first probe
        until one usual interval after its last. A single lost packet is never an outage, but a
        second in which a dish lost all its pings is.
        """
        is_lost = np.isnan(self.rtt_ms) * 1
        first, after = np.flatnonzero(np.diff(is_lost, prepend=0, append=0)).reshape(-1, 2).T
        begin = self.sent_at[first]
        last = self.sent_at[after - 1]
        following = np.append(self.sent_at, np.iinfo(np.int64).max)[after]
        end = np.minimum(last + self.interval_ns, following)
        is_outage = (end - begin >= OUTAGE_MIN_NS) & ((last > begin) | (self.format == DISH))
        return begin[is_outage], end[is_outage]

    def gaps_ns(self) -> IntArray:
        """Return the length of each stretch in which the log has no probe, answered or lost.

        A pause after a lost probe does not count, because some tools wait there for a timeout.
        """
        steps = np.diff(self.sent_at)
        is_long = steps > max(GAP_INTERVALS * self.interval_ns, OUTAGE_MIN_NS)
        return np.asarray(steps[is_long & ~np.isnan(self.rtt_ms[:-1])])
