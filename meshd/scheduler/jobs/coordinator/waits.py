"""Decides how a job waits when its shards have no node: in the queue, or on a timer of its own.

A job joins the queue if the cause is one that all jobs with its needs share: the nodes are full, or
there are none. Any other cause, such as a low battery or a region, may concern this job alone. It
then searches again with exponential backoff, and holds up no other job.
"""

from collections.abc import Hashable, Sequence
from random import Random
from typing import TypeAlias

from meshd.base.waits import Backoff
from meshd.core import Effect, ReportJob
from meshd.scheduler.jobs.coordinator import stages
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.lifecycle import JobState
from meshd.scheduler.jobs.coordinator.queue import JobQueue, NodeShortage, QueuedJob
from meshd.scheduler.jobs.coordinator.requests import request_for
from meshd.scheduler.jobs.states import WaitReason
from meshd.scheduler.placement.broker import ResourceBroker
from meshd.scheduler.placement.candidates import Candidate
from meshd.scheduler.placement.constraints import PlacementConstraints, advertised_by, slots_of
from meshd.scheduler.placement.gpu_needs import gpu_share_on
from meshd.scheduler.placement.job_keys import needed_features
from meshd.scheduler.placement.load_reports import BID_AGE_MAX_NS
from meshd.scheduler.placement.node_loads import LoadTable
from meshd.scheduler.placement.queue_room import QUEUE_MAX, REFILL_MIN
from protocols.features import memory_in, needs_network
from protocols.jobspec import JobSpec, Limits, StageSpec
from protocols.types import SECOND, Instant, NodeId

PLACEMENT_BACKOFF = Backoff(SECOND, 8 * SECOND)
"""Delay before placement is retried when no node could take a shard."""

SHARE_MIN = 0.5
"""Least part of a node's time that a coordinator expects to get, as it takes turns with others."""

Group: TypeAlias = tuple[JobSpec | StageSpec, list[int]]
"""Rows of a job that are placed together, and the program that they run."""


