"""The yamux session of one connection, which replaces py-libp2p's after the handshake.

One task, the pump, reads the socket, decrypts, and hands each stream its data. The wire format is
that of the yamux specification, `/yamux/1.0.0`.
"""

from collections.abc import Callable
from contextlib import suppress

import trio
from libp2p.abc import IMuxedConn, ISecureConn
from libp2p.connection_types import ConnectionType
from libp2p.io.exceptions import ConnectionClosedError, IOException
from libp2p.peer.id import ID
from libp2p.stream_muxer.exceptions import MuxedConnUnavailable, MuxedStreamError
from multiaddr import Multiaddr

from meshd.host.adapters.libp2p.secure_socket import NoiseChannel
from meshd.host.adapters.libp2p.yamux_stream import (
    HEADER,
    WINDOW_BYTES_MAX,
    Flag,
    FrameType,
    YamuxStream,
)

FRAME_BYTES_MAX = 2 << 20
"""Maximum accepted size of a yamux frame, which is twice the ordinary maximum receive window."""

UNREAD_PER_PEER_MAX = 4 << 20
"""Maximum unread bytes on all streams of one peer. The connection that exceeds it is closed."""

SESSION_STREAMS_MAX = 64
"""Maximum number of streams of a session, including those that wait for a handler or a refusal."""

BACKLOG_BYTES_MAX = 768 << 10
"""Number of unsent bytes at which a connection is no longer read.

Streams add at most one frame of 512 KiB, so only a peer that ignores our replies can reach it.
"""

FRAMES_A_TURN = 64
"""Number of yamux frames handled before yielding, so that one peer cannot starve other tasks."""

_FIRST_PING_S = 0.5
"""Age of a connection at which its round-trip time is first measured."""

_PING_S = 30.0
"""Time between two measurements of the round-trip time."""

_GO_AWAY_S = 5.0
"""Time for which a closing session waits for the socket to accept its last frames."""


