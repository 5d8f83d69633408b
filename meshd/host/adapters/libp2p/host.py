"""Builds a py-libp2p host with its automatic behaviour disabled and its resource leaks fixed.

Each workaround addresses a measured defect of py-libp2p 0.8.1. See `docs/design/forwarding.md`.

A patch fails at startup if its target has gone. To upgrade the library, run the tests in
`tests/host/adapters` and `tests/namespaces`, and then `make bench ARGS=sockets`. Try removing each
workaround, and the override of `fastecdsa` in `pyproject.toml`. Delete those that the new version
makes unnecessary.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import trio
from libp2p import new_host
from libp2p.abc import IHost, IListener, INetStream, IRawConnection, ITransport
from libp2p.crypto.ed25519 import create_new_key_pair
from libp2p.crypto.x25519 import create_new_key_pair as create_new_x25519_key_pair
from libp2p.custom_types import THandler, TProtocol
from libp2p.identity.identify import identify
from libp2p.identity.identify_push.identify_push import ID_PUSH
from libp2p.network.config import ConnectionConfig, RetryConfig
from libp2p.network.connection.raw_connection import RawConnection
from libp2p.security.noise.transport import PROTOCOL_ID as NOISE
from libp2p.security.noise.transport import Transport as NoiseTransport
from libp2p.security.secure_session import SecureSession
from libp2p.stream_muxer.yamux.yamux import PROTOCOL_ID as YAMUX
from libp2p.stream_muxer.yamux.yamux import Yamux
from libp2p.transport.exceptions import OpenConnectionError
from libp2p.transport.tcp.tcp import TCP
from multiaddr import Multiaddr
from multiaddr.codecs import LENGTH_PREFIXED_VAR_SIZE, utf8

from meshd.base.distribution import installed_version
from meshd.host.adapters.address import host_and_port, multiaddr_of
from meshd.host.adapters.identity import Identity
from meshd.host.adapters.interfaces import host_of_socket
from meshd.host.adapters.libp2p.secure_socket import RECEIVE_BYTES, DirectSocket, NoiseChannel
from meshd.host.adapters.libp2p.yamux import YamuxSession
from protocols.errors import MeshError

if TYPE_CHECKING:
    # py-libp2p installs trio-typing, whose stubs hide trio's own `TaskStatus`.
    from trio_typing import TaskStatus

CLOSING_S = 10.0
"""Timeout in seconds for shutting down a host, after which it is abandoned.

Under load, about one host in several hundred waits forever for a service that has already ended.
"""

STREAMS_PER_CONNECTION_MAX = 16
"""Maximum number of streams on one connection. Further inbound streams are reset."""

STREAMS_PER_PEER_MAX = 64
"""Maximum number of streams on all connections of a peer. Further inbound streams are reset."""


class BoundedTcp(TCP):
    """A TCP transport that limits inbound connections and frees the resources of closed ones.

    The library's listener keeps a task, 11 kB and an inbound slot for every connection that it has
    ever accepted, so a default host stops accepting after 250. It also sets SO_REUSEPORT, so a
    second daemon on the same port would silently take half of the connections.
    """

    def __init__(self, inbound_max: int) -> None:
        super().__init__()
        self.inbound_max = inbound_max
        self.inbound = 0
        """Number of inbound connections that are currently open."""
        self.failures: list[str] = []
        """The error for each address that could not be bound, which the library does not report."""
        self.buffer = memoryview(bytearray(RECEIVE_BYTES))
        """The memory into which all sockets are read, one at a time."""

    async def dial(self, maddr: Multiaddr) -> IRawConnection:
        """Open a TCP connection. Unlike the library's method, this keeps an IPv6 zone."""
        host, port = host_and_port(str(maddr))
        try:
            stream = await trio.open_tcp_stream(host, port)
        except OSError as error:
            if isinstance(error, trio.socket.gaierror) and (zone := host.partition("%")[2]):
                message = f"this machine has no interface {zone} for that address"
                raise MeshError("dial-unreachable", message) from error
            raise OpenConnectionError(f"cannot connect to {maddr}: {error}") from error
        return RawConnection(DirectSocket(stream, self.buffer), initiator=True)

    def create_listener(self, handler_function: THandler) -> IListener:  # type: ignore[override]
        return _Listener(self, handler_function)


