"""The state machine that publishes the outputs of jobs on the nodes that made them.

A run with `publish` leaves one blob for each of its files, and their listing as its output. The
coordinator asks only the run that it has accepted to publish them, and delivers the listing to the
sink once they are on disk. If the job asks for a second copy, another node publishes that first.

A lease can still end between the publication and the delivery, and the shard then runs again. A
publication is therefore in doubt until a guardian of the job says whose run was delivered, as
`unsettled` describes. A guardian answers only from rows that it knows to be committed.
"""

from collections.abc import Callable, Container
from contextlib import suppress
from dataclasses import dataclass, field

import msgspec

from meshd.cluster.conditions import Role
from meshd.core import (
    BlobFailed,
    BlobStored,
    Effect,
    Event,
    JobInspected,
    NodeForgotten,
    OwnerKind,
    PayloadArrived,
    RunReleased,
    ShardFinished,
    Started,
    StatementAccepted,
    StoreChanged,
    TimerFired,
    TrustRevoked,
    VerdictChanged,
)
from meshd.core.commits import WRITE_BARRIER
from meshd.core.deadlines import DeadlineReporter
from meshd.core.storage import STORE_FAILED
from meshd.network.context import NodeContext
from meshd.network.courier import Courier
from meshd.network.files.listings import FileListings
from meshd.network.files.published import PublishedFiles
from meshd.routing.availability import PATIENCE, AwaitedRole, Reachability
from meshd.scheduler.jobs.coordinator.held_inputs import HOLDER_GONE
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.holder.held_shard import Lease
from meshd.scheduler.jobs.outputs.census import OutputCensus
from meshd.scheduler.jobs.outputs.disposal import OutputDisposal
from meshd.scheduler.jobs.outputs.losses import LossDetector
from meshd.scheduler.jobs.outputs.refusals import (
    OutputRefusal,
    may_keep_delivered,
    no_second_holder,
    refusal_of,
    standing_refusal,
)
from meshd.scheduler.jobs.outputs.second_copies import CopyReceiver, SecondCopies, copy_requests
from meshd.scheduler.jobs.outputs.surplus_copies import SurplusCopies
from meshd.scheduler.jobs.outputs.unsettled import (
    OutputPage,
    RunFiles,
    UnsettledOutputs,
    UnsettledPublications,
    owner_key,
)
from meshd.scheduler.jobs.scheduler import Scheduler
from meshd.scheduler.jobs.states import JobStatus, JobView, Phase
from meshd.scheduler.jobs.timing import earliest
from meshd.scheduler.placement.messenger import JOB_PORT
from protocols.codecs import FILE, JOB
from protocols.errors import ProtocolError
from protocols.files import (
    CHANGES_MAX,
    FILE_PORT,
    AskDelivered,
    CheckCopies,
    CopiesChecked,
    CopiesKept,
    CopyOutputs,
    DiscardOutputs,
    FileChanges,
    KeepCopies,
    OutputFile,
    OutputsCopied,
    OutputsSettled,
    PublishOutputs,
    ShardOutputs,
)
from protocols.job import AskKept, OutputsPublished, ShardsKept
from protocols.packet_labels import PacketLabel
from protocols.record import Presence
from protocols.types import HOUR, Cid, Instant, JobId, NodeId

DOUBT_NS = 24 * HOUR
"""Time after a job's deadline at which files are kept, if no guardian has said whose they are."""

COPIES_MAX = 1_024
"""Maximum number of pages of files that a node copies at a time. More get "fetches-full"."""


@dataclass(slots=True)
class _Made:
    """The files of a finished run, which stay pinned for as long as this node holds the run."""

    listing: Cid
    files: tuple[OutputFile, ...]
    made_at: Instant
    outputs: ShardOutputs | None = None
    """The name by which other nodes know the files, or None until the run has been accepted."""
    lease: Lease | None = None
    second: NodeId | None = None
    """The node that is asked for the second copy."""
    copied_pages: int = 0
    refusals: dict[NodeId, OutputRefusal] = field(default_factory=dict)
    """The nodes that keep no second copy, each with the reason."""
    is_published: bool = False
    lost_sinks: int = 0
    is_foreign: bool = False
    """Whether the job belongs to another operator than this node's."""
    alone_since: Instant | None = None
    """The steady time since which every possible second holder has been out of reach, or None."""

    def forget_second(self) -> None:
        self.second = None
        self.copied_pages = 0
        self.alone_since = None


