"""API handlers for executors: their workers, the pipes to those workers, and stored values."""

from __future__ import annotations

import math
import secrets
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from functools import partial
from typing import TYPE_CHECKING

import trio
from msgspec.structs import replace

from meshd.apps.executor.piped_shards import PipedShards
from meshd.apps.executor.pool_driver import PoolDriver
from meshd.apps.executor.schema import ExecutorDemand, ExecutorReport, OpenExecutorRequest
from meshd.core.ports import WorkerPort
from meshd.daemon.access.owners import Holding, Inventory, WorkClaim
from meshd.daemon.access.rules import Subject
from meshd.daemon.access.work import RequestedWork
from meshd.daemon.accounting import current_submitter
from meshd.daemon.api.http import Duplex
from meshd.daemon.api.routes import Operation
from meshd.daemon.api.schema import JsonObject, StoredBlob
from meshd.daemon.applications.loader import Application, Applications
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.blobs import BlobsApi
from meshd.daemon.handlers.job_admission import admit, parse_spec, read_spec
from meshd.node.requests.job_admission import candidate_warnings, check_candidates, release_warnings
from meshd.scheduler.placement.job_keys import check_keys
from protocols import cid as cids
from protocols.errors import InputError, MeshError, NotFound
from protocols.stream import Target
from protocols.types import NodeId

if TYPE_CHECKING:
    from meshd.apps.executor.worker_pipe import WorkerPipe
    from meshd.daemon.applications.streams import MeshStream

EXECUTORS_MAX = 64
"""Maximum number of executors that are open on one daemon."""


class ExecutorsApi(Application):
    """The handlers for `/v1/executors`. An executor lasts as long as the request that opened it."""

    targets = ("worker",)

    def __init__(self, context: DaemonContext, applications: Applications) -> None:
        super().__init__(context, applications)
        self._pools: dict[str, PoolDriver] = {}
        self._claims: dict[str, WorkClaim] = {}

    def inventories(self) -> dict[Subject, Inventory]:
        return {"executor": self._inventory}

    def _inventory(self) -> dict[str, Holding]:
        holdings = {}
        for name, driver in self._pools.items():
            jobs = frozenset(worker.job for worker in driver.pool.workers.values())
            holdings[name] = Holding(not driver.pool.is_closing, self._claims[name], jobs)
        return holdings

    def work(self, request: OpenExecutorRequest) -> RequestedWork:
        """Describe the work that `open_executor` would start, with all workers that it may have."""
        spec = read_spec(self._context, request.spec)
        cores = max(work.limits.slots for work in spec.works)
        return RequestedWork.from_spec("", spec, request.workers * cores)

    def wrap_workers(self, workers: WorkerPort) -> WorkerPort:
        self._piped = PipedShards(self._context, workers, self._applications, self._on_stream)
        return self._piped

    async def start(self) -> None:
        self._applications.nursery.start_soon(self._piped.serve)

    async def accept(self, stream: MeshStream, target: Target) -> None:
        self._on_stream(stream, target.host)

    async def open_executor(self, request: OpenExecutorRequest) -> AsyncIterator[ExecutorReport]:
        """Keep workers placed and stream reports, until the executor is closed or the client left.

        Raises:
            InputError: "bad-job" or "blob-missing" if the worker's job is invalid.
            MeshError: "no-candidates" if no node qualifies, or "executors-full".
        """
        warnings = check_keys(parse_spec(self._context, request.spec), "an executor")
        spec = admit(self._context, request.spec)
        if not spec.piped or spec.guardians != 1:
            raise InputError("bad-job", "a worker's job must be piped, and have one guardian")
        if len(self._pools) >= EXECUTORS_MAX:
            message = f"a daemon has at most {EXECUTORS_MAX} open executors; shut one down first"
            raise MeshError("executors-full", message)
        # A worker causes at most three reports, and only the client's calls end workers quickly.
        reports, rows = trio.open_memory_channel[ExecutorReport](math.inf)
        name = f"x{secrets.token_hex(5)}"
        pool = PoolDriver(self._context, name, spec, request, reports.send_nowait)
        if request.wait_s:
            warnings += candidate_warnings(self._context, spec)
        else:
            check_candidates(self._context, spec)
            await pool.find_nodes()
        warning = "; ".join(warnings + release_warnings(self._context, spec))
        submitter = current_submitter.get()
        slots = self.work(request).slots
        self._claims[name] = WorkClaim(submitter.user, submitter.capability, slots)
        stream = self._while_read(name, pool, reports, rows)
        # The executor is opened before this returns, so that its token's next request counts it.
        return _beginning_with(replace(await anext(stream), message=warning), stream)

    async def _while_read(
        self,
        name: str,
        pool: PoolDriver,
        reports: trio.MemorySendChannel[ExecutorReport],
        rows: trio.MemoryReceiveChannel[ExecutorReport],
    ) -> AsyncGenerator[ExecutorReport]:
        def wanted() -> set[NodeId]:
            others = (each for each in self._pools.values() if each is not pool)
            return {node for each in others for node in each.pool.wanted}

        async def run() -> None:
            with reports:
                await pool.run(wanted)
            del self._pools[name]
            del self._claims[name]

        self._pools[name] = pool
        self._applications.nursery.start_soon(run)
        try:
            async for row in rows:
                yield row
        finally:
            pool.close()

    def close_executor(self, executor: str) -> JsonObject:
        """Release an executor's workers. Its stream of reports ends when their jobs have ended."""
        self._find(executor).close()
        return {}

    def report_demand(self, executor: str, request: ExecutorDemand) -> JsonObject:
        """Record whether an executor has calls, and which workers may give up their slots."""
        self._find(executor).on_demand(request)
        return {}

    async def put_value(self, executor: str, chunks: AsyncIterator[bytes]) -> StoredBlob:
        """Store a blob, and protect it from eviction until it is dropped or the executor ends."""
        pool = self._find(executor)
        stored = await BlobsApi(self._context).put(chunks)
        pool.pin(cids.check(stored.cid))
        return stored

    def drop_value(self, executor: str, cid: str) -> JsonObject:
        """Allow the eviction of a blob that the executor has stored."""
        self._find(executor).unpin(cids.check(cid, InputError))
        return {}

    def worker_pipe(self, executor: str, worker: int, body: AsyncIterator[bytes]) -> Duplex:
        """Join the request's body and its response to a worker's pipe.

        The end of the body releases the worker. An empty body only checks that the worker exists.

        Raises:
            NotFound: "unknown-executor", or "worker-lost" if the worker is not running or is taken.
        """
        pool = self._find(executor)
        if not pool.is_free(worker):
            raise NotFound("worker-lost", f"executor {executor} has no free worker {worker}")
        return Duplex(partial(pool.relay, worker, body))

    def _find(self, executor: str) -> PoolDriver:
        if executor not in self._pools:
            raise NotFound("unknown-executor", f"no executor {executor!r} is open on this daemon")
        return self._pools[executor]

    def _on_stream(self, stream: MeshStream | WorkerPipe, run: str) -> None:
        pool = self._pools.get(run.partition("-")[0])
        if pool is None or not pool.on_stream(stream, run):
            raise MeshError("unknown-executor", "no executor is waiting for this worker")


