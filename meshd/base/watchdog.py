"""A timeout that expires only when progress stalls, so that it suits slow and fast machines."""

REPORT_S = 5.0
"""Interval in seconds between progress messages during a long wait."""


class Watchdog:
    """A stall detector for one long wait, which trips after `stall_s` seconds without progress.

    The caller passes in the current time, in seconds, and must always use the same clock.
    """

    def __init__(self, stall_s: float, now: float) -> None:
        self._stall_s = stall_s
        self._progress: object = None
        self._moved_at = self._reported_at = now

    def has_stalled(self, progress: object, now: float) -> bool:
        """Record the current progress, and return whether it has been unchanged for `stall_s`.

        `progress` is a counter, or any other value that changes while work is being done.
        """
        if progress != self._progress:
            self._progress = progress
            self._moved_at = now
        return now - self._moved_at >= self._stall_s

    def is_report_due(self, now: float) -> bool:
        """Return True once every `REPORT_S` seconds, when a progress message should be shown."""
        due = now - self._reported_at >= REPORT_S
        if due:
            self._reported_at = now
        return due
