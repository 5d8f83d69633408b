"""Invariants of jobs: reports are durable, leases are safe, and shards get the right inputs and
checkpoints.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from itertools import compress, count
from operator import is_not
from typing import NamedTuple

from meshd.core import (
    Effect,
    JobCancelled,
    Note,
    ReportJob,
    RequestMade,
    RunShard,
    ShardCheckpointed,
    ShardFinished,
)
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.lifecycle import JobState
from meshd.scheduler.jobs.coordinator.store import shard_key
from meshd.scheduler.jobs.holder.held_shard import Lease
from meshd.scheduler.jobs.identity import JOB_EXISTS
from meshd.scheduler.jobs.job_ids import is_task, parse_id
from meshd.scheduler.jobs.states import (
    JOB_ROW,
    RESULT_ROW,
    UNPLACED,
    JobStatus,
    Phase,
    ShardRow,
    job_rows,
    shard_rows,
)
from protocols.job import Input
from protocols.types import Cid, JobId, NodeId
from sim.engine.disk_loss import DiskLoss, jobs_in
from sim.engine.host import Host
from sim.invariants.changes import Work
from sim.invariants.invariant import Invariant, Step, require
from sim.invariants.waivers import Waiver, waive

ORDER = (Phase.WAITING, Phase.OFFERED, Phase.HELD, Phase.FINISHED, Phase.DELIVERED)
"""The phases of a shard, in order. Within one lease epoch it only advances, or returns to
waiting.
"""

RANK = {phase: rank for rank, phase in enumerate(ORDER)}
"""The position of each shard phase in `ORDER`."""

REPORTED_STATES = {
    "replaced": "a lease was replaced",
    "starved": "a job found no candidates",
    "restored": "a job was taken up again after a restart",
    "failed": "a job failed",
    "cancelled": "a job was cancelled",
    "taken-over": "a guardian took over a job",
    "handed-over": "a leader learnt that another leads its job",
    "redirected": "the sink of a job was lost for good",
    "adopted": "a shard went on when its leader was lost or down",
}
"""The coverage label that is counted for each kind of job report."""


class JobDurability(Invariant):
    """Checks that everything a node reports about a job is already on that node's disk."""

    effect_triggers = (ReportJob,)

    def __post_init__(self) -> None:
        self._offered_at: dict[tuple[int, JobId, int], tuple[int, int]] = {}
        """The epoch on disk at the last offer and the number of offers, per (host, job, shard)."""
        self._restored: set[tuple[int, JobId]] = set()
        """The jobs of which a host has come back with an older state, as (host, job)."""

    def on_effect(self, host: Host, effect: Effect) -> None:
        if isinstance(effect, ReportJob):
            self._report(host, effect)

    def _report(self, host: Host, report: ReportJob) -> None:
        job = report.job
        shard = report.shard
        row = host.rows.get(JOB_ROW.prefix + job)
        known = host.node is not None and job in host.node.scheduler.coordinator.store.jobs
        if not known and report.what != "stored":
            return
        match report.what:
            case "accepted":
                require(row is not None, "an accepted job is on disk", job)
            case "completed" | "failed" | "cancelled":
                status = job_rows.decode(row).status if row is not None else None
                require(
                    status is JobStatus(report.what), "a job's final status is on disk", job, status
                )
            case "delivered":
                assert shard is not None
                kept = self._shard(host, job, shard)
                require(kept.phase is Phase.DELIVERED, "a delivery is on disk", job, shard)
            case "offered" | "adopted":
                assert shard is not None
                self._offered(host, job, shard)
            case "stored":
                if host.node is None or (job, shard) not in host.node.scheduler.sink.rows:
                    return  # the result was deleted since, possibly in the same commit
                kept_result = host.rows.get(f"{RESULT_ROW.prefix}{job}/{shard}")
                require(kept_result is not None, "a stored result is on disk", job, shard)
                assert kept_result is not None
                output = RESULT_ROW.decode(kept_result).output
                whole = host.blobs.size(output) is not None
                require(whole, "a stored result has its blob", job, shard)

    def _offered(self, host: Host, job: JobId, shard: int) -> None:
        """Check that a lease epoch is offered only once, and only after it is on disk.

        If one event makes several offers for a shard, all are reported after the last one's row is
        written. The check therefore counts offers, and requires an epoch at least that high.
        """
        epoch = self._shard(host, job, shard).epoch
        key = (host.index, job, shard)
        last, offers = self._offered_at.get(key, (0, 0))
        # A standing job's task that a backup has brought back runs again under the same id.
        is_restored_task = is_task(job) and "jobs" in host.waived
        is_restored = is_restored_task or (host.index, job) in self._restored
        risen = (epoch >= last and epoch > offers) or waive(
            self.reached, Waiver.RESTORED_JOB, is_restored
        )
        require(risen, "every offer has a new, persisted lease epoch", job, shard, epoch)
        self._offered_at[key] = (epoch, offers + 1)

    def on_disk_lost(self, host: Host, loss: DiskLoss) -> None:
        """Forget the offers of the jobs that a node has lost entirely, whose ids are free again."""
        self._restored.update((host.index, job) for job in loss.stale_jobs)
        turns = (key for key in self._offered_at if loss.repeats_turn(key[1]))
        self._restored.update(key[:2] for key in turns if key[0] == host.index)
        offered = {job for index, job, _ in self._offered_at if index == host.index}
        # A retry that was removed before the restore has no rows that the disk could lose.
        kept = jobs_in(host.rows)
        removed_retries = {job for job in offered - kept if parse_id(job).first in kept}
        forgotten = (loss.jobs | removed_retries) - loss.stale_jobs
        for key in [k for k in self._offered_at if k[0] == host.index and k[1] in forgotten]:
            del self._offered_at[key]

    @staticmethod
    def _shard(host: Host, job: JobId, shard: int) -> ShardRow:
        row = host.rows.get(shard_key(job, shard))
        return ShardRow() if row is None else shard_rows.decode(row)


