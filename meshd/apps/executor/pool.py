"""Decides where an executor's workers run, and when they retire or are replaced (sans-I/O).

Each worker is the only shard of a job of its own, which this node coordinates without guardians.
The scheduler chooses its node among those with a free slot. The worker counts as started when that
node opens a stream for its pipe, and as ended when its shard ends or is taken from the node. Calls
are not seen here: the client batches and retries them, and reports only its demand.

The pool reads its node's state but never changes it. `PoolDriver` performs the effects.
"""

import math
from collections import defaultdict
from collections.abc import Callable, Container, Mapping
from dataclasses import dataclass
from random import Random
from typing import Any, NamedTuple, TypeAlias

import msgspec
from msgspec.structs import replace

from meshd.apps.executor.contact_gaps import LongGaps
from meshd.apps.executor.schema import (
    WORKERS_MAX,
    ExecutorDemand,
    ExecutorReport,
    OpenExecutorRequest,
)
from meshd.base.waits import Backoff
from meshd.core import Event, JobCancelled
from meshd.core.job_requests import WorkerSubmission
from meshd.node.node import Node
from meshd.scheduler.jobs.states import JobStatus, JobView, Phase
from meshd.scheduler.placement.candidates import Candidate
from meshd.scheduler.placement.constraints import PlacementConstraints, advertised_by, memory_of
from meshd.scheduler.placement.eligibility import FailedNodes
from meshd.scheduler.placement.gpu_needs import gpu_room
from meshd.scheduler.placement.queue_room import QUEUE_MAX
from meshd.scheduler.placement.request import PlacementRequest
from meshd.scheduler.zones.scout import Scout
from protocols.errors import MeshError
from protocols.jobspec import JobSpec, Limits
from protocols.packet_labels import PacketLabel
from protocols.record import Beacon
from protocols.types import MILLISECOND, SECOND, Duration, Instant, JobId, NodeId

REVIEW_NS = 100 * MILLISECOND
"""Interval at which the workers' jobs are checked."""

IDLE_REVIEW_NS = SECOND
"""Interval at which an executor looks for a slot, once it has found none for `WAITING_NS`."""

SEARCH_NS_PER_NODE = MILLISECOND // 5
"""Time, for each known node, between two searches for free slots, which keeps their cost low."""

NO_NODE_NS = 120 * SECOND
"""Default time for which a running executor waits for a node to qualify before it fails."""

WAITING_NS = 5 * SECOND
"""Time after which a worker that waits for a slot is reported, or moved to a free slot."""

UNHEARD_BACKOFF = Backoff(20 * SECOND)
"""Time after which a worker that has not started on a node whose load is unknown is moved.

It doubles whenever that happens, because the mesh may merely be slow.
"""

RELEASE_NS = 3 * SECOND
"""Time that a released worker's job has to complete with a receipt, before it is cancelled."""

LAST_BYTES_NS = 30 * SECOND
"""Time for which a worker's last answers may still arrive after its shard has ended."""

ATTACH_NS = 60 * SECOND
"""Time within which the client must connect to the pipe of a worker that has started."""

AVOID_NS = 30 * SECOND
"""Time for which a node on which a worker could not start is used only if no other qualifies."""

RETIRE_SHARE = 0.5
"""Share of its time limit after which a worker is renewed. The rest is left for its last call."""

LEAVING_SHARE = 0.5
"""Share of `estimate_s` by which a worker retires before its node stops qualifying."""

PREDICTED_NODES = 16
"""Number of nodes without a long gap that a search looks for. Others are checked once chosen."""

_REASONS_LISTED = 3
"""Number of nodes whose reasons a refusal lists."""

AssessedNodes: TypeAlias = list[tuple[NodeId, Candidate | str]]
"""Each known node, nearest first, with its `Candidate` or the reason why it does not qualify."""


class PoolTime(NamedTuple):
    """The present on both of a daemon's clocks, which differ if mission time is accelerated."""

    real: Instant
    """The monotonic time, by which processes and streams are timed."""
    mission: Instant
    """The time of orbits, contacts and jobs."""


