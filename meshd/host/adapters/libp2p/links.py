"""Opens, accepts and closes the links between nodes, over TCP with Noise and yamux.

Each link is one long-lived libp2p stream of frames, which `stream.py` reads and writes.
"""

from __future__ import annotations

import math
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import trio
from libp2p.abc import IHost, INetStream, ITransport
from libp2p.custom_types import TProtocol
from libp2p.host import ping
from msgspec import UNSET
from multiaddr import Multiaddr

from meshd.core import Event, FrameReceived, LinkDown, LinkFailed, LinkUp
from meshd.host.adapters.address import multiaddr_of, split_address
from meshd.host.adapters.identity import Identity
from meshd.host.adapters.libp2p.client_requests import ClientRequests
from meshd.host.adapters.libp2p.connection_limits import (
    ConnectionLimiter,
    ConnectionUses,
    connections,
)
from meshd.host.adapters.libp2p.dial import (
    Connection,
    Libp2pStream,
    answering_node,
    dial,
    hang_up,
    resolve,
)
from meshd.host.adapters.libp2p.host import (
    CLOSING_S,
    BoundedTcp,
    bound_addresses,
    build_host,
    disable_auto_connect,
    mark_as_link,
)
from meshd.host.adapters.libp2p.stream import LinkLimits, LinkStream
from protocols.errors import MeshError
from protocols.link import PROTOCOL
from protocols.priority import Priority
from protocols.types import Instant, LinkId, NodeId

if TYPE_CHECKING:
    # py-libp2p installs trio-typing, whose stubs hide trio's own `TaskStatus`.
    from trio_typing import TaskStatus


PINGS_MAX = 16
"""Maximum number of libp2p ping streams that keep their connections open.

Further pings are answered too, but only until their connection is closed as idle.
"""

HANDSHAKE_LIGHT_TIMES = 15
"""Number of one-way light delays until the dialled node has its link, as measured in tests/parity.

This covers the handshakes of TCP, Noise, yamux and the stream. When distance is emulated, each dial
is delayed by this many light delays.
"""

CUT_POLL_S = 0.1
"""Interval at which a dial across a cut link is retried, as TCP retransmits its SYN."""


class EmulatedShape(NamedTuple):
    """The delay and the sending rate that a `LinkShaper` gives one link at one instant."""

    delay_s: float = 0.0
    rate_bps: float | None = None


@dataclass(frozen=True, slots=True)
class LinkShaper:
    """The functions that give each link an artificial delay and rate, which may change any time."""

    delay_s: Callable[[NodeId], float]
    """Returns the delay of frames from a node, beyond their light time. Infinity cuts the link."""
    rate_bps: Callable[[NodeId], float | None]
    """Returns the data rate towards a node, or None for no limit."""
    refresh: Callable[[], None]
    """Brings both up to date, so that the two ends of a new link agree from its first frame."""


@dataclass(frozen=True, slots=True)
class TransportLimits:
    """Limits and timeouts for all of a daemon's links together. Times are seconds on
    trio's clock.
    """

    links_max: int = 256
    links_per_node_max: int = 8
    connections_per_node_max: int = 8
    dials_max: int = 64
    """Maximum number of pending dials, queued ones included. Further dials fail at once."""
    dials_at_once_max: int = 16
    """Maximum number of dials that run concurrently. The others wait in a queue."""
    shared_dials: trio.CapacityLimiter | None = None
    """A limit on the concurrent dials of several daemons, in place of `dials_at_once_max`."""
    dial_s: float = 10.0
    """Timeout for establishing a connection."""
    handshake_s: float | None = None
    """Replaces `dial_s` for real connections. An emulated silence still lasts for `dial_s`."""
    negotiate_s: float = 10.0
    """Timeout for each protocol negotiation, and the longest that a connection may stay idle."""
    link: LinkLimits = field(default_factory=LinkLimits)


@dataclass(frozen=True, slots=True)
class LinkInfo:
    """A snapshot of one open link and its traffic counters, for status displays."""

    link: LinkId
    node: NodeId
    dialled: bool
    address: str
    since: Instant
    frames_in: int
    frames_out: int
    bytes_in: int
    bytes_out: int
    first_shape: EmulatedShape = field(default_factory=EmulatedShape)
    """The emulated delay and rate with which the link opened."""


