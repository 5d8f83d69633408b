"""The side of standing jobs that runs where the files are, and needs no contact to do so.

Each matching file becomes a task, whose row is written in the commit that publishes the file. A
task runs as an ordinary job whose coordinator, holder and sink are all this node. When that job
ends, its outcome replaces the task's row and the job is forgotten. A result that waits for a pass
therefore costs a row and a blob, but no lease and no timer.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from hashlib import blake2b
from itertools import islice

import msgspec
from msgspec import UNSET, msgpack
from msgspec.structs import replace

import protocols
from meshd.core import (
    BlobFailed,
    BlobStored,
    BlobUnwanted,
    BlobWanted,
    Effect,
    Event,
    FileAdded,
    JobCancelled,
    JobForgotten,
    JobSubmitted,
    LinkReady,
    Note,
    PayloadArrived,
    Persist,
    ReportJob,
    Started,
    TimerFired,
    TrustRevoked,
)
from meshd.core.refusals import refusal
from meshd.core.trust.trust import Trust
from meshd.network.blobs.server import PUSHED_BYTES_MIN
from meshd.network.files.names import matches
from meshd.network.files.published import PublishedFiles
from meshd.routing.route_rates import THIN_BPS
from meshd.routing.router import Router
from meshd.routing.tolerances import PROMPT
from meshd.scheduler.jobs.child_host import PUSH_LEAD_NS
from meshd.scheduler.jobs.scheduler import Scheduler
from meshd.scheduler.jobs.sink import FETCH_NS
from meshd.scheduler.jobs.states import JobStatus
from meshd.scheduler.jobs.store import persist_first
from meshd.scheduler.placement.constraints import advertised_by
from meshd.scheduler.standing.courier import Courier, answer_due
from protocols.bounds import DEADLINE_S_MAX, PUSHED_BYTES_MAX
from protocols.errors import ProtocolError
from protocols.files import PublishedFile
from protocols.jobspec import JobSpec, PlacementSpec, ShardSpec
from protocols.platforms import image_for
from protocols.standing import (
    MESSAGE_CHARS_MAX,
    ORDER_PORT,
    OUTCOME_PORT,
    OUTCOMES_MAX,
    FileOutcome,
    ResultsCollected,
    StandingOrder,
    StandingReport,
    StandingStop,
)
from protocols.types import HOUR, MILLISECOND, MINUTE, Cid, Instant, JobId, NodeId

ORDER_ROW = "standing-order/"
"""Prefix of the storage key of an `OrderRow`. The origin and the job's identity follow it."""

TASK_ROW = "standing-task/"
"""Prefix of the storage key of a `TaskRow`. The task's id follows it."""

FILE_VARIABLE = "MESHD_FILE"
"""The environment variable that tells a standing job's program the name of its input."""

ORDERS_MAX = 64
"""Maximum number of standing jobs that one node runs. More are refused with "standing-full"."""

BACKLOG_MAX = 65_536
"""Maximum number of files and uncollected results of one standing job on one node.

Further files are skipped, and the origin is told their number.
"""

ORPHANED_NS = 30 * 24 * HOUR
"""Time without a message from its origin after which a standing job is deleted with its results."""

START_RETRY_NS = MINUTE
"""Interval at which a node that cannot start a standing job's runs tries again."""

CONFIRMATION_BYTES = 64
"""Bytes with which the origin confirms one result in a batch.

A result is pushed only if it takes no longer than its confirmation, which then still sets the pace.
"""

TASK_DEADLINE_S = 604_800.0
"""Shortest deadline of the job for one file, which is a week, since it may wait for power."""


class OrderRow(msgspec.Struct, frozen=True, array_like=True):
    """The persistent record of a standing job on one of its members."""

    origin: NodeId
    order: StandingOrder
    stopped: bool = False
    skipped: int = 0


class TaskRow(msgspec.Struct, frozen=True, array_like=True):
    """The persistent record of one file of a standing job, until its result is collected."""

    origin: NodeId
    job: JobId
    outcome: FileOutcome


