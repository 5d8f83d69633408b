"""Remembers which large blobs were just verified, so that their download need not do it again.

A download checks each chunk as it is read in any case. It verifies the whole blob first only so
that it can refuse a damaged one before it has sent any of it.
"""

from protocols.types import SECOND, Cid, Duration, Instant

LARGE_BYTES = 8 << 20
"""Size from which a blob's verification is remembered. A smaller one takes a few milliseconds."""

RECENT_NS: Duration = 10 * SECOND
"""Time for which a verification is remembered, which spans the requests of one command."""

CHECKS_MAX = 1_024
"""Maximum number of verifications that are remembered. Beyond it, the oldest is forgotten."""


class RecentChecks:
    """The times at which requests last found large blobs intact as a whole."""

    def __init__(self) -> None:
        self._times: dict[Cid, Instant] = {}

    def add(self, cid: Cid, size: int, now: Instant) -> None:
        """Record that all of a blob of `size` bytes has just been verified."""
        if size < LARGE_BYTES:
            return
        self._times.pop(cid, None)
        self._times[cid] = now
        if len(self._times) > CHECKS_MAX:
            del self._times[next(iter(self._times))]

    def has(self, cid: Cid, now: Instant) -> bool:
        """Return whether a blob was verified within the last `RECENT_NS`."""
        return cid in self._times and 0 <= now - self._times[cid] < RECENT_NS
