"""Asynchronous (trio) byte streams between daemons, carried in the mesh's packets.

This module connects the sans-I/O `Connection` to the node's packet forwarding and to timers.
"""

import math
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Iterable

import trio
from msgspec.structs import replace

from meshd.core import Note, PayloadArrived, PayloadLost, PayloadOffered
from meshd.core.refusals import refusal
from meshd.daemon.context import DaemonContext
from meshd.host.adapters.timeouts import real_now
from meshd.network.forwarding.batching import SMALL_BYTES
from meshd.network.forwarding.lanes import Lane
from meshd.network.streams.admission import Admission, may_reopen
from meshd.network.streams.connection import Connection
from protocols.bounds import DEAD_LINKS_MAX, TEXT_MAX
from protocols.cipher import ENCRYPTION_REQUIRED
from protocols.errors import MeshError, ProtocolError
from protocols.features import STREAM_PORT
from protocols.forward import PacketIds
from protocols.packet_labels import PacketLabel
from protocols.priority import Priority
from protocols.stream import (
    NO_TICKET,
    SEGMENT_BYTES_MAX,
    SILENCE_MAX_NS,
    STREAM,
    Datagram,
    Reset,
    Retry,
    Segment,
    StreamMessage,
    Target,
)
from protocols.types import SECOND, Duration, Instant, NodeId

STREAMS_MAX = 1_024
"""Maximum number of open streams of each service (TCP, UDP, model serving) on one daemon."""

FROM_ONE_MAX = 256
"""Maximum number of open streams of each service between this daemon and any one other node."""

UDP_SENDERS_MAX = 224
"""Number of UDP streams with one node at which opening another evicts an old one."""

TUNNELS = ("tcp", "udp")
"""The services whose streams are tunnels."""

TICKETS_MAX = 4_096
"""Number of nodes whose tickets a daemon keeps. The one that was issued first is dropped first."""

PACKET_LIFETIME_NS = 30 * SECOND
"""Real time after which the mesh discards an undelivered packet of a stream."""

HTTP_ACK_DELAY_NS = SECOND
"""Delay of acknowledgements on the streams to servers, so that one covers many streamed tokens."""

DATAGRAMS_HELD_MAX = 256
"""Number of packets held for a next hop at which a node drops its own datagrams for that hop."""

NEXT_HOP_S = 0.25
"""Time for which the predicted next hop of datagrams is reused."""

DATAGRAMS_WAITING_MAX = 256
"""Maximum number of unread datagrams per stream. On overflow the oldest is dropped."""

EARLY_DATAGRAMS_MAX = 64
"""Number of its latest datagrams that an opener keeps, to resend them with a new ticket."""

ROUTE_AROUND_S = 5.0
"""Time for which stream packets avoid a node that has missed its heartbeats.

This is long enough for the mesh's own failure detector to notice the failure and take over.
"""

_FORGOTTEN = "the other daemon has restarted or forgotten the stream; its data may have arrived"
"""Message of the error that ends a stream which cannot safely be opened again."""

Acceptor = Callable[["MeshStream", Target], Awaitable[None]]
"""Callback that handles a stream opened by another node, given the service that it asks for."""

Links = tuple[tuple[NodeId, NodeId], ...]
"""A set of links, each given by the nodes at its two ends."""


