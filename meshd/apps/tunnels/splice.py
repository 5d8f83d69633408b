"""Joins a TCP socket to a mesh stream, so that data, half-closes and resets arrive in order."""

import fcntl
import math
import socket
import struct
import sys
import termios
from contextlib import suppress

import trio

from meshd.daemon.applications.streams import MeshStream
from meshd.daemon.tasks import task_group
from protocols.errors import MeshError
from protocols.stream import SEGMENT_BYTES_MAX, SILENCE_MAX_NS
from protocols.types import SECOND

CONNECTED = b"\x00"
"""The byte that the remote end of a tunnel sends first, to confirm that it reached the target."""

LINGER_S = 5.0
"""Time that a program may go without reading the last data of a stream that has been reset."""

POLL_S = 0.01
"""Interval at which a socket's send queue is checked before the socket is reset."""

_SO_NWRITE = 0x1024
"""The socket option with which macOS reports the length of a send queue."""

_BROKEN = (trio.BrokenResourceError, trio.ClosedResourceError)
"""The exceptions that trio raises when a local socket has been reset or closed."""


async def splice(
    local: trio.SocketStream, stream: MeshStream, *, is_connected: bool = True
) -> tuple[int, int]:
    """Copy data in both directions between a TCP socket and a mesh stream until both have ended.

    A reset is passed on only after the data that preceded it. Unless the stream's data was
    complete, closing the socket afterwards resets it, even if this call was cancelled.

    Args:
        local: The TCP connection on this machine.
        stream: The stream to the other end of the tunnel.
        is_connected: False if the `CONNECTED` byte has yet to arrive and must be skipped.

    Returns:
        The numbers of bytes sent into the mesh and received from it.

    Raises:
        MeshError: If the stream fails with any code other than "stream-closed".
    """
    copier = _Copier(local, stream)
    reset_on_close(local)
    await copier.run(0 if is_connected else len(CONNECTED))
    stream.reset(MeshError("stream-closed", "the program reset its connection"))
    if stream.error is not None and stream.error.code != "stream-closed":
        raise MeshError(stream.error.code, stream.error.message)
    return copier.sent_bytes, copier.received_bytes


def reset_on_close(local: trio.SocketStream, *, enabled: bool = True) -> None:
    """Make closing a socket send a TCP reset, so that truncated data is not taken for complete.

    The kernel also obeys this if the daemon is killed.
    """
    with suppress(OSError):
        local.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", enabled, 0))


class _Copier:
    """The two copying tasks of one tunnelled connection.

    A task whose destination has failed discards its input instead of ending. The sender may be
    blocked in a write, and would otherwise never read the answer that is on its way to it.
    """

    def __init__(self, local: trio.SocketStream, stream: MeshStream) -> None:
        self._local = local
        self._stream = stream
        self.sent_bytes = 0
        self.received_bytes = 0
        self._scope = trio.CancelScope()
        self._has_read_all = trio.Event()
        self._was_reset = False
        """Whether a write has consumed the socket's reset, after which reads report a false EOF."""
        self._is_discarding = False
        """Whether the program has sent data that the failed stream could not take."""

    async def run(self, skipped: int) -> None:
        """Copy until both directions have ended, leaving out the stream's first `skipped` bytes."""
        with self._scope:
            async with task_group() as tasks:
                tasks.start_soon(self._copy_outward)
                await self._copy_inward(skipped)
                self._scope.cancel()

    async def _copy_outward(self) -> None:
        try:
            while data := await self._local.receive_some(SEGMENT_BYTES_MAX):
                try:
                    await self._stream.send_all(bytes(data))
                    self.sent_bytes += len(data)
                except MeshError:
                    self._is_discarding = True
                    self._end_within(LINGER_S)
            await trio.lowlevel.checkpoint()  # A write that has just failed sets `_was_reset`.
        except _BROKEN:
            self._was_reset = True
        self._has_read_all.set()
        if self._was_reset:
            await self._finish_sending()
        else:
            self._stream.send_eof()

    async def _copy_inward(self, skipped: int) -> None:
        try:
            with suppress(MeshError):  # `splice` finds the error in the stream.
                while data := await self._stream.receive_some():
                    await self._local.send_all(data[skipped:])
                    self.received_bytes += len(data) - skipped
                    skipped = 0
                    if self._is_discarding:
                        self._scope.deadline = trio.current_time() + LINGER_S
                await self._local.send_eof()
                reset_on_close(self._local, enabled=False)
                await self._stream.wait_closed()
                return
            await self._wait_for_delivery()
        except _BROKEN as error:
            self._was_reset |= isinstance(error.__cause__, ConnectionResetError)
            self._end_within(SILENCE_MAX_NS / SECOND)
            async with task_group() as tasks:
                tasks.start_soon(self._discard_inward)
                await self._has_read_all.wait()
                await self._finish_sending()

    async def _discard_inward(self) -> None:
        with suppress(MeshError):
            while await self._stream.receive_some():
                pass

    async def _finish_sending(self) -> None:
        """End the copying once the peer has everything that the program sent before it failed."""
        self._end_within(SILENCE_MAX_NS / SECOND)
        with suppress(MeshError):
            await self._stream.wait_acknowledged()
        self._scope.cancel()

    async def _wait_for_delivery(self) -> None:
        """Wait while the program is taking data from the send queue, which a reset would drop."""
        least = math.inf
        while queued := _queued_bytes(self._local):
            if queued < least:
                least = queued
                self._scope.deadline = trio.current_time() + LINGER_S
            await trio.sleep(POLL_S)

    def _end_within(self, seconds: float) -> None:
        self._scope.deadline = min(self._scope.deadline, trio.current_time() + seconds)


def _queued_bytes(local: trio.SocketStream) -> int:
    """Return the number of bytes written to a socket that its peer has not acknowledged."""
    with suppress(OSError):
        if sys.platform == "darwin":
            return local.getsockopt(socket.SOL_SOCKET, _SO_NWRITE)
        answer = fcntl.ioctl(local.socket.fileno(), termios.TIOCOUTQ, bytes(4))
        return int.from_bytes(answer, sys.byteorder)
    return 0
