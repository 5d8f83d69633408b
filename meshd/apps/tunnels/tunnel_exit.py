"""The remote end of tunnels: check requests against the allowlist, and connect to their targets."""

import socket
from contextlib import suppress
from pathlib import Path
from typing import Any

import trio

from meshd.apps.tunnels.exposure import LOCALHOST, Exposure, as_exposed, exposures_for
from meshd.apps.tunnels.hidden_servers import hidden_server_warning
from meshd.apps.tunnels.splice import CONNECTED, splice
from meshd.core import Note
from meshd.daemon.applications.streams import MeshStream
from meshd.daemon.context import DaemonContext
from meshd.daemon.saved_files import SavedFile
from meshd.daemon.tasks import task_group
from protocols.errors import MeshError
from protocols.stream import DATAGRAM_BYTES_MAX, Target

EXPOSURES_MAX = 256
"""Maximum number of rules in a daemon's allowlist of exposed targets."""

CONNECT_S = 10.0
"""Timeout for resolving a tunnel's target host and connecting to it."""


class TunnelExit:
    """Accepts tunnels from other nodes, and connects them to the targets that this node exposes.

    Every target is denied unless `meshd tunnel expose` has allowed it. The allowlist survives a
    restart.
    """

    def __init__(self, context: DaemonContext, path: Path) -> None:
        self._context = context
        self._file = SavedFile(path, list[Exposure], context.restore_failures)
        self.exposures: list[Exposure] = []

    def restore(self) -> None:
        """Load the saved allowlist. If the file is unreadable, report that and expose nothing."""
        advice = "expose the ports again: meshd tunnel expose PORT"
        self.exposures = self._file.restore("nothing is exposed", advice) or []

    def save(self, after: list[Exposure]) -> None:
        """Replace the allowlist and save it. Open tunnels are not affected.

        Raises:
            MeshError: "exposures-full" if there would be too many rules, or "unwritable-file".
        """
        if len(after) > EXPOSURES_MAX:
            message = f"a daemon exposes at most {EXPOSURES_MAX} targets; use ranges of ports"
            raise MeshError("exposures-full", message)
        self._file.write(after)
        self.exposures = after

    async def accept(self, stream: MeshStream, target: Target) -> None:
        """Connect a tunnel that another node has opened to its target, and relay data until it
        ends.

        Raises:
            MeshError: "not-exposed" or "target-unreachable". The caller sends the error to the node
                that opened the tunnel.
        """
        try:
            with trio.fail_after(CONNECT_S):
                connected = await self._connect(stream, target)
        except (OSError, ValueError, TypeError, trio.TooSlowError) as error:
            reason = getattr(error, "strerror", None) or str(error) or "no answer"
            message = f"{self._name} cannot reach {target.host}:{target.port}: {reason}"
            if isinstance(error, ConnectionRefusedError):
                refused = Exposure(target.host.lower(), target.port, target.port, "tcp")
                warning = await trio.to_thread.run_sync(
                    hidden_server_warning, self._context, refused
                )
                message += f" ({warning})" if warning else ""
            raise MeshError("target-unreachable", message) from None
        with connected:
            stream.write(CONNECTED)
            if target.service == "tcp":
                await splice(trio.SocketStream(connected), stream)
            else:
                await _relay_datagrams(connected, stream)

    async def _connect(self, stream: MeshStream, target: Target) -> trio.socket.SocketType:
        """Resolve the target, and return a socket connected to an address that the allowlist
        permits.

        The socket connects to the address that was checked, never to the name, because a second
        lookup could return a different address (DNS rebinding).
        """
        rules = exposures_for(self.exposures, stream.node, target.service, target.port)
        host = as_exposed(rules, target.host)
        kind = socket.SOCK_STREAM if target.service == "tcp" else socket.SOCK_DGRAM
        found: list[Any] = []
        if any(rule.may_admit(host) for rule in rules):
            found = await trio.socket.getaddrinfo(host, target.port, type=kind)
        allowed = [
            (family, address)
            for family, _, _, _, address in sorted(found, key=lambda each: each[0])  # IPv4 first
            if any(rule.admits(host, address[0]) for rule in rules)
        ]
        if not allowed:
            raise self._refusal(stream, target)
        for family, address in allowed[:-1]:
            with suppress(OSError):
                return await _connected(family, kind, address)
        return await _connected(allowed[-1][0], kind, allowed[-1][1])

    def _refusal(self, stream: MeshStream, target: Target) -> MeshError:
        """Log a denied tunnel request, and return the "not-exposed" error for the
        requesting node.
        """
        host = "" if target.host == LOCALHOST else f"{target.host}:"
        wanted = f"{host}{target.port}{'/udp' * (target.service == 'udp')}"
        self._context.driver.report(Note("not-exposed", {"node": stream.node, "target": wanted}))
        message = (
            f"{self._name} does not expose {wanted} to this node; on it, run: meshd tunnel expose "
        )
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


async def _relay_datagrams(connected: trio.socket.SocketType, stream: MeshStream) -> None:
    """Relay datagrams between a UDP socket and a mesh stream until the peer resets the stream.

    Socket errors are ignored, because the target port may not have a listener yet.
    """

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
