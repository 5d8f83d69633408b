"""The state machine that awaits the predecessors of following jobs, and reads their listings.

It works for the waiting jobs that this node leads, and stores nothing: after a restart or a
takeover it begins again. It believes only a committed end. If another node leads a predecessor, it
polls that job's guardians for the record, with the messages that a restored node uses.

Only the predecessor's sink keeps its listings. If they cannot be fetched, they are rebuilt from the
holders' lists of files, and verified by their hashes in the record.
"""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice

from meshd.base.timers import Timers
from meshd.base.waits import Backoff
from meshd.core import (
    BlobFailed,
    BlobLoaded,
    BlobStored,
    BlobWanted,
    Effect,
    Event,
    FilesWanted,
    LoadBlob,
    OutputsResolved,
    OwnerKind,
    PayloadArrived,
    ReportJob,
    TimerFired,
)
from meshd.core.files import parse_listing
from meshd.core.following import FollowedOutput
from meshd.core.refusals import refusal
from meshd.network.context import NodeContext
from meshd.network.courier import Courier
from meshd.network.files.listings import FileListings
from meshd.network.files.names import matches
from meshd.network.files.published import PublishedFiles
from meshd.network.retries import RetryQueue
from meshd.scheduler.jobs.attempts import output_folder
from meshd.scheduler.jobs.coordinator.lifecycle import JobState
from meshd.scheduler.jobs.following import (
    LISTING_LOST,
    PREDECESSOR_CANCELLED,
    PREDECESSOR_FAILED,
    TOO_MANY_OUTPUTS,
)
from meshd.scheduler.jobs.outputs.census import (
    EMPTY_LISTING,
    OutputCensus,
    as_outputs,
    listed_among,
)
from meshd.scheduler.jobs.replicated_rows import RecordCheck, view_of
from meshd.scheduler.jobs.scheduler import Scheduler
from meshd.scheduler.jobs.source_names import held_label, output_source_name, source_name
from meshd.scheduler.jobs.states import Following, JobStatus, JobView, Phase
from meshd.scheduler.jobs.timing import FETCH_NS, earliest
from protocols.bounds import SHARDS_MAX, SPLIT_PARTS_MAX
from protocols.codecs import RECOVERY
from protocols.errors import ProtocolError
from protocols.files import FILE_NAME_MAX, OUTPUT_FILES_MAX, OutputFile
from protocols.packet_labels import PacketLabel
from protocols.recovery import RECOVERY_PORT, ReadRecord, RecordPage, RecoveryMessage
from protocols.types import MILLISECOND, SECOND, Cid, Instant, JobId, NodeId

POLL_BACKOFF = Backoff(SECOND, 15 * SECOND)
"""Delay before a question about a predecessor, or a failed fetch of its listings, is repeated."""

POLLED_MAX = 16
"""Maximum number of nodes polled about one predecessor. The least recently named is dropped."""

REVIEWS_AT_ONCE = 64
"""Number of waiting jobs that one event reviews, so that thousands do not stall their node."""

LISTINGS_AT_ONCE = 128
"""Number of listings that are fetched and read at a time for one job."""

_LISTING_BYTES = OUTPUT_FILES_MAX * (4 * FILE_NAME_MAX + 100)
"""Size that no listing exceeds, with four bytes for each character of a name."""

_END_CODES = {
    JobStatus.COMPLETED: "",
    JobStatus.FAILED: PREDECESSOR_FAILED,
    JobStatus.CANCELLED: PREDECESSOR_CANCELLED,
}
"""The code with which a job fails after each final status of its predecessor, or "" for none."""


@dataclass(slots=True)
class _Wait:
    """The progress of one following job towards its inputs."""

    job: JobId
    following: Following
    pattern: str
    nodes: list[NodeId]
    """The nodes that may have the predecessor's record."""
    pages: list[RecordPage] = field(default_factory=list)
    """The first pages of the ended record, which all come from `sender`."""
    sender: NodeId | None = None
    completed: JobView | None = None
    """The predecessor, once it is known to have completed."""
    unread: dict[Cid, int] = field(default_factory=dict)
    """The listings that have not been read, each with a shard whose result it is."""
    reading: set[Cid] = field(default_factory=set)
    files: list[tuple[int, OutputFile]] = field(default_factory=list)
    """The matching outputs in the listings that have been read, each with its shard."""
    is_rebuilding: bool = False
    """Whether a fetch has failed, so that listings are also rebuilt from the lists of files."""
    has_fresh_lists: bool = False
    """Whether all nodes in contact had sent their lists before the latest attempt to rebuild."""

    @property
    def next_page(self) -> ReadRecord:
        first = sum(len(page.rows) for page in self.pages)
        return ReadRecord(self.following.attempt, self.following.ends_at, first)

    def add_listing(self, view: JobView, cid: Cid, files: tuple[OutputFile, ...]) -> None:
        """Mark a listing of the predecessor as read, and keep its matching files."""
        self.reading.discard(cid)
        shard = self.unread.pop(cid)
        self.files += [(shard, file) for file in files if is_taken(self.pattern, view, file.name)]

    def add_nodes(self, nodes: tuple[NodeId, ...]) -> None:
        self.nodes = list(dict.fromkeys((*nodes, *self.nodes)))[:POLLED_MAX]


