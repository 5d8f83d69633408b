"""Transport for model serving messages: one reliable stream per peer, with heartbeat datagrams."""

from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

import trio

from meshd.core.refusals import refusal
from meshd.daemon.applications.streams import MeshStream, MeshStreams
from meshd.daemon.context import DaemonContext
from meshd.daemon.tasks import task_group
from meshd.network.streams.connection import BULK_SEGMENT_BYTES
from meshd.routing.route_rates import THIN_BPS, RouteRates
from protocols.delimited import DelimitedReader, delimited
from protocols.errors import MeshError, ProtocolError
from protocols.serve import (
    HEARTBEAT,
    HEARTBEAT_REPLY,
    MESSAGE_BYTES_MAX,
    SERVE,
    CacheRows,
    ServeMessage,
    Step,
)
from protocols.stream import SEGMENT_BYTES_MAX, Target
from protocols.types import SECOND, Duration, NodeId

UNSENT_BYTES_MAX = 256 << 20
"""Maximum backlog of unsent bytes for one peer. A stream with a larger backlog is reset."""

IDLE_S = 60.0
"""Time without a message, heartbeat or new acknowledgement after which a stream is closed."""


class QueuedMessage(NamedTuple):
    """A message that has been written to a stream."""

    stream: MeshStream
    end: int
    """The stream offset just after the message."""

    @property
    def pending_bytes(self) -> int:
        """The unacknowledged bytes up to the message's end, or 0 if its stream has broken."""
        if self.stream.error is not None:
            return 0
        return max(0, self.end - self.stream.connection.acknowledged_bytes)


class ModelMessenger:
    """Sends and receives model serving messages, opening a stream to each peer on demand.

    Messages arrive complete and in order. If a stream breaks, messages may be lost, and `on_broken`
    is called.
    """

    def __init__(self, context: DaemonContext, streams: MeshStreams, nursery: trio.Nursery) -> None:
        self.streams = streams
        self.on_message: Callable[[NodeId, ServeMessage], None] = lambda node, message: None
        """Callback for each message received, with the node that sent it."""
        self.on_heard: Callable[[NodeId], None] = lambda node: None
        """Callback for any data or heartbeat received from a node, which shows that it is alive."""
        self.on_broken: Callable[[NodeId], None] = lambda node: None
        """Callback for the end of the stream to a node, after which messages may have been lost."""
        self._driver = context.driver
        self._clock = context.clock
        self._rates = RouteRates(context.me, context.node.router)
        """No event reads the cache of these rates, so it may be filled between events."""
        self._nursery = nursery
        self._open: dict[NodeId, MeshStream] = {}
        self._accepted: dict[NodeId, MeshStream] = {}

    def send(self, node: NodeId, message: ServeMessage) -> None:
        """Queue a message for a node without blocking. It is dropped if no stream can be opened."""
        self.send_tracked(node, message)

    def send_tracked(self, node: NodeId, message: ServeMessage) -> QueuedMessage | None:
        """Queue a message like `send`, and return its place in the stream unless it is dropped."""
        if (stream := self._stream(node)) is None:
            return None
        if stream.connection.unsent_bytes > UNSENT_BYTES_MAX:
            stream.reset(MeshError("streams-full", "the send buffer is full"))
            return None
        data = delimited(SERVE.encode(message))
        rate_bps = self._rates.to_bps(node, self._clock.now()) * self._clock.speed
        stream.connection.thin_byte_ns = 8 * SECOND / rate_bps if 0 < rate_bps < THIN_BPS else 0.0
        stream.write(data, is_bulk=_is_bulk(message, len(data)))
        return QueuedMessage(stream, stream.connection.written_bytes)

    def blocking_ns(self, node: NodeId) -> Duration:
        """Return the real time for which a heartbeat may wait behind data on a thin route."""
        return round(self._rates.blocking_ns(node, self._clock.now()) / self._clock.speed)

    def send_heartbeat(self, node: NodeId) -> None:
        """Send a heartbeat to a node as a datagram, which bypasses the stream's queued messages.

        The peer's daemon replies, not its model worker, so a busy replica still responds promptly.
        """
        if (stream := self._stream(node)) is not None:
            stream.send_datagram(HEARTBEAT, always=True)

    def prepare(self, node: NodeId) -> None:
        """Open the stream to a node in advance, so that no message has to wait for a ticket."""
        self._stream(node)

    async def accept(self, stream: MeshStream) -> None:
        """Read messages from a stream that a peer has opened, until the stream ends.

        A peer opens a new stream only after losing its previous one, so the previous one is reset.
        """
        if (before := self._accepted.get(stream.node)) is not None:
            before.reset(MeshError("stream-closed", "a newer stream has replaced it"))
        self._open[stream.node] = self._accepted[stream.node] = stream
        await self._read(stream)

    def _stream(self, node: NodeId) -> MeshStream | None:
        """Return the stream to a node, opening one if necessary, or None if that fails."""
        if node not in self._open or self._open[node].error is not None:
            try:
                self._open[node] = self.streams.open(node, Target("serve"))
            except MeshError:  # Callers detect this as a node that does not respond.
                return None
            self._nursery.start_soon(self._read, self._open[node])
        return self._open[node]

    async def _read(self, stream: MeshStream) -> None:
        """Process a stream's messages and heartbeats until it ends or is idle, then call
        `on_broken`.
        """
        node = stream.node
        idle = trio.move_on_at(trio.current_time() + IDLE_S)

        def on_heard() -> None:
            idle.deadline = trio.current_time() + IDLE_S
            self.on_heard(node)

        with suppress(MeshError), idle:
            async with task_group() as tasks:
                tasks.start_soon(self._answer_heartbeats, stream, on_heard, idle)
                await self._read_messages(stream, on_heard)
                tasks.cancel_scope.cancel()
        stream.reset(MeshError("stream-closed", "the stream was idle, or could not be read"))
        for streams in (self._open, self._accepted):
            if streams.get(node) is stream:
                del streams[node]
        self.on_broken(node)

    async def _read_messages(self, stream: MeshStream, on_heard: Callable[[], None]) -> None:
        reader = DelimitedReader(MESSAGE_BYTES_MAX)
        while data := await stream.receive_some():
            on_heard()
            for encoded in reader.feed(data):
                try:
                    message = SERVE.decode(encoded)
                except ProtocolError as error:
                    self._driver.report(refusal(stream.node, error))
                else:
                    self.on_message(stream.node, message)

    async def _answer_heartbeats(
        self, stream: MeshStream, on_heard: Callable[[], None], idle: trio.CancelScope
    ) -> None:
        """Answer heartbeats, and postpone `idle` while the peer acknowledges new data.

        A stage may hear nothing else from the next one, however many hidden states it sends.
        """
        while True:
            acknowledged = stream.connection.acknowledged_bytes
            with trio.move_on_after(IDLE_S / 4):
                if await stream.receive_datagram() == HEARTBEAT:
                    stream.send_datagram(HEARTBEAT_REPLY, always=True)
                on_heard()
            if stream.connection.acknowledged_bytes > acknowledged:
                idle.deadline = trio.current_time() + IDLE_S


def _is_bulk(message: ServeMessage, size: int) -> bool:
    """Return whether a message of `size` bytes must let heartbeats pass.

    Heartbeats that queued behind a prompt's hidden states would make their stage seem dead. Bulk
    data waits behind the transfers of files, though, which would slow every generated token.
    """
    if isinstance(message, Step) and message.tokens == 1:
        return size > SEGMENT_BYTES_MAX
    return isinstance(message, Step | CacheRows) and size > BULK_SEGMENT_BYTES
