"""A heap of timers with one deadline for each key, so that waiting costs nothing."""

from __future__ import annotations

import heapq
from collections.abc import Hashable
from typing import Generic, TypeVar

from protocols.types import Instant

Key = TypeVar("Key", bound=Hashable)


class Timers(Generic[Key]):
    """A binary heap with lazy deletion. Equal deadlines fire in the order they were set in."""

    def __init__(self) -> None:
        self._live: dict[Key, tuple[Instant, int, Key]] = {}
        self._heap: list[tuple[Instant, int, Key]] = []
        """The live entries, and replaced ones that have not reached the top yet."""
        self._serial = 0

    def __len__(self) -> int:
        return len(self._live)

    def __contains__(self, key: Key) -> bool:
        return key in self._live

    def get(self, key: Key) -> Instant | None:
        """Return the deadline of a key, or None if it has no timer."""
        return self._live[key][0] if key in self._live else None

    def set(self, key: Key, at: Instant | None) -> None:
        """Replace the deadline of a key. None cancels its timer."""
        if at is None:
            self._live.pop(key, None)
            return
        entry = self._live.get(key)
        if entry is not None and entry[0] == at:
            return
        self._serial += 1
        entry = (at, self._serial, key)
        self._live[key] = entry
        heapq.heappush(self._heap, entry)
        if len(self._heap) > 2 * len(self._live) + 16:
            self._heap = sorted(self._live.values())

    def next_deadline(self) -> Instant | None:
        """Return the earliest deadline, or None if no timer is set."""
        heap = self._heap
        while heap and self._live.get(heap[0][2]) is not heap[0]:
            heapq.heappop(heap)
        return heap[0][0] if heap else None

    def pop_due(self, now: Instant) -> list[Key]:
        """Remove the timers whose deadline is `now` or earlier, and return their keys in order."""
        due = []
        while (at := self.next_deadline()) is not None and at <= now:
            due.append(self.pop())
        return due

    def pop(self) -> Key:
        """Remove the earliest timer, whether or not it is due, and return its key."""
        self.next_deadline()
        key = heapq.heappop(self._heap)[2]
        del self._live[key]
        return key
