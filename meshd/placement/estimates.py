"""How long work will take, learnt from how long such work took.

Submitters guess a time for their shards, or name none. `RuntimeEstimates` corrects their claims:
for each sort of work it fits how the time taken follows from the time claimed.
"""

from __future__ import annotations

import math
from collections.abc import Hashable
from dataclasses import dataclass

from protocols.bounds import WORK_NS_MAX
from protocols.jobspec import JobSpec, ShardSpec, StageSpec
from protocols.types import MILLISECOND, SECOND, Duration

SORTS_MAX = 1_024
"""Sorts of work remembered; the one not seen for longest is forgotten first."""

MEMORY = 0.95
"""Each observation counts for so much less with every shard that follows."""

FAITH = 4.0
"""Work claimed to take twice as long is expected to, until observations weigh more than this. It is
a sum of squares: of the logarithms of the claims, about their mean.
"""

DIGITS = 16
"""Significant bits of an estimate. Processors differ in the last bits of a power, and runs are
replayed."""


def claimed_ns(work: JobSpec | StageSpec, shard: ShardSpec) -> Duration:
    """How long a shard takes at speed 1, by what its job says."""
    return round(min(work.estimate_s * shard.weight * SECOND, WORK_NS_MAX))


class RuntimeEstimates:
    """Expected times by sort of work. Until one was seen, what the job claims counts."""

    def __init__(self) -> None:
        self._histories: dict[Hashable, RuntimeHistory] = {}

    def learn(self, sort: Hashable, claimed_ns: Duration, took_ns: Duration) -> None:
        """A shard of this sort took so long at speed 1."""
        if claimed_ns <= 0:
            return
        history = self._histories.pop(sort, None) or RuntimeHistory.as_claimed(claimed_ns)
        history.add(claimed_ns, took_ns)
        self._histories[sort] = history
        if len(self._histories) > SORTS_MAX:
            del self._histories[next(iter(self._histories))]

    def expect(self, sort: Hashable, claimed_ns: Duration) -> Duration:
        """How long a shard of this sort will take at speed 1."""
        history = self._histories.get(sort)
        if history is None or claimed_ns <= 0:
            return claimed_ns
        expected_ns = history.expect(claimed_ns)
        if expected_ns >= WORK_NS_MAX:
            return WORK_NS_MAX
        unit = 1 << max(0, round(expected_ns).bit_length() - DIGITS)
        return round(expected_ns / unit) * unit


@dataclass(slots=True)
class RuntimeHistory:
    """Weighted sums over the shards of one sort, the last ones first.

    `products` and `squares` are about the means of the logarithms, updated as Welford does.
    """

    claimed_ns: float
    took_ns: float
    log_claimed: float
    log_took: float
    shards: float = 1.0
    products: float = 0.0
    squares: float = 0.0

    @classmethod
    def as_claimed(cls, claimed_ns: Duration) -> RuntimeHistory:
        """Begins with one shard that took what was claimed."""
        return cls(claimed_ns, claimed_ns, _log(claimed_ns), _log(claimed_ns))

    def add(self, claimed_ns: Duration, took_ns: Duration) -> None:
        self.claimed_ns = MEMORY * self.claimed_ns + claimed_ns
        self.took_ns = MEMORY * self.took_ns + took_ns
        self.shards = MEMORY * self.shards + 1
        claimed = _log(claimed_ns)
        took = _log(took_ns)
        deviation = claimed - self.log_claimed
        self.log_claimed += deviation / self.shards
        self.log_took += (took - self.log_took) / self.shards
        self.products = MEMORY * self.products + deviation * (took - self.log_took)
        self.squares = MEMORY * self.squares + deviation * (claimed - self.log_claimed)

    def expect(self, claimed_ns: Duration) -> float:
        """The mean time taken, times a power of the claim over the mean claim: the slope of a line
        through the logarithms, 1 if claims are right and 0 if they tell nothing.
        """
        slope = min(max(0.0, (self.products + FAITH) / (self.squares + FAITH)), 1.0)
        ratio = claimed_ns * self.shards / self.claimed_ns
        return self.took_ns / self.shards * math.pow(ratio, slope)


def _log(span_ns: Duration) -> float:
    return math.log(max(span_ns, MILLISECOND))
