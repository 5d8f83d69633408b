"""The delivery of accepted results: their files are published, and the sink is told to fetch them.

The holder's side of a publication is in `publications`.
"""

from collections.abc import Callable, Iterable, Mapping

from msgspec.structs import replace

from meshd.cluster.cluster import Cluster
from meshd.core import Effect, FilesWanted, ReportJob
from meshd.routing.router import Router
from meshd.scheduler.jobs.coordinator import stages
from meshd.scheduler.jobs.coordinator.batches import is_tiny
from meshd.scheduler.jobs.coordinator.checkpoints import Checkpoints
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.lease_grants import LeaseGrants
from meshd.scheduler.jobs.coordinator.store import JobStore
from meshd.scheduler.jobs.job_ids import parse_id
from meshd.scheduler.jobs.states import Phase, ShardRow
from meshd.scheduler.placement.messenger import ANSWER_GAP_NS, MESSAGE_LIFETIME_NS, Messenger
from meshd.scheduler.placement.node_loads import LoadTable
from protocols.bounds import EPOCH_LIMIT
from protocols.codecs import FILE
from protocols.files import FILE_PORT, FileMessage, PublishOutputs
from protocols.job import (
    URGENT_PRIORITY,
    OutputsPublished,
    ResultReady,
)
from protocols.jobspec import DEFAULT_PRIORITY
from protocols.packet_labels import PacketLabel
from protocols.types import SECOND, Instant, NodeId

DELIVERY_NS = 20 * SECOND
"""Time that a sink has to acknowledge a result announcement, on top of the round-trip time."""

DELIVERIES_MAX = 3
"""Number of unanswered announcements of a result to the sink after which the shard is rerun."""


