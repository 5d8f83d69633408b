"""The socket of one connection and its Noise messages, once py-libp2p's handshake is over.

py-libp2p makes six calls and six copies for each message, and locks state that only one task uses.
In trio, every lock costs an iteration of the event loop. Here, one read decrypts all the messages
that have arrived, and a write goes to the socket without yielding.
"""

import os
from contextlib import suppress
from typing import Any

import trio
from cryptography.exceptions import InvalidTag
from libp2p.io.abc import ReadWriteCloser
from libp2p.io.exceptions import ConnectionClosedError
from libp2p.io.trio import TrioTCPStream

LENGTH_BYTES = 2
"""Size of the big-endian length prefix of each Noise message, as the libp2p specification
sets it.
"""

PLAIN_BYTES_MAX = 65_519
"""Maximum number of plaintext bytes in one Noise message."""

RECEIVE_BYTES = 8 * (LENGTH_BYTES + PLAIN_BYTES_MAX + 16)
"""Size of one socket read: eight Noise messages of maximum length, each with its 16-byte tag."""

MESSAGES_A_TURN = 64
"""Number of Noise messages read before yielding, so that one peer cannot starve other tasks."""

_CLEANUP_S = 1.0
"""Seconds that a closed connection's handler may run before it is cancelled.

py-libp2p would leak a handler that never returns.
"""


class DirectSocket(TrioTCPStream):
    """A TCP stream for libp2p that can also be read and written without the library's locks.

    Args:
        stream: The connected socket.
        buffer: The memory into which `receive` reads. All sockets of an event loop may share it.
    """

    def __init__(self, stream: trio.SocketStream, buffer: memoryview) -> None:
        super().__init__(stream)
        self.scope = trio.CancelScope()
        """The cancel scope of an inbound connection's handler, which expires shortly
        after `close`.
        """
        self._buffer = buffer
        self._fileno = stream.socket.fileno

    async def receive(self) -> memoryview | bytes:
        """Wait for data, which stays valid until the task yields. It is empty at the end."""
        while (descriptor := self._fileno()) >= 0:
            try:
                await trio.lowlevel.wait_readable(descriptor)
                return self._buffer[: os.readv(self._fileno(), [self._buffer])]
            except BlockingIOError:
                continue
            except OSError, trio.ClosedResourceError:
                break
        return b""

    def send_nowait(self, parts: list[bytes]) -> int:
        """Send what the socket accepts at once, and return its size. `send_some` reports errors."""
        try:
            return os.writev(self._fileno(), parts)
        except OSError:
            return 0

    async def send_some(self, data: bytearray) -> int:
        """Wait for room, send the beginning of `data` without a copy, and return its size.

        Raises:
            ConnectionClosedError: The connection has ended.
        """
        try:
            while (descriptor := self._fileno()) >= 0:
                await trio.lowlevel.wait_writable(descriptor)
                with suppress(BlockingIOError):
                    return os.write(self._fileno(), data)
        except (OSError, trio.ClosedResourceError) as error:
            raise ConnectionClosedError(f"the connection is broken: {error}") from error
        raise ConnectionClosedError("the connection is closed")

    def get_remote_address(self) -> tuple[str, int] | None:
        """Return the peer's IP address and port. Unlike the library's method, this
        supports IPv6.
        """
        try:
            name = self.stream.socket.getpeername()
        except OSError:
            return None
        return str(name[0]), int(name[1])

    async def close(self) -> None:
        self.scope.deadline = min(self.scope.deadline, trio.current_time() + _CLEANUP_S)
        await super().close()


