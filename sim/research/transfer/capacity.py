"""An upper bound on a transfer's progress, from the links of its two ends alone.

The bound treats everything between the ends as one node with unlimited storage. By the max-flow
min-cut theorem, the most that can arrive by time `t` is then the minimum over `s <= t` of what the
source can send until `s`, plus what the target can receive from `s` to `t`.
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from meshd.orbits.contacts.plan import Contact
from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from protocols.types import SECOND, Instant
from sim.research.transfer.links import EndContacts
from sim.research.transfer.schedule import ROUNDING


class Bottleneck(NamedTuple):
    """The end that contributes most to the minimum cut, and its links during the transfer."""

    end: int
    """0 for the source, and 1 for the target."""
    contact_share: float
    """The share of the time in which the end has any link."""
    links: float
    """The mean number of its links while it has any."""
    rate_bps: float
    """The mean total rate of the links that it may use, while it has any."""


class EndCapacity:
    """The capacity of both ends of a transfer over time, when each may use `paths` links at once.

    Time is divided into slices in which neither end gains or loses a link. Times are in seconds
    after the start. Results for times after `end` are extrapolated at the mean rate until `end`.
    """

    def __init__(self, start: Instant, paths: int) -> None:
        self.start = start
        self.end = start
        """The time up to which contacts have been added."""
        self._paths = paths
        self._edges_s = np.zeros(1)
        self._rates_bps = np.zeros((2, 0))
        """The usable rate of the source and of the target in each slice."""
        self._links = np.zeros((2, 0))
        self._total_bits = np.zeros((2, 1))
        """The integral of `_rates_bps` up to each edge."""
        self._bound_bits = np.zeros(1)

    @property
    def span_s(self) -> float:
        return (self.end - self.start) / SECOND

    @property
    def bits(self) -> float:
        """The most that can arrive by `end`."""
        return float(self._bound_bits[-1])

    def add(self, contacts: EndContacts, end: Instant) -> None:
        """Add the contacts of the period from the previous `end` to the new one."""
        times = [at for own in contacts for c in own for at in (c.begin, c.finish)]
        edges = np.unique(np.clip([self.end, end, *times], self.end, end))
        rates, links = np.stack([self._usable(own, edges[:-1]) for own in contacts], axis=1)
        totals = self._total_bits[:, -1:] + np.cumsum(rates * np.diff(edges) / SECOND, axis=1)
        lowest = np.minimum.accumulate(totals[0] - totals[1])
        bound = totals[1] + np.minimum(lowest, self.bits - self._total_bits[1, -1])
        self._edges_s = np.append(self._edges_s, (edges[1:] - self.start) / SECOND)
        self._rates_bps = np.hstack([self._rates_bps, rates])
        self._links = np.hstack([self._links, links])
        self._total_bits = np.hstack([self._total_bits, totals])
        self._bound_bits = np.append(self._bound_bits, bound)
        self.end = end

    def _usable(self, contacts: Sequence[Contact], instants: IntArray) -> FloatArray:
        """Return the total rate of the fastest `paths` links, and the number of all links."""
        usable = np.zeros((2, instants.size))
        for rate_bps in sorted({c.rate_bps for c in contacts if c.rate_bps > 0}, reverse=True):
            periods = [(c.begin, c.finish) for c in contacts if c.rate_bps == rate_bps]
            begins, finishes = np.sort(periods, axis=0).T
            count = np.searchsorted(begins, instants, "right")
            count -= np.searchsorted(finishes, instants, "right")
            usable[0] += rate_bps * np.clip(self._paths - usable[1], 0, count)
            usable[1] += count
        return usable

    def bits_by(self, seconds: FloatArray) -> FloatArray:
        """Return the most that can arrive by each of some times up to `end`."""
        slices = np.searchsorted(self._edges_s[:-1], seconds, "right") - 1
        sent, received = self._rates_bps[:, slices] * (seconds - self._edges_s[slices])
        sent += self._total_bits[0, slices]
        return np.asarray(np.minimum(sent, self._bound_bits[slices] + received))

    def seconds_for(self, bits: float) -> float:
        """Return the earliest time by which an amount can arrive. `self.bits` must be positive."""
        if self.bits < bits * (1 - ROUNDING):
            return self.span_s * bits / self.bits
        last = int(np.argmax(self._bound_bits >= bits * (1 - ROUNDING))) - 1
        missing = bits - np.array([self._total_bits[0, last], self._bound_bits[last]])
        rates = self._rates_bps[:, last]
        return float(self._edges_s[last] + (missing[rates > 0] / rates[rates > 0]).max())

    def bottleneck(self, seconds: float) -> Bottleneck:
        """Return the end that limits a transfer which takes this long."""
        lengths_s = np.diff(np.minimum(self._edges_s, seconds))
        sent, received = np.cumsum(np.pad(self._rates_bps * lengths_s, ((0, 0), (1, 0))), axis=1)
        cut = np.argmin(sent - received)
        end = int(sent[cut] < received[-1] - received[cut])
        linked_s = lengths_s * (self._links[end] > 0)
        return Bottleneck(
            end,
            float(linked_s.sum() / lengths_s.sum()),
            float(np.average(self._links[end], weights=linked_s)),
            float(np.average(self._rates_bps[end], weights=linked_s)),
        )

    @property
    def overlap_s(self) -> float:
        """The total time until `end` in which both ends have a link."""
        return float(self._overlaps_s()[-1])

    def seconds_for_overlap(self, overlap_s: float) -> float:
        """Return the time by which both ends have had a link at once for `overlap_s` in all."""
        totals_s = self._overlaps_s()
        if overlap_s > totals_s[-1]:
            return self.span_s * overlap_s / float(totals_s[-1])
        edge = np.searchsorted(totals_s, overlap_s)
        return float(self._edges_s[edge] - (totals_s[edge] - overlap_s))

    def _overlaps_s(self) -> FloatArray:
        return np.append(0.0, np.cumsum(np.diff(self._edges_s) * self._links.all(axis=0)))
