"""The order in which a link sends frames of different classes, in daemons and in the simulator."""

from collections import deque
from collections.abc import Iterator

from protocols.priority import Priority

INTERACTIVE_WEIGHT = 4
"""Bytes of interactive frames that may precede each byte of bulk, which thus gets a fifth."""


class SendQueue[Frame]:
    """The frames that wait for one direction of a link. Each class keeps its order.

    Control frames go first. Interactive frames come next, unless bulk has fallen below its share.
    """

    def __init__(self) -> None:
        self._queues: tuple[deque[tuple[Frame, int]], ...] = tuple(deque() for _ in Priority)
        self._credit_bytes = 0
        """The bytes of interactive frames that may still go before the next bulk frame."""

    def __bool__(self) -> bool:
        control, interactive, bulk = self._queues
        return bool(control or interactive or bulk)

    def __iter__(self) -> Iterator[Frame]:
        """Yield the waiting frames class by class, without removing them."""
        return (frame for queue in self._queues for frame, _ in queue)

    def put(self, frame: Frame, size_bytes: int, priority: int) -> None:
        self._queues[priority].append((frame, size_bytes))

    def has_waiting(self, priority: int) -> bool:
        return bool(self._queues[priority])

    def take(self) -> Frame:
        """Remove and return the frame whose turn it is. The queue must not be empty."""
        control, interactive, bulk = self._queues
        if control:
            return control.popleft()[0]
        if interactive and (self._credit_bytes > 0 or not bulk):
            frame, size_bytes = interactive.popleft()
            # Only what is sent while bulk waits can leave a debt.
            self._credit_bytes = max(self._credit_bytes - size_bytes, -size_bytes if bulk else 0)
            return frame
        frame, size_bytes = bulk.popleft()
        self._credit_bytes = min(self._credit_bytes, 0) + INTERACTIVE_WEIGHT * size_bytes
        return frame
