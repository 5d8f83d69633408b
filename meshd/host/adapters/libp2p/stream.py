"""Sends and receives the frames of one link over a byte stream.

This module limits the queues, batches small frames into larger writes, and can emulate light delay
and bandwidth. It does not import libp2p: any `DirectStream` will do.
"""

import math
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import Protocol

import trio

from meshd.host.adapters.libp2p.light_delay import LightDelayQueue
from meshd.host.adapters.libp2p.outbox import Outbox
from protocols.errors import ProtocolError
from protocols.frame import RUN_FRAME_BYTES_MAX, FrameDecoder
from protocols.priority import Priority
from protocols.transfer_budget import DEFAULT_BUDGET, TransferBudget

READ_BYTES_MAX = 65_536
"""Maximum number of bytes requested from a stream in one read."""

WRITE_BYTES_MAX = 65_507
"""Maximum size of one write, chosen so that it needs only one Noise message and one TCP send.

A Noise message holds 65,519 bytes of plaintext, of which the yamux header takes 12.
"""

RUN_WRITE_BYTES_MAX = WRITE_BYTES_MAX + 7 * 65_519
"""Maximum size of one write within a frame that carries a run: eight Noise messages.

Other frames must wait for the end of that frame anyway, so the larger write delays none.
"""

SPLIT_BYTES_MIN = 8 << 10
"""Size from which the frames that find a link idle are sent in at least two writes.

A write is decrypted as a whole. If it held a whole send window, all packets would be acknowledged
together, and a slow link would then be idle for a round trip after each window.
"""

YAMUX_STALL_S = 5.0
"""Seconds after which a write fails if flow control blocks it, as it does in py-libp2p."""

BURST_S = 0.25
"""Lateness of its timers that a rate-limited link makes up for while it has frames to send."""

IDLE_BURST_S = 0.001
"""Transmission time that a rate-limited link saves up while idle, which is one tick of a timer."""

SLICE_S = 0.01
"""Longest transmission time of one write on a rate-limited link. A new rate applies after it."""

_FRAMES_PER_TURN = 64
"""Number of frames delivered before yielding to other trio tasks."""


class StreamLost(Exception):
    """The error raised when a stream breaks without the peer having closed it cleanly."""


class ByteStream(Protocol):
    """A reliable, ordered byte stream. `read` returns b"" once the peer has closed its side."""

    async def read(self, count: int) -> bytes: ...
    async def write(self, data: bytes) -> None: ...
    async def finish(self) -> None:
        """Half-close the stream, telling the peer that nothing more will be written."""
        ...


class DirectStream(Protocol):
    """A byte stream that switches tasks only under backpressure. Waits may raise `StreamLost`."""

    async def feed(self, consume: Callable[[bytes | memoryview], bool]) -> bool:
        """Have `consume` called with incoming data, possibly by another task.

        Returns:
            True as soon as `consume` returns False, or False once the peer has closed its side.
        """

    def write_nowait(self, data: bytes | memoryview) -> bool:
        """Begin a write, and return whether it is complete. If not, the caller awaits `drain`."""

    async def drain(self) -> None:
        """Wait until the last write is complete."""

    async def finish(self) -> None:
        """Half-close the stream, telling the peer that nothing more will be written."""


@dataclass(frozen=True, slots=True)
class LinkLimits:
    """The queue limits and timeouts of one link.

    A link whose send queue (outbox) overflows is closed. If the queue that holds incoming frames
    for the emulated delay is full, the link is not read until there is room.
    """

    outbox_frames_max: int = DEFAULT_BUDGET.custody_packets
    outbox_bytes_max: int = DEFAULT_BUDGET.outbox_bytes
    held_frames_max: int = 16_384
    held_bytes_max: int = 16_777_216
    write_seconds_max: float = 15.0
    """Timeout for each `WRITE_BYTES_MAX` of a write, after which the link is closed."""
    close_seconds_max: float = 1.0
    """Time allowed for sending the queued frames when a link is closed gracefully."""
    silence_s: float = 5.0
    """Time that it takes to notice a peer's close while the emulated link is cut."""
    window_bytes_max: int = DEFAULT_BUDGET.yamux_bytes
    """Maximum yamux receive window, which only a high-latency link may reach."""

    def sized_for(self, budget: TransferBudget) -> LinkLimits:
        """Return these limits with the send queue and the receive window of a transfer budget."""
        return replace(
            self,
            outbox_frames_max=budget.custody_packets,
            outbox_bytes_max=budget.outbox_bytes,
            window_bytes_max=budget.yamux_bytes,
        )