class MeshStream:
    """A reliable, bidirectional byte stream to another node, which can also carry datagrams.

    After the stream has been reset, its async methods raise the `MeshError` that caused the reset.
    """

    def __init__(
        self, streams: MeshStreams, node: NodeId, connection: Connection, target: Target
    ) -> None:
        self.node = node
        self.target = target
        """The service that the stream's opener asked for."""
        self.used_at = trio.current_time()
        """Time of the latest datagram in either direction, or else of the opening."""
        self.connection = connection
        self.error: MeshError | None = None
        """The error with which the stream was reset, or None if it has not been reset."""
        self._datagrams: deque[bytes] = deque(maxlen=DATAGRAMS_WAITING_MAX)
        self._early_datagrams: deque[bytes] = deque(maxlen=EARLY_DATAGRAMS_MAX)
        self._opened_at = streams.read_clocks()
        self._streams = streams
        self._changed = trio.lowlevel.ParkingLot()
        self._timer = trio.CancelScope()

    def write(self, data: bytes, *, is_bulk: bool = False) -> None:
        """Queue bytes for sending without blocking. Unlike `send_all`, this has no backpressure."""
        self.connection.write(data, is_bulk=is_bulk)
        self.flush()

    async def send_all(self, data: bytes) -> None:
        """Queue bytes, then wait until less than one segment remains unsent (backpressure)."""
        self._check()
        self.write(data)
        await self._wait(lambda: self.connection.unsent_bytes < SEGMENT_BYTES_MAX)

    def send_eof(self) -> None:
        """Close the sending direction after the data already written. Receiving remains
        possible.
        """
        self.connection.finish()
        self.flush()

    def send_datagram(self, data: bytes, *, always: bool = False) -> None:
        """Send an unreliable, unordered datagram alongside the byte stream.

        The datagram is dropped if too many packets wait for its next hop, unless `always` is true.
        """
        if self.error is None and (always or self._streams.has_room(self.node)):
            self.used_at = trio.current_time()
            connection = self.connection
            if connection.target is not None:
                self._early_datagrams.append(data)
            datagram = Datagram(connection.stream, data, connection.target, connection.ticket)
            self._streams.send(self.node, datagram)

    def on_retry(self, retry: Retry) -> None:
        """Open the stream again with a new ticket, or reset it if it may have been accepted."""
        if self.connection.ticket != NO_TICKET and not may_reopen(self._age_ns(), retry.memory_ns):
            return self.reset(MeshError("stream-closed", _FORGOTTEN), notify_peer=False)
        self.connection.reopen(retry.ticket, real_now())
        self.flush()
        for _ in range(len(self._early_datagrams)):
            self.send_datagram(self._early_datagrams.popleft(), always=True)

    def _age_ns(self) -> Duration:
        clocks = zip(self._streams.read_clocks(), self._opened_at, strict=True)
        return max(now - then for now, then in clocks)

    async def receive_some(self) -> bytes:
        """Wait for data and return it, or return b"" at the end of the stream.

        Data that arrived before a reset is returned before the reset's error is raised.
        """
        while not (data := self.connection.read()) and not self.connection.is_at_eof:
            self._check()
            await self._changed.park()
        self.flush()
        return data

    async def receive_datagram(self) -> bytes:
        await self._wait(lambda: bool(self._datagrams))
        return self._datagrams.popleft()

    def on_datagram(self, data: bytes) -> None:
        self.connection.on_heard(real_now())
        self.used_at = trio.current_time()
        self._datagrams.append(data)
        self._changed.unpark_all()

    async def wait_acknowledged(self) -> None:
        """Wait until the peer has acknowledged everything that has been written."""
        await self._wait(lambda: not (self.connection.unsent_bytes or self.connection.flight_bytes))

    async def wait_closed(self) -> None:
        await self._wait(lambda: self.connection.is_closed)

    def reset(self, error: MeshError, *, notify_peer: bool = True) -> None:
        """Abort the stream with an error. Do nothing if the stream has already ended.

        Args:
            error: The error that pending and future calls raise.
            notify_peer: Whether to send the error to the peer in a `Reset` message.
        """
        if self.error is None and not self.connection.is_closed:
            self.error = error
            if notify_peer:
                self._streams.send(self.node, self.final_reset())
            self.flush()

    def final_reset(self) -> Reset:
        """Return the `Reset` message that tells the peer why this stream has ended."""
        error = self.error or MeshError("stream-closed", "the stream has ended")
        return Reset(self.connection.stream, error.code, error.message[:TEXT_MAX])

    def flush(self) -> None:
        """Send the segments that are due, rearm the timer, and wake all waiting tasks.

        Large segments are sent at bulk priority while more data is waiting to be sent, so that a
        big transfer does not delay interactive traffic. So are those that were written as bulk.
        """
        connection = self.connection
        for segment in connection.poll(real_now()) if self.error is None else ():
            can_yield = connection.unsent_bytes > 0 or segment.offset < connection.bulk_until
            is_bulk = can_yield and len(segment.data) > SMALL_BYTES
            self._streams.send(self.node, segment, is_bulk=is_bulk)
        if connection.target is None:
            self._early_datagrams.clear()
        if self.error is not None or connection.is_closed:
            self._timer.cancel()
        else:
            self._timer.deadline = connection.next_deadline() / SECOND
        self._changed.unpark_all()

    async def run_timers(self) -> None:
        """Run the retransmission, delayed-ack, keepalive and idle timers until the stream ends."""
        while self.error is None and not self.connection.is_closed:
            with trio.CancelScope(deadline=self.connection.next_deadline() / SECOND) as self._timer:
                await trio.sleep(math.inf)
            if self.connection.is_silent(real_now()):
                message = f"no packet from the peer for {SILENCE_MAX_NS // SECOND} s"
                self.reset(MeshError("time-out", message))
            self.flush()

    async def _wait(self, holds: Callable[[], bool]) -> None:
        while not holds():
            self._check()
            await self._changed.park()

    def _check(self) -> None:
        if self.error is not None:
            raise MeshError(self.error.code, self.error.message)


