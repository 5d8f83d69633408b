"""The caller's side of an executor in its daemon: keeps workers placed, and reports on them.

Each worker is the only shard of a job of its own, which this node coordinates without guardians.
The scheduler chooses its node among those with a free slot. The worker counts as started when that
node opens a stream for its pipe, and as ended when its shard ends or is taken from the node. Calls
are not seen here: the client batches and retries them.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import TYPE_CHECKING, Any

import msgspec
import trio
from msgspec.structs import replace

from meshd.apps.executor.schema import WORKERS_MAX, ExecutorReport, OpenExecutorRequest
from meshd.core import BlobUnwanted, BlobWanted, JobCancelled, JobSubmitted
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.job_placement import assess_nodes
from meshd.scheduler.jobs.shard_runner import FETCH_NS
from meshd.scheduler.jobs.states import JobStatus, JobView, Phase
from meshd.scheduler.placement.candidates import Candidate
from meshd.scheduler.placement.constraints import PlacementConstraints
from meshd.scheduler.placement.node_loads import QUEUE_MAX
from meshd.scheduler.placement.request import PlacementRequest
from meshd.scheduler.zones.scout import Scout
from protocols.errors import MeshError
from protocols.jobspec import JobSpec
from protocols.types import SECOND, Cid, JobId, NodeId

if TYPE_CHECKING:
    from meshd.apps.executor.worker_pipe import WorkerPipe
    from meshd.daemon.applications.streams import MeshStream

TICK_S = 0.1
"""Interval at which the workers' jobs are checked."""

SEARCH_S_PER_NODE = 2e-4
"""Time, for each known node, between two searches for free slots, which keeps their cost low."""

NO_NODE_S = 120.0
"""Default time for which a running executor waits for a node to qualify before it fails."""

WAITING_S = 5.0
"""Time after which a worker that waits for a slot is reported, or moved to a free slot."""

UNHEARD_S = 20.0
"""Time after which a worker that has not started on a node whose load is unknown is moved.

It doubles whenever that happens, because the mesh may merely be slow.
"""

SCOUT_S = 10.0
"""Time for which a new executor in a lattice looks for far nodes before it is refused."""

RELEASE_S = 3.0
"""Time that a released worker's job has to complete with a receipt, before it is cancelled."""

LAST_BYTES_S = 30.0
"""Time for which a worker's last answers may still arrive after its shard has ended."""

ATTACH_S = 60.0
"""Time within which the client must connect to the pipe of a worker that has started."""

AVOID_S = 30.0
"""Time for which a node on which a worker could not start is used only if no other qualifies."""

RETIRE_SHARE = 0.5
"""Share of its time limit after which a worker is renewed. The rest is left for its last call."""

LEAVING_SHARE = 0.5
"""Share of `estimate_s` by which a worker retires before it leaves its region or sunlight."""

_REASONS_LISTED = 3
"""Number of nodes whose reasons a refusal lists."""


@dataclass(slots=True, eq=False)
class PlacedWorker:
    """One worker, from the submission of its job until that job has ended."""

    number: int
    index: int
    job: JobId
    submitted_at: float
    node: NodeId | None = None
    """The node that runs the worker. Before it starts, None if there are several choices."""
    stream: MeshStream | WorkerPipe | None = None
    """The stream of a worker on another node, or the pipe of one on this node."""
    epoch: int = 0
    """The epoch of the lease under which the worker started."""
    started_at: float = math.inf
    is_attached: bool = False
    has_spoken: bool = False
    """Whether the worker's program has written to its pipe, which shows that it can run."""
    has_exited: bool = False
    """Whether all that the program wrote, up to its exit, has been passed to the client."""
    is_retiring: bool = False
    lost_at: float = math.inf
    """The time at which the end of the worker's shard was first seen."""
    ended_at: float | None = None
    """The time at which the worker's end was reported, after which its index is free."""
    life: trio.CancelScope = field(default_factory=trio.CancelScope)
    """The scope in which the worker's pipe is relayed to the client."""


