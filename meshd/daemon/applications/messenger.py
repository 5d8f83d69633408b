"""Messages about served models, in one stream with each other node, and signs of life beside."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

import trio

from meshd.core.refusals import refusal
from meshd.daemon.applications.streams import MeshStream, MeshStreams
from meshd.daemon.applications.tasks import task_group
from meshd.daemon.context import DaemonContext
from protocols.delimited import DelimitedReader, delimited
from protocols.errors import MeshError, ProtocolError
from protocols.serve import HEARTBEAT, HEARTBEAT_REPLY, MESSAGE_BYTES_MAX, SERVE, ServeMessage
from protocols.stream import Target
from protocols.types import NodeId

UNSENT_BYTES_MAX = 256 << 20
"""For one node. Beyond it the stream is given up."""

IDLE_S = 60.0


class ModelMessenger:
    """Messages arrive whole and in order, unless `on_broken` says that some may be lost."""

    def __init__(self, context: DaemonContext, streams: MeshStreams, nursery: trio.Nursery) -> None:
        self.streams = streams
        self.on_message: Callable[[NodeId, ServeMessage], None] = lambda node, message: None
        self.on_heard: Callable[[NodeId], None] = lambda node: None
        self.on_broken: Callable[[NodeId], None] = lambda node: None
        self._driver = context.driver
        self._nursery = nursery
        self._open: dict[NodeId, MeshStream] = {}
        self._accepted: dict[NodeId, MeshStream] = {}

    def send(self, node: NodeId, message: ServeMessage) -> None:
        if (stream := self._stream(node)) is None:
            return
        if stream.connection.unsent_bytes > UNSENT_BYTES_MAX:
            return stream.reset(MeshError("streams-full", "too much waits to be sent"))
        stream.write(delimited(SERVE.encode(message)))

    def send_heartbeat(self, node: NodeId) -> None:
        """It overtakes all that waits, and the node's daemon answers it even while it computes."""
        if (stream := self._stream(node)) is not None:
            stream.send_datagram(HEARTBEAT, always=True)

    async def accept(self, stream: MeshStream) -> None:
        """A node opens another stream only when it has lost its last: the newest is the one."""
        if (before := self._accepted.get(stream.node)) is not None:
            before.reset(MeshError("stream-closed", "a newer stream has taken its place"))
        self._open[stream.node] = self._accepted[stream.node] = stream
        await self._read(stream)

    def _stream(self, node: NodeId) -> MeshStream | None:
        if node not in self._open or self._open[node].error is not None:
            try:
                self._open[node] = self.streams.open(node, Target("serve"))
            except MeshError:  # for those above, the node is silent
                return None
            self._nursery.start_soon(self._read, self._open[node])
        return self._open[node]

    async def _read(self, stream: MeshStream) -> None:
        node = stream.node
        idle = trio.move_on_at(trio.current_time() + IDLE_S)

        def on_heard() -> None:
            idle.deadline = trio.current_time() + IDLE_S
            self.on_heard(node)

        with suppress(MeshError), idle:
            async with task_group() as tasks:
                tasks.start_soon(self._answer_pulses, stream, on_heard)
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

    async def _answer_pulses(self, stream: MeshStream, on_heard: Callable[[], None]) -> None:
        while True:
            if await stream.receive_datagram() == HEARTBEAT:
                stream.send_datagram(HEARTBEAT_REPLY, always=True)
            on_heard()
