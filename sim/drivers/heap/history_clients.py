"""The simulated clients whose requests and answers make up a run's history.

They see what the daemon's API would show a program: the answers to its requests, the events of the
jobs that it watches, and its mailbox. They only look, so a run has the same trace without them.
"""

import hashlib
from collections.abc import Callable, Iterator
from typing import Any

import msgspec
from msgspec.structs import replace

from meshd.core import (
    Event,
    LetterArrived,
    LetterKept,
    LetterPosted,
    LetterSettled,
    ReportJob,
    RequestMade,
)
from meshd.core.answers import RequestRefusal
from meshd.core.job_requests import (
    JobAdmitted,
    JobCancellation,
    JobDeletion,
    JobRetry,
    JobStopped,
    JobSubmission,
)
from meshd.network.letters.mailbox import MAIL_ROW
from meshd.node.node import Node
from meshd.scheduler.jobs.attempts import attempt_number, first_id, next_attempt_id
from meshd.scheduler.jobs.following import submitted_spec
from meshd.scheduler.jobs.identity import JOB_EXISTS
from meshd.scheduler.jobs.states import JobStatus, JobView
from protocols.jobspec import JobSpec
from protocols.letter import INBOX
from protocols.types import SECOND, Cid, JobId
from sim.engine.host import Host
from sim.engine.modelled_shards import expected_outputs
from sim.engine.requests import UNDECIDED_CODES, Answer
from sim.engine.simulator import LETTER_READ_DELAY_NS
from sim.history.checker import check_history
from sim.history.entries import (
    AwaitDelivery,
    CancelJob,
    ConfirmLetter,
    Entry,
    InjectFault,
    PostLetter,
    ReadGuardians,
    ReadJob,
    ReadResults,
    ReceiveLetter,
    RemoveJob,
    StartJob,
    Value,
)
from sim.history.jobs import ENDS, UNKNOWN
from sim.history.log import HistoryLog
from sim.history.operations import DISK_LOSSES
from sim.invariants.invariant import Violation
from sim.invariants.stuck_jobs import jobs_awaiting_room
from sim.invariants.waivers import Waiver, waive
from sim.scenario.actions import Action, FaultAction, Heal, Recover
from sim.scenario.node_selection import affected_nodes
from sim.world import World

CONFIRMATION_NS = SECOND
"""Time for which a reader waits for the answer to its confirmation of a letter."""


class HistoryClients:
    """Records the faults of a world, and what its clients of jobs and letters ask and are told."""

    def __init__(self, world: World, log: HistoryLog) -> None:
        self._world = world
        self._log = log
        self._requests = _OpenRequests(log)
        self._jobs = _JobClients(world, log)
        self._letters = _LetterClients(world, log, self._requests)

    @classmethod
    def attached_to(cls, world: World, log: HistoryLog) -> HistoryClients:
        """Return clients that observe a world's requests and notifications from this time on."""
        clients = cls(world, log)
        clients.attach()
        return clients

    def attach(self) -> None:
        """Add observers to the handlers of the world. Call this once."""
        world = self._world
        world.on_request = self._on_request
        world.requests.on_answer = self._jobs.on_answer
        observers: dict[type, Callable[[Host, Any], None]] = {
            ReportJob: self._jobs.on_report,
            LetterKept: self._letters.on_kept,
            LetterSettled: self._letters.on_settled,
            LetterArrived: self._letters.on_arrived,
        }
        for kind, observer in observers.items():
            world.handlers[kind] = _both(observer, world.handlers[kind])
        self._log.instant("", InjectFault("start"))
        for host in world.hosts.values():
            if host.config.result_retention:
                self._log.instant(host.name, InjectFault("retention"))
        if world.options.upsets_per_h:
            self._log.instant("", InjectFault("falsify"))

    def before_action(self, action: Action) -> None:
        """Record a timeline action that acts on nodes or links, just before it is performed."""
        if not isinstance(action, FaultAction | Heal | Recover) and not hasattr(action, "nodes"):
            return
        kind = str(action.__struct_config__.tag)
        if kind in DISK_LOSSES:
            self._jobs.read_guardians()
        for name in affected_nodes(action) or ("",):
            self._log.instant(name, InjectFault(kind))

    def check_promises(self) -> None:
        """Read every job and empty every mailbox at the surviving nodes, and check the history.

        Raises:
            Violation: For the first broken promise, unless the world's invariants are disabled.
        """
        self._requests.abandon()
        self._jobs.abandon()
        for name in sorted({*jobs_awaiting_room(self._world, self._world.recorder).values()}):
            self._log.instant(name, InjectFault("full-store"))
        self._jobs.final_reads()
        self._letters.final_reads()
        checker = self._world.checker
        if checker is None:
            return

        def counted(name: str, applies: bool) -> bool:
            return waive(checker.reached, Waiver(name), applies)

        if anomalies := check_history(self._log.entries, counted):
            raise Violation(str(anomalies[0]))

    def _on_request(self, host: Host, event: Event) -> None:
        match event:
            case LetterPosted():
                self._letters.on_request(host, event)
            case RequestMade():
                self._jobs.on_request(host, event)


