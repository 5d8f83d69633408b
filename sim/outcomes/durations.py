"""How long packets, letters, requests and jobs took, including those that failed or did not finish.

A statistic over only the finished items would improve as a mesh gets worse. So an item that failed
takes infinitely long, and one that is unfinished is right-censored at its age. The distribution is
the Kaplan-Meier estimate (Kaplan and Meier, 1958). If no item is unfinished, that is the empirical
distribution, and its percentiles are nearest-rank percentiles.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property
from math import ceil, inf, nan
from typing import Literal, NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from protocols.types import Instant
from sim.outcomes.outcome import JobOutcome, LetterOutcome, PacketOutcome, RequestOutcome

Ending: TypeAlias = Literal["finished", "unfinished", "failed"]

PacketTime: TypeAlias = Literal["latency_ns", "excess_ns", "sending_ns", "queued_ns", "waited_ns"]
"""The name of one of the durations of a `PacketOutcome`."""

_ROUNDING = 1e-12
"""Relative tolerance with which a sum of weights counts as having reached a percentile."""


class Timing(NamedTuple):
    """How one item ended, and its time: infinite if it failed, and its age if it is unfinished."""

    ending: Ending
    time_ns: float


FAILED = Timing("failed", inf)
"""The timing of every item that has failed."""


class Percentile(NamedTuple):
    """A percentile of `Durations`. It is infinite if it falls on an item that has failed."""

    value: float
    is_lower_bound: bool = False
    """Whether the percentile falls on unfinished items, so that the true one is at least this."""


@dataclass(frozen=True)
class Durations:
    """The distribution of the times of some items. All values have the same unit."""

    finished: NDArray[np.float64]
    """The times of the finished items, sorted."""
    unfinished: NDArray[np.float64]
    """The ages of the unfinished items, sorted."""
    failed: int

    @classmethod
    def of(cls, timings: Iterable[Timing | None], unit_ns: int = 1) -> Durations:
        """Collect timings in the unit `unit_ns`. None stands for an item that has no such time."""
        times: dict[Ending, list[float]] = {"finished": [], "unfinished": [], "failed": []}
        for timing in timings:
            if timing is not None:
                times[timing.ending].append(timing.time_ns / unit_ns)
        return cls(np.sort(times["finished"]), np.sort(times["unfinished"]), len(times["failed"]))

    def __len__(self) -> int:
        return len(self.finished) + len(self.unfinished) + self.failed

    def curve(self) -> tuple[NDArray[np.float64], NDArray[np.float64]]:
        """Return the time of each finished item, and the fraction of all items finished by then."""
        return self.finished, self._fractions

    @cached_property
    def _fractions(self) -> NDArray[np.float64]:
        # Efron's form of the estimate: each unfinished item gives its weight, in equal parts, to
        # the items that are known to take longer.
        passed = np.searchsorted(self.finished, self.unfinished, side="right")
        longer = len(self) - passed - np.arange(1, len(self.unfinished) + 1)
        weights = np.concatenate(([1.0], np.cumprod(1 + 1 / np.maximum(longer, 1))))
        younger = np.searchsorted(self.unfinished, self.finished, side="left")
        return np.asarray(np.cumsum(weights[younger]) / max(1, len(self)))

    def percentile(self, percent: float) -> Percentile:
        """Return the time within which `percent` of all items finish; NaN if there are no items."""
        if not len(self):
            return Percentile(nan)
        share = percent / 100 * (1 - _ROUNDING)
        rank = ceil(share * len(self))
        index = np.searchsorted(self._fractions, share)
        if index < len(self.finished):
            # Younger items may yet take longer than the slowest one that has finished.
            is_open = rank > len(self.finished) and self.finished[index] == self.finished[-1]
            return Percentile(float(self.finished[index]), bool(is_open))
        # The estimate ends with the slowest finished item. Older items take at least their age.
        split = np.searchsorted(self.unfinished, self.finished.max(initial=-inf))
        at_least = np.concatenate((self.finished, self.unfinished[split:]))
        hopeful = Durations(at_least, self.unfinished[:split], self.failed)
        index = np.searchsorted(hopeful.curve()[1], share)
        return (
            Percentile(float(at_least[index]), True) if index < len(at_least) else Percentile(inf)
        )


def packet_timing(
    packet: PacketOutcome, now: Instant, part: PacketTime = "latency_ns"
) -> Timing | None:
    """Return a packet's latency, or another of its durations, as it is known at the time `now`.

    The result is None if the packet has arrived without such a duration. For example, one that was
    sent without a prediction has no latency beyond the prediction. The endless delay of a packet
    that was lost to congestion is queueing, so it has no serialisation delay and no other wait.
    """
    if packet.arrived_at is not None:
        time_ns = getattr(packet, part)
        return None if time_ns is None else Timing("finished", time_ns)
    if packet.lost:
        return None if packet.is_congested and part in ("sending_ns", "waited_ns") else FAILED
    sending_ns = packet.sending_ns or 0
    queued_ns = packet.queued_ns or 0
    overdue_ns = 0 if packet.predicted_at is None else now - packet.predicted_at
    so_far_ns = {
        "latency_ns": now - packet.sent_at,
        "excess_ns": overdue_ns,
        "sending_ns": sending_ns,
        "queued_ns": queued_ns,
        "waited_ns": overdue_ns - sending_ns - queued_ns,
    }[part]
    return Timing("unfinished", max(0, so_far_ns))


def letter_timing(letter: LetterOutcome, now: Instant) -> Timing:
    """Return the time from posting a letter to its receipt, as it is known at the time `now`."""
    if letter.state not in ("ok", "sending"):
        return FAILED
    return _timing(letter.posted_at, letter.settled_at, now)


def request_timing(request: RequestOutcome, now: Instant) -> Timing:
    """Return the time from a request to its answer, as it is known at the time `now`."""
    return FAILED if request.code else _timing(request.sent_at, request.ended_at, now)


def first_token_timing(request: RequestOutcome, now: Instant) -> Timing | None:
    """Return the time to a request's first token as it is known at `now`, or None for a frame."""
    if request.tokens is None:
        return None
    if request.code and request.first_token_at is None:
        return FAILED
    return _timing(request.sent_at, request.first_token_at, now)


def job_timing(job: JobOutcome, now: Instant) -> Timing:
    """Return the time from a job's submission to its completion, as it is known at the time `now`.

    A cancelled job is unfinished, with the age at which it was cancelled. One that ended in any
    other way than by completing has failed.
    """
    if job.ended_at is None or job.status == "completed":
        return _timing(job.submitted_at, job.ended_at, now)
    return _timing(job.submitted_at, None, job.ended_at) if job.status == "cancelled" else FAILED


def _timing(begin: Instant, end: Instant | None, now: Instant) -> Timing:
    return Timing("unfinished", now - begin) if end is None else Timing("finished", end - begin)
