"""Run time estimates, learned from the measured run times of similar shards.

Submitters guess how long their shards take, or give no estimate. `RuntimeEstimates` corrects these
claims. For each type of work it fits an exponentially weighted linear regression of the logarithm
of the measured time on the logarithm of the claimed time.
"""

import math
from collections.abc import Hashable
from dataclasses import dataclass

from protocols.bounds import WORK_NS_MAX
from protocols.jobspec import JobSpec, ShardSpec, StageSpec
from protocols.types import MILLISECOND, SECOND, Duration

SORTS_MAX = 1_024
"""Maximum number of work types with a run time history. The least recently updated is evicted."""

DECAY = 0.95
"""Factor by which the weight of each past observation is multiplied when a new one is added."""

PRIOR_WEIGHT = 4.0
"""Strength of the prior that run times are proportional to the submitter's claims.

It has the same unit as the evidence that it is weighed against: the sum of the squared deviations
of the logarithms of the claims from their mean.
"""

P90_SIGMAS = 1.28
"""The 90th percentile of a normal distribution, in standard deviations."""

OVERRUN_MAX = 2.0
"""Largest overrun that placement allows for, as a multiple of the expected run time."""

SIGNIFICANT_BITS = 16
"""Number of significant bits to which a run time estimate is rounded.

CPUs differ in the last bits of `pow`, and rounding keeps replays deterministic.
"""


def claimed_ns(work: JobSpec | StageSpec, shard: ShardSpec) -> Duration:
    """Return the shard's run time at speed 1 according to the submitter's estimate."""
    return round(min(work.estimate_s * shard.weight * SECOND, WORK_NS_MAX))


def sort_of(work: JobSpec | StageSpec) -> tuple[str, str]:
    """Return the key under which run times are learned: the kind and the model.

    Commands have no model, so the name of the job or stage is used instead.
    """
    return work.kind, work.model or work.name


class RuntimeEstimates:
    """Predicts the run times of shards from past runs of the same type of work.

    The submitter's claim is used unchanged until a shard of that type has finished.
    """

    def __init__(self) -> None:
        self._histories: dict[Hashable, RuntimeHistory] = {}

    def learn(self, sort: Hashable, claimed_ns: Duration, took_ns: Duration) -> None:
        """Record that a shard of type `sort`, claimed to take `claimed_ns`, took `took_ns`.

        Both times are normalized to speed 1.
        """
        if claimed_ns <= 0:
            return
        history = self._histories.pop(sort, None) or RuntimeHistory.as_claimed(claimed_ns)
        history.add(claimed_ns, took_ns)
        self._histories[sort] = history
        if len(self._histories) > SORTS_MAX:
            del self._histories[next(iter(self._histories))]

    def expect(self, sort: Hashable, claimed_ns: Duration) -> Duration:
        """Return the expected run time at speed 1 of a shard of type `sort` with the
        given claim.
        """
        history = self._histories.get(sort)
        if history is None or claimed_ns <= 0:
            return claimed_ns
        expected_ns = history.expect(claimed_ns)
        if expected_ns >= WORK_NS_MAX:
            return WORK_NS_MAX
        unit = 1 << max(0, round(expected_ns).bit_length() - SIGNIFICANT_BITS)
        return round(expected_ns / unit) * unit

    def overrun(self, sort: Hashable) -> float:
        """Return the fraction of its expected time by which one run in ten takes longer.

        It is 0 until runs of this type have deviated from their claims, and at most `OVERRUN_MAX`.
        """
        history = self._histories.get(sort)
        error = 0.0 if history is None else history.error
        return round(math.expm1(min(P90_SIGMAS * error, math.log1p(OVERRUN_MAX))), 2)


@dataclass(slots=True)
class RuntimeHistory:
    """Exponentially weighted statistics of the claimed and measured times of one type of work.

    `claimed_ns` and `took_ns` are weighted sums, and `shards` is the total weight. `log_claimed`
    and `log_took` are the means of the logarithms. `products` and `squares` are the sums of
    products and of squares around those means, updated with Welford's algorithm.
    """

    claimed_ns: float
    took_ns: float
    log_claimed: float
    log_took: float
    shards: float = 1.0
    products: float = 0.0
    squares: float = 0.0
    took_squares: float = 0.0
    """The sum of squares of the measured times' logarithms, as `squares` is for the claims."""

    @classmethod
    def as_claimed(cls, claimed_ns: Duration) -> RuntimeHistory:
        """Return a history seeded with one shard that took exactly the time claimed."""
        return cls(claimed_ns, claimed_ns, _log(claimed_ns), _log(claimed_ns))

    def add(self, claimed_ns: Duration, took_ns: Duration) -> None:
        """Decay the earlier observations and add a new one."""
        self.claimed_ns = DECAY * self.claimed_ns + claimed_ns
        self.took_ns = DECAY * self.took_ns + took_ns
        self.shards = DECAY * self.shards + 1
        claimed = _log(claimed_ns)
        took = _log(took_ns)
        deviation = claimed - self.log_claimed
        self.log_claimed += deviation / self.shards
        took_deviation = took - self.log_took
        self.log_took += took_deviation / self.shards
        self.took_squares = DECAY * self.took_squares + took_deviation * (took - self.log_took)
        self.products = DECAY * self.products + deviation * (took - self.log_took)
        self.squares = DECAY * self.squares + deviation * (claimed - self.log_claimed)

    @property
    def slope(self) -> float:
        """The slope of the log-log regression, between 0 and 1."""
        return min(max(0.0, (self.products + PRIOR_WEIGHT) / (self.squares + PRIOR_WEIGHT)), 1.0)

    @property
    def error(self) -> float:
        """The standard deviation of the logarithms of the measured times around the regression."""
        slope = self.slope
        residuals = self.took_squares - 2 * slope * self.products + slope * slope * self.squares
        return math.sqrt(max(0.0, residuals) / self.shards)

    def expect(self, claimed_ns: Duration) -> float:
        """Predict a run time as `mean measured time * (claim / mean claim) ** slope`.

        The slope comes from the log-log regression. It is 1 if run times are proportional to the
        claims, and 0 if the claims carry no information.
        """
        ratio = claimed_ns * self.shards / self.claimed_ns
        return self.took_ns / self.shards * math.pow(ratio, self.slope)


def _log(span_ns: Duration) -> float:
    return math.log(max(span_ns, MILLISECOND))
