"""Both sides of the query about a job's runs, which serves `meshd job logs` and `meshd job show`.

The query is pulled: no message is sent until a user asks. A question for a node that is out of
contact waits for its pass, and the answer is cached for the next request. In a lattice, the host of
a child job relays between the parent and the child's holders.
"""

from dataclasses import dataclass

from msgspec.structs import replace

from meshd.cluster.cluster import Cluster
from meshd.core import Effect, ReadTails, RunsWanted, TailsRead
from meshd.scheduler.jobs.child_host import ChildHost
from meshd.scheduler.jobs.coordinator.coordinator import JobCoordinator
from meshd.scheduler.jobs.holder.shard_runner import ShardRunner
from meshd.scheduler.placement.messenger import JobMessenger
from protocols.fixed_texts import tail_headings
from protocols.job import LogOutput
from protocols.packet_labels import PacketLabel
from protocols.runs import (
    REPORTED_RUNS_MAX,
    TAIL_BYTES_MAX,
    TAIL_HEADINGS_MAX,
    AskRuns,
    ReportedRun,
    RunsReport,
)
from protocols.types import SECOND, Instant, NodeId

QUERIES_MAX = 512
"""Maximum number of questions whose answers a node caches. The least recently asked goes first."""

REPORTED_TAILS_BYTES_MAX = 32_768
"""Maximum total size of the tails in one report, which must fit in a packet."""

RETRY_NS = SECOND
"""Time after the predicted arrival of an unanswered question before it may be retransmitted."""


@dataclass(slots=True)
class _Query:
    """A question and its latest answer. The times are on the steady clock."""

    retry_at: Instant = 0
    answer: tuple[Instant, RunsReport] | None = None


