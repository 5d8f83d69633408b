"""The local end of tunnels: forwarded TCP and UDP ports, and a SOCKS5 proxy (RFC 1928)."""

import ipaddress
import socket
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any

import trio

from meshd.apps.tunnels.exposure import LOCALHOST, Forward
from meshd.apps.tunnels.schema import TunnelReport
from meshd.apps.tunnels.splice import reset_on_close, splice
from meshd.daemon.applications.streams import MeshStream, MeshStreams
from meshd.daemon.context import DaemonContext
from meshd.daemon.tasks import task_group
from protocols.errors import MeshError
from protocols.stream import DATAGRAM_BYTES_MAX, Target
from protocols.types import NodeId

DOMAIN = ".mesh"
"""Host name suffix for the proxy: `NODE.mesh` means localhost on the machine of that node."""

HANDSHAKE_S = 30.0
"""Timeout for a proxy client to send its SOCKS5 request and for the remote node to connect."""

UDP_IDLE_S = 60.0
"""Time without a datagram in either direction after which a UDP sender's stream is closed."""

_SOCKS_REPLIES = {"not-exposed": 2, "no-route": 3, "target-unreachable": 5, "time-out": 6}
"""The SOCKS5 reply code for each meshd error code that has a specific one."""

_HOST_UNREACHABLE = 4
"""SOCKS5 reply code "Host unreachable", used for all errors without a more specific code."""

_NO_SUCH_COMMAND = 7
"""SOCKS5 reply code "Command not supported", used for every command except CONNECT."""

Report = Callable[[TunnelReport], None]
"""Callback that receives a report when a tunnelled connection closes or fails."""


