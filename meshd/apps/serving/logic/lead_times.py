"""Measure how long a model's replicas take to start and to answer, so that handovers allow for it.

Times are mission time, unless they are called real.
"""

from collections import deque

from meshd.base.waits import Pace
from protocols.types import HOUR, MINUTE, Duration, Instant

STARTS_MAX = 8
"""Number of recent starts of which the slowest counts, since only some of them fetch the files."""

ANSWER_MAX_NS = 10 * MINUTE
"""Real time beyond which an answer moves a handover no further. A replica drains for as long."""

ANSWER_MEMORY_NS = HOUR
"""Real time for which a long answer counts as recent."""


class LeadTimes:
    """The slowest recent start and the longest recent answer of one model, in any version."""

    def __init__(self, pace: Pace) -> None:
        self._pace = pace
        self._starts: deque[Duration] = deque(maxlen=STARTS_MAX)
        self._answers: dict[int, Duration] = {}
        """The longest answer of each recent minute of real time."""

    @property
    def start_ns(self) -> Duration:
        """The time from a node's first load request until its replica is ready, or 0 if unknown."""
        return max(self._starts, default=0)

    @property
    def answer_ns(self) -> Duration:
        return max(self._answers.values(), default=0)

    def on_started(self, start_ns: Duration) -> None:
        self._starts.append(start_ns)

    def on_answer(self, real_ns: Duration, now: Instant) -> None:
        """Record the greatest age of a replica's requests, and forget the old records."""
        minute = self._pace.real_ns(now) // MINUTE
        recent = range(minute - ANSWER_MEMORY_NS // MINUTE, minute + 1)
        self._answers = {at: ns for at, ns in self._answers.items() if at in recent}
        answer_ns = self._pace.stretch(min(real_ns, ANSWER_MAX_NS))
        self._answers[minute] = max(answer_ns, self._answers.get(minute, 0))