class PoolHost(NamedTuple):
    """The daemon's parts that a pool reads."""

    me: NodeId
    node: Node
    name_of: Callable[[NodeId], str]
    assess: Callable[[PlacementRequest, Instant], AssessedNodes]
    speed: float
    """The rate of mission time against real time."""


PoolEffect: TypeAlias = ExecutorReport | WorkerSubmission | Event
"""A report for the client, or an input for the node. A report of an end also closes that pipe."""


@dataclass(slots=True, eq=False)
class PlacedWorker:
    """One worker, from the submission of its job until that job has ended.

    The driver keeps the four fields about the pipe up to date. Times are real times.
    """

    number: int
    index: int
    job: JobId
    submitted_at: Instant
    node: NodeId | None = None
    """The node that runs the worker. Before it starts, None if there are several choices."""
    epoch: int = 0
    """The epoch of the lease under which the worker started."""
    started_at: Instant | None = None
    is_attached: bool = False
    """Whether the client has connected to the pipe."""
    has_spoken: bool = False
    """Whether the worker's program has written to its pipe, which shows that it can run."""
    has_exited: bool = False
    """Whether all that the program wrote, up to its exit, has been passed to the client."""
    pipe_error: MeshError | None = None
    is_retiring: bool = False
    asked_until: Instant = 0
    """The time before which the client is not asked again to give up the worker's slot."""
    blocks_since: Instant | None = None
    """The time since which other work has been queued on the node of this worker, while idle."""
    lost_at: Instant | None = None
    """The time at which the end of the worker's shard was first seen."""
    ended_at: Instant | None = None
    """The time at which the worker's end was reported, after which its index is free."""


