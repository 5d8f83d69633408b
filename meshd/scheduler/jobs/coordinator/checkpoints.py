"""The coordinator's copies of shard checkpoints, from which another node can resume a shard.

A program may save its state while it runs (`limits.checkpoint_s`). The node that runs it reports
each checkpoint, and the coordinator fetches it. A checkpoint is used only once it is stored here,
because a copy on the running node alone would be lost with that node. The coordinator then
acknowledges it, which allows the node to preempt the shard.

The output of an earlier stage may differ when it is produced again. A checkpoint of a shard that
takes such outputs therefore carries a digest of its inputs, and is used only with the same ones.
"""

from msgspec.structs import replace

from meshd.core import BlobWanted, Effect, OwnerKind, ReportJob
from meshd.core.commits import WRITE_BARRIER
from meshd.network.context import NodeContext
from meshd.scheduler.jobs.coordinator import offers
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.store import JobStore
from meshd.scheduler.jobs.guardian.replicator import JobReplicator
from meshd.scheduler.jobs.states import Phase
from meshd.scheduler.jobs.timing import FETCH_NS
from meshd.scheduler.placement.messenger import JobMessenger
from protocols.guard import CheckpointAvailable
from protocols.job import CheckpointSaved, CheckpointStored
from protocols.packet_labels import PacketLabel
from protocols.types import Cid, Instant, JobId, NodeId


