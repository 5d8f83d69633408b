"""Admission control and bookkeeping for the KV caches at one stage of a language model.

The tensors themselves are in the worker process. This table decides which responses get a cache,
and which caches of finished responses stay available as prefixes for later requests.
"""

from dataclasses import dataclass

from protocols.serve import CachedPrefix
from protocols.types import SECOND, Instant, NodeId

ANSWERS_MAX = 8
"""Maximum number of responses that one stage of a language model generates concurrently."""

CACHES_MAX = 2 * ANSWERS_MAX
"""Maximum number of KV caches at one stage, including standby copies and retained prefixes."""

CACHE_IDLE_NS = 60 * SECOND
"""Real time after which the unused KV cache of an unfinished response is freed."""

RETAINED_NS = 600 * SECOND
"""Real time after which the unused KV cache of a finished response is freed."""

TURNED_AWAY_MAX = 1_024
"""Maximum number of rejected responses for which a full stage remembers the order of arrival."""

TURNED_AWAY_NS = 3 * SECOND
"""Real time after which a rejected response loses its turn, unless its client has retried."""


@dataclass(slots=True)
class KvCache:
    """The state of one session's KV cache."""

    used_at: Instant
    held: int = 0
    """Number of tokens whose keys and values are in the cache."""
    is_own: bool = False
    """Whether this replica is generating the response, instead of only being its standby."""
    is_retained: bool = False
    """Whether the response has ended, so that the cache may be evicted to make room."""
    standby: NodeId | None = None
    """The node to which this cache is being copied, if any."""
    copied: int = 0
    """Number of tokens whose cache rows have been sent to the standby."""


class KvCaches:
    """The KV caches of one stage, with least-recently-used eviction of the retained ones.

    A full stage admits responses in the order in which it first rejected them. A client that
    always has another request ready therefore cannot starve the other clients.
    """

    def __init__(self) -> None:
        self._caches: dict[int, KvCache] = {}
        self._turned_away: dict[int, Instant] = {}
        self._freed: list[int] = []

    def admit(
        self, session: int, now: Instant, prefix: CachedPrefix | None = None
    ) -> KvCache | None:
        """Return the cache for a step of a session, or None if the session must wait its turn.

        The cache of the step's `prefix` counts as used, so that it is not the one evicted.
        """
        if prefix is not None and prefix.session in self._caches:
            self._caches[prefix.session].used_at = now
        if session not in self._caches:
            waiting = {s: at for s, at in self._turned_away.items() if now - at < TURNED_AWAY_NS}
            ahead = [*waiting, session].index(session)
            self._turned_away = waiting
            if ahead + sum(cache.is_own for cache in self._caches.values()) >= ANSWERS_MAX:
                if ahead < TURNED_AWAY_MAX:
                    waiting[session] = now
                return None
            waiting.pop(session, None)
        if (cache := self.open(session, now)) is not None:
            cache.is_own = True
        return cache

    def open(self, session: int, now: Instant) -> KvCache | None:
        """Return a session's cache, creating it if needed, or None if there is no room."""
        if session not in self._caches:
            if len(self._caches) >= CACHES_MAX:
                retained = [(c.used_at, s) for s, c in self._caches.items() if c.is_retained]
                if not retained:
                    return None
                self.end(min(retained)[1], now)
            self._caches[session] = KvCache(now)
        cache = self._caches[session]
        cache.used_at = now
        return cache

    def touch(self, session: int, now: Instant) -> None:
        """Count a session's cache as used, if it has one."""
        if session in self._caches:
            self._caches[session].used_at = now

    def reusable(self, prefix: CachedPrefix) -> int:
        """Return how many tokens of a prefix this stage holds."""
        source = self._caches.get(prefix.session)
        return min(source.held, prefix.tokens) if source else 0

    def end(self, session: int, now: Instant, *, retain: bool = False) -> None:
        """End a session, and either free its cache or retain it as a prefix for later requests."""
        self._turned_away.pop(session, None)
        if (cache := self._caches.pop(session, None)) is None:
            return
        if retain:
            self._caches[session] = KvCache(now, cache.held, is_retained=True)
        else:
            self._freed.append(session)

    def idle(self, now: Instant) -> list[int]:
        """Return the sessions whose caches have been unused for so long that they should end."""
        return [
            session
            for session, cache in self._caches.items()
            if now - cache.used_at > (RETAINED_NS if cache.is_retained else CACHE_IDLE_NS)
        ]

    def take_freed(self) -> list[int]:
        """Return the sessions whose tensors the worker must free, each only once."""
        freed = self._freed
        self._freed = []
        return freed