class Predecessors:
    """Tells the coordinator with `OutputsResolved` when a following job can start, or must fail."""

    def __init__(
        self,
        context: NodeContext,
        scheduler: Scheduler,
        files: PublishedFiles,
        listings: FileListings,
    ) -> None:
        self._blob_holders = context.blob_holders
        me = self._me = context.me
        router = context.router
        self._directory = context.cluster.directory
        self._scheduler = scheduler
        self._store = scheduler.coordinator.store
        self._files = files
        self._listings = listings
        self._census = OutputCensus(context, files, listings)
        courier = Courier(
            me, PacketLabel.PREDECESSORS, RECOVERY_PORT, RECOVERY, router, context.cluster
        )
        self.polls: RetryQueue[JobId, RecoveryMessage] = context.retry_queues.new(
            courier, POLL_BACKOFF
        )
        self._reviews = Timers[JobId]()
        """The jobs to check against this node's own records, free of the rate limit of polls."""
        self._next_batch_at: Instant = 0
        self._waits: dict[JobId, _Wait] = {}
        self.watched: dict[JobId, dict[JobId, None]] = {}
        """The waiting jobs that a report on each job concerns: that job, and its followers."""

    def awaited_sink(self, job: JobId) -> NodeId | None:
        """Return the node from which a job fetches its predecessor's listings, if it does so."""
        wait = self._waits.get(job)
        return wait.completed.sink if wait and wait.completed else None

    def next_deadline(self) -> Instant | None:
        if not self._waits:
            return None
        return earliest(self._next_review_at(), self.polls.next_deadline())

    def _next_review_at(self) -> Instant | None:
        at = self._reviews.next_deadline()
        return None if at is None else max(at, self._next_batch_at)

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        match event:
            case ReportJob(job=job):
                self._on_report(job, now)
                return []
            case PayloadArrived():
                return self._on_payload(event, now) if self._waits else []
            case BlobStored(cid=cid):
                return [LoadBlob(cid, _LISTING_BYTES)] if self._readers(cid) else []
            case BlobLoaded() | BlobFailed():
                waits = self._readers(event.cid)
                return [each for wait in waits for each in self._on_listing(wait, event, now)]
            case _:
                assert isinstance(event, TimerFired)
                effects = self._review_batch(now)
                due = (self._waits[job] for job in self.polls.due(now))
                return effects + [each for wait in due for each in self._poll(wait, now)]

    def _on_report(self, name: JobId, now: Instant) -> None:
        """Begin or end the wait of a job whose state has changed, and review its followers."""
        job = self._store.followers.get(name)
        if job is None or job.state is not JobState.FOLLOWING:
            self._forget(name)
        elif name not in self._waits:
            following = job.row.following
            assert following and job.row.spec.outputs_of
            self._waits[name] = _Wait(name, following, job.row.spec.outputs_of.pattern, [])
            for watched in (name, following.attempt):
                self.watched.setdefault(watched, {})[name] = None
        for follower in self.watched.get(name, ()):
            self._review_at(follower, now)

    def _review_at(self, job: JobId, at: Instant | None) -> None:
        """Replace a job's next poll or review with a review at `at`, or with nothing."""
        self.polls.remove(job)
        self._reviews.set(job, at)

    def _forget(self, name: JobId) -> None:
        if wait := self._waits.pop(name, None):
            self._review_at(name, None)
            self._scheduler.holds.release(OwnerKind.LISTING, name)
            for watched in dict.fromkeys((name, wait.following.attempt)):
                del self.watched[watched][name]
                if not self.watched[watched]:
                    del self.watched[watched]

    def _fail(self, wait: _Wait, code: str) -> list[Effect]:
        self._forget(wait.job)
        return [OutputsResolved(wait.job, code=code)]

    # --- the end of the predecessor -------------------------------------------------------------

    def _review_batch(self, now: Instant) -> list[Effect]:
        """Review some of the jobs that are due, and queue a poll for those that need one."""
        effects: list[Effect] = []
        for _ in range(REVIEWS_AT_ONCE):
            if (at := self._next_review_at()) is None or at > now:
                return effects
            job = self._reviews.pop()
            if (found := self._review(self._waits[job], now)) is None:
                self.polls.add(job, now)
            else:
                effects += found
        self._next_batch_at = now + MILLISECOND
        return effects

    def _review(self, wait: _Wait, now: Instant) -> list[Effect] | None:
        """Look for the end of a job's predecessor on this node. Return None if only others know."""
        attempt = wait.following.attempt
        if wait.completed:
            return self._read_more(wait, wait.completed)
        if attempt in self._store.stubs.by_name:  # Another node has accepted the follower.
            self._review_at(wait.job, now + POLL_BACKOFF.first_ns)
            return self._scheduler.archive.load([attempt])
        view = self._scheduler.catalogue.find(attempt)
        if view and view.row.deadline == wait.following.ends_at:
            if view.row.status in _END_CODES:
                return self._on_ended(wait, view)
            if attempt in self._store.running:  # Its end or its handover will be reported.
                self.polls.remove(wait.job)
                return []
        return None

    def _poll(self, wait: _Wait, now: Instant) -> list[Effect]:
        """Ask other nodes about a job's predecessor, unless this node knows enough by now."""
        if (effects := self._review(wait, now)) is not None:
            return effects
        attempt = wait.following.attempt
        members_of = self._scheduler.replicator.members_of
        wait.add_nodes((*members_of(attempt), *wait.following.nodes, *members_of(wait.job)))
        if self.polls.timeouts(wait.job) > 1:  # The sender of the first pages may be lost.
            wait.pages = []
        return self.polls.send(
            wait.job, list(filter(self._may_answer, wait.nodes)), wait.next_page, now
        )

    def _may_answer(self, node: NodeId) -> bool:
        """Return whether another node may know the question. In a lattice, few nodes are known."""
        return node != self._me and not self._directory.is_too_old(node)

    def _on_payload(self, arrived: PayloadArrived, now: Instant) -> list[Effect]:
        page = None
        with suppress(ProtocolError):  # `JobRecovery` reports it.
            page = RECOVERY.decode(arrived.payload)
        if not isinstance(page, RecordPage):
            return []
        effects: list[Effect] = []
        for wait in [self._waits[job] for job in self.watched.get(page.job, ())]:
            is_asked = wait.following.attempt == page.job and arrived.source in wait.nodes
            if is_asked and not wait.completed:
                effects += self._on_page(wait, arrived.source, page, now)
        return effects

    def _on_page(self, wait: _Wait, source: NodeId, page: RecordPage, now: Instant) -> list[Effect]:
        wait.add_nodes(page.guardians)
        is_next = page.state == "ended" and page.first == wait.next_page.first
        if not is_next or (wait.pages and source != wait.sender):
            return []
        wait.sender = source
        wait.pages.append(page)
        if not page.is_last and len(wait.pages) < SPLIT_PARTS_MAX:
            self.polls.reset_backoff(wait.job)
            return self.polls.send(wait.job, [source], wait.next_page, now)
        rows = {row.key: row.value for each in wait.pages for row in each.rows}
        wait.pages = []
        is_valid = page.is_last and not RecordCheck().faults({}, rows)
        view = view_of(page.job, rows) if is_valid else None
        if view and view.row.deadline == wait.following.ends_at and view.row.status in _END_CODES:
            return self._on_ended(wait, view)
        reason = f"the record is not that of the ended job {page.job}"
        return [refusal(source, ProtocolError("bad-row", reason))]

    def _on_ended(self, wait: _Wait, view: JobView) -> list[Effect]:
        if code := _END_CODES[view.row.status]:
            return self._fail(wait, code)
        for shard in view.result_shards:
            row = view.rows[shard]
            if row.phase is not Phase.DELIVERED or row.output is None:
                return self._fail(wait, LISTING_LOST)
            wait.unread[row.output] = shard  # Only the listings without files can be equal.
        wait.completed = view
        # Only the lists of files show where the second copies are.
        lists = [FilesWanted()] if view.row.spec.publish_copies == 2 else []
        return [*lists, *self._read_more(wait, view)]

    # --- its listings ---------------------------------------------------------------------------

    def _readers(self, cid: Cid) -> list[_Wait]:
        waits = (self._waits[job] for job in self._scheduler.holds.keys(OwnerKind.LISTING, cid))
        return [wait for wait in waits if cid in wait.reading]

    def _read_more(self, wait: _Wait, view: JobView) -> list[Effect]:
        """Fetch the next listings from the predecessor's sink or, after the last, start the job."""
        self._review_at(wait.job, None)
        if wait.is_rebuilding:
            self._rebuild(wait, view)
        if len(wait.files) > SHARDS_MAX:
            return self._fail(wait, TOO_MANY_OUTPUTS)
        if not wait.unread:
            self._forget(wait.job)
            files = sorted(wait.files, key=lambda each: (each[0], each[1].name))
            return [OutputsResolved(wait.job, tuple(self._output(view, *each) for each in files))]
        batch = dict(islice(wait.unread.items(), LISTINGS_AT_ONCE))
        wait.reading = set(batch)
        kind = OwnerKind.LISTING
        self._scheduler.holds.declare(kind, wait.job, batch)
        return [
            BlobWanted(cid, view.sink, FETCH_NS, fallbacks=(_maker(view, shard),), owner=kind)
            for cid, shard in batch.items()
        ]

    def _rebuild(self, wait: _Wait, view: JobView) -> None:
        """Take the files of each unread listing from a node that lists exactly those."""
        wait.has_fresh_lists = not self._census.is_refreshing()
        holders = self._census.by_shard(output_folder(view.job, view.row))
        for cid, shard in list(wait.unread.items()):
            found = (listed_among(files, cid) for files in holders.get(shard, {}).values())
            files = as_outputs(next(filter(None, found), ()))
            if files or cid == EMPTY_LISTING:
                wait.add_listing(view, cid, files)

    def _on_listing(
        self, wait: _Wait, event: BlobLoaded | BlobFailed, now: Instant
    ) -> list[Effect]:
        view = wait.completed
        assert view is not None
        if isinstance(event, BlobFailed) and event.code == "blob-missing" and wait.has_fresh_lists:
            return self._fail(wait, LISTING_LOST)
        if isinstance(event, BlobFailed) or event.data is None:
            is_first = not (wait.is_rebuilding and wait.job in self.polls)
            wait.is_rebuilding = True
            self.polls.add(wait.job, now + POLL_BACKOFF.delay_ns(2))
            return [FilesWanted(follow=False)] if is_first else []
        files = parse_listing(event.data)
        if files is None:
            return self._fail(wait, LISTING_LOST)
        wait.add_listing(view, event.cid, files)
        if len(wait.files) > SHARDS_MAX:
            return self._fail(wait, TOO_MANY_OUTPUTS)
        return [] if wait.reading else self._read_more(wait, view)

    def _output(self, view: JobView, shard: int, file: OutputFile) -> FollowedOutput:
        holder = self._holder(file, _maker(view, shard))
        source = output_source_name(source_name(view.row, shard), _path_in_shard(view, file.name))
        return FollowedOutput(file, holder, held_label(self._directory.name_of(holder), source))

    def _holder(self, file: OutputFile, maker: NodeId) -> NodeId:
        """Return the maker of an output, unless only another living node is known to list it."""
        lists = self._listings.view()

        def has_it(node: NodeId) -> bool:
            if node == self._me:
                listed = self._files.get(file.name)
            elif node in lists and not self._directory.is_gone(node):
                listed = lists[node].table.files.get(file.name)
            else:
                return False
            return listed is not None and listed.cid == file.cid

        return next(filter(has_it, (maker, *self._blob_holders.of(file.cid))), maker)


def waiting_followers(scheduler: Scheduler, job: JobId) -> Iterator[JobView]:
    """Yield the jobs that this node leads or guards, and that wait for the outputs of a job."""
    led = scheduler.catalogue.followers
    names = [n for n, each in led.items() if (of := each.row.spec.outputs_of) and of.job == job]
    names += [n for n, each in scheduler.replicator.live.items() if each.predecessor == job]
    for view in filter(None, map(scheduler.catalogue.find, names)):
        if view.row.awaits_outputs and view.row.status is JobStatus.RUNNING:
            yield view


def is_taken(pattern: str, view: JobView, name: str) -> bool:
    """Return whether a pattern selects a job's output, by its name or its path below `out/`."""
    return not pattern or matches(pattern, name) or matches(pattern, _path_in_shard(view, name))


def _path_in_shard(view: JobView, name: str) -> str:
    """Return the path of an output below `out/`, or "" for a standard output."""
    below_job = name.removeprefix(f"{view.row.spec.publish}/").partition("/")[2]
    return below_job.partition("/")[2]


def _maker(view: JobView, shard: int) -> NodeId:
    """Return the node that has published a shard's outputs. Release 0.5.0 stored no maker."""
    row = view.rows[shard]
    return row.maker or row.holder or view.sink
