"""A libp2p transport without sockets, which models TCP connections between simulated hosts.

`SimulatedNetwork` holds the listeners and connections of one mesh. Data arrives complete, in order
and no earlier than the light time allows. A lost segment is retransmitted and delays all later data
(head-of-line blocking). During a partition a stream stalls, and after `SILENCE_NS` the connection
breaks.
"""

import logging
from collections import deque
from ipaddress import IPv4Address
from typing import TypeAlias

import trio
from libp2p.abc import IListener, IRawConnection, ITransport
from libp2p.custom_types import THandler
from libp2p.io.abc import ReadWriteCloser
from libp2p.io.exceptions import ConnectionClosedError
from libp2p.network.connection.raw_connection import RawConnection
from libp2p.transport.exceptions import OpenConnectionError
from multiaddr import Multiaddr

from protocols.types import MILLISECOND, Duration, Instant, LinkId
from sim.drivers.clocks import SimMissionClock
from sim.engine.links import SILENCE_NS
from sim.engine.medium import Link, Medium, Transmission

WINDOW_BYTES = 1 << 20
"""Flow-control window: a writer blocks once this many bytes are unread at the other end.

It models a socket's buffers. yamux keeps less than this in flight on one stream.
"""

SEGMENT_BYTES = 65_536
"""Maximum size of a segment, the unit in which data is transmitted and lost."""

RESEND_NS = 200 * MILLISECOND
"""Time added to one round trip before a lost segment is retransmitted: Linux's minimum TCP RTO."""

SocketAddress: TypeAlias = tuple[str, int]
"""An IP address and a port number."""

AddressPair: TypeAlias = tuple[SocketAddress, SocketAddress]

CLOSE_GRACE_S = 1.0
"""Time for which the handler of a closed inbound connection may clean up, as in a daemon."""

PORT = 4001
"""The TCP port on which every simulated host listens."""

_FIRST_HOST = IPv4Address("127.1.0.0")
"""The IP address of host 0; the other hosts follow consecutively.

These are loopback addresses because a daemon that listens only on loopback accepts work from other
nodes.
"""


class SimulatedNetwork:
    """All listeners and connections of a simulated mesh.

    A host is identified by its "end", which is its index in the `Medium`.
    """

    def __init__(self, medium: Medium, mission: SimMissionClock) -> None:
        self.medium = medium
        self.mission = mission
        self.listeners: dict[int, SimulatedListener] = {}
        self.connections_made = 0
        self._connections: dict[LinkId, SimulatedConnection] = {}

    def transport(self, end: int) -> SimulatedTransport:
        """Create the libp2p transport for the host with index `end`."""
        return SimulatedTransport(self, end)

    @staticmethod
    def host_of(end: int) -> str:
        """Return the IP address of the host with index `end`."""
        return str(_FIRST_HOST + end)

    @classmethod
    def address_of(cls, end: int) -> str:
        """Return the multiaddr on which the host with index `end` listens."""
        return f"/ip4/{cls.host_of(end)}/tcp/{PORT}"

    @staticmethod
    def endpoint_of(address: Multiaddr) -> int:
        """Return the index of the host that a multiaddr refers to."""
        return int(IPv4Address(address.value_for_protocol("ip4"))) - int(_FIRST_HOST)

    def disconnect(self, end: int) -> None:
        """Close a crashed host's listener and connections, as its kernel would."""
        self.listeners.pop(end, None)
        for connection in self._of(end):
            connection.sockets[connection.link.side(end)].close_now()

    def reachability_changed(self) -> None:
        """Start a timeout for every connection that crosses a partition. Call this after a cut."""
        for connection in self._living():
            connection.reachability_changed()

    def _of(self, end: int) -> list[SimulatedConnection]:
        return [connection for connection in self._living() if end in connection.link.ends]

    def _living(self) -> list[SimulatedConnection]:
        for link in [
            link for link, connection in self._connections.items() if not connection.living
        ]:
            del self._connections[link]
        return list(self._connections.values())

    def connect(self, a: int, b: int) -> SimulatedConnection | None:
        """Create a connection from host `a` to host `b`, or return None if they have no channel."""
        channel = self.medium.channel_between(a, b, self.mission.now())
        if channel is None:
            return None
        self.connections_made += 1
        link = Link(LinkId(self.connections_made), (a, b), channel)
        names = (self.host_of(a), PORT), (self.host_of(b), PORT)
        connection = SimulatedConnection(self.medium, self.mission, link, names)
        self._living()  # drops closed connections
        self._connections[link.id] = connection
        return connection