async def _beginning_with(
    first: ExecutorReport, rest: AsyncGenerator[ExecutorReport]
) -> AsyncIterator[ExecutorReport]:
    async with aclosing(rest):
        yield first
        async for row in rest:
            yield row


APPLICATIONS = {"executors": ExecutorsApi}
"""The handlers that the daemon creates, by the name under which its API object has them."""

OPERATIONS = (
    Operation(
        "POST",
        "/v1/executors",
        "Keep an executor's workers running, and report on them until this request ends",
        ExecutorsApi.open_executor,
        starts=ExecutorsApi.work,
    ),
    Operation(
        "POST",
        "/v1/executors/{executor}/workers/{worker:int}",
        "Stream calls to a worker and its answers back (full duplex)",
        ExecutorsApi.worker_pipe,
    ),
    Operation(
        "POST",
        "/v1/executors/{executor}/demand",
        "Report whether an executor has calls, and which of its workers are idle",
        ExecutorsApi.report_demand,
    ),
    Operation(
        "PUT",
        "/v1/executors/{executor}/values",
        "Store the request body as a blob that is pinned while the executor is open",
        ExecutorsApi.put_value,
        status=201,
    ),
    Operation(
        "POST",
        "/v1/executors/{executor}/values/{cid}/drop",
        "Unpin a blob that an executor has stored",
        ExecutorsApi.drop_value,
    ),
    Operation(
        "POST",
        "/v1/executors/{executor}/close",
        "Release an executor's workers",
        ExecutorsApi.close_executor,
    ),
)
"""The HTTP operations of this application."""
