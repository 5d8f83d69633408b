"""A heap of timers with one deadline for each key, so that waiting costs nothing."""

import heapq
from collections.abc import Hashable

from protocols.types import Instant


class Timers[Key: Hashable]:
    """A binary heap with lazy deletion. Equal deadlines fire in the order they were set in."""

    def __init__(self) -> None:
        self._live: dict[Key, tuple[Instant, int, Key]] = {}
        self._heap: list[tuple[Instant, int, Key]] = []
        """The live entries, and replaced ones below the top, which is always live."""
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
        before = self._live.get(key)
        if at == (None if before is None else before[0]):
            return
        if at is None:
            del self._live[key]
        else:
            self._serial += 1
            entry = self._live[key] = (at, self._serial, key)
            heapq.heappush(self._heap, entry)
        if before is None:
            return
        heap = self._heap
        while heap and self._live.get(heap[0][2]) is not heap[0]:
            heapq.heappop(heap)
        if len(heap) > 2 * len(self._live) + 16:
            self._heap = sorted(self._live.values())

    def next_deadline(self) -> Instant | None:
        """Return the earliest deadline, or None if no timer is set."""
        return self._heap[0][0] if self._heap else None

    def pop_due(self, now: Instant) -> list[Key]:
        """Remove the timers whose deadline is `now` or earlier, and return their keys in order."""
        due = []
        while self._heap and self._heap[0][0] <= now:
            due.append(self.pop())
        return due

    def pop(self) -> Key:
        """Remove the earliest timer, whether or not it is due, and return its key."""
        key = self._heap[0][2]
        self.set(key, None)
        return key
