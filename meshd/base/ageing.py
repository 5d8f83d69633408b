"""`AgeLimit`, which keeps a cache from growing with the age of a node that is seldom busy."""

from collections import deque
from collections.abc import Container
from itertools import islice
from typing import Any

KEPT_DAYS = 14
"""Number of days for which an entry is kept at least, unless its cache is full."""


class AgeLimit:
    """Evicts the old entries of a dictionary that is ordered from its oldest write to its newest.

    A limit on the number of entries alone lets a cache grow for years at a low rate. This counts
    the writes of each day instead of stamping entries, so a step of the clock evicts nothing early.
    """

    def __init__(self) -> None:
        self._writes = deque([0], maxlen=KEPT_DAYS + 1)

    def on_write(self) -> None:
        self._writes[-1] += 1

    def end_day[K](self, cache: dict[K, Any], kept: Container[K] = ()) -> None:
        """Evict the entries that are older than all recent writes, except those in `kept`."""
        for key in list(islice(cache, max(0, len(cache) - sum(self._writes)))):
            if key not in kept:
                del cache[key]
        self._writes.append(0)
