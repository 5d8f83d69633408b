"""Detects that delivered results or published outputs of a job have been lost.

A job that publishes calls the roll of its makers before it completes. An ended job is inspected
when a user retries it, so that the retry runs the shards whose results or outputs are missing.
A guardian's inspection also finds out whether the job's home has lost the job itself.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from meshd.base.names import some_names
from meshd.core import Effect, FilesWanted
from meshd.core.commits import WRITE_BARRIER
from meshd.network.context import NodeContext
from meshd.network.courier import Courier
from meshd.routing.availability import AwaitedRole, Reachability
from meshd.scheduler.jobs.attempts import first_id, output_folder
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.outputs.census import (
    EMPTY_LISTING,
    OutputCensus,
    shard_of,
)
from meshd.scheduler.jobs.outputs.unsettled import UnsettledPublications
from meshd.scheduler.jobs.scheduler import Scheduler
from meshd.scheduler.jobs.states import OUTPUTS_UNCONFIRMED, JobView, Phase, ShardRow
from protocols.job import AskKept, JobMessage, ShardsKept
from protocols.types import MINUTE, SECOND, Duration, Instant, JobId, NodeId

OUTPUTS_LOST = "outputs-lost"
"""The code of a job some of whose published outputs were lost before it could complete."""

ROLL_CALL_NS = MINUTE
"""Time for which a job waits for a silent maker to answer, or to be declared dead."""

INSPECTIONS_MAX = 64
"""Maximum number of ended jobs whose inspection a node remembers. The oldest is forgotten."""


class JobLosses(NamedTuple):
    """The outcome of the inspection of an ended job."""

    shards: tuple[int, ...]
    """The delivered shards whose results or published outputs are missing."""
    unheard: tuple[NodeId, ...]
    """The nodes that have not said what they keep, and whose shards count as present."""


@dataclass(slots=True)
class _Inquiry:
    """The question which shards of a job some nodes keep. Its times are on the steady clock."""

    since: Instant
    asked: set[NodeId] = field(default_factory=set)
    kept: dict[NodeId, int] = field(default_factory=dict)
    """The answer of each node, with one bit for each shard."""
    in_charge: dict[NodeId, bool | None] = field(default_factory=dict)
    """Each node's answer to whether it is in charge of the job, as in `ShardsKept`."""
    repeat_at: Instant = 0
    lost_sinks: int = 0
    is_logged: bool = False
    missed: set[NodeId] = field(default_factory=set)
    """The absent makers whose outputs were missing at the last look."""

    def lacks(self, node: NodeId, shard: int) -> bool:
        """Return whether a node has answered that it keeps nothing of a shard."""
        return node in self.kept and not self.kept[node] >> shard & 1


