"""Emulates distance by delaying received frames for the propagation time of their link."""

from collections import deque
from collections.abc import Awaitable, Callable

import trio

_FRAMES_PER_TURN = 64
"""Number of frames delivered before yielding to other trio tasks."""


class LightDelayQueue:
    """A FIFO queue that delays each frame until its due time, limited in frames and in bytes."""

    def __init__(self, count_max: int, bytes_max: int) -> None:
        self.count_max = count_max
        self.bytes_max = bytes_max
        self._items: deque[tuple[float, bytes | None]] = deque()
        self._bytes = 0
        self._arrived = trio.Event()
        self._room = trio.Event()

    def __len__(self) -> int:
        return len(self._items)

    async def wait_for_room(self, size: int) -> None:
        """Wait until a frame of `size` bytes fits. An empty queue accepts a frame of any size."""
        while self._items and (
            len(self._items) >= self.count_max or self._bytes + size > self.bytes_max
        ):
            self._room = trio.Event()
            await self._room.wait()

    def put(self, item: bytes | None, due: float) -> None:
        """Queue a frame for delivery at trio time `due`, but never before an earlier frame.

        An item of None marks the end of the stream.
        """
        if self._items:
            due = max(due, self._items[-1][0])
        self._items.append((due, item))
        self._bytes += len(item or b"")
        self._arrived.set()

    async def release_to(
        self, deliver: Callable[[bytes], None], room: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        """Pass each frame to `deliver` when it is due, and return at the end-of-stream marker.

        If `room` is given, it is awaited before each delivery, which applies backpressure.
        """
        delivered = 0
        while True:
            while not self._items:
                self._arrived = trio.Event()
                await self._arrived.wait()
            due, item = self._items[0]
            if trio.current_time() < due:
                # Check the time again after sleeping, so that no frame is ever early.
                await trio.sleep_until(due)
                continue
            if room is not None:
                await room()
            self._items.popleft()
            if item is None:
                return
            self._bytes -= len(item)
            self._room.set()
            deliver(item)
            delivered += 1
            if delivered % _FRAMES_PER_TURN == 0:
                await trio.lowlevel.checkpoint()
