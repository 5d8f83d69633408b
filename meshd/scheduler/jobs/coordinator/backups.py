"""Speculative execution: a shard that runs far longer than its peers gets one backup copy.

The holder reports the run as `Overdue`, so time spent in a queue, on inputs or behind a gap never
counts. The copy goes only to an idle slot, and the first result wins.

A run without a finished peer is compared with its own node's earlier runs, or with its estimate if
estimates have been right lately. That is weaker evidence, so such a job gets one trial copy at a
time. If the trial is quick, it is the peer with which the other runs are compared.
"""

from msgspec import UNSET

from meshd.cluster.tolerances import PLACEMENT
from meshd.core import Effect
from meshd.scheduler.jobs.coordinator import stages
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.lease_grants import LeaseGrants
from meshd.scheduler.jobs.coordinator.lifecycle import JobEvent
from meshd.scheduler.jobs.coordinator.requests import request_for
from meshd.scheduler.jobs.coordinator.store import JobStore
from meshd.scheduler.jobs.states import Phase
from meshd.scheduler.placement.broker import ResourceBroker, ShardPlacement
from meshd.scheduler.placement.constraints import PlacementConstraints
from meshd.scheduler.placement.estimates import claimed_ns, sort_of
from meshd.scheduler.placement.node_loads import LoadTable
from protocols.bounds import SPLIT_SHARDS_MAX
from protocols.job import Finished
from protocols.types import SECOND, Duration, Instant, NodeId

LATE_FACTOR = 2
"""Multiple of the usual run time after which a run gets a backup copy."""

FEW_STRAGGLERS = 2
"""Number of nodes whose overdue runs count as stragglers, however few runs have finished."""

UNSTATED_ESTIMATE_S = 1.0
"""The estimate of a job that gives none, with which no run is compared."""

IDLE_NODES_MAX = 4
"""Number of the fastest idle nodes that are considered for a backup copy."""