class TunnelEntry:
    """The listening sockets of one `meshd tunnel forward` or `meshd tunnel proxy` command.

    Each accepted connection is tunnelled through a mesh stream, and is reported to the `report`
    callback when it closes or fails.
    """

    def __init__(self, context: DaemonContext, streams: MeshStreams, report: Report) -> None:
        self._names = context.names
        self._streams = streams
        self._report = report
        self._sockets = ExitStack()
        self._listeners: list[Callable[[], Awaitable[None]]] = []

    def add_forward(self, forward: Forward, node: NodeId | None = None) -> TunnelReport:
        """Bind the local port of a forwarding rule, and return a report with the bound address.

        Args:
            forward: The rule.
            node: The id of the rule's node, or None to look it up by name.

        Raises:
            MeshError: "cannot-listen" if the port cannot be bound, "node-too-old" if the remote
                node lacks streams, or the lookup error if the node's name cannot be resolved.
        """
        node = node or self._names.find(forward.node)
        self._streams.check_node(node)
        target = Target(forward.transport, forward.host, forward.port)
        listener = self._listen(forward.bind, forward.local_port, forward.transport)
        if forward.transport == "tcp":
            self._listeners.append(partial(_serve, listener, partial(self._forward, node, target)))
        else:
            self._listeners.append(partial(self._forward_datagrams, listener, node, target))
        return self._row("listening", listener.getsockname(), node, target)

    def add_proxy(self, bind: str, port: int, via: str) -> TunnelReport:
        """Bind the port of a SOCKS5 proxy, and return a report with the bound address.

        Args:
            bind: The local address to listen on.
            port: The local port, or 0 for any free port.
            via: The node through which hosts outside the mesh are reached, or "" to allow none.

        Raises:
            MeshError: "cannot-listen", or the lookup error if `via` cannot be resolved.
        """
        node = self._names.find(via) if via else None
        listener = self._listen(bind, port, "tcp")
        self._listeners.append(partial(_serve, listener, partial(self._proxy, node)))
        return self._row("listening", listener.getsockname(), node, None)

    async def run(self) -> None:
        """Serve all listening sockets until cancelled, then close them."""
        with self._sockets:
            async with trio.open_nursery() as nursery:
                for listener in self._listeners:
                    nursery.start_soon(listener)

    def close(self) -> None:
        """Close the listening sockets. Use this only if `run` will not be called."""
        self._sockets.close()

    def _listen(self, host: str, port: int, transport: str) -> trio.socket.SocketType:
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        try:
            if transport == "tcp":
                bound = socket.create_server((host, port), family=family, backlog=128)
            else:
                bound = self._sockets.enter_context(socket.socket(family, socket.SOCK_DGRAM))
                bound.bind((host, port))
        except (OSError, UnicodeError) as error:
            reason = str(getattr(error, "strerror", None) or error).partition(" (while")[0]
            message = f"cannot listen on {host}:{port}: {reason}; use port 0 to get a free port"
            raise MeshError("cannot-listen", message) from None
        return self._sockets.enter_context(trio.socket.from_stdlib_socket(bound))

    def _row(
        self, event: Any, address: Any, node: NodeId | None, target: Target | None, **more: Any
    ) -> TunnelReport:
        host = f"[{address[0]}]" if ":" in address[0] else address[0]
        return TunnelReport(
            event=event,
            address=f"{host}:{address[1]}",
            node=node,
            node_name=None if node is None else self._names.name_of(node),
            target=None if target is None else f"{target.host}:{target.port}/{target.service}",
            **more,
        )

    def _on_failed(
        self, address: Any, node: NodeId | None, target: Target | None, error: MeshError
    ) -> None:
        fault = {"code": error.code, "message": error.message}
        self._report(self._row("failed", address, node, target, **fault))

    # --- TCP --------------------------------------------------------------------------------------

    async def _forward(
        self, node: NodeId, target: Target, local: trio.SocketStream, address: Any
    ) -> None:
        """Tunnel one accepted TCP connection to its target, and report how it ended.

        Data is sent without waiting for the remote node to connect, which saves a round trip.
        """
        reset_on_close(local)
        try:
            stream = self._streams.open(node, target)
            await self._carry(local, stream, address, target, is_connected=False)
        except MeshError as error:
            self._on_failed(address, node, target, error)

    async def _carry(
        self,
        local: trio.SocketStream,
        stream: MeshStream,
        address: Any,
        target: Target,
        *,
        is_connected: bool,
    ) -> None:
        """Copy data between a local socket and a mesh stream, then report the byte counts."""
        try:
            sent, received = await splice(local, stream, is_connected=is_connected)
        finally:
            stream.reset(_ended())
        counts = {"sent_bytes": sent, "received_bytes": received}
        self._report(self._row("closed", address, stream.node, target, **counts))

    async def _proxy(self, via: NodeId | None, local: trio.SocketStream, address: Any) -> None:
        """Serve one SOCKS5 client: read its request, connect through the mesh and relay
        its data.
        """
        node = None
        target = None
        try:
            with trio.fail_after(HANDSHAKE_S):
                host, port = await _socks_request(local)
                try:
                    node, target = self._destination(host, port, via)
                    stream, first = await self._connect(node, target)
                except MeshError as error:
                    await _socks_reply(local, _SOCKS_REPLIES.get(error.code, _HOST_UNREACHABLE))
                    raise
            with suppress(trio.BrokenResourceError):  # `splice` detects the broken socket too.
                await _socks_reply(local, 0, first)
            await self._carry(local, stream, address, target, is_connected=True)
        except MeshError as error:
            self._on_failed(address, node, target, error)
        except trio.TooSlowError, trio.BrokenResourceError:
            message = f"the client disconnected, or connecting took more than {HANDSHAKE_S:g} s"
            self._on_failed(address, node, target, MeshError("time-out", message))

    def _destination(self, host: str, port: int, via: NodeId | None) -> tuple[NodeId, Target]:
        """Return the exit node and the target for a host and port that a proxy client asked for."""
        name = host.lower().removesuffix(".")
        if via is not None and not name.endswith(DOMAIN):
            return via, Target("tcp", host, port)
        try:
            return self._names.find(name.removesuffix(DOMAIN)), Target("tcp", LOCALHOST, port)
        except MeshError as error:
            advice = "; other hosts need --via NODE, and names must reach the proxy (socks5h://)"
            raise MeshError(
                error.code, error.message + advice * (not name.endswith(DOMAIN))
            ) from None

    async def _connect(self, node: NodeId, target: Target) -> tuple[MeshStream, bytes]:
        """Open a stream and wait until the remote node has connected to the target.

        Return the stream, and any data from the target that arrived with the confirmation.
        """
        stream = self._streams.open(node, target)
        try:
            return stream, (await stream.receive_some())[1:]
        except BaseException:
            stream.reset(_ended())
            raise

    # --- UDP --------------------------------------------------------------------------------------

    async def _forward_datagrams(
        self, listener: trio.socket.SocketType, node: NodeId, target: Target
    ) -> None:
        """Relay UDP datagrams between a local port and a remote target until cancelled.

        As in a NAT, each local sender gets its own stream, and so its own source port at the far
        end. A sender whose stream was evicted gets a new one with its next datagram.
        """
        senders: dict[Any, tuple[MeshStream, trio.CancelScope]] = {}

        async def answer(address: Any, stream: MeshStream, idle: trio.CancelScope) -> None:
            try:
                with idle:
                    while True:
                        data = await stream.receive_datagram()
                        idle.deadline = trio.current_time() + UDP_IDLE_S
                        with suppress(OSError):
                            await listener.sendto(data, address)
            except MeshError as error:
                if not _has_ended(stream):
                    self._on_failed(address, node, target, error)
                    await trio.sleep(1.0)  # Report once a second, not once per datagram.
            finally:
                stream.reset(_ended())
                if senders.get(address) == (stream, idle):
                    del senders[address]

        async with task_group() as tasks:
            while True:
                with suppress(OSError, MeshError):  # UDP is unreliable, so drop the datagram.
                    data, address = await listener.recvfrom(DATAGRAM_BYTES_MAX)
                    if address not in senders or _has_ended(senders[address][0]):
                        senders[address] = self._streams.open(node, target), trio.CancelScope()
                        tasks.start_soon(answer, address, *senders[address])
                    stream, idle = senders[address]
                    idle.deadline = trio.current_time() + UDP_IDLE_S
                    stream.send_datagram(data)