class RunQueries:
    """Asks holders about their runs, caches the answers, and answers or relays such questions."""

    def __init__(
        self,
        cluster: Cluster,
        coordinator: JobCoordinator,
        runner: ShardRunner,
        host: ChildHost | None,
    ) -> None:
        self._me = cluster.directory.me
        self._cluster = cluster
        self._coordinator = coordinator
        self._runner = runner
        self._host = host
        self._messenger = JobMessenger(self._me, PacketLabel.RUN_QUERIES, cluster.pace)
        self._queries: dict[RunsWanted, _Query] = {}

    def answer_to(self, wanted: RunsWanted) -> tuple[Instant, RunsReport] | None:
        """Return the latest answer to a question and its arrival on the steady clock, or None."""
        return self._queries[wanted].answer if wanted in self._queries else None

    def on_event(self, event: RunsWanted | TailsRead, now: Instant) -> list[Effect]:
        return self._ask(event, now) if isinstance(event, RunsWanted) else self._report(event, now)

    def _ask(self, wanted: RunsWanted, now: Instant) -> list[Effect]:
        """Send a question, unless the same one is still on its way."""
        query = self._queries[wanted] = self._queries.pop(wanted, _Query())
        if len(self._queries) > QUERIES_MAX:
            del self._queries[next(iter(self._queries))]
        steady = self._cluster.steady.read(now)
        gap_ns = (self._runner.renewals.gap_ends_at(wanted.node, now) or now) - now
        is_on_its_way = steady < query.retry_at
        retry_at = steady + gap_ns + self._cluster.pace.stretch(RETRY_NS)
        query.retry_at = min(query.retry_at, retry_at) if is_on_its_way else retry_at
        return [] if is_on_its_way else [self._messenger.send(wanted.node, wanted.question, now)]

    def on_report(self, source: NodeId, report: RunsReport, now: Instant) -> list[Effect]:
        """Cache the answer to a question of this node, or relay it to a child job's parent."""
        if query := self._queries.get(RunsWanted(source, report.question)):
            if query.answer and not report.runs:  # The holder may have restarted.
                stopped = [each for each in query.answer[1].entries if each[0].state == "stopped"]
                runs = tuple(run for run, _ in stopped)
                report = replace(report, runs=runs, headings=tuple(each for _, each in stopped))
            query.answer = (self._cluster.steady.read(now), report)
            query.retry_at = 0
            return []
        parent, holders = self._child(report.question)
        if parent is None or source not in holders:
            return []
        return [self._messenger.send(parent, replace(report, holder=source, others=()), now)]

    def on_log(self, source: NodeId, log: LogOutput, now: Instant) -> list[Effect]:
        """Pass log output to the coordinator, and keep what was in flight when its job ended."""
        job = self._coordinator.store.jobs.get(log.job)
        if job and job.has_ended and log.shard < len(job.shards):
            row = job.shards[log.shard]
            if (row.holder, row.epoch) == (source, log.epoch):
                job.log.add_output(now, source, log, row.failures)
                return []
        return self._coordinator.on_message(source, log, now)

    def on_question(self, source: NodeId, question: AskRuns, now: Instant) -> list[Effect]:
        """Answer or relay a question. A node learns only of the runs that it has ordered."""
        if question.holder is not None:
            parent, holders = self._child(question)
            if source != parent or question.holder not in holders:
                return []
            return [self._messenger.send(question.holder, replace(question, holder=None), now)]
        runs = self._runs(source, question, now) if question.tails else {}
        request = ReadTails(source, question, tuple(runs))
        return [request] if runs else self._report(TailsRead(request, ()), now)

    def _report(self, event: TailsRead, now: Instant) -> list[Effect]:
        """Send the report for which the workers have read the ends of their programs' streams."""
        asker = event.request.asker
        question = event.request.question
        tails = dict(zip(event.request.runs, event.tails, strict=True))
        runs = self._runs(asker, question, now)
        reported: list[ReportedRun] = []
        room = REPORTED_TAILS_BYTES_MAX
        for name in sorted(runs, key=lambda name: -runs[name].ran_ns)[:REPORTED_RUNS_MAX]:
            whole = runs[name].tail + tails.get(name, "").encode()
            tail = whole[-TAIL_BYTES_MAX:] if question.tails else b""
            room -= len(tail)
            reported.append(replace(runs[name], tail=tail if room >= 0 else b""))
        parent, holders = self._child(question)
        others = tuple(holders[:REPORTED_RUNS_MAX]) if asker == parent else ()
        is_cut = room < 0 or len(reported) < len(runs)
        report = RunsReport(
            question.job, question.shard, question.tails, None, tuple(reported), is_cut, others
        )
        headings = tuple(tail_headings(run.tail)[:TAIL_HEADINGS_MAX] for run in reported)
        if any(headings):
            report = replace(report, headings=headings)
        return [self._messenger.send(asker, report, now)]

    def _runs(self, asker: NodeId, question: AskRuns, now: Instant) -> dict[str, ReportedRun]:
        """Return the runs here that a question covers and its sender may see, by their ids."""
        leader = self._me if asker == self._child(question)[0] else asker
        runs = {
            name: ReportedRun(*run.lease[1:], "stopped", run.ran_ns, run.tail)
            for name, run in self._runner.stopped.by_run.items()
            if run.lease[0] == question.job and run.scheduler == leader
        }
        for (job, number, epoch), held in self._runner.held.items():
            if job == question.job and held.scheduler == leader:
                runs[held.run] = ReportedRun(number, epoch, held.state.value, held.elapsed_ns(now))
        return {name: run for name, run in runs.items() if question.shard in (None, run.shard)}

    def _child(self, question: AskRuns) -> tuple[NodeId | None, list[NodeId]]:
        """Return the parent and the other holders of a child job of this node, or (None, [])."""
        known = self._host.holders_of(question.job) if self._host else None
        if known is None:
            return None, []
        parent, holders = known
        nodes = {node for shard, node in holders.items() if question.shard in (None, shard)}
        return parent, sorted(nodes - {self._me})
