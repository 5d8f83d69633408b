"""Builds a py-libp2p host with its automatic behaviour disabled and its resource leaks fixed.

Each workaround addresses a measured defect of py-libp2p 0.8.1. `docs/design/libp2p.md` lists them.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, SupportsIndex

import trio
from libp2p import new_host
from libp2p.abc import IHost, IListener, INetStream, IRawConnection, ITransport
from libp2p.crypto.ed25519 import create_new_key_pair
from libp2p.crypto.x25519 import create_new_key_pair as create_new_x25519_key_pair
from libp2p.custom_types import THandler, TProtocol
from libp2p.identity.identify import identify
from libp2p.identity.identify_push.identify_push import ID_PUSH
from libp2p.io.trio import TrioTCPStream
from libp2p.network.config import ConnectionConfig, RetryConfig
from libp2p.network.connection.raw_connection import RawConnection
from libp2p.security.noise.transport import PROTOCOL_ID as NOISE
from libp2p.security.noise.transport import Transport as NoiseTransport
from libp2p.stream_muxer.yamux.yamux import PROTOCOL_ID as YAMUX
from libp2p.stream_muxer.yamux.yamux import Yamux, YamuxStream
from libp2p.transport.exceptions import OpenConnectionError
from libp2p.transport.tcp.tcp import TCP
from multiaddr import Multiaddr

from meshd.base.distribution import installed_version
from meshd.host.adapters.address import multiaddr_of
from meshd.host.adapters.identity import Identity
from meshd.host.adapters.libp2p.secure_socket import BufferedSocket, EagerLock, NoiseConnection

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

WINDOW_BYTES_MAX = 1 << 20
"""Maximum yamux receive window of a stream, except on a high-latency link."""

FAR_WINDOW_BYTES_MAX = 8 << 20
"""Maximum yamux receive window of a link whose round-trip time is at least `FAR_RTT_S`.

The growth beyond `WINDOW_BYTES_MAX` does not count towards the limits on unread data.
"""

FAR_RTT_S = 0.02
"""Round-trip time in seconds from which a link may use the larger `FAR_WINDOW_BYTES_MAX`."""

CREDIT_BYTES_MAX = 256 << 10
"""Maximum number of bytes read from a stream before a yamux window update is sent.

The update must not be delayed for long, because the peer's write fails after 5 s without one.
"""

UNREAD_PER_PEER_MAX = 4 << 20
"""Maximum unread bytes on all streams of one peer. The connection that exceeds it is closed."""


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

    async def dial(self, maddr: Multiaddr) -> IRawConnection:
        raw = await super().dial(maddr)
        assert isinstance(raw, RawConnection)
        assert isinstance(raw.stream, TrioTCPStream)
        raw.stream = BufferedSocket(raw.stream.stream)
        return raw

    def create_listener(self, handler_function: THandler) -> IListener:  # type: ignore[override]
        return _Listener(self, handler_function)


class _Buffers(dict[int, "_Buffer"]):
    """The yamux receive buffers of one connection, keyed by stream id, with size limits added."""

    def __init__(self, of_peer: Callable[[], int]) -> None:
        super().__init__()
        self._of_peer = of_peer

    def __setitem__(self, stream: int, buffer: bytearray) -> None:
        super().__setitem__(stream, _Buffer(buffer, self))

    @property
    def unread_bytes(self) -> int:
        """The number of unread bytes on all connections of this peer.

        A new connection that the network does not list yet is counted on its own.
        """
        return max(self._of_peer(), sum(buffer.counted_bytes for buffer in self.values()))


class _Buffer(bytearray):
    """A stream's receive buffer, which closes the connection if the peer overfills it."""

    def __init__(self, data: bytearray, all_buffers: _Buffers) -> None:
        super().__init__(data)
        self._all_buffers = all_buffers
        self.extra_bytes = 0
        """Number of bytes exempt from the limits because the window has grown for high latency."""

    @property
    def counted_bytes(self) -> int:
        return max(0, len(self) - self.extra_bytes)

    def extend(self, data: Iterable[SupportsIndex]) -> None:
        super().extend(data)
        if len(self) <= UNREAD_PER_PEER_MAX // STREAMS_PER_PEER_MAX:
            return  # buffers this small cannot exceed the peer's limit, even all together
        # The library's accounting allows slightly more than the window, but never twice as much.
        exceeds_window = self.counted_bytes > 2 * WINDOW_BYTES_MAX
        if exceeds_window or self._all_buffers.unread_bytes > UNREAD_PER_PEER_MAX:
            self.clear()
            # This is the only exception that makes the library close the connection.
            raise trio.TooSlowError("the peer exceeded a stream's receive window")


