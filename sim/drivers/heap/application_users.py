"""The simulated programs that open streams, serve models and send requests to them.

They call the daemon's applications as the handlers of its control API do, record the outcomes, and
check everything that they receive (see `sim.invariants.serving`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator
from copy import copy
from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec
import trio
from msgspec.structs import replace

from meshd.apps.serving.chat import Chats, Question
from meshd.apps.serving.frames import stream_frames
from meshd.apps.serving.gateway import Gateway
from meshd.apps.serving.logic.generation import CHUNK_TOKENS, SamplingParameters
from meshd.apps.serving.logic.versions import program_hash
from meshd.apps.serving.model_names import find_model
from meshd.apps.serving.models_api import ModelsApi
from meshd.apps.serving.schema import FrameAnswer, FramesRequest, ServerRequest, UpdateModelRequest
from meshd.apps.serving.serving import Serving
from meshd.core import BlobStored
from meshd.daemon.applications.streams import MeshStream, MeshStreams
from meshd.daemon.planner import PlanSource
from meshd.orbits.sky import parse_duration
from protocols.delimited import DelimitedReader, delimited
from protocols.errors import MeshError, NotFound
from protocols.jobspec import File, JobSpec, Limits, ResidentSpec, ShardSpec
from protocols.serve import CONTEXT_MAX, MESSAGE_BYTES_MAX
from protocols.servers import CONCURRENCY_MAX, ServerSettings
from protocols.stream import Target
from protocols.types import SECOND, Cid
from sim.drivers.heap.modelled_executor import ModelledExecutor
from sim.drivers.heap.request_judge import RequestJudge
from sim.drivers.heap.server_client import ask_server
from sim.drivers.programs.application_world import Programs, WorldApplications
from sim.engine.host import Host
from sim.engine.modelled_models import ROW_BYTES, TokenCosts, modelled_model, output_of, response_to
from sim.engine.random_streams import random_stream
from sim.history.entries import EndModel, Entry, ReadStream, StartModel, UseModel, WriteStream
from sim.history.log import HistoryLog
from sim.invariants import serving as invariants
from sim.invariants.liveness import living_hosts
from sim.invariants.servers import Faults, ServerLog
from sim.outcomes.outcome import Outcome, RequestOutcome, StreamOutcome
from sim.scenario.actions import (
    Backup,
    Infer,
    MapCalls,
    ModelServer,
    OpenStream,
    RestoreBackup,
    Rollback,
    ServeModel,
    StopModel,
    UpdateModel,
)
from sim.scenario.errors import ScenarioError
from sim.scenario.node_selection import as_names
from sim.scenario.topology import Topology
from sim.scenario.workload import with_gpus
from sim.world import World

if TYPE_CHECKING:
    from sim.drivers.programs.resident_processes import ResidentProcesses

SOURCE_DOWN = "source-down"
"""The error code of a stream or request whose own node was down or has crashed."""

_SERVER_COMMAND = ("meshsim-modelled-server",)
"""The command of the server that a `serve-model` orders."""


class _Disk(NamedTuple):
    """A node's disk, from one wipe or rollback to the next."""

    node: str
    losses: int


@dataclass(slots=True)
class _Model:
    """A model that a scenario or a client has served, or a later version of one."""

    id: int
    name: str
    content: str
    """The CID of `blob`, which tells the model from others with its name."""
    blob: bytes
    stages: int
    origin: _Disk
    on: frozenset[str]
    """The only nodes that may run the model. It is empty if any may."""
    is_server: bool = False
    stops: list[_Disk] = field(default_factory=list)
    """The disk of each node at which a client has stopped the model."""

    def is_at(self, serving: Serving | None) -> bool:
        """Return whether a node controls this model."""
        controller = serving.controllers.kept.get(self.name) if serving else None
        return controller is not None and controller.deployment.spec.id == self.id