class LossDetector:
    """Asks sinks and makers which shards they keep, and answers such questions."""

    def __init__(
        self,
        context: NodeContext,
        scheduler: Scheduler,
        census: OutputCensus,
        unsettled: UnsettledPublications,
        courier: Courier[JobMessage],
    ) -> None:
        self._me = context.me
        self._cluster = context.cluster
        self._scheduler = scheduler
        self._census = census
        self._absences = context.absences
        self._unsettled = unsettled
        self._courier = courier
        self._roll_calls: dict[JobId, _Inquiry] = {}
        self._inspections: dict[JobId, _Inquiry] = {}
        self._unlisted: dict[JobId, set[NodeId]] = {}
        """The makers of each inspected job whose lists have not arrived since its inspection."""

    def on_question(self, source: NodeId, question: AskKept, now: Instant) -> list[Effect]:
        """Say which of a job's results or outputs are here, once staged runs have their names."""
        job = question.job
        shards: Iterable[int | None]
        is_in_charge = None
        if question.folder is None:
            if not self._may_ask(source, job):
                return []
            shards = self._sound_results(job)
            is_in_charge = self._scheduler.removals.is_in_charge(job)
        else:  # Every node may list the files.
            doubts = [each for each in self._unsettled.in_doubt() if each.outputs.job == job]
            if any(each.staged for each in doubts):
                return []
            # The record outlasts a file that a user or a standing job has removed on purpose.
            recorded = (each.outputs.shard for each in (*doubts, *self._unsettled.delivered(job)))
            files = self._census.own(question.folder)
            shards = {*recorded, *(shard_of(file, question.folder) for file in files)}
        kept = [shard for shard in shards if shard is not None]
        answer = ShardsKept.of(question, kept, is_in_charge)
        return [WRITE_BARRIER, self._courier.send(source, answer, now)]

    def _may_ask(self, node: NodeId, job: JobId) -> bool:
        homes = {row.scheduler for row in self._scheduler.sink.rows_of(job)}
        return not any(self._scheduler.ownership.is_stranger(node, home) for home in homes)

    def _sound_results(self, job: JobId) -> set[int]:
        sink = self._scheduler.sink
        return set(sink.results_of(job)).difference(sink.damaged_shards(job))

    def on_answer(self, source: NodeId, answer: ShardsKept, now: Instant) -> list[Effect]:
        """Record an answer, unless it is to an earlier inquiry or from an unasked node."""
        view = self._scheduler.catalogue.latest_attempt(answer.job) if self._inspections else None
        for inquiry in (self._roll_calls.get(answer.job), view and self._inspections.get(view.job)):
            if inquiry and inquiry.since == answer.nonce and source in inquiry.asked:
                inquiry.kept[source] = int.from_bytes(answer.shards, "little")
                inquiry.in_charge[source] = answer.is_in_charge
                if job := self._scheduler.catalogue.running.get(answer.job):
                    job.place_by(now)
        return []

    def on_listed(self, node: NodeId) -> None:
        """Record that this node's copy of another's list of files is up to date."""
        for nodes in self._unlisted.values():
            nodes.discard(node)

    def _can_answer(self, node: NodeId) -> bool:
        return self._cluster.directory.knows(node)

    def _is_in_contact(self, node: NodeId, now: Instant) -> bool:
        return self._absences.availability(node, now).state is Reachability.IN_REACH

    # --- before a job completes -----------------------------------------------------------------

    def call_roll(self, job: ActiveJob, now: Instant) -> list[Effect] | None:
        """Return None if a job with all its listings may complete, or else the effects of waiting.

        The job is made to fail once outputs have been missing for as long as `PATIENCE` allows.
        """
        steady = self._cluster.steady.read(now)
        stretch = self._cluster.pace.stretch
        makers = makers_of(job.view())
        nodes = sorted(set(makers.values()))
        lost = {node for node in nodes if self._absences.is_presumed_lost(node, now)}
        call = self._roll_call_of(job, lost, steady)
        waited_ns = steady - call.since
        unheard = [node for node in nodes if node not in lost and node not in call.kept]
        silent = [node for node in unheard if self._owes_answer(node, now)]
        missing = self._missing(job, makers, lost, now)
        if not missing and (not silent or waited_ns >= stretch(ROLL_CALL_NS)):
            del self._roll_calls[job.name]
            self._warn_of_unheard(job, unheard, now)
            return None
        if missing and not call.is_logged:
            call.is_logged = True
            text = "[its published outputs are missing; the job fails unless they reappear]\n"
            job.log.add(now, missing[0], makers[missing[0]], text)
        lacking = {makers[shard] for shard in missing}
        call.missed = lacking & lost
        if any(waited_ns >= self._wait_ns(job, node, now) for node in lacking):
            job.fail(OUTPUTS_LOST)
            del self._roll_calls[job.name]
            return []
        effects: list[Effect] = []
        if steady >= call.repeat_at:
            call.repeat_at = steady + max(stretch(SECOND), min(waited_ns // 8, ROLL_CALL_NS))
            call.asked.update(silent)
            question = AskKept(job.name, call.since, output_folder(job.name, job.row))
            effects += [self._courier.send(node, question, now) for node in silent]
            effects += [FilesWanted(follow=False)] if missing else []
        job.await_makers(now + call.repeat_at - steady)
        return effects

    def _wait_ns(self, job: ActiveJob, maker: NodeId, now: Instant) -> Duration:
        """Return how long a job waits for a maker's missing outputs.

        An absent maker may return with them. If it has answered without them, only a second copy
        can turn up.
        """
        spec = job.row.spec
        is_absent = self._absences.is_presumed_lost(maker, now)
        if not is_absent and spec.publish_copies != 2:
            return 0
        deadline_ns = round(spec.deadline_s * SECOND) if is_absent else 0
        return self._absences.patience_ns(AwaitedRole.OUTPUT_HOLDER, maker, now, deadline_ns)

    def _warn_of_unheard(self, job: ActiveJob, unheard: list[NodeId], now: Instant) -> None:
        """Name the makers that may have died unnoticed with the only copies of their outputs."""
        nodes = [n for n in unheard if self._can_answer(n) or not self._is_in_contact(n, now)]
        if nodes and job.row.spec.publish_copies != 2:
            names = some_names(sorted(map(self._cluster.directory.name_of, nodes)), 5)
            job.warn(
                OUTPUTS_UNCONFIRMED,
                f"the outputs on {names} could not be confirmed when the job completed, and have "
                "no second copy; after the next contact, `meshd job result` shows whether they "
                "are present, and `meshd job retry` makes lost ones again",
            )

    def _roll_call_of(self, job: ActiveJob, lost: set[NodeId], steady: Instant) -> _Inquiry:
        """Return a job's roll call, given the makers that are absent now.

        A new one begins if the shards ran again for a new sink, or if an awaited maker is back,
        because it may have lost its disk meanwhile.
        """
        call = self._roll_calls.get(job.name)
        if call is None or call.lost_sinks != len(job.row.sinks) or call.missed - lost:
            running = self._scheduler.catalogue.running
            self._roll_calls = {name: c for name, c in self._roll_calls.items() if name in running}
            call = self._roll_calls[job.name] = _Inquiry(steady, lost_sinks=len(job.row.sinks))
        return call

    def _owes_answer(self, node: NodeId, now: Instant) -> bool:
        """Return whether a maker can answer now, unless it has failed. No job waits for a pass."""
        if not self._can_answer(node):
            return False
        availability = self._absences.availability(node, now)
        return availability.state is Reachability.IN_REACH or availability.expected_at is None

    def _missing(
        self, job: ActiveJob, makers: dict[int, NodeId], lost: set[NodeId], now: Instant
    ) -> list[int]:
        """Return the shards whose files are neither on their makers nor listed on another node.

        A row without an epoch comes from an earlier attempt, of which its maker keeps no record.
        """
        call = self._roll_calls[job.name]
        doubted = [
            shard
            for shard, node in makers.items()
            if node in lost or (job.shards[shard].epoch and call.lacks(node, shard))
        ]
        held = self._census.by_shard(output_folder(job.name, job.row)) if doubted else {}
        for shard in doubted:
            held.setdefault(shard, {}).pop(makers[shard], None)
        return [i for i in doubted if not self._census.survives(job.shards[i].output, held[i], now)]

    # --- before a job is retried ----------------------------------------------------------------

    def inspect(self, job: JobId, now: Instant) -> list[Effect]:
        """Ask for what an ended attempt's sink and holders keep. Requests wait for a contact."""
        view = self._scheduler.catalogue.find(job)
        if view is None:
            return []
        makers = set(makers_of(view).values()) - {self._me}
        inquiry = self._inspections.pop(job, None) or _Inquiry(self._cluster.steady.read(now))
        self._inspections[job] = inquiry
        in_contact = [node for node in sorted(makers) if self._is_in_contact(node, now)]
        self._unlisted.setdefault(job, set(makers)).update(in_contact)
        if len(self._inspections) > INSPECTIONS_MAX:
            oldest = next(iter(self._inspections))
            del self._inspections[oldest], self._unlisted[oldest]
        has_files = view.row.spec.publish or any(shard.held_by for shard in view.row.spec.shards)
        effects: list[Effect] = [FilesWanted(follow=False)] if has_files else []
        effects += [FilesWanted(tuple(sorted(makers)), follow=False)] if makers else []
        nodes = set(self.in_charge(view))
        if view.sink != self._me and _delivered(view):
            nodes.add(view.sink)
        question = AskKept(first_id(view), inquiry.since, None)
        for node in filter(self._can_answer, sorted(nodes)):
            inquiry.asked.add(node)
            if self._is_in_contact(node, now):
                inquiry.kept.pop(node, None)
                inquiry.in_charge.pop(node, None)
            effects.append(self._courier.send(node, question, now))
        return effects

    def is_only_guarded(self, view: JobView) -> bool:
        """Return whether this node has neither accepted an attempt nor taken it over."""
        is_home = view.row.home in (None, self._me)
        return not is_home and self._scheduler.coordinator.find(view.job) is None

    def in_charge(self, view: JobView) -> dict[NodeId, bool | None]:
        """Return whether the home and the leader of an attempt are still in charge of it.

        The value is None for a node that has not said so in the attempt's inspection. The result
        is empty unless this node only guards the attempt.
        """
        if not self.is_only_guarded(view):
            return {}
        inquiry = self._inspections.get(view.job) or _Inquiry(0)
        return {
            node: inquiry.in_charge.get(node)
            for node in (view.row.home, *self._scheduler.replicator.members_of(view.job)[:1])
            if node and node != self._me and self._scheduler.catalogue.has_say(node, view.job)
        }

    def is_orphaned(self, view: JobView, now: Instant) -> bool:
        """Return whether an attempt has lost its sink, or every node that was in charge of it.

        A node that only guards the attempt may then retry it.
        """
        is_lost = self._absences.is_presumed_lost
        if is_lost(view.sink, now) or self.has_lost_job(view.sink, view):
            return True
        answers = self.in_charge(view).items()
        return all(answer is False or is_lost(node, now) for node, answer in answers)

    def has_lost_job(self, node: NodeId, view: JobView) -> bool:
        """Return whether a node has answered that it is not in charge, and keeps no result."""
        inquiry = self._inspections.get(view.job) or _Inquiry(0)
        return inquiry.in_charge.get(node) is False and not inquiry.kept[node]

    def is_inspecting(self, job: JobId, now: Instant) -> bool:
        """Return whether a node that is in contact has yet to answer an attempt's inspection."""
        inquiry = self._inspections.get(job)
        if inquiry is None:
            return True
        unheard = sorted(inquiry.asked.difference(inquiry.kept) | self._unlisted[job])
        return self._census.is_refreshing() or any(self._is_in_contact(n, now) for n in unheard)

    def losses(self, view: JobView, now: Instant) -> JobLosses:
        """Return what an ended attempt has lost, according to the answers to its inspection."""
        census = self._census
        inquiry = self._inspections.get(view.job) or _Inquiry(0)
        delivered = _delivered(view)
        unheard: set[NodeId] = set()
        if view.sink == self._me:
            lost = set(delivered) - self._sound_results(first_id(view))
        elif self._absences.is_presumed_lost(view.sink, now):
            lost = set(delivered)
        else:
            lost = {shard for shard in delivered if inquiry.lacks(view.sink, shard)}
            unheard.update([view.sink] if delivered and view.sink not in inquiry.kept else [])
        makers = makers_of(view)
        unlisted = self._unlisted.get(view.job, set(makers.values()) - {self._me})
        held = census.by_shard(output_folder(view.job, view.row)) if makers else {}
        for shard, maker in makers.items():
            if maker in unlisted and not self._absences.is_presumed_lost(maker, now):
                unheard.add(maker)
            elif not census.survives(delivered[shard].output, held.get(shard, {}), now):
                lost.add(shard)
        return JobLosses(tuple(sorted(lost)), tuple(sorted(unheard)))


def _delivered(view: JobView) -> dict[int, ShardRow]:
    """Return the rows of the results that a job has delivered, by shard."""
    return {i: view.rows[i] for i in view.result_shards if view.rows[i].phase is Phase.DELIVERED}


def makers_of(view: JobView) -> dict[int, NodeId]:
    """Return the node that has published the files of each delivered shard that has any."""
    rows = _delivered(view) if view.row.spec.publish else {}
    makers = {i: row.maker or row.holder for i, row in rows.items() if row.output != EMPTY_LISTING}
    return {shard: node for shard, node in makers.items() if node is not None}
