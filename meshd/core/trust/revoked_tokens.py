"""The revocations of access tokens (capabilities), which form a grow-only set.

Each token has a statement of its own, so no later statement can undo its revocation. Gossip drops
the statement once the token has expired. A node keeps the latest expired ones as tombstones,
because a clock that is set back would make their tokens valid again.
"""

from bisect import bisect_right, insort
from operator import itemgetter

from protocols.bounds import NANOSECONDS_MAX
from protocols.certificate import TokenRevocation
from protocols.record import Statement
from protocols.types import HOUR, SECOND, Instant, NodeId

LINGER_NS = HOUR
"""Time for which a revocation still spreads after its token has expired, for slow clocks."""

EXPIRED_TOKENS_MAX = 1_024
"""Number of revocations of expired tokens that a node keeps in case its clock is set back."""


class RevokedTokens:
    """The revoked tokens that one node knows of, each identified by its operator and its id."""

    def __init__(self) -> None:
        self._until: dict[tuple[NodeId, str], Instant] = {}
        self._by_expiry: list[tuple[Instant, NodeId, str]] = []

    def __contains__(self, key: tuple[NodeId, str]) -> bool:
        return key in self._until

    def covers(self, operator: NodeId, revocation: TokenRevocation) -> bool:
        """Return whether a token is already revoked for at least as long as `revocation` says."""
        return self._until.get((operator, revocation.token), -1) >= revocation.until

    def add(self, operator: NodeId, revocation: TokenRevocation) -> None:
        """Record a revocation. If the token is already revoked, the later expiry counts."""
        if self.covers(operator, revocation):
            return
        key = (operator, revocation.token)
        if key in self._until:
            self._by_expiry.remove((self._until[key], *key))
        self._until[key] = revocation.until
        insort(self._by_expiry, (revocation.until, *key))

    def unexpired(self, now: Instant) -> dict[str, list[str]]:
        """Return the ids of the revoked tokens that would otherwise be valid, by operator."""
        tokens: dict[str, list[str]] = {}
        for _, operator, token in self._by_expiry[self._count_expired(now) :]:
            tokens.setdefault(operator, []).append(token)
        return tokens

    def evict(self, now: Instant) -> list[tuple[NodeId, TokenRevocation]]:
        """Remove and return the oldest tombstones beyond `EXPIRED_TOKENS_MAX`.

        Args:
            now: A time that has surely been reached.
        """
        count = max(0, self._count_expired(now - LINGER_NS) - EXPIRED_TOKENS_MAX)
        evicted = self._by_expiry[:count]
        del self._by_expiry[:count]
        for _, operator, token in evicted:
            del self._until[operator, token]
        return [(operator, TokenRevocation(token, until)) for until, operator, token in evicted]

    def _count_expired(self, now: Instant) -> int:
        return bisect_right(self._by_expiry, now, key=itemgetter(0))


def revocation_statement(operator: NodeId, token: str, until: Instant | None) -> Statement:
    """Return the statement with which an operator revokes a token.

    It depends on neither a counter nor a clock, so every copy of the operator's folder signs the
    same bytes. Its sequence number grows with the expiry, so the longer of two revocations wins.

    Args:
        token: The id of the token.
        until: The expiry of the original token, or None if it has none or that is unknown.
    """
    latest = NANOSECONDS_MAX - LINGER_NS
    until = latest if until is None else min(until, latest)
    body = TokenRevocation(token, until)
    return Statement(operator, 1 + until // SECOND, 0, until + LINGER_NS, body)
