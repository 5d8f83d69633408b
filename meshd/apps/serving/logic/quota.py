"""Per-client rate limiting of the requests to a replica, with token buckets."""

from protocols.types import SECOND, Duration, Instant, NodeId

BUCKETS_MAX = 4_096
"""Maximum number of clients that a rate limiter tracks. The least recently seen is evicted."""


class RequestQuota:
    """A rate limiter with one token bucket for each client.

    A bucket allows a burst of one second's worth of requests, and at least one request.

    Args:
        rate_hz: Requests per second allowed for each client, or 0 for no limit.
    """

    def __init__(self, rate_hz: float) -> None:
        self._interval_ns = round(SECOND / max(rate_hz, 1e-6)) if rate_hz else 0
        self._full_at: dict[NodeId, Instant] = {}

    def admit(self, client: NodeId, now: Instant) -> Duration:
        """Admit and count a request and return 0, or return the nanoseconds the client
        must wait.
        """
        if not self._interval_ns:
            return 0
        full_at = max(self._full_at.pop(client, now), now)
        wait_ns = max(0, full_at + self._interval_ns - now - max(SECOND, self._interval_ns))
        self._full_at[client] = full_at if wait_ns else full_at + self._interval_ns
        if len(self._full_at) > BUCKETS_MAX:
            del self._full_at[next(iter(self._full_at))]
        return wait_ns
