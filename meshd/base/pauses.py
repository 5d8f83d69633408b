"""A timer that leaves out pauses of its own process, such as SIGSTOP or heavy swapping."""

from protocols.types import SECOND, Duration, Instant

STALL_NS = SECOND // 2
"""Lateness of a timer, beyond the usual, which shows that the node was paused or its clock set."""

CHECKS = 10
"""Default number of intervals into which a `PauseAwareTimer` divides its duration."""


class PauseAwareTimer:
    """A timer that counts only time in which its process ran, for waits whose end is evidence.

    It detects pauses as Hadoop's JvmPauseMonitor does: it checks the clock at intervals, and a late
    check reveals a pause. That interval then counts for nothing, so the owner can take in what
    happened during the pause before the timer expires.

    On a slow machine every check is late. A second late check in a row therefore counts the planned
    length of the interval before it, whose events the owner has seen by then.

    Args:
        tolerance_ns: The lateness up to which a check is on time.
        interval_ns: The time between checks, which bounds a pause that goes unnoticed.
    """

    def __init__(
        self,
        duration_ns: Duration,
        now: Instant,
        tolerance_ns: Duration = STALL_NS,
        interval_ns: Duration = 0,
    ) -> None:
        self.elapsed_ns: Duration = 0
        """The time that has been counted, up to the latest call of `advance`."""
        self._duration_ns = duration_ns
        self._tolerance_ns = tolerance_ns
        self._interval_ns = max(interval_ns or duration_ns // CHECKS, tolerance_ns)
        self._checked_at = now
        self._skipped_ns: Duration = 0
        """The planned length of the previous interval if its check was late, or else 0."""

    @property
    def has_expired(self) -> bool:
        return self.elapsed_ns >= self._duration_ns

    def next_deadline(self) -> Instant | None:
        """Return the time at which `advance` must be called, or None if the timer has expired."""
        left_ns = self._duration_ns - self.elapsed_ns
        return self._checked_at + min(left_ns, self._interval_ns) if left_ns > 0 else None

    def advance(self, now: Instant) -> None:
        """Count the time since the previous call, unless this one is late. It may come early."""
        due_at = self.next_deadline()
        if due_at is None:
            return
        if now - due_at > self._tolerance_ns:
            self.elapsed_ns += self._skipped_ns
            self._skipped_ns = due_at - self._checked_at
        else:
            self.elapsed_ns += now - self._checked_at
            if now >= due_at:
                self._skipped_ns = 0
        self._checked_at = now

    def on_clock_step(self, by_ns: Duration) -> None:
        """Leave out a step of the clock, before `advance` sees the new time."""
        self._checked_at += by_ns
