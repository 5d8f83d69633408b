"""The send queue of one link, which orders frames by priority and packs them into writes."""

from meshd.base.send_queue import SendQueue
from protocols.frame import FRAME_BYTES_MAX, LENGTH_BYTES, RUN_FRAME_BYTES_MAX, length_prefix
from protocols.priority import Priority


class Outbox:
    """A `SendQueue` of outgoing frames, limited in total frames and total bytes.

    A partly sent frame is always finished first. An urgent frame therefore waits for at most one
    other frame, plus whatever the stream has already buffered.
    """

    def __init__(self, frames_max: int, bytes_max: int) -> None:
        self._frames_max = frames_max
        self._bytes_max = bytes_max
        self._queue: SendQueue[tuple[bytes, bytes]] = SendQueue()
        """The length prefix and the payload of each waiting frame."""
        self._current: bytes | memoryview = b""
        """The unsent remainder of the frame that is being sent."""
        self.run_bytes = 0
        """The size of that remainder if the frame carries a run of pieces, or else 0."""
        self._is_run = False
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
        self._queue.put((length_prefix(frame, RUN_FRAME_BYTES_MAX), frame), size, priority)
        self.frames += 1
        self.bytes += size
        return True

    def take(self, count: int) -> tuple[bytes | memoryview, int]:
        """Remove up to `count` bytes to write, and return them with the number of frames
        completed.
        """
        pieces: list[bytes | memoryview] = []
        ended = 0
        room = count
        while room and ended < self.frames:
            if not (piece := self._current):
                prefix, piece = self._queue.take()
                self._is_run = len(piece) > FRAME_BYTES_MAX
                if room > LENGTH_BYTES:
                    pieces.append(prefix)
                    room -= LENGTH_BYTES
                else:
                    piece = prefix + piece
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
        self.run_bytes = len(self._current) if self._is_run else 0
        return pieces[0] if self._is_run and len(pieces) == 1 else b"".join(pieces), ended

    def clear(self) -> None:
        """Discard all unsent data."""
        self.frames = self.bytes = self.run_bytes = 0
        self._current = b""
        self._queue = SendQueue()