class _Listener(IListener):
    def __init__(self, transport: BoundedTcp, handler: THandler) -> None:
        self.background_nursery: trio.Nursery | None = None  # set by Swarm before it calls listen
        self._transport = transport
        self._handler = handler
        self._sockets: Sequence[trio.SocketListener] = ()
        self._scope = trio.CancelScope()

    async def listen(self, maddr: Multiaddr) -> None:
        assert self.background_nursery is not None
        host, port = host_and_port(str(maddr))
        try:
            self._sockets = await trio.open_tcp_listeners(port, host=host)
        except OSError as error:
            self._transport.failures.append(f"{maddr}: {error}")
            raise OpenConnectionError(f"cannot listen on {maddr}: {error}") from error
        await self.background_nursery.start(self._accept_all)

    async def _accept_all(self, task_status: TaskStatus[Any]) -> None:
        with self._scope:
            await trio.serve_listeners(self._accept, self._sockets, task_status=task_status)

    async def _accept(self, socket: trio.SocketStream) -> None:
        transport = self._transport
        if transport.inbound >= transport.inbound_max:
            await socket.aclose()
            return
        transport.inbound += 1
        accepted = DirectSocket(socket, transport.buffer)
        try:
            with accepted.scope:
                await self._handler(accepted)
        except Exception as error:  # noqa: BLE001 - any exception that malformed bytes cause
            logging.getLogger(__name__).debug("an inbound connection failed: %r", error)
        finally:
            transport.inbound -= 1
            await trio.aclose_forcefully(socket)

    async def close(self) -> None:
        self._scope.cancel()
        for socket in self._sockets:
            await socket.aclose()

    def get_addrs(self) -> tuple[Multiaddr, ...]:
        names = (listener.socket.getsockname() for listener in self._sockets)
        return tuple(Multiaddr(multiaddr_of(host_of_socket(name), name[1])) for name in names)


def build_host(
    identity: Identity, transport: ITransport, *, connections_max: int, negotiate_s: float
) -> IHost:
    """Build a Noise and yamux host. Call `disable_auto_connect` on it once it is running."""
    if not os.environ.get("LIBP2P_DEBUG"):
        # The library logs each refused dial as an error, but meshd reports those as events.
        logging.getLogger("libp2p").setLevel(logging.CRITICAL)
    patch(identify, "AGENT_VERSION", f"meshd/{installed_version()}")  # There is no option for it.
    keys = create_new_key_pair(identity.seed())
    host = new_host(
        key_pair=keys,
        # Offer only Noise. A default host also accepts plaintext connections.
        sec_opt={NOISE: NoiseTransport(keys, create_new_x25519_key_pair().private_key)},
        muxer_opt={TProtocol(YAMUX): Yamux},
        transports=[transport],
        negotiate_timeout=max(1, round(negotiate_s)),
        connection_config=ConnectionConfig(
            max_connections=connections_max,
            min_connections=0,
            # The library dials known peers until it has (low + high) / 2 connections, and prunes
            # above high. `disable_auto_connect` stops both, and zeros keep them idle until then.
            low_watermark=0,
            high_watermark=0,
            max_connections_per_peer=connections_max,
            inbound_upgrade_timeout=negotiate_s,
            outbound_upgrade_timeout=negotiate_s,
            inbound_stream_protocol_negotiation_timeout=negotiate_s,
            outbound_stream_protocol_negotiation_timeout=negotiate_s,
        ),
        disable_identify_address_discovery=True,
    )
    _apply_patches(host)
    return host


def patch(target: object, name: str, value: object) -> None:
    """Replace an attribute of py-libp2p, or raise `AssertionError` if it does not exist."""
    _require(name, is_present=hasattr(target, name))
    setattr(target, name, value)


def _require(name: str, *, is_present: bool) -> None:
    if not is_present:
        raise AssertionError(
            f"py-libp2p has no {name}, which meshd patches. Install the version that meshd requires"
        )