class Backups:
    """Starts backup copies of stragglers, and learns from those that win."""

    def __init__(
        self,
        store: JobStore,
        grants: LeaseGrants,
        loads: LoadTable,
        broker: ResourceBroker,
        constraints: PlacementConstraints,
    ) -> None:
        self._store = store
        self._grants = grants
        self._loads = loads
        self._broker = broker
        self._constraints = constraints

    def review(self, job: ActiveJob, now: Instant) -> list[Effect]:
        """Start the backup copies that are due, and set the job's timer for the next."""
        effects: list[Effect] = []
        times = []
        is_allowed = job.allows(JobEvent.LEASE_GRANTED) and self._broker.rule is None
        is_allowed &= job.name not in self._store.service_turns
        is_allowed &= not self._loads.local_health.is_overloaded  # The result may be in a queue.
        late = set() if _are_few(job) else {job.shards[shard].holder for shard in job.overdue}
        is_allowed &= len(late) <= FEW_STRAGGLERS
        for shard, since in sorted(job.overdue.items()) if is_allowed else ():
            patience_ns = self._patience_ns(job, shard, now) if _may_copy(job, shard) else None
            if patience_ns is None:
                continue
            if now < since + patience_ns:
                times.append(since + patience_ns)
            elif placement := self._idle_slot(job, shard, late, now):
                effects += self._start(job, placement, now)
            else:
                times.append(now + max(SECOND, patience_ns // 8))
        job.review_backups_at(min(times, default=None))
        return effects

    def on_finished(self, job: ActiveJob, node: NodeId, finished: Finished, now: Instant) -> None:
        """Learn how slow a straggler's node is, if this successful run is its backup copy."""
        shard = job.shard_of(finished.shard)
        holder = job.shards[shard].holder
        if not job.is_backup(finished.shard) or shard not in job.overdue or holder is None:
            return
        if not self._loads.gaps.arrival(holder, now):  # Behind a gap, it may have finished.
            ran_ns = round((now - job.overdue[shard]) * self._loads.advertised_speed(holder, now))
            took_ns = self._loads.unslowed_ns(node, finished.wall_ns, now)
            self._loads.on_overtaken(holder, ran_ns, took_ns, now)

    def _patience_ns(self, job: ActiveJob, shard: int, now: Instant) -> Duration | None:
        """Return how long a run may last without a backup, or None if nothing tells that."""
        holder = job.shards[shard].holder
        assert holder is not None
        own = job.spec_of(shard)
        work = job.row.spec.work(own)
        speeds = self._loads.speeds
        estimate_ns = claimed_ns(work, own)
        usual = speeds.usual(sort_of(work), estimate_ns, holder)
        if usual is None and _has_running_copy(job):
            return None
        if usual := usual or speeds.usual(sort_of(work), estimate_ns, None):
            patience_ns = max(LATE_FACTOR * usual.median_ns, usual.slow_ns)
        elif speeds.trusts_estimates and work.estimate_s != UNSTATED_ESTIMATE_S:
            patience_ns = LATE_FACTOR * estimate_ns
        else:
            return None
        return round(patience_ns / self._loads.advertised_speed(holder, now))

    def _idle_slot(
        self, job: ActiveJob, shard: int, avoided: set[NodeId | None], now: Instant
    ) -> ShardPlacement | None:
        """Return the place for a shard's backup, or None unless it would start at once."""
        holder = job.shards[shard].holder
        assert holder is not None
        if self._loads.gaps.arrival(holder, now) or not stages.may_begin(job, shard):
            return None
        work = job.row.spec.work(job.spec_of(shard))
        request = request_for(job, work, [shard])
        taken = {holder, *avoided, *stages.refused(job, shard)}
        candidates = self._loads.candidates(work.kind, job.sink, now)
        idle = [
            each
            for each in self._broker.with_gpu_waits(request, candidates, now)
            if not each.wait_ns and not PLACEMENT.is_gap(each.to_ns) and each.node not in taken
            if (each.free or each.slots) >= work.limits.slots
        ]
        refused = self._constraints.reasons(request, idle, now)
        idle.sort(key=lambda each: -each.speed)
        nodes = [each.node for each in idle if each.node not in refused][:IDLE_NODES_MAX]
        moves = (self._broker.move(request, holder, node, now) for node in nodes)
        return next((move for move in moves if move is not None), None)

    def _start(self, job: ActiveJob, placement: ShardPlacement, now: Instant) -> list[Effect]:
        assert placement.node is not None
        number = job.add_copy(placement.shard)
        kept = self._store.keep_job(job)
        lot = placement.lot
        return [kept, *self._grants.grant(job, number, placement.node, now, lot, placement.booking)]


def _are_few(job: ActiveJob) -> bool:
    """Return whether a job's overdue runs are the exception.

    If most runs are late, the cause is one that they share, and copies would only add to the load.
    The exception is that they share a few slow nodes, which the copies must then avoid.
    """
    finished = job.count[Phase.FINISHED] + job.count[Phase.DELIVERED]
    return len(job.overdue) <= max(FEW_STRAGGLERS, finished)


def _has_running_copy(job: ActiveJob) -> bool:
    copies = job.shards[len(job.row.spec.shards) :]
    return any(row.phase in (Phase.OFFERED, Phase.HELD) for row in copies)


def _may_copy(job: ActiveJob, shard: int) -> bool:
    """Return whether a row may get a backup copy.

    A command may have side effects, so its job must ask. A shard with checkpoints is left alone,
    because its copy would begin from nothing, and so is one that `spread` has placed.
    """
    spec = job.row.spec
    work = spec.work(job.spec_of(shard))
    is_wanted = work.kind != "command" if spec.speculate is UNSET else spec.speculate
    is_plain = not (spec.piped or spec.placement.spread or work.limits.checkpoint_s)
    is_first = len(job.copies[job.shard_of(shard)]) == 1 and len(job.shards) < SPLIT_SHARDS_MAX
    return is_wanted and is_plain and is_first and spec.verify == "none"