class ExecutorPool:
    """Places, watches and replaces the workers of one executor."""

    def __init__(
        self,
        context: DaemonContext,
        name: str,
        spec: JobSpec,
        request: OpenExecutorRequest,
        report: Callable[[ExecutorReport], None],
    ) -> None:
        self.name = name
        self.workers: dict[int, PlacedWorker] = {}
        self._context = context
        self._spec = spec
        self._size = request.workers
        self._wait_s = NO_NODE_S if request.wait_s is None else request.wait_s
        self._report = report
        calls = context.node.roll_calls
        self._zones = calls.directory if calls else None
        self._scout = Scout(context.me, name[:5], context.node.router, self._zones, Random())
        self._numbers = 0
        self._pinned: set[Cid] = set()
        self._avoided: dict[NodeId, float] = {}
        self._is_closing = False
        self._changed = trio.Event()
        self._search_at = 0.0
        self._unheard_s = UNHEARD_S
        self._qualified_at = trio.current_time()
        """The last time at which the executor had a worker, or a node qualified for one."""
        self._warn_at = trio.current_time() + WAITING_S

    async def run(self) -> None:
        """Keep workers placed until `close` is called and all of their jobs have ended."""
        for cid in self._spec.cids:
            self.pin(cid)
        self._report(ExecutorReport("opened", self.name))
        while self.workers or not self._is_closing:
            self._changed = trio.Event()
            for worker in list(self.workers.values()):
                self._review(worker, trio.current_time())
            try:
                await self._grow(trio.current_time())
            except MeshError as error:
                self._report(
                    ExecutorReport("failed", self.name, code=error.code, message=error.message)
                )
                self.close()
            with trio.move_on_after(TICK_S / 10 if self._is_closing else TICK_S):
                await self._changed.wait()
        for cid in list(self._pinned):
            self.unpin(cid)

    def close(self) -> None:
        """Release all workers, and place no more."""
        self._is_closing = True
        for worker in self.workers.values():
            self.release(worker)
        self._changed.set()

    def release(self, worker: PlacedWorker) -> None:
        """Close a worker's pipe, on which it exits and its job completes."""
        if worker.stream is None and worker.ended_at is None:
            self._context.driver.post(JobCancelled(worker.job))
        self._end(worker, "released", "the executor released it")

    def pin(self, cid: Cid) -> None:
        """Protect a stored blob from eviction until `unpin` or the end of the executor."""
        if cid not in self._pinned and not self._is_closing:
            self._pinned.add(cid)
            self._context.driver.post(BlobWanted(cid, self._context.me, FETCH_NS))

    def unpin(self, cid: Cid) -> None:
        if cid in self._pinned:
            self._pinned.remove(cid)
            self._context.driver.post(BlobUnwanted(cid))

    def on_stream(self, stream: MeshStream | WorkerPipe, run: str) -> bool:
        """Accept the stream of a worker that has started, and return whether it was expected."""
        for worker in self.workers.values():
            view = self._view(worker)
            if view is None or worker.stream is not None or worker.ended_at is not None:
                continue
            row = view.rows[0]
            if (run, stream.node) == (f"{worker.job}/0/{row.epoch}", row.holder):
                worker.stream = stream
                worker.node = stream.node
                worker.epoch = row.epoch
                worker.started_at = trio.current_time()
                self._tell("started", worker)
                return True
        return False

    async def find_nodes(self) -> None:
        """Look for far nodes until one qualifies, for at most `SCOUT_S`, if there may be any."""
        with trio.move_on_after(SCOUT_S if self._zones else 0):
            while not self._usable(self._assess(), trio.current_time()):
                self._look_farther()
                await trio.sleep(TICK_S)

    def check_nodes(self) -> None:
        """Raise `MeshError` "no-candidates", with the reasons, if no node qualifies now."""
        nodes = self._assess()
        if not any(isinstance(standing, Candidate) for _, standing in nodes):
            raise self._refusal(nodes)

    # --- workers that exist ---------------------------------------------------------------------

    def _review(self, worker: PlacedWorker, now: float) -> None:
        view = self._view(worker)
        if view is None:
            self._end(worker, "unknown-job", "its job was lost")
            del self.workers[worker.number]
        elif worker.ended_at is not None:
            if view.row.status is not JobStatus.RUNNING:
                del self.workers[worker.number]
            elif now >= worker.ended_at + RELEASE_S:
                self._context.driver.post(JobCancelled(worker.job))
        elif (ending := self._ending(worker, view, now)) is not None:
            if view.rows[0].phase is not Phase.FINISHED:
                self._context.driver.post(JobCancelled(worker.job))
            if not worker.has_spoken and worker.node is not None:
                self._avoided[worker.node] = now + AVOID_S
            self._end(worker, *ending)
        elif reason := self._reason_to_retire(worker, view, now):
            worker.is_retiring = True
            self._tell("retiring", worker, message=reason)

    def _ending(
        self, worker: PlacedWorker, view: JobView, now: float
    ) -> tuple[str, str, bool] | None:
        """Return why a worker has ended and whether it crashed, or None if it has not ended."""
        row = view.rows[0]
        error = worker.stream and worker.stream.error
        if row.failures or row.phase in (Phase.FINISHED, Phase.DELIVERED):
            worker.node = worker.node or row.holder
            worker.lost_at = min(worker.lost_at, now)
            is_draining = worker.stream is not None and not worker.has_exited and not error
            if is_draining and now < worker.lost_at + LAST_BYTES_S:
                return None
            message = row.message or "its process exited"
            return row.code or "crashed", message, worker.has_exited
        if view.row.status is not JobStatus.RUNNING:
            return view.row.code, f"its job ended [{view.row.code}]", False
        if worker.stream is None:
            return None
        if row.epoch != worker.epoch or row.holder != worker.node:
            return "worker-lost", "its node failed, or took the slot back", False
        if error:
            return "worker-lost", error.message, False
        if not worker.is_attached and now > worker.started_at + ATTACH_S:
            return "time-out", f"the client did not connect to it within {ATTACH_S:g} s", False
        if reason := self._position_fault(worker, 1e-3):
            return "worker-lost", f"its node no longer qualifies: {reason}", False
        return None

    def _reason_to_retire(self, worker: PlacedWorker, view: JobView, now: float) -> str:
        """Return why a running worker should now begin to retire, or "" if it should not."""
        if worker.stream is None or worker.is_retiring:
            return ""
        spec = self._spec
        mission_s = (self._context.clock.now() - view.row.submitted_at) / SECOND
        used = max((now - worker.started_at) / spec.limits.wall_s, mission_s / spec.deadline_s)
        if used >= RETIRE_SHARE:
            return "it was renewed before its time limit"
        reason = self._position_fault(worker, spec.estimate_s * LEAVING_SHARE)
        return reason and f"its node is about to stop qualifying: {reason}"

    def _position_fault(self, worker: PlacedWorker, ahead_s: float) -> str:
        """Return why a worker's node leaves its region, sunlight or service in this time, or ""."""
        placement = self._spec.placement
        has_outages = worker.node in self._context.node.router.outages.schedules
        if worker.node is None or not (placement.region or placement.sunlit or has_outages):
            return ""
        request = self._request(replace(self._spec, estimate_s=ahead_s))
        candidate = Candidate(worker.node, 1, 0, 1.0, 0, 0)
        constraints = PlacementConstraints(self._context.node.router)
        reason = constraints.reasons(request, [candidate], self._context.clock.now())
        return reason.get(worker.node, "").removesuffix(", before the shard would end")

    def _end(self, worker: PlacedWorker, code: str, message: str, crashed: bool = False) -> None:
        if worker.ended_at is not None:
            return
        worker.ended_at = trio.current_time()
        worker.life.cancel()
        if worker.stream is not None:
            worker.stream.reset(MeshError("stream-closed", "the executor released the worker"))
        self._tell("ended", worker, code=code, message=message, crashed=crashed)
        self._changed.set()

    # --- new workers ----------------------------------------------------------------------------

    async def _grow(self, now: float) -> None:
        """Submit workers for the free slots. An executor without any also queues one.

        Raises:
            MeshError: "no-candidates" if no node has qualified for too long, or the reason why a
                job cannot be accepted.
        """
        live = [worker for worker in self.workers.values() if worker.ended_at is None]
        starting = [worker for worker in live if worker.stream is None]
        if len(starting) < len(live):
            self._qualified_at = now
            self._warn_at = now + WAITING_S
        if self._is_closing or now < self._search_at or (len(live) == self._size and not starting):
            return
        nodes = self._assess()
        self._search_at = now + len(nodes) * SEARCH_S_PER_NODE
        able = self._usable(nodes, now)
        holders = {worker: self._holder_of(worker) for worker in live}
        slots = _free_slots(able, Counter([*holders.values(), *self._other_holders()]))
        if all(each.node in self._avoided for each in slots) and len(live) < self._size:
            self._look_farther()
        self._watch_wait(nodes, bool(able), len(slots), now)
        if slots:
            self._release_stuck(starting, able, now)
        self._release_unheard(starting, now)
        if None not in holders.values():  # Otherwise it is not known yet which slots stay free.
            indexes = sorted(set(range(self._size)).difference(worker.index for worker in live))
            if slots:
                await self._fill(indexes[: len(slots)], slots)
            elif able and not live:
                await self._submit(indexes[0], able)

    def _release_stuck(
        self, starting: list[PlacedWorker], able: list[Candidate], now: float
    ) -> None:
        """Release the workers that have waited long for a slot, so that they can use a free one."""
        crowded = {each.node for each in able if each.room < QUEUE_MAX}
        for worker in starting:
            view = self._view(worker)
            holder = view and view.rows[0].holder
            if (holder is None or holder in crowded) and now > worker.submitted_at + WAITING_S:
                self.release(worker)

    def _release_unheard(self, starting: list[PlacedWorker], now: float) -> None:
        """Release the workers that are slow to start on nodes whose beacons do not reach this one.

        Such a node seems idle although it holds a worker, which may be queued behind other work.
        Building a Python environment takes any time, so those workers are left alone.
        """
        loads = self._context.node.scheduler.loads
        for worker in () if self._spec.environments else starting:
            holder = self._holder_of(worker)
            if holder is not None and now > worker.submitted_at + self._unheard_s:
                beacon, _ = loads.view(self._context.clock.now()).get(holder, (None, 0))
                if beacon == loads.idle_beacon(holder):
                    self._avoided[holder] = now + NO_NODE_S
                    self._unheard_s *= 2
                    self.release(worker)

    def _look_farther(self) -> None:
        """Look up nodes beyond the neighbourhood that suit a worker, if there may be any."""
        now = self._context.clock.now()
        end = now + round(self._spec.estimate_s * SECOND)
        for event in self._scout.search(self._spec.placement, now, now, end):
            self._context.driver.post(event)

    def _other_holders(self) -> list[NodeId | None]:
        """Return the node of each worker of this daemon's other executors."""
        own = {worker.job for worker in self.workers.values()}
        jobs = self._context.node.scheduler.coordinator.store.running.values()
        return [job.shards[0].holder for job in jobs if job.row.spec.piped and job.name not in own]

    async def _fill(self, indexes: list[int], slots: list[Candidate]) -> None:
        """Submit workers, each with its own share of the free slots, so that none has to queue."""
        constraints = PlacementConstraints(self._context.node.router)
        for turn, index in enumerate(indexes):
            if self._is_closing:
                return
            if not self._spec.placement.spread:
                await self._submit(index, slots[turn :: len(indexes)])
                continue
            now = self._context.clock.now()
            groups = constraints.eligible_groups(self._request(self._spec), slots, now)
            for chosen in [each for _, group in groups for each in group][:1]:
                slots.remove(chosen)
                await self._submit(index, [chosen])

    def _usable(self, nodes: list[tuple[NodeId, Candidate | str]], now: float) -> list[Candidate]:
        """Return the nodes that qualify, without those to avoid unless there is nothing else."""
        self._avoided = {node: until for node, until in self._avoided.items() if until > now}
        able = [standing for _, standing in nodes if isinstance(standing, Candidate)]
        preferred = [each for each in able if each.node not in self._avoided]
        has_worker = any(worker.ended_at is None for worker in self.workers.values())
        return preferred if preferred or has_worker else able

    def _watch_wait(
        self, nodes: list[tuple[NodeId, Candidate | str]], qualifies: bool, free: int, now: float
    ) -> None:
        """Report a long wait for a worker, and give up if no node has qualified for too long."""
        if qualifies:
            self._qualified_at = now
        elif now > self._qualified_at + self._wait_s:
            raise self._refusal(nodes)
        if now >= self._warn_at and not free:
            self._warn_at = math.inf
            busy = "every slot of the nodes that qualify is in use"
            if self._spec.environments:
                busy = "the nodes are still building its Python environment, or have no free slot"
            message = busy if qualifies else self._reasons(nodes)
            self._report(ExecutorReport("waiting", self.name, message=message))

    async def _submit(self, index: int, able: list[Candidate]) -> None:
        """Submit the job of one worker, limited to these nodes, which also rules out stealing."""
        context = self._context
        self._numbers += 1
        job = JobId(f"{self.name}-{self._numbers}")
        nodes = tuple(dict.fromkeys(each.node for each in able))[:WORKERS_MAX]
        worker = PlacedWorker(self._numbers, index, job, trio.current_time())
        worker.node = nodes[0] if len(nodes) == 1 else None
        placement = replace(self._spec.placement, nodes=nodes, spread="")
        # Run times are learned by name, and one worker's life says nothing about the next one's.
        name = f"{self._spec.name[:80]} worker {index} ({job})"
        data = msgspec.msgpack.encode(replace(self._spec, name=name, placement=placement))
        context.check_store(len(data))
        self.workers[worker.number] = worker
        await context.driver.submit(JobSubmitted(job, data))
        if self._view(worker) is None:
            raise MeshError("book-full", "the daemon has too many running jobs to add a worker")

    def _assess(self) -> list[tuple[NodeId, Candidate | str]]:
        return assess_nodes(self._context, self._request(self._spec), self._context.clock.now())

    def _request(self, spec: JobSpec) -> PlacementRequest:
        live = (worker for worker in self.workers.values() if worker.ended_at is None)
        busy = tuple(worker.node for worker in live if worker.node is not None)
        return PlacementRequest(JobId(""), spec, spec, (0,), self._context.me, busy_nodes=busy)

    def _refusal(self, nodes: list[tuple[NodeId, Candidate | str]]) -> MeshError:
        advice = "pass wait_s to wait longer for one"
        return MeshError("no-candidates", f"{self._reasons(nodes)}; {advice}")

    def _reasons(self, nodes: list[tuple[NodeId, Candidate | str]]) -> str:
        name_of = self._context.names.name_of
        reasons = [f"{name_of(node)}: {why}" for node, why in nodes if isinstance(why, str)]
        some = "; ".join(reasons[:_REASONS_LISTED])
        far = ", and no far satellite that could has answered" if self._zones else ""
        return f"none of the {len(nodes)} nodes known here can run a worker now ({some}){far}"

    def _holder_of(self, worker: PlacedWorker) -> NodeId | None:
        view = self._view(worker)
        return (view and view.rows[0].holder) or worker.node

    def _view(self, worker: PlacedWorker) -> JobView | None:
        return self._context.node.scheduler.coordinator.find(worker.job)

    def _tell(self, event: Any, worker: PlacedWorker, **more: Any) -> None:
        node = worker.node or ""
        name = self._context.names.name_of(worker.node) if worker.node else ""
        self._report(
            ExecutorReport(
                event, self.name, worker.number, worker.index, worker.job, node, name, **more
            )
        )


def _free_slots(able: list[Candidate], own: Counter[NodeId | None]) -> list[Candidate]:
    """List each node once for each of its free slots: all first slots, then all second ones.

    Args:
        own: The number of this daemon's workers on each node, which a beacon may not show.
    """
    free = [(each, min(each.room - QUEUE_MAX, each.slots - own[each.node])) for each in able]
    most = min(WORKERS_MAX, max((count for _, count in free), default=0))
    return [each for turn in range(most) for each, count in free if count > turn]
