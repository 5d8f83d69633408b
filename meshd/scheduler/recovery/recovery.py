"""The state machine with which a restored node learns what has become of its jobs.

Raft refills a guardian only while the job runs and the guardian is still a member. A restored node
therefore asks every node that it knows for its jobs, since their guardians may all be new. It polls
those that have one, and copies the record once its end is committed. None of this involves a vote.
"""

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace as copy_with

from msgspec import msgpack
from msgspec.structs import replace

from meshd.base.waits import Backoff
from meshd.core import (
    Effect,
    Event,
    JobForgotten,
    JobRetried,
    OwnerKind,
    PayloadArrived,
    Persist,
    RosterLoaded,
    Started,
    StatementAccepted,
    TimerFired,
)
from meshd.core.commits import WRITE_BARRIER
from meshd.core.refusals import refusal
from meshd.network.context import NodeContext
from meshd.network.courier import Courier
from meshd.network.retries import RetryQueue
from meshd.scheduler.jobs.attempts import (
    attempt_ids,
    later_attempt_ids,
    next_attempt,
)
from meshd.scheduler.jobs.coordinator.store import persist_first
from meshd.scheduler.jobs.following import submitted_spec
from meshd.scheduler.jobs.guardian.replicator import GUARD_PORT
from meshd.scheduler.jobs.identity import is_void
from meshd.scheduler.jobs.recovery_state import HOLDERS_ROW, Inquiry, RecoveryState
from meshd.scheduler.jobs.replicated_rows import RecordCheck, view_of
from meshd.scheduler.jobs.scheduler import Scheduler
from meshd.scheduler.jobs.states import INQUIRY_ROW, JobRow, JobStatus, JobView, ShardRow
from meshd.scheduler.recovery.answers import find_jobs, read_record
from meshd.scheduler.recovery.restored_rows import RESTORED_ROW, as_unknown
from meshd.scheduler.replication.state import END_KEY
from protocols.bounds import SPLIT_PARTS_MAX
from protocols.codecs import GUARD, RECOVERY
from protocols.errors import ProtocolError
from protocols.guard import AppendRows
from protocols.packet_labels import PacketLabel
from protocols.record import Presence
from protocols.recovery import (
    RECOVERY_PORT,
    SOUGHT_AT_ONCE_MAX,
    FindJobs,
    FoundAttempt,
    JobsFound,
    ReadRecord,
    RecordPage,
    RecoveryMessage,
)
from protocols.types import HOUR, MINUTE, SECOND, Cid, Instant, JobId, NodeId

INQUIRY_BACKOFF = Backoff(2 * SECOND, 10 * MINUTE)
"""Delay before a restored node repeats a question about its jobs."""

FIRST_ANSWERS_NS = 5 * SECOND
"""Time after a restored node's start for which a retry waits for other nodes' answers."""

SEARCH_NS = 7 * 24 * HOUR
"""Time after a restore for which the node looks for later attempts at jobs whose state it knows."""

SILENT_POLLS = 3
"""Number of polls without a leader's answer after which a running job is "unknown" again."""


