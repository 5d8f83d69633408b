"""Exponential backoff for the starts of a user's server that keeps failing."""

from meshd.base.waits import Backoff, Pace
from meshd.core.gpus import GPU_MEMORY_LIMIT
from meshd.core.shortage import MEMORY_SHORTAGE, TASK_LIMIT, TASK_SHORTAGE
from protocols.types import MINUTE, SECOND, Duration, Instant

MODEL_FAULTS = ("bad-model", "memory-limit", GPU_MEMORY_LIMIT)
"""The codes with which a replica blames the model, so that another attempt would fail too."""

_RUN_FAILURES = (
    *MODEL_FAULTS,
    *("crashed", "bad-image", "image-too-large", "environment-failed"),
    *("folder-limit", "scratch-limit", "open-files-limit", TASK_LIMIT),
    *(MEMORY_SHORTAGE, TASK_SHORTAGE),
)
"""The codes of a start or a run that has failed, unlike those of a node's refusal or a fetch."""

RESTART_BACKOFF = Backoff(2 * SECOND, 30 * SECOND)
"""Delay before a server is started on any node, from its second failure in a row."""

STABLE_NS = MINUTE
"""Time for which a replica must have been ready for its failure to count as a first one."""

QUIET_NS = 15 * MINUTE
"""Time without a failure after which earlier ones are forgotten. It exceeds a start's timeout."""


class ServerRestarts:
    """Counts the failures of one version of a server, and delays its next start.

    All nodes share the count, because a faulty program would otherwise move on to the next node at
    once. A first failure causes no delay, so that a failover stays fast.
    """

    def __init__(self, pace: Pace) -> None:
        self.allowed_at: Instant = 0
        """The earliest time at which a replica may be started."""
        self._pace = pace
        self._failures = 0

    def on_failure(self, code: str, ready_ns: Duration, now: Instant) -> None:
        """Count the failure of a replica that was ready for `ready_ns`, if the program failed."""
        if code not in _RUN_FAILURES:
            return
        stretch = self._pace.stretch
        if ready_ns >= stretch(STABLE_NS) or now >= self.allowed_at + stretch(QUIET_NS):
            self._failures = 0
        self._failures += 1
        self.allowed_at = now + stretch(self._delay_ns)

    def explain(self, code: str, message: str) -> str:
        """Return the message of a failure, with the delay that earlier ones have caused."""
        if code not in _RUN_FAILURES or not self._delay_ns:
            return message
        delay = f"its next start is delayed by {self._delay_ns // SECOND} s"
        return f"the server has failed {self._failures} times in a row, so {delay}; {message}"

    @property
    def _delay_ns(self) -> Duration:
        return RESTART_BACKOFF.delay_ns(self._failures - 2) if self._failures > 1 else 0