class Deliveries:
    """Sends the messages that a job's `Announcements` record, and ends the delivered leases."""

    def __init__(
        self,
        router: Router,
        cluster: Cluster,
        loads: LoadTable,
        store: JobStore,
        grants: LeaseGrants,
        checkpoints: Checkpoints,
    ) -> None:
        self._router = router
        self._cluster = cluster
        self._loads = loads
        self._store = store
        self._grants = grants
        self._checkpoints = checkpoints
        self._me = me = cluster.directory.me
        lifetime_ns = cluster.pace.stretch(MESSAGE_LIFETIME_NS)
        self._files: Messenger[FileMessage] = Messenger(
            me, PacketLabel.PUBLISH_REQUESTS, FILE_PORT, FILE, lifetime_ns
        )
        self.local_sink: Callable[[NodeId, ResultReady, Instant], list[Effect]] | None = None
        """The handler of this node's own sink, which takes tiny results without a packet."""
        self.confirm_outputs: Callable[[ActiveJob, Instant], tuple[bool, list[Effect]]] = (
            lambda job, now: (True, [])
        )
        """Returns whether a job's published outputs still exist, and the effects of finding out."""

    def announce_result(self, job: ActiveJob, number: int, now: Instant) -> list[Effect]:
        """Extend a finished shard's lease, and announce its result to the sink if that is due."""
        self._grants.extend(job, number, now)
        return self.announce(job, number, now)

    def announce(self, job: ActiveJob, number: int, now: Instant) -> list[Effect]:
        """Send `ResultReady` to the sink if this row holds an accepted final result.

        An announcement is repeated only after it has timed out. After `DELIVERIES_MAX` attempts,
        the shard is reclaimed and run again. In a lattice, announcements to a silent sink continue
        instead, until it answers or is replaced.
        """
        row = job.shards[number]
        progress = job.announcements.of(number)
        shard = job.shard_of(number)
        assert row.output is not None and row.holder is not None
        trip_ns = self._loads.trip_ns(job.sink, now)
        patience_ns = DELIVERY_NS + self._cluster.local_health.allowance_ns
        patience_ns += self._cluster.directory.commit_delay_ns(job.sink)
        progress.follow_sink(is_sick=self._cluster.directory.is_sick(job.sink))
        is_announced = progress.is_pending(trip_ns, patience_ns, now)
        if job.consumers[shard] or job.producer_of(shard) != number or is_announced:
            return []
        if job.row.spec.publish and not progress.is_published:
            return self._request_publication(job, number, now)
        may_be_far = self._router.gossip_hops is not None and job.sink != self._me
        is_silent = may_be_far and job.announcements.heard_at <= progress.sent_at
        if progress.count >= DELIVERIES_MAX and not is_silent:
            return self._grants.reclaim(job, number, "undelivered", now)
        job.announcements.on_sent(number, trip_ns, now)
        priority = URGENT_PRIORITY if row.urgent else job.row.spec.priority
        ready = ResultReady(
            job=job.name,
            shard=number,
            epoch=row.epoch,
            result=shard,
            name=job.row.spec.name,
            shards=job.results,
            output=row.output,
            holder=row.holder,
            home=None if job.row.home == self._me else job.row.home,
            # A listing of published files is text, even if a model has made the files.
            kind="command" if job.row.spec.publish else job.row.spec.work(job.spec_of(number)).kind,
            out_files=row.out_files,
            confirmed=self._confirmed_results(job),
            priority=None if priority == DEFAULT_PRIORITY else priority,
            user=job.row.user,
            is_listing=bool(job.row.spec.publish) or None,
        )
        return self._send(job, ready, now)

    def _send(self, job: ActiveJob, ready: ResultReady, now: Instant) -> list[Effect]:
        if self.local_sink and job.sink == self._me and (is_tiny(job) or job.reuse):
            return self.local_sink(self._me, ready, now)
        sent = self._grants.messenger.send(job.sink, ready, now)
        job.on_sent(sent.packet, ready.shard)
        return [sent]

    def _request_publication(self, job: ActiveJob, number: int, now: Instant) -> list[Effect]:
        """Ask a row's holder to publish its files, unless a request may still be on its way."""
        row = job.shards[number]
        progress = job.announcements.of(number)
        gap_ns = self._cluster.pace.stretch(ANSWER_GAP_NS)
        if row.holder is None or (
            progress.asked_at is not None and now < progress.asked_at + gap_ns
        ):
            return []
        progress.asked_at = now
        lease = (job.name, number, row.epoch)
        copies = job.row.spec.publish_copies or 1
        lost_sinks = len(job.row.sinks) or None
        request = PublishOutputs(*lease, job.shard_of(number), copies, job.row.owner, lost_sinks)
        return [self._files.send(row.holder, request, now)]

    def awaits_publication(self, job: ActiveJob, number: int) -> bool:
        """Return whether a row has an accepted result whose files are not published yet."""
        shard = job.shard_of(number)
        is_result = job.producer_of(shard) == number and not job.consumers[shard]
        is_wanted = is_result and bool(job.row.spec.publish)
        return is_wanted and not job.announcements.of(number).is_published

    def on_published(
        self, job: ActiveJob, holder: NodeId, reply: OutputsPublished, now: Instant
    ) -> list[Effect]:
        """Deliver the listing of a run's published files."""
        job.announcements.of(reply.shard).is_published = True
        if job.shards[reply.shard].reused and not reply.second and _is_publishing(job, holder):
            return self.announce_result(job, reply.shard, now)  # One list covers a whole batch.
        # A job that is submitted here next finds the files without waiting for gossip.
        listed = FilesWanted((holder, reply.second) if reply.second else (holder,), follow=False)
        return [listed, *self.announce_result(job, reply.shard, now)]

    def _confirmed_results(self, job: ActiveJob) -> int | None:
        """Return the number of results that a job's sink must have, or None if it cannot check.

        It cannot if the id of a retry is shortened, and so does not lead to the earlier attempts.
        """
        is_traceable = job.row.retry_of is None or job.row.retry_of == parse_id(job.name).first
        return job.stored if job.stored and is_traceable else None

    def deliver_all(
        self, job: ActiveJob, results: Mapping[int, ShardRow], now: Instant
    ) -> list[Effect]:
        """Deliver the results of one commit. The tiny shards of a holder share their `Release`."""
        is_batch = is_tiny(job) or (job.reuse is not None and job.results == len(job.shards))
        releases = self._grants.release_batch(job, results, now) if is_batch else []
        effects: list[Effect] = []
        for number, result in results.items():
            effects += self.deliver(job, job.shard_of(number), result, now, is_released=is_batch)
        return effects + releases

    def deliver(
        self,
        job: ActiveJob,
        shard: int,
        result: ShardRow,
        now: Instant,
        *,
        is_released: bool = False,
    ) -> list[Effect]:
        """Mark a shard as delivered to the sink, and release the leases that are no longer needed.

        Args:
            is_released: Whether the caller has released those leases already.
        """
        if job.shards[shard].phase is Phase.DELIVERED:
            return []
        rows = stages.releasable_rows(job, shard)
        maker = job.result_of(shard) or job.shards[shard]
        backups = [i for i in rows if job.is_backup(i) and job.producer_of(job.shard_of(i)) == i]
        effects: list[Effect] = []
        for number in rows:
            effects += [] if is_released else self._grants.release(job, number, "delivered", now)
            self._checkpoints.drop(job, number)
            job.put(number, job.shards[number].to(Phase.DELIVERED))
        for number in backups:
            _credit_backup(job, number)
        # The sink keeps the first result that it receives, which may be from an earlier epoch.
        own = job.shards[shard]
        copies = job.copies[shard]
        # The lease may end before the commit does.
        if own.receipt is None and len(copies) == 1:
            own = replace(own, receipt=result.receipt, traffic=own.traffic or result.traffic)
        # The row of the delivered run says whose published files are kept.
        if job.row.spec.publish and all(job.shards[i].holder != result.holder for i in copies):
            own = replace(own, holder=result.holder, epoch=min(own.epoch + 1, EPOCH_LIMIT))
        own = replace(own, output=result.output, byte_hops=result.byte_hops, maker=result.maker)
        job.put(shard, own)
        persisted = [self._store.keep_shard(job, number) for number in rows]
        return [*persisted, ReportJob(job.name, "delivered", shard, maker.holder), *effects]


def _is_publishing(job: ActiveJob, holder: NodeId) -> bool:
    """Return whether a node has yet to answer a request to publish some of a job's files."""
    rows = reversed(job.announcements.rows.items())
    asked = (number for number, each in rows if each.asked_at and not each.is_published)
    return any(job.shards[number].holder == holder for number in asked)


def mark_delivered(job: ActiveJob, results: Iterable[int]) -> None:
    """Mark the rows as delivered that these results, which the sink already has, make needless."""
    for shard in map(job.shard_of, results):  # A group's first rows include verification copies.
        for other in stages.releasable_rows(job, shard):
            if job.shards[other].phase is not Phase.DELIVERED:
                job.put(other, job.shards[other].to(Phase.DELIVERED))


def _credit_backup(job: ActiveJob, number: int) -> None:
    """Show the run of a backup copy that has won in its shard's own row.

    The receipt moves there, so that it is counted once.
    """
    shard = job.shard_of(number)
    won = job.shards[number]
    own = replace(
        job.shards[shard],
        epoch=min(job.shards[shard].epoch + 1, EPOCH_LIMIT),  # One epoch has one holder.
        holder=won.holder,
        output=won.output,
        wall_ns=won.wall_ns,
        receipt=won.receipt,
        out_files=won.out_files,
        code="",
        message="",
    )
    job.put(shard, own)
    job.put(number, replace(won, receipt=None))
