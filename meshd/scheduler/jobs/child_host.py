"""The host's side of child jobs: runs each as an ordinary job, and answers its parent's polls.

The host is the child's coordinator and its sink, so the shards run in the host's neighbourhood and
their results cross the constellation together, on one path. A child that is no longer polled is
deleted, and so are all children after a restart.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import islice

import msgspec
from msgspec import UNSET
from msgspec.structs import replace

import protocols
from meshd.base.waits import REAL_TIME, Pace
from meshd.core import BlobWanted, Effect, JobSubmitted, OwnerKind
from meshd.core.refusals import refusal
from meshd.scheduler.jobs.child_files import ChildFiles, own_blobs
from meshd.scheduler.jobs.coordinator.coordinator import JobCoordinator
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.split import (
    CHILD_MESSAGE_NS,
    can_split,
    is_divisible,
    with_shards,
)
from meshd.scheduler.jobs.job_ids import is_child
from meshd.scheduler.jobs.ownership import Ownership
from meshd.scheduler.jobs.replicated_rows import abridged, without_backups
from meshd.scheduler.jobs.sink.sink import Sink
from meshd.scheduler.jobs.states import JobRow, Phase, job_specs, read_job_row
from meshd.scheduler.jobs.timing import FETCH_NS, earliest
from meshd.scheduler.placement.messenger import Messenger
from protocols.appended import shortened
from protocols.children import (
    CHILD_PORT,
    LOG_CHUNKS_MAX,
    RECEIPTS_MAX,
    ChildReport,
    EndChild,
    LogChunk,
    PollChild,
    ShardOutcome,
    StartChild,
)
from protocols.errors import UNREADABLE, ProtocolError
from protocols.job import ResultReady
from protocols.jobspec import JobSpec
from protocols.packet_labels import PacketLabel
from protocols.receipt import SignedReceipt, read_receipt
from protocols.reservations import with_reservations
from protocols.types import MILLISECOND, SECOND, Cid, Instant, JobId, NodeId

HOSTED_MAX = 64
"""Maximum number of child jobs that one node hosts. Further ones are refused as "book-full"."""

CHILD_LEASE_NS = 20 * SECOND
"""Time without a poll after which a child is deleted. Its parent gives it up a little earlier."""

PUSH_LEAD_NS = 50 * MILLISECOND
"""Delay of a report behind the outputs that are pushed for it, so that the sink requests none."""

REPORTED_FAILURES_MAX = 32
"""Maximum number of failed shards in one report, whose messages must fit in a packet."""

REPORTED_CHARS_MAX = 8_192
"""Number of characters of log output from which a report takes no further chunk."""


@dataclass(slots=True)
class HostedChild:
    """A child job on its host."""

    parent: NodeId
    spec: JobSpec
    until: Instant
    files: ChildFiles
    user: str | None = None
    input_names: tuple[str, ...] = ()
    taken: int | None = None
    """The number of leading shards that this node has taken, or None if it has taken all."""
    code: str = ""
    """The reason why the child cannot get its files, or ""."""
    submit_at: Instant | None = None
    """Time since which a shard could start. A timer submits the child, once all fetches exist."""
    is_submitted: bool = False
    outcomes: list[ShardOutcome] = field(default_factory=list)
    """The outcomes so far, in an order that never changes."""
    results: int = 0
    """Number of those outcomes that are results. Failures come last, once the child has ended."""
    report: tuple[Instant, ChildReport] | None = None
    """A report that waits for pushed outputs to get ahead, with the time at which it is sent."""


class ChildHost:
    """Hosts the child jobs of other nodes' jobs, and of this node's own.

    Args:
        refusal_of: Returns the code with which this node declines a node's children, or "".
    """

    def __init__(
        self,
        me: NodeId,
        coordinator: JobCoordinator,
        sink: Sink,
        refusal_of: Callable[[NodeId], str],
        ownership: Ownership,
        pace: Pace = REAL_TIME,
    ) -> None:
        self._me = me
        self._coordinator = coordinator
        self._sink = sink
        self._holds = sink.holds
        self._refusal_of = refusal_of
        self._ownership = ownership
        self._pace = pace
        lifetime_ns = pace.stretch(CHILD_MESSAGE_NS)
        self._messenger = Messenger(
            me, PacketLabel.CHILD_HOST, CHILD_PORT, protocols.CHILD, lifetime_ns
        )
        self.children: dict[JobId, HostedChild] = {}
        self._interrupted: dict[JobId, tuple[NodeId, dict[int, NodeId]]] = {}
        """The last `holders_of` of the latest children that were deleted with shards unfinished."""

    def holders_of(self, name: JobId) -> tuple[NodeId, dict[int, NodeId]] | None:
        """Return a child's parent and each undelivered shard's holder, or None if it is unknown."""
        job = self._coordinator.store.jobs.get(name)
        if job is None or name not in self.children:
            return self._interrupted.get(name)
        holders = {number: row.holder for number, row in job.rows_held() if row.holder}
        return self.children[name].parent, holders

    def next_deadline(self) -> Instant | None:
        times = (each.report[0] if each.report else each.until for each in self.children.values())
        return earliest(*times, *(each.submit_at for each in self.children.values()))

    def wake(self, now: Instant) -> list[Effect]:
        effects: list[Effect] = []
        for name, child in list(self.children.items()):
            if child.submit_at is not None:
                effects += self._submit(name, child, now)
            if child.report and child.report[0] <= now:
                effects.append(self._messenger.send(child.parent, child.report[1], now))
                child.report = None
            if child.until <= now:
                effects += self._delete(name, now)
        return effects

    def delete_restored(self, now: Instant) -> list[Effect]:
        """Delete the children that were restored from disk, whose parents are unknown."""
        names = {*self._coordinator.names(), *self._sink.by_job}
        orphans = sorted(filter(is_child, names))
        return [effect for name in orphans for effect in self._delete(name, now)]

    def on_message(
        self, source: NodeId, message: StartChild | PollChild | EndChild, now: Instant
    ) -> list[Effect]:
        name = message.child
        child = self.children.get(name)
        if child is not None and child.parent != source:
            return []
        match message:
            case EndChild():
                return self._delete(name, now) if child else []
            case StartChild():
                return [] if child else self._start(source, message, now)
            case PollChild() if child is not None:
                return self._on_poll(child, message, now)
            case _:
                unknown = ChildReport(name, "unknown-job", message.first)
                return [self._messenger.send(source, unknown, now)]

    def on_ready(self, source: NodeId, ready: ResultReady, now: Instant) -> list[Effect]:
        """Pass an announced result to the sink, unless it belongs to a child that is deleted.

        Nothing would ever delete such a result again.
        """
        if is_child(ready.job) and ready.job not in self.children:
            return []
        return self._sink.on_ready(source, ready, now)

    # --- starting and deleting --------------------------------------------------------------------

    def _start(self, parent: NodeId, start: StartChild, now: Instant) -> list[Effect]:
        try:
            spec = replace(job_specs.decode(start.spec), sink=None, guardians=1)
            read_job_row(msgspec.msgpack.encode(shortened(JobRow(spec, now))))
        except UNREADABLE as error:
            return [refusal(parent, ProtocolError("bad-job", f"a child job is invalid: {error}"))]
        code = self._refusal_of(parent) if can_split(spec) else "bad-job"
        if len(self.children) >= HOSTED_MAX or start.child in self._coordinator.names():
            code = "book-full"
        if code:
            return [self._messenger.send(parent, ChildReport(start.child, code), now)]
        spec = with_reservations(spec, start.reserved)
        offered = len(spec.shards)
        if start.at_once and is_divisible(spec) and (sizer := self._coordinator.sizer):
            spec = with_shards(spec, spec.shards[: max(1, sizer.own_capacity(spec, now))])
        until = now + self._pace.stretch(CHILD_LEASE_NS)
        files = ChildFiles.of(spec, starts_whole=parent == self._me or not is_divisible(spec))
        child = HostedChild(
            parent, spec, until, files, self._ownership.local_user(start.user, parent)
        )
        if start.input_names and len(start.input_names) == offered:
            child.input_names = start.input_names[: len(spec.shards)]
        child.taken = len(spec.shards) if len(spec.shards) < offered else None
        self.children[start.child] = child
        self._holds.declare(OwnerKind.CHILD, start.child, files.missing)
        tenant = self._ownership.tenant_of(start.user, parent)
        kind = OwnerKind.CHILD
        wanted = (BlobWanted(c, parent, FETCH_NS, owner=kind, tenant=tenant) for c in files.missing)
        child.submit_at = now if files.can_start else None
        answer = ChildReport(start.child, "", taken=child.taken)
        return [self._messenger.send(parent, answer, now), *wanted]

    def _submit(self, name: JobId, child: HostedChild, now: Instant) -> list[Effect]:
        """Start a child, without the shards whose inputs are still on their way."""
        child.submit_at = None
        child.is_submitted = True
        data = msgspec.msgpack.encode(child.spec)
        event = JobSubmitted(name, data, child.input_names or UNSET, user=child.user or UNSET)
        return self._coordinator.submit(event, now, withheld=child.files.lacking)

    def on_blob_stored(self, cid: Cid, now: Instant) -> None:
        """Let the shards start that have waited only for this blob."""
        for name, child in self.children.items():
            if child.code or not child.files.awaits(cid):
                continue
            shards = child.files.on_stored(cid)
            if not child.is_submitted:
                child.submit_at = now if child.files.can_start else None
            elif job := self._coordinator.store.running.get(name):
                for shard in shards:
                    self._release(job, shard, now)

    def _release(self, job: ActiveJob, shard: int, now: Instant) -> None:
        """Have a shard placed, now that its inputs are here and their sizes are known."""
        spec = job.row.spec
        costs = self._coordinator.broker.transfer_costs
        for manifest, parts in spec.parts_of(own_blobs(spec, spec.shards[shard])).items():
            costs.set_size(manifest, costs.size_bytes(parts))
        job.on_inputs_stored(shard, now)

    def on_blob_failed(self, cid: Cid, code: str) -> None:
        for child in self.children.values():
            if child.files.awaits(cid):
                child.code = child.code or code
                child.submit_at = None

    def _delete(self, name: JobId, now: Instant) -> list[Effect]:
        if (known := self.holders_of(name)) and known[1]:
            self._interrupted[name] = known
            if len(self._interrupted) > HOSTED_MAX:
                del self._interrupted[next(iter(self._interrupted))]
        self.children.pop(name, None)
        self._holds.release(OwnerKind.CHILD, name)
        effects = [*self._coordinator.cancel(name, now), *self._coordinator.forget(name)]
        return [*effects, *self._sink.forget(name)]

    # --- reporting --------------------------------------------------------------------------------

    def _on_poll(self, child: HostedChild, poll: PollChild, now: Instant) -> list[Effect]:
        child.until = now + self._pace.stretch(CHILD_LEASE_NS)
        job = self._coordinator.store.jobs.get(poll.child)
        if job is None:
            code = child.code or ("book-full" if child.is_submitted else "")
            return [self._messenger.send(child.parent, ChildReport(poll.child, code), now)]
        self._collect(child, job)
        room = min(poll.room, RECEIPTS_MAX) if poll.wants_receipts else poll.room
        last = min(poll.first + room, max(poll.first, child.results) + REPORTED_FAILURES_MAX)
        outcomes = tuple(child.outcomes[poll.first : last])
        log = _log_since(job, poll.log_first)
        is_all = poll.first + len(outcomes) >= len(child.outcomes)
        is_all = is_all and (not log or log[-1].number + 1 == job.log.count)
        code = _end_code(child, job) * is_all
        receipts = tuple(_receipt_of(job, each) for each in outcomes if poll.wants_receipts) or None
        lines = job.log.since(poll.log_first)[: len(log)]
        counts = tuple(line.failures for line in lines)
        report = ChildReport(
            poll.child,
            code,
            poll.first,
            outcomes,
            log,
            receipts=receipts,
            taken=child.taken,
            log_failures=counts if any(counts) else None,
            log_tails=tuple(line.number for line in lines if line.is_tail) or None,
        )
        outputs = dict.fromkeys(each.output for each in outcomes if poll.sink != self._me)
        push = self._messenger.push_stored
        pushes: list[Effect] = [push(poll.sink, cid, now) for cid in outputs if cid is not None]
        if not pushes:
            return [self._messenger.send(child.parent, report, now)]
        child.report = now + self._pace.stretch(PUSH_LEAD_NS), report
        return pushes

    def _collect(self, child: HostedChild, job: ActiveJob) -> None:
        """Append a child's new results to its outcomes and, once it has ended, its failures."""
        if len(child.outcomes) > child.results:
            return
        stored = self._sink.by_job.get(job.name, {})
        rows = without_backups(job.row, job.shards)[1]
        for shard, result in islice(stored.items(), child.results, None):
            row = rows[shard]
            outcome = ShardOutcome(shard, result.output, result.out_files, row.holder, row.wall_ns)
            child.outcomes.append(outcome)
        child.results = len(child.outcomes)
        for shard, row in enumerate(rows if job.has_ended else ()):
            if row.failures >= job.row.spec.failures_max and row.phase is not Phase.DELIVERED:
                message = abridged(row.message)
                node = row.failed_run.node if row.failed_run else None
                wall_ns = row.failed_run.wall_ns if row.failed_run else 0
                child.outcomes.append(
                    ShardOutcome(shard, None, None, node, wall_ns, row.code, message)
                )