def _has_ended(stream: MeshStream) -> bool:
    """Return whether a stream was closed for a reason that need not affect a new stream."""
    return stream.error is not None and stream.error.code == "stream-closed"


def _ended() -> MeshError:
    return MeshError("stream-closed", "the tunnel was closed")


async def _serve(
    listener: trio.socket.SocketType, handle: Callable[[trio.SocketStream, Any], Awaitable[None]]
) -> None:
    """Accept TCP connections until cancelled, and run `handle` for each in its own task."""

    async def serve_one(accepted: trio.socket.SocketType, address: Any) -> None:
        with accepted:
            await handle(trio.SocketStream(accepted), address)

    async with trio.open_nursery() as nursery:
        while True:
            try:
                nursery.start_soon(serve_one, *await listener.accept())
            except OSError:  # Out of file descriptors, or the client has disconnected.
                await trio.sleep(0.1)


async def _socks_request(local: trio.SocketStream) -> tuple[str, int]:
    """Perform the SOCKS5 handshake, and return the host and port of the client's CONNECT request.

    Raises:
        MeshError: "bad-request" if the client does not speak SOCKS5, requires authentication, or
            sends another command.
    """
    if (await _read_exactly(local, 1)) != b"\x05":
        raise MeshError("bad-request", "this is a SOCKS5 proxy; use socks5h://HOST:PORT as its URL")
    methods = await _read_exactly(local, (await _read_exactly(local, 1))[0])
    await local.send_all(b"\x05\x00" if 0 in methods else b"\x05\xff")
    if 0 not in methods:
        raise MeshError("bad-request", "the proxy does not accept a user name or password")
    _, command, _, kind = await _read_exactly(local, 4)
    if kind == 3:
        host = (await _read_exactly(local, (await _read_exactly(local, 1))[0])).decode(
            errors="replace"
        )
    else:
        host = str(ipaddress.ip_address(await _read_exactly(local, 16 if kind == 4 else 4)))
    port = int.from_bytes(await _read_exactly(local, 2))
    if command != 1:
        await _socks_reply(local, _NO_SUCH_COMMAND)
        raise MeshError(
            "bad-request", "the proxy is TCP only; for UDP use meshd tunnel forward PORTS/udp"
        )
    return host, port


async def _socks_reply(local: trio.SocketStream, reply: int, behind: bytes = b"") -> None:
    """Send a SOCKS5 reply with the given code, followed by the payload bytes in `behind`."""
    await local.send_all(bytes((5, reply, 0, 1)) + bytes(6) + behind)


async def _read_exactly(local: trio.SocketStream, count: int) -> bytes:
    """Read exactly `count` bytes, or raise `trio.BrokenResourceError` if the connection
    ends first.
    """
    data = b""
    while len(data) < count:
        more = await local.receive_some(count - len(data))
        if not more:
            raise trio.BrokenResourceError
        data += more
    return data
