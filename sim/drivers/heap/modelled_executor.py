"""A simulated program that maps calls over an executor, and the workers that run them.

The daemon's `PoolDriver` and `ExecutorPool`, the client's `Dispatcher` and the streams run
unchanged. The client's threads and the worker's process are modelled, and exchange lines of JSON.
"""

import json
import math
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Literal

import trio

from meshd.apps.executor import dispatch
from meshd.apps.executor.pool_driver import PoolDriver
from meshd.apps.executor.schema import ExecutorDemand, ExecutorReport, OpenExecutorRequest
from meshd.daemon.applications.streams import MeshStream
from meshd.daemon.tasks import task_group
from meshd.orbits.sky import parse_duration
from protocols.errors import MeshError
from protocols.jobspec import JobSpec, Limits, PlacementSpec, ShardSpec
from protocols.stream import Target
from protocols.types import SECOND
from sim.drivers.programs.application_world import WorldApplications
from sim.engine.host import Host
from sim.invariants.executors import ExecutorLog
from sim.scenario.actions import MapCalls
from sim.scenario.node_selection import as_names
from sim.scenario.workload import with_gpus

DEMAND_S = 0.5
"""Interval at which the client reports its demand, and the invariants of workers are checked."""

WORKER_LIFE_S = 86_400.0
"""The time limit and the deadline of a worker's job."""

WORKER_ESTIMATE_S = 30.0
"""The run time that a worker's job claims, as a real executor's does by default."""


@dataclass(slots=True)
class _Link:
    """The client's end of the pipe to one worker."""

    started: ExecutorReport
    outbox: trio.MemorySendChannel[bytes]
    unread: bytearray = field(default_factory=bytearray)