class YamuxSession(IMuxedConn):
    """Multiplexes streams over one connection, for py-libp2p's swarm.

    A peer that violates the protocol or exceeds a limit on unread data loses the connection.

    Args:
        secured_conn: The library's session, which is used for its addresses and for closing.
        peer_id: The authenticated peer.
        channel: Carries the session's messages.
        early_data: The plaintext that the library has read beyond the end of the handshake.
        unread_of_peer: Returns the sum of `unread_bytes` over the peer's connections.
    """

    def __init__(
        self,
        secured_conn: ISecureConn,
        peer_id: ID,
        channel: NoiseChannel,
        early_data: bytes,
        unread_of_peer: Callable[[], int],
    ) -> None:
        self.secured_conn = secured_conn
        self.peer_id = peer_id
        self.channel = channel
        self.event_started = trio.Event()
        self.streams: dict[int, YamuxStream] = {}
        """The streams by id, each until it is reset or released at this end."""
        self.rtt_s = 0.0
        """The smoothed round-trip time, or 0 until it has been measured."""
        self._unread_of_peer = unread_of_peer
        self._next_id = 1 if secured_conn.is_initiator else 2
        self._opened, self._to_accept = trio.open_memory_channel[YamuxStream](SESSION_STREAMS_MAX)
        self._running = trio.CancelScope()
        self._unparsed = early_data
        """The plaintext that precedes the next message, such as the beginning of a header."""
        self._frame = (0, 0, 0)
        """The stream id and flags of the current data frame, and the bytes that it still lacks."""
        self._frames = 0
        self._ping_sent_at: float | None = None

    # --- IMuxedConn -------------------------------------------------------------------------------

    @property
    def is_initiator(self) -> bool:
        return self.secured_conn.is_initiator

    @property
    def is_established(self) -> bool:
        return self.event_started.is_set() and not self.is_closed

    @property
    def is_closed(self) -> bool:
        return self._running.cancel_called

    async def start(self) -> None:
        """Run the session until either end closes it."""
        self.event_started.set()
        try:
            with self._running:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._send_backlog)
                    nursery.start_soon(self._measure_rtt)
                    with suppress(IOException):
                        await self._pump()
                    self._end()
        finally:
            self._end()
            await self.secured_conn.close()

    async def close(self) -> None:
        """Tell the peer that the session ends, and close the socket."""
        try:
            if self.is_established:
                self._send(FrameType.GO_AWAY, 0, 0, 0)
                with trio.move_on_after(_GO_AWAY_S):
                    await self.channel.drain()
        finally:
            self._end()
            await self.secured_conn.close()

    async def open_stream(self) -> YamuxStream:
        """Open a stream, which may be written before the peer has acknowledged it."""
        await trio.lowlevel.checkpoint()
        if self.is_closed:
            raise MuxedStreamError("the connection is closed")
        stream = self.streams[self._next_id] = YamuxStream(self._next_id, self)
        self._send(FrameType.WINDOW_UPDATE, Flag.SYN, self._next_id, 0)
        self._next_id += 2
        return stream

    async def accept_stream(self) -> YamuxStream:
        """Wait for a stream that the peer opens. The caller must reset or release it in the end."""
        try:
            return await self._to_accept.receive()
        except trio.EndOfChannel:
            raise MuxedConnUnavailable("the connection is closed") from None

    def get_transport_addresses(self) -> list[Multiaddr]:
        return self.secured_conn.get_transport_addresses()

    def get_connection_type(self) -> ConnectionType:
        return self.secured_conn.get_connection_type()

    def get_remote_address(self) -> tuple[str, int] | None:
        return self.secured_conn.get_remote_address()

    # --- in ---------------------------------------------------------------------------------------

    @property
    def unread_bytes(self) -> int:
        """The number of bytes on all streams that count towards the limits on unread data."""
        return sum(stream.counted_bytes for stream in self.streams.values())

    async def _pump(self) -> None:
        """Handle incoming frames until the connection ends, which raises an `IOException`."""
        await self._demultiplex(b"")
        while True:
            for message in await self.channel.receive():
                await self._demultiplex(message)

    async def _demultiplex(self, message: bytes) -> None:
        """Handle the frames in a message. A frame may begin and end anywhere in any message."""
        data = memoryview(self._unparsed + message)
        while data:
            stream_id, flags, missing = self._frame
            if missing:
                piece = data[:missing]
                data = data[missing:]
                missing -= len(piece)
                self._frame = (stream_id, flags, missing)
                self._on_data(stream_id, 0 if missing else flags, piece)
            elif len(data) >= HEADER.size:
                self._on_header(*HEADER.unpack_from(data))
                data = data[HEADER.size :]
            else:
                break
            self._frames += 1
            if self._frames % FRAMES_A_TURN == 0:
                await trio.lowlevel.checkpoint()
                if len(self.channel.backlog) >= BACKLOG_BYTES_MAX:
                    await self.channel.drain()
        self._unparsed = bytes(data)

    def _on_header(self, version: int, kind: int, flags: int, stream_id: int, length: int) -> None:
        if version != 0 or kind >= FrameType.GO_AWAY:
            raise ConnectionClosedError("the peer has ended the session, or does not speak yamux")
        if kind == FrameType.PING:
            self._on_ping(flags, length)
            return
        if flags & Flag.SYN:
            self._on_opened(stream_id)
        if kind == FrameType.DATA and length:
            if length > FRAME_BYTES_MAX:
                raise ConnectionClosedError(f"a frame of {length} bytes exceeds {FRAME_BYTES_MAX}")
            self._frame = (stream_id, flags, length)
        elif stream := self.streams.get(stream_id):
            stream.on_update(flags, length)

    def _on_opened(self, stream_id: int) -> None:
        if not stream_id or stream_id in self.streams or stream_id % 2 == self._next_id % 2:
            raise ConnectionClosedError(f"the peer may not open stream {stream_id}")
        if len(self.streams) >= SESSION_STREAMS_MAX or self.is_closed:
            self._send(FrameType.WINDOW_UPDATE, Flag.RST, stream_id, 0)
            return
        stream = self.streams[stream_id] = YamuxStream(stream_id, self)
        self._send(FrameType.WINDOW_UPDATE, Flag.ACK, stream_id, 0)
        self._opened.send_nowait(stream)

    def _on_data(self, stream_id: int, flags: int, data: memoryview) -> None:
        stream = self.streams.get(stream_id)
        if stream is None:  # The peer has not yet learned that the stream has ended here.
            return
        stream.on_data(data)
        if stream.unread and (
            stream.counted_bytes > 2 * WINDOW_BYTES_MAX
            # A new connection that the network does not list yet is counted on its own.
            or max(self.unread_bytes, self._unread_of_peer()) > UNREAD_PER_PEER_MAX
        ):
            stream.unread.clear()
            raise ConnectionClosedError("the peer exceeded a limit on unread data")
        if flags:
            stream.on_update(flags, 0)

    def _on_ping(self, flags: int, value: int) -> None:
        if flags & Flag.SYN:
            self._send(FrameType.PING, Flag.ACK, 0, value)
        elif self._ping_sent_at is not None:
            sample_s = trio.current_time() - self._ping_sent_at
            self.rtt_s = ((self.rtt_s or sample_s) + sample_s) / 2
            self._ping_sent_at = None

    # --- out --------------------------------------------------------------------------------------

    def _send(self, kind: int, flags: int, stream_id: int, length: int) -> None:
        self.channel.send(HEADER.pack(0, kind, flags, stream_id, length))

    async def _send_backlog(self) -> None:
        # After a failure the pump goes on, so that it delivers what the peer sent before it left.
        with suppress(IOException, OSError):
            await self.channel.send_backlog()
        self._running.deadline = trio.current_time() + _GO_AWAY_S

    async def _measure_rtt(self) -> None:
        await trio.sleep(_FIRST_PING_S)
        while True:
            if self._ping_sent_at is None:
                self._ping_sent_at = trio.current_time()
                self._send(FrameType.PING, Flag.SYN, 0, 0)
            await trio.sleep(_PING_S)

    def _end(self) -> None:
        """Stop the session's tasks, and wake every task that waits for one of its streams."""
        self._running.cancel()
        self._opened.close()
        for stream in self.streams.values():
            stream.on_update(Flag.RST, 0)