class SimulatedTransport(ITransport):
    """The libp2p transport through which one simulated host dials and listens."""

    def __init__(self, network: SimulatedNetwork, end: int) -> None:
        self.network = network
        self.end = end

    async def dial(self, maddr: Multiaddr) -> IRawConnection:
        """Connect to an address, which takes one round trip.

        If the peer is unreachable or not listening, this blocks forever, as it would for an absent
        satellite. The caller must apply its own timeout.
        """
        network = self.network
        mission = self.network.mission
        other = network.endpoint_of(maddr)
        channel = network.medium.channel_between(self.end, other, mission.now())
        if channel is not None:
            arrived = mission.now() + channel.light_time(mission.now())
            await trio.sleep(mission.real_seconds_until(arrived))
            if other in network.listeners:
                answered = arrived + channel.light_time(arrived)
                await trio.sleep(mission.real_seconds_until(answered))
                connection = network.connect(self.end, other)
                listener = network.listeners.get(other)
                if connection is not None and listener is not None:
                    mission.call_at(
                        answered + connection.light_ns, listener.accept, connection.sockets[1]
                    )
                    return RawConnection(connection.sockets[0], True)
        await trio.sleep_forever()
        raise AssertionError("unreachable")

    def create_listener(self, handler_function: THandler) -> IListener:
        return SimulatedListener(self, handler_function)

    def can_dial(self, maddr: Multiaddr) -> bool:
        return [protocol.name for protocol in maddr.protocols()][:2] == ["ip4", "tcp"]

    can_listen = can_dial

    def protocols(self) -> list[str]:
        return ["tcp"]


class SimulatedListener(IListener):
    """A libp2p listener that passes simulated inbound connections to the host's handler."""

    def __init__(self, transport: SimulatedTransport, handler: THandler) -> None:
        self.background_nursery: trio.Nursery | None = None  # set by Swarm before it calls listen
        self._transport = transport
        self._handler = handler
        self._addresses: tuple[Multiaddr, ...] = ()

    async def listen(self, maddr: Multiaddr) -> None:
        """Listen on the host's fixed simulated address, ignoring `maddr`."""
        network = self._transport.network
        end = self._transport.end
        if end in network.listeners:
            raise OpenConnectionError(f"{network.address_of(end)} is in use")
        network.listeners[end] = self
        self._addresses = (Multiaddr(network.address_of(end)),)

    async def close(self) -> None:
        network = self._transport.network
        end = self._transport.end
        if network.listeners.get(end) is self:
            del network.listeners[end]

    def get_addrs(self) -> tuple[Multiaddr, ...]:
        return self._addresses

    def accept(self, socket: SimulatedSocket) -> None:
        """Start the handler for an inbound connection whose TCP handshake has just completed.

        The connection is closed instead if the host has stopped listening.
        """
        network = self._transport.network
        nursery = self.background_nursery
        if network.listeners.get(self._transport.end) is not self or nursery is None:
            socket.close_now()
            return
        nursery.start_soon(self._serve, socket)

    async def _serve(self, socket: SimulatedSocket) -> None:
        try:
            with socket.scope:
                await self._handler(socket)
        except Exception as error:  # noqa: BLE001 - a failed handshake affects only its connection
            logging.getLogger(__name__).debug("an inbound connection failed: %r", error)
        finally:
            socket.close_now()


class SimulatedConnection:
    """A simulated TCP connection, which consists of two sockets joined by a link of the medium."""

    def __init__(
        self, medium: Medium, mission: SimMissionClock, link: Link, names: AddressPair
    ) -> None:
        self.medium = medium
        self.mission = mission
        self.link = link
        self.sockets = (SimulatedSocket(self, 0, names[1]), SimulatedSocket(self, 1, names[0]))
        if link.channel.finish is not None:
            mission.call_at(link.channel.finish + SILENCE_NS, self.abort)

    @property
    def living(self) -> bool:
        """Whether at least one of the two sockets is still open."""
        return any(socket.open for socket in self.sockets)

    @property
    def joined(self) -> bool:
        """Whether no partition separates the two hosts."""
        return self.medium.is_connected(*self.link.ends)

    @property
    def light_ns(self) -> Duration:
        return self.link.channel.light_time(self.mission.now())

    @property
    def passes(self) -> bool:
        """Whether data can get through now: there is no partition and the contact has not ended."""
        return self.joined and self.link.channel.open_at(self.mission.now())

    def abort(self) -> None:
        """Break the connection at both ends, as after a timeout."""
        for socket in self.sockets:
            socket.abort()

    def reachability_changed(self) -> None:
        """If the hosts are partitioned, break the connection unless that ends within
        `SILENCE_NS`.
        """
        if not self.joined:
            self.mission.call_at(self.mission.now() + SILENCE_NS, self._silent)

    def _silent(self) -> None:
        if not self.joined:
            self.abort()


