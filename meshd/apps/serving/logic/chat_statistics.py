"""Counters of the requests that one daemon has made to a language or embedding model."""

from collections import Counter
from dataclasses import dataclass, field

from meshd.base.bounded_counts import OVERFLOW_LABEL, BoundedCounts
from protocols.types import SECOND, Duration

MODELS_NAMED_MAX = 256
"""Maximum number of models that have totals of their own. Later models share theirs."""

OUTCOMES_NAMED_MAX = 32
"""Maximum number of a model's outcomes that are counted separately. Replicas choose the codes."""

BUCKETS_S = (0.01, 0.03, 0.1, 0.3, 1.0, 3.0, 10.0, 30.0, 100.0, 300.0, float("inf"))
"""Upper bounds of the buckets of each histogram of durations, in seconds."""


@dataclass(slots=True)
class DurationHistogram:
    """A cumulative histogram of durations, in the form that Prometheus uses."""

    counts: dict[float, int] = field(default_factory=lambda: dict.fromkeys(BUCKETS_S, 0))
    """The number of durations up to each bound."""
    sum_s: float = 0.0

    def add(self, duration_ns: Duration) -> None:
        self.sum_s += duration_ns / SECOND
        for bound_s in BUCKETS_S:
            self.counts[bound_s] += duration_ns <= bound_s * SECOND


@dataclass(slots=True)
class ChatStatistics:
    """The totals for one model since the daemon started. Each choice is one request."""

    outcomes: Counter[str] = field(default_factory=lambda: BoundedCounts(OUTCOMES_NAMED_MAX))
    """The number of requests by finish reason, error code or "cancelled"."""
    tokens: Counter[str] = field(default_factory=Counter)
    """The number of "prompt", "cached" and "completion" tokens."""
    queue_time: DurationHistogram = field(default_factory=DurationHistogram)
    first_token_time: DurationHistogram = field(default_factory=DurationHistogram)


def statistics_of(by_model: dict[str, ChatStatistics], name: str) -> ChatStatistics:
    """Return the totals in which a model's requests count, and add them to `by_model` if new."""
    has_room = name in by_model or len(by_model) < MODELS_NAMED_MAX
    return by_model.setdefault(name if has_room else OVERFLOW_LABEL, ChatStatistics())
