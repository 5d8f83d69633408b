"""Emulated distance: holds received frames for the light time of their contact."""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable

import trio

_FRAMES_PER_TURN = 64


class LightDelayQueue:
    """Frames with a due time each, delivered in order and never early; bounded in count and
    bytes.
    """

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
        """Return once `size` more bytes fit. An empty queue takes any frame."""
        while self._items and (
            len(self._items) >= self.count_max or self._bytes + size > self.bytes_max
        ):
            self._room = trio.Event()
            await self._room.wait()

    def put(self, item: bytes | None, due: float) -> None:
        """Hold an item until trio time `due`, or until the one before it is delivered, if later."""
        if self._items:
            due = max(due, self._items[-1][0])
        self._items.append((due, item))
        self._bytes += len(item or b"")
        self._arrived.set()

    async def release_to(
        self, deliver: Callable[[bytes], None], room: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        """Deliver each item when it is due and there is room. Returns at a None, which is the
        end.
        """
        delivered = 0
        while True:
            while not self._items:
                self._arrived = trio.Event()
                await self._arrived.wait()
            due, item = self._items[0]
            if trio.current_time() < due:
                # trio should never wake early; the loop checks again in any case.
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
