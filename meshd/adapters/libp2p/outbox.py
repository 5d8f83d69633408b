"""The outbox of one link: frames in order of priority, cut into writes."""

from __future__ import annotations

from collections import deque

from protocols.frame import LENGTH_BYTES, encode_frame
from protocols.priority import Priority


class Outbox:
    """Bounded in count and bytes over all priorities.

    A frame that has started to leave is finished first, so an urgent one waits for one frame at
    most, besides the bytes that the stream holds already.
    """

    def __init__(self, frames_max: int, bytes_max: int) -> None:
        self._frames_max = frames_max
        self._bytes_max = bytes_max
        self._queues: tuple[deque[bytes], ...] = tuple(deque() for _ in Priority)
        self._current = memoryview(b"")
        """The rest of the frame that has started to leave."""
        self.frames = 0
        self.bytes = 0

    def __len__(self) -> int:
        """Frames that have not left completely."""
        return self.frames

    def put(self, frame: bytes, priority: Priority) -> bool:
        """Queue a frame; False if there is no room for it."""
        size = len(frame) + LENGTH_BYTES
        if self.frames >= self._frames_max or self.bytes + size > self._bytes_max:
            return False
        self._queues[priority].append(encode_frame(frame))
        self.frames += 1
        self.bytes += size
        return True

    def take(self, count: int) -> tuple[bytes, int]:
        """Up to `count` bytes of the stream, and how many frames end among them."""
        pieces: list[bytes | memoryview] = []
        ended = 0
        room = count
        while room and (self._current or self._take_next_frame()):
            piece = self._current[:room]
            self._current = self._current[room:]
            pieces.append(piece)
            room -= len(piece)
            ended += not self._current
        self.frames -= ended
        self.bytes -= count - room
        return b"".join(pieces), ended

    def clear(self) -> None:
        """Drop everything that has not left."""
        self.frames = self.bytes = 0
        self._current = memoryview(b"")
        for queue in self._queues:
            queue.clear()

    def _take_next_frame(self) -> bool:
        for queue in self._queues:
            if queue:
                self._current = memoryview(queue.popleft())
                return True
        return False
