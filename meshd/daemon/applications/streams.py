"""The streams of one daemon: trio streams whose bytes travel in packets of the mesh."""

from __future__ import annotations

import math
import secrets
from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable, Iterable

import trio
from msgspec.structs import replace

from meshd.core import PayloadArrived, PayloadLost, PayloadOffered
from meshd.core.refusals import refusal
from meshd.daemon.context import DaemonContext
from meshd.forwarding.batching import SMALL_BYTES
from meshd.streams.connection import SILENCE_MAX_NS, Connection
from protocols.bounds import DEAD_LINKS_MAX, TEXT_MAX
from protocols.errors import MeshError, ProtocolError
from protocols.features import STREAM_PORT, STREAMS
from protocols.forward import PacketIds
from protocols.priority import Priority
from protocols.stream import (
    SEGMENT_BYTES_MAX,
    STREAM,
    Datagram,
    Reset,
    Segment,
    StreamMessage,
    Target,
)
from protocols.types import SECOND, Instant, NodeId

STREAMS_MAX = 1_024
FROM_ONE_MAX = 256
"""Streams with one other node."""

ENDED_MAX = 4_096
"""Streams that are remembered after their end, so that a late packet opens none of them again."""

PACKET_LIFETIME_NS = 30 * SECOND

DATAGRAMS_HELD_MAX = 256
"""Datagrams are dropped while so many packets are in custody here."""

DATAGRAMS_WAITING_MAX = 256
"""For the reader of one stream; the oldest is dropped."""

SHUN_S = 5.0
"""By then the mesh's own detector has found a silent node."""

Acceptor = Callable[["MeshStream", Target], Awaitable[None]]
Links = tuple[tuple[NodeId, NodeId], ...]


def real_now() -> Instant:
    return round(trio.current_time() * SECOND)