class JobRecovery:
    """Replaces the "unknown" jobs of a restored node by their true state, and answers such nodes.

    Attributes:
        restored_at: The time of this node's latest declared restore, or None if it has had none.
    """

    def __init__(self, context: NodeContext, scheduler: Scheduler, state: RecoveryState) -> None:
        me = self._me = context.me
        self._cluster = context.cluster
        router = context.router
        self._scheduler = scheduler
        self._store = scheduler.coordinator.store
        self._stored = context.pins
        courier = self._courier = Courier(
            me, PacketLabel.RECOVERY, RECOVERY_PORT, RECOVERY, router, context.cluster
        )
        self.restored_at: Instant | None = None
        self._state = state
        self._inquiries = state.inquiries
        self.polls: RetryQueue[JobId, RecoveryMessage] = context.retry_queues.new(
            courier, INQUIRY_BACKOFF
        )
        self._sought: tuple[JobId, ...] = ()
        """The jobs that had an inquiry at the start, in the order in which nodes are asked."""
        self._answered: dict[NodeId, int] = {}
        """Number of those jobs for which each node has said whether it knows them."""
        self.questions: RetryQueue[NodeId, RecoveryMessage] = context.retry_queues.new(
            courier, INQUIRY_BACKOFF
        )
        self._started_at: Instant = 0
        """The steady time of this start, if the node had an inquiry then."""

    def pins(self) -> list[Cid]:
        """Return the blobs that are kept for the retries of "unknown" jobs."""
        return [cid for inquiry in self._inquiries.values() for cid in inquiry.pins]

    def may_be_running_at(self, job: JobId) -> list[NodeId]:
        """Return the guardians and sinks that may know of an unfinished attempt at a restored job.

        Even a job that has ended in the backup may have been retried since.
        """
        inquiry = self._inquiries.get(job)
        view = self._scheduler.catalogue.latest_attempt(job) if inquiry else None
        if inquiry is None or view is None or view.row.status is JobStatus.COMPLETED:
            return []
        named = {*inquiry.sources, view.row.home, view.row.spec.sink, *view.row.sinks}
        nodes = {node for node in self._answered if node in named and self._batch(node)}
        if self._is_unknown(view.job):
            nodes.update(inquiry.sources)
        return sorted(nodes)

    def may_have_unknown_guardians(self, job: JobId) -> bool:
        """Return whether a restore may have hidden guardians of a job from its removal here."""
        if self.restored_at is None:
            return False
        view = self._scheduler.catalogue.latest_attempt(job)
        if view is None:  # It may have been submitted after the backup.
            return bool(self._scheduler.sink.rows_of(job, {self._me}))
        if not view.row.is_restored or view.row.spec.guardians == 1:
            return False
        return not self._answered or any(map(self._batch, self._answered))

    def next_deadline(self) -> Instant | None:
        if not self._inquiries:
            return None
        times = (self.polls.next_deadline(), self.questions.next_deadline())
        return min(
            (at for at in (*times, self._state.first_answers_at) if at is not None), default=None
        )

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        match event:
            case PayloadArrived() if event.port == RECOVERY_PORT:
                return persist_first(self._on_payload(event, now))
            case Started(rows=rows):
                return [*self._restore_holders(rows), *self._restore(rows, now)]
            case _ if not self._inquiries:
                pass
            case PayloadArrived() if event.port == GUARD_PORT:
                return self._on_guard_message(event.payload, now)
            case StatementAccepted(author=node, body=Presence()):
                self._search([node], now)
            case RosterLoaded():
                self._search(self._cluster.directory.members, now)
            case JobRetried(job=job) | JobForgotten(job=job):
                inquiry = self._inquiry_of(job)
                return self._review(inquiry, now) if inquiry else []
            case TimerFired():
                return persist_first(self._wake(now))
        return []

    def _restore_holders(self, rows: tuple[tuple[str, bytes], ...]) -> list[Effect]:
        """Load the holders of restored jobs, and forget those of jobs that have been evicted."""
        effects: list[Effect] = []
        for name, nodes in HOLDERS_ROW.read(rows):
            job = JobId(name)
            self._state.holders[job] = nodes
            if not (
                self._scheduler.archive.lacks([job])
                or self._scheduler.catalogue.latest_attempt(job)
            ):
                effects += self._state.forget_holders(job)
        return effects

    def _restore(self, rows: tuple[tuple[str, bytes], ...], now: Instant) -> list[Effect]:
        for key, value in rows:
            if key == RESTORED_ROW.prefix:
                self.restored_at = RESTORED_ROW.decode(value)
            elif key.startswith(INQUIRY_ROW.prefix):
                job = JobId(key.removeprefix(INQUIRY_ROW.prefix))
                self._inquiries[job] = Inquiry(job, dict.fromkeys(INQUIRY_ROW.decode(value)))
        self._sought = tuple(sorted(self._inquiries))
        if not self._sought:
            return []
        self._state.first_answers_at = now + self._cluster.pace.stretch(FIRST_ANSWERS_NS)
        self._started_at = self._cluster.steady.read(now)
        named = {node for inquiry in self._inquiries.values() for node in inquiry.sources}
        self._search({*named, *self._cluster.directory.members}, now)
        effects: list[Effect] = []
        for job in self._sought:
            effects += self._state.add_holders(job, self._inquiries[job].sources)
            self.polls.add(job, now + INQUIRY_BACKOFF.first_ns)
            if self._awaited(self._inquiries[job]):  # Its files must be pinned at once.
                effects += self._review(self._inquiries[job], now)
        return effects

    def _wake(self, now: Instant) -> list[Effect]:
        if self._state.first_answers_at is not None and self._state.first_answers_at <= now:
            self._state.first_answers_at = None
        effects = [each for node in self.questions.due(now) for each in self._ask(node, now)]
        for job in self.polls.due(now):
            effects += self._review(self._inquiries[job], now)
            effects += self._poll(self._inquiries[job], now) if job in self._inquiries else []
        return effects

    def _on_payload(self, arrived: PayloadArrived, now: Instant) -> list[Effect]:
        source = arrived.source
        try:
            message = RECOVERY.decode(arrived.payload)
        except ProtocolError as error:
            return [refusal(source, error)]
        match message:
            case FindJobs():
                return [
                    self._courier.send(source, find_jobs(self._scheduler, source, message), now)
                ]
            case ReadRecord() if self._scheduler.archive.lacks([message.job]):
                return self._scheduler.archive.defer(arrived, (message.job,))
            case ReadRecord():
                page = read_record(self._scheduler, source, message)
                return [WRITE_BARRIER, self._courier.send(source, page, now)]
            case JobsFound():
                return self._on_found(source, message, now)
            case RecordPage():
                return self._on_page(source, message, now)

    def _can_answer(self, node: NodeId) -> bool:
        """Return whether a node may know these messages. In a lattice, few nodes are known."""
        if node not in self._cluster.directory.members:
            return self._scheduler.host is not None
        return self._cluster.directory.knows(node)

    # --- which nodes know the jobs --------------------------------------------------------------

    def _search(self, nodes: Iterable[NodeId], now: Instant) -> None:
        """Schedule a question to those of some nodes that have not answered for all jobs."""
        for node in sorted(set(nodes) - {self._me}):
            self._answered.setdefault(node, 0)
            if self._batch(node) and node not in self.questions:
                self.questions.add(node, now)

    def _is_search_over(self, now: Instant) -> bool:
        """Return whether to stop looking for later attempts at jobs whose state is known.

        The date alone cannot tell, since the node may have been off ever since its restore.
        """
        steady = self._cluster.steady
        if steady.read(now) >= self._started_at + SEARCH_NS:
            return True
        is_late = steady.earliest(now) >= (self.restored_at or 0) + SEARCH_NS
        return is_late and bool(self._answered) and not any(map(self._batch, self._answered))

    def _batch(self, node: NodeId) -> tuple[JobId, ...]:
        first = self._answered[node]
        return self._sought[first : first + SOUGHT_AT_ONCE_MAX]

    def _ask(self, node: NodeId, now: Instant) -> list[Effect]:
        if not self._batch(node) or not self._can_answer(node):
            self.questions.remove(node)
            return []
        return self.questions.send(node, [node], FindJobs(self._batch(node)), now)

    def _on_found(self, source: NodeId, answer: JobsFound, now: Instant) -> list[Effect]:
        if source not in self._answered or not answer.jobs or answer.jobs != self._batch(source):
            return []
        self._answered[source] += len(answer.jobs)
        self.questions.reset_backoff(source)
        effects = self._ask(source, now)
        for found in answer.found:
            view = (
                self._scheduler.catalogue.latest_attempt(found.job)
                if found.job in answer.jobs
                else None
            )
            if view and found.ends_at and self._scheduler.ownership.may_handle(source, view.row):
                effects += self._state.add_holders(found.job, [source])
            if inquiry := self._inquiries.get(found.job):
                effects += self._on_attempt(inquiry, source, found, now)
        return effects

    def _on_attempt(
        self, inquiry: Inquiry, source: NodeId, found: FoundAttempt, now: Instant
    ) -> list[Effect]:
        """Poll a node that knows a job, and record its attempt if the backup lacks that."""
        view = self._scheduler.catalogue.latest_attempt(inquiry.job)
        if view is None:
            return []
        is_sinks_answer = source == view.sink and not found.ends_at
        if not (is_sinks_answer or self._scheduler.ownership.may_handle(source, view.row)):
            return []
        if self._is_unknown(view.job):  # The leader that reports it as running may be deposed.
            view = self._store.jobs[view.job].view()
        effects: list[Effect] = []
        if _is_forgotten(found, view) and not self._scheduler.replicator.find(found.attempt):
            row, shards = next_attempt(view, self._me, now)
            if found.ends_at:
                row = replace(row, submitted_at=max(0, now + found.ends_at - row.deadline))
            self._state.led_elsewhere.pop(view.job, None)
            inquiry.pages = []
            effects = self._replace(found.attempt, as_unknown(row, now), shards)
        inquiry.add_sources([source])
        effects += self._review(inquiry, now)
        if found.ends_at and self._awaited(inquiry) == found.attempt:
            effects.append(
                Persist(INQUIRY_ROW.prefix + inquiry.job, msgpack.encode([*inquiry.sources]))
            )
            effects.append(self._courier.send(source, self._next_page(inquiry, found.attempt), now))
        return effects

    # --- the state of one job -------------------------------------------------------------------

    def _inquiry_of(self, attempt: JobId) -> Inquiry | None:
        job = self._store.jobs.get(attempt)
        return self._inquiries.get((job and job.row.retry_of) or attempt)

    def _is_unknown(self, attempt: JobId) -> bool:
        return attempt in self._store.jobs and self._store.jobs[attempt].row.is_restored

    def _awaited(self, inquiry: Inquiry) -> JobId | None:
        """Return the latest attempt at a job if its state has to come from others, else None."""
        view = self._scheduler.catalogue.latest_attempt(inquiry.job)
        return view.job if view and self._is_unknown(view.job) else None

    def _poll(self, inquiry: Inquiry, now: Instant) -> list[Effect]:
        attempt = self._awaited(inquiry)
        if attempt is None:
            return self.polls.send(inquiry.job, (), None, now)
        if self.polls.timeouts(inquiry.job) >= SILENT_POLLS:
            self._state.led_elsewhere.pop(attempt, None)
        nodes = list(filter(self._can_answer, inquiry.sources))
        return self.polls.send(inquiry.job, nodes, self._next_page(inquiry, attempt), now)

    def _next_page(self, inquiry: Inquiry, attempt: JobId) -> ReadRecord:
        return ReadRecord(attempt, self._store.jobs[attempt].row.deadline, inquiry.row_count)

    def _on_page(self, source: NodeId, page: RecordPage, now: Instant) -> list[Effect]:
        inquiry = self._inquiry_of(page.job)
        if inquiry is None or source not in inquiry.sources or self._awaited(inquiry) != page.job:
            return []
        if page.state == "none":
            del inquiry.sources[source]
            return []
        if not self._scheduler.ownership.may_handle(source, self._store.jobs[page.job].row):
            return []
        guardians = [node for node in (*page.guardians, source) if node != self._me]
        inquiry.add_sources(guardians)
        effects = self._state.add_holders(inquiry.job, guardians)
        return [*effects, *self._read_page(inquiry, source, page, now)]

    def _read_page(
        self, inquiry: Inquiry, source: NodeId, page: RecordPage, now: Instant
    ) -> list[Effect]:
        """Note that a job is led elsewhere, or collect the next page of its ended record."""
        is_next = page.state == "ended" and page.first == inquiry.row_count
        if is_next or page.state == "led":
            self.polls.add(inquiry.job, now + self._cluster.pace.stretch(INQUIRY_BACKOFF.first_ns))
        if page.state == "led":
            view = self._store.jobs[page.job].view()
            row = replace(view.row, status=JobStatus.RUNNING, code="", ended_at=0)
            self._state.led_elsewhere[page.job] = (copy_with(view, row=row), source)
        if not is_next:
            return []
        inquiry.pages.append(page)
        if not page.is_last and len(inquiry.pages) < 2 * SPLIT_PARTS_MAX:
            return self.polls.send(inquiry.job, [source], self._next_page(inquiry, page.job), now)
        return self._adopt_end(inquiry, page.job, source, now)

    def _adopt_end(
        self, inquiry: Inquiry, attempt: JobId, source: NodeId, now: Instant
    ) -> list[Effect]:
        """Replace an "unknown" attempt by the ended record whose pages have all arrived."""
        rows = {row.key: row.value for page in inquiry.pages for row in page.rows}
        is_whole = inquiry.pages[-1].is_last
        inquiry.pages = []
        own = self._store.jobs[attempt].row
        is_valid = is_whole and END_KEY in rows and not RecordCheck().faults({}, rows)
        view = view_of(attempt, rows) if is_valid else None
        if view is None or not _is_same_submission(view.row, own):
            inquiry.sources.pop(source, None)
            error = ProtocolError("bad-row", f"the record is not that of the ended job {attempt}")
            return [refusal(source, error)]
        row = replace(view.row, owner=own.owner, user=own.user)
        return [*self._replace(attempt, row, list(view.rows)), *self._review(inquiry, now)]

    def _replace(self, attempt: JobId, row: JobRow, shards: list[ShardRow]) -> list[Effect]:
        """Store an attempt that does not run, in place of any ended one with its id."""
        effects = self._forget(attempt)
        job = self._store.add(attempt, replace(row, status=JobStatus.RUNNING), shards)
        job.log.lost_in = "recovery"
        effects.append(self._store.end(job, row))
        return [*effects, *(self._store.keep_shard(job, number) for number in range(len(shards)))]

    def _forget(self, attempt: JobId) -> list[Effect]:
        self._state.led_elsewhere.pop(attempt, None)
        return self._scheduler.coordinator.forget(attempt)

    def _on_guard_message(self, payload: bytes, now: Instant) -> list[Effect]:
        message = None
        with suppress(ProtocolError):  # The replicator reports it.
            message = GUARD.decode(payload)
        if isinstance(message, AppendRows) and (inquiry := self._inquiry_of(message.job)):
            return self._review(inquiry, now) if self._is_unknown(message.job) else []
        return []

    def _is_guarded(self, attempt: JobId) -> bool:
        """Return whether Raft has made this node a member of an attempt's group again."""
        replica = self._scheduler.replicator.replicas.get(attempt)
        if replica is None or not replica.has_job:
            return False
        state = replica.raft.hard_state
        return self._me in state.voters and not state.is_provisional

    def _review(self, inquiry: Inquiry, now: Instant) -> list[Effect]:
        """Leave readmitted attempts to Raft, update the pins, and end an inquiry that is over."""
        effects: list[Effect] = []
        for attempt in attempt_ids(inquiry.job):
            if not self._is_unknown(attempt):
                self._state.led_elsewhere.pop(attempt, None)
            elif self._is_guarded(attempt):
                effects += self._forget(attempt)
        view = self._scheduler.catalogue.latest_attempt(inquiry.job)
        if view is not None and self._is_unknown(view.job):
            if not inquiry.pins:
                inquiry.pins = sorted({cid for cid in view.row.spec.cids if cid in self._stored})
                self._scheduler.holds.declare(OwnerKind.RECOVERY, inquiry.job, inquiry.pins)
            return effects
        self._scheduler.holds.release(OwnerKind.RECOVERY, inquiry.job)
        inquiry.pins = []
        if view is None or view.row.status is JobStatus.COMPLETED or self._is_search_over(now):
            del self._inquiries[inquiry.job]
            self.polls.remove(inquiry.job)
            effects.append(Persist(INQUIRY_ROW.prefix + inquiry.job, None))
            for attempt in filter(self._is_unknown, attempt_ids(inquiry.job)):
                effects += self._forget(attempt)
        return effects


def _is_same_submission(row: JobRow, own: JobRow) -> bool:
    """Return whether two rows are of one attempt. Any guardian may be the home of a retry."""
    if own.retry_of is None and own.home not in (None, row.home):
        return False
    is_same_job = submitted_spec(row) == submitted_spec(own)
    return is_same_job and (row.retry_of, row.deadline) == (own.retry_of, own.deadline)


def _is_forgotten(found: FoundAttempt, latest: JobView) -> bool:
    """Return whether an attempt was made after the backup, and should replace the latest known.

    An attempt that the node has itself started since the restore stays, unless it was refused.
    """
    row = latest.row
    if found.attempt == latest.job:
        is_other = row.retry_of is not None and found.ends_at not in (0, row.deadline)
        return is_other and (row.is_restored or is_void(latest))
    later = later_attempt_ids(latest)
    return found.attempt in later and row.status not in (JobStatus.RUNNING, JobStatus.COMPLETED)