@dataclass(slots=True)
class _Copy:
    """A page of another node's outputs that this node is fetching."""

    request: CopyOutputs
    lacking: set[Cid]
    code: str = ""
    """The reason why a blob could not be fetched, or "" if none has failed."""


class Publications(DeadlineReporter):
    """Publishes the outputs of accepted runs, copies those of others, and settles both.

    Args:
        expects_peers: Returns whether this node is configured to connect to another.
    """

    def __init__(
        self,
        context: NodeContext,
        scheduler: Scheduler,
        files: PublishedFiles,
        listings: FileListings,
        expects_peers: Callable[[], bool],
    ) -> None:
        self._expects_peers = expects_peers
        self.absences = context.absences
        self._blob_holders = context.blob_holders
        me = self._me = context.me
        self._cluster = context.cluster
        router = context.router
        self._scheduler = scheduler
        self._files = files
        self._courier = Courier(
            me, PacketLabel.PUBLICATIONS, FILE_PORT, FILE, router, context.cluster
        )
        self._job_courier = Courier(
            me, PacketLabel.PUBLISH_REPLIES, JOB_PORT, JOB, router, context.cluster
        )
        self._made: dict[str, _Made] = {}
        """The files of each finished run that this node holds, by the id of the run."""
        self._copies: dict[OutputPage, _Copy] = {}
        self.unsettled = UnsettledPublications(context, files, self._courier, self._is_refused)
        self._add_aftercare(context, OutputCensus(context, files, listings))

    def _add_aftercare(self, context: NodeContext, census: OutputCensus) -> None:
        """Create the parts that look after delivered outputs, and connect the scheduler to them."""
        scheduler = self._scheduler
        files = self._files
        courier = self._courier
        self.census = census
        self.losses = LossDetector(context, scheduler, census, self.unsettled, self._job_courier)
        self.disposal = OutputDisposal(context, scheduler, files, census, self.unsettled, courier)
        self.copies = SecondCopies(
            context, files, census, self.unsettled, courier, self._second_holder
        )
        self.surplus = SurplusCopies(context, files, self.unsettled, self.copies, courier)
        self._receiver = CopyReceiver(
            context,
            files,
            self.copies,
            courier,
            scheduler.runner.child_refusal,
            self.disposal.is_removed,
        )
        scheduler.add_handler(AskKept, self.losses.on_question)
        scheduler.add_handler(ShardsKept, self.losses.on_answer)
        scheduler.coordinator.deliveries.confirm_outputs = self._confirm_outputs
        scheduler.coordinator.leases.held_inputs.has_lists_within = census.has_lists_within
        scheduler.removals.outputs = self.disposal

    def _confirm_outputs(self, job: ActiveJob, now: Instant) -> tuple[bool, list[Effect]]:
        if (waiting := self.losses.call_roll(job, now)) is not None:
            return False, waiting
        self.report_deadline()
        return True, self.disposal.on_completing(job, now)

    def view(self) -> tuple[UnsettledOutputs, ...]:
        """Return the publications that are in doubt."""
        return self.unsettled.in_doubt()

    def next_deadline(self) -> Instant | None:
        return earliest(
            self.unsettled.retries.next_deadline(),
            self.copies.retries.next_deadline(),
            self.surplus.retries.next_deadline(),
            self.disposal.retries.next_deadline(),
            self.disposal.list_retries.next_deadline(),
        )

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        if type(event) is ShardFinished:
            return self._on_finished(event, now)
        self.report_deadline()
        match event:
            case PayloadArrived():
                return self._on_payload(event, now)
            case RunReleased(run=run):
                return self._on_released(run, now)
            case BlobStored() | BlobFailed():
                replaced = self._receiver.on_fetched(event, now) if self._receiver.fetching else []
                return [*replaced, *(self._on_fetched(event, now) if self._copies else ())]
            case StatementAccepted(author=node, body=Presence()):
                self.copies.on_news(node, now)
                self.surplus.watch(node, now)
                return [*self._leave_if_sick(node, now), *self.disposal.ask_for_list(node, now)]
            case StoreChanged(code=code):
                return self._give_up_publishing(now) if code else []
            case VerdictChanged(node=node) | TrustRevoked(node=node) | NodeForgotten(node=node):
                self.copies.on_news(node, now)
                self.surplus.watch(node, now)
                return []
            case JobInspected(job=job):
                return self.losses.inspect(job, now)
            case Started(rows=rows):
                return self._restore(rows, now)
            case _:
                assert isinstance(event, TimerFired)
                effects = [*self.unsettled.wake(now), *self.copies.wake(now)]
                return [*effects, *self.surplus.wake(now), *self.disposal.wake(now)]

    def _restore(self, rows: tuple[tuple[str, bytes], ...], now: Instant) -> list[Effect]:
        for file in self._files.view():
            if file.copy is not None:
                self._blob_holders.add(file.cid, self._me)
        self.unsettled.restore(rows, now)
        self.copies.restore(now)
        for node in self.copies.partners:
            self.surplus.watch(node, now)
        self.disposal.restore(now)
        return []

    def _on_payload(self, event: PayloadArrived, now: Instant) -> list[Effect]:
        source = event.source
        message = None
        with suppress(ProtocolError):  # `FileListings` reports it.
            message = FILE.decode(event.payload)
        match message:
            case PublishOutputs():
                return self._on_accepted(source, message, now)
            case CopyOutputs() if source == message.outputs.maker:
                return self._copy(message, now)
            case OutputsCopied():
                return self._on_copied(source, message, now)
            case AskDelivered() if self._scheduler.archive.lacks([message.outputs.job]):
                return self._scheduler.archive.defer(event, (message.outputs.job,))
            case AskDelivered() if answer := self._answer(message):
                return [WRITE_BARRIER, self._courier.send(source, answer, now)]
            case OutputsSettled():
                return self.unsettled.on_answer(source, message, now)
        return self._on_aftercare(source, message, now)

    def _on_aftercare(self, source: NodeId, message: object, now: Instant) -> list[Effect]:
        match message:
            case KeepCopies():
                self.surplus.watch(source, now)
                return self._receiver.on_request(source, message, now)
            case CopiesKept():
                return self.copies.on_reply(source, message, now)
            case CheckCopies():
                return self.surplus.on_request(source, message, now)
            case CopiesChecked():
                return self.surplus.on_reply(source, message, now)
            case DiscardOutputs():
                return self.disposal.on_discard(source, message)
            case FileChanges():  # `FileListings` has applied them.
                self.disposal.on_changes(message, now)
                if message.checksum is not None and self.census.is_complete(source):
                    self.copies.on_listed(source, now)
                    self.losses.on_listed(source)
                    self.disposal.on_listed(source)
        return []

    # --- the node that made the files -----------------------------------------------------------

    def _on_finished(self, finished: ShardFinished, now: Instant) -> list[Effect]:
        """Hold the files of a run, or release those that a failed run has stored."""
        if finished.to_publish is msgspec.UNSET:
            return []
        files = finished.to_publish
        self._files.holds.declare(OwnerKind.OUTPUTS, finished.run, (file.cid for file in files))
        if finished.output is None:
            self._files.holds.release(OwnerKind.OUTPUTS, finished.run)
        else:
            self._made[finished.run] = _Made(finished.output, files, now)
        return [BlobStored(file.cid, file.size) for file in files]

    def _on_released(self, run: str, now: Instant) -> list[Effect]:
        """Release the files of a run whose lease has ended, and ask what became of its result."""
        held = self._scheduler.runner.held.values()
        if run not in self._made or any(each.run == run and each.publishes for each in held):
            return []
        made = self._made.pop(run)
        self._files.holds.release(OwnerKind.OUTPUTS, run)
        return [] if made.outputs is None else self.unsettled.ask_now((made.outputs, 0), now)

    def _on_accepted(self, source: NodeId, request: PublishOutputs, now: Instant) -> list[Effect]:
        """Publish a run's files. The coordinator repeats its request until it has the reply."""
        lease = (request.job, request.shard, request.epoch)
        shard = self._scheduler.runner.held.get(lease)
        if shard is None or shard.scheduler != source or shard.finished is None:
            return []
        made = self._made.get(shard.run)
        if made is None:
            refusal = OutputsPublished(*lease, "blob-missing", "its worker left nothing to publish")
            return [self._reply(source, refusal, now)]
        made.outputs = ShardOutputs(request.job, request.result, self._me)
        made.lease = lease
        if made.lost_sinks < (request.lost_sinks or 0):  # Its files may have been withdrawn.
            made.lost_sinks = request.lost_sinks or 0
            made.is_published = False
            made.forget_second()
        made.is_foreign = self._is_foreign(source, request)
        return self._proceed(made, request.copies, now)

    def _is_foreign(self, leader: NodeId, request: PublishOutputs) -> bool:
        """Return whether a job is another operator's, by this node's record of it or its leader.

        Another operator's leader is not believed if it calls a job this operator's, unless it is
        known as a guardian. An earlier publication still shows that once the replica is dismissed.
        """
        scheduler = self._scheduler
        ownership = scheduler.ownership
        own = ownership.owner(self._me)
        if own is None:
            return False
        if request.owner is not None and self._cluster.identity_of(request.owner) != own:
            return True
        earlier = self.unsettled.get((ShardOutputs(request.job, request.result, self._me), 0))
        files = earlier.files if earlier and leader in earlier.guardians else ()
        if any(self._files.get(f.name) == f and self._files.is_own(f.name) for f in files):
            return False
        replica = scheduler.replicator.replicas.get(request.job)
        if replica is not None and replica.home and leader in replica.raft.others:
            return not ownership.has_say(self._me, replica.home, request.owner)
        return not ownership.has_say(self._me, leader)

    def _proceed(self, made: _Made, copies: int, now: Instant) -> list[Effect]:
        """Have the next page of a run's files copied or, after the last, publish them here."""
        assert made.lease is not None and made.outputs is not None
        shard = self._scheduler.runner.held.get(made.lease)
        if shard is None:  # It has been adopted, and the new leader will ask again.
            return []
        if code := self._cluster.own_disk.refusal:
            sick = OutputRefusal(code, "its node cannot write to its disk", is_temporary=True)
            return [self._refuse(made, shard.scheduler, sick, now)]
        guardians = tuple(dict.fromkeys((shard.scheduler, *shard.offer.guardians)))
        kept_at = shard.offer.ends_at + DOUBT_NS
        if self._needs_other_holder(made, now):
            made.forget_second()
        effects: list[Effect] = [WRITE_BARRIER]  # An earlier request may have published the files.
        run = RunFiles(made.listing, made.files, made.second, made.is_foreign)
        if not made.is_published and (refusal := self._refusal((made.outputs, 0), run)):
            return [self._refuse(made, shard.scheduler, refusal, now)]
        if copies > 1 and (page := made.files[made.copied_pages * CHANGES_MAX :][:CHANGES_MAX]):
            partner = self._files.other_holder(page[0].name)
            sink = shard.offer.sink
            made.second = made.second or self._second_holder(made.refusals, now, sink, partner)
            if made.second and self.absences.availability(made.second, now).has_route:
                made.alone_since = None
                request = CopyOutputs(
                    made.outputs,
                    made.copied_pages,
                    guardians,
                    made.made_at,
                    kept_at,
                    page,
                    made.is_foreign or None,
                    made.listing,
                    made.lost_sinks or None,
                )
                return [self._courier.send(made.second, request, now)]
            return self._without_holder(made, shard.scheduler, now)
        if not made.is_published:
            made.is_published = True
            publication = UnsettledOutputs(made.outputs, 0, guardians, kept_at, (), made.lost_sinks)
            effects = self._publish(publication, run, now)
        reply = OutputsPublished(*made.lease, "ok", "", made.second)
        return [*effects, self._reply(shard.scheduler, reply, now)]

    def _give_up_publishing(self, now: Instant) -> list[Effect]:
        """Refuse the accepted runs, whose replies may wait for a sick disk.

        A coordinator that already has its reply ignores this one.
        """
        accepted = [made for made in self._made.values() if made.lease is not None]
        return [effect for made in accepted for effect in self._proceed(made, 1, now)]

    def _leave_if_sick(self, node: NodeId, now: Instant) -> list[Effect]:
        """Ask another node for the copies that a node with a sick disk has not confirmed."""
        effects: list[Effect] = []
        if self._made and self._cluster.directory.is_sick(node):
            for made in [each for each in self._made.values() if each.second == node]:
                if not made.is_published:
                    made.refusals[node] = OutputRefusal(STORE_FAILED)
                    made.forget_second()
                    effects += self._proceed(made, 2, now)
        return effects

    def _publish(self, publication: UnsettledOutputs, run: RunFiles, now: Instant) -> list[Effect]:
        if run.other is not None:
            self.copies.on_paired(run.other, now)
            self.surplus.watch(run.other, now)
        return self.unsettled.publish(publication, run, now)

    def _is_refused(self, key: OutputPage, run: RunFiles) -> bool:
        return not may_keep_delivered(self._files, key[0].shard, run)

    def _refusal(self, key: OutputPage, run: RunFiles) -> OutputRefusal | None:
        """Return why a run's files are refused, or None if they can be published."""
        if self.unsettled.is_full(key):
            message = "its node keeps too many undelivered runs of it; check the sink"
            return OutputRefusal("files-full", message)
        refusal = refusal_of(self._files, key[0].shard, run)
        if refusal is None and key[0].maker == self._me:  # A standing job takes no second copy.
            return standing_refusal(self._files, run)
        return refusal

    def _refuse(self, made: _Made, leader: NodeId, refusal: OutputRefusal, now: Instant) -> Effect:
        assert made.lease is not None
        code, message, is_temporary = refusal
        reply = OutputsPublished(*made.lease, code, message, made.second, is_temporary or None)
        return self._reply(leader, reply, now)

    def _reply(self, node: NodeId, reply: OutputsPublished, now: Instant) -> Effect:
        return self._job_courier.send(node, reply, now)

    def _needs_other_holder(self, made: _Made, now: Instant) -> bool:
        """Return whether a run's second holder is presumed lost, or only another is in reach."""
        if made.second is None:
            return False
        if self.absences.is_presumed_lost(made.second, now):
            return True
        if made.is_published:
            return False
        if not self.absences.availability(made.second, now).has_route:
            return self._second_holder(made.refusals, now) is not None
        if not self.absences.is_suspected(made.second):
            return False
        other = self._second_holder(made.refusals, now)
        return other is not None and not self.absences.is_suspected(other)

    def _possible_holders(self, now: Instant) -> list[NodeId]:
        """Return the other nodes of this operator that are not lost and can keep a second copy."""
        directory = self._cluster.directory
        others = (node for node in directory.members if node != self._me)
        others = (node for node in others if not self.absences.is_lost(node, now))
        able = (node for node in others if not self._cluster.obstacle(node, Role.SECOND_HOLDER))
        return [node for node in able if self._scheduler.ownership.has_say(node, self._me)]

    def _without_holder(self, made: _Made, leader: NodeId, now: Instant) -> list[Effect]:
        """Refuse a run for which no node in reach keeps a copy, or wait for the other nodes.

        Refusals that may pass are forgotten, so the coordinator's next request retries them.
        """
        refusal = no_second_holder(made.refusals.values())
        made.refusals = {node: each for node, each in made.refusals.items() if not each.may_pass}
        if any(each.is_about_run for each in made.refusals.values()):
            return [self._refuse(made, leader, no_second_holder(made.refusals.values()), now)]
        awaited = [node for node in self._possible_holders(now) if node not in made.refusals]
        if refusal.is_temporary or not (awaited or self._may_meet_holder(now)):
            return [self._refuse(made, leader, refusal, now)]
        return self._await_holder(made, awaited, leader, now)

    def _await_holder(
        self, made: _Made, awaited: list[NodeId], leader: NodeId, now: Instant
    ) -> list[Effect]:
        """Wait for a second holder to come within reach. The coordinator will ask again.

        If all `awaited` stay out of reach, tell the coordinator, which may use another operator.
        A gap or a planned outage does not cause that, because the node is expected back.
        """
        assert made.lease is not None
        cluster = self._cluster
        states = (self.absences.availability(node, now).state for node in awaited)
        may_return = not awaited or any(state is not Reachability.OUT_OF_REACH for state in states)
        if may_return or not cluster.directory.knows(leader):
            made.alone_since = None
            return []
        steady = cluster.steady.read(now)
        made.alone_since = made.alone_since or steady
        patience_ns = cluster.pace.stretch(PATIENCE[AwaitedRole.SECOND_HOLDER].restart_ns)
        if steady < made.alone_since + patience_ns:
            return []
        message = "every node that could keep a second copy of its outputs is out of reach"
        return [self._reply(leader, OutputsPublished(*made.lease, HOLDER_GONE, message), now)]

    def _may_meet_holder(self, now: Instant) -> bool:
        """Return whether this node knows or expects others, but reaches none to hear of more.

        A route to a suspect proves nothing, since a lattice predicts one even without a link.
        """
        others = [node for node in self._cluster.directory.members if node != self._me]
        others = [node for node in others if not self.absences.is_lost(node, now)]
        if not others:
            return self._expects_peers()
        states = (self.absences.availability(node, now) for node in others)
        return not any(each.has_route and each.missed_since is None for each in states)

    def _second_holder(
        self,
        unfit: Container[NodeId],
        now: Instant,
        sink: NodeId | None = None,
        partner: NodeId | None = None,
    ) -> NodeId | None:
        """Return the node for a second copy: the nearest that runs work, in orbit if this one is.

        The order keeps the copy off the ground link and the sink for as long as there is a choice.

        Args:
            partner: The node that keeps the copy from an earlier run here. It comes first, because
                nothing would tell it that its copy has become surplus.
        """
        cluster = self._cluster
        directory = cluster.directory

        def is_in_orbit(node: NodeId) -> bool:
            return cluster.geometry.is_satellite(directory.site(node))

        ranks = []
        for node in self._possible_holders(now):
            if node in unfit:
                continue
            availability = self.absences.availability(node, now)
            if availability.has_route:
                idle = directory.members[node].presence.idle
                is_idle = idle is not None and not idle.slots
                is_across = is_in_orbit(node) != is_in_orbit(self._me)
                is_doubtful = directory.is_sick(node) or self.absences.is_suspected(node)
                rank = (is_doubtful, node != partner, is_across, is_idle, node == sink)
                ranks.append((*rank, availability.expected_at, node))
        return min(ranks)[-1] if ranks else None

    def _on_copied(self, source: NodeId, copied: OutputsCopied, now: Instant) -> list[Effect]:
        answered = (copied.outputs, source, copied.page)
        for made in self._made.values():
            if (made.outputs, made.second, made.copied_pages) == answered:
                made.copied_pages += 1
                if copied.code != "ok":
                    made.refusals[source] = OutputRefusal(
                        copied.code, is_temporary=bool(copied.is_temporary)
                    )
                    made.forget_second()
                return self._proceed(made, 2, now)
        return []

    # --- the node of the second copy ------------------------------------------------------------

    def _copy(self, request: CopyOutputs, now: Instant) -> list[Effect]:
        """Fetch a page of another node's outputs, unless they are here or on their way."""
        key = (request.outputs, request.page)
        maker = request.outputs.maker
        if key in self._copies:
            return []
        code = self._scheduler.runner.child_refusal(maker)
        if code or len(self._copies) >= COPIES_MAX:
            return [self._courier.send(maker, OutputsCopied(*key, code or "fetches-full"), now)]
        cids = sorted({file.cid for file in request.files})
        self._copies[key] = _Copy(request, set(cids))
        self._files.holds.declare(OwnerKind.OUTPUTS, owner_key(key), (f.cid for f in request.files))
        return copy_requests(self._cluster, cids, maker)

    def _on_fetched(self, event: BlobStored | BlobFailed, now: Instant) -> list[Effect]:
        effects: list[Effect] = []
        for key, copy in list(self._copies.items()):
            if event.cid not in copy.lacking:
                continue
            copy.lacking.remove(event.cid)
            if isinstance(event, BlobFailed):
                copy.code = event.code
            if not copy.lacking:
                effects += self._end_copy(self._copies.pop(key), now)
                self._files.holds.release(OwnerKind.OUTPUTS, owner_key(key))
        return effects

    def _end_copy(self, copy: _Copy, now: Instant) -> list[Effect]:
        """Publish a page whose fetches have all ended, and tell its maker the outcome."""
        request = copy.request
        maker = request.outputs.maker
        key = (request.outputs, request.page)
        if refusal := OutputRefusal(copy.code) if copy.code else self._copy_refusal(request):
            reply = OutputsCopied(*key, refusal.code, refusal.is_temporary or None)
            return [self._courier.send(maker, reply, now)]
        kept_at = self._cluster.clocks.local_time(maker, request.kept_at)
        lost_sinks = request.lost_sinks or 0
        publication = UnsettledOutputs(*key, request.guardians, kept_at, (), lost_sinks)
        effects = self._publish(publication, _run_of(request), now)
        return [*effects, self._courier.send(maker, OutputsCopied(*key, "ok"), now)]

    def _copy_refusal(self, request: CopyOutputs) -> OutputRefusal | None:
        """Return why a page that has been fetched cannot be published, or None if it can.

        A late request of an earlier run must not replace the files of the run that followed it.
        """
        key = (request.outputs, request.page)
        earlier = self.unsettled.get(key)
        repeated = earlier.files if earlier else ()
        made_at = self._cluster.clocks.local_time(request.outputs.maker, request.made_at)
        for file in filter(None, (self._files.get(each.name) for each in request.files)):
            if file.date > made_at and file not in repeated:
                return OutputRefusal("name-taken")
        return self._refusal(key, _run_of(request))

    # --- a guardian of the job ------------------------------------------------------------------

    def _answer(self, question: AskDelivered) -> OutputsSettled | None:
        """Return whether the delivered run of a shard is this maker's, or None if that is open.

        A coordinator marks a shard as delivered only after the commit, unlike a replica.
        """
        outputs = question.outputs
        job = self._scheduler.catalogue.led.get(outputs.job)
        if job and not job.row.is_restored:
            record = job.row
            numbers = job.copies[outputs.shard] if outputs.shard < len(job.copies) else []
            rows = [job.shards[number] for number in numbers]
        elif view := self._committed_view(outputs.job):
            record = view.row
            rows = [each.row for each in view.shards if each.shard == outputs.shard]
        else:
            return None
        delivered = [row for row in rows if row.phase is Phase.DELIVERED]
        if not delivered and record.status not in (JobStatus.FAILED, JobStatus.CANCELLED):
            return None
        if delivered and delivered[0].maker is not None:
            is_kept = delivered[0].maker == outputs.maker
            listing = delivered[0].output if is_kept else None
        else:  # Release 0.5.0 stored no maker.
            is_kept = any(row.holder == outputs.maker for row in delivered)
            listing = None
        is_running = record.status in (JobStatus.RUNNING, JobStatus.UNKNOWN) or None
        lost_sinks = len(record.sinks)
        return OutputsSettled(outputs, question.page, is_kept, lost_sinks, listing, is_running)

    def _committed_view(self, job: JobId) -> JobView | None:
        """Return a job's replica or removed record, or None unless all its rows are committed."""
        replicator = self._scheduler.replicator
        replica = replicator.replicas.get(job)
        if replica is None:
            return self._scheduler.removals.publishers.get(job)
        return replicator.find(job) if replica.raft.is_committed else None


def _run_of(request: CopyOutputs) -> RunFiles:
    return RunFiles(request.listing, request.files, request.outputs.maker, bool(request.is_foreign))