def _apply_patches(host: IHost) -> None:
    """Change what the library has no option for. Each change fails if its target has gone."""
    network: Any = host.get_network()
    # The codec of an IPv6 zone declares a size of 0, so the length of an interface's name is read
    # as the code of the next protocol. That passes only for 4, the code and the size of `ip4`.
    patch(utf8.Codec, "SIZE", LENGTH_PREFIXED_VAR_SIZE)
    # `Neighbours` has its own retry policy.
    patch(network, "retry_config", RetryConfig(max_retries=0))
    # The resource manager miscounts connections and streams, and blocks where it should refuse.
    network.set_resource_manager(None)
    # The library ignores a custom yamux class in `muxer_opt`.
    _require("_drain", is_present=hasattr(SecureSession, "_drain"))
    patch(network.upgrader.muxer_multistream, "new_conn", partial(_new_session, network))
    # Addresses of peers come from signed records, not from identify-push.
    _require(ID_PUSH, is_present=ID_PUSH in host.get_mux().get_protocols())
    host.remove_stream_handler(ID_PUSH)
    # Answer identify requests but do not send any, since each costs both ends a stream.
    notifees = {type(notifee).__name__: notifee for notifee in network.notifees}
    _require("_IdentifyNotifee", is_present="_IdentifyNotifee" in notifees)
    network.remove_notifee(notifees["_IdentifyNotifee"])
    network.set_stream_handler(_guarded(network.common_stream_handler, network))
    # The library starts a pruning or dialling task for each connection that opens or closes, unless
    # it started one in the last 1 or 5 s of real time. That would make simulations depend on the
    # load of the machine.
    patch(network, "_schedule_prune", _do_nothing)
    patch(network, "_schedule_auto_connect", _do_nothing)


def _do_nothing() -> None:
    """Replace the library's automatic dialling and pruning when connections open and close."""


async def _new_session(network: Any, secured: Any, peer: Any) -> YamuxSession:
    """Let the library negotiate yamux on a secured connection, then take over its socket."""

    def unread_of_peer() -> int:
        return sum(each.muxed_conn.unread_bytes for each in network.get_connections(peer))

    await network.upgrader.muxer_multistream.select_transport(secured)
    socket = secured.conn.read_writer.read_write_closer.stream
    channel = NoiseChannel(secured.conn.noise_state, socket)
    return YamuxSession(secured, peer, channel, secured._drain(None), unread_of_peer)


def mark_as_link(stream: Any, window_bytes_max: int) -> None:
    """Mark a stream as a link between nodes, so that high latency allows it a larger window."""
    stream.muxed_stream.window_bytes_max = window_bytes_max


async def disable_auto_connect(host: IHost) -> None:
    """Stop a running host from dialling known peers and pruning connections on its own."""
    network: Any = host.get_network()
    await network.auto_connector.stop()
    await network.connection_pruner.stop()


def bound_addresses(host: IHost, requested: Sequence[str]) -> tuple[str, ...]:
    """Return the addresses that the host listens on, with actual ports and its peer id.

    The order follows `requested`, and addresses that could not be bound are omitted.
    """
    listeners: dict[str, IListener] = host.get_network().listeners
    listening = (
        listeners[where] for where in map(str, map(Multiaddr, requested)) if where in listeners
    )
    return tuple(
        f"{at}/p2p/{host.get_id()}" for listener in listening for at in listener.get_addrs()
    )


def _guarded(
    handler: Callable[[INetStream], Awaitable[None]], network: Any
) -> Callable[[INetStream], Awaitable[None]]:
    """Wrap the inbound stream handler to enforce the stream limits and contain exceptions.

    An exception resets only its own stream, instead of stopping the host. A stream is forgotten
    when its handler returns, even if the peer never closes it.
    """

    async def guarded(stream: Any) -> None:
        connection = stream.swarm_conn
        try:
            of_peer = network.get_connections(connection.muxed_conn.peer_id)
            if (
                len(connection.streams) > STREAMS_PER_CONNECTION_MAX
                or sum(len(each.streams) for each in of_peer) > STREAMS_PER_PEER_MAX
            ):
                await stream.reset()
            else:
                await handler(stream)
        except Exception as error:  # noqa: BLE001 - an escaped exception stops the whole host
            logging.getLogger(__name__).debug("an inbound stream failed: %r", error)
            await stream.reset()
        finally:
            stream.muxed_stream.release()

    return guarded