@dataclass(slots=True)
class LinkCounts:
    """The traffic counters of one link."""

    frames_in: int = 0
    frames_out: int = 0
    frames_dropped: int = 0
    bytes_in: int = 0
    bytes_out: int = 0


class LinkStream:
    """The reader and writer of one link's frames.

    The link closes exactly once, with a code that gives the reason, and delivers nothing
    afterwards.

    Args:
        stream: The byte stream that carries the link.
        deliver: Receives each incoming frame.
        limits: The queue limits and timeouts.
        delay: Returns the emulated delay in seconds for data that has just been read. Infinity
            drops the data. With None, frames are delivered at once.
        room: Awaited before each delivery, which applies backpressure to the sender.
        is_full: Returns whether `room` would wait. If not, the delivery does without it.
        rate_bps: Returns the emulated sending rate in bits per second, or None for no limit.
    """

    def __init__(
        self,
        stream: DirectStream,
        deliver: Callable[[bytes], None],
        limits: LinkLimits,
        delay: Callable[[], float] | None = None,
        room: Callable[[], Awaitable[None]] | None = None,
        is_full: Callable[[], bool] | None = None,
        rate_bps: Callable[[], float | None] | None = None,
    ) -> None:
        self.counts = LinkCounts()
        self.code: str | None = None
        """The reason why the link closed, or None while it is open."""
        self.ended = trio.Event()
        self._stream = stream
        self._deliver = deliver
        self._limits = limits
        self._delay = delay
        self._rate_bps = rate_bps
        self._room = room
        self._is_full = is_full or (lambda: room is not None)
        self._decoder = FrameDecoder(RUN_FRAME_BYTES_MAX)
        self._undelivered: deque[bytes] = deque()
        """The frames of the last read that have to wait for room or for the emulated delay."""
        self._due = -math.inf
        """The trio time at which the emulated delay of the last read ends."""
        self._outbox = Outbox(limits.outbox_frames_max, limits.outbox_bytes_max)
        self._idle_writer = trio.lowlevel.ParkingLot()
        self._held = LightDelayQueue(limits.held_frames_max, limits.held_bytes_max)
        self._free_at: float | None = None
        """The trio time at which a rate-limited link ends its latest write, or None if idle."""
        self._held_code = ""
        """The code with which to close once all delayed frames are delivered, or "" if
        not closing.
        """
        self._receiving = trio.CancelScope()
        self._sending = trio.CancelScope()

    async def run(self) -> None:
        """Read and write frames until the link closes and any graceful close has completed."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._send_outbox)
            with self._receiving:
                async with trio.open_nursery() as receiving:
                    receiving.start_soon(self._receive)
                    if self._delay is not None:
                        receiving.start_soon(self._release_held)

    def close(self, code: str, *, gracefully: bool = False) -> None:
        """Close the link with a reason code, unless it is already closed.

        With `gracefully`, queued frames are still sent for up to `close_seconds_max`.
        """
        if self.code is not None:
            return
        self.code = code
        self.ended.set()
        self._receiving.cancel()
        if gracefully:
            self._sending.deadline = trio.current_time() + self._limits.close_seconds_max
            self._idle_writer.unpark()
        else:
            self._outbox.clear()
            self._sending.cancel()

    # --- out --------------------------------------------------------------------------------------

    def send(self, frame: bytes, priority: Priority = Priority.CONTROL) -> None:
        """Queue a frame for sending at the given priority.

        If the queue is full, the link closes with "outbox-full", so that no frame is lost silently.
        """
        if self.code is not None or self._held_code:
            self.counts.frames_dropped += 1
        elif self._outbox.put(frame, priority):
            if self._outbox.frames == 1:
                self._idle_writer.unpark()
        else:
            self.counts.frames_dropped += 1 + len(self._outbox)
            self.close("outbox-full")

    async def _send_outbox(self) -> None:
        with self._sending:
            while self._outbox or self.code is None:
                if self._outbox:
                    run_bytes = min(self._outbox.run_bytes, RUN_WRITE_BYTES_MAX)
                    await self._send_batch(max(WRITE_BYTES_MAX, run_bytes))
                    continue
                self._free_at = None
                await self._idle_writer.park()
                if len(self._outbox) > 1 and self._outbox.bytes >= SPLIT_BYTES_MIN:
                    await self._send_batch(min(WRITE_BYTES_MAX, self._outbox.bytes * 2 // 3))
            await trio.lowlevel.checkpoint_if_cancelled()
            await self._stream.finish()

    async def _send_batch(self, bytes_max: int) -> None:
        rate_bps = self._rate_bps() if self._rate_bps else None
        if rate_bps is not None:
            bytes_max = min(bytes_max, math.ceil(SLICE_S * rate_bps / 8))
        batch, frames = self._outbox.take(bytes_max)
        if rate_bps is not None:
            await self._pace(len(batch) * 8 / rate_bps)
        if self._stream.write_nowait(batch) or await self._drain(len(batch)):
            self.counts.bytes_out += len(batch)
            self.counts.frames_out += frames

    async def _pace(self, transmission_s: float) -> None:
        """Wait for as long as the emulated link needs for a write, by a token bucket."""
        now = trio.current_time()
        begin = now - IDLE_BURST_S if self._free_at is None else max(self._free_at, now - BURST_S)
        self._free_at = begin + transmission_s
        await trio.sleep_until(self._free_at)

    async def _drain(self, size: int) -> bool:
        """Wait for a blocked write, and return whether it succeeded. If not, the link ends."""
        started = trio.current_time()
        try:
            with trio.fail_after(self._limits.write_seconds_max * max(1, size // WRITE_BYTES_MAX)):
                await self._stream.drain()
                return True
        except trio.TooSlowError:
            self.close("write-timeout")
        except StreamLost:
            stalled = trio.current_time() - started >= YAMUX_STALL_S
            self._end_after_held("write-timeout" if stalled else "peer-closed")
        # Outgoing frames are lost, but delayed incoming frames are still delivered.
        self._outbox.clear()
        return False

    # --- in ---------------------------------------------------------------------------------------

    async def _receive(self) -> None:
        """Deliver the frames that `_on_data` had to leave, and close the link at its end."""
        code = "peer-closed"
        try:
            while await self._stream.feed(self._on_data):
                while self._undelivered:
                    await self._on_frame(self._undelivered.popleft(), self._due)
                self._decoder.check()
            self._decoder.close()
        except ProtocolError as error:
            code = error.code
        except StreamLost:
            pass
        self._end_after_held(code)

    def _on_data(self, data: bytes | memoryview) -> bool:
        """Deliver the frames that `data` completes, or return False if `_receive` has to go on."""
        self.counts.bytes_in += len(data)
        frames = self._undelivered
        is_held = False
        if self._delay is not None:
            delay_s = self._delay()
            self._due = trio.current_time() + delay_s
            is_held = delay_s > 0 or len(self._held) > 0
        try:
            frames += self._decoder.feed(data)
            self._decoder.check()
        except ProtocolError:
            return False  # The decoder raises it again, after the valid frames are delivered.
        while frames and not is_held and self.code is None and not self._is_full():
            self.counts.frames_in += 1
            self._deliver(frames.popleft())
        return not frames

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
        """Close the link for a reason caused by the peer, after delivering its delayed frames."""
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