class MeshStream:
    """One stream with another node. Its calls raise the MeshError that has ended it."""

    def __init__(self, streams: MeshStreams, node: NodeId, connection: Connection) -> None:
        self.node = node
        self.connection = connection
        self.error: MeshError | None = None
        self._datagrams: deque[bytes] = deque(maxlen=DATAGRAMS_WAITING_MAX)
        self._streams = streams
        self._changed = trio.lowlevel.ParkingLot()
        self._timer = trio.CancelScope()

    def write(self, data: bytes) -> None:
        """Queue bytes, however many wait."""
        self.connection.write(data)
        self.flush()

    async def send_all(self, data: bytes) -> None:
        self._check()
        self.write(data)
        await self._wait(lambda: self.connection.unsent_bytes < SEGMENT_BYTES_MAX)

    def send_eof(self) -> None:
        self.connection.finish()
        self.flush()

    def send_datagram(self, data: bytes, *, always: bool = False) -> None:
        """Dropped while many packets wait here, unless `always`."""
        if self.error is None and (always or self._streams.has_room()):
            connection = self.connection
            self._streams.send(self.node, Datagram(connection.stream, data, connection.target))

    async def receive_some(self) -> bytes:
        """The next bytes; none at the end. What came before a reset is still read."""
        while not (data := self.connection.read()) and not self.connection.is_read_out:
            self._check()
            await self._changed.park()
        self.flush()
        return data

    async def receive_datagram(self) -> bytes:
        await self._wait(lambda: bool(self._datagrams))
        return self._datagrams.popleft()

    def on_datagram(self, data: bytes) -> None:
        self.connection.on_heard(real_now())
        self._datagrams.append(data)
        self._changed.unpark_all()

    async def wait_closed(self) -> None:
        await self._wait(lambda: self.connection.is_closed)

    def reset(self, error: MeshError, *, tell: bool = True) -> None:
        """End it at once, unless it has ended."""
        if self.error is None and not self.connection.is_closed:
            self.error = error
            if tell:
                self._streams.send(self.node, self.farewell())
            self.flush()

    def farewell(self) -> Reset:
        error = self.error or MeshError("stream-closed", "the stream has ended")
        return Reset(self.connection.stream, error.code, error.message[:TEXT_MAX])

    def flush(self) -> None:
        """Send what is due, and wake those that wait. A stream that fills its window is bulk."""
        connection = self.connection
        for segment in connection.poll(real_now()) if self.error is None else ():
            is_bulk = connection.unsent_bytes > 0 and len(segment.data) > SMALL_BYTES
            self._streams.send(self.node, segment, is_bulk=is_bulk)
        if self.error is not None or connection.is_closed:
            self._timer.cancel()
        else:
            self._timer.deadline = connection.next_deadline() / SECOND
        self._changed.unpark_all()

    async def keep_time(self) -> None:
        """Send again, acknowledge and keep alive, until the stream has ended."""
        while self.error is None and not self.connection.is_closed:
            with trio.CancelScope(deadline=self.connection.next_deadline() / SECOND) as self._timer:
                await trio.sleep(math.inf)
            if self.connection.is_silent(real_now()):
                message = f"nothing came from the other end for {SILENCE_MAX_NS // SECOND} s"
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
    """Opens streams, and gives each that another node opens to `accept`, in a task of its own."""

    def __init__(self, context: DaemonContext, nursery: trio.Nursery, accept: Acceptor) -> None:
        self._context = context
        self._nursery = nursery
        self._accept = accept
        self._ids = PacketIds(context.me, "x")
        self._streams: dict[NodeId, dict[int, MeshStream]] = {}
        self._count = 0
        self._ended: OrderedDict[tuple[NodeId, int], Reset] = OrderedDict()
        self._shunned: dict[NodeId, tuple[float, Links]] = {}

    def open(self, node: NodeId, target: Target) -> MeshStream:
        """Bytes may be written at once. Raises MeshError "streams-full" or "node-too-old"."""
        self.check_node(node)
        if (error := self._crowding(node)) is not None:
            raise error
        return self._add(node, Connection(secrets.randbits(62), target, real_now()))

    def check_node(self, node: NodeId) -> None:
        member = self._context.node.router.members.get(node)
        if member is not None and STREAMS not in member.presence.features:
            message = f"{member.presence.name} runs a release without streams; upgrade it"
            raise MeshError("node-too-old", message)

    def has_room(self) -> bool:
        return len(self._context.node.forwarder.tables().custody.packets) < DATAGRAMS_HELD_MAX

    def send(self, node: NodeId, message: StreamMessage, *, is_bulk: bool = False) -> None:
        context = self._context
        offer = PayloadOffered(
            packet=self._ids.next(context.clock.now()),
            destination=node,
            port=STREAM_PORT,
            payload=STREAM.encode(message),
            lifetime_ns=PACKET_LIFETIME_NS * context.node.router.pace,
            priority=Priority.BULK if is_bulk else Priority.INTERACTIVE,
            avoid=self._links_to_avoid(node),
        )
        context.driver.post(offer)

    def shun(self, nodes: Iterable[NodeId]) -> None:
        """Send around nodes that have fallen silent, before the mesh has found them so."""
        now = trio.current_time()
        self._shunned = {node: entry for node, entry in self._shunned.items() if entry[0] > now}
        known = (node for node in nodes if node in self._context.node.router.members)
        new = [node for node in known if node not in self._shunned and node != self._context.me]
        self._shunned |= {node: (now + SHUN_S, self._links_of(node)) for node in new}
        for streams in self._streams.values() if new else ():
            for stream in streams.values():
                stream.connection.resend()
                stream.flush()

    def _links_of(self, node: NodeId) -> Links:
        router = self._context.node.router
        now = self._context.clock.now()
        index = router.node_index
        site = router.site(node)
        standing = router.overlay.standing.get(index.vertex.get(node, -1), ())
        peers: list[NodeId | None] = [index.node[vertex] for vertex, _ in standing]
        if router.plan is not None and site is not None:
            contacts = router.plan.contacts_of(site)
            peers += [router.node_at(c.peer) for c in contacts if c.begin <= now < c.finish]
        return tuple((peer, node) for peer in peers if peer is not None)

    def _links_to_avoid(self, destination: NodeId) -> Links:
        if not self._shunned:
            return ()
        now = trio.current_time()
        others = (entry for node, entry in self._shunned.items() if node != destination)
        return tuple(link for end, links in others if end > now for link in links)[:DEAD_LINKS_MAX]

    # --- packets that come ------------------------------------------------------------------------

    def on_payload(self, payload: PayloadArrived | PayloadLost) -> None:
        if isinstance(payload, PayloadLost):
            return self._on_lost(payload)
        node = payload.source
        try:
            message = STREAM.decode(payload.payload)
        except ProtocolError as error:
            return self._context.driver.report(refusal(node, error))
        if node == self._context.me:  # both ends are here: each needs a number of its own
            message = replace(message, stream=message.stream ^ 1)
        stream = self._streams.get(node, {}).get(message.stream)
        if isinstance(message, Reset):
            if stream is not None:
                stream.reset(MeshError(message.code, message.message), tell=False)
            return
        stream = stream or self._admit(node, message)
        if stream is None:
            return
        if isinstance(message, Segment):
            stream.connection.on_segment(message, real_now())
            stream.flush()
        else:
            stream.on_datagram(message.data)

    def _admit(self, node: NodeId, first: Segment | Datagram) -> MeshStream | None:
        farewell = self._ended.get((node, first.stream))
        if farewell is None and first.target is None:
            farewell = Reset(first.stream, "stream-closed", "the other daemon has started anew")
        if farewell is None and (error := self._crowding(node)) is not None:
            farewell = Reset(first.stream, error.code, error.message)
        if farewell is not None:
            self.send(node, farewell)
            return None
        assert first.target is not None
        stream = self._add(node, Connection(first.stream, None, real_now()))
        self._nursery.start_soon(self._serve, stream, first.target)
        return stream

    async def _serve(self, stream: MeshStream, target: Target) -> None:
        try:
            await self._accept(stream, target)
        except MeshError as error:
            stream.reset(error)

    def _on_lost(self, lost: PayloadLost) -> None:
        """Without a route, a stream that is being opened fails. An open one waits for a route."""
        if lost.code in ("no-route", "unknown-node", "expires-before-arrival"):
            message = f"no route leads to {self._context.names.name_of(lost.destination)} now"
            for stream in tuple(self._streams.get(lost.destination, {}).values()):
                if stream.connection.target is not None:
                    stream.reset(MeshError("no-route", message), tell=False)

    def _crowding(self, node: NodeId) -> MeshError | None:
        if self._count < STREAMS_MAX and len(self._streams.get(node, ())) < FROM_ONE_MAX:
            return None
        message = f"a daemon has at most {STREAMS_MAX:,} streams, and {FROM_ONE_MAX} with one node"
        return MeshError("streams-full", message)

    def _add(self, node: NodeId, connection: Connection) -> MeshStream:
        stream = MeshStream(self, node, connection)
        self._streams.setdefault(node, {})[connection.stream] = stream
        self._count += 1
        self._nursery.start_soon(self._keep, stream)
        return stream

    async def _keep(self, stream: MeshStream) -> None:
        await stream.keep_time()
        node = stream.node
        number = stream.connection.stream
        del self._streams[node][number]
        self._count -= 1
        if not self._streams[node]:
            del self._streams[node]
        self._ended[node, number] = stream.farewell()
        if len(self._ended) > ENDED_MAX:
            self._ended.popitem(last=False)
