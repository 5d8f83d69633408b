"""The send queue of one link, which orders frames by priority and packs them into writes."""

from __future__ import annotations

from meshd.base.send_queue import SendQueue
from protocols.frame import LENGTH_BYTES, RUN_FRAME_BYTES_MAX, encode_frame
from protocols.priority import Priority


class Outbox:
    """A `SendQueue` of outgoing frames, limited in total frames and total bytes.

    A partly sent frame is always finished first. An urgent frame therefore waits for at most one
    other frame, plus whatever the stream has already buffered.
    """

    def __init__(self, frames_max: int, bytes_max: int) -> None:
        self._frames_max = frames_max
        self._bytes_max = bytes_max
        self._queue: SendQueue[bytes] = SendQueue()
        self._current: bytes | memoryview = b""
        """The unsent remainder of the frame that is being sent."""
        self.frames = 0
        self.bytes = 0

    def __len__(self) -> int:
        """Return the number of frames that have not been sent completely."""
        return self.frames

    def put(self, frame: bytes, priority: Priority) -> bool:
        """Queue a frame and return True, or return False if the queue has no room for it."""
        size = len(frame) + LENGTH_BYTES
        if self.frames >= self._frames_max or self.bytes + size > self._bytes_max:
            return False
        self._queue.put(encode_frame(frame, RUN_FRAME_BYTES_MAX), size, priority)
        self.frames += 1
        self.bytes += size
        return True

    def take(self, count: int) -> tuple[bytes, int]:
        """Remove up to `count` bytes to write, and return them with the number of frames
        completed.
        """
        pieces: list[bytes | memoryview] = []
        ended = 0
        room = count
        while room and ended < self.frames:
            piece = self._current or self._queue.take()
            size = len(piece)
            if size <= room:
                self._current = b""
                ended += 1
                room -= size
            else:
                self._current = memoryview(piece)[room:]
                piece = memoryview(piece)[:room]
                room = 0
            pieces.append(piece)
        self.frames -= ended
        self.bytes -= count - room
        return b"".join(pieces), ended

    def clear(self) -> None:
        """Discard all unsent data."""
        self.frames = self.bytes = 0
        self._current = b""
        self._queue = SendQueue()
