"""The simulated programs that open streams, serve models and send requests to them.

They call the daemon's applications as the handlers of its control API do, record the outcomes, and
check everything that they receive (see `sim.invariants.serving`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Callable
from copy import copy
from dataclasses import dataclass
from typing import Any

import msgspec
import trio

from meshd.api.serving_schema import FrameAnswer, FramesRequest, ServeRequest
from meshd.core import BlobStored
from meshd.daemon.applications.chat import Chats, Question
from meshd.daemon.applications.frames import stream_frames
from meshd.daemon.applications.gateway import Gateway
from meshd.daemon.applications.streams import MeshStream, MeshStreams
from meshd.daemon.planner import PlanSource
from meshd.serving.generation import SamplingParameters
from meshd.sky import parse_duration
from protocols.delimited import DelimitedReader, delimited
from protocols.errors import MeshError
from protocols.serve import CONTEXT_MAX, MESSAGE_BYTES_MAX
from protocols.stream import Target
from protocols.types import SECOND, Instant
from sim.drivers.application_world import ApplicationWorld
from sim.engine.host import Host
from sim.engine.modelled_models import modelled_model, output_of, response_to
from sim.engine.random_streams import random_stream
from sim.invariants import serving as invariants
from sim.outcomes.outcome import Outcome, RequestOutcome, StreamOutcome
from sim.scenario.actions import Infer, OpenStream, ServeModel, StopModel
from sim.scenario.topology import Topology
from sim.world import World

SOURCE_DOWN = "source-down"
"""The error code of a stream or request whose own node was down or has crashed."""


@dataclass(slots=True)
class _Model:
    """A model that a scenario has served."""

    blob: bytes
    stages: int
    is_stopped: bool = False


class ApplicationUsers:
    """Performs a scenario's actions on streams and served models, and records their outcomes."""

    def __init__(self, world: World, topology: Topology) -> None:
        assert isinstance(world, ApplicationWorld)
        self.world = world
        self.recovered_at: Instant = world.now
        """The time at which the scenario last ended all faults."""
        self._failures: list[str] = []
        """A description of each action that a daemon has refused."""
        self.table: dict[type, Callable[[Any], None]] = {
            OpenStream: self._open_stream,
            ServeModel: self._serve,
            StopModel: self._stop,
            Infer: self._infer,
        }
        """The handler of each action type."""
        self._streams: list[tuple[StreamOutcome, bytes]] = []
        self._requests: list[RequestOutcome] = []
        self._models: dict[str, _Model] = {}
        world.on_tunnel = self._receive
        if topology.sky is not None and topology.policy is not None:
            world.plan_source = PlanSource(topology.sky, topology.policy)

    def added_to(self, outcome: Outcome) -> Outcome:
        """Return a run's outcome with the streams and with the requests that are due by now."""
        return msgspec.structs.replace(
            outcome,
            streams=tuple(copy(stream) for stream, _ in self._streams),
            requests=tuple(copy(each) for each in self._requests if each.sent_at <= outcome.finish),
            broken=(*outcome.broken, *self._failures),
        )

    def controllers_of(self, model: str) -> list[str]:
        """Return the names of the running nodes that consider themselves a model's controller."""
        serving = (each for each in self.world.running.items() if each[1].is_serving)
        return sorted(name for name, each in serving if model in each.serving.controllers.kept)

    def check_liveness(self) -> None:
        """Check that streams and models have recovered from all faults, or raise `Violation`."""
        served = [name for name, model in self._models.items() if not model.is_stopped]
        requests = (request for request in self._requests if request.model in served)
        streams = (stream for stream, _ in self._streams)
        invariants.check_recovered(streams, requests, self.recovered_at)
        for name, model in self._models.items():
            controllers = self.controllers_of(name)
            invariants.check_controllers(self.world, name, controllers, is_stopped=model.is_stopped)

    # --- streams --------------------------------------------------------------------------------

    def _open_stream(self, action: OpenStream) -> None:
        world = self.world
        number = len(self._streams)
        data = random_stream(world.seed, "stream", number).randbytes(action.size_bytes)
        outcome = StreamOutcome(action.source, action.destination, len(data), world.now)
        self._streams.append((outcome, data))
        host = world.host(action.source)
        if host.node is None:
            outcome.code = SOURCE_DOWN
            outcome.ended_at = world.now
            return
        applications = world.applications_of(host)
        applications.nursery.start_soon(self._send, applications.streams, action, number)

    async def _send(self, streams: MeshStreams, action: OpenStream, number: int) -> None:
        """Write a stream's bytes, and wait until the receiver has read them all and has closed."""
        outcome, data = self._streams[number]
        size = -(-len(data) // action.writes)
        code = SOURCE_DOWN
        try:
            stream = streams.open(
                self.world.host(action.destination).id, Target("tcp", str(number))
            )
            for offset in range(0, len(data), size):
                await trio.sleep(1 / action.rate_hz if offset else 0)
                await stream.send_all(data[offset : offset + size])
            stream.send_eof()
            await stream.receive_some()
            code = ""
        except MeshError as error:
            code = error.code
        finally:
            outcome.code = code
            outcome.ended_at = self.world.now

    async def _receive(self, host: Host, stream: MeshStream) -> None:
        outcome, sent = self._streams[int(stream.target.host)]
        offset = 0
        while True:
            data = await stream.receive_some()
            invariants.check_bytes(outcome, sent, offset, data)
            if not data:
                return stream.send_eof()
            offset += len(data)
            outcome.delivered_bytes = max(outcome.delivered_bytes, offset)

    # --- models ---------------------------------------------------------------------------------

    def _serve(self, action: ServeModel) -> None:
        world = self.world
        host = world.host(action.source)
        if host.node is None:
            return self._failures.append(f"{action.name} was not served: {host.name} is down")
        compute_ns = parse_duration(action.compute)
        blob = modelled_model(world.seed, action.name, compute_ns, action.model_bytes)
        cid = host.blobs.put(blob)
        world.inject(host, BlobStored(cid, len(blob)))
        request = ServeRequest(
            action.name,
            "chat" if action.stages else "onnx",
            [(cid, None)] * (action.stages or 1),
            memory_mb=1,
            vocabulary=cid if action.stages else None,
            context=CONTEXT_MAX if action.stages else 0,
            over=list(action.over),
            on=list(action.on),
            replicas=action.replicas,
        )
        try:
            world.applications_of(host).serving.controllers.start(request)
        except MeshError as error:
            return self._failures.append(f"{action.name} was not served: {error.message}")
        self._models[action.name] = _Model(blob, action.stages)

    def _stop(self, action: StopModel) -> None:
        controllers = self.controllers_of(action.name)
        if not controllers:
            return self._failures.append(f"{action.name} was not stopped: it has no controller")
        applications = self.world.applications_of(self.world.host(controllers[0]))
        applications.serving.controllers.stop(action.name)
        self._models[action.name].is_stopped = True

    def _infer(self, action: Infer) -> None:
        world = self.world
        times = (world.now + round(n * SECOND / action.rate_hz) for n in range(action.count))
        requests = [RequestOutcome(action.model, action.source, at) for at in times]
        self._requests += requests
        client = _Client(world, action, requests, self._models)
        host = world.host(action.source)
        if host.node is None:
            return client.fail(len(requests), SOURCE_DOWN)
        applications = world.applications_of(host)
        if action.tokens:
            applications.nursery.start_soon(client.chat, applications.serving.chats)
        else:
            applications.nursery.start_soon(client.send_frames, applications.serving.gateway)


class _Client:
    """A program that sends a series of requests to a model."""

    def __init__(
        self,
        world: ApplicationWorld,
        action: Infer,
        requests: list[RequestOutcome],
        models: dict[str, _Model],
    ) -> None:
        self._world = world
        self._action = action
        self._models = models
        self._waiting = deque(requests)
        """The requests without an answer, including those that are not due yet."""
        self._sent = self._answered = 0
        """Numbers of requests sent, and of answers received, in the current session."""

    async def chat(self, chats: Chats) -> None:
        """Send each request to a language model when it is due, without waiting for the others."""
        try:
            async with trio.open_nursery() as nursery:
                while self._waiting:
                    await self._wait_for(self._waiting[0])
                    nursery.start_soon(self._ask, chats, self._waiting.popleft())
        finally:
            self.fail(len(self._waiting), SOURCE_DOWN)

    async def _ask(self, chats: Chats, request: RequestOutcome) -> None:
        """Generate one response. All prompts have the same first half, for the prefix cache."""
        action = self._action
        inputs = self._inputs_of(request)
        prompt = [*range(len(inputs) // 2), *inputs[len(inputs) // 2 :]]
        question = Question(action.model, prompt, SamplingParameters(0), action.tokens)
        pieces = []

        async def emit(piece: object) -> None:
            pieces.append(str(piece))

        code = SOURCE_DOWN
        try:
            speed = (await chats.answer(question, emit)).speed
            code = ""
        except MeshError as error:
            code = error.code
            return
        finally:
            request.code = code
            request.ended_at = self._world.now
        request.node = speed.route[-1]
        self._world.sometimes("a response went on after a handover", speed.hand_overs)
        correct = response_to(prompt, self._models[action.model].stages, action.tokens)
        invariants.check_output(request, "".join(pieces).encode(), correct.encode())

    async def send_frames(self, gateway: Gateway) -> None:
        """Send the requests as one stream of frames, and open a new one after an error."""
        action = self._action
        options = FramesRequest(action.window, wait_s=parse_duration(action.wait) / SECOND)
        try:
            while self._waiting:
                await self._wait_for(self._waiting[0])
                self._sent = self._answered = 0
                await stream_frames(gateway, action.model, options, self._body(), self._on_answer)
        finally:
            self.fail(len(self._waiting), SOURCE_DOWN)

    def fail(self, count: int, code: str) -> None:
        """End the oldest `count` waiting requests with an error code."""
        for _ in range(count):
            request = self._waiting.popleft()
            request.code = code
            request.ended_at = max(self._world.now, request.sent_at)

    async def _wait_for(self, request: RequestOutcome) -> None:
        await trio.sleep(max(0, request.sent_at - self._world.now) / SECOND)

    def _inputs_of(self, request: RequestOutcome) -> bytes:
        rng = random_stream(self._world.seed, "request", request.source, request.sent_at)
        return rng.randbytes(self._action.size_bytes)

    async def _body(self) -> AsyncIterator[bytes]:
        for request in tuple(self._waiting):
            await self._wait_for(request)
            self._sent += 1
            yield delimited(self._inputs_of(request))

    async def _on_answer(self, data: bytes) -> None:
        (encoded,) = DelimitedReader(MESSAGE_BYTES_MAX).feed(data)
        answer = msgspec.msgpack.decode(encoded, type=FrameAnswer)
        if answer.number is None:  # The error that ends the session fails what was in flight.
            return self.fail(min(len(self._waiting), self._sent - self._answered or 1), answer.code)
        invariants.check_answer(self._waiting, answer.number, self._answered)
        self._answered += 1
        request = self._waiting.popleft()
        request.ended_at = self._world.now
        request.node = answer.node_name
        request.code = answer.code
        self._world.sometimes("a request was answered after a handover", answer.gap_ms is not None)
        if not answer.code:
            correct = output_of(self._models[request.model].blob, self._inputs_of(request))
            invariants.check_output(request, answer.outputs, correct)
