"""Run the requests of a replica of an ONNX model or a language model, in a model worker."""

import os
from collections import deque
from typing import NamedTuple, TypeAlias

import trio
from msgspec.structs import replace

from meshd.apps.serving.forwarded_steps import ForwardedSteps
from meshd.apps.serving.gpu_claims import GpuClaims
from meshd.apps.serving.hosted_replica import HostedReplica
from meshd.apps.serving.logic.kv_caches import ANSWERS_MAX, KvCache, KvCaches
from meshd.apps.serving.logic.request_queue import RequestQueue
from meshd.apps.serving.messenger import ModelMessenger
from meshd.apps.serving.model_calls import (
    ForkCache,
    FreeCache,
    OpenModel,
    RunFrames,
    RunStep,
    WriteRows,
)
from meshd.apps.serving.model_worker import ModelWorker
from meshd.apps.serving.model_workers import MODEL_FILE, model_worker_with
from meshd.core.gpus import GPU_SHORTAGE
from meshd.daemon.context import DaemonContext
from meshd.host.adapters.timeouts import real_now
from meshd.host.jobfiles.onnx_weights import WEIGHTS_FILE
from meshd.host.workers.accelerators import serving_accelerators, usable_accelerators
from meshd.host.workers.child.process_tree import cpu_times
from protocols.bounds import TEXT_MAX
from protocols.errors import MeshError
from protocols.features import accelerators_in
from protocols.jobspec import ANY_ACCELERATOR
from protocols.serve import (
    NOT_LOADED,
    CacheMiss,
    CacheRows,
    DropCache,
    Infer,
    Inferred,
    Load,
    Rejected,
    SampledToken,
    Step,
)
from protocols.types import MILLISECOND, SECOND, Duration, Instant, NodeId

QUEUED_MAX = 1_024
"""Maximum number of requests queued at one replica. Further ones are rejected as "replica-busy"."""

QUEUED_BYTES_MAX = 256 << 20
"""Maximum total payload size of the requests queued at one replica."""

BATCH_MAX = 16
"""Maximum number of frames passed to a model worker in one batch."""

BATCH_BYTES_MAX = 16 << 20
"""Maximum total input size of the frames in one batch."""

EMBEDDING_BATCH_NS = 30 * MILLISECOND
"""Time for which a batch of texts is sized, because a new request has to wait for its end."""

THREADS_MAX = 8
"""Maximum number of threads of a language model's replica, which has one for each slot."""

COPY_TOKENS = 4
"""Number of tokens after which a stage copies its new KV cache rows to its standby.

After a failover, the standby recomputes the rows that it has not received.
"""

ENDED_ANSWERS_MAX = 256
"""Number of finished sessions that a replica remembers as tombstones.

A `DropCache` message can overtake the session's last step, which must not recreate the cache.
"""

Work: TypeAlias = Infer | Step | CacheRows | DropCache
"""Any message that a replica processes through its request queue."""


class _Queued(NamedTuple):
    """A request in a replica's queue, with its sender and its arrival time."""

    node: NodeId
    work: Work
    at: Instant

    @property
    def size(self) -> int:
        match self.work:
            case Infer(inputs=data) | Step(data=data) | CacheRows(rows=data):
                return len(data)
        return 0