class SeenJob(NamedTuple):
    """The state of a job at its coordinator when it was last checked."""

    shards: list[ShardRow]
    status: JobStatus
    lost_sinks: int
    """Number of sinks that the job has permanently lost."""


class LeaseSafety(Invariant):
    """Checks that jobs and shards make only legal transitions, with one holder per lease epoch."""

    triggers = (Work,)
    effect_triggers = (ReportJob, Note)

    def __post_init__(self) -> None:
        self._seen: defaultdict[int, dict[JobId, SeenJob]] = defaultdict(dict)
        self._taken: defaultdict[NodeId, set[Lease]] = defaultdict(set)
        """Every lease that each node has ever accepted."""

    def after_event(self, host: Host, step: Step) -> None:
        scheduler = host.running.scheduler
        if auctions := scheduler.coordinator.broker.auctions:
            self.reached["nodes were asked when they could start"] += auctions
        self._taken[host.id].update(scheduler.runner.held, scheduler.runner.handed_back)
        seen = self._seen[host.index]
        for name in step.work.dropped:  # The job has a new leader, or has been forgotten.
            seen.pop(name, None)
        for name, job in step.work.jobs.items():
            if job.row.is_restored:  # This is no final status: the guardians' record replaces it.
                continue
            if job.row.code == JOB_EXISTS:  # It was refused, and the id's own job may replace it.
                seen.pop(name, None)
                continue
            if job.split is not None:  # `ChildResults` checks it
                self.reached["a job was split into child jobs"] += bool(job.split.children)
                continue
            before = seen.get(name)
            if before is None or before.shards != job.shards or before.status is not job.row.status:
                after = seen[name] = SeenJob(list(job.shards), job.row.status, len(job.row.sinks))
                self._check_change(host, name, before, after)

    def _check_change(
        self, host: Host, name: JobId, before: SeenJob | None, after: SeenJob
    ) -> None:
        known, status, sinks = before or SeenJob([], JobStatus.RUNNING, after.lost_sinks)
        if after.lost_sinks > sinks:  # a lost sink's results are recomputed
            known = [ShardRow(epoch=r.epoch) if r.phase is Phase.DELIVERED else r for r in known]
        known = known + [ShardRow()] * (len(after.shards) - len(known))
        for index in compress(count(), map(is_not, known, after.shards)):
            _check_move(host, name, known[index], after.shards[index])
            self._held(name, index, after.shards[index])
        is_kept = status in (JobStatus.RUNNING, after.status)
        require(is_kept, "a job's final status never changes", name, status)

    def _held(self, name: JobId, index: int, row: ShardRow) -> None:
        """Check that the node recorded as a shard's holder has accepted a lease of that epoch."""
        if row.holder is None or row.phase not in (Phase.HELD, Phase.FINISHED):
            return
        taken = (name, index, row.epoch) in self._taken[row.holder]
        require(taken, "the recorded holder has accepted the lease", name, index, row)

    def on_effect(self, host: Host, effect: Effect) -> None:
        match effect:
            case ReportJob(what=what, code=code):
                if what in REPORTED_STATES:
                    self.reached[REPORTED_STATES[what]] += 1
                self.reached["a job was retried"] += what == "accepted" and "~" in effect.job
                self.reached["a wrong result was outvoted"] += code == "outvoted"
                self.reached["a shard moved to an idle node"] += code == "moved"
                self.reached["a holder was silent and its lease ended"] += code == "lease-expired"
                self.reached["a shard failed and was placed again"] += (
                    what == "replaced" and code in ("store-full", "fetch-timeout", "blob-missing")
                )
            case Note(code="stale-epoch" | "not-the-holder"):
                self.reached["word of a lease that was over was refused"] += 1

    def on_killed(self, host: Host) -> None:
        """Forget a crashed node's in-memory job state. `JobDurability` checks what is on disk."""
        self._seen.pop(host.index, None)


