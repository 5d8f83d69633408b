"""Decide from its health checks whether a user's server has failed, and measure its load."""

from protocols.types import MINUTE, Duration, Instant

FAILED_CHECKS_MAX = 3
"""Number of consecutive failed health checks after which a server is stopped."""

COMPUTING_NS = 10 * MINUTE
"""Time for which a server that computes for a request may answer nothing at all."""

COMPUTING_CORES = 0.05
"""Use of the CPU from which a server counts as computing."""


class ServerLoad:
    """The open requests of one replica, and what they mean for its utilisation and its health.

    Args:
        concurrency: The number of open requests at which the replica is fully busy.
    """

    def __init__(self, concurrency: int, now: Instant) -> None:
        self.opened_at: list[Instant] = []
        """The time at which each open request arrived, oldest first."""
        self._concurrency = concurrency
        self._busy_ns = 0
        self._changed_at = now
        self._longest_ns = 0
        self._answered_at = now
        self._failed_checks = 0

    def on_opened(self, now: Instant) -> None:
        self._account(now)
        self.opened_at.append(now)

    def on_closed(self, opened_at: Instant, now: Instant) -> None:
        self._account(now)
        self.opened_at.remove(opened_at)
        self._longest_ns = max(self._longest_ns, now - opened_at)

    def on_answer(self, now: Instant) -> None:
        """Record that the server has sent some bytes."""
        self._answered_at = now

    def busy_ns(self, now: Instant) -> Duration:
        """Return the time for which the replica has been busy, weighted by its open requests."""
        busy = min(len(self.opened_at), self._concurrency)
        return self._busy_ns + (now - self._changed_at) * busy // self._concurrency

    def take_longest_ns(self, now: Instant) -> Duration:
        """Return the greatest age that a request has reached since the previous call."""
        longest_ns = max(self._longest_ns, now - min(self.opened_at, default=now))
        self._longest_ns = 0
        return longest_ns

    def is_occupied(self, since: Instant, cores: float, now: Instant) -> bool:
        """Return whether requests explain why a health check that began at `since` got no answer.

        A server with one thread answers no check while it works on a request.
        """
        is_computing = bool(self.opened_at) and cores >= COMPUTING_CORES
        return self._answered_at > (now - COMPUTING_NS if is_computing else since)

    def has_failed(self, *, has_passed: bool) -> bool:
        """Count a health check, and return whether too many in a row have failed."""
        self._failed_checks = 0 if has_passed else self._failed_checks + 1
        return self._failed_checks >= FAILED_CHECKS_MAX

    def _account(self, now: Instant) -> None:
        self._busy_ns = self.busy_ns(now)
        self._changed_at = now