class _OpenRequests:
    """The requests that wait for an answer. Only the process that received one can answer it."""

    def __init__(self, log: HistoryLog) -> None:
        self._log = log
        self._open: dict[tuple[str, int, type, str], list[Entry]] = {}

    def invoke(self, host: Host, name: str, value: Value) -> None:
        invoked = self._log.invoke(host.name, value)
        if host.node is None:
            self._log.complete(invoked, "fail", code="source-down")
        else:
            key = (host.name, host.incarnation, type(value), name)
            self._open.setdefault(key, []).append(invoked)

    def waiting(self, host: Host, function: type, name: str) -> list[Entry]:
        """Return the open requests about a letter, oldest first. Pop one to answer it."""
        return self._open.get((host.name, host.incarnation, function, name), [])

    def abandon(self) -> None:
        """Give up on all requests that have had no answer."""
        entries = (entry for waiting in self._open.values() for entry in waiting)
        for invoked in sorted(entries, key=lambda entry: entry.op):
            self._log.complete(invoked, "unknown", code="no-answer")
        self._open.clear()


class _JobClients:
    """The clients that submit jobs, watch them and download their results."""

    def __init__(self, world: World, log: HistoryLog) -> None:
        self._world = world
        self._log = log
        self._open: dict[int, Entry] = {}
        """The requests that have no answer yet, by their ids."""
        self._first_ids: dict[JobId, JobId] = {}
        """The id of the first attempt at each job that a client has submitted, by attempt."""
        self._following: dict[JobId, StartJob] = {}
        """The submissions of following jobs, whose right answers are known only once they start."""

    def on_request(self, host: Host, request: RequestMade) -> None:
        body = request.body
        value: Value | None = None
        match body:
            case JobSubmission():
                job = body.identity or JobId(body.job)
                value = self._start(job, job, msgspec.msgpack.decode(body.spec, type=JobSpec), 1)
            case JobRetry() if view := _latest(host, body.job):
                value = self._retry(view, next_attempt_id(view), attempt_number(view) + 1)
            case JobCancellation():
                view = _latest(host, body.job)
                value = CancelJob(body.job, attempt_number(view) if view else 1)
            case JobDeletion(job=str(removed)):
                value = RemoveJob(removed)
        if value is not None:
            self._open[request.id] = self._log.invoke(host.name, value)

    def on_answer(self, host: Host, number: int, answer: Answer) -> None:
        invoked = self._open.pop(number, None)
        if invoked is None:
            return
        match answer:
            case RequestRefusal(code=code):
                # A leader may yet receive the cancellation that it has not confirmed.
                is_forwarded = code == "not-leading" and isinstance(invoked.value, CancelJob)
                is_open = is_forwarded or code in UNDECIDED_CODES
                self._log.complete(invoked, "unknown" if is_open else "fail", code=code)
            case JobAdmitted(existing=True):  # The first submission has the promise.
                self._log.complete(invoked, "fail", code="existing")
            case JobAdmitted():
                self._accepted(host, host.running, answer.job, invoked)
            case JobStopped():
                view = host.running.scheduler.find(answer.job)
                if view and view.row.status is JobStatus.CANCELLED and not answer.warnings:
                    self._log.complete(
                        invoked, "ok", CancelJob(first_id(view), attempt_number(view))
                    )
                else:
                    self._log.complete(invoked, "unknown", code="unconfirmed")
            case _:
                self._log.complete(invoked, "ok")

    def abandon(self) -> None:
        """Give up on all requests that have had no answer."""
        for invoked in self._open.values():
            self._log.complete(invoked, "unknown", code="no-answer")
        self._open.clear()

    def _retry(self, view: JobView, attempt: JobId | None, number: int) -> StartJob:
        retry = self._start(first_id(view), attempt or view.job, view.row.spec, number)
        return replace(retry, content=_content(submitted_spec(view.row)))

    def _start(self, job: JobId, attempt: JobId, spec: JobSpec, number: int) -> StartJob:
        self._first_ids[attempt] = job
        submission = self._submission(job, spec, number)
        if not spec.outputs_of:
            return submission
        submission.expected.clear()
        return self._following.setdefault(attempt, submission)

    def _submission(self, job: JobId, spec: JobSpec, attempt: int = 1) -> StartJob:
        taken = {taken for shard in spec.shards for taken in shard.takes}
        outputs = enumerate(expected_outputs(spec, job, self._world.recorder.equivalents))
        expected = {shard: str(output) for shard, output in outputs if shard not in taken}
        follows = spec.outputs_of.job if spec.outputs_of else ""
        return StartJob(job, _content(spec), expected, attempt, follows=follows)

    def _learn_answers(self, view: JobView | None) -> None:
        """Fill in the right answers of a following job. `FollowedOutputs` checks its inputs."""
        if view is not None and not view.row.awaits_outputs:
            expected = self._following.pop(view.job).expected
            expected.update(self._submission(first_id(view), view.row.spec).expected)

    def on_report(self, host: Host, report: ReportJob) -> None:
        job = self._first_ids.get(report.job)
        if job is None or host.node is None:
            return
        if report.job in self._following:
            self._learn_answers(host.node.scheduler.coordinator.find(report.job))
        if report.what == "stored" and report.shard is not None:
            if output := host.node.scheduler.sink.result(report.job, report.shard):
                self._log.instant(host.name, self._results(job, {report.shard: output}))
        elif report.what in (*ENDS, UNKNOWN) and report.code != JOB_EXISTS:
            # A submission whose id is taken is refused, which says nothing about the id's job.
            view = host.node.scheduler.find(report.job)
            if view is not None:
                self._log.instant(host.name, self._state(view))

    def _accepted(self, host: Host, node: Node, attempt: JobId, invoked: Entry) -> None:
        assert isinstance(invoked.value, StartJob)
        answer = replace(invoked.value, guardians=self._guardians(host, node, attempt))
        if view := node.scheduler.find(attempt):  # A restored node may have found later attempts.
            self._first_ids[attempt] = first_id(view)
            answer = replace(answer, attempt=attempt_number(view))
            answer = replace(answer, sink=self._world.name_of(view.sink))
        if durability := node.scheduler.catalogue.durability(attempt):
            answer = replace(answer, guardians_wanted=durability.wanted, durable=durability.is_safe)
        self._log.complete(invoked, "ok", answer)

    def read_guardians(self) -> None:
        """Ask every node that knows a job for its guardians."""
        for host, node in _survivors(self._world):
            for attempt, job in self._first_ids.items():
                if node.scheduler.find(attempt) is not None:
                    guardians = self._guardians(host, node, attempt)
                    self._log.instant(host.name, ReadGuardians(job, guardians))

    def final_reads(self) -> None:
        survivors = list(_survivors(self._world))
        for job in dict.fromkeys(self._first_ids.values()):
            views = [node.scheduler.catalogue.latest_attempt(job) for _, node in survivors]
            if survivors and not any(views):
                self._log.instant(survivors[0][0].name, ReadJob(job), "unknown-job", final=True)
            for (host, node), view in zip(survivors, views, strict=True):
                if view is not None:
                    self._log.instant(host.name, self._state(view), final=True)
                rows = node.scheduler.sink.results_of(job)
                if rows and (view is None or view.sink == host.id):
                    outputs = {shard: row.output for shard, row in sorted(rows.items())}
                    stored = {s: cid for s, cid in outputs.items() if host.blobs.size(cid)}
                    self._log.instant(host.name, self._results(job, stored), final=True)

    def _guardians(self, host: Host, node: Node, attempt: JobId) -> tuple[str, ...]:
        members = node.scheduler.replicator.members_of(attempt) or (host.id,)
        return tuple(map(self._world.name_of, members))

    def _state(self, view: JobView) -> ReadJob:
        shards = view.result_shards if view.row.status is JobStatus.COMPLETED else ()
        return ReadJob(
            job=first_id(view),
            content=_content(submitted_spec(view.row)),
            attempt=attempt_number(view),
            status=view.row.status.value,
            sink=self._world.name_of(view.sink),
            outputs={shard: output for shard in shards if (output := view.rows[shard].output)},
        )

    def _results(self, job: JobId, outputs: dict[int, Cid]) -> ReadResults:
        equivalents = self._world.recorder.equivalents
        answers = {shard: equivalents[cid] for shard, cid in outputs.items() if cid in equivalents}
        return ReadResults(job, {**outputs}, {**answers})


