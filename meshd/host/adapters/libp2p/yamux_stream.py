"""One yamux stream: its flow control in both directions, its unread data and its closing."""

import struct
from collections.abc import Callable
from typing import Any, Protocol

import trio
from libp2p.abc import IMuxedStream
from libp2p.stream_muxer.exceptions import MuxedStreamEOF, MuxedStreamError, MuxedStreamReset

from meshd.host.adapters.libp2p.secure_socket import PLAIN_BYTES_MAX, NoiseChannel
from meshd.host.adapters.libp2p.stream import (
    READ_BYTES_MAX,
    RUN_WRITE_BYTES_MAX,
    WRITE_BYTES_MAX,
    YAMUX_STALL_S,
)
from protocols.transfer_budget import DEFAULT_BUDGET

HEADER = struct.Struct("!BBHII")
"""The header of a yamux frame: version, type, flags, stream id and length."""

FIRST_WINDOW_BYTES = 256 << 10
"""The window with which each direction of a stream begins, as the specification sets it."""

WINDOW_BYTES_MAX = 1 << 20
"""Maximum yamux receive window of a stream, except on a link that is far or has a large budget."""

FAR_WINDOW_BYTES_MAX = DEFAULT_BUDGET.yamux_bytes
"""Maximum yamux receive window of a link whose round-trip time is at least `FAR_RTT_S`.

A larger transfer budget raises both limits of a link in proportion. The growth beyond
`WINDOW_BYTES_MAX` does not count towards the limits on unread data.
"""

FAR_RTT_S = 0.02
"""Round-trip time in seconds from which a link may use the larger `FAR_WINDOW_BYTES_MAX`."""

CREDIT_BYTES_MAX = 256 << 10
"""Maximum number of bytes read from a stream before a yamux window update is sent.

The update must not be delayed for long, because the peer's write fails after 5 s without one.
"""

_GROWTH_RTTS = 4
"""Number of round trips within which a second window update doubles the receive window."""

_RTT_S_MIN = 0.001
"""Lowest round-trip time that is assumed for a window's growth, also before it is measured."""


class FrameType:
    """The types of yamux frames. They are plain integers, which are faster than an enum."""

    DATA = 0
    WINDOW_UPDATE = 1
    PING = 2
    GO_AWAY = 3


class Flag:
    """The bits that open, acknowledge, half-close and reset a yamux stream."""

    SYN = 1
    ACK = 2
    FIN = 4
    RST = 8


class _Session(Protocol):
    """The part of a `YamuxSession` that its streams use."""

    channel: NoiseChannel
    streams: dict[int, YamuxStream]
    rtt_s: float

    def get_remote_address(self) -> tuple[str, int] | None: ...