class SimulatedSocket(ReadWriteCloser):
    """One end of a simulated TCP connection."""

    def __init__(self, connection: SimulatedConnection, side: int, remote: SocketAddress) -> None:
        self.connection = connection
        self.side = side
        self.scope = trio.CancelScope()
        """The cancel scope in which the handler of an inbound connection runs."""
        self._remote = remote
        self._unread = bytearray()
        self._ended = False
        """Whether the peer's end-of-stream marker has arrived, after all of its data."""
        self._broken = False
        self._closed = False
        self._last_arrival: Instant = 0
        self._in_flight = 0
        """The number of bytes written to this socket that the peer has not yet acknowledged as
        read.
        """
        self._read = 0
        """The number of bytes read from this socket but not yet acknowledged to the peer."""
        self._stalled: deque[bytes] = deque()
        """Segments that wait for retransmission, in order; an empty one marks the end of the
        stream.
        """
        self._readable = trio.Event()
        self._writable = trio.Event()

    @property
    def peer(self) -> SimulatedSocket:
        return self.connection.sockets[1 - self.side]

    @property
    def open(self) -> bool:
        return not (self._closed or self._broken)

    def get_remote_address(self) -> SocketAddress:
        return self._remote

    # --- ReadWriteCloser ------------------------------------------------------------------------

    async def write(self, data: bytes) -> None:
        """Send data, blocking while the flow-control window is full.

        Data written after this socket was closed is dropped silently, as with libp2p's sockets.

        Raises:
            ConnectionClosedError: If the peer has closed the connection or it has broken.
        """
        for start in range(0, len(data), SEGMENT_BYTES):
            segment = data[start : start + SEGMENT_BYTES]
            while self.open and not self._ended and self._in_flight >= WINDOW_BYTES:
                self._writable = trio.Event()
                await self._writable.wait()
            if self._closed:
                return
            if self._broken or self._ended:
                raise ConnectionClosedError("the connection is broken", transport="sim")
            self._in_flight += len(segment)
            self._push(segment)
        await trio.lowlevel.checkpoint()

    async def read(self, n: int | None = None) -> bytes:
        """Wait for data and return up to `n` bytes, or b"" at the end of the stream.

        Raises:
            ConnectionClosedError: If the connection has broken and no buffered data is left.
        """
        while n != 0 and not self._unread:
            if self._ended or self._closed:
                return b""
            if self._broken:
                raise ConnectionClosedError("the connection is broken", transport="sim")
            self._readable = trio.Event()
            await self._readable.wait()
        count = len(self._unread) if n is None else n
        data = bytes(self._unread[:count])
        del self._unread[:count]
        self._read += len(data)
        if self._read and not self._unread:
            connection = self.connection
            connection.mission.call_at(
                connection.mission.now() + connection.light_ns + self._added_delay_ns,
                self.peer.on_acknowledged,
                self._read,
            )
            self._read = 0
        return data

    async def close(self) -> None:
        self.close_now()
        await trio.lowlevel.checkpoint()

    # --- events -----------------------------------------------------------------------------------

    def close_now(self) -> None:
        """Close the socket without blocking. The peer still gets the data written so far.

        A kernel does the same for the sockets of a killed process.
        """
        if self._closed:
            return
        if self.open:
            self._push(b"")
        self._closed = True
        self.scope.deadline = min(self.scope.deadline, trio.current_time() + CLOSE_GRACE_S)
        self._unread.clear()
        self._wake()

    def abort(self) -> None:
        self._broken = True
        self._stalled.clear()
        self._wake()

    def on_data(self, data: bytes) -> None:
        """Buffer a segment that has arrived from the peer; an empty one ends the stream."""
        if not self.open:
            return
        self._ended = self._ended or not data
        self._unread += data
        self._readable.set()
        if not data:
            self._writable.set()

    def on_acknowledged(self, count: int) -> None:
        """Reopen the flow-control window by `count` bytes that the peer has read."""
        self._in_flight -= count
        self._writable.set()

    def _wake(self) -> None:
        self._readable.set()
        self._writable.set()

    # --- sending ----------------------------------------------------------------------------------

    def _push(self, data: bytes) -> None:
        if self._stalled or not self._transmit(data):
            self._stall(data)

    def _transmit(self, data: bytes) -> bool:
        """Try to transmit a segment. Return False if it was refused or lost and must be retried."""
        connection = self.connection
        now = connection.mission.now()
        if not data:
            if connection.passes:
                self._deliver(data, now + connection.light_ns)
            return connection.passes
        transmission = connection.medium.transmit(connection.link, self.side, len(data), now)
        if isinstance(transmission, Transmission):
            self._deliver(data, transmission.arrive)
            return True
        return False

    def _deliver(self, data: bytes, arrive: Instant) -> None:
        """Schedule a segment's arrival, which stays in order even if an added delay has ended."""
        self._last_arrival = max(self._last_arrival, arrive + self._added_delay_ns)
        self.connection.mission.call_at(self._last_arrival, self.peer.on_data, data)

    @property
    def _added_delay_ns(self) -> Duration:
        impairment = self.connection.medium.impairment_on(self.connection.link, self.side)
        return impairment.delay_ns if impairment else 0

    def _stall(self, data: bytes) -> None:
        self._stalled.append(data)
        if len(self._stalled) == 1:
            self._schedule_retry()

    def _schedule_retry(self) -> None:
        connection = self.connection
        at = connection.mission.now() + 2 * connection.light_ns + RESEND_NS
        connection.mission.call_at(at, self._retry)

    def _retry(self) -> None:
        while self._stalled and self._transmit(self._stalled[0]):
            self._stalled.popleft()
        if self._stalled:
            self._schedule_retry()