class WaitPolicy:
    """Keeps the coordinator's queue up to date as jobs search for nodes."""

    def __init__(
        self,
        loads: LoadTable,
        broker: ResourceBroker,
        constraints: PlacementConstraints,
        rng: Random,
    ) -> None:
        self.queue = JobQueue()
        self._loads = loads
        self._broker = broker
        self._directory = broker.transfer_costs.cluster.directory
        self._constraints = constraints
        self._rng = rng
        self._full_until: dict[NodeId, Instant] = {}
        """The time until which each node that has declined a probe counts as full."""

    def on_full(self, node: NodeId, now: Instant) -> None:
        """Record that a node has declined a probe because its queue is full."""
        self._full_until[node] = now + BID_AGE_MAX_NS

    def admit(
        self, job: ActiveJob, groups: list[Group], now: Instant
    ) -> tuple[list[Group], list[Effect]]:
        """Return the groups that may search for nodes now, and queue the job for the others."""
        if groups and self.queue.defer_to_rivals(job, now):
            return [], []
        if not self.queue or self.queue.remove(job, now):
            return groups, []
        admitted = []
        effects = []
        for work, rows in groups:
            need = self._need_of(job, rows)
            if self.queue.must_wait(job, need):
                effects += _starved(job)
                self.queue.join(self._member(job, rows[0]), need, now)
                job.on_queued()
            else:
                admitted.append((work, rows))
        if groups and not admitted:
            job.on_attempt()  # A large job needs no timer for its next round.
        return admitted, effects

    def on_placed(self, job: ActiveJob, rows: list[int], now: Instant) -> None:
        """Call the jobs behind one whose rows have all found nodes, unless it has more to place."""
        job.on_placeable()
        if self.queue and job.place_at is None and not job.being_placed:
            for _, group in stages.by_work(job, rows):
                self.queue.call_next(self._need_of(job, group), now)

    def on_unplaced(self, job: ActiveJob, unplaced: list[int], now: Instant) -> list[Effect]:
        """Queue a job whose rows have found no node, or set its timer."""
        effects = _starved(job)
        pause_ns = PLACEMENT_BACKOFF.delay_ns(job.unplaceable_count)
        if job.gangs:  # Add jitter, so that competing pipelines do not retry at the same time.
            pause_ns += self._rng.randrange(pause_ns)
        has_timer = False
        for _, rows in stages.by_work(job, unplaced):
            need = self._need_of(job, rows)
            if shortage := self._shortage(job, rows, now):
                has_timer |= self.queue.join(self._member(job, rows[0]), need, now, shortage)
            else:
                self.queue.call_next(need, now)
                has_timer = True
        if has_timer:
            job.on_unplaceable(retry_at=now + pause_ns)
        else:
            job.on_queued()
        return effects

    def shards_beside(self, job: ActiveJob, rows: list[int]) -> int:
        """Return the number of other jobs' shards that wait for the same nodes as these rows."""
        return self.queue.shards_beside(job, self._need_of(job, rows)) if self.queue else 0

    def charge(
        self, job: ActiveJob, number: int, node: NodeId, now: Instant, *, is_refund: bool = False
    ) -> None:
        """Count a row that was offered to a node against its user's share, or take that back.

        GPUs count as their share of the node's slots, if that is more than the row's own slots.
        """
        spec = job.row.spec
        work = spec.work(job.spec_of(number))
        work_ns = work.limits.slots * job.watches[number].work_ns
        if spec.accelerator or work.limits.gpus or work.limits.gpu_memory_mb:
            cluster = self._broker.transfer_costs.cluster
            share = gpu_share_on(spec, work, advertised_by(cluster, node))
            slots = share * (slots_of(cluster, node) or 1)
            work_ns = max(work_ns, round(slots * job.watches[number].work_ns))
        self.queue.shares.charge(job.user, -work_ns if is_refund else work_ns, now)

    def _member(self, job: ActiveJob, number: int) -> QueuedJob:
        own = job.spec_of(number)
        work = job.row.spec.work(own)
        return QueuedJob(job, len(job.waiting), work.limits.slots * self._broker.expect(work, own))

    def _shortage(self, job: ActiveJob, rows: list[int], now: Instant) -> NodeShortage | None:
        """Return why no job with the needs of these rows could be placed, or None if some could."""
        if job.state is not JobState.RUNNING:  # Its own timer watches the missing sink.
            return None
        spec = job.row.spec
        work = spec.work(job.spec_of(rows[0]))
        candidates = self._loads.candidates(work.kind, job.sink, now)
        refusal_of = self._constraints.permanent_check(spec, work)
        able = [each for each in candidates if not refusal_of(each.node)]
        if not able:
            return NodeShortage(WaitReason.NODE)
        speeds = {each.node: each.slots * each.speed * self._own_share(each) for each in able}
        request = request_for(job, work, rows)
        able = self._loads.with_room_for(request, able, now, counts_fair_share=False)
        able = self._broker.with_gpu_waits(request, able, now)
        near = [each for each in able if not each.is_away] or able
        self._full_until = {node: at for node, at in self._full_until.items() if at > now}
        full = request.full_nodes.union(self._full_until)
        # A few free places are no sign of another cause: other coordinators compete for them.
        if any(each.room >= REFILL_MIN and each.node not in full for each in near):
            return None
        # A node whose beacon is too old to show a wait is taken to be full of shards like these.
        queue_ns = QUEUE_MAX * self._member(job, rows[0]).shard_ns
        free_at = now + min(each.wait_ns or queue_ns // each.slots for each in near)
        return NodeShortage(WaitReason.TURN, frozenset(each.node for each in near), free_at, speeds)

    def _own_share(self, node: Candidate) -> float:
        """Return the part of a busy node's time that this coordinator expects to get."""
        held = max(1, node.slots + QUEUE_MAX - node.room)
        return min(1.0, max(SHARE_MIN, len(self._loads.booked_on(node.node)) / held))

    def _need_of(self, job: ActiveJob, rows: Sequence[int]) -> Hashable:
        """Return a key that is equal for rows of any jobs that may run on the same nodes.

        Rows that read the outputs of others belong near those, so they get a line of their own. A
        pipeline that waits as a whole has no outputs yet.
        """
        spec = job.row.spec
        first = job.spec_of(rows[0])
        work = spec.work(first)
        readers = rows[:1] if rows[0] in job.gangs else rows
        if job.staged and any(job.spec_of(number).takes for number in readers):
            return job.name, first.stage
        hardware = (work.limits.slots, self._too_small_mb(work.limits), spec.accelerator)
        software = (work.kind, spec.python, tuple(spec.environments or ()), tuple(work.image or ()))
        needs = (work.limits.gpu_demand, needs_network(spec), *needed_features(spec))
        return job.sink, spec.placement, needs, hardware, software, first.held_by

    def _too_small_mb(self, limits: Limits) -> int:
        """Return the memory of the largest node that is too small for a shard, or 0 if none is."""
        members = self._directory.members.values() if limits.reservation_mb else ()
        sizes = (memory_in(member.presence.features).size_mb for member in members)
        return max((size for size in sizes if size < limits.reservation_mb), default=0)


def _starved(job: ActiveJob) -> list[Effect]:
    """Return the report that a job has begun to wait, unless it was waiting already."""
    is_first = job.unplaceable_count == 0
    return [ReportJob(job.name, "starved", code="no-candidates")] if is_first else []