class YamuxStream(IMuxedStream):
    """A byte stream within a yamux session, for one reading task and one writing task.

    py-libp2p's protocols use `read` and `write`. Links use `feed` and `write_nowait`, which switch
    tasks only under backpressure.
    """

    def __init__(self, stream_id: int, session: _Session) -> None:
        self.muxed_conn: Any = session
        self.window_bytes_max = WINDOW_BYTES_MAX
        """Maximum receive window at high latency, which is larger for a link between nodes."""
        self.unread = bytearray()
        self.send_window = FIRST_WINDOW_BYTES
        self._id = stream_id
        self._session = session
        self._channel = session.channel
        self._receive_window = FIRST_WINDOW_BYTES
        self._owed_bytes = 0
        """Number of bytes that have been read since the last window update."""
        self._updated_at: float | None = None
        self._epoch_at = 0.0
        """The start of the round trip in which `_epoch_bytes` have been read."""
        self._epoch_bytes = 0
        self._consume: Callable[[bytes | memoryview], bool] | None = None
        self._unsent = memoryview(b"")
        self._has_sent_fin = False
        self._has_received_fin = False
        self._is_reset = False
        self._readable = trio.lowlevel.ParkingLot()
        self._writable = trio.lowlevel.ParkingLot()

    # --- in ---------------------------------------------------------------------------------------

    @property
    def counted_bytes(self) -> int:
        """The number of unread bytes, without those that a window for high latency allows."""
        return max(0, len(self.unread) - max(0, self._receive_window - WINDOW_BYTES_MAX))

    def on_data(self, data: memoryview) -> None:
        """Pass data from the peer to the consumer, or buffer it if there is none."""
        if self._has_received_fin or self._is_reset:
            return
        if self._consume is None:
            self.unread += data
            self._readable.unpark()
            return
        if not self._consume(data):
            self._consume = None
            self._readable.unpark()
        self._credit(len(data))

    def on_update(self, flags: int, credit_bytes: int) -> None:
        """Apply the flags of a frame from the peer, and its increase of the send window."""
        self.send_window += credit_bytes
        if flags & (Flag.FIN | Flag.RST):
            self._is_reset |= bool(flags & Flag.RST)
            self._has_received_fin |= not self._is_reset
            self._readable.unpark()
        if self._writable:
            self._writable.unpark()

    async def read(self, n: int | None = None) -> bytes:
        """Wait for data, and return up to `n` bytes of it, or all if `n` is None or negative.

        Raises:
            MuxedStreamEOF: The peer has closed its side, and everything has been read.
            MuxedStreamReset: The stream was reset or the connection was lost.
        """
        await trio.lowlevel.checkpoint()
        while n != 0 and not self.unread:
            await self._wait_for_peer()
        count = len(self.unread) if n is None or n < 0 else n
        data = bytes(self.unread[:count])
        del self.unread[:count]
        self._credit(len(data))
        return data

    async def feed(self, consume: Callable[[bytes | memoryview], bool]) -> None:
        """Pass incoming data to `consume` until it returns False. The errors are those of `read`.

        Once the buffer is empty, the session's pump calls `consume`, and this task sleeps.
        """
        while self.unread:
            if not consume(await self.read(READ_BYTES_MAX)):
                return
        self._consume = consume
        try:
            while self._consume is not None:
                await self._wait_for_peer()
        finally:
            self._consume = None

    async def _wait_for_peer(self) -> None:
        if self._has_received_fin:
            raise MuxedStreamEOF("the peer has closed the stream")
        if self._is_reset:
            raise MuxedStreamReset("the stream was reset")
        await self._readable.park()

    def _credit(self, read_bytes: int) -> None:
        """Send a window update once half a window or `CREDIT_BYTES_MAX` has been read."""
        self._owed_bytes += read_bytes
        if self._owed_bytes >= min(self._receive_window // 2, CREDIT_BYTES_MAX):
            self._send_update(0, self._owed_bytes + self._grow_window())
            self._owed_bytes = 0

    def _grow_window(self) -> int:
        """Double the receive window if it may limit the rate (auto-tuning); return the increase."""
        now = trio.current_time()
        rtt_s = max(self._session.rtt_s, _RTT_S_MIN)
        is_fast = self._updated_at is None or now - self._updated_at < _GROWTH_RTTS * rtt_s
        self._updated_at = now
        window = self._receive_window
        usual = FAR_WINDOW_BYTES_MAX if rtt_s >= FAR_RTT_S else WINDOW_BYTES_MAX
        limit = max(WINDOW_BYTES_MAX, self.window_bytes_max * usual // FAR_WINDOW_BYTES_MAX)
        if window < limit and (is_fast if window < usual else self._fills_window(rtt_s, now)):
            self._receive_window = min(2 * window, limit)
        return self._receive_window - window

    def _fills_window(self, rtt_s: float, now: float) -> bool:
        """Count the latest reads, and return whether half a window was read in one round trip.

        Heartbeats wait behind all unread data, so a reader that has fallen behind never qualifies.
        """
        if now - self._epoch_at > rtt_s or len(self.unread) > WINDOW_BYTES_MAX:
            self._epoch_at = now
            self._epoch_bytes = 0
        self._epoch_bytes += self._owed_bytes
        return 2 * self._epoch_bytes > self._receive_window

    # --- out --------------------------------------------------------------------------------------

    async def write(self, data: bytes) -> None:
        """Send all of `data`. If this is cancelled midway, the next write sends the rest first."""
        await trio.lowlevel.checkpoint()
        if not self.write_nowait(data):
            await self.drain()

    def write_nowait(self, data: bytes | memoryview) -> bool:
        """Begin a write, and return whether it is complete. If not, the caller awaits `drain`."""
        self._unsent = memoryview(bytes(self._unsent) + data if self._unsent else data)
        return self._send_unsent()

    async def drain(self) -> None:
        """Wait until the socket has accepted all that was written.

        Raises:
            MuxedStreamError: The stream is closed, or its window stayed empty for `YAMUX_STALL_S`.
        """
        while not self._send_unsent():
            if self._has_sent_fin or self._is_reset:
                self._unsent = memoryview(b"")
                raise MuxedStreamError("the stream is closed for sending")
            if self._channel.backlog:
                await self._channel.drain()
                if not self._unsent:
                    return
                continue
            with trio.move_on_after(YAMUX_STALL_S) as waiting:
                while not (self.send_window or self._is_reset):
                    await self._writable.park()
            if waiting.cancelled_caught and not self.send_window:
                raise MuxedStreamError(f"the peer has read nothing for {YAMUX_STALL_S:g} s")

    def _send_unsent(self) -> bool:
        """Send what the window and the socket allow, and return whether that was everything."""
        if self._has_sent_fin or self._is_reset:
            return False
        channel = self._channel
        while self._unsent and self.send_window and not channel.backlog:
            size = min(len(self._unsent), self.send_window, RUN_WRITE_BYTES_MAX)
            data = self._unsent[:size]
            messages: list[bytes | memoryview] = [
                HEADER.pack(0, FrameType.DATA, 0, self._id, size) + data[:WRITE_BYTES_MAX]
            ]
            for start in range(WRITE_BYTES_MAX, size, PLAIN_BYTES_MAX):
                messages.append(data[start : start + PLAIN_BYTES_MAX])
            channel.send(*messages)
            self._unsent = self._unsent[size:]
            self.send_window -= size
        return not (self._unsent or channel.backlog)

    def _send_update(self, flags: int, credit_bytes: int = 0) -> None:
        if not (self._is_reset or (self._has_sent_fin and self._has_received_fin)):
            header = HEADER.pack(0, FrameType.WINDOW_UPDATE, flags, self._id, credit_bytes)
            self._channel.send(header)

    # --- closing ----------------------------------------------------------------------------------

    async def close(self) -> None:
        """Half-close the stream, which can still be read."""
        self._send_fin()

    async def reset(self) -> None:
        """Abort both directions. The peer is not told if both have been closed already."""
        self._send_update(Flag.RST)
        self._is_reset = True
        self.release()

    def release(self) -> None:
        """Half-close the stream and forget it, discarding unread data and any that still comes."""
        self._send_fin()
        if self.unread:
            self.unread.clear()
            self._has_received_fin = False  # A reader must not take this for a clean end.
        self.on_update(Flag.RST, 0)
        if self._session.streams.get(self._id) is self:
            del self._session.streams[self._id]

    def _send_fin(self) -> None:
        if not self._has_sent_fin:
            self._send_update(Flag.FIN)
            self._has_sent_fin = True

    def set_deadline(self, ttl: int) -> None:
        raise NotImplementedError("a yamux stream has no deadline; use a cancel scope")

    def get_remote_address(self) -> tuple[str, int] | None:
        return self._session.get_remote_address()

    async def __aenter__(self) -> YamuxStream:
        return self