class Checkpoints:
    """Fetches and keeps the newest checkpoint of every unfinished shard that this node leads.

    Only one checkpoint per shard is fetched at a time. Any that are reported meanwhile are skipped.
    """

    def __init__(self, context: NodeContext, store: JobStore, replicator: JobReplicator) -> None:
        self._me = context.me
        self._tenant_of = context.cluster.tenant_of
        self._store = store
        self._holds = context.holds
        self._replicator = replicator
        self._arriving: dict[tuple[JobId, int], CheckpointAvailable] = {}
        """Checkpoints being fetched, by (job, shard), as the messages to send to guardians."""
        self._senders: dict[tuple[JobId, int], tuple[NodeId, int]] = {}
        """The holder and the epoch of each arriving checkpoint that is to be acknowledged."""
        self._messenger = JobMessenger(context.me, PacketLabel.CHECKPOINTS, context.cluster.pace)

    def on_saved(self, job: ActiveJob, source: NodeId, saved: CheckpointSaved) -> list[Effect]:
        """Fetch a newly reported checkpoint, unless one is already being fetched for the shard."""
        key = (job.name, saved.shard)
        takes_outputs = bool(job.spec_of(saved.shard).takes)
        watch = job.watches[saved.shard]
        inputs = (saved.inputs or watch.inputs) if takes_outputs else None
        if key in self._arriving or (takes_outputs and inputs is None):
            return []
        watch.on_inputs(inputs)
        self._arriving[key] = CheckpointAvailable(*key, saved.state, saved.ran_ns, inputs)
        # Without an acknowledgement, a service's turn is never preempted.
        if saved.wants_ack and job.name not in self._store.service_turns:
            self._senders[key] = (source, saved.epoch)
        self._holds.declare(OwnerKind.CHECKPOINT, (*key, "arriving"), [saved.state])
        tenant = self._tenant_of(job.row.user, job.row.home, source)
        owner = OwnerKind.CHECKPOINT
        return [BlobWanted(saved.state, source, FETCH_NS, owner=owner, tenant=tenant)]

    def on_blob_stored(self, cid: Cid, now: Instant) -> list[Effect]:
        """Record and replicate the checkpoint, if any, that a newly stored blob contains."""
        effects: list[Effect] = []
        for key in [key for key, entry in self._arriving.items() if entry.state == cid]:
            checkpoint = self._arriving.pop(key)
            self._holds.release(OwnerKind.CHECKPOINT, (*key, "arriving"))
            is_newer = self._is_newer(checkpoint)
            effects += self.keep(checkpoint)
            if is_newer:
                effects += self._replicator.replicate_checkpoint(checkpoint, now)
            if sender := self._senders.pop(key, None):
                effects += self._acknowledge(checkpoint, *sender, now)
        return effects

    def _acknowledge(
        self, checkpoint: CheckpointAvailable, holder: NodeId, epoch: int, now: Instant
    ) -> list[Effect]:
        """Tell a holder from where its shard would resume, if that is from the same inputs."""
        job = self._store.running.get(checkpoint.job)
        row = job.shards[checkpoint.shard] if job else None
        if row is None or row.saved is None or row.saved_inputs != checkpoint.inputs:
            return []
        stored = CheckpointStored(checkpoint.job, checkpoint.shard, epoch, row.saved_ns)
        return [WRITE_BARRIER, self._messenger.send(holder, stored, now)]

    def on_blob_failed(self, cid: Cid) -> None:
        """Abandon a checkpoint whose fetch failed, so that the shard's next one can be fetched."""
        for key in [key for key, entry in self._arriving.items() if entry.state == cid]:
            del self._arriving[key]
            self._holds.release(OwnerKind.CHECKPOINT, (*key, "arriving"))
            self._senders.pop(key, None)

    def keep(self, checkpoint: CheckpointAvailable) -> list[Effect]:
        """Make a locally stored checkpoint its shard's current one, unless it is obsolete."""
        if not self._is_newer(checkpoint):
            return []
        job = self._store.running[checkpoint.job]
        shard = checkpoint.shard
        row = job.shards[shard]
        self._holds.declare(OwnerKind.CHECKPOINT, (job.name, shard), [checkpoint.state])
        row = replace(row, saved=checkpoint.state, saved_ns=checkpoint.ran_ns)
        job.put(shard, replace(row, saved_inputs=checkpoint.inputs))
        report = ReportJob(job.name, "saved", shard, row.holder)
        return [self._store.keep_shard(job, shard), report]

    def _is_newer(self, checkpoint: CheckpointAvailable) -> bool:
        """Return whether the shard is undelivered and this is its most advanced checkpoint."""
        job = self._store.running.get(checkpoint.job)
        row = job.shards[checkpoint.shard] if job else None
        if job is None or row is None or row.phase is Phase.DELIVERED:
            return False
        if job.watches[checkpoint.shard].inputs not in (None, checkpoint.inputs):
            return False  # The shard has been started again with other inputs.
        return checkpoint.ran_ns > row.saved_ns or checkpoint.inputs != row.saved_inputs

    def before_offer(self, job: ActiveJob, shard: int) -> None:
        """Discard a shard's checkpoint unless it was made from the inputs that are being offered.

        A pipeline shard whose inputs do not exist yet loses its checkpoint too. The caller persists
        the shard's row.
        """
        if not job.spec_of(shard).takes:
            return
        inputs = offers.digest_of_inputs(job, shard)
        job.watches[shard].on_inputs(inputs)
        if inputs is None or inputs != job.shards[shard].saved_inputs:
            self.drop(job, shard)

    def drop(self, job: ActiveJob, shard: int) -> None:
        """Remove a shard's checkpoint from its row and release the blob."""
        row = job.shards[shard]
        if row.saved is None:
            return
        job.put(shard, replace(row, saved=None, saved_ns=0, saved_inputs=None))
        self._holds.release(OwnerKind.CHECKPOINT, (job.name, shard))

    def release_all(self, job: ActiveJob) -> None:
        """Release the checkpoints of a job that has ended, or that another node now leads."""
        for shard, row in enumerate(job.shards):
            if row.saved is not None:
                self._holds.release(OwnerKind.CHECKPOINT, (job.name, shard))

    def restore(self, job: ActiveJob) -> list[Effect]:
        """Hold a job's checkpoints after a restart, and fetch lost ones from its guardians."""
        guardians = self._replicator.members_of(job.name)
        source, *others = [node for node in guardians if node != self._me] or [self._me]
        owner = OwnerKind.CHECKPOINT
        saved = {shard: row.saved for shard, row in enumerate(job.shards) if row.saved is not None}
        for shard, cid in saved.items():
            self._holds.declare(owner, (job.name, shard), [cid])
        tenant = self._tenant_of(job.row.user, job.row.home, source, *others)
        return [
            BlobWanted(cid, source, FETCH_NS, others=tuple(others), owner=owner, tenant=tenant)
            for cid in saved.values()
        ]
