"""A time-out that suits slow and quick machines alike: it runs only while nothing moves."""

from __future__ import annotations

REPORT_S = 5.0


class Watchdog:
    """Watches one wait. Times are seconds of any one clock."""

    def __init__(self, stall_s: float, now: float) -> None:
        self._stall_s = stall_s
        self._progress: object = None
        self._moved_at = self._reported_at = now

    def has_stalled(self, progress: object, now: float) -> bool:
        """Whether `progress`, a count or any other sign of work, was the same for `stall_s`."""
        if progress != self._progress:
            self._progress = progress
            self._moved_at = now
        return now - self._moved_at >= self._stall_s

    def is_report_due(self, now: float) -> bool:
        """True once every REPORT_S: it is time to say what is awaited."""
        due = now - self._reported_at >= REPORT_S
        if due:
            self._reported_at = now
        return due