class LoadedPart(HostedReplica):
    """A replica on this node: a whole model, or one stage of a model, loaded in a worker process.

    Frames are queued fairly among their sessions, so that a single query does not wait behind a
    bulk request. The requests of a language model are processed in arrival order.
    """

    def __init__(
        self,
        context: DaemonContext,
        messenger: ModelMessenger,
        claims: GpuClaims,
        controller: NodeId,
        load: Load,
    ) -> None:
        super().__init__(context, messenger, claims, controller, load)
        self._accelerator = load.accelerator or ANY_ACCELERATOR
        self._queue = RequestQueue[_Queued]()
        self._running: list[_Queued] = []
        """The requests that have left the queue, which `abandon` rejects if the worker fails."""
        self._batch_bytes = BATCH_BYTES_MAX if load.spec.vocabulary is None else 0
        """The input size up to which a frame is joined by others in the next batch."""
        self._wakeup = trio.lowlevel.ParkingLot()
        self._caches = KvCaches()
        self._forwarded = ForwardedSteps()
        self._ended: deque[int] = deque(maxlen=ENDED_ANSWERS_MAX)
        self._batches: bool | None = None
        self._busy_ns = 0
        self._busy_since: Instant | None = None
        self._threaded_pid: int | None = None
        """The id of the worker's process, if that may have several threads."""
        self._cpu_ns = 0

    @property
    def computed_ns(self) -> Duration:
        """The CPU time of a worker with several threads, or else the time spent on requests."""
        if (pid := self._threaded_pid) is None:
            return self._worked_ns
        seconds = (cpu_times([pid]) or {}).get(pid, 0.0)  # An ended worker keeps its last figure.
        self._cpu_ns = max(self._cpu_ns, round(seconds * SECOND))
        return self._cpu_ns

    @property
    def _worked_ns(self) -> Duration:
        """The total time that the replica has spent on requests, including the current one."""
        return self._busy_ns + (0 if self._busy_since is None else real_now() - self._busy_since)

    async def run(self) -> None:
        with self.lease:
            await self._serve()

    async def _serve(self) -> None:
        spec = self._spec
        assert spec.kind != "server"
        part = self._spec.parts[self._stage]
        files = {MODEL_FILE: part.model} | ({WEIGHTS_FILE: part.weights} if part.weights else {})
        advertised = accelerators_in(self._context.node.config.features)
        offered = serving_accelerators(advertised, self._context.config.accelerator)
        offered = usable_accelerators(offered, has_gpu=bool(self.demand.gpus))
        claim = self._claim_gpus
        async with model_worker_with(
            self._context, files, self.controller, self.model, claim
        ) as worker:
            path = str(worker.folder / MODEL_FILE)
            takes_tokens = spec.vocabulary is not None
            call = OpenModel(
                spec.kind, path, spec.memory_bytes, spec.context, offered, takes_tokens
            )
            if spec.kind == "chat" and self._context.laboratory.open_model_worker is None:
                threads = min(self._context.config.slots, os.process_cpu_count() or 1, THREADS_MAX)
                call = replace(call, threads=threads)
                self._threaded_pid = worker.pid if threads > 1 else None
            await worker.ask(replace(call, accelerator=self._accelerator, gpus=self.demand))
            self.state = "ready"
            self.report()
            while True:
                while not self._queue:
                    await self._wakeup.park()
                self._busy_since = real_now()
                self._running = [self._queue.pop()]
                await self._work(worker)
                self._running = []
                self._busy_ns += real_now() - self._busy_since
                self._busy_since = None

    def report(self) -> None:
        """Send the replica's state and utilisation to its controller, and free idle KV caches."""
        now = real_now()
        state = replace(self._status(self._worked_ns, now), batches=self._batches)
        self._messenger.send(self.controller, state)
        for session in self._forwarded.pending_sessions():
            self._caches.touch(session, now)
        for session in self._caches.idle(now):
            self.take(self.controller, DropCache(self._spec.id, session))

    def take(self, node: NodeId, work: Work) -> None:
        """Queue a request from a node, or reject it as "not-loaded", "replica-busy" or
        "over-quota".
        """
        queued = _Queued(node, work, real_now())
        if self.state != "ready" or isinstance(work, Infer) != (self._spec.kind == "onnx"):
            return reject(self._messenger, node, work, NOT_LOADED, "the model is not loaded here")
        is_full = len(self._queue) + len(self._running) >= QUEUED_MAX
        if is_full or self._queue.size + queued.size > QUEUED_BYTES_MAX:
            return reject(self._messenger, node, work, "replica-busy", "the request queue is full")
        is_first_step = isinstance(work, Step) and _is_first(work)
        is_counted = isinstance(work, Infer) or is_first_step
        if is_counted and (message := self._over_quota(node, queued.at)):
            return reject(self._messenger, node, work, "over-quota", message)
        flow = (node, work.session) if isinstance(work, Infer) else None
        self._queue.push(flow, queued, queued.size)
        self._wakeup.unpark_all()

    def end_answer(self, node: NodeId, drop: DropCache) -> None:
        """Free the KV cache of a finished session, and ignore any of its steps that
        arrive later.
        """
        self._ended.append(drop.session)
        self.take(node, drop)

    def abandon(self) -> None:
        """Reject all queued requests after the replica has stopped, so that clients retry
        elsewhere.
        """
        super().abandon()
        while self._queue:
            self._running.append(self._queue.pop())
        for node, work, _ in self._running:
            self.take(node, work)

    async def _work(self, worker: ModelWorker) -> None:
        """Process the request that has just left the queue."""
        node, work, _ = self._running[0]
        match work:
            case Infer():
                await self._infer(worker)
            case Step() | CacheRows() if work.session in self._ended:
                pass
            case Step() if self._forwarded.is_under_way(work, real_now()):
                pass
            case Step():
                await self._step(worker, node, work)
            case CacheRows():
                cache = self._caches.open(work.session, real_now())
                await self._free_caches(worker)
                if cache is not None and work.position <= cache.held:
                    reply = await worker.call(WriteRows(work.session, work.position, work.rows))
                    cache.held = max(cache.held, work.position + reply.row_count)
            case DropCache():
                self._forwarded.forget(work.session)
                self._caches.end(work.session, real_now(), retain=bool(work.retain))
                await self._free_caches(worker)

    def _fill_batch(self) -> int:
        """Add frames from the queue to the running one, and return the size of all their inputs."""
        size = self._running[0].size
        frames_max = 1 if self._batches is False else BATCH_MAX
        while self._queue and len(self._running) < frames_max:
            if size + self._queue.next_size > self._batch_bytes:
                break
            size += self._queue.next_size
            self._running.append(self._queue.pop())
        return size

    async def _infer(self, worker: ModelWorker) -> None:
        """Run a batch of frames from the head of the queue, and send each client its result."""
        began = real_now()
        size = self._fill_batch()
        frames = [work for _, work, _ in self._running if isinstance(work, Infer)]
        reply = await worker.ask(RunFrames([frame.inputs for frame in frames]))
        if self._grant and not await self._context.gpus.are_sound(self._grant):
            raise MeshError(GPU_SHORTAGE, "its GPU is faulty")
        self._batches = reply.batches
        if self._spec.vocabulary is not None:
            fitting = size * EMBEDDING_BATCH_NS // max(1, real_now() - began)
            self._batch_bytes = min(BATCH_BYTES_MAX, fitting)
        before_ns = 0
        for (node, _, at), frame, result in zip(self._running, frames, reply.frames, strict=True):
            if result.code:
                reject(self._messenger, node, frame, result.code, result.message)
                continue
            times = began - at + before_ns, result.compute_ns
            self._messenger.send(node, Inferred(frame.session, frame.number, result.data, *times))
            before_ns += 0 if reply.batches else result.compute_ns

    async def _free_caches(self, worker: ModelWorker) -> None:
        for session in self._caches.take_freed():
            await worker.call(FreeCache(session))

    async def _cache_for(self, worker: ModelWorker, step: Step) -> KvCache | None:
        """Return the KV cache for a step, filled from its prefix, or None if the stage is full."""
        cache = self._caches.admit(step.session, real_now(), step.prefix)
        await self._free_caches(worker)
        if cache and step.prefix and cache.held < (tokens := self._caches.reusable(step.prefix)):
            reply = await worker.call(ForkCache(step.session, step.prefix.session, tokens))
            cache.held = max(cache.held, reply.row_count)
        return cache

    async def _step(self, worker: ModelWorker, node: NodeId, step: Step) -> None:
        """Run one step, and send the result to the next stage or the sampled token to the client.

        Report a cache miss instead if earlier tokens are missing from the KV cache. When a copy is
        due, also send the new cache rows to the standby.
        """
        if len(step.route) != len(self._spec.parts):
            return reject(
                self._messenger, node, step, "bad-input", "the route has the wrong length"
            )
        if (cache := await self._cache_for(worker, step)) is None:
            message = f"this stage is already generating {ANSWERS_MAX} answers"
            return reject(self._messenger, node, step, "replica-busy", message)
        if step.position > cache.held:
            return self._messenger.send(
                step.client, CacheMiss(step.session, step.attempt, cache.held)
            )
        standby = step.route[step.stage][1]
        end = step.position + step.tokens
        copied = min(cache.copied, step.position) if standby == cache.standby else 0
        is_due = standby is not None and (end % COPY_TOKENS == 0 or end - copied > COPY_TOKENS)
        run = RunStep(
            step.session,
            step.position,
            step.tokens,
            step.data,
            step.sampling,
            copied if is_due else None,
        )
        reply = await worker.call(run)
        if reply.code:
            return reject(self._messenger, node, step, reply.code, reply.message)
        cache.held = max(cache.held, end)
        cache.standby = standby
        cache.copied = copied + reply.row_count
        compute_ns = step.compute_ns + reply.compute_ns
        is_copied = step.is_copied and (standby is None or cache.copied == end)
        if (stage := step.stage + 1) < len(step.route):
            done = {"compute_ns": compute_ns, "is_copied": is_copied}
            onward = replace(step, stage=stage, data=reply.data, **done)
            queued = self._messenger.send_tracked(step.route[stage][0], onward)
            self._forwarded.add(step, queued, real_now())
        elif reply.tokens:
            sampled = SampledToken(step.session, end, reply.tokens[0], compute_ns, is_copied)
            self._messenger.send(step.client, sampled)
        if standby is not None and is_due:
            rows = CacheRows(step.model, step.session, step.stage, copied, reply.rows)
            self._messenger.send(standby, rows)


def _is_first(step: Step) -> bool:
    """Return whether a step is the one that opens its response, which counts in the quota."""
    start = step.prefix.tokens if step.prefix else 0
    return step.position == start and not (step.stage or step.attempt)


def reject(messenger: ModelMessenger, node: NodeId, work: Work, code: str, message: str) -> None:
    """Send a rejection to the client of a frame or a generation step.

    Other work is dropped silently: cache rows that a standby misses are recomputed when needed.
    """
    if isinstance(work, Infer):
        messenger.send(node, Rejected(work.session, work.number, code, message[:TEXT_MAX]))
    elif isinstance(work, Step):
        messenger.send(work.client, Rejected(work.session, work.attempt, code, message[:TEXT_MAX]))