class NoiseChannel:
    """Encrypts and decrypts the messages of one connection.

    One task calls `receive`, and another runs `send_backlog`. Any task may call `send`.

    Args:
        noise: The `NoiseConnection` of the noiseprotocol package, after its handshake.
        socket: A `DirectSocket`, or any other transport, such as the simulator's.
    """

    def __init__(self, noise: Any, socket: ReadWriteCloser) -> None:
        self.backlog = bytearray()
        """The encrypted data that the socket has not accepted yet. Callers must bound it."""
        self._encrypt = noise.noise_protocol.cipher_state_encrypt.encrypt_with_ad
        self._decrypt = noise.noise_protocol.cipher_state_decrypt.decrypt_with_ad
        self._socket = socket
        self._direct = socket if isinstance(socket, DirectSocket) else None
        self._partial = b""
        """The beginning of a message whose end has not arrived, with its length prefix."""
        self._is_sending = True
        self._filled = trio.lowlevel.ParkingLot()
        self._drained = trio.lowlevel.ParkingLot()

    async def receive(self) -> list[bytes]:
        """Read the socket once, and return the plaintext of the messages that are now complete.

        Raises:
            ConnectionClosedError: The connection has ended, or a message is empty or not authentic.
        """
        read = await (self._direct.receive() if self._direct else self._socket.read(RECEIVE_BYTES))
        if not read:
            raise ConnectionClosedError("the peer hung up")
        data = memoryview(read)
        messages = []
        if partial := self._partial:  # Only the rest of that message is copied.
            missing = LENGTH_BYTES - len(partial)
            missing += partial[0] << 8 | (partial[1] if len(partial) > 1 else data[0])
            self._partial += data[:missing]
            if len(data) < missing:
                return []
            messages.append(self._plaintext_of(memoryview(self._partial)[LENGTH_BYTES:]))
            data = data[missing:]
        size = len(data)
        start = 0
        while (body := start + LENGTH_BYTES) <= size:
            end = body + (data[start] << 8 | data[start + 1])
            if end > size:
                break
            messages.append(self._plaintext_of(data[body:end]))
            start = end
            if len(messages) % MESSAGES_A_TURN == 0:
                if not data.readonly:  # Other sockets are about to reuse the buffer.
                    data = memoryview(bytes(data))
                await trio.lowlevel.checkpoint()
        self._partial = bytes(data[start:])
        return messages

    def _plaintext_of(self, message: memoryview) -> bytes:
        try:
            plaintext: bytes = self._decrypt(None, message)
        except InvalidTag:
            raise ConnectionClosedError("a message is not authentic") from None
        if not plaintext:  # The library also treats it as the end.
            raise ConnectionClosedError("the peer sent an empty message")
        return plaintext

    def send(self, *plaintexts: bytes | memoryview) -> None:
        """Send messages of up to `PLAIN_BYTES_MAX` with one system call, without ever waiting.

        Whatever the socket does not accept is added to `backlog`.
        """
        if not self._is_sending:
            return
        parts: list[bytes] = []
        unsent = 0
        for plaintext in plaintexts:
            encrypted = self._encrypt(None, plaintext)
            size = len(encrypted)
            parts += (size.to_bytes(LENGTH_BYTES, "big"), encrypted)
            unsent += LENGTH_BYTES + size
        sent = self._direct.send_nowait(parts) if self._direct and not self.backlog else 0
        if sent < unsent:
            for part in parts:
                self.backlog += memoryview(part)[max(0, sent) :]
                sent -= len(part)
            self._filled.unpark()

    async def drain(self) -> None:
        """Wait until the socket has accepted the backlog, or sending has stopped."""
        if self.backlog:
            await self._drained.park()

    async def send_backlog(self) -> None:
        """Write the backlog whenever there is one. Once this has ended, messages are discarded.

        Raises:
            IOException: The connection has broken.
        """
        try:
            while True:
                while self.backlog:
                    if self._direct:
                        sent = await self._direct.send_some(self.backlog)
                    else:
                        sent = len(self.backlog)
                        await self._socket.write(bytes(self.backlog))
                    del self.backlog[:sent]
                self._drained.unpark_all()
                await self._filled.park()
        finally:
            self._is_sending = False
            self.backlog.clear()
            self._drained.unpark_all()