class MeshStreams:
    """Manages all streams of one daemon: opens and accepts them, and demultiplexes their packets.

    Each stream that another node opens is passed to the `accept` callback in a new task, at most
    once. `started_s` is the time on trio's clock at which the daemon started.
    """

    def __init__(
        self, context: DaemonContext, nursery: trio.Nursery, accept: Acceptor, started_s: float
    ) -> None:
        self._context = context
        self._nursery = nursery
        self._accept = accept
        self._ids = PacketIds(context.me, PacketLabel.STREAMS)
        self._streams: dict[NodeId, dict[int, MeshStream]] = {}
        self._stopping: MeshError | None = None
        """The error with which tunnels are refused once the daemon is stopping."""
        self._admission = Admission(context.laboratory.random_id(), round(started_s * SECOND))
        self._tickets: dict[NodeId, tuple[int, Instant | None]] = {}
        """The latest ticket from each node, with the issue time of the node's presence by then."""
        self._avoided: dict[NodeId, tuple[float, Links]] = {}
        self._next_hops: dict[NodeId, NodeId | None] = {}
        self._next_hops_until = -math.inf

    def open(self, node: NodeId, target: Target) -> MeshStream:
        """Open a stream to a service on another node. Data can be written at once.

        It leaves in the first packet if this daemon has a ticket from the node, and otherwise one
        round trip later.

        Raises:
            MeshError: "streams-full" if too many streams are open, or "node-too-old" if the node
                does not support streams.
        """
        self.check_node(node)
        if (error := self._make_room(node, target, UDP_SENDERS_MAX)) is not None:
            raise error
        number = self._context.laboratory.random_id()
        return self._add(node, Connection(number, target, real_now(), self._ticket(node)), target)

    def _ticket(self, node: NodeId) -> int:
        """Return the ticket with which to open a stream to a node, or `NO_TICKET`.

        A ticket from before a restart would fail the stream if the node is still down. So none is
        used if the node is suspected, or has published a new presence since.
        """
        if node == self._context.me:
            return self._admission.ticket
        ticket, issued_at = self._tickets.get(node, (NO_TICKET, None))
        is_alive = self._context.node.membership.verdict(node) is None
        return ticket if is_alive and issued_at == self._presence_time(node) else NO_TICKET

    def _presence_time(self, node: NodeId) -> Instant | None:
        member = self._context.node.cluster.directory.members.get(node)
        return None if member is None else member.issued_at

    def read_clocks(self) -> tuple[Instant, Instant]:
        """Return trio's clock, which stops during a suspension, and the daemon's, which slews."""
        return real_now(), self._context.clock.real()

    def close_tunnels(self) -> None:
        """Reset every tunnel and refuse new ones, because this daemon is stopping."""
        self._stopping = self._stopped(self._context.me)
        for node in self._streams:
            for stream in self._open_streams(TUNNELS, node):
                stream.reset(self._stopping)

    async def watch_departures(self) -> None:
        """Reset the tunnels to each node that leaves the mesh, until cancelled.

        The node resets them itself, but those packets may be lost.
        Tunnels to a node that is declared dead stay open, since it may only be cut off.
        """
        with self._context.driver.subscribe(
            lambda each: isinstance(each, Note) and each.code == "node-left"
        ) as departures:
            while True:
                await departures.next()
                for node in self._streams:
                    if self._context.node.membership.verdict(node) == "left":
                        for stream in self._open_streams(TUNNELS, node):
                            stream.reset(self._stopped(node), notify_peer=False)

    def _stopped(self, node: NodeId) -> MeshError:
        name = self._context.names.name_of(node)
        return MeshError("node-stopped", f"the daemon of {name} was stopped")

    def check_node(self, node: NodeId) -> None:
        """Raise `MeshError` "node-too-old" if a node is known not to support streams."""
        directory = self._context.node.cluster.directory
        if not directory.takes_streams(node):
            message = f"{directory.name_of(node)} runs a release without streams; upgrade it"
            raise MeshError("node-too-old", message)

    def has_room(self, node: NodeId) -> bool:
        """Return whether few enough packets are bound for the next hop of a datagram to a node.

        Only interactive packets count. A datagram whose link is not up would join the packets that
        wait for a contact or a route, so those count instead.
        """
        context = self._context
        custody = context.node.forwarder.tables().custody
        if len(custody.packets) < DATAGRAMS_HELD_MAX or node == context.me:
            return True
        hop = self._next_hop(node)
        if hop is None or context.node.neighbours.ready_link(hop) is None:
            lanes = (lane for link in custody.links.values() for lane in link.lanes)
            return len(custody.packets) - sum(map(_held_count, lanes)) < DATAGRAMS_HELD_MAX
        link = custody.links.get(hop)
        return link is None or _held_count(link.lanes[Priority.INTERACTIVE]) < DATAGRAMS_HELD_MAX

    def _next_hop(self, node: NodeId) -> NodeId | None:
        """Predict the next hop to a node. The answer is reused, since it needs a search."""
        if trio.current_time() >= self._next_hops_until:
            self._next_hops = {}
            self._next_hops_until = trio.current_time() + NEXT_HOP_S
        if node not in self._next_hops:
            context = self._context
            route = context.node.router.predict(context.me, node, context.clock.now())
            self._next_hops[node] = route.hops[0].node if route and route.hops else None
        return self._next_hops[node]

    def send(self, node: NodeId, message: StreamMessage, *, is_bulk: bool = False) -> None:
        """Send one stream message to a node as a packet, at bulk or interactive priority."""
        context = self._context
        offer = PayloadOffered(
            packet=self._ids.next(context.clock.now()),
            destination=node,
            port=STREAM_PORT,
            payload=STREAM.encode(message),
            lifetime_ns=context.node.cluster.pace.stretch(PACKET_LIFETIME_NS),
            priority=Priority.BULK if is_bulk else Priority.INTERACTIVE,
            avoid=self._links_to_avoid(node),
        )
        context.driver.post(offer)

    def route_around(self, nodes: Iterable[NodeId]) -> None:
        """Route stream packets around unresponsive nodes before the mesh has detected their
        failure.

        The nodes are avoided for `ROUTE_AROUND_S`. If any of them is new, all streams retransmit
        their unacknowledged segments, because that node may have been relaying them.
        """
        now = trio.current_time()
        self._avoided = {node: entry for node, entry in self._avoided.items() if entry[0] > now}
        known = (node for node in nodes if node in self._context.node.cluster.directory.members)
        new = [node for node in known if node not in self._avoided and node != self._context.me]
        self._avoided |= {node: (now + ROUTE_AROUND_S, self._links_of(node)) for node in new}
        for streams in self._streams.values() if new else ():
            for stream in streams.values():
                stream.connection.retransmit_all()
                stream.flush()

    def _links_of(self, node: NodeId) -> Links:
        """Return the current links of a node: its standing links and its active planned
        contacts.
        """
        peers = self._context.node.router.peers_of(node, self._context.clock.now())
        return tuple((peer, node) for peer in peers)

    def _links_to_avoid(self, destination: NodeId) -> Links:
        """Return the links of all avoided nodes, except those of the destination itself."""
        if not self._avoided:
            return ()
        now = trio.current_time()
        others = (entry for node, entry in self._avoided.items() if node != destination)
        return tuple(link for end, links in others if end > now for link in links)[:DEAD_LINKS_MAX]

    # --- incoming packets -------------------------------------------------------------------------

    def on_payload(self, payload: PayloadArrived | PayloadLost) -> None:
        """Deliver an incoming packet to its stream, or handle the loss of an outgoing packet."""
        if isinstance(payload, PayloadLost):
            return self._on_lost(payload)
        node = payload.source
        try:
            message = STREAM.decode(payload.payload)
        except ProtocolError as error:
            return self._context.driver.report(refusal(node, error))
        if node == self._context.me:  # Loopback: the two ends need different stream ids.
            message = replace(message, stream=message.stream ^ 1)
        stream = self._streams.get(node, {}).get(message.stream)
        if isinstance(message, Reset):
            if stream is not None:
                stream.reset(MeshError(message.code, message.message), notify_peer=False)
            return
        if isinstance(message, Retry):
            return self._on_retry(stream, message) if stream is not None else None
        stream = stream or self._admit(node, message)
        if stream is None:
            return
        if isinstance(message, Segment):
            stream.connection.on_segment(message, real_now())
            stream.flush()
        else:
            stream.on_datagram(message.data)

    def _admit(self, node: NodeId, first: Segment | Datagram) -> MeshStream | None:
        """Accept the new stream that a packet opens, or send a refusal and return None."""
        if (reply := self._refusal(node, first)) is not None:
            self.send(node, reply)
            return None
        assert first.target is not None
        self._admission.on_admitted(node, first.stream, real_now())
        stream = self._add(node, Connection(first.stream, None, real_now()), first.target)
        self._nursery.start_soon(self._serve, stream)
        return stream

    def _refusal(self, node: NodeId, first: Segment | Datagram) -> Reset | Retry | None:
        """Return the reply to a packet of a stream that is not open, or None to accept it."""
        admission = self._admission
        if (final_reset := admission.final_reset(node, first.stream)) is not None:
            return final_reset
        if first.target is None:
            return Reset(first.stream, "stream-closed", "the other daemon has restarted")
        if first.ticket is None:  # Nothing would show whether the stream was accepted before.
            return Reset(
                first.stream, "node-too-old", "the stream has no ticket; upgrade this node"
            )
        if not admission.is_valid(first.ticket):
            memory_ns = admission.memory_ns(real_now())
            return Retry(first.stream, first.ticket, admission.ticket, memory_ns)
        error = self._make_room(node, first.target, FROM_ONE_MAX)
        return None if error is None else Reset(first.stream, error.code, error.message)

    def _on_retry(self, stream: MeshStream, retry: Retry) -> None:
        """Take a new ticket, unless the reply is to an earlier attempt or brings no other one."""
        is_current = stream.error is None and retry.refused == stream.connection.ticket
        if not is_current or retry.ticket in (NO_TICKET, retry.refused):
            return
        self._tickets.pop(stream.node, None)
        self._tickets[stream.node] = retry.ticket, self._presence_time(stream.node)
        if len(self._tickets) > TICKETS_MAX:
            del self._tickets[next(iter(self._tickets))]
        stream.on_retry(retry)

    async def _serve(self, stream: MeshStream) -> None:
        try:
            await self._accept(stream, stream.target)
        except MeshError as error:
            stream.reset(error)

    def _on_lost(self, lost: PayloadLost) -> None:
        """Fail the streams that are still being opened to a refused or unreachable destination.

        Established streams stay open and keep retransmitting until a route appears or they time
        out.
        """
        name = self._context.names.name_of(lost.destination)
        if lost.is_unrouted:
            error = MeshError("no-route", f"no route leads to {name} now")
        elif lost.code == ENCRYPTION_REQUIRED:
            message = f"a stream to {name} would not be encrypted; upgrade its older end"
            error = MeshError(ENCRYPTION_REQUIRED, message)
        else:
            return
        for stream in tuple(self._streams.get(lost.destination, {}).values()):
            if stream.connection.target is not None:
                stream.reset(error, notify_peer=False)

    def _make_room(self, node: NodeId, target: Target, senders_max: int) -> MeshError | None:
        """Return None if a new stream with a node may open, or else the error that refuses it.

        Each service has its own limits, so that none can starve another. UDP senders never close
        their streams, so at a limit an old UDP stream is evicted instead, as in a NAT.

        Args:
            node: The node at the other end.
            target: The service of the new stream.
            senders_max: The number of UDP streams with `node` at which one is evicted.
        """
        service = target.service
        if self._stopping is not None and service in TUNNELS:
            return self._stopping
        rivals = self._open_streams((service,), node)
        if len(rivals) < (senders_max if service == "udp" else FROM_ONE_MAX):
            rivals = [s for each in self._streams for s in self._open_streams((service,), each)]
            if len(rivals) < STREAMS_MAX:
                return None
        if service == "udp":
            _evict(rivals)
            return None
        limits = f"{STREAMS_MAX:,} {service} streams, and {FROM_ONE_MAX} with one node"
        return MeshError("streams-full", f"a daemon has at most {limits}")

    def _open_streams(self, services: tuple[str, ...], node: NodeId) -> list[MeshStream]:
        streams = self._streams.get(node, {}).values()
        return [each for each in streams if each.error is None and each.target.service in services]

    def _add(self, node: NodeId, connection: Connection, target: Target) -> MeshStream:
        if target.service == "http":
            connection.ack_delay_ns = HTTP_ACK_DELAY_NS
        stream = MeshStream(self, node, connection, target)
        self._streams.setdefault(node, {})[connection.stream] = stream
        self._nursery.start_soon(self._run_stream, stream)
        return stream

    async def _run_stream(self, stream: MeshStream) -> None:
        """Run a stream's timers until it ends, then replace it with a tombstone."""
        await stream.run_timers()
        node = stream.node
        number = stream.connection.stream
        del self._streams[node][number]
        if not self._streams[node]:
            del self._streams[node]
        self._admission.on_ended(node, stream.final_reset())


def _held_count(lane: Lane) -> int:
    return lane.flight_count + len(lane.queue)


def _evict(streams: list[MeshStream]) -> None:
    """Reset the least recently used stream of the node and target that have the most streams."""
    counts = Counter((each.node, each.target) for each in streams)
    victim = min(streams, key=lambda each: (-counts[each.node, each.target], each.used_at))
    victim.reset(MeshError("stream-closed", "a newer UDP sender needed its place"))
