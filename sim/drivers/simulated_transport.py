"""A libp2p transport without sockets: byte streams between simulated hosts, as TCP carries them.

`SimulatedNetwork` has the listeners and connections of one mesh. A stream arrives in order, whole,
and no faster than light. What the medium loses is sent again and delays all behind it; at a cut the
stream stalls, and breaks once its silence is noticed.
"""

from __future__ import annotations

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

from protocols.types import MILLISECOND, Duration, LinkId
from sim.drivers.clocks import SimMissionClock
from sim.engine.links import SILENCE_NS
from sim.engine.medium import Link, Medium, Transmission

WINDOW_BYTES = 1 << 20
"""Bytes written and not yet read at the other end, beyond which a writer waits: the buffers of a
socket. yamux has less than this under way on a stream."""

SEGMENT_BYTES = 65_536

RESEND_NS = 200 * MILLISECOND
"""Lost data is sent again so long after a round trip: TCP's shortest time-out on Linux."""

SocketAddress: TypeAlias = tuple[str, int]
"""Host and port."""

AddressPair: TypeAlias = tuple[SocketAddress, SocketAddress]

CLOSE_GRACE_S = 1.0
"""An accepted connection's handler may tidy up for so long after a close, as in meshd/adapters."""

PORT = 4001

_FIRST_HOST = IPv4Address("127.1.0.0")
"""Loopback addresses, one an end: daemons that listen on loopback alone take work from others."""


class SimulatedNetwork:
    """All listeners and connections, by ends: indices, as in `Medium`."""

    def __init__(self, medium: Medium, mission: SimMissionClock) -> None:
        self.medium = medium
        self.mission = mission
        self.listeners: dict[int, SimulatedListener] = {}
        self.connections_made = 0
        self._connections: dict[LinkId, SimulatedConnection] = {}

    def transport(self, end: int) -> SimulatedTransport:
        """The transport of the libp2p host at an end."""
        return SimulatedTransport(self, end)

    @staticmethod
    def host_of(end: int) -> str:
        return str(_FIRST_HOST + end)

    @classmethod
    def address_of(cls, end: int) -> str:
        """The multiaddr an end listens on."""
        return f"/ip4/{cls.host_of(end)}/tcp/{PORT}"

    @staticmethod
    def endpoint_of(address: Multiaddr) -> int:
        return int(IPv4Address(address.value_for_protocol("ip4"))) - int(_FIRST_HOST)

    def disconnect(self, end: int) -> None:
        """A host has died: its kernel, or silence, ends its connections."""
        self.listeners.pop(end, None)
        for connection in self._of(end):
            connection.sockets[connection.link.side(end)].close_now()

    def reachability_changed(self) -> None:
        """The medium was cut somewhere: connections across break when their silence is noticed."""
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
        """A connection from a to b over the channel that they have now; None without one."""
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
    """The transport of one simulated host."""

    def __init__(self, network: SimulatedNetwork, end: int) -> None:
        self.network = network
        self.end = end

    async def dial(self, maddr: Multiaddr) -> IRawConnection:
        """Takes two light times. Without an answer it waits for ever, as for a satellite that is
        not there: the caller has its own time-out."""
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
    """Hands what was dialled to the host's handler."""

    def __init__(self, transport: SimulatedTransport, handler: THandler) -> None:
        self.background_nursery: trio.Nursery | None = None  # set by Swarm before it calls listen
        self._transport = transport
        self._handler = handler
        self._addresses: tuple[Multiaddr, ...] = ()

    async def listen(self, maddr: Multiaddr) -> None:
        """Listen on this host's one address, whatever was asked for, as on port 0."""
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
        """The last message of the handshake has arrived."""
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
        except Exception as error:  # noqa: BLE001 - as with sockets, a bad handshake is its own end
            logging.getLogger(__name__).debug("an inbound connection failed: %r", error)
        finally:
            socket.close_now()