def _check_move(host: Host, name: JobId, was: ShardRow, row: ShardRow) -> None:
    about = (host.name, name, was, row)
    require(row.epoch >= was.epoch, "a lease's epoch never decreases", *about)
    if was.phase is Phase.DELIVERED:
        require(row.phase is Phase.DELIVERED, "a delivered shard stays delivered", *about)
    if row.epoch == was.epoch:
        forward = RANK[row.phase] >= RANK[was.phase] or row.phase is Phase.WAITING
        require(forward, "a shard makes only legal phase transitions", *about)
        same = row.holder in (was.holder, None) or (was.holder is None and was.epoch == 0)
        require(same, "one epoch has one holder", *about)


class EndingJobs(Invariant):
    """Checks that a coordinator grants no lease once it has proposed the end of a job."""

    triggers = (Work, JobCancelled, RequestMade)

    def __post_init__(self) -> None:
        self._ending: dict[int, set[JobId]] = {}
        """The jobs whose end each host had proposed before its current event."""

    def after_event(self, host: Host, step: Step) -> None:
        store = host.running.scheduler.coordinator.store
        for event in (step.event, *(each.event for each in host.running.requests.performed)):
            if isinstance(event, JobCancelled):
                is_stopped = event.job not in store.running
                require(is_stopped, "a request to cancel stops a job", host.name, event.job)
        ending = self._ending.get(host.index, set())
        for effect in step.effects if ending else ():
            if isinstance(effect, ReportJob) and effect.what in ("offered", "adopted"):
                is_open = effect.job not in ending
                require(is_open, "a job that is ending gets no new lease", host.name, effect.job)
        jobs = step.work.jobs.values()
        self._ending[host.index] = {job.name for job in jobs if job.state is JobState.ENDING}

    def on_killed(self, host: Host) -> None:
        self._ending.pop(host.index, None)


