"""The promise that an accepted job survives lost nodes and disks, and ends with correct results.

A job must complete if either of these holds, and no waiver applies to it then:

- A majority of its present guardians has survived. A guardian has survived unless it was destroyed
  or revoked, or its disk has lost a state of the job and has not caught up since.
- It was acknowledged as durable, and fewer than half as many nodes as it should have guardians have
  lost it since.

Otherwise the job's record may be lost or stuck, but its results at the sink are still checked.
"""

from collections import Counter

from meshd.core import Effect, ReportJob
from meshd.core.storage import DAMAGED
from meshd.scheduler.jobs.attempts import later_attempt_ids
from meshd.scheduler.jobs.guardian.replicator import GUARD_ROW
from meshd.scheduler.jobs.job_ids import parse_id
from meshd.scheduler.jobs.outputs.losses import OUTPUTS_LOST, makers_of
from meshd.scheduler.jobs.removal_log import REMOVER_ROW
from meshd.scheduler.jobs.replicated_rows import JOB_KEY, founders_of, job_row_from
from meshd.scheduler.jobs.states import NO_SECOND_HOLDER, RESULT_ROW, JobStatus, JobView, Phase
from meshd.scheduler.placement.constraints import operator_of
from meshd.scheduler.replication.state import END_KEY, NO_STATE, StateVersion
from protocols.children import CHILD_MARK
from protocols.job import SUPERSEDED
from protocols.types import Cid, JobId, NodeId
from sim.engine.disk_loss import jobs_in, raft_state_in
from sim.engine.host import Host
from sim.engine.modelled_shards import expected_outputs
from sim.engine.simulator import Simulator
from sim.invariants.following import has_failed_with_predecessor, has_lost_outputs
from sim.invariants.invariant import Invariant, Step, require
from sim.invariants.waivers import Waiver, waive
from sim.outcomes.recorder import JobLog, OutcomeRecorder, job_view

REVOKED = "revoked"
"""The code with which a job is cancelled if the certificate of its origin is revoked."""

MILESTONES = ("accepted", "started", "redirected", "completed")
"""The kinds of job report that change which results a user expects, or where."""