class _Listener(IListener):
    def __init__(self, transport: BoundedTcp, handler: THandler) -> None:
        self.background_nursery: trio.Nursery | None = None  # set by Swarm before it calls listen
        self._transport = transport
        self._handler = handler
        self._sockets: Sequence[trio.SocketListener] = ()
        self._scope = trio.CancelScope()

    async def listen(self, maddr: Multiaddr) -> None:
        assert self.background_nursery is not None
        family = "ip6" if "ip6" in {protocol.name for protocol in maddr.protocols()} else "ip4"
        host = maddr.value_for_protocol(family)
        port = int(maddr.value_for_protocol("tcp") or 0)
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
        accepted = BufferedSocket(socket)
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
        return tuple(Multiaddr(multiaddr_of(*name[:2])) for name in names)


def build_host(
    identity: Identity, transport: ITransport, *, connections_max: int, negotiate_s: float
) -> IHost:
    """Build a Noise and yamux host. Call `disable_auto_connect` on it once it is running."""
    if not os.environ.get("LIBP2P_DEBUG"):
        # The library logs each refused dial as an error, but meshd reports those as events.
        logging.getLogger("libp2p").setLevel(logging.CRITICAL)
    identify.AGENT_VERSION = f"meshd/{installed_version()}"  # The library has no option for this.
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
    network: Any = host.get_network()
    # `Neighbours` has its own retry policy.
    network.retry_config = RetryConfig(max_retries=0)
    # The resource manager miscounts connections and streams, and blocks where it should refuse.
    network.set_resource_manager(None)
    _enforce_windows(network)
    # Addresses of peers come from signed records, not from identify-push.
    host.remove_stream_handler(ID_PUSH)
    # Answer identify requests but do not send any, since each costs both ends a stream.
    for notifee in list(network.notifees):
        if type(notifee).__name__ == "_IdentifyNotifee":
            network.remove_notifee(notifee)
    network.set_stream_handler(_guarded(network.common_stream_handler, network))
    # The library starts a pruning or dialling task for each connection that opens or closes, unless
    # it started one in the last 1 or 5 s of real time. That would make simulations depend on the
    # load of the machine.
    network._schedule_prune = network._schedule_auto_connect = _do_nothing
    return host


def _do_nothing() -> None:
    """Replace the library's automatic dialling and pruning when connections open and close."""


def _enforce_windows(network: Any) -> None:
    """Patch yamux to enforce flow control, and to use the fast path of `secure_socket.py`.

    A peer that sends more on a stream than its window allows is disconnected. The library only logs
    the violation, and buffers the data without limit.
    """
    streams: Any = YamuxStream
    streams._apply_autotune_epoch = _grow_window
    streams._auto_tune_and_send_window_update = _send_credit
    muxers = network.upgrader.muxer_multistream
    connect = muxers.new_conn

    async def bounded(connection: Any, peer: Any) -> Any:
        def unread() -> int:
            of_peer = network.get_connections(peer)
            buffers_of_each = (each.muxed_conn.stream_buffers.values() for each in of_peer)
            return sum(buffer.counted_bytes for buffers in buffers_of_each for buffer in buffers)

        muxed = await connect(connection, peer)
        muxed.stream_buffers = _Buffers(unread)
        socket = connection.conn.read_writer.read_write_closer.stream
        if isinstance(socket, BufferedSocket):
            muxed.secured_conn = secured = NoiseConnection(connection, socket)
            muxed.streams_lock = EagerLock()
            muxed._read_data_body = secured.read_body
            muxed._write_frame = secured.write_frame
        return muxed

    muxers.new_conn = bounded


_library_grow_window = YamuxStream._apply_autotune_epoch


def _grow_window(stream: Any, buffered: int) -> int:
    """Let the library auto-tune a receive window up to meshd's limit, and return the increase."""
    is_far = getattr(stream, "is_link", False) and stream.conn.rtt() >= FAR_RTT_S
    if 2 * stream.target_recv_window > (FAR_WINDOW_BYTES_MAX if is_far else WINDOW_BYTES_MAX):
        return 0
    growth = _library_grow_window(stream, buffered)
    if isinstance(buffer := stream.conn.stream_buffers.get(stream.stream_id), _Buffer):
        buffer.extra_bytes = 2 * max(0, stream.target_recv_window - WINDOW_BYTES_MAX)
    return growth


def mark_as_link(stream: Any) -> None:
    """Mark a stream as a link between nodes, so that high latency allows it a larger window."""
    stream.muxed_stream.is_link = True


_library_send_credit = YamuxStream._auto_tune_and_send_window_update


async def _send_credit(stream: Any, *, bytes_read: int = 0) -> None:
    """Send a yamux window update once half a window or `CREDIT_BYTES_MAX` has been read.

    The library sends an update after every read, which would double the number of small frames.
    """
    owed = stream.owed_bytes = getattr(stream, "owed_bytes", 0) + bytes_read
    if not bytes_read or owed >= min(stream.target_recv_window // 2, CREDIT_BYTES_MAX):
        stream.owed_bytes = 0
        await _library_send_credit(stream, bytes_read=owed)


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

    An exception resets only its own stream, instead of stopping the host.
    """

    async def guarded(stream: INetStream) -> None:
        connection: Any = getattr(stream, "swarm_conn", None)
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

    return guarded
