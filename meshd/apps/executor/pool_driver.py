"""Runs an `ExecutorPool` in a daemon: reads the clocks, performs its effects and relays pipes."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Awaitable, Callable, Container
from contextlib import suppress
from functools import partial
from random import Random
from typing import TYPE_CHECKING

import trio

from meshd.apps.executor.pool import REVIEW_NS, ExecutorPool, PoolEffect, PoolHost, PoolTime
from meshd.apps.executor.schema import ExecutorDemand, ExecutorReport, OpenExecutorRequest
from meshd.core import BlobsHeld, OwnerKind
from meshd.core.job_requests import JobAdmitted, WorkerSubmission
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.job_admission import reclaim_blobs
from meshd.daemon.handlers.job_placement import assess_nodes
from meshd.daemon.tasks import task_group
from protocols.errors import MeshError
from protocols.jobspec import JobSpec
from protocols.types import SECOND, Cid, NodeId

if TYPE_CHECKING:
    from meshd.apps.executor.worker_pipe import WorkerPipe
    from meshd.daemon.applications.streams import MeshStream

SCOUT_S = 10.0
"""Time for which a new executor in a lattice looks for far nodes before it is refused."""


class PoolDriver:
    """The I/O around the pool of one executor, in a real daemon or a simulated one."""

    def __init__(
        self,
        context: DaemonContext,
        name: str,
        spec: JobSpec,
        request: OpenExecutorRequest,
        report: Callable[[ExecutorReport], None],
    ) -> None:
        self._context = context
        self._spec = spec
        self._report = report
        assess = partial(assess_nodes, context)
        host = PoolHost(
            context.me, context.node, context.names.name_of, assess, context.clock.speed
        )
        self.pool = ExecutorPool(host, name, spec, request, Random(name), self._now())
        self._pipes: dict[int | None, tuple[MeshStream | WorkerPipe, trio.CancelScope]] = {}
        """The stream or local pipe of each running worker, and the scope in which it is relayed."""
        self._pinned: set[Cid] = set()
        self._timer = trio.CancelScope()

    async def find_nodes(self) -> None:
        """Look for a node that qualifies, or raise `MeshError` "no-candidates" with the reasons."""
        with trio.move_on_after(SCOUT_S):
            while (lookups := self.pool.scout(self._now())) is not None:
                self._perform(lookups)
                await trio.sleep(REVIEW_NS / SECOND)
        self.pool.check_nodes(self._now())

    async def run(self, wanted: Callable[[], Container[NodeId]] = tuple) -> None:
        """Keep workers placed until `close` is called and all of their jobs have ended.

        Args:
            wanted: Returns the nodes whose slots the daemon's other executors are waiting for.
        """
        for cid in self._spec.cids:
            self.pin(cid)
        self._report(ExecutorReport("opened", self.pool.name))
        while (deadline := self.pool.next_deadline()) is not None:
            with trio.CancelScope(deadline=deadline / SECOND) as self._timer:
                await trio.sleep(math.inf)
            for worker in self.pool.workers.values():
                if worker.number in self._pipes:
                    worker.pipe_error = self._pipes[worker.number][0].error
            effects = self.pool.wake(self._now(), wanted())
            self._perform([each for each in effects if not isinstance(each, WorkerSubmission)])
            await self._submit([each for each in effects if isinstance(each, WorkerSubmission)])
        for cid in sorted(self._pinned):
            self.unpin(cid)

    def close(self) -> None:
        """Release all workers, and place no more."""
        self._perform(self.pool.close(self._now()))

    def on_demand(self, demand: ExecutorDemand) -> None:
        """Pass the client's demand to the pool."""
        self.pool.on_demand(demand, self._now())
        self._perform([])

    def pin(self, cid: Cid) -> None:
        """Protect a stored blob from eviction until `unpin` or the end of the executor."""
        if cid not in self._pinned and not self.pool.is_closing:
            self._pinned.add(cid)
            reclaim_blobs(self._context, [cid])
            self._context.driver.post(BlobsHeld(OwnerKind.EXECUTOR, (self.pool.name, cid), (cid,)))

    def unpin(self, cid: Cid) -> None:
        if cid in self._pinned:
            self._pinned.remove(cid)
            self._context.driver.post(BlobsHeld(OwnerKind.EXECUTOR, (self.pool.name, cid), ()))

    def on_stream(self, stream: MeshStream | WorkerPipe, run: str) -> bool:
        """Accept the stream of a worker that has started, and return whether it was expected."""
        started = self.pool.on_stream(stream.node, run, self._now())
        if started is not None:
            self._pipes[started.worker] = (stream, trio.CancelScope())
            self._report(started)
        return started is not None

    def is_free(self, number: int) -> bool:
        """Return whether a worker is running, and no client has connected to it yet."""
        return number in self._pipes and not self.pool.workers[number].is_attached

    async def relay(
        self, number: int, body: AsyncIterator[bytes], write: Callable[[bytes], Awaitable[None]]
    ) -> None:
        """Copy bytes between a client and a worker until the worker has ended."""
        first = await anext(body, b"")
        if not first or not self.is_free(number):
            return
        stream, life = self._pipes[number]
        worker = self.pool.workers[number]
        worker.is_attached = True

        async def to_worker() -> None:
            try:
                with suppress(MeshError):  # The pool reports the stream's error.
                    await stream.send_all(first)
                async for data in body:
                    with suppress(MeshError):
                        await stream.send_all(data)
            finally:
                self._perform(self.pool.release(worker, self._now()))

        with life:
            async with task_group() as tasks:
                tasks.start_soon(to_worker)
                with suppress(MeshError):
                    while data := await stream.receive_some():
                        worker.has_spoken = True
                        await write(data)
                    worker.has_exited = True

    def _now(self) -> PoolTime:
        return PoolTime(round(trio.current_time() * SECOND), self._context.clock.now())

    async def _submit(self, jobs: list[WorkerSubmission]) -> None:
        try:
            for job in jobs:
                if not self.pool.is_closing:
                    facts = self._context.facts_for(size=len(job.spec))
                    await self._context.ask(job, JobAdmitted, facts)
        except MeshError as error:
            self._perform(self.pool.fail(error, self._now()))

    def _perform(self, effects: list[PoolEffect]) -> None:
        for effect in effects:
            assert not isinstance(effect, WorkerSubmission), "only `wake` adds workers"
            if not isinstance(effect, ExecutorReport):
                self._context.driver.post(effect)
                continue
            if effect.event == "ended" and effect.worker in self._pipes:
                stream, life = self._pipes.pop(effect.worker)
                life.cancel()
                stream.reset(MeshError("stream-closed", "the executor released the worker"))
            self._report(effect)
        self._timer.deadline = (self.pool.next_deadline() or 0) / SECOND
