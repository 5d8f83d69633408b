"""Runs the tasks of a member's standing jobs, and repeats those that lack room or meet damage.

Each matching file becomes a task, whose row is written in the commit that publishes the file. A
task runs as an ordinary job whose coordinator, holder and sink are all this node. When that job
ends, its outcome replaces the task's row and the job is forgotten. A result that waits for a pass
therefore costs a row and a blob, but no lease and no timer.
"""

from collections.abc import Collection, Iterable
from itertools import islice

from msgspec import UNSET, msgpack
from msgspec.structs import replace

from meshd.base.waits import Backoff
from meshd.cluster.cluster import Cluster
from meshd.core import (
    Effect,
    JobCancelled,
    JobForgotten,
    JobSubmitted,
    OpenBlob,
    OwnerKind,
    ReportJob,
)
from meshd.core.blob_ledger import footprint
from meshd.core.storage import DAMAGED
from meshd.network.blobs.blobs import Blobs
from meshd.network.files.published import REPAIR_WAIT_NS
from meshd.scheduler.jobs.job_ids import is_task, parse_id, task_run_id
from meshd.scheduler.jobs.scheduler import Scheduler
from meshd.scheduler.jobs.states import JobStatus
from meshd.scheduler.standing.duty import Duty, Repair, TaskRow
from meshd.scheduler.standing.removals import Removals
from protocols.bounds import DEADLINE_S_MAX
from protocols.files import PublishedFile
from protocols.jobspec import JobSpec, PlacementSpec
from protocols.standing import MESSAGE_CHARS_MAX, FileOutcome
from protocols.types import MILLISECOND, MINUTE, SECOND, Cid, Instant, JobId, NodeId

FILE_VARIABLE = "MESHD_FILE"
"""The environment variable that tells a standing job's program the name of its input."""

BACKLOG_MAX = 65_536
"""Number of files and uncollected results of one standing job on one node that fill its backlog.

The node then refuses new files that match. Those that it has already accepted, such as the outputs
of a job that are not settled yet, still get their tasks.
"""

START_RETRY_NS = MINUTE
"""Interval at which a node that cannot start a standing job's runs tries again."""

TASK_DEADLINE_S = 604_800.0
"""Shortest deadline of the job for one file, which is a week, since it may wait for power."""

NO_ROOM = ("store-full", "disk-full", "sink-full", "store-failed")
"""The codes of a run whose result could not be stored at present. Its task waits and runs again."""

ROOM_BACKOFF = Backoff(10 * SECOND, 30 * MINUTE)
"""Delay before a run is tried in a store that was full, unless a result is collected sooner."""

REPAIR_NS = REPAIR_WAIT_NS
"""Time for which a task waits for its damaged file, beyond any fetch of another copy.

It ends when the file is dropped. The same content is a new file from then on, with its own task.
"""

DAMAGES_MAX = 3
"""Number of times that a task runs again because of damage. It then fails with "blob-damaged"."""

_MISSING = "blob-missing"
"""The code of a task whose file or result was not on the disk when the node started."""

ENDS = ("completed", "failed", "cancelled")
"""The kinds of `ReportJob` with which a job ends."""

_RUN_NUMBERS = 100_000
"""Number of runs of a task after which their ids repeat, since an id has 40 characters."""


