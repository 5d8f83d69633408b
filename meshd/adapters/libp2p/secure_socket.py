"""A fast path for the bytes, Noise messages and yamux frames of one connection.

py-libp2p makes six calls and as many copies for each message, and takes locks around state that a
single task uses. In trio each lock costs a turn of the event loop: half the CPU time of a blob.
"""

from __future__ import annotations

from typing import Any

import trio
from libp2p.io.exceptions import ConnectionClosedError, IncompleteReadError
from libp2p.io.trio import TrioTCPStream

LENGTH_BYTES = 2
"""Before each message, big-endian (the libp2p specification of Noise)."""

PLAIN_BYTES_MAX = 65_519
"""In one message."""

BODY_S = 60.0

FRAME_BYTES_MAX = 2 << 20
"""Of yamux, and twice what any window here can have."""

MESSAGES_A_TURN = 64
"""Read before other tasks run, so that a peer with many small messages does not delay them."""

_RECEIVE_BYTES = 2 * (LENGTH_BYTES + PLAIN_BYTES_MAX + 16)
"""Two messages of the longest, each with its tag of 16 bytes."""

# How long the handler of a closed connection may clean up. py-libp2p leaks those that do not end.
_CLEANUP_S = 1.0


class BufferedSocket(TrioTCPStream):
    """Reads a socket in large pieces, and ends the handler of an accepted one after `close`.

    Noise reads 2 bytes, then a message: with a buffer that is one system call instead of two.
    """

    def __init__(self, stream: trio.SocketStream) -> None:
        super().__init__(stream)
        self.scope = trio.CancelScope()
        self._unread = memoryview(b"")

    async def read(self, n: int | None = None) -> bytes:
        if n != 0 and not self._unread:
            data = await self._receive()
            if n is None or n >= len(data):
                return data
            self._unread = memoryview(data)
        data = bytes(self._unread[:n])
        self._unread = self._unread[len(data) :]
        return data

    async def _receive(self) -> bytes:
        """As in the library, without its lock: a single task reads here."""
        try:
            return bytes(await self.stream.receive_some(_RECEIVE_BYTES))
        except trio.BrokenResourceError as error:
            raise ConnectionClosedError(f"reset by the peer: {error}", transport="tcp") from error
        except trio.ClosedResourceError:
            return b""

    async def read_exactly(self, count: int) -> bytes:
        """Read `count` bytes. IncompleteReadError if the peer ends the connection before."""
        data = await self.read(count)
        while len(data) < count:
            more = await self.read(count - len(data))
            if not more:
                raise IncompleteReadError("the peer hung up", count, len(data))
            data += more
        return data

    async def send(self, data: bytearray) -> int:
        """Send a part; returns its length. Nothing is sent if cancelled; after `close` data is
        lost.
        """
        try:
            return await self.stream.socket.send(data)
        except trio.ClosedResourceError:
            return len(data)
        except OSError as error:
            if self.stream.socket.fileno() < 0:
                return len(data)
            raise ConnectionClosedError(f"reset by the peer: {error}", transport="tcp") from error

    def get_remote_address(self) -> tuple[str, int] | None:
        """As in the library, which returns None for IPv6."""
        try:
            name = self.stream.socket.getpeername()
        except OSError:
            return None
        return str(name[0]), int(name[1])

    async def close(self) -> None:
        self.scope.deadline = min(self.scope.deadline, trio.current_time() + _CLEANUP_S)
        await super().close()


class EagerLock:
    """A lock that costs no turn of the loop while it is free."""

    def __init__(self) -> None:
        self._is_held = False
        self._waiting = trio.lowlevel.ParkingLot()

    async def __aenter__(self) -> None:
        if self._is_held:
            await self._waiting.park()
        self._is_held = True

    async def __aexit__(self, *error: object) -> None:
        self._is_held = bool(self._waiting and self._waiting.unpark())  # handed to the next


class NoiseConnection:
    """Replaces the library's `SecureSession` after the handshake. yamux reads from it in one task,
    and writes to it under its lock.
    """

    def __init__(self, session: Any, socket: BufferedSocket) -> None:
        self._session = session
        self._socket = socket
        self._writing = EagerLock()
        self._noise = session.conn.noise_state
        self._plain = memoryview(session._drain(None))
        """The unread rest of the last message."""
        self._messages = 0
        self._unsent = bytearray()
        """Encrypted data left by a cancelled writer. The next writer sends it first, since the peer
        can decrypt messages only in order.
        """

    def __getattr__(self, name: str) -> Any:
        return getattr(self._session, name)

    async def read(self, count: int) -> bytes:
        """Read `count` bytes. IncompleteReadError if the connection ends before."""
        plain = self._plain
        self._plain = memoryview(b"")  # a cancelled read must not leave half a frame
        if not plain:
            plain = memoryview(await self._message())
        if len(plain) < count:
            joined = bytearray(plain)
            while len(joined) < count:
                joined += await self._message()
            plain = memoryview(joined)
        self._plain = plain[count:]
        return bytes(plain[:count])

    async def read_body(self, length: int) -> bytes:
        """Read the body of a frame.

        If it does not come, later frames cannot be read either. TooSlowError is the one exception
        with which the library closes the connection; others only end a stream.
        """
        if length > FRAME_BYTES_MAX:
            raise trio.TooSlowError(f"a frame of {length} bytes, at most {FRAME_BYTES_MAX}")
        if 0 < length <= len(self._plain):
            return await self.read(length)
        try:
            with trio.fail_after(BODY_S):
                return await self.read(length)
        except Exception as error:
            raise trio.TooSlowError(f"a frame did not come whole: {error!r}") from error

    async def _message(self) -> bytes:
        self._messages += 1
        if self._messages % MESSAGES_A_TURN == 0:
            await trio.lowlevel.checkpoint()
        length = int.from_bytes(await self._socket.read_exactly(LENGTH_BYTES), "big")
        message: bytes = self._noise.decrypt(await self._socket.read_exactly(length))
        if not message:  # the library also treats it as the end
            raise IncompleteReadError("the peer sent an empty message", 1, 0)
        return message

    async def write_frame(self, data: bytes) -> None:
        """Write one frame, after those that other streams are writing."""
        async with self._writing:
            await self.write(data)

    async def write(self, data: bytes) -> None:
        """Write all data, in as many messages as needed. If cancelled, the next writer completes
        it.
        """
        await self._flush()
        for start in range(0, len(data), PLAIN_BYTES_MAX):
            sealed = self._noise.encrypt(data[start : start + PLAIN_BYTES_MAX])
            self._unsent += len(sealed).to_bytes(LENGTH_BYTES, "big")
            self._unsent += sealed
        await self._flush()

    async def _flush(self) -> None:
        while self._unsent:
            sent = await self._socket.send(self._unsent)
            del self._unsent[:sent]