class ApplicationUsers:
    """Performs a scenario's actions on streams and served models, and records their outcomes."""

    def __init__(self, world: World, topology: Topology, history: HistoryLog) -> None:
        self.world = world
        self._history = history
        self._failures: list[str] = []
        """A description of each action that a daemon has refused."""
        self._warnings: dict[str, None] = {}
        self.table: dict[type, Callable[[Any], None]] = {
            OpenStream: self._open_stream,
            ServeModel: self._serve,
            UpdateModel: self._serve,
            ModelServer: lambda action: self._servers.behaviours.update({action.name: action}),
            StopModel: self._stop,
            Infer: self._infer,
            MapCalls: self._map,
            Backup: self._back_up,
            RestoreBackup: self._roll_back,
            Rollback: self._roll_back,
        }
        """The handler of each action type."""
        self._streams: list[tuple[StreamOutcome, bytes]] = []
        self._requests: list[RequestOutcome] = []
        self._models: list[_Model] = []
        self._versions: list[_Model] = []
        """The models and their updates, whose outputs are the only correct answers."""
        self.executors: dict[str, ModelledExecutor] = {}
        programs = Programs(
            on_tunnel=self._receive,
            on_piped_shard=lambda host, run: self._executor_of(run).work(host, run),
            on_worker_stream=lambda stream, run: self._executor_of(run).accept(stream, run),
            on_model_order=self._note_orders,
            on_starved=lambda host: self._residents.on_starved(host),
            on_resident=lambda host, incarnation, effect: self._residents.perform(
                host, incarnation, effect
            ),
        )
        source = None
        if topology.sky is not None and topology.policy is not None:
            source = PlanSource(topology.sky, topology.policy)
        self.applications = WorldApplications(world, programs, source)
        self._servers = self.applications.contexts.servers

    @cached_property
    def _residents(self) -> ResidentProcesses:
        from sim.drivers.programs.resident_processes import ResidentProcesses

        return ResidentProcesses(self.applications)

    def added_to(self, outcome: Outcome) -> Outcome:
        """Return a run's outcome with the streams and with the requests that are due by now."""
        return replace(
            outcome,
            streams=tuple(copy(stream) for stream, _ in self._streams),
            requests=tuple(copy(each) for each in self._requests if each.sent_at <= outcome.finish),
            broken=(*outcome.broken, *self._failures),
            warnings=(*outcome.warnings, *self._warnings),
        )

    def controllers_of(self, model: str) -> list[str]:
        """Return the names of the running nodes that consider themselves a model's controller."""
        serving = (each for each in self.applications.running.items() if each[1].is_serving)
        return sorted(name for name, each in serving if model in each.serving.controllers.kept)

    def check_liveness(self, faults: Faults) -> None:
        """Check that streams and models have recovered from all faults, or raise `Violation`."""
        world = self.world
        living = self._living_serving()
        models = [self._facts_of(model, living) for model in self._models]
        latest = invariants.latest_by_name(models)
        gone = world.gone_names()
        homeless = {model.id for model in self._models if model.on and model.on <= gone}
        owed = filter(invariants.is_owed, latest.values())
        served = [model.name for model in owed if model.id not in homeless]
        requests = (
            request
            for request in self._requests
            if request.model in served and request.source not in world.revoked
        )
        streams = (stream for stream, _ in self._streams)
        invariants.check_recovered(streams, requests, world.recovered_at)
        self._servers.log.check_faults(world, served, faults)
        for executor in self.executors.values():
            executor.log.check_recovered(world.recovered_at)
        invariants.check_models(world, models)
        for name, serving in living.items():
            invariants.check_replicas(world, name, serving.host.controllers())

    def final_reads(self) -> None:
        """Record in the history which model a client at each living node reaches by each name."""
        living = self._living_serving()
        for host in living_hosts(self.world) if self._models else ():
            for name in dict.fromkeys(model.name for model in self._models):
                model = self._model_reached(host, name, living)
                use = UseModel(name, model.content if model else "")
                self._history.instant(host.name, use, "" if model else "unknown-model", final=True)

    def _model_reached(self, host: Host, name: str, living: dict[str, Serving]) -> _Model | None:
        """Return the model of the controller that a node's look-up of a name leads to, if any."""
        try:
            node = self.world.name_of(
                find_model(self.applications.context_of(host), name).controller
            )
        except NotFound:
            return None
        return next((m for m in self._models if m.name == name and m.is_at(living.get(node))), None)

    def _living_serving(self) -> dict[str, Serving]:
        """Return the model serving of each running node that has started it and is not revoked."""
        running = sorted(self.applications.running.items())
        revoked = self.world.revoked
        return {
            name: each.serving for name, each in running if each.is_serving and name not in revoked
        }

    def _facts_of(self, model: _Model, living: dict[str, Serving]) -> invariants.ModelFacts:
        def has_kept(disk: _Disk) -> bool:
            return disk.node in living and disk == self._disk_of(disk.node)

        origin = living.get(model.origin.node)
        tombstone = origin.controllers.groups.tombstones.get(model.id) if origin else None
        return invariants.ModelFacts(
            id=model.id,
            name=model.name,
            origin=model.origin.node,
            is_stopped=bool(model.stops),
            is_stop_kept=any(map(has_kept, model.stops))
            or any(self.applications.has_learnt_of_end(name, model.id) for name in living),
            is_origin_intact=has_kept(model.origin),
            controllers=[name for name, serving in living.items() if model.is_at(serving)],
            reason=tombstone.reason if tombstone else None,
        )

    # --- disks ----------------------------------------------------------------------------------

    def _disk_of(self, node: str) -> _Disk:
        return _Disk(node, self.applications.disk_losses[node])

    def _back_up(self, action: Backup) -> None:
        self.world.injector.table[Backup](action)
        for name in as_names(action.nodes):
            self.applications.back_up_home(self.world.host(name))

    def _roll_back(self, action: Rollback | RestoreBackup) -> None:
        self.world.injector.table[type(action)](action)
        for name in as_names(action.nodes):
            self.applications.restore_home(self.world.host(name))

    # --- streams --------------------------------------------------------------------------------

    def _open_stream(self, action: OpenStream) -> None:
        world = self.world
        number = len(self._streams)
        data = random_stream(world.seed, "stream", number).randbytes(action.size_bytes)
        outcome = StreamOutcome(action.source, action.destination, len(data), world.now)
        self._streams.append((outcome, data))
        host = world.host(action.source)
        world.introduce(host, [world.host(action.destination).id])
        if host.node is None:
            outcome.code = SOURCE_DOWN
            outcome.ended_at = world.now
            return
        applications = self.applications.at(host)
        applications.nursery.start_soon(self._send, applications.streams, action, number)

    async def _send(self, streams: MeshStreams, action: OpenStream, number: int) -> None:
        """Write a stream's bytes, and wait until the receiver has read them all and has closed."""
        outcome, data = self._streams[number]
        size = -(-len(data) // action.writes)
        code = SOURCE_DOWN
        write = self._history.invoke(action.source, WriteStream(str(number), len(data)))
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
            self._history.complete(write, "unknown" if code else "ok", code=code)

    async def _receive(self, host: Host, stream: MeshStream) -> None:
        outcome, sent = self._streams[int(stream.target.host)]
        offset = 0
        while True:
            data = await stream.receive_some()
            start = offset if sent.startswith(data, offset) else sent.find(data)
            self._history.instant(host.name, ReadStream(stream.target.host, start, len(data)))
            invariants.check_bytes(outcome, sent, offset, data)
            if not data:
                return stream.send_eof()
            offset += len(data)
            outcome.delivered_bytes = max(outcome.delivered_bytes, offset)

    # --- executors ------------------------------------------------------------------------------

    def _map(self, action: MapCalls) -> None:
        host = self.world.host(action.source)
        self.world.look_up(host, as_names(action.on))
        if host.node is not None:
            name = f"x{len(self.executors)}"
            self.executors[name] = executor = ModelledExecutor(self.applications, action, name)
            self.applications.at(host).nursery.start_soon(executor.run)

    def _executor_of(self, run: str) -> ModelledExecutor:
        return self.executors[run.partition("-")[0]]

    # --- models ---------------------------------------------------------------------------------

    def _serve(self, action: ServeModel) -> None:
        world = self.world
        host = world.host(action.source)
        world.look_up(host, as_names(action.on))
        failure = f"{action.name} was not {'updated' if type(action) is UpdateModel else 'served'}"
        if host.node is None:
            return self._failures.append(f"{failure}: {host.name} is down")
        compute_ns = parse_duration(action.compute)
        weights = action.name + "'" * sum(model.name == action.name for model in self._versions)
        blob = modelled_model(
            world.seed, weights, compute_ns, action.model_bytes, _costs_of(action)
        )
        self._warnings |= dict.fromkeys(_missing_costs(action))
        cid = host.blobs.put(blob)
        world.inject(host, BlobStored(cid, len(blob)))
        action = _with_all_gpus(action, world)
        request = _request_of(action, cid)
        applications = self.applications.at(host)
        try:
            if isinstance(action, UpdateModel):
                applications.get(ModelsApi).update(action.name, request)
            else:
                applications.serving.controllers.start(request)
        except MeshError as error:
            self._history.instant(host.name, StartModel(action.name, cid), error.code)
            return self._failures.append(f"{failure}: {error.message}")
        if action.server:
            self._servers.behaviours[action.name] = action
        self._note_orders(host)

    def _note_orders(self, host: Host) -> None:
        """Record the models that have been served, updated or stopped at a host."""
        running = self.applications.running.get(host.name)
        if running is None or not running.is_serving:
            return
        groups = running.serving.controllers.groups
        disk = self._disk_of(host.name)
        known = {each.id for each in self._versions}
        for version in (group.deployment.ordered for group in groups.own()):
            spec = version.spec
            cid = program_hash(version) if version.server else spec.parts[0].model
            blob = b"" if version.server else host.blobs.get(Cid(cid))
            if version.version_id in known or blob is None:
                continue
            if version.server:
                self._servers.behaviour_of(spec.name, version.version_id)
            if version.server and version.server.job.shards[0].command != _SERVER_COMMAND:
                self.world.recorder.warn(
                    f"the server {spec.name} is modelled, so its program does not run; "
                    "the action `model-server` sets its times"
                )
            stages = len(spec.parts) if spec.kind == "chat" else 0
            named = version.constraints.placement.nodes if version.constraints else ()
            on = frozenset(map(self.world.name_of, version.nodes or named))
            model = _Model(
                version.version_id, spec.name, cid, blob, stages, disk, on, bool(version.server)
            )
            self._versions.append(model)
            if model.id == spec.id:
                self._models.append(model)
            self._history.instant(host.name, StartModel(spec.name, cid))
        for model in self._models:
            end = groups.tombstones.get(model.id)
            if end and not (end.reason or model.stops) and end.term.controller == host.id:
                model.stops.append(disk)
                self._history.instant(host.name, EndModel(model.name, model.content))

    def _stop(self, action: StopModel) -> None:
        nodes = [action.source] if action.source else self.controllers_of(action.name)
        if not nodes:
            return self._failures.append(f"{action.name} was not stopped: it has no controller")
        host = self.world.host(nodes[0])
        if host.node is None:
            return self._failures.append(f"{action.name} was not stopped: {host.name} is down")
        controllers = self.applications.at(host).serving.controllers
        live = [model for model, group in controllers.groups.by_model.items() if group.is_member]
        try:
            is_stopped = controllers.stop(action.name)
        except MeshError as error:
            return self._failures.append(f"{action.name} was not stopped: {error.message}")
        if not is_stopped:
            return self._failures.append(f"{action.name} was not stopped: it is not at {host.name}")
        for model in self._models:
            group = controllers.groups.by_model.get(model.id)
            if model.id in live and model.name == action.name and not (group and group.is_member):
                model.stops.append(self._disk_of(host.name))
                self._history.instant(host.name, EndModel(model.name, model.content))

    def _infer(self, action: Infer) -> None:
        world = self.world
        times = (world.now + round(n * SECOND / action.rate_hz) for n in range(action.count))
        requests = [RequestOutcome(action.model, action.source, at) for at in times]
        for request in requests if action.tokens else ():
            request.tokens = 0
        self._requests += requests
        client = _Client(world, action, requests, self._versions, self._history, self._servers.log)
        host = world.host(action.source)
        if host.node is None:
            return client.fail(len(requests), SOURCE_DOWN)
        applications = self.applications.at(host)
        if action.tokens:
            applications.nursery.start_soon(client.chat, applications.serving)
        else:
            applications.nursery.start_soon(client.send_frames, applications.serving.gateway)


def _with_all_gpus(action: ServeModel, world: World) -> ServeModel:
    """Replace `concurrency_per_gpu` by the GPUs and the concurrency of each replica."""
    if not action.concurrency_per_gpu:
        return action
    counts = (len(host.gpus.sizes_mb) for host in world.hosts_by_index if host.gpus)
    gpus = action.gpus or min(counts, default=0)
    if not 0 < (concurrency := gpus * action.concurrency_per_gpu) <= CONCURRENCY_MAX:
        message = f"with {gpus} GPUs, a replica would take {concurrency:,} requests at once"
        advice = f"set node.gpus so that it takes 1 to {CONCURRENCY_MAX:,}"
        raise ScenarioError(f"{message}: {advice}", "concurrency_per_gpu")
    return replace(action, gpus=gpus, concurrency=concurrency)


def _request_of(action: ServeModel, cid: Cid) -> UpdateModelRequest:
    """Return the request that serves or updates a model whose only file is `cid`."""
    request = UpdateModelRequest(
        name=action.name,
        kind="server",
        over=list(action.over),
        radius_km=None if action.radius_km is msgspec.UNSET else action.radius_km,
        on=list(action.on),
        replicas=action.replicas,
        operator=action.operator or "",
    )
    request = replace(request, replicas_max=action.replicas_max or request.replicas_max)
    limits = with_gpus(Limits(), action)
    if action.server:
        shards = (ShardSpec(command=_SERVER_COMMAND),)
        job = JobSpec(action.name, "command", shards, files=(File("model", cid),), limits=limits)
        default = ServerSettings()
        timeout_ns = parse_duration(action.start_timeout or f"{default.start_timeout_s}s")
        settings = ServerSettings(
            start_timeout_s=timeout_ns / SECOND,
            concurrency=action.concurrency or default.concurrency,
            repeat=action.repeat is not False,
        )
        spec = msgspec.to_builtins(replace(job, resident=ResidentSpec()))
        return replace(request, server=ServerRequest(spec, settings))
    return replace(
        request,
        kind="chat" if action.stages else "onnx",
        parts=[(cid, None)] * (action.stages or 1),
        memory_mb=1,
        vocabulary=cid if action.stages else None,
        context=CONTEXT_MAX if action.stages else 0,
        gpus=limits.gpus or None,
        gpu_memory_mb=limits.gpu_memory_mb or None,
    )


def _costs_of(action: ServeModel) -> TokenCosts:
    if not action.stages:
        return TokenCosts()
    return TokenCosts(
        parse_duration(action.prompt_compute) if action.prompt_compute else -1,
        (action.stages > 1 and action.hidden_bytes) or ROW_BYTES,
        action.cache_row_bytes or ROW_BYTES,
    )


def _missing_costs(action: ServeModel) -> Iterator[str]:
    """Yield a warning for each cost that a language model leaves out, which makes it too fast."""
    subject = f"`serve-model` of {action.name!r}"
    if action.stages > 1 and not action.hidden_bytes:
        yield f"{subject}: a token's hidden state has only {ROW_BYTES} bytes; set hidden_bytes"
    if action.stages and not action.cache_row_bytes:
        yield f"{subject}: a token's KV cache has only {ROW_BYTES} bytes; set cache_row_bytes"
    if action.stages and not action.prompt_compute:
        cost = f"{CHUNK_TOKENS} tokens of a prompt take as long as a generated one"
        yield f"{subject}: {cost}; set prompt_compute"


class _Client:
    """A program that sends a series of requests to a model."""

    def __init__(
        self,
        world: World,
        action: Infer,
        requests: list[RequestOutcome],
        models: list[_Model],
        history: HistoryLog,
        log: ServerLog,
    ) -> None:
        self._log = log
        self._world = world
        self._action = action
        self._models = models
        self._history = history
        self._uses: deque[Entry] = deque()
        """The history's entries for the frames of the current session that await an answer."""
        self._waiting = deque(requests)
        """The requests without an answer, including those that are not due yet."""
        self._sent = self._answered = 0
        """Numbers of requests sent, and of answers received, in the current session."""
        self._judges = {
            id(each): RequestJudge(world, log, each) for each in requests if action.has_deadline
        }
        for judge in self._judges.values():
            judge.watch(action)

    async def chat(self, serving: Serving) -> None:
        """Send each request for tokens when it is due, without waiting for the others."""
        try:
            async with trio.open_nursery() as nursery:
                while self._waiting:
                    await self._wait_for(self._waiting[0])
                    nursery.start_soon(self._send_request, serving, self._waiting.popleft())
        finally:
            self.fail(len(self._waiting), SOURCE_DOWN)

    async def _send_request(self, serving: Serving, request: RequestOutcome) -> None:
        kinds = {model.name: model.is_server for model in self._models}
        if kinds.get(request.model):
            await ask_server(self._world, serving.relay, self._log, self._action, request)
        else:
            await self._ask(serving.chats, request)
        if judge := self._judges.get(id(request)):
            judge.decide()

    async def _ask(self, chats: Chats, request: RequestOutcome) -> None:
        """Generate one response. All prompts have the same first half, for the prefix cache."""
        action = self._action
        inputs = self._inputs_of(request)
        prompt = [*range(len(inputs) // 2), *inputs[len(inputs) // 2 :]]
        question = Question(action.model, prompt, SamplingParameters(0), action.tokens)
        pieces = []

        async def emit(piece: object) -> None:
            pieces.append(str(piece))
            if count := str(piece).count(" "):  # The text of each token ends with a space.
                request.tokens = (request.tokens or 0) + count
                request.first_token_at = request.first_token_at or self._world.now

        code = SOURCE_DOWN
        use = self._history.invoke(action.source, UseModel(action.model))
        try:
            speed = (await chats.answer(question, emit)).speed
            code = ""
        except MeshError as error:
            code = error.code
            return self._history.complete(use, "fail", code=code)
        finally:
            request.code = code
            request.ended_at = self._world.now
        request.node = speed.route[-1]
        self._world.sometimes("a response went on after a handover", speed.hand_overs)
        text = "".join(pieces).encode()
        self._check(
            request, use, text, lambda m: response_to(prompt, m.stages, action.tokens).encode()
        )

    def _check(
        self, request: RequestOutcome, use: Entry, output: bytes, correct: Callable[[_Model], bytes]
    ) -> None:
        """Check an answer, and record in the history which model has given it."""
        models = {correct(model): model for model in self._models if model.name == request.model}
        invariants.check_output(request, output, models)
        self._history.complete(use, "ok", UseModel(request.model, models[output].content))

    async def send_frames(self, gateway: Gateway) -> None:
        """Send the requests as one stream of frames, and open a new one after an error."""
        action = self._action
        options = FramesRequest(action.window, wait_s=parse_duration(action.wait) / SECOND)
        try:
            while self._waiting:
                await self._wait_for(self._waiting[0])
                self._sent = self._answered = 0
                self._uses.clear()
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
        return rng.randbytes(self._action.prompt_size)

    async def _body(self) -> AsyncIterator[bytes]:
        for request in tuple(self._waiting):
            await self._wait_for(request)
            self._sent += 1
            self._uses.append(self._history.invoke(request.source, UseModel(request.model)))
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
        use = self._uses.popleft()
        if answer.code:
            return self._history.complete(use, "fail", code=answer.code)
        inputs = self._inputs_of(request)
        self._check(request, use, answer.outputs, lambda model: output_of(model.blob, inputs))
