"""The simple event queue against which `CalendarQueue` is tested and measured."""

from collections.abc import Iterator
from heapq import heappop, heappush
from typing import Any

from protocols.types import Instant
from sim.engine.event_queue import Callback, ScheduledCall


class HeapQueue:
    """An event queue that keeps all entries in one binary heap."""

    __slots__ = ("_heap", "_sequence")

    def __init__(self) -> None:
        self._heap: list[ScheduledCall] = []
        self._sequence = 0

    def push(self, at: Instant, action: Callback, arguments: tuple[Any, ...]) -> None:
        self._sequence = sequence = self._sequence + 1
        heappush(self._heap, (at, sequence, action, arguments))

    def pop_until(self, until: Instant) -> Iterator[ScheduledCall]:
        heap = self._heap
        while heap and heap[0][0] <= until:
            yield heappop(heap)

    def __len__(self) -> int:
        return len(self._heap)