class FailureIsolation(Invariant):
    """Checks that in a job with `keep_going`, a failed shard costs only what depends on it."""

    triggers = (Work,)
    effect_triggers = (ReportJob,)

    def on_effect(self, host: Host, effect: Effect) -> None:
        if not isinstance(effect, ReportJob) or effect.what != "failed" or host.node is None:
            return
        view = host.node.scheduler.coordinator.find(effect.job)
        if view is None or not view.row.spec.keep_going:
            return
        spec = view.row.spec
        if all(row.code != effect.code or row.failures < spec.failures_max for row in view.rows):
            return  # the job as a whole has failed, for example at its deadline
        lost: set[int] = set()
        for index, shard in enumerate(spec.shards):
            if view.rows[index].failures >= spec.failures_max or lost.intersection(shard.takes):
                lost.add(index)
        for index in view.result_shards:
            is_settled = index in lost or view.rows[index].phase is Phase.DELIVERED
            require(is_settled, "a failed shard does not stop the others", effect.job, index)

    def after_event(self, host: Host, step: Step) -> None:
        for job in step.work.jobs.values():
            if not job.failed or job.name not in host.running.scheduler.coordinator.store.running:
                continue
            for shard in job.failed:
                is_idle = job.shards[shard].phase in (Phase.WAITING, Phase.DELIVERED)
                require(is_idle, "a shard that was given up does not run again", job.name, shard)


class CheckpointOwnership(Invariant):
    """Checks that a shard resumes only from a checkpoint that it has saved with the same inputs."""

    triggers = (ShardCheckpointed,)
    effect_triggers = (RunShard,)

    def __post_init__(self) -> None:
        self._saved: dict[Cid, set[str]] = {}
        """The shards (job id and shard number) that saved each checkpoint, keyed by its CID."""
        self._inputs: dict[tuple[NodeId, str], tuple[Cid, ...]] = {}
        """The inputs of each run that may save checkpoints, by (node, run id)."""
        self._made_from: dict[Cid, tuple[Cid, ...]] = {}
        """The inputs from which each checkpoint was made, keyed by its CID."""

    def after_event(self, host: Host, step: Step) -> None:
        if isinstance(step.event, ShardCheckpointed):
            self._saved.setdefault(step.event.state, set()).add(step.event.run.rpartition("/")[0])
            self._made_from.setdefault(step.event.state, self._inputs[host.id, step.event.run])

    def on_effect(self, host: Host, effect: Effect) -> None:
        if isinstance(effect, RunShard) and effect.checkpoint_ns:
            self._inputs[host.id, effect.run] = effect.inputs
        if isinstance(effect, RunShard) and effect.state is not None:
            own = effect.run.rpartition("/")[0] in self._saved.get(effect.state, ())
            require(own, "a shard resumes only from its own checkpoint", host.name, effect.run)
            same = self._made_from[effect.state] == effect.inputs
            require(same, "a checkpoint is used only with its own inputs", host.name, effect.run)
            self.reached["a shard went on from what it had saved"] += 1


