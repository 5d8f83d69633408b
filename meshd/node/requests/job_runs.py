"""Asks the holders of a job's unfinished shards how their runs are doing."""

from collections.abc import Iterator, Sequence
from functools import partial

from msgspec.structs import replace

from meshd.base.names import some_names
from meshd.core import RunsWanted
from meshd.core.job_requests import ObservedRun, RunsInspection, RunsObserved
from meshd.node.requests.context import RequestContext
from meshd.node.requests.job_archive import load_job
from meshd.node.requests.job_cancellation import other_leader
from meshd.node.requests.job_lookup import find_job
from meshd.node.requests.job_ownership import check_own
from meshd.node.requests.procedure import Procedure, WaitUntil
from meshd.orbits.sky.timescale import format_time
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.identity import given_id
from meshd.scheduler.jobs.run_queries import RETRY_NS
from meshd.scheduler.jobs.states import JobStatus, JobView, Phase
from protocols.errors import NotFound
from protocols.runs import AskRuns
from protocols.types import SECOND, Instant, NodeId

ASKED_HOLDERS_MAX = 64
"""Maximum number of nodes that one request asks about their runs."""

ROUNDS = 3
"""Number of times that a request sends its open questions and waits for the answers."""

_NARROW = "`meshd job logs --shard` asks about one shard"
"""The advice for an answer that has reached a limit."""


def inspect_runs(context: RequestContext, request: RunsInspection) -> Procedure[RunsObserved]:
    """Ask the holders, wait for those in contact, and warn of each that has not answered."""
    yield from load_job(context, request.job)
    view = find_job(context, request.job)
    name = given_id(view)
    check_own(context, name, view.row.user)
    check_shard(view, request.shard)
    if view.row.status is JobStatus.COMPLETED:
        return RunsObserved(())
    if leader := other_leader(context, view):
        return RunsObserved((), warnings=(f"{name} is led by {leader}; ask there about its runs",))
    inspection = _Inspection(context, context.node.scheduler.catalogue.led[view.job])
    inspection.add_holders(request)
    for _ in range(ROUNDS):
        unanswered = inspection.unanswered()
        for wanted in unanswered:  # noqa: UP028 - each `yield` is sent the event's effects
            yield wanted
        awaited = [each for each in unanswered if not _absence(context, each.node)]
        yield WaitUntil(partial(inspection.are_answered, awaited), RETRY_NS / SECOND)
        inspection.add_referrals()
    return RunsObserved(inspection.runs(), warnings=inspection.warnings())


def check_shard(view: JobView, shard: int | None) -> None:
    """Refuse an index that is not one of a job's shards, once their number is known."""
    if shard is not None and not 0 <= shard < view.size and not view.row.awaits_outputs:
        message = f"{given_id(view)} has no shard {shard}; its shards are 0 to {view.size - 1}"
        raise NotFound("unknown-shard", message)