class _LetterClients:
    """The clients that send letters, and the program at each node that reads them."""

    def __init__(self, world: World, log: HistoryLog, requests: _OpenRequests) -> None:
        self._world = world
        self._log = log
        self._requests = requests
        self._destinations: set[str] = set()
        self._read_until: dict[tuple[str, int], int] = {}
        """The last mailbox number that was read, by node and incarnation.

        After a restart, the reader gets the letters that it has not confirmed again.
        """

    def on_request(self, host: Host, posted: LetterPosted) -> None:
        destination = self._world.name_of(posted.destination)
        self._destinations.add(destination)
        send = PostLetter(posted.letter, destination, posted.lifetime_ns, posted.stream)
        self._requests.invoke(host, posted.letter, send)

    def on_kept(self, host: Host, kept: LetterKept) -> None:
        if sends := self._requests.waiting(host, PostLetter, kept.letter):
            self._log.complete(sends.pop(), "ok")
            self._requests.invoke(host, kept.letter, AwaitDelivery(kept.letter))

    def on_settled(self, host: Host, settled: LetterSettled) -> None:
        if sends := self._requests.waiting(host, PostLetter, settled.letter):
            self._log.complete(sends.pop(), "fail", code=settled.code)
        elif waits := self._requests.waiting(host, AwaitDelivery, settled.letter):
            code = "" if settled.code == "ok" else settled.code
            self._log.complete(waits.pop(), "unknown" if code else "ok", code=code)

    def on_arrived(self, host: Host, arrived: LetterArrived) -> None:
        stored = host.node.letters.mailbox.find(arrived.number) if host.node else None
        if host.node is not None and stored is not None:
            self._read(host, host.node, arrived.number)
            letter = (host, host.incarnation, arrived.number, stored.letter.id)
            self._world.call_after(LETTER_READ_DELAY_NS, self._confirm, *letter)

    def final_reads(self) -> None:
        for host, node in _survivors(self._world):
            if host.name in self._destinations:
                self._read(host, node, None)
                self._log.instant(host.name, ReceiveLetter(), final=True)

    def _read(self, host: Host, node: Node, last: int | None) -> None:
        """Read the letters up to the mailbox number `last`, or all of them in a final read."""
        reader = (host.name, host.incarnation)
        for number, stored in node.letters.mailbox.unread(INBOX):
            if self._read_until.get(reader, 0) < number and (last is None or number <= last):
                self._read_until[reader] = number
                self._log.instant(host.name, ReceiveLetter(stored.letter.id), final=last is None)

    def _confirm(self, host: Host, incarnation: int, number: int, letter: str) -> None:
        """Record the confirmation that the simulator gives at this time."""
        if host.node is not None and host.incarnation == incarnation:
            invoked = self._log.invoke(host.name, ConfirmLetter(letter))
            self._world.call_after(
                CONFIRMATION_NS, self._confirmed, host, incarnation, number, invoked
            )

    def _confirmed(self, host: Host, incarnation: int, number: int, invoked: Entry) -> None:
        is_alive = host.node is not None and host.incarnation == incarnation
        if is_alive and f"{MAIL_ROW.prefix}{number:012x}" not in host.rows:
            self._log.complete(invoked, "ok")
        else:
            self._log.complete(invoked, "unknown", code="no-answer")


def _survivors(world: World) -> Iterator[tuple[Host, Node]]:
    for host in list(world.hosts.values()):
        if host.node is not None and host.name not in world.revoked:
            yield host, host.node


def _latest(host: Host, job: str) -> JobView | None:
    return host.node.scheduler.catalogue.latest_attempt(JobId(job)) if host.node else None


def _content(spec: JobSpec) -> str:
    """Return a hash of a job, without the keys whose values a node resolves at its admission."""
    placement = replace(spec.placement, operator="", region=None)
    spec = replace(spec, placement=placement)
    return hashlib.blake2b(msgspec.msgpack.encode(spec), digest_size=8).hexdigest()


def _both(
    first: Callable[[Host, Any], None], second: Callable[[Host, Any], None]
) -> Callable[[Host, Any], None]:
    def handle(host: Host, effect: Any) -> None:
        first(host, effect)
        second(host, effect)

    return handle