class SimulatedConnection:
    """One connection: what the medium carries between two sockets."""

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
        return any(socket.open for socket in self.sockets)

    @property
    def joined(self) -> bool:
        return self.medium.is_connected(*self.link.ends)

    @property
    def light_ns(self) -> Duration:
        return self.link.channel.light_time(self.mission.now())

    @property
    def passes(self) -> bool:
        """Whether data passes now."""
        return self.joined and self.link.channel.open_at(self.mission.now())

    def abort(self) -> None:
        """Both ends close the connection: each has noticed that nothing passes."""
        for socket in self.sockets:
            socket.abort()

    def reachability_changed(self) -> None:
        """The ends may have been cut off from each other: if they still are when the silence is
        noticed, the connection breaks."""
        if not self.joined:
            self.mission.call_at(self.mission.now() + SILENCE_NS, self._silent)

    def _silent(self) -> None:
        if not self.joined:
            self.abort()


class SimulatedSocket(ReadWriteCloser):
    """One end of a connection. `scope` is that of its handler, if it was accepted."""

    def __init__(self, connection: SimulatedConnection, side: int, remote: SocketAddress) -> None:
        self.connection = connection
        self.side = side
        self.scope = trio.CancelScope()
        self._remote = remote
        self._unread = bytearray()
        self._ended = False
        """The other end has closed, behind all that it wrote."""
        self._broken = False
        self._closed = False
        self._under_way = 0
        """Bytes written here and not yet acknowledged as read."""
        self._read = 0
        """Bytes read and not yet acknowledged."""
        self._stalled: deque[bytes] = deque()
        """Segments that the medium has not taken; b"" is the end of the stream."""
        self._news = trio.Event()
        self._room = trio.Event()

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
        """Wait for room, then send. Raises ConnectionClosedError when the other end is closed;
        what is written after our own close is dropped, as by the library's sockets."""
        for start in range(0, len(data), SEGMENT_BYTES):
            segment = data[start : start + SEGMENT_BYTES]
            while self.open and not self._ended and self._under_way >= WINDOW_BYTES:
                self._room = trio.Event()
                await self._room.wait()
            if self._closed:
                return
            if self._broken or self._ended:
                raise ConnectionClosedError("the connection is broken", transport="sim")
            self._under_way += len(segment)
            self._push(segment)
        await trio.lowlevel.checkpoint()

    async def read(self, n: int | None = None) -> bytes:
        """Up to n bytes; b"" once the other end has closed and all is read."""
        while n != 0 and not self._unread:
            if self._ended or self._closed:
                return b""
            if self._broken:
                raise ConnectionClosedError("the connection is broken", transport="sim")
            self._news = trio.Event()
            await self._news.wait()
        count = len(self._unread) if n is None else n
        data = bytes(self._unread[:count])
        del self._unread[:count]
        self._read += len(data)
        if self._read and not self._unread:
            connection = self.connection
            connection.mission.call_at(
                connection.mission.now() + connection.light_ns,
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
        """Close behind what was written, as a kernel also does for a process that was killed."""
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
        """Bytes of the other end, or b"", its end."""
        if not self.open:
            return
        self._ended = self._ended or not data
        self._unread += data
        self._news.set()
        if not data:
            self._room.set()

    def on_acknowledged(self, count: int) -> None:
        self._under_way -= count
        self._room.set()

    def _wake(self) -> None:
        self._news.set()
        self._room.set()

    # --- sending ----------------------------------------------------------------------------------

    def _push(self, data: bytes) -> None:
        if self._stalled or not self._transmit(data):
            self._stall(data)

    def _transmit(self, data: bytes) -> bool:
        """Give a segment to the medium. False when it did not take it, or lost it."""
        connection = self.connection
        now = connection.mission.now()
        transmitter = connection.link.transmitters[self.side]
        if not data:
            if connection.passes:
                heard = max(now + connection.light_ns, transmitter.last_arrival)
                connection.mission.call_at(heard, self.peer.on_data, data)
            return connection.passes
        transmission = connection.medium.transmit(connection.link, self.side, len(data), now)
        if isinstance(transmission, Transmission):
            connection.mission.call_at(transmission.arrive, self.peer.on_data, data)
            return True
        return False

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