@dataclass(slots=True)
class Duty:
    """The in-memory state of a standing job on one of its members."""

    row: OrderRow
    heard_at: Instant
    """Time of the origin's latest message, or of this node's start."""
    queued: dict[JobId, FileOutcome] = field(default_factory=dict)
    running: dict[JobId, FileOutcome] = field(default_factory=dict)
    urgent: dict[JobId, FileOutcome] = field(default_factory=dict)
    """The urgent results that the origin has not collected, oldest first."""
    routine: dict[JobId, FileOutcome] = field(default_factory=dict)
    """The other results that the origin has not collected, oldest first."""
    announced: set[JobId] = field(default_factory=set)
    """The results that have been announced since the last timeout or new link."""
    pushed: set[JobId] = field(default_factory=set)
    """The uncollected results that have been offered to the origin unrequested."""
    announce_at: Instant | None = None
    """Time at which the report follows the results that have been pushed ahead of it."""
    missing: set[Cid] = field(default_factory=set)
    """The blobs of the program that have not arrived."""
    unfetched: set[Cid] = field(default_factory=set)
    """The missing blobs whose fetch has failed, and is retried with the next report."""
    fetch_code: str = ""
    """The reason why a fetch of the program has last failed, or "" if none has."""
    report_at: Instant | None = None
    fresh_until: Instant = 0
    """Time until which a new link repeats no report, because the last one is waiting for it."""
    start_at: Instant | None = None
    tries: int = 0
    """Number of consecutive reports after which the origin has collected nothing."""

    @property
    def key(self) -> tuple[NodeId, JobId]:
        return self.row.origin, self.row.order.job

    @property
    def priority(self) -> int:
        return self.row.order.spec.priority

    @property
    def program(self) -> tuple[Cid, ...]:
        """The blobs that every run needs."""
        return tuple(dict.fromkeys(self.row.order.spec.cids))

    @property
    def waiting(self) -> int:
        return len(self.queued) + len(self.running)

    @property
    def uncollected(self) -> int:
        return len(self.urgent) + len(self.routine)

    @property
    def tasks(self) -> tuple[FileOutcome, ...]:
        """All files whose results the origin has not collected, whether or not they have run."""
        tables = (self.queued, self.running, self.urgent, self.routine)
        return tuple(task for table in tables for task in table.values())

    @property
    def is_over(self) -> bool:
        """Whether the job has been stopped, and its origin has all of its outcomes."""
        return self.row.stopped and not self.waiting and not self.uncollected

    @property
    def pins(self) -> list[Cid]:
        """The blobs that this job has pinned or is fetching, once for each reference."""
        own = (task.cids if task.code else (task.input,) for task in self.tasks)
        program = (cid for cid in self.program if cid not in self.unfetched)
        return [*program, *(cid for cids in own for cid in cids)]

    def add_result(self, outcome: FileOutcome) -> None:
        (self.urgent if outcome.urgent else self.routine)[outcome.task] = outcome

    def unannounced(self) -> tuple[FileOutcome, ...]:
        """Return the results to announce next. Each class of result has its own sliding window."""
        windows = (islice(each.values(), OUTCOMES_MAX // 2) for each in (self.urgent, self.routine))
        return tuple(
            each for window in windows for each in window if each.task not in self.announced
        )


class StandingMember:
    """Runs standing jobs on the files that this node publishes, and announces their results."""

    def __init__(
        self,
        me: NodeId,
        router: Router,
        scheduler: Scheduler,
        trust: Trust,
        files: PublishedFiles,
    ) -> None:
        self._me = me
        self._router = router
        self._scheduler = scheduler
        self._trust = trust
        self._files = files
        self._pace = router.pace
        self._courier = Courier(me, "n", OUTCOME_PORT, router)
        self._duties: dict[tuple[NodeId, JobId], Duty] = {}

    def view(self) -> tuple[Duty, ...]:
        """Return the standing jobs that this node runs. The caller must not modify them."""
        return tuple(self._duties.values())

    def next_deadline(self) -> Instant | None:
        times = (
            at
            for duty in self._duties.values()
            for at in (duty.report_at, duty.announce_at, duty.start_at, duty.heard_at + ORPHANED_NS)
        )
        return min((at for at in times if at is not None), default=None)

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        match event:
            case PayloadArrived():
                return self._on_payload(event, now) if event.port == ORDER_PORT else []
            case Started():
                return self._restore(event, now)
        effects = [each for duty in self.view() for each in self._on_event(duty, event, now)]
        return persist_first(effects)

    def _on_event(self, duty: Duty, event: Event, now: Instant) -> list[Effect]:
        match event:
            case FileAdded(file=file):
                return [*self._enqueue(duty, file), *self._start(duty, now)]
            case ReportJob(job=task) if task in duty.running:
                return self._on_job_report(duty, event, now)
            case BlobStored(cid=cid) if cid in duty.missing - duty.unfetched:
                duty.missing.remove(cid)
                duty.report_at = duty.report_at if duty.missing else now
                return self._start(duty, now)
            case BlobFailed(cid=cid) if cid in duty.missing:
                duty.unfetched.add(cid)
                duty.fetch_code = event.code
                duty.report_at = duty.report_at or now + START_RETRY_NS
            case LinkReady() if duty.report_at is not None and now >= duty.fresh_until:
                duty.report_at = now
                duty.tries = 0
            case TrustRevoked() if self._trust.is_revoked(duty.row.origin):
                return self._discard(duty, "revoked")
            case TimerFired():
                return self._wake(duty, now)
        return []

    def _wake(self, duty: Duty, now: Instant) -> list[Effect]:
        if self._trust.is_revoked(duty.row.origin):
            return self._discard(duty, "revoked")
        if duty.heard_at + ORPHANED_NS <= now:
            return self._discard(duty, "orphaned")
        effects = self._start(duty, now) if duty.start_at and duty.start_at <= now else []
        if duty.announce_at is not None and duty.announce_at <= now:
            effects += self._announce(duty, now)
        elif duty.report_at is not None and duty.report_at <= now:
            duty.announced.clear()
            effects += self._report(duty, now)
            duty.tries += 1
        return effects

    def _restore(self, started: Started, now: Instant) -> list[Effect]:
        """Reload the jobs and their tasks. The coordinator has already resumed the running ones."""
        tasks: list[TaskRow] = []
        for key, value in started.rows:
            if key.startswith(ORDER_ROW):
                duty = Duty(msgpack.decode(value, type=OrderRow), now, report_at=now)
                self._duties[duty.key] = duty
            elif key.startswith(TASK_ROW):
                tasks.append(msgpack.decode(value, type=TaskRow))
        stored = set(started.blobs) if self._duties else set()
        for row in sorted(tasks, key=lambda row: row.outcome.published_at):
            if (known := self._duties.get((row.origin, row.job))) is not None:
                self._restore_task(known, row.outcome, stored)
        effects: list[Effect] = []
        for duty in self.view():
            duty.missing = set(duty.program) - stored
            duty.unfetched = set(duty.missing)
            effects += [BlobWanted(cid, self._me, FETCH_NS) for cid in duty.pins]
            for task in list(duty.running):
                effects += self._settle(duty, task, now)
            effects += self._start(duty, now)
        return effects

    def _restore_task(self, duty: Duty, task: FileOutcome, stored: set[Cid]) -> None:
        if not task.code:
            is_running = task.task in self._scheduler.coordinator.names()
            (duty.running if is_running else duty.queued)[task.task] = task
        elif stored.issuperset(task.cids):
            duty.add_result(task)
        else:
            message = "the result was lost from the node's disk"
            duty.add_result(
                replace(task, code="blob-missing", message=message, output=None, out_files=())
            )

    # --- messages from origins ------------------------------------------------------------------

    def _on_payload(self, arrived: PayloadArrived, now: Instant) -> list[Effect]:
        origin = arrived.source
        try:
            message = protocols.STANDING.decode(arrived.payload)
        except ProtocolError as error:
            return [refusal(origin, error)]
        duty = self._duties.get((origin, message.job))
        if duty is None:
            if isinstance(message, StandingOrder):
                return self._accept(origin, message, now)
            is_stop = isinstance(message, StandingStop) and not message.discard
            stopped = StandingReport(message.job, "stopped")
            return [self._courier.send(origin, stopped, now)] if is_stop else []
        duty.heard_at = now
        match message:
            case StandingStop(discard=True):
                return self._discard(duty, "removed")
            case StandingStop():
                return self._stop(duty, now)
            case ResultsCollected(tasks=tasks):
                return self._on_collected(duty, tasks, now)
        return [_persist(duty), *self._report(duty, now)]  # The answer waits for the first write.

    def _accept(self, origin: NodeId, order: StandingOrder, now: Instant) -> list[Effect]:
        """Take on a standing job, with the matching files that were published while it travelled.

        The runs count as this node's own work, so the origin must pass the checks for a child job.
        """
        code = self._scheduler.runner.child_refusal(origin) or self._refusal(origin, order.spec)
        if not code and len(self._duties) >= ORDERS_MAX:
            code = "standing-full"
        if code:
            return [self._courier.send(origin, StandingReport(order.job, code), now)]
        if order.spec.image:
            order = replace(
                order, spec=_for_platform(order.spec, advertised_by(self._router, self._me))
            )
        order = replace(order, since=self._router.clocks.local_time(origin, order.since))
        duty = Duty(OrderRow(origin, order), now)
        self._duties[duty.key] = duty
        duty.missing = set(duty.program)
        duty.unfetched = set(duty.program)
        effects: list[Effect] = [_persist(duty)]
        for file in filter(self._files.is_final, self._files.view()):
            effects += self._enqueue(duty, file)
        return persist_first([*effects, *self._start(duty, now), *self._report(duty, now)])

    def _refusal(self, origin: NodeId, spec: JobSpec) -> str:
        """Return the code with which this node now refuses a standing job's work, or ""."""
        policy = self._scheduler.runner.policy
        if not policy.remote and origin != self._me:
            return "remote-not-allowed"
        if spec.kind not in policy.kinds:
            return "kind-not-allowed"
        if spec.image and not image_for(spec.image, advertised_by(self._router, self._me)):
            return "kind-not-allowed"
        if not is_standing_spec(spec):
            return "bad-job"
        return "no-slots" if policy.slots == 0 else self._trust.distrust_reason(origin)

    def _stop(self, duty: Duty, now: Instant) -> list[Effect]:
        """Take no further files. Each file without a result gets the outcome "cancelled"."""
        duty.row = replace(duty.row, stopped=True)
        effects: list[Effect] = [_persist(duty)]
        for task in duty.queued.values():
            effects += self._finish(duty, replace(task, code="cancelled"), now)
        duty.queued.clear()
        cancelled = [JobCancelled(task) for task in duty.running]
        return persist_first([*effects, *self._report(duty, now), *cancelled])

    def _on_collected(self, duty: Duty, tasks: tuple[JobId, ...], now: Instant) -> list[Effect]:
        effects: list[Effect] = []
        for task in tasks:
            result = duty.urgent.pop(task, None) or duty.routine.pop(task, None)
            if result is not None:
                duty.announced.discard(task)
                duty.pushed.discard(task)
                duty.tries = 0
                effects += [Persist(TASK_ROW + task, None), *map(BlobUnwanted, result.cids)]
        if effects and (duty.unannounced() or duty.is_over):
            effects += self._report(duty, now)
        elif effects and not duty.uncollected:
            duty.report_at = None
        return persist_first(effects)

    def _discard(self, duty: Duty, reason: str) -> list[Effect]:
        """Delete a standing job with its runs and results."""
        del self._duties[duty.key]
        effects: list[Effect] = [Persist(_order_key(duty), None)]
        effects += [Persist(TASK_ROW + task.task, None) for task in duty.tasks]
        for task in duty.running:
            effects += [JobCancelled(task), JobForgotten(task)]
        note = Note("standing-ended", {"job": duty.row.order.job, "reason": reason})
        return [*effects, *map(BlobUnwanted, duty.pins), note]

    # --- one file after another -----------------------------------------------------------------

    def _enqueue(self, duty: Duty, file: PublishedFile) -> list[Effect]:
        order = duty.row.order
        is_new = not duty.row.stopped and file.published_at >= order.since
        if not is_new or not matches(order.pattern, file.name):
            return []
        if duty.waiting + duty.uncollected >= BACKLOG_MAX:
            duty.row = replace(duty.row, skipped=duty.row.skipped + 1)
            fields = {"job": duty.row.order.job, "file": file.name}
            return [_persist(duty), Note("standing-full", dict(fields))]
        identity = msgpack.encode((*duty.key, self._me, file.name, file.cid, file.published_at))
        name = JobId(f"standing-{blake2b(identity, digest_size=12).hexdigest()}")
        if any(name in each for each in (duty.queued, duty.running, duty.urgent, duty.routine)):
            return []
        task = duty.queued[name] = FileOutcome(name, file.name, file.cid, file.published_at)
        return [_persist_task(duty, task), BlobWanted(file.cid, self._me, FETCH_NS)]

    def _start(self, duty: Duty, now: Instant) -> list[Effect]:
        """Submit the jobs for the oldest queued files, at most one for each of the node's slots."""
        duty.start_at = None
        if duty.missing or not duty.queued:
            return []
        if self._refusal(duty.row.origin, duty.row.order.spec):
            duty.start_at = now + START_RETRY_NS
            return []
        room = max(0, self._scheduler.runner.policy.slots - len(duty.running))
        effects: list[Effect] = []
        for name in list(islice(duty.queued, room)):
            task = duty.running[name] = duty.queued.pop(name)
            spec = _job_for(duty.row.order.spec, task, self._me)
            effects.append(JobSubmitted(name, msgpack.encode(spec), (task.file,)))
        return effects

    def _on_job_report(self, duty: Duty, report: ReportJob, now: Instant) -> list[Effect]:
        """Handle the end of a task's job, or the news that the node cannot run it at present."""
        match report.what:
            case "refused":
                duty.queued[report.job] = duty.running.pop(report.job)
                duty.start_at = now + START_RETRY_NS
            case "starved":
                return self._report(duty, now)
            case "completed" | "failed" | "cancelled":
                effects = self._settle(duty, report.job, now)
                if duty.unannounced():
                    effects += self._report(duty, now)
                if report.what == "completed":
                    return [*effects, *self._start(duty, now)]
                # A job can fail as it is submitted, and a queue of those must not recurse.
                duty.start_at = now + MILLISECOND
                return effects
        return []

    def _settle(self, duty: Duty, name: JobId, now: Instant) -> list[Effect]:
        """Record the outcome of a running task if its job has ended, and forget that job."""
        view = self._scheduler.coordinator.find(name)
        if view is None or view.row.status is JobStatus.RUNNING:
            return []
        task = duty.running.pop(name)
        result = self._scheduler.sink.rows.get((name, 0))
        if result is None:
            code = view.row.code or "blob-missing"
            task = replace(task, code=code, message=view.rows[0].message[-MESSAGE_CHARS_MAX:])
        else:
            made = {"output": result.output, "out_files": result.out_files or ()}
            task = replace(task, code="ok", urgent=bool(result.urgent), **made)
        return [*self._finish(duty, task, now), JobForgotten(name)]

    def _finish(self, duty: Duty, task: FileOutcome, now: Instant) -> list[Effect]:
        """Store a task's outcome, which pins its result in place of its file."""
        outcome = replace(task, finished_at=now)
        duty.add_result(outcome)
        pins = [BlobWanted(cid, self._me, FETCH_NS) for cid in outcome.cids]
        return [_persist_task(duty, outcome), *pins, BlobUnwanted(task.input)]

    # --- reports --------------------------------------------------------------------------------

    def _report(self, duty: Duty, now: Instant) -> list[Effect]:
        """Send the job's state and its next results, or else wait for the next contact.

        A report is built only when it can leave, so it lists the urgent results of the whole gap.
        """
        departure = self._courier.departure(duty.row.origin, now)
        if PROMPT.stretched(self._pace).is_gap(departure - now):
            duty.report_at = departure
            duty.tries = 0
            return []
        pushes = self._push(duty, now)
        if not pushes and duty.announce_at is None:
            return self._announce(duty, now)
        duty.report_at = None
        duty.announce_at = duty.announce_at or now + self._pace.stretch(PUSH_LEAD_NS)
        return pushes

    def _push(self, duty: Duty, now: Instant) -> list[Effect]:
        """Send the next small results unrequested, if requests would cross a thin link.

        Pushed blobs overtake requested ones, so none is pushed while a more important result waits.
        """
        origin = duty.row.origin
        rates = self._courier.rates
        request_bps = rates.from_bps(origin, now)
        if request_bps >= THIN_BPS:
            return []
        size = CONFIRMATION_BYTES * rates.to_bps(origin, now) / request_bps
        bytes_max = max(PUSHED_BYTES_MIN, int(min(size, PUSHED_BYTES_MAX)))
        waiting = [each for each in self._duties.values() if each.uncollected]
        is_outranked = any(each.urgent or each.priority > duty.priority for each in waiting)
        outcomes = [
            each
            for each in duty.unannounced()
            if each.task not in duty.pushed and (each.urgent or not is_outranked)
        ]
        duty.pushed.update(each.task for each in outcomes)
        cids = dict.fromkeys(cid for each in outcomes for cid in each.cids)
        return [self._courier.push(origin, cid, bytes_max, now) for cid in cids]

    def _announce(self, duty: Duty, now: Instant) -> list[Effect]:
        row = duty.row
        duty.announce_at = None
        outcomes = duty.unannounced()
        duty.announced.update(outcome.task for outcome in outcomes)
        counts = (duty.waiting, duty.uncollected, row.skipped)
        report = StandingReport(row.order.job, self._state(duty), *counts, outcomes)
        sent = self._courier.send(row.origin, report, now, duty.tries)
        if duty.is_over:
            return [*self._discard(duty, "stopped"), sent]
        patience_ns = self._pace.stretch(FETCH_NS)
        wanted = [BlobWanted(cid, row.origin, patience_ns) for cid in sorted(duty.unfetched)]
        duty.unfetched.clear()
        duty.report_at = answer_due(sent, now) if duty.uncollected else None
        if self._router.predict(self._me, row.origin, now) is not None:
            duty.fresh_until = now + self._pace.stretch(PROMPT.limit_ns)
        return [sent, *wanted]

    def _state(self, duty: Duty) -> str:
        if duty.row.stopped:
            return "stopped" if duty.is_over else "stopping"
        if code := self._refusal(duty.row.origin, duty.row.order.spec):
            return code
        if duty.missing:
            return duty.fetch_code or "fetching"
        views = map(self._scheduler.coordinator.find, duty.running)
        return "no-candidates" if any(view and view.unplaceable for view in views) else "running"


def is_standing_spec(spec: JobSpec) -> bool:
    """Return whether a job can be a standing job's program.

    It must be one shard without an input, which needs no other node, and its environment must have
    room for `FILE_VARIABLE`.
    """
    is_plain = spec.shards == (ShardSpec(command=spec.shards[0].command),) and not spec.stages
    is_local = spec.verify == "none" and not spec.piped and spec.placement == PlacementSpec()
    return is_plain and is_local and len(spec.env or ()) < 64


def _for_platform(spec: JobSpec, features: tuple[str, ...]) -> JobSpec:
    """Return a job without the layers that a node with these features does not need."""
    own = replace(spec, image=image_for(spec.image or {}, features), parts=UNSET)
    return replace(own, parts=spec.parts_of(own.cids) or UNSET)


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


def _order_key(duty: Duty) -> str:
    return ORDER_ROW + "/".join(duty.key)


def _persist(duty: Duty) -> Persist:
    return Persist(_order_key(duty), msgpack.encode(duty.row))


def _persist_task(duty: Duty, task: FileOutcome) -> Persist:
    return Persist(TASK_ROW + task.task, msgpack.encode(TaskRow(*duty.key, task)))
