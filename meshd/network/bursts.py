"""Throttles the reviews of a large table, so that a burst of changes costs only a few of them.

A ground station under a million satellites loses hundreds of links at once. If it reviewed all its
links and suspects after each loss, an outage would take quadratic time.
"""

from protocols.types import MILLISECOND, Instant

BURST_NS = 100 * MILLISECOND
"""Time after the review of a large table during which further changes wait for one joint review."""

LARGE_TABLE = 32
"""Number of entries from which the reviews of a table are throttled."""


class ReviewThrottle:
    """Lets the first change of a burst be reviewed at once, and the others after `BURST_NS`."""

    def __init__(self) -> None:
        self._reviewed_at: Instant | None = None
        self.due_at: Instant | None = None
        """The time at which the owner must make the deferred review, or None if there is none."""

    def defer(self, entries: int, now: Instant) -> bool:
        """Defer the review of a table if it is large and was just reviewed; return whether so."""
        last = self._reviewed_at
        if entries < LARGE_TABLE or last is None or not last <= now < last + BURST_NS:
            return False
        self.due_at = last + BURST_NS
        return True

    def is_due(self, now: Instant) -> bool:
        """Return whether a deferred review is due, as it also is if the clock has stepped back."""
        return self.due_at is not None and not self.due_at - BURST_NS <= now < self.due_at

    def on_review(self, now: Instant) -> None:
        """Record a review, which covers all changes so far."""
        self._reviewed_at = now
        self.due_at = None