def _receipt_of(job: ActiveJob, outcome: ShardOutcome) -> SignedReceipt | None:
    """Return the receipt of a run that has made an outcome's output, if this host has one."""
    signed = (job.shards[number].receipt for number in job.copies[outcome.shard])
    matching = (each for each in signed if each and read_receipt(each).output == outcome.output)
    return next(matching, None)


def _end_code(child: HostedChild, job: ActiveJob) -> str:
    """Return why a child will have no further outcomes, or "" if it may have some."""
    if job.has_ended:
        return job.row.code or job.row.status.value
    settled = job.count[Phase.DELIVERED] + len(job.abandoned)
    is_idle = len(job.waiting) + len(job.withheld) + settled >= len(job.shards)
    if child.code and not job.rows_held():  # The shards that have begun may finish first.
        return child.code
    is_retrying = any(job.shards[shard].failures for shard in job.waiting)
    return "no-candidates" if job.unplaceable_count > 1 and is_idle and not is_retrying else ""


def _log_since(job: ActiveJob, first: int) -> tuple[LogChunk, ...]:
    chunks = []
    chars = 0
    for line in job.log.since(first)[:LOG_CHUNKS_MAX]:
        if chars < REPORTED_CHARS_MAX:
            chunks.append(LogChunk(line.number, line.shard, line.node, line.text))
            chars += len(line.text)
    return tuple(chunks)