class ModelledExecutor:
    """One executor, from its opening until its workers have ended or its node has crashed."""

    def __init__(self, applications: WorldApplications, action: MapCalls, name: str) -> None:
        world = applications.world
        self.log = ExecutorLog(
            action.source, action.count, action.workers, action.retries, world.now
        )
        self._world = world
        self._applications = applications
        self._action = action
        self._name = name
        self._host = world.host(action.source)
        self._dispatcher = dispatch.Dispatcher(action.retries, lambda call: True)
        self._links: dict[int, _Link] = {}
        self._spared: set[int] = set()
        """The workers that have been reported as idle."""

    # --- the caller -----------------------------------------------------------------------------

    async def run(self) -> None:
        """Open the executor, make the calls, stay idle for a while, and close it."""
        request = OpenExecutorRequest({}, self._action.workers)
        context = self._applications.at(self._host).context
        try:
            self._driver = PoolDriver(context, self._name, self._spec(), request, self._on_report)
            await self._driver.find_nodes()
            async with task_group() as self._tasks:
                self._tasks.start_soon(self._make_calls)
                self._tasks.start_soon(self._report_demand)
                await self._driver.run()
                self._tasks.cancel_scope.cancel()
        except MeshError as error:
            self.log.failure = f"{error.code}: {error.message}"
        finally:
            self.log.is_closed = True
            if self._host.node is not context.node:
                self.log.failure = "source-down: the caller's node has crashed"

    def _spec(self) -> JobSpec:
        nodes = tuple(self._world.host(name).id for name in as_names(self._action.on))
        return JobSpec(
            "map",
            "onnx",  # the only kind that simulated nodes run
            (ShardSpec(),),
            deadline_s=WORKER_LIFE_S,
            estimate_s=WORKER_ESTIMATE_S,
            limits=with_gpus(Limits(wall_s=WORKER_LIFE_S), self._action),
            placement=PlacementSpec(nodes=nodes),
            guardians=1,
            retries=0,
            piped=True,
        )

    async def _make_calls(self) -> None:
        action = self._action
        for number in range(action.count):
            call = dispatch.Call(number, "function")
            self._perform(self._dispatcher.on_submitted([call], self._world.now))
            await trio.sleep(1 / action.rate_hz)
        while len(self.log.outcomes) < action.count:  # noqa: ASYNC110 - the log has no event
            await trio.sleep(DEMAND_S)
        await trio.sleep(parse_duration(action.idle) / SECOND)
        self._driver.close()

    async def _report_demand(self) -> None:
        """Report the demand at intervals. The worker with index 0 may be taken to hold state."""
        while True:
            held = self._dispatcher.view()
            has_state = {n for n, link in self._links.items() if link.started.index == 0}
            kept = has_state if self._action.stateful else set()
            idle = tuple(n for n in self._links if not held.get(n) and n not in kept)
            self._spared.update(idle)
            calls: Literal["none", "running"] = "running" if any(held.values()) else "none"
            self._driver.on_demand(ExecutorDemand("waiting" if held[None] else calls, idle))
            for number, link in self._links.items():
                self.log.check_worker(self._host, link.started, number in idle, self._world.now)
            await trio.sleep(DEMAND_S)

    def _on_report(self, report: ExecutorReport) -> None:
        world = self._world
        self.log.on_report(report, [link.started for link in self._links.values()], self._spared)
        number = report.worker or 0
        if report.event == "started":
            outbox, body = trio.open_memory_channel[bytes](math.inf)
            self._links[number] = _Link(report, outbox)
            self._dispatcher.on_started(number)
            outbox.send_nowait(_line([]))
            self._tasks.start_soon(self._driver.relay, number, body, partial(self._read, number))
        elif report.event == "retiring":
            world.sometimes("an idle worker gave up its slot", report.code == "idle")
            self._perform(self._dispatcher.on_retiring(number, world.now))
        elif report.event == "ended" and self._links.pop(number, None) is not None:
            has_calls = bool(self._dispatcher.view().get(number))
            world.sometimes("a worker was lost with unanswered calls", has_calls)
            self._perform(self._dispatcher.on_lost(number, world.now, has_crashed=False))
        elif report.event == "failed":
            self.log.failure = f"{report.code}: {report.message}"

    async def _read(self, worker: int, data: bytes) -> None:
        """Handle a worker's lines: an empty one when it is ready, and then one for each answer."""
        link = self._links.get(worker)
        for answer in _complete_lines(link.unread, data) if link else ():
            if worker not in self._dispatcher.view():
                return
            if not answer:
                self._perform(self._dispatcher.on_ready(worker, self._world.now))
                continue
            self.log.on_outcome(answer[0], "")
            self._perform(self._dispatcher.on_answered(worker, [tuple(answer)], self._world.now))

    def _perform(self, actions: list[dispatch.Action]) -> None:
        for action in actions:
            match action:
                case dispatch.SendBatch(worker=worker, calls=calls):
                    self._links[worker].outbox.send_nowait(_line([call.number for call in calls]))
                case dispatch.FailCall(call=call, reason=reason):
                    self.log.on_outcome(call.number, reason)
                case dispatch.CloseWorker(worker=worker):
                    self._links[worker].outbox.close()

    async def accept(self, stream: MeshStream, run: str) -> None:
        """Take the stream that a worker's node has opened, as the daemon's handler does."""
        if self.log.is_closed or not self._driver.on_stream(stream, run):
            raise MeshError("unknown-executor", "no executor is waiting for this worker")

    # --- a worker -------------------------------------------------------------------------------

    async def work(self, host: Host, run: str) -> None:
        """Run a worker until its stream or its shard ends. Even a local one uses a stream."""
        streams = self._applications.at(host).streams
        try:
            stream = streams.open(self._host.id, Target("worker", run))
        except MeshError:  # The coordinator learns of it when the shard ends.
            await trio.sleep(DEMAND_S)
            self._world.stop_run(host, run)
            return
        async with task_group() as tasks:
            tasks.start_soon(self._answer, stream)
            while run in host.runs and stream.error is None:  # noqa: ASYNC110 - runs have no event
                await trio.sleep(DEMAND_S)
            tasks.cancel_scope.cancel()
        stream.reset(MeshError("stream-closed", "the worker's node closed its pipe"))
        self._world.stop_run(host, run)

    async def _answer(self, stream: MeshStream) -> None:
        compute_ns = parse_duration(self._action.compute)
        unread = bytearray()
        with suppress(MeshError):
            while data := await stream.receive_some():
                for batch in _complete_lines(unread, data):
                    if not batch:
                        await stream.send_all(_line([]))
                    for call in batch:
                        self.log.on_run(call)
                        await trio.sleep(compute_ns / SECOND)
                        await stream.send_all(_line([call, compute_ns]))


def _line(numbers: list[int]) -> bytes:
    return json.dumps(numbers).encode() + b"\n"


def _complete_lines(unread: bytearray, data: bytes) -> list[Any]:
    """Append bytes to a buffer, and take its complete lines out of it, decoded."""
    *lines, unread[:] = (unread + data).split(b"\n")
    return [json.loads(line) for line in lines]