class JobSurvival:
    """Checks the outcome of each accepted job after a mesh has recovered from its faults."""

    def __init__(
        self, simulator: Simulator, recorder: OutcomeRecorder, reached: Counter[str]
    ) -> None:
        self._simulator = simulator
        self._recorder = recorder
        self._reached = reached
        gone = simulator.gone_names()
        self._gone = {simulator.hosts[name].id for name in gone}
        self._remaining = [host for host in simulator.hosts.values() if host.id not in self._gone]

    def jobs_without_majority(self) -> set[JobId]:
        """Return the jobs, including the turns of services, whose survival is not promised."""
        simulator = self._simulator
        if not simulator.disk_faults and not self._gone:
            return set()
        jobs = {job for loss in simulator.disk_faults for job in loss.jobs}
        jobs.update(job for host in simulator.hosts.values() for job in jobs_in(host.rows))
        unrecorded = self._abandoned() - jobs
        return unrecorded | {job for job in sorted(jobs) if not self._is_promised(job)}

    def _abandoned(self) -> set[JobId]:
        """Return the jobs of the held shards that no remaining node could release."""
        runners = (host.node.scheduler.runner for host in self._remaining if host.node)
        return {
            shard.offer.job
            for runner in runners
            for shard in runner.held.values()
            if self._gone.issuperset((shard.scheduler, *shard.offer.guardians))
        }

    def jobs_with_lost_removal(self) -> set[JobId]:
        """Return the jobs that a guardian still has, after a majority has lost their tombstones.

        A tombstone is all that is left of a removed job's record. A guardian that has missed the
        job's end can then learn of it from nobody, and keeps the job until its deadline.
        """
        lost = [(loss.node, loss.rows) for loss in self._simulator.disk_faults]
        lost += ((h.id, h.rows) for h in self._simulator.hosts.values() if h.id in self._gone)
        jobs = set()
        for host in self._remaining:
            for job in jobs_in(host.rows):
                losers = {node for node, rows in lost if REMOVER_ROW.prefix + job in rows}
                if losers and raft_state_in(host.rows, job).is_majority(losers - {host.id}):
                    jobs.add(job)
        return jobs

    def jobs_awaiting_makers(self) -> set[JobId]:
        """Return the running jobs that only wait for a maker that is gone with its outputs."""
        views = (job_view(self._remaining, x.job, x.node) for x in self._recorder.jobs.values())
        running = (view for view in views if view and view.row.status is JobStatus.RUNNING)
        return {
            view.job
            for view in running
            if self._has_lost_maker(view) and not self._gone.isdisjoint(makers_of(view).values())
        }

    def followers_of(self, stuck: set[JobId]) -> set[JobId]:
        """Return the running jobs that wait, directly or not, for one of these jobs to end."""
        unended: set[JobId] = set()
        for log in self._recorder.jobs.values() if stuck else ():  # Predecessors come first.
            view = job_view(self._remaining, log.job, log.node)
            if view is not None and view.row.status is not JobStatus.RUNNING:
                continue
            following = view.row.following if view and view.row.awaits_outputs else None
            if log.job in stuck or (following and following.attempt in unended):
                unended.add(log.job)
        return unended - stuck

    def _is_promised(self, job: JobId) -> bool:
        lost = self._lost_states(job)
        logs = [log for log in self._recorder.jobs.values() if log.job == job]
        if any(map(self._is_back_alone, logs)):
            return False
        if any(2 * len(lost) < log.durable_among for log in logs):
            return True
        intact = [
            host
            for host in self._remaining
            if host.id not in lost or NO_STATE < lost[host.id] <= raft_state_in(host.rows, job).held
        ]
        states = {host.id: raft_state_in(host.rows, job) for host in intact}
        newest = max(states.values(), key=lambda state: state.held, default=None)
        if newest is None or not newest.members:
            return not lost
        if not lost and self._gone.isdisjoint(newest.voters):
            return True
        # A restored node's retry may share its id with an attempt that has lost its majority.
        earlier = (state for state in states.values() if 0 < state.ends_at < newest.ends_at)
        if any(state.members and state.is_majority(set(lost)) for state in earlier):
            return False
        has_files = any(_has_files(host, job) for host in intact if host.id in newest.voters)
        return has_files and newest.is_majority(self._able_to_vote(job, logs, intact))

    def _able_to_vote(self, job: JobId, logs: list[JobLog], intact: list[Host]) -> set[NodeId]:
        """Return the nodes that have acknowledged a job, or can prove that they never have."""
        since = min((log.at for log in logs), default=0)
        # A guardian that never received the job may vote only if it has not restarted.
        restarted = {name for at, _, name in self._recorder.lives if at >= since}
        # A strict submission may be cut short before any candidate could prove that.
        is_unaccepted = bool(logs) and not any(log.reports["accepted"] for log in logs)
        # The proof of a guardian that began as a learner is only in the first leader's memory.
        is_forgotten = any(self._simulator.name_of(log.node) in restarted for log in logs)
        needs_record = is_unaccepted or is_forgotten
        proved = {node for host in intact for node in founders_of(_replicated_rows(host, job))}
        return {
            host.id
            for host in intact
            if raft_state_in(host.rows, job).acknowledged is not None
            or (host.name not in restarted and (host.id in proved or not needs_record))
        }

    def _is_back_alone(self, log: JobLog) -> bool:
        """Return whether a backup has brought back a job that its other guardians have deleted."""
        losses = (loss for loss in self._simulator.disk_faults if loss.node == log.node)
        is_back = any(log.job in loss.stale_jobs - loss.jobs for loss in losses)
        others = (host.node for host in self._remaining if host.node and host.id != log.node)
        return log.is_removed and is_back and not any(n.scheduler.find(log.job) for n in others)

    def _lost_states(self, job: JobId) -> dict[NodeId, StateVersion]:
        """Return the newest Raft state of a job that each node has lost, or taken out of reach."""
        lost: dict[NodeId, StateVersion] = {}
        for loss in self._simulator.disk_faults:
            if job in loss.jobs:
                held = raft_state_in(loss.rows, job).held
                lost[loss.node] = max(held, lost.get(loss.node, NO_STATE))
        for host in self._simulator.hosts.values():
            if host.id in self._gone and job in jobs_in(host.rows):
                lost.setdefault(host.id, NO_STATE)
        return lost

    # --- outcomes -------------------------------------------------------------------------------

    def check(self, log: JobLog, *, has_majority: bool, has_room: bool = True) -> None:
        """Check that an accepted job has ended as it should, and that its results are correct."""
        is_kept = not log.is_strict or log.durable_among > 0
        require(is_kept, "a strict submission is accepted only when it is durable", log.job)
        view = log.removal.view if log.removal else job_view(self._remaining, log.job, log.node)
        if log.removal and self._was_unknown(log.removal.view, log):
            return  # Its user has given it up without waiting for its true state.
        is_over = view is not None and view.row.status is not JobStatus.RUNNING
        if not is_over and waive(self._reached, Waiver.LOST_MAJORITY, not has_majority):
            return
        if waive(self._reached, Waiver.FULL_DISK, not has_room):
            return
        require(view is not None, "no accepted job is lost", log.job)
        assert view is not None
        is_stopped = not is_over or view.row.code == OUTPUTS_LOST
        if is_stopped and waive(self._reached, Waiver.LOST_RESULTS, self._has_lost_maker(view)):
            return
        require(is_over, "an accepted job ends", log.job, view)
        if view.row.status is JobStatus.COMPLETED:
            self._check_results(view, log)
            return
        is_revoked = self._simulator.was_revoked(self._simulator.name_of(log.node))
        is_asked = log.is_cancel_requested or (is_revoked and view.row.code == REVOKED)
        is_restored = any(view.job in loss.stale_jobs for loss in self._simulator.disk_faults)
        may_fail = is_restored and (is_asked or self._has_failed_alone(view))
        is_explained = (
            (view.row.status is JobStatus.CANCELLED and is_asked)
            or has_failed_with_predecessor(view)
            or self._has_failed_without_pair(view)
            or (view.row.code == SUPERSEDED and self._has_retry_delivered(view))
            or waive(self._reached, Waiver.LOST_RESULTS, has_lost_outputs(view, self._remaining))
            or waive(self._reached, Waiver.RESTORED_JOB, may_fail)
            or waive(self._reached, Waiver.LOST_MAJORITY, not has_majority)
            or waive(self._reached, Waiver.DAMAGED_BLOB, self._has_lost_input(view, log))
        )
        require(is_explained, "an accepted job is completed", log.job, view.row.code, view)

    def check_orphaned(self, log: JobLog, reported: JobView) -> None:
        """Check the results of a job without a majority, given its last reported state.

        A job that was reported as completed must have all its results. Of any other job, those
        that have reached the sink must be correct and whole.
        """
        if reported.row.status is JobStatus.COMPLETED:
            view = job_view(self._remaining, log.job, log.node)
            if view is None or view.row.status is not JobStatus.COMPLETED:
                self._check_results(reported, log)
            return
        sink = self._simulator.host_of(reported.sink)
        # A crash may have hidden the report that a following job has got its inputs.
        lacks_inputs = reported.row.following is not None and not reported.row.following.files
        if sink is None or sink.node is None or lacks_inputs:
            return
        first = reported.row.retry_of or reported.job
        outputs = expected_outputs(reported.row.spec, first, self._recorder.equivalents)
        unchecked = self._falsifiable(reported)
        stored = sink.node.scheduler.sink.results_of(first)
        for shard in filter(stored.__contains__, reported.result_shards):
            self._check_stored(reported, shard, outputs[shard], shard in unchecked)

    def _was_unknown(self, view: JobView, log: JobLog) -> bool:
        """Return whether a job's home could not tell its state, even if others still ran it."""
        is_forgetful = any(loss.node == log.node for loss in self._simulator.disk_faults)
        status = view.row.status
        return status is JobStatus.UNKNOWN or (status is JobStatus.RUNNING and is_forgetful)

    def _has_retry_delivered(self, view: JobView) -> bool:
        later = later_attempt_ids(view)
        return any(
            log.job in later and log.reports["stored"] for log in self._recorder.jobs.values()
        )

    def _has_failed_without_pair(self, view: JobView) -> bool:
        """Return whether a job has failed for two copies, and no operator has two nodes left.

        It may have waited until its deadline only if a node is gone, which might have returned.
        """
        codes = (NO_SECOND_HOLDER, "deadline") if self._gone else (NO_SECOND_HOLDER,)
        if view.row.spec.publish_copies != 2 or view.row.code not in codes:
            return False
        operators = [operator_of(h.node.cluster, h.id) for h in self._remaining if h.node]
        has_no_pair = len(set(operators)) == len(operators)
        self._reached["a job could not have two copies"] += has_no_pair
        return has_no_pair

    def _has_lost_maker(self, view: JobView) -> bool:
        """Return whether a job has all its listings, but has lost every holder of some output."""
        rows = {shard: view.rows[shard] for shard in view.result_shards}
        if not view.row.spec.publish or any(r.phase is not Phase.DELIVERED for r in rows.values()):
            return False
        struck = self._gone | {loss.node for loss in self._simulator.disk_faults}
        is_enough = len(struck) >= (view.row.spec.publish_copies or 1)
        return is_enough and any((row.maker or row.holder) in struck for row in rows.values())

    def _has_failed_alone(self, view: JobView) -> bool:
        """Return whether a job has failed for a missing blob at the only member of its group."""
        losses = self._simulator.disk_faults
        is_alone = any(view.job in loss.unguarded_jobs for loss in losses) or any(
            list(raft_state_in(host.rows, view.job).voters) == [host.id] for host in self._remaining
        )
        return view.row.code == "blob-missing" and is_alone

    def _has_lost_input(self, view: JobView, log: JobLog) -> bool:
        """Return whether a job has failed for a blob of its own that damage has taken for good."""
        stores = [host.blobs for host in self._remaining]
        lost = (cid for cid in view.row.spec.cids if any(each.is_lost(cid) for each in stores))
        is_lost = log.removal.had_lost_blob if log.removal else any(lost)
        return view.row.code in (DAMAGED, "blob-missing") and is_lost

    def _falsifiable(self, view: JobView) -> set[int]:
        """Return the shards of a job whose results a lying node may have falsified unnoticed."""
        is_falsified = any(is_run_of(job, view.job) for job in self._recorder.falsified)
        # `ReusedOutputs` checks that a reused result was made from the same inputs.
        is_falsified |= bool(view.row.spec.reuse and self._recorder.falsified)
        return _unchecked(view) if is_falsified else set()

    def _check_results(self, view: JobView, log: JobLog) -> None:
        unchecked = self._falsifiable(view)
        taken = {taken for shard in view.row.spec.shards for taken in shard.takes}
        shards = view.shards[: view.size]
        outputs = expected_outputs(
            view.row.spec, view.row.retry_of or view.job, self._recorder.equivalents
        )
        for shard, expected in zip(shards, outputs, strict=True):
            # An intermediate shard may end without an output, once its consumers are delivered.
            if shard.index in taken:
                continue
            output = shard.row.output
            is_right = self._is_equivalent(output, expected) or waive(
                self._reached, Waiver.UNVERIFIED_RESULT, shard.index in unchecked
            )
            require(is_right, "a result is correct for its inputs", view.job, shard)
            if log.removal is None and log.results_removed_at != view.sink:
                self._check_stored(view, shard.index, expected, shard.index in unchecked)

    def _check_stored(self, view: JobView, shard: int, expected: Cid, is_unchecked: bool) -> None:
        sink = self._simulator.host_of(view.sink)
        assert sink is not None
        first = view.row.retry_of or view.job
        results = {} if sink.node is None else sink.node.scheduler.sink.results_of(first)
        kept = results.get(shard)
        is_whole = kept is not None and sink.blobs.size(kept.output) is not None
        if not is_whole and waive(self._reached, Waiver.LOST_RESULTS, self._has_lost(sink, first)):
            return
        if kept is None and sink.config.result_retention:
            return  # `DataKeeping` checks that it was not deleted early.
        require(kept is not None, "every result is at its sink", view.job, shard)
        assert kept is not None
        is_right = self._is_equivalent(kept.output, expected) or waive(
            self._reached, Waiver.UNVERIFIED_RESULT, is_unchecked
        )
        require(is_right, "one shard has one result", view.job, shard)
        is_whole = is_whole or waive(
            self._reached, Waiver.DAMAGED_BLOB, sink.blobs.is_lost(kept.output)
        )
        require(is_whole, "every result's blob is stored at its sink", view.job, shard)

    def _is_equivalent(self, output: Cid | None, expected: Cid) -> bool:
        return output is not None and self._recorder.equivalents.get(output, output) == expected

    def _has_lost(self, sink: Host, job: JobId) -> bool:
        """Return whether a sink's disk has lost a result of any attempt at a job."""
        prefixes = (f"{RESULT_ROW.prefix}{job}/", f"{RESULT_ROW.prefix}{job}~")
        losses = (loss for loss in self._simulator.disk_faults if loss.node == sink.id)
        return any(key.startswith(prefixes) for loss in losses for key in loss.rows)


