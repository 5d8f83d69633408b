"""Relay a program's stream of inference requests (frames) to the replicas of a served ONNX model.

Frames arrive in the body of an HTTP request, and responses are written to the HTTP response in the
same order. Both are length-prefixed messages.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable

import msgspec
import trio

from meshd.apps.serving.gateway import Gateway, ModelClient, SessionReply
from meshd.apps.serving.logic.choice import serving_nodes
from meshd.apps.serving.logic.frame_session import ClientFrame, FrameSession
from meshd.apps.serving.schema import FrameAnswer, FramesRequest
from meshd.daemon.tasks import task_group
from meshd.host.adapters.timeouts import real_now
from protocols.delimited import DelimitedReader, delimited
from protocols.errors import InputError, MeshError
from protocols.serve import TENSORS_BYTES_MAX, Infer, Inferred, Rejected
from protocols.types import MILLISECOND, SECOND, NodeId

Write = Callable[[bytes], Awaitable[None]]
"""Callback that writes bytes to the body of the HTTP response."""


async def stream_frames(
    gateway: Gateway, model: str, request: FramesRequest, body: AsyncIterator[bytes], write: Write
) -> None:
    """Send each frame in `body` to a served model, and pass the responses to `write` in order.

    Return when the body has ended and every frame has a response. A `MeshError` is not raised but
    written as the last message of the stream.
    """
    try:
        async with gateway.using(model, "onnx", request.wait_s) as client:
            await FrameStream(client, request).run(body, write)
    except MeshError as error:
        last = FrameAnswer(None, code=error.code, message=error.message)
        await write(delimited(msgspec.msgpack.encode(last)))


class FrameStream:
    """One program's stream of frames, which connects a `FrameSession` to HTTP and to the
    replicas.
    """

    def __init__(self, client: ModelClient, request: FramesRequest) -> None:
        self._client = client
        self._wait_s = request.wait_s
        self._frames = FrameSession(request.window, latest=request.latest)
        self._changed = trio.lowlevel.ParkingLot()
        self._has_ended = False

    async def run(self, body: AsyncIterator[bytes], write: Write) -> None:
        with self._client.session(self) as self._number:
            async with task_group() as tasks:
                tasks.start_soon(self._read, body)
                await self._answer(write)

    async def _read(self, body: AsyncIterator[bytes]) -> None:
        """Read frames from the request body and submit them.

        Reading pauses while the window is full, which applies backpressure to the program.
        """
        reader = DelimitedReader(TENSORS_BYTES_MAX)
        async for data in body:
            for inputs in reader.feed(data):
                while not self._frames.has_room:
                    await self._changed.park()
                self._frames.offer(inputs, real_now())
                self._dispatch()
        if not reader.is_between_messages:
            raise InputError("bad-request", "the body ends in the middle of a frame")
        self._has_ended = True
        self._changed.unpark_all()

    async def _answer(self, write: Write) -> None:
        """Write the responses in order until the stream ends, and resend frames at each
        handover.
        """
        while not (self._has_ended and self._frames.oldest is None):
            if (frame := self._frames.take()) is not None:
                self.on_change()
                self._client.count_answer(frame.node, frame.gap_ns)
                await write(delimited(msgspec.msgpack.encode(self._answer_to(frame))))
                continue
            self._client.check_served()
            since = self._frames.waiting_since
            if since is not None and real_now() - since > self._wait_s * SECOND:
                raise self._client.timeout_error(self._wait_s)
            with trio.move_on_after(self._client.seconds_to_switch()) as waiting:
                await self._changed.park()
            if waiting.cancelled_caught:
                self._dispatch()

    def _answer_to(self, frame: ClientFrame) -> FrameAnswer:
        reply = frame.reply
        client = self._client
        assert reply is not None and frame.node is not None
        name = client.context.names.name_of(frame.node)
        if isinstance(reply, Rejected):
            return FrameAnswer(frame.number, node_name=name, code=reply.code, message=reply.message)
        return FrameAnswer(
            number=frame.number,
            outputs=reply.outputs,
            node_name=name,
            light_ms=client.round_trip_ns(frame.node) / MILLISECOND,
            queue_ms=reply.wait_ns / MILLISECOND,
            compute_ms=reply.compute_ns / MILLISECOND,
            gap_ms=None if frame.gap_ns is None else frame.gap_ns / MILLISECOND,
        )

    def _dispatch(self) -> None:
        """Send all frames that are due to the replicas that serve at this moment."""
        client = self._client
        directory = self._client.directory
        if directory is None or directory.spec is None:
            return
        nodes = serving_nodes(directory, client.excluded, client.context.clock.now())
        round_trips = {node: client.round_trip_ns(node) for node in nodes}
        for frame in self._frames.dispatch(round_trips, real_now()):
            assert frame.node is not None
            infer = Infer(directory.spec.id, self._number, frame.number, frame.inputs)
            client.messenger.send(frame.node, infer)

    # --- Session protocol -------------------------------------------------------------------------

    def nodes(self) -> Iterable[NodeId]:
        return self._frames.nodes

    def on_reply(self, node: NodeId, reply: SessionReply) -> None:
        if isinstance(reply, Inferred | Rejected):
            self._frames.on_reply(node, reply, real_now())
            self._changed.unpark_all()

    def on_lost(self, node: NodeId) -> None:
        self._frames.recall(node)
        self._dispatch()

    def on_change(self) -> None:
        self._dispatch()
        self._changed.unpark_all()