class StageInputs(Invariant):
    """Checks that a shard starts only when its inputs exist, and come from the valid lease."""

    triggers = (Work, ShardFinished, ReportJob)
    effect_triggers = (RunShard,)

    def __post_init__(self) -> None:
        self._made: dict[tuple[NodeId, str], Cid] = {}
        """The CID of the output of each finished run, keyed by (node, run id)."""
        self._runs: dict[tuple[NodeId, Lease], str] = {}
        """The run id of each (holder, lease). A lease adopted by a new leader keeps its run id."""
        self._due: dict[tuple[NodeId, Lease], list[tuple[Input, ...]]] = {}
        """The acceptable inputs of each lease's shard, keyed by (coordinator, lease).

        They are recorded when the coordinator offers the lease or, for a member of a pipeline, each
        time the coordinator tells it to start.
        """
        self._begun: set[tuple[NodeId, Lease]] = set()
        self._expired: set[tuple[NodeId, JobId, int | None, NodeId | None]] = set()
        """The leases that have expired, as (coordinator, job, shard, holder)."""
        self._unanswered: dict[tuple[NodeId, JobId, int | None], NodeId | None] = {}
        """The holder that has yet to accept a new leader's adoption, by (leader, job, shard)."""
        self._forgotten: set[tuple[NodeId, Lease]] = set()
        """Offers that a coordinator may repeat with other inputs, because its disk lacks them.

        The lease holder may have received either version.
        """
        self._unplaced: dict[tuple[NodeId, JobId], list[int]] = {}
        """The pipeline shards that no node held after the last event, by (coordinator, job)."""
        self._cleared: set[int] = set()
        """The result of `cleared_to_start` for the job and the event that are being checked."""

    def after_event(self, host: Host, step: Step) -> None:
        if isinstance(step.event, ShardFinished) and step.event.output is not None:
            self._made[host.id, step.event.run] = step.event.output
        jobs = host.running.scheduler.coordinator.store.jobs
        reports = step.effects if ReportJob in step.results else ()
        for report in reports:
            if isinstance(report, ReportJob) and report.what == "adopted":
                if report.job in jobs:  # A later message of the same frame may depose the leader.
                    self._adopted(host, jobs[report.job], report)
            elif isinstance(report, ReportJob) and report.what in ("offered", "held", "finished"):
                self._unanswered.pop((host.id, report.job, report.shard), None)
            elif isinstance(report, ReportJob) and report.code in ("lease-expired", "expired"):
                self._expired.add((host.id, report.job, report.shard, report.node))
            elif isinstance(report, ReportJob) and report.what == "handed-over":
                self._expired = {e for e in self._expired if e[:2] != (host.id, report.job)}
                self._excuse_last_starts(host, report.job, reports)
        for job in step.work.jobs.values():
            if job.staged and job.split is None:
                self._follow_pipelines(host, job, reports)
                self._offered(host, job)
                self._excuse_overtaken(host, job, reports)
        for lease, holding in host.running.scheduler.runner.held.items():
            self._runs[host.id, lease] = holding.run
            due = self._due.get((holding.scheduler, lease))
            waits = holding.offer.waits_ns is not None
            if due is None or waits or (host.id, lease) in self._begun:
                continue
            self._begun.add((host.id, lease))
            given = holding.offer.inputs
            self.reached["a shard was fed by others"] += any(due)
            is_adopted = not holding.run.endswith(f"/{lease[2]}")
            right = any(_ends_with(given, one, from_any_node=is_adopted) for one in due)
            require(right, "a shard's inputs come from the valid lease", lease, given)

    def _adopted(self, host: Host, job: ActiveJob, report: ReportJob) -> None:
        """Record the inputs that an adopted run must have had.

        After an expiry, they are those that a new run would get. A new leader adopts shards that
        are already running, and whose inputs need not exist any more. It may repeat such an
        adoption if the holder has missed it, and the shard has not been offered since.
        """
        index = report.shard
        assert index is not None
        has_expired = (host.id, job.name, index, report.node) in self._expired
        self.reached["work was adopted after a gap"] += has_expired
        if not has_expired:
            self._unanswered[host.id, job.name, index] = report.node
        is_inherited = self._unanswered.get((host.id, job.name, index)) == report.node
        is_checked = not is_inherited and index not in job.gangs
        due = self._takes(job, index) if is_checked else ()
        key = (host.id, (job.name, index, job.shards[index].epoch))
        self._due[key] = [due]
        self._forgotten.discard(key)  # A node that was rolled back may use an epoch again.

    def on_killed(self, host: Host) -> None:
        self._expired = {each for each in self._expired if each[0] != host.id}
        for key in (key for key in self._due if key[0] == host.id):
            job, shard, epoch = key[1]
            row = host.rows.get(shard_key(job, shard))
            # An offer whose row the crash has lost was never sent, so its epoch is free again.
            if row is None or shard_rows.decode(row).epoch < epoch:
                self._forgotten.add(key)

    def _follow_pipelines(self, host: Host, job: ActiveJob, effects: Sequence[Effect]) -> None:
        key = (host.id, job.name)
        reports = (each for each in effects if isinstance(each, ReportJob) and each.job == job.name)
        self._cleared = cleared_to_start(job.gangs, self._unplaced.get(key, job.gangs), reports)
        self._unplaced[key] = [i for i in job.gangs if job.shards[i].phase in UNPLACED]

    def _offered(self, host: Host, job: ActiveJob) -> None:
        for index, row in enumerate(job.shards):
            if row.phase is not Phase.OFFERED and index not in job.gangs:
                continue
            if row.reused:  # It gets no inputs, and `ReusedOutputs` checks those that it had.
                continue
            key = (host.id, (job.name, index, row.epoch))
            if (
                index in job.gangs
                and row.phase is Phase.HELD
                and not job.watches[index].awaiting_input
            ):
                self._begin_pipeline(host, job, index)
            if row.phase is not Phase.OFFERED or self._is_known(key):
                continue
            self._forgotten.discard(key)
            due = self._due.setdefault(key, [])
            due += [] if job.watches[index].awaiting_input else [self._begins(job, index)]
            again = bool(job.consumers[job.shard_of(index)]) and row.replaced > 0
            self.reached["what other shards take was made again"] += again

    def _excuse_overtaken(self, host: Host, job: ActiveJob, effects: Sequence[Effect]) -> None:
        """Accept the inputs of an offer whose producer lost its lease later in the same event.

        The state after the event does not show which inputs were valid when the offer was made.
        Nor does it show which copy was named, if another one has finished since.
        """
        offered: list[int] = []
        for report in effects:
            if not isinstance(report, ReportJob) or report.job != job.name or report.shard is None:
                continue
            if report.what == "offered":
                offered.append(report.shard)
            elif report.what == "replaced":
                for index in offered:
                    if job.shard_of(report.shard) in job.spec_of(index).takes:
                        self._due[host.id, (job.name, index, job.shards[index].epoch)] = [()]
            elif report.what == "finished":
                for index in offered:
                    due = self._due.get((host.id, (job.name, index, job.shards[index].epoch)), [])
                    due += _from_earlier_copies(due, job, report.shard)

    def _excuse_last_starts(self, host: Host, job: JobId, effects: Sequence[Effect]) -> None:
        """Accept the inputs of a pipeline shard that is held just before its leader steps down.

        The leader may start it at once, but has no state after the event that would show so. It may
        also start a waiting shard on an output that is reported in that event, but on no other.
        """
        reports = [each for each in effects if isinstance(each, ReportJob) and each.job == job]
        held = {each.shard for each in reports if each.what == "held"}
        finished = {(each.node, job, each.shard) for each in reports if each.what == "finished"}
        outputs = [
            (Input(self._made[node, run], node),)
            for (node, lease), run in self._runs.items()
            if (node, *lease[:2]) in finished and (node, run) in self._made
        ]
        for (leader, (name, shard, _)), due in self._due.items():
            if (leader, name) == (host.id, job) and not due:
                due.extend([()] if shard in held else outputs)

    def on_disk_lost(self, host: Host, loss: DiskLoss) -> None:
        self._forgotten.update(key for key in self._due if key[0] == host.id)

    def _is_known(self, key: tuple[NodeId, Lease]) -> bool:
        return key in self._due and key not in self._forgotten

    def _begin_pipeline(self, host: Host, job: ActiveJob, index: int) -> None:
        """Record the inputs that exist now as acceptable for a pipeline shard that is starting."""
        given_before = self._due[host.id, (job.name, index, job.shards[index].epoch)]
        if any(job.producer_of(taken) is None for taken in job.spec_of(index).takes):
            return
        given = self._takes(job, index) if given_before else self._begins(job, index)
        if given not in given_before:
            given_before.append(given)
            self.reached["a pipeline had its places together"] += 1

    def _begins(self, job: ActiveJob, index: int) -> tuple[Input, ...]:
        """Return the inputs of a shard that may now start; check that its pipeline is all
        placed.
        """
        takes = job.spec_of(index).takes
        gang = () if takes or index in self._cleared else job.gangs.get(index, ())
        others = [i for i in gang if i != index and i not in job.abandoned]
        missing = [i for i in others if job.shards[i].phase in UNPLACED]
        require(not missing, "a pipeline starts only when fully placed", job.name, missing)
        return self._takes(job, index)

    def _takes(self, job: ActiveJob, index: int) -> tuple[Input, ...]:
        return tuple(self._given(job, index, taken) for taken in job.spec_of(index).takes)

    def _given(self, job: ActiveJob, index: int, taken: int) -> Input:
        """Return shard `taken`'s output as an input, checking that its holder really
        produced it.
        """
        number = job.producer_of(taken)
        require(number is not None, "a shard starts only when its inputs exist", job.name, index)
        assert number is not None
        made = job.shards[number]
        assert made.holder is not None and made.output is not None
        run = self._runs.get((made.holder, (job.name, number, made.epoch)), "")
        there = self._made.get((made.holder, run))
        require(
            there == made.output,
            "a shard's input matches its producer's output",
            job.name,
            index,
            made,
        )
        return Input(made.output, made.holder)

    def on_effect(self, host: Host, effect: Effect) -> None:
        if isinstance(effect, RunShard):
            missing = [cid for cid in effect.cids if host.blobs.size(cid) is None]
            is_damaged = all(map(host.blobs.is_lost, missing))
            require(
                not missing or waive(self.reached, Waiver.DAMAGED_BLOB, is_damaged),
                "a shard starts only when its blobs are stored locally",
                host.name,
                effect.run,
            )