class OrphanedResults(Invariant):
    """Checks that a job's results outlive its record, since they need only the sink's disk."""

    triggers = (ReportJob,)
    effect_triggers = (ReportJob,)

    def __post_init__(self) -> None:
        self._pending: dict[tuple[int, JobId, str], JobView] = {}
        """The state behind each report that waits for a commit, by host, job and kind of report."""
        self._reported: dict[tuple[JobId, NodeId | None], JobView] = {}
        """The last reported state of each job, by its id and origin."""

    def after_event(self, host: Host, step: Step) -> None:
        for effect in step.effects:
            if type(effect) is ReportJob and effect.what in MILESTONES:
                view = host.running.scheduler.coordinator.find(effect.job)
                if view is not None:
                    self._pending[host.index, effect.job, effect.what] = view

    def on_effect(self, host: Host, effect: Effect) -> None:
        assert isinstance(effect, ReportJob)
        view = self._pending.pop((host.index, effect.job, effect.what), None)
        if view is not None:
            self._reported[view.job, view.row.home] = view

    def check_recovery(self, simulator: Simulator, recorder: OutcomeRecorder) -> None:
        survival = JobSurvival(simulator, recorder, self.reached)
        without_majority = survival.jobs_without_majority()
        for log in recorder.jobs.values():
            view = self._reported.get((log.job, log.node))
            if view is not None and log.job in without_majority and not log.is_removed:
                survival.check_orphaned(log, view)


