"""Prefix caching: a client's index of the KV caches that the stages of a model have retained.

The index is only a hint. A stage that has evicted a cache reports a cache miss, and the client
replays the tokens as it does after a failover.
"""

from collections import deque
from itertools import takewhile
from typing import NamedTuple

from meshd.apps.serving.logic.generation import CHUNK_TOKENS, Generation
from meshd.apps.serving.logic.kv_caches import CACHES_MAX
from protocols.serve import CachedPrefix


class _Entry(NamedTuple):
    key: str
    session: int
    tokens: list[int]
    """The tokens that the stages have processed: the prompt, and the response but for its last."""
    reused_tokens: int
    prompt_tokens: int

    def reusable(self, prompt: list[int]) -> int:
        """Return how many tokens at the start of a prompt need not be computed again.

        A follow-up reuses all that it shares. Any other prompt reuses whole chunks only, so that
        it is computed in the same steps, and with the same rounding, as without the cache.
        """
        pairs = zip(self.tokens, prompt[:-1], strict=False)  # The last token yields the logits.
        shared = sum(1 for _ in takewhile(lambda pair: pair[0] == pair[1], pairs))
        if shared >= self.prompt_tokens:
            return shared
        first_step = self.reused_tokens if self.reused_tokens <= shared else 0
        return max(first_step, shared - shared % CHUNK_TOKENS)


class PrefixIndex:
    """The token sequences of the latest responses of one model, whose KV caches can be reused."""

    def __init__(self) -> None:
        self._entries: deque[_Entry] = deque(maxlen=CACHES_MAX)

    def add(self, key: str, session: int, generation: Generation) -> None:
        """Remember a finished response. Only requests with the same `key` will reuse it."""
        counts = generation.prefix_tokens, generation.prompt_tokens
        self._entries.appendleft(_Entry(key, session, generation.tokens[:-1], *counts))

    def find(self, key: str, prompt: list[int]) -> CachedPrefix | None:
        """Return the longest cached prefix of a prompt, preferring the newest, or None."""
        found = (CachedPrefix(e.session, e.reusable(prompt)) for e in self._entries if e.key == key)
        best = max(found, key=lambda prefix: prefix.tokens, default=None)
        return best if best is not None and best.tokens else None