class Tasks:
    """Takes the files of standing jobs through their runs to a stored result or an error."""

    def __init__(
        self, me: NodeId, cluster: Cluster, scheduler: Scheduler, blobs: Blobs, removals: Removals
    ) -> None:
        self._me = me
        self._cluster = cluster
        self._scheduler = scheduler
        self._blobs = blobs
        self._removals = removals

    def restore(self, duty: Duty, rows: Iterable[TaskRow], now: Instant) -> list[Effect]:
        """Take up stored tasks, oldest first. The coordinator has resumed the running ones."""
        names = (each for each in self._scheduler.coordinator.names() if is_task(each))
        jobs = {parse_id(name).stem: name for name in names}
        effects: list[Effect] = []
        for row in sorted(rows, key=lambda row: row.outcome.published_at):
            task = row.outcome
            job = jobs.get(task.task)
            begun = 0 if job is None else 1 + parse_id(job).run
            duty.starts[task.task] = max(row.starts, begun)
            duty.add_task(task)
            effects += self._restore_task(duty, task, job, now)
        return effects

    def settle_ended(self, duty: Duty, now: Instant) -> list[Effect]:
        """Record the outcomes of the jobs that had ended just before a restart."""
        return [effect for job in list(duty.running) for effect in self._settle(duty, job, now)]

    def _restore_task(
        self, duty: Duty, task: FileOutcome, job: JobId | None, now: Instant
    ) -> list[Effect]:
        cids = task.cids if task.code else (task.input,)
        if not all(cid in self._blobs.pins for cid in cids):
            message = f"the {'result' if task.code else 'file'} was lost from the node's disk"
            return [*_abort(job), *self._repeat(duty, _failed(task, _MISSING, message), now)]
        if task.code:
            duty.add_result(task)
        elif job is None:
            duty.queued[task.task] = task
        else:
            duty.running[job] = task
        self._hold(duty, task.task, cids)
        return []

    def _hold(self, duty: Duty, task: JobId, cids: Collection[Cid]) -> None:
        """Declare what a task needs: its file until it has an outcome, and then its result."""
        self._blobs.holds.declare(OwnerKind.TASK, (duty.row.order.job, task), cids)
        sizes = self._blobs.pins.sizes
        duty.set_size(task, sum(footprint(sizes[cid]) for cid in cids if cid in sizes))

    def forget(self, duty: Duty, task: JobId) -> Effect:
        """Release a task's blobs, and return the deletion of its row."""
        self._hold(duty, task, ())
        return duty.forget(task)

    def is_full(self, duty: Duty) -> bool:
        """Return whether a job has so many tasks that new files must be refused."""
        return len(duty.published) >= BACKLOG_MAX

    def enqueue(self, duty: Duty, file: PublishedFile, now: Instant) -> list[Effect]:
        """Add the task for a matching file, unless it exists."""
        name = duty.task_id(self._me, file)
        if name in duty.published:
            return []
        dated_at = file.dated_at or 0
        task = FileOutcome(name, file.name, file.cid, file.published_at, dated_at=dated_at)
        duty.add_task(task)
        return self._queue(duty, _failed(task, DAMAGED, _damage_message("file")), now)

    def start(self, duty: Duty) -> list[Effect]:
        """Submit the jobs for the oldest queued files, at most one for each of the node's slots.

        While the store is full, one run at a time finds out whether there is room.
        """
        order = duty.row.order
        slots = 1 if duty.room_code else self._scheduler.runner.policy.slots
        effects: list[Effect] = []
        for name in list(islice(duty.queued, max(0, slots - len(duty.running)))):
            task = duty.queued.pop(name)
            if order.version > 1:  # The version must outlast a restart and a further replacement.
                task = replace(task, version=order.version)
                effects.append(duty.persist_task(task))
            # Late reports of an aborted run must not count for the next, which so has its own id.
            runs = duty.starts[name] % _RUN_NUMBERS
            job = task_run_id(name, runs)
            duty.starts[name] += 1
            duty.running[job] = task
            spec = _job_for(order.spec, task, self._me)
            effects.append(JobSubmitted(job, msgpack.encode(spec), (task.file,)))
        return effects

    def cancel(self, duty: Duty, now: Instant) -> list[Effect]:
        """Give each file that has no result the outcome "cancelled"."""
        waiting = [*duty.queued.values(), *(repair.failure for repair in duty.repairing.values())]
        duty.queued.clear()
        duty.repairing.clear()
        duty.room_code = ""
        outcomes = (_failed(task, "cancelled", "") for task in waiting)
        effects = [effect for each in outcomes for effect in self._finish(duty, each, now)]
        return [*effects, *map(JobCancelled, duty.running)]

    def discard(self, duty: Duty) -> list[Effect]:
        """Delete all tasks with their runs."""
        rows = [self.forget(duty, task) for task in list(duty.published)]
        return [*rows, *(effect for job in duty.running for effect in _abort(job))]

    # --- the end of a run -----------------------------------------------------------------------

    def on_report(self, duty: Duty, report: ReportJob, now: Instant) -> list[Effect]:
        """Handle the end of a task's job, or the news that it cannot succeed at present."""
        job = report.job
        if report.what == "refused":
            duty.start_at = now + START_RETRY_NS
            return self._requeue(duty, job, is_first=False)
        if report.code in (*NO_ROOM, DAMAGED, _MISSING) and not duty.row.stopped:
            return self._on_setback(duty, job, report.code, now)
        if report.what in ("failed", "cancelled"):
            # A job can fail as it is submitted, and a queue of those must not recurse.
            duty.start_at = now + MILLISECOND
        return self._settle(duty, job, now) if report.what in ENDS else []

    def _requeue(self, duty: Duty, job: JobId, *, is_first: bool) -> list[Effect]:
        task = duty.running.pop(job)
        duty.queued[task.task] = task
        duty.queued.move_to_end(task.task, last=not is_first)
        return [duty.persist_task(task), *_abort(job)]

    def _on_setback(self, duty: Duty, job: JobId, code: str, now: Instant) -> list[Effect]:
        """Abort a job that lacks room or a blob, and let its task wait for another run."""
        if code not in NO_ROOM:
            task = duty.running.pop(job)
            failure = _failed(task, code, _damage_message("file or the program"))
            return [*_abort(job), *self._repeat(duty, failure, now)]
        duty.room_code = code
        duty.start_at = now + self._cluster.pace.stretch(ROOM_BACKOFF.delay_ns(duty.room_failures))
        duty.room_failures += 1
        # If no result is about to make room, the other files get a turn: theirs may be smaller.
        return self._requeue(duty, job, is_first=duty.uncollected > 0)

    def _settle(self, duty: Duty, job: JobId, now: Instant) -> list[Effect]:
        """Record the outcome of a running task if its job has ended, and forget that job."""
        view = self._scheduler.coordinator.find(job)
        if view is None or view.row.status is JobStatus.RUNNING:
            return []
        result = self._scheduler.sink.rows.get((job, 0))
        is_whole = result is not None and all(cid in self._blobs.pins for cid in result.cids)
        code = "ok" if is_whole else view.row.code or _MISSING
        if code in (*NO_ROOM, DAMAGED, _MISSING) and not duty.row.stopped:
            return self._on_setback(duty, job, code, now)
        task = duty.running.pop(job)
        if result is not None and is_whole:
            made = {"output": result.output, "out_files": result.out_files or ()}
            task = replace(task, code=code, urgent=bool(result.urgent), **made)
        else:
            task = _failed(task, code, view.rows[0].message[-MESSAGE_CHARS_MAX:])
        if duty.room_code:
            duty.room_code = ""
            duty.room_failures = 0
            duty.start_at = now
        return [*self._finish(duty, task, now), JobForgotten(job)]

    def _finish(self, duty: Duty, task: FileOutcome, now: Instant) -> list[Effect]:
        """Store a task's outcome and hold its result, and remove its file if the job says so."""
        # A run of the first program is not stamped, and neither is a task that has had no run.
        version = task.version or (1 if duty.starts[task.task] else duty.row.order.version)
        outcome = replace(task, finished_at=now, version=version)
        duty.add_result(outcome)
        self._hold(duty, task.task, outcome.cids)
        effects: list[Effect] = [duty.persist_task(outcome)]
        if outcome.code == "ok" and duty.latest_order.removes_files:
            return [*effects, *self._removals.request(outcome)]
        return [*effects, *self._removals.review(outcome.file)]

    # --- damage ---------------------------------------------------------------------------------

    def on_damaged(self, duty: Duty, cid: Cid, now: Instant) -> list[Effect]:
        """Repeat each task whose file or result is damaged, or which runs a damaged program."""
        effects: list[Effect] = []
        for job, task in list(duty.running.items()):
            if cid != task.input and cid in duty.row.order.spec.cids:
                effects += self._on_setback(duty, job, DAMAGED, now)
        for table in (duty.running, duty.queued):
            for key in [key for key, task in table.items() if task.input == cid]:
                failure = _failed(table.pop(key), DAMAGED, _damage_message("file"))
                effects += _abort(key if table is duty.running else None)
                effects += self._repeat(duty, failure, now)
        for result in [each for each in duty.results if cid in each.cids]:
            duty.take_result(result.task)
            message = f"{_damage_message('result')}, and the file was no longer there to run again"
            effects += self._repeat(duty, _failed(result, DAMAGED, message), now)
        return effects

    def _repeat(self, duty: Duty, failure: FileOutcome, now: Instant) -> list[Effect]:
        """Queue a task again after damage, unless it has met damage too often."""
        duty.damages[failure.task] += 1
        duty.start_at = duty.start_at or now + MILLISECOND
        if duty.damages[failure.task] <= DAMAGES_MAX:
            return self._queue(duty, failure, now)
        message = f"stored content was damaged in {DAMAGES_MAX + 1} runs; check the node's disk"
        return self._finish(duty, _failed(failure, DAMAGED, message), now)

    def _queue(self, duty: Duty, failure: FileOutcome, now: Instant) -> list[Effect]:
        """Queue a task, or let it wait for its file and end in `failure` if that stays away."""
        task = replace(failure, code="", message="", finished_at=0, version=0)
        self._hold(duty, task.task, [task.input])
        if task.input in self._blobs.pins:
            duty.queued[task.task] = task
            duty.queued.move_to_end(task.task, last=not duty.starts[task.task])
            return [duty.persist_task(task)]
        duty.repairing[task.task] = Repair(failure, now + self._cluster.pace.stretch(REPAIR_NS))
        # The blob of a removed file stays in the store's cache until its space is needed.
        lookup = [OpenBlob(task.input)] if self._blobs.progress(task.input) is None else []
        return [duty.persist_task(task), *lookup]

    def review_repairs(self, duty: Duty, now: Instant) -> list[Effect]:
        """Queue the tasks whose files are back, and fail those that have waited in vain."""
        effects: list[Effect] = []
        for name, repair in list(duty.repairing.items()):
            cid = repair.failure.input
            if cid in self._blobs.pins:
                effects += self._queue(duty, duty.repairing.pop(name).failure, now)
            elif repair.until <= now and self._blobs.progress(cid) is not None:
                repair.until = now + self._cluster.pace.stretch(REPAIR_NS)
            elif repair.until <= now:
                effects += self._finish(duty, duty.repairing.pop(name).failure, now)
        return effects


def _abort(job: JobId | None) -> list[Effect]:
    return [] if job is None else [JobCancelled(job), JobForgotten(job)]


def _damage_message(what: str) -> str:
    return f"the {what} was damaged on the node's disk"


def _failed(task: FileOutcome, code: str, message: str) -> FileOutcome:
    return replace(task, code=code, message=message, output=None, out_files=(), urgent=False)


def _job_for(spec: JobSpec, task: FileOutcome, me: NodeId) -> JobSpec:
    """Build the job that runs a standing job's program on one file, entirely on this node."""
    return replace(
        spec,
        shards=(replace(spec.shards[0], input=task.input),),
        env={**(spec.env or {}), FILE_VARIABLE: task.file},
        sink=me,
        placement=PlacementSpec(nodes=(me,)),
        guardians=1,
        deadline_s=max(TASK_DEADLINE_S, min(3 * spec.limits.wall_s, DEADLINE_S_MAX)),
        live_output=UNSET,
    )