def is_run_of(name: JobId, job: JobId) -> bool:
    """Return whether a name is that of any attempt at a job, or of a child of such an attempt."""
    parent, is_child, _ = name.partition(CHILD_MARK)
    own = parse_id(job)
    return parse_id(parent).first == (own.stem if is_child else own.first)


def _replicated_rows(host: Host, job: JobId) -> dict[str, bytes]:
    prefix = f"{GUARD_ROW.prefix}{job}/"
    return {
        key.removeprefix(prefix): row for key, row in host.rows.items() if key.startswith(prefix)
    }


def _has_files(host: Host, job: JobId) -> bool:
    """Return whether a guardian has the job's files, or needs none because the job has ended."""
    rows = _replicated_rows(host, job)
    if f"{JOB_KEY}0" not in rows:
        return False
    cids = () if END_KEY in rows else job_row_from(rows).spec.cids
    return all(host.blobs.size(cid) is not None for cid in cids)


def _unchecked(view: JobView) -> set[int]:
    """Return the shards whose results were not verified by a copy, and all that depend on them."""
    found: set[int] = set()
    verified = () if view.row.spec.verify == "none" else view.row.copies  # Backups do not vote.
    for index, shard in enumerate(view.row.spec.shards):
        if index not in verified or found.intersection(shard.takes):
            found.add(index)
    return found