@dataclass(slots=True, eq=False)
class _Link:
    """An open link, with the libp2p stream and connection that carry it."""

    link: LinkId
    node: NodeId
    dialled: bool
    address: str
    since: Instant
    connection: Connection
    raw: INetStream
    stream: LinkStream
    gracefully: bool
    closed: trio.Event
    first_shape: EmulatedShape

    def info(self) -> LinkInfo:
        """Return a snapshot of the link and its traffic."""
        counts = self.stream.counts
        traffic = counts.frames_in, counts.frames_out, counts.bytes_in, counts.bytes_out
        return LinkInfo(
            self.link,
            self.node,
            self.dialled,
            self.address,
            self.since,
            *traffic,
            self.first_shape,
        )


class Libp2pLinks:
    """A `LinkPort` that carries a node's links over one libp2p host.

    `open`, `close` and `send` never block. While `run` is active, each link posts one `LinkUp`,
    then its frames in order, and finally one `LinkDown`.

    Args:
        identity: The node's key.
        listen: The multiaddrs to listen on.
        post: Receives the events of all links.
        room: Awaited before each frame is posted. The link is not read meanwhile, which applies
            backpressure to the sender.
        is_full: Returns whether `room` would wait. While it would not, frames are posted by the
            task that reads the socket.
        requests: The server for requests from clients that are not nodes.
        emulate: Returns the emulated one-way delay from a node, in seconds. Infinity blocks all
            traffic with that node, including dials.
        shaper: Cuts, delays and limits single links.
        limits: Replaces the default limits and timeouts.
        transport: Replaces TCP, for use in a simulator.
        now: The clock for `LinkInfo.since`.
    """

    def __init__(
        self,
        identity: Identity,
        listen: tuple[str, ...],
        post: Callable[[Event], None],
        *,
        room: Callable[[], Awaitable[None]] | None = None,
        is_full: Callable[[], bool] | None = None,
        requests: ClientRequests | None = None,
        emulate: Callable[[NodeId], float] | None = None,
        shaper: LinkShaper | None = None,
        limits: TransportLimits | None = None,
        transport: ITransport | None = None,
        now: Callable[[], Instant] = time.time_ns,
    ) -> None:
        self.identity = identity
        self.limits = limits or TransportLimits()
        self._listen = listen
        self._post_event = post
        self._emulate = emulate
        self._shaper = shaper
        self._now = now
        self._room = room
        self._is_full = is_full
        self._requests = requests
        self._stopping = False
        # Leave room for connections that have no link because they are opening or closing.
        self._connections_max = 2 * self.limits.links_max
        self._transport = transport or BoundedTcp(self._connections_max)
        self._host: IHost | None = None
        self._nursery: trio.Nursery | None = None
        self._links: dict[LinkId, _Link] = {}
        self.on_link_ended: Callable[[LinkInfo], None] = lambda info: None
        """A callback that gets the final counts of each link, after its last frame was sent."""
        self._uses = ConnectionUses()
        self._dials = 0
        self._pings = 0
        self._dial_limiter = self.limits.shared_dials or trio.CapacityLimiter(
            self.limits.dials_at_once_max
        )
        self._last_link = 0

    # --- LinkPort ---------------------------------------------------------------------------------

    def open(self, node: NodeId, addresses: tuple[str, ...]) -> None:
        """Start dialling a node's addresses in order. `LinkUp` or `LinkFailed` is posted later."""
        if not self._stopping:
            self._running_nursery().start_soon(self._open, node, addresses)

    def send(self, link: LinkId, frame: bytes, priority: Priority = Priority.CONTROL) -> None:
        """Queue a frame on a link, or drop it silently if the link is already down."""
        entry = self._links.get(link)
        if entry is not None:
            entry.stream.send(frame, priority)

    def close(self, link: LinkId, code: str) -> None:
        """Close a link and post `LinkDown` with `code`. Queued frames may still be sent."""
        entry = self._links.get(link)
        if entry is not None and entry.stream.code is None:
            entry.gracefully = True
            entry.stream.close(code, gracefully=True)

    def drop_silently(self, link: LinkId, code: str) -> None:
        """Abort a link without sending its queued frames or a goodbye, to inject a fault."""
        entry = self._links.get(link)
        if entry is not None:
            entry.stream.close(code)

    def peers(self) -> tuple[LinkInfo, ...]:
        """Return a snapshot of every open link, oldest first."""
        return tuple(entry.info() for entry in self._links.values())

    def shape(self, node: NodeId) -> EmulatedShape:
        """Return the current emulated delay and rate of the links to a node."""
        if self._shaper is None:
            return EmulatedShape()
        return EmulatedShape(self._shaper.delay_s(node), self._shaper.rate_bps(node))

    def _delay_s(self, node: NodeId) -> float:
        light_s = self._emulate(node) if self._emulate else 0.0
        return light_s + (self._shaper.delay_s(node) if self._shaper else 0.0)

    # --- Host -------------------------------------------------------------------------------------

    async def run(
        self, *, task_status: TaskStatus[tuple[str, ...]] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Run the libp2p host until cancelled, then close all sockets without posting more events.

        Args:
            task_status: Receives the listening addresses, each with /p2p/ID, once they are bound.

        Raises:
            MeshError: "cannot-listen" if an address cannot be bound.
        """
        stop = trio.CancelScope()
        done = trio.Event()
        life = trio.CancelScope(shield=True)
        refusals: list[MeshError] = []

        async def shielded() -> None:
            # Cancelling py-libp2p leaks sockets and tasks, so shield the host and close it instead.
            try:
                with life:
                    await self._run_host(stop, task_status, refusals)
            finally:
                done.set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(shielded)
            try:
                await done.wait()
            finally:
                self._stopping = True
                stop.cancel()
                life.deadline = trio.current_time() + CLOSING_S
        for refusal in refusals:
            raise refusal

    async def _run_host(
        self,
        stop: trio.CancelScope,
        task_status: TaskStatus[tuple[str, ...]],
        refusals: list[MeshError],
    ) -> None:
        """Run the host until `stop` is cancelled. If binding fails, add the error to `refusals`."""
        limits = self.limits
        host = build_host(
            self.identity,
            self._transport,
            connections_max=self._connections_max,
            negotiate_s=limits.negotiate_s,
        )
        host.set_stream_handler(TProtocol(PROTOCOL), self._accept)
        host.set_stream_handler(ping.ID, self._answer_pings)
        for protocol in self._requests.protocols if self._requests is not None else ():
            host.set_stream_handler(TProtocol(protocol), partial(self._answer, protocol))
        host.get_network().register_notifee(ConnectionLimiter(limits.connections_per_node_max))
        async with host.run([Multiaddr(address) for address in dict.fromkeys(self._listen)]):
            try:
                with stop:
                    await disable_auto_connect(host)
                    addresses = bound_addresses(host, self._listen)
                    if len(addresses) < len(self._listen):
                        refusals.append(self._refusal())
                        return
                    async with trio.open_nursery() as nursery:
                        self._host = host
                        self._nursery = nursery
                        nursery.start_soon(self._drop_idle, host)
                        task_status.started(addresses)
                        await trio.sleep_forever()
            finally:
                self._stopping = True
                self._nursery = None
                self._links.clear()
                await self._hang_up_all(host)
                await host.close()

    async def listen_on(self, addresses: tuple[str, ...]) -> None:
        """Replace the set of listening addresses, leaving existing links open.

        Raises:
            MeshError: "cannot-listen" if an address cannot be bound.
        """
        assert self._host is not None
        network: Any = self._host.get_network()
        missing = dict.fromkeys(addresses)
        self._listen = addresses
        for key, listener in list(network.listeners.items()):
            bound = next(map(str, listener.get_addrs()), "")
            if bound in missing:
                del missing[bound]
            else:
                await network.listeners.pop(key).close()
        for address in missing:
            await network.listen(Multiaddr(address))
            if not bound_addresses(self._host, [address]):
                raise self._refusal()

    def _refusal(self) -> MeshError:
        reasons: list[str] = getattr(self._transport, "failures", [])
        message = "; ".join(reasons) or f"cannot listen on {self._listen}"
        reasons.clear()
        return MeshError("cannot-listen", message)

    async def _hang_up_all(self, host: IHost) -> None:
        within_s = self.limits.link.close_seconds_max
        async with trio.open_nursery() as nursery:
            for connection in connections(host):
                nursery.start_soon(partial(hang_up, connection, within_s=within_s))

    async def _drop_idle(self, host: IHost) -> None:
        """Close idle connections periodically.

        With the default limits, a new connection has 5 to 10 s to open a link or send a request.
        """
        while True:
            await trio.sleep(self.limits.negotiate_s / 2)
            for connection in self._uses.unused(connections(host)):
                self._running_nursery().start_soon(self._drop, connection)

    def _running_nursery(self) -> trio.Nursery:
        assert self._nursery is not None, "the links are not running"
        return self._nursery

    def _post(self, event: Event) -> None:
        if not self._stopping:
            self._post_event(event)

    # --- One link ---------------------------------------------------------------------------------

    async def _open(self, node: NodeId, addresses: tuple[str, ...]) -> None:
        if self._dials >= self.limits.dials_max:
            self._post(LinkFailed(node, "too-many-dials", f"{self._dials} dials are under way"))
            return
        self._dials += 1
        others: dict[NodeId, str] = {}
        try:
            entry = await self._dial(node, addresses, others)
        except MeshError as error:
            others.pop(self.identity.node_id, None)  # A peer's loopback address may lead here.
            answered_by = next(iter(others.items()), None)
            self._post(LinkFailed(node, error.code, error.message, answered_by or UNSET))
            return
        finally:
            self._dials -= 1
        await self._run_link(entry)

    async def _dial(
        self, node: NodeId, addresses: tuple[str, ...], others: dict[NodeId, str]
    ) -> _Link:
        """Try a node's addresses in order, and return the first link that opens.

        Args:
            others: Receives the address of each other node that answers.

        Raises:
            MeshError: All addresses failed. The error is that of the first, preferred address.
        """
        limits = self.limits
        failures = list[MeshError]()
        full = MeshError("too-many-links", f"the link limit, in total or to {node}, is reached")
        started_at = trio.current_time()
        await self._emulate_handshake(node)
        for address in addresses:
            if not self._has_room(node):
                raise full
            try:
                connection, raw = await self._connect(node, address, others)
            except MeshError as error:
                failures.append(error)
                if error.code == "dial-refused" and self._emulate is not None:
                    # The kernel refuses at once; a distant node would simply not answer.
                    await trio.sleep_until(started_at + limits.dial_s)
                    failures[-1] = MeshError("dial-timeout", "no answer")
                continue
            if not self._has_room(node):
                await self._drop(connection)
                raise full
            return self._add_link(node, connection, raw, dialled=True, address=address)
        raise next(iter(failures), MeshError("bad-address", f"no address of {node} is known"))

    async def _connect(
        self, node: NodeId, address: str, others: dict[NodeId, str]
    ) -> tuple[Connection, INetStream]:
        """Resolve an address, and dial each resulting IP address until one succeeds."""
        assert self._host is not None
        limits = self.limits
        failures = list[MeshError]()
        for resolved in await resolve(address, limits.dial_s / 2):
            try:
                async with self._dial_limiter:
                    return await dial(
                        self._host,
                        node,
                        resolved,
                        PROTOCOL,
                        dial_s=limits.handshake_s or limits.dial_s,
                        negotiate_s=limits.negotiate_s,
                    )
            except MeshError as error:
                if other := answering_node(error):
                    others.setdefault(other, f"{split_address(address)[1]}/p2p/{other}")
                failures.append(MeshError(error.code, error.message.replace(resolved, address)))
        raise failures[0]

    async def _emulate_handshake(self, node: NodeId) -> None:
        """Sleep for as long as the handshakes would take at the emulated distance to a node.

        Raises:
            MeshError: "dial-timeout" if the node is unreachable in the emulation.
        """
        deadline = trio.current_time() + self.limits.dial_s
        while self._shaper is not None and self._shaper.delay_s(node) == math.inf:
            if trio.current_time() >= deadline:
                raise MeshError("dial-timeout", "no answer: an injected fault has cut the link")
            await trio.sleep(CUT_POLL_S)
        wait_s = HANDSHAKE_LIGHT_TIMES * self._emulate(node) if self._emulate is not None else 0.0
        await trio.sleep(min(wait_s, self.limits.dial_s))
        if wait_s == math.inf:
            raise MeshError("dial-timeout", "no answer")

    async def _accept(self, raw: INetStream) -> None:
        """Turn an inbound stream into a link if the limits allow it, and return when it closes."""
        connection: Any = raw.swarm_conn  # type: ignore[attr-defined]
        node = NodeId(str(raw.muxed_conn.peer_id))
        nursery = self._nursery
        if nursery is None or not self._has_room(node):
            await raw.reset()
            if not self._uses.any(connection):
                await self._drop(connection)
            return
        entry = self._add_link(node, connection, raw, dialled=False, address=_remote(raw))
        nursery.start_soon(self._run_link, entry)
        await entry.closed.wait()

    async def _answer(self, protocol: str, raw: INetStream) -> None:
        """Serve the request on a stream that a client has opened."""
        connection: Any = raw.swarm_conn  # type: ignore[attr-defined]
        peer = NodeId(str(raw.muxed_conn.peer_id))
        assert self._requests is not None
        with self._uses.during(connection):
            await self._requests.answer(protocol, peer, Libp2pStream(raw))
        with trio.move_on_after(self.limits.link.close_seconds_max):
            await raw.reset()  # no effect if the client has ended its side, too

    async def _answer_pings(self, raw: INetStream) -> None:
        """Echo libp2p pings until the peer ends the stream or is silent for 10 s."""
        if self._pings >= PINGS_MAX:
            return await ping.handle_ping(raw)
        self._pings += 1
        try:
            with self._uses.during(raw.swarm_conn):  # type: ignore[attr-defined]
                await ping.handle_ping(raw)
        finally:
            self._pings -= 1

    def _has_room(self, node: NodeId) -> bool:
        limits = self.limits
        return (
            len(self._links) < limits.links_max
            and sum(entry.node == node for entry in self._links.values())
            < limits.links_per_node_max
        )

    def _add_link(
        self, node: NodeId, connection: Connection, raw: INetStream, *, dialled: bool, address: str
    ) -> _Link:
        mark_as_link(raw, self.limits.link.window_bytes_max)
        self._last_link += 1
        link = LinkId(self._last_link)
        if self._shaper is not None:
            self._shaper.refresh()
        stream = LinkStream(
            Libp2pStream(raw),
            lambda frame: self._post(FrameReceived(link, frame)),
            self.limits.link,
            partial(self._delay_s, node) if self._emulate or self._shaper else None,
            self._room,
            self._is_full,
            partial(self._shaper.rate_bps, node) if self._shaper else None,
        )
        closed = trio.Event()
        since = self._now()
        shape = self.shape(node)
        entry = _Link(
            link, node, dialled, address, since, connection, raw, stream, False, closed, shape
        )
        self._uses.begin(connection)
        self._links[link] = entry
        return entry

    async def _run_link(self, entry: _Link) -> None:
        try:
            self._post(LinkUp(entry.link, entry.node, entry.dialled, entry.address))
            async with trio.open_nursery() as nursery:
                nursery.start_soon(entry.stream.run)
                await entry.stream.ended.wait()
                self._links.pop(entry.link, None)
                self._post(LinkDown(entry.link, entry.stream.code or ""))
            self.on_link_ended(entry.info())
            await self._close_link(entry)
        finally:
            entry.closed.set()

    async def _close_link(self, entry: _Link) -> None:
        """Close a link's stream, and also its connection if nothing else uses it."""
        within_s = self.limits.link.close_seconds_max
        self._uses.end(entry.connection)
        if not entry.gracefully:
            with trio.move_on_after(within_s):
                await entry.raw.reset()
        if self._uses.any(entry.connection):
            return
        if entry.gracefully:
            # yamux discards unread data when a connection closes, so wait for the peer to close
            # it after reading everything.
            with trio.move_on_after(within_s):
                await entry.connection.event_closed.wait()
        await self._drop(entry.connection)

    async def _drop(self, connection: Connection) -> None:
        await hang_up(connection, within_s=self.limits.link.close_seconds_max)


def _remote(raw: INetStream) -> str:
    name = raw.get_remote_address()
    if name is None:
        return ""
    return multiaddr_of(*name[:2])