class ExecutorPool:
    """The state machine that places, watches and replaces the workers of one executor.

    The node must have handled the jobs that one call of `wake` submits before the next call.
    """

    def __init__(
        self,
        host: PoolHost,
        name: str,
        spec: JobSpec,
        request: OpenExecutorRequest,
        rng: Random,
        now: PoolTime,
    ) -> None:
        self.name = name
        self.workers: dict[int, PlacedWorker] = {}
        self.is_closing = False
        self.wanted: frozenset[NodeId] = frozenset()
        """The full nodes on which the executor would start workers for calls that are waiting."""
        self._host = host
        self._node = host.node
        self._spec = spec
        self._size = request.workers
        self._wait_ns = NO_NODE_NS if request.wait_s is None else request.wait_s * SECOND
        calls = host.node.roll_calls
        self._zones = calls.directory if calls else None
        self._scout = Scout(
            host.me,
            PacketLabel.EXECUTOR_SCOUT,
            host.node.router,
            host.node.cluster,
            self._zones,
            rng,
            name[:5],
        )
        self._estimate_ns = round(spec.estimate_s * SECOND)
        self._gaps = LongGaps(host.me, host.node.router, self._estimate_ns, host.speed)
        self._has_long_gaps = False
        """Whether the latest search ruled out a node because of a long gap."""
        self._numbers = 0
        self._avoided = FailedNodes()
        self._demand = ExecutorDemand("running")
        self._has_yielded = False
        """Whether a worker has given up its slot, after which only waiting calls add workers."""
        self._crowded_since: Instant | None = None
        self._review_at = now.real
        self._search_at = now.real
        self._changed_at = now.real
        """The last time at which a search found a slot, a worker ended, or the demand changed."""
        self._unheard_moves = 0
        self._qualified_at = now.real
        """The last time at which the executor had or needed no worker, or a node qualified."""
        self._warn_at: float = now.real + WAITING_NS
        self._effects: list[PoolEffect] = []

    def next_deadline(self) -> Instant | None:
        """Return the real time at which `wake` is due, or None once the executor has ended."""
        return self._review_at if self.workers or not self.is_closing else None

    def wake(self, now: PoolTime, wanted: Container[NodeId] = ()) -> list[PoolEffect]:
        """Review the workers, and place new ones.

        Args:
            wanted: The nodes whose slots this daemon's other executors are waiting for.
        """
        self._review_at = now.real + (REVIEW_NS // 10 if self.is_closing else REVIEW_NS)
        try:
            for worker in list(self.workers.values()):
                self._review(worker, now)
            self._yield_slots(wanted, now)
            self._grow(now)
        except MeshError as error:
            return self.fail(error, now)
        return self._take_effects()

    def fail(self, error: MeshError, now: PoolTime) -> list[PoolEffect]:
        """Report that the executor gives up, and close it."""
        failed = ExecutorReport("failed", self.name, code=error.code, message=error.message)
        self._effects.append(failed)
        return self.close(now)

    def close(self, now: PoolTime) -> list[PoolEffect]:
        """Release all workers, and place no more."""
        self.is_closing = True
        self._review_at = now.real
        for worker in self.workers.values():
            self._release(worker, now)
        return self._take_effects()

    def release(self, worker: PlacedWorker, now: PoolTime) -> list[PoolEffect]:
        """Close a worker's pipe, on which it exits and its job completes."""
        self._release(worker, now)
        return self._take_effects()

    def on_demand(self, demand: ExecutorDemand, now: PoolTime) -> None:
        """Record whether the client has calls, and which workers it can spare."""
        self._has_yielded &= demand.calls != "waiting"
        if demand != self._demand:
            self._demand = demand
            self._note_change(now)

    def _note_change(self, now: PoolTime) -> None:
        """Review the workers at once, and end any long pause between searches."""
        if now.real > self._changed_at + WAITING_NS:
            self._search_at = now.real
        self._changed_at = self._review_at = now.real

    def on_stream(self, node: NodeId, run: str, now: PoolTime) -> ExecutorReport | None:
        """Accept the stream of a worker and report its start, or return None if none is due."""
        for worker in self._live():
            view = self._view(worker)
            if view is None or worker.started_at is not None:
                continue
            row = view.rows[0]
            if (run, node) == (f"{worker.job}/0/{row.epoch}", row.holder):
                worker.node = node
                worker.epoch = row.epoch
                worker.started_at = now.real
                return self._report_on("started", worker)
        return None

    def scout(self, now: PoolTime) -> list[PoolEffect] | None:
        """Look for far nodes, or return None if one qualifies or this node knows all of them."""
        if self._zones is None or self._usable(self._assess(now), now):
            return None
        self._look_farther(now)
        return self._take_effects()

    def check_nodes(self, now: PoolTime) -> None:
        """Raise `MeshError` "no-candidates", with the reasons, if no node qualifies now."""
        nodes = self._assess(now)
        if not any(isinstance(standing, Candidate) for _, standing in nodes):
            raise self._refusal(nodes)

    def _take_effects(self) -> list[PoolEffect]:
        effects = self._effects
        self._effects = []
        return effects

    # --- workers that exist ---------------------------------------------------------------------

    def _review(self, worker: PlacedWorker, now: PoolTime) -> None:
        view = self._view(worker)
        if view is None:
            self._end(worker, now, "unknown-job", "its job was lost")
            del self.workers[worker.number]
            return
        if worker.ended_at is not None:
            if view.row.status is not JobStatus.RUNNING:
                del self.workers[worker.number]
            elif now.real >= worker.ended_at + RELEASE_NS:
                self._effects.append(JobCancelled(worker.job))
        elif (ending := self._ending(worker, view, now)) is not None:
            if view.rows[0].phase is not Phase.FINISHED:
                self._effects.append(JobCancelled(worker.job))
            if not worker.has_spoken and worker.node is not None:
                self._avoided.add(worker.node, now.real + AVOID_NS)
            self._end(worker, now, *ending)
        elif (retirement := self._reason_to_retire(worker, view, now)) is not None:
            worker.is_retiring = True
            code, message = retirement
            self._effects.append(self._report_on("retiring", worker, code=code, message=message))

    def _ending(
        self, worker: PlacedWorker, view: JobView, now: PoolTime
    ) -> tuple[str, str, bool] | None:
        """Return why a worker has ended and whether it crashed, or None if it has not ended."""
        row = view.rows[0]
        error = worker.pipe_error
        if row.failures or row.phase in (Phase.FINISHED, Phase.DELIVERED):
            worker.node = worker.node or row.holder
            worker.lost_at = worker.lost_at or now.real
            is_draining = worker.started_at is not None and not worker.has_exited and not error
            if is_draining and now.real < worker.lost_at + LAST_BYTES_NS:
                return None
            message = row.message or "its process exited"
            return row.code or "crashed", message, worker.has_exited
        if view.row.status is not JobStatus.RUNNING:
            return view.row.code, f"its job ended [{view.row.code}]", False
        holder = row.holder or worker.node
        if holder is not None and (reason := self._gaps.reason(holder, now.mission, 0)):
            return "worker-lost", f"its node no longer qualifies: {reason}", False
        if worker.started_at is None:
            return None
        if row.epoch != worker.epoch or row.holder != worker.node:
            return "worker-lost", "its node failed, or took the slot back", False
        if error:
            return "worker-lost", error.message, False
        if not worker.is_attached and now.real > worker.started_at + ATTACH_NS:
            message = f"the client did not connect to it within {ATTACH_NS // SECOND} s"
            return "time-out", message, False
        if reason := self._position_fault(worker, MILLISECOND, now):
            return "worker-lost", f"its node no longer qualifies: {reason}", False
        return None

    def _reason_to_retire(
        self, worker: PlacedWorker, view: JobView, now: PoolTime
    ) -> tuple[str, str] | None:
        """Return the code and message with which a running worker now retires, or None."""
        if worker.started_at is None or worker.node is None or worker.is_retiring:
            return None
        real_s = (now.real - worker.started_at) / SECOND
        mission_s = (now.mission - view.row.submitted_at) / SECOND
        if (
            max(real_s / self._spec.limits.wall_s, mission_s / self._spec.deadline_s)
            >= RETIRE_SHARE
        ):
            return "wall-limit", "it was renewed before its time limit"
        ahead_ns = round(self._estimate_ns * LEAVING_SHARE)
        reason = self._position_fault(worker, ahead_ns, now)
        reason = reason or self._gaps.reason(worker.node, now.mission, ahead_ns)
        return ("", f"its node is about to stop qualifying: {reason}") if reason else None

    def _position_fault(self, worker: PlacedWorker, ahead_ns: Duration, now: PoolTime) -> str:
        """Return why a worker's node leaves its region, sunlight or service in this time, or ""."""
        placement = self._spec.placement
        has_outages = self._node.cluster.outages.may_stop(worker.node)
        if worker.node is None or not (placement.region or placement.sunlit or has_outages):
            return ""
        request = self._request(replace(self._spec, estimate_s=ahead_ns / SECOND, limits=Limits()))
        candidate = Candidate(worker.node, 1, 0, 1.0, 0, 0)
        reason = PlacementConstraints(self._node.cluster).reasons(request, [candidate], now.mission)
        return reason.get(worker.node, "").removesuffix(", before the shard would end")

    def _yield_slots(self, wanted: Container[NodeId], now: PoolTime) -> None:
        """Retire the workers that the client can spare, if other work is waiting for a slot.

        Work that is queued on another node can be stolen by a freed one. It first gets `WAITING_NS`
        to start where it is.
        """
        spare = [w for w in self._live() if w.number in self._demand.idle and not w.is_retiring]
        loads = self._node.scheduler.loads.view(now.mission) if spare else {}
        crowded = {
            n for n, (load, _) in loads.items() if load.queued and load.running >= load.slots
        }
        self._crowded_since = (self._crowded_since or now.real) if crowded else None
        is_stuck = self._crowded_since is not None and now.real > self._crowded_since + WAITING_NS
        for worker in spare:
            is_needed = is_stuck or worker.node in crowded or worker.node in wanted
            is_needed |= self._blocks_large_shard(worker, loads, now)
            if is_needed and worker.started_at is not None and now.real >= worker.asked_until:
                self._has_yielded = self._demand.calls != "waiting"
                worker.asked_until = now.real + WAITING_NS
                why = "it was idle, and other work was waiting for a slot"
                self._effects.append(self._report_on("retiring", worker, code="idle", message=why))

    def _blocks_large_shard(
        self, worker: PlacedWorker, loads: Mapping[NodeId, tuple[Beacon, Instant]], now: PoolTime
    ) -> bool:
        """Return whether other work has been queued on a worker's node for `WAITING_NS`.

        A shard that needs several slots, or memory, may wait although the node has a free slot.
        """
        load = loads[worker.node][0] if worker.node and worker.node in loads else None
        starting = [w for w in self._live() if w.started_at is None] if load and load.queued else []
        if load is None or load.queued <= sum(self._holder_of(w) == worker.node for w in starting):
            worker.blocks_since = None
            return False
        worker.blocks_since = worker.blocks_since or now.real
        return now.real > worker.blocks_since + WAITING_NS

    def _release(self, worker: PlacedWorker, now: PoolTime) -> None:
        if worker.started_at is None and worker.ended_at is None:
            self._effects.append(JobCancelled(worker.job))
        self._end(worker, now, "released", "the executor released it")

    def _end(
        self, worker: PlacedWorker, now: PoolTime, code: str, message: str, crashed: bool = False
    ) -> None:
        if worker.ended_at is None:
            worker.ended_at = now.real
            self._note_change(now)
            ended = self._report_on("ended", worker, code=code, message=message, crashed=crashed)
            self._effects.append(ended)

    # --- new workers ----------------------------------------------------------------------------

    def _grow(self, now: PoolTime) -> None:
        """Submit workers for the free slots. An executor without any also queues one.

        Raises:
            MeshError: "no-candidates" if no node has qualified for too long.
        """
        live = self._live()
        starting = [worker for worker in live if worker.started_at is None]
        if len(starting) < len(live) or self._has_yielded:
            self._qualified_at = now.real
            self._warn_at = now.real + WAITING_NS
        if self.is_closing or self._has_yielded or (len(live) == self._size and not starting):
            self.wanted = frozenset()
            return
        if now.real < self._search_at:
            return
        nodes = self._assess(now)
        self._search_at = now.real + len(nodes) * SEARCH_NS_PER_NODE
        able = self._usable(nodes, now)
        holders = [self._holder_of(worker) for worker in live]
        slots = self._free_slots(able, holders)
        if slots:
            self._changed_at = now.real
        elif now.real > self._changed_at + WAITING_NS:
            self._search_at = max(self._search_at, now.real + IDLE_REVIEW_NS)
            if len(starting) == len(live):  # No running worker needs watching meanwhile.
                self._review_at = self._search_at
        is_starved = self._demand.calls == "waiting" and not slots and len(live) < self._size
        self.wanted = frozenset(each.node for each in able if is_starved)
        if all(each.node in self._avoided for each in slots) and len(live) < self._size:
            self._look_farther(now)
        self._watch_wait(nodes, bool(able), len(slots), now)
        if slots:
            self._release_stuck(starting, able, now)
        self._release_unheard(starting, now)
        if None not in holders:  # Otherwise it is not known yet which slots stay free.
            indexes = sorted(set(range(self._size)).difference(worker.index for worker in live))
            if slots:
                self._fill(indexes[: len(slots)], slots, now)
            elif able and not live:
                self._submit(indexes[0], able, now)

    def _release_stuck(
        self, starting: list[PlacedWorker], able: list[Candidate], now: PoolTime
    ) -> None:
        """Release the workers that have waited long for a slot, so that they can use a free one."""
        crowded = {each.node for each in able if each.room < QUEUE_MAX}
        for worker in starting:
            view = self._view(worker)
            holder = view and view.rows[0].holder
            if (
                holder is None or holder in crowded
            ) and now.real > worker.submitted_at + WAITING_NS:
                self._release(worker, now)

    def _release_unheard(self, starting: list[PlacedWorker], now: PoolTime) -> None:
        """Release the workers that are slow to start on nodes whose beacons do not reach this one.

        Such a node seems idle although it holds a worker, which may be queued behind other work.
        Preparing a Python environment or an image takes any time, so those workers are left alone.
        """
        loads = self._node.scheduler.loads
        for worker in () if self._spec.environments or self._spec.image else starting:
            holder = self._holder_of(worker)
            due_at = worker.submitted_at + UNHEARD_BACKOFF.delay_ns(self._unheard_moves)
            if holder is not None and now.real > due_at:
                beacon, _ = loads.view(now.mission).get(holder, (None, 0))
                if beacon == loads.idle_beacon(holder) or (beacon and beacon.forecast):
                    self._avoided.add(holder, now.real + NO_NODE_NS)
                    self._unheard_moves += 1
                    self._release(worker, now)

    def _look_farther(self, now: PoolTime) -> None:
        """Look up nodes beyond the neighbourhood that suit a worker, if there may be any."""
        at = now.mission
        self._effects += self._scout.search(self._spec.placement, at, at, at + self._estimate_ns)

    def _free_slots(self, able: list[Candidate], holders: list[NodeId | None]) -> list[Candidate]:
        """List each node once for each worker that it has room for: all first ones, then seconds.

        Args:
            holders: The node of each of this executor's workers.
        """
        limits = self._spec.limits
        held: defaultdict[NodeId | None, list[Limits]] = defaultdict(list)
        for node in holders:
            held[node].append(limits)
        own = {worker.job for worker in self.workers.values()}
        for job in self._node.scheduler.catalogue.workers.values():
            if job.running and job.name not in own:
                held[job.shards[0].holder].append(job.row.spec.limits)
        cluster = self._node.cluster
        free = []
        for each in able:
            count = room_for(limits, each, memory_of(cluster, each.node), held[each.node])
            if limits.gpu_demand.gpus:
                taken = (other.gpu_demand for other in held[each.node])
                count = min(
                    count, gpu_room(limits.gpu_demand, advertised_by(cluster, each.node), taken)
                )
            free.append((each, count))
        most = min(WORKERS_MAX, max((count for _, count in free), default=0))
        return [each for turn in range(most) for each, count in free if count > turn]

    def _fill(self, indexes: list[int], slots: list[Candidate], now: PoolTime) -> None:
        """Submit workers, each with its own share of the free slots, so that none has to queue."""
        constraints = PlacementConstraints(self._node.cluster)
        for turn, index in enumerate(indexes):
            if not self._spec.placement.spread:
                self._submit(index, slots[turn :: len(indexes)], now)
                continue
            groups = constraints.eligible_groups(self._request(self._spec), slots, now.mission)
            for chosen in [each for _, group in groups for each in group][:1]:
                slots.remove(chosen)
                self._submit(index, [chosen], now)

    def _usable(self, nodes: AssessedNodes, now: PoolTime) -> list[Candidate]:
        """Return the nodes that qualify, without those to avoid unless there is nothing else."""
        self._avoided.expire(now.real)
        able = [standing for _, standing in nodes if isinstance(standing, Candidate)]
        able = [each for each in able if not each.is_away] or able
        preferred = [each for each in able if each.node not in self._avoided]
        return preferred if preferred or self._live() else able

    def _watch_wait(self, nodes: AssessedNodes, qualifies: bool, free: int, now: PoolTime) -> None:
        """Report a long wait for a worker, and give up if no node has qualified for too long."""
        if qualifies:
            self._qualified_at = now.real
        elif now.real > self._qualified_at + self._wait_ns:
            raise self._refusal(nodes)
        if now.real >= self._warn_at and not free:
            self._warn_at = math.inf
            busy = "every slot of the nodes that qualify is in use"
            if self._spec.environments:
                busy = "the nodes are still building its Python environment, or have no free slot"
            if self._spec.image:
                busy = "the nodes are still fetching or unpacking its image, or have no free slot"
            message = busy if qualifies else self._reasons(nodes)
            self._effects.append(ExecutorReport("waiting", self.name, message=message))

    def _submit(self, index: int, able: list[Candidate], now: PoolTime) -> None:
        """Submit the job of one worker, limited to these nodes, of which any may steal it."""
        self._numbers += 1
        job = JobId(f"{self.name}-{self._numbers}")
        nodes = tuple(dict.fromkeys(each.node for each in able))[:WORKERS_MAX]
        worker = PlacedWorker(self._numbers, index, job, now.real)
        worker.node = nodes[0] if len(nodes) == 1 else None
        placement = replace(self._spec.placement, nodes=nodes, spread="")
        # Run times are learned by name, and one worker's life says nothing about the next one's.
        name = f"{self._spec.name[:80]} worker {index} ({job})"
        data = msgspec.msgpack.encode(replace(self._spec, name=name, placement=placement))
        self.workers[worker.number] = worker
        self._effects.append(WorkerSubmission(job, data))

    def _assess(self, now: PoolTime) -> AssessedNodes:
        """Assess the known nodes as the scheduler would, and rule out those with a long gap."""
        nodes = self._host.assess(self._request(self._spec), now.mission)
        self._has_long_gaps = False
        found = 0
        for row, (node, standing) in enumerate(nodes):
            if isinstance(standing, str) or (
                found >= PREDICTED_NODES and not self._gaps.is_known(node)
            ):
                continue
            if reason := self._gaps.reason(node, now.mission, self._estimate_ns):
                nodes[row] = (node, reason)
                self._has_long_gaps = True
            else:
                found += 1
        return nodes

    def _request(self, spec: JobSpec) -> PlacementRequest:
        busy = tuple(worker.node for worker in self._live() if worker.node is not None)
        return PlacementRequest(JobId(""), spec, spec, (0,), self._host.me, busy_nodes=busy)

    def _refusal(self, nodes: AssessedNodes) -> MeshError:
        advice = "pass wait_s to wait longer for one"
        return MeshError("no-candidates", f"{self._reasons(nodes)}; {advice}")

    def _reasons(self, nodes: AssessedNodes) -> str:
        name_of = self._host.name_of
        reasons = [f"{name_of(node)}: {why}" for node, why in nodes if isinstance(why, str)]
        some = "; ".join(reasons[:_REASONS_LISTED])
        more = ", and no far satellite that could has answered" if self._zones else ""
        if self._has_long_gaps:
            more += "; calls cannot cross a long gap in contact, so a job is the right tool here"
        return f"none of the {len(nodes)} nodes known here can run a worker now ({some}){more}"

    def _live(self) -> list[PlacedWorker]:
        return [worker for worker in self.workers.values() if worker.ended_at is None]

    def _holder_of(self, worker: PlacedWorker) -> NodeId | None:
        view = self._view(worker)
        return (view and view.rows[0].holder) or worker.node

    def _view(self, worker: PlacedWorker) -> JobView | None:
        return self._node.scheduler.coordinator.find(worker.job)

    def _report_on(self, event: Any, worker: PlacedWorker, **more: Any) -> ExecutorReport:
        node = worker.node or ""
        name = self._host.name_of(worker.node) if worker.node else ""
        return ExecutorReport(
            event, self.name, worker.number, worker.index, worker.job, node, name, **more
        )


def room_for(limits: Limits, node: Candidate, memory_mb: int, held: list[Limits]) -> int:
    """Return how many more workers with these limits a node can start now.

    Args:
        memory_mb: The node's memory, or 0 if it is unknown. A larger worker runs there alone.
        held: The limits of this daemon's workers on the node, which a beacon may not show.
    """
    slots = min(node.room - QUEUE_MAX, node.slots - sum(each.slots for each in held))
    count = slots // limits.slots
    if not (memory_mb and limits.reservation_mb):
        return count
    free_mb = memory_mb - sum(each.reservation_mb for each in held)
    return min(count, max(free_mb // limits.reservation_mb, 0 if held else 1))