class _Inspection:
    """The questions of one request, and what their answers amount to."""

    def __init__(self, context: RequestContext, job: ActiveJob) -> None:
        self._context = context
        self._job = job
        self._answer_to = context.node.scheduler.run_queries.answer_to
        self._since = self._steady()
        self._questions: dict[RunsWanted, Sequence[int]] = {}
        """Each question, with the job's row for each shard number that its answer may name."""
        self._is_cut = False
        self._expected: set[RunsWanted] = set()
        """The questions to nodes that have accepted a shard, and so should know of a run."""

    def _steady(self) -> Instant:
        return self._context.node.cluster.steady.read(self._context.clock.now())

    def _date(self, steady: Instant) -> Instant:
        return steady + self._context.clock.now() - self._steady()

    def _add(self, wanted: RunsWanted, rows: Sequence[int]) -> None:
        if len(self._questions) < ASKED_HOLDERS_MAX or wanted in self._questions:
            self._questions[wanted] = rows
        else:
            self._is_cut = True

    def add_holders(self, request: RunsInspection) -> None:
        """Add a question for each node that has, or recently had, an unfinished shard."""
        job = self._job
        for number, row in enumerate(job.shards):
            is_over = row.phase in (Phase.FINISHED, Phase.DELIVERED) or row.failed_run
            if is_over or request.shard not in (None, job.shard_of(number)):
                continue
            if child := job.split.latest.get(number) if job.split else None:
                if row.phase is Phase.HELD:
                    only = None if request.shard is None else child.shards.index(number)
                    question = AskRuns(child.name, only, request.tails)
                    self._add(RunsWanted(child.host, question), child.shards)
                continue
            question = AskRuns(job.name, None if request.shard is None else number, request.tails)
            history = job.watches[number].setbacks
            setbacks = (*history.recent, *history.outcomes.values())
            earlier = [each.node for each in setbacks] if request.tails and row.replaced else []
            for node in filter(None, (row.holder, *earlier)):
                self._add(RunsWanted(node, question), range(len(job.shards)))
            if row.holder and row.phase is Phase.HELD and request.tails and job.has_ended:
                self._expected.add(RunsWanted(row.holder, question))

    def add_referrals(self) -> None:
        """Add a question for each holder that the host of a child job has named."""
        for wanted, rows in list(self._questions.items()):
            if self._job.split and (answer := self._answer_to(wanted)):
                for node in answer[1].others:
                    self._add(RunsWanted(wanted.node, replace(wanted.question, holder=node)), rows)

    def are_answered(self, questions: Sequence[RunsWanted]) -> bool:
        return all(each and each[0] >= self._since for each in map(self._answer_to, questions))

    def unanswered(self) -> list[RunsWanted]:
        """Return the questions that have no answer yet."""
        return [each for each in self._questions if not self.are_answered([each])]

    def runs(self) -> tuple[ObservedRun, ...]:
        """Return the runs in each node's latest answer, which may be to an earlier request."""
        runs = [
            ObservedRun(rows[run.shard], _holder(wanted), self._date(answer[0]), run, headings)
            for wanted, rows in self._questions.items()
            if (answer := self._answer_to(wanted))
            for run, headings in answer[1].entries
            if run.shard < len(rows)
            if wanted.question.tails or self._is_current(wanted, rows[run.shard], run.epoch)
        ]
        return tuple(sorted(runs, key=lambda each: (each.row, each.run.epoch)))

    def _is_current(self, wanted: RunsWanted, number: int, epoch: int) -> bool:
        """Return whether a run is a row's latest. Of an earlier one, only the output matters."""
        job = self._job
        if child := job.split.latest.get(number) if job.split else None:
            return child.name == wanted.question.job
        return (job.shards[number].holder, job.shards[number].epoch) == (wanted.node, epoch)

    def warnings(self) -> tuple[str, ...]:
        names: dict[str, set[str]] = {}
        for wanted in self._questions:
            if trouble := "; ".join(self._troubles(wanted)):
                names.setdefault(trouble, set()).add(self._context.names.name_of(_holder(wanted)))
        warnings = [f"{some_names(sorted(nodes), 5)}: {text}" for text, nodes in names.items()]
        if self._is_cut:
            warnings.append(f"only {ASKED_HOLDERS_MAX} of the job's nodes were asked; {_NARROW}")
        return tuple(warnings)

    def _troubles(self, wanted: RunsWanted) -> Iterator[str]:
        """Yield the reasons why the answer to a question is missing, old or incomplete."""
        answer = self._answer_to(wanted)
        if not self.are_answered([wanted]):
            is_too_old = self._context.node.cluster.directory.is_too_old(_holder(wanted))
            advice = "upgrade it" if is_too_old else "try again"
            yield _absence(self._context, wanted.node) or f"no answer in time; {advice}"
            if answer:
                yield f"showing the answer of {format_time(self._date(answer[0]))}"
        elif answer and not answer[1].runs and wanted in self._expected:
            yield "no run is remembered; none had begun, or a restart or newer runs erased it"
        if answer and answer[1].is_cut:
            yield f"not every run fits in one answer; {_NARROW}"


def _holder(wanted: RunsWanted) -> NodeId:
    return wanted.question.holder or wanted.node


def _absence(context: RequestContext, node: NodeId) -> str:
    """Say why a node cannot answer now, or return "" if it may."""
    directory = context.node.cluster.directory
    if directory.is_gone(node):
        return f"out of contact, as it {directory.describe_absence(node)}"
    if arrives_at := context.node.scheduler.gaps.arrival(node, context.clock.now()):
        return f"out of contact until {format_time(arrives_at)}; ask again after that"
    return ""
