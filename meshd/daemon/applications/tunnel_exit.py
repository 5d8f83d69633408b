"""The far end of a tunnel: what this node exposes, and the sockets that it opens for others."""

from __future__ import annotations

import socket
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

import msgspec
import trio

from meshd.adapters.atomic_file import write_atomically
from meshd.core import Note
from meshd.daemon.applications.streams import MeshStream
from meshd.daemon.applications.tasks import task_group
from meshd.daemon.context import DaemonContext
from meshd.streams.exposure import LOCALHOST, Exposure, exposures_for
from protocols.errors import MALFORMED, MeshError
from protocols.stream import DATAGRAM_BYTES_MAX, SEGMENT_BYTES_MAX, Target

FILE = "exposed.json"
EXPOSURES_MAX = 256
CONNECT_S = 10.0

CONNECTED = b"\x00"
"""The first byte from the far end: it has reached the target."""

_BROKEN = (trio.BrokenResourceError, trio.ClosedResourceError)


class TunnelExit:
    """Reaches nothing unless it was told to; what it was told survives a restart."""

    def __init__(self, context: DaemonContext) -> None:
        self._context = context
        self._path = context.home / FILE
        self.exposures: list[Exposure] = []

    def restore(self) -> None:
        try:
            self.exposures = msgspec.json.decode(self._path.read_bytes(), type=list[Exposure])
        except FileNotFoundError:
            pass
        except (OSError, *MALFORMED) as error:
            message = f"{self._path} cannot be read, so nothing is exposed: {error}"
            self._context.driver.report(Note("unreadable-file", {"message": message}))

    def change(self, exposures: Iterable[Exposure], *, wanted: bool) -> None:
        """Raises MeshError "exposures-full" or "unwritable-file". Open tunnels stay."""
        given = {str(each): each for each in exposures}
        after = [each for each in self.exposures if str(each) not in given]
        after += given.values() if wanted else ()
        if len(after) > EXPOSURES_MAX:
            message = f"a daemon exposes at most {EXPOSURES_MAX} targets; use ranges of ports"
            raise MeshError("exposures-full", message)
        write_atomically(self._path, msgspec.json.encode(after))
        self.exposures = after

    async def accept(self, stream: MeshStream, target: Target) -> None:
        """Carry a tunnel that another node has opened. Raises MeshError, for that node."""
        try:
            with trio.fail_after(CONNECT_S):
                connected = await self._connect(stream, target)
        except (OSError, ValueError, TypeError, trio.TooSlowError) as error:
            reason = getattr(error, "strerror", None) or str(error) or "no answer"
            message = f"{self._name} cannot reach {target.host}:{target.port}: {reason}"
            raise MeshError("target-unreachable", message) from None
        with connected:
            stream.write(CONNECTED)
            if target.service == "tcp":
                await splice(trio.SocketStream(connected), stream)
            else:
                await _relay_datagrams(connected, stream)

    async def _connect(self, stream: MeshStream, target: Target) -> trio.socket.SocketType:
        """To an address that was checked, not to a name: that may lead elsewhere a moment later."""
        rules = exposures_for(self.exposures, stream.node, target.service, target.port)
        kind = socket.SOCK_STREAM if target.service == "tcp" else socket.SOCK_DGRAM
        found: list[Any] = []
        if any(rule.may_admit(target.host) for rule in rules):
            found = await trio.socket.getaddrinfo(target.host, target.port, type=kind)
        allowed = [
            (family, address)
            for family, _, _, _, address in sorted(found, key=lambda each: each[0])  # IPv4 first
            if any(rule.admits(target.host, address[0]) for rule in rules)
        ]
        if not allowed:
            raise self._refusal(stream, target)
        for family, address in allowed[:-1]:
            with suppress(OSError):
                return await _connected(family, kind, address)
        return await _connected(allowed[-1][0], kind, allowed[-1][1])

    def _refusal(self, stream: MeshStream, target: Target) -> MeshError:
        host = "" if target.host == LOCALHOST else f"{target.host}:"
        wanted = f"{host}{target.port}{'/udp' * (target.service == 'udp')}"
        self._context.driver.report(Note("not-exposed", {"node": stream.node, "target": wanted}))
        message = f"{self._name} does not expose {wanted} to this node; there: meshd expose "
        return MeshError("not-exposed", message + wanted)

    @property
    def _name(self) -> str:
        return self._context.node.config.name


async def _connected(family: int, kind: int, address: Any) -> trio.socket.SocketType:
    opened = trio.socket.socket(family, kind)
    try:
        await opened.connect(address)
    except BaseException:
        opened.close()
        raise
    return opened


async def splice(
    local: trio.SocketStream, stream: MeshStream, *, is_connected: bool = True
) -> tuple[int, int]:
    """Copy both ways until both have ended; the bytes sent and received. Raises MeshError.

    Unless `is_connected`, CONNECTED is still to come.
    """
    counts = [0, 0]

    async def outward() -> None:
        while data := await local.receive_some(SEGMENT_BYTES_MAX):
            counts[0] += len(data)
            await stream.send_all(bytes(data))
        stream.send_eof()

    async def inward() -> None:
        skipped = 0 if is_connected else len(CONNECTED)
        while data := await stream.receive_some():
            counts[1] += len(data) - skipped
            await local.send_all(data[skipped:])
            skipped = 0
        await local.send_eof()

    async def guarded(copy: Any) -> None:
        try:
            await copy()
        except _BROKEN:
            raise MeshError("stream-closed", "a program has broken off its connection") from None

    try:
        async with task_group() as tasks:
            tasks.start_soon(guarded, outward)
            tasks.start_soon(guarded, inward)
        await stream.wait_closed()
    except MeshError as error:
        if error.code != "stream-closed" or not stream.connection.is_read_out:
            _abort(local)
        if error.code != "stream-closed":
            raise
        stream.reset(error)
    return counts[0], counts[1]


def _abort(local: trio.SocketStream) -> None:
    """Its close becomes a reset, so that the program does not take a part for the whole."""
    with suppress(OSError):
        local.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, (1).to_bytes(4, "little") + bytes(4))


async def _relay_datagrams(connected: trio.socket.SocketType, stream: MeshStream) -> None:
    """Until the near end resets the stream. A port where nothing listens yet is no error."""

    async def outward() -> None:
        while True:
            with suppress(OSError):
                stream.send_datagram(await connected.recv(DATAGRAM_BYTES_MAX))

    async with task_group() as tasks:
        tasks.start_soon(outward)
        while True:
            data = await stream.receive_datagram()
            with suppress(OSError):
                await connected.send(data)
