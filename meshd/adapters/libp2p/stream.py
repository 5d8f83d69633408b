"""One link: frames in and out of one byte stream, with bounds, batches and emulated light time.

Independent of libp2p: a stream is anything with `read`, `write` and `finish`.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Protocol

import trio

from meshd.adapters.libp2p.light_delay import LightDelayQueue
from meshd.adapters.libp2p.outbox import Outbox
from protocols.errors import ProtocolError
from protocols.frame import FrameDecoder
from protocols.priority import Priority

READ_BYTES_MAX = 65_536

WRITE_BYTES_MAX = 65_507
"""One yamux frame (12 bytes of header) in one Noise message (65,519 of plaintext): one TCP send."""

YAMUX_STALL_S = 5.0
"""py-libp2p fails a write that gets no window for this long (hard-coded there)."""

BURST_S = 0.02
"""Time that an emulated link makes up for, as a token bucket does: timers fire late."""

_FRAMES_PER_TURN = 64


class StreamLost(Exception):
    """The peer is gone and has not ended the stream."""


class ByteStream(Protocol):
    """The stream below a link. `read` returns b"" once the peer has ended it."""

    async def read(self, count: int) -> bytes: ...
    async def write(self, data: bytes) -> None: ...
    async def finish(self) -> None:
        """End our side: nothing more will be written."""
        ...


@dataclass(frozen=True, slots=True)
class LinkLimits:
    """The bounds of one link. A link with a full outbox is closed; one with too many held frames is
    not read until there is room."""

    outbox_frames_max: int = 4096
    outbox_bytes_max: int = 8_388_608
    held_frames_max: int = 16_384
    held_bytes_max: int = 16_777_216
    write_seconds_max: float = 15.0
    close_seconds_max: float = 1.0
    """Frames queued before a close may still leave within this time."""
    silence_s: float = 5.0
    """With emulated distance: how long an end takes to notice a peer that closed behind a cut."""
    rate_mbps: float | None = None
    """Emulated: the rate at which bytes leave."""


@dataclass(slots=True)
class LinkCounts:
    frames_in: int = 0
    frames_out: int = 0
    frames_dropped: int = 0
    bytes_in: int = 0
    bytes_out: int = 0


class LinkStream:
    """The life of one link. It ends once, with a code, and delivers nothing after that.

    `delay` returns the seconds for which data just read is held before its delivery, to emulate
    distance: None delivers at once, and with infinity nothing passes. `room` is awaited before each
    delivery; until then nothing more is read.
    """

    def __init__(
        self,
        stream: ByteStream,
        deliver: Callable[[bytes], None],
        limits: LinkLimits,
        delay: Callable[[], float] | None = None,
        room: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        self.counts = LinkCounts()
        self.code: str | None = None
        self.ended = trio.Event()
        self._stream = stream
        self._deliver = deliver
        self._limits = limits
        self._delay = delay
        self._room = room
        self._outbox = Outbox(limits.outbox_frames_max, limits.outbox_bytes_max)
        self._outbox_changed = trio.Event()
        self._held = LightDelayQueue(limits.held_frames_max, limits.held_bytes_max)
        self._free_at = -math.inf
        """When an emulated link has sent all that was written."""
        self._held_code = ""
        """The code with which the link ends once all held frames are delivered."""
        self._receiving = trio.CancelScope()
        self._sending = trio.CancelScope()

    async def run(self) -> None:
        """Read and write until the link ends; after a graceful close queued frames still leave."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._send_outbox)
            with self._receiving:
                async with trio.open_nursery() as receiving:
                    receiving.start_soon(self._receive)
                    if self._delay is not None:
                        receiving.start_soon(self._release_held)

    def close(self, code: str, *, gracefully: bool = False) -> None:
        """End the link, once. `gracefully`: queued frames may leave within `close_seconds_max`."""
        if self.code is not None:
            return
        self.code = code
        self.ended.set()
        self._receiving.cancel()
        if gracefully:
            self._sending.deadline = trio.current_time() + self._limits.close_seconds_max
            self._outbox_changed.set()
        else:
            self._sending.cancel()

    # --- out --------------------------------------------------------------------------------------

    def send(self, frame: bytes, priority: Priority = Priority.CONTROL) -> None:
        """Queue a frame by its priority. A full outbox ends the link with "outbox-full", so that no
        frame is lost silently."""
        if self.code is not None or self._held_code:
            self.counts.frames_dropped += 1
        elif self._outbox.put(frame, priority):
            self._outbox_changed.set()
        else:
            self.counts.frames_dropped += 1 + len(self._outbox)
            self.close("outbox-full")

    async def _send_outbox(self) -> None:
        with self._sending:
            while self._outbox or self.code is None:
                if self._outbox:
                    await self._send_batch()
                else:
                    self._outbox_changed = trio.Event()
                    await self._outbox_changed.wait()
            await self._stream.finish()

    async def _send_batch(self) -> None:
        batch, frames = self._outbox.take(WRITE_BYTES_MAX)
        if self._limits.rate_mbps is not None:
            begin = max(self._free_at, trio.current_time() - BURST_S)
            self._free_at = begin + len(batch) * 8e-6 / self._limits.rate_mbps
            await trio.sleep_until(self._free_at)
        started = trio.current_time()
        try:
            with trio.fail_after(self._limits.write_seconds_max):
                await self._stream.write(batch)
        except trio.TooSlowError:
            self.close("write-timeout")
        except StreamLost:
            stalled = trio.current_time() - started >= YAMUX_STALL_S
            self._end_after_held("write-timeout" if stalled else "peer-closed")
            # Queued frames are lost; frames read before may still be held.
            self._outbox.clear()
        else:
            self.counts.bytes_out += len(batch)
            self.counts.frames_out += frames

    # --- in ---------------------------------------------------------------------------------------

    async def _receive(self) -> None:
        decoder = FrameDecoder()
        code = "peer-closed"
        try:
            while data := await self._stream.read(READ_BYTES_MAX):
                due = trio.current_time() + (self._delay() if self._delay else 0.0)
                self.counts.bytes_in += len(data)
                for frame in decoder.feed(data):
                    await self._on_frame(frame, due)
                decoder.check()
            decoder.close()
        except ProtocolError as error:
            code = error.code
        except StreamLost:
            pass
        self._end_after_held(code)

    async def _on_frame(self, frame: bytes, due: float) -> None:
        if due == math.inf:
            self.counts.frames_dropped += 1
            return
        self.counts.frames_in += 1
        if self._delay is not None:
            await self._held.wait_for_room(len(frame))
            self._held.put(frame, due)
            return
        if self._room is not None:
            await self._room()
        self._deliver_while_up(frame)
        if self.counts.frames_in % _FRAMES_PER_TURN == 0:
            await trio.lowlevel.checkpoint()

    def _end_after_held(self, code: str) -> None:
        """End the link for a reason that came from the peer: not before its last frame."""
        if self._delay is None:
            self.close(code)
        elif not self._held_code:
            delay = self._delay()
            if delay == math.inf:
                code = "silent"
                delay = self._limits.silence_s
            self._held_code = code
            self._held.put(None, trio.current_time() + delay)

    async def _release_held(self) -> None:
        await self._held.release_to(self._deliver_while_up, self._room)
        self.close(self._held_code)

    def _deliver_while_up(self, frame: bytes) -> None:
        if self.code is None:
            self._deliver(frame)