def cleared_to_start(
    gangs: Mapping[int, Sequence[int]], unplaced_before: Iterable[int], reports: Iterable[ReportJob]
) -> set[int]:
    """Return the shards for which the rest of their pipeline was held when they could start.

    A shard can start with its offer, or when a shard of its pipeline is accepted. The reports of
    one event are replayed in order, because a later message of the same parcel may end a lease.
    """
    unplaced = set(unplaced_before)
    cleared: set[int] = set()
    for report in reports:
        shard = report.shard
        if shard is None or shard not in gangs:
            continue
        starting: Sequence[int] = ()
        if report.what == "held":
            unplaced.discard(shard)
            starting = gangs[shard]
        elif report.what == "offered":
            starting = (shard,)
        elif report.what == "replaced":
            unplaced.add(shard)
            cleared.discard(shard)
        missing = unplaced.intersection(gangs[shard])
        cleared.update(each for each in starting if missing <= {each})
    return cleared


def _from_earlier_copies(
    due: Sequence[tuple[Input, ...]], job: ActiveJob, number: int
) -> list[tuple[Input, ...]]:
    """Return the due inputs with a row's output taken from each finished copy that agrees."""
    late = job.shards[number]
    if late.output is None or late.holder is None:
        return []
    named = Input(late.output, late.holder)
    copies = (job.shards[i] for i in job.copies[job.shard_of(number)] if i != number)
    made = (late.output, late.out_files)
    agreeing = (row for row in copies if (row.output, row.out_files) == made)
    holders = [row.holder for row in agreeing if row.phase is Phase.FINISHED and row.holder]
    return [
        tuple(Input(named.cid, holder) if each == named else each for each in inputs)
        for inputs in due
        if named in inputs
        for holder in holders
    ]


def _ends_with(given: Sequence[Input], due: Sequence[Input], *, from_any_node: bool) -> bool:
    """Return whether a run's last inputs are those due, which another node may have made since."""
    last = given[len(given) - len(due) :]
    if from_any_node:
        return [each.cid for each in last] == [each.cid for each in due]
    return last == due
