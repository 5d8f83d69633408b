"""The newest checkpoint of each shard under way, kept here for the next holder.

A program may save its state while it runs (`limits.checkpoint_s`). Its holder reports that; the
state is fetched, and counts once it is here: a copy at the holder alone would be lost with it.
"""

from __future__ import annotations

from msgspec.structs import replace

from meshd.core import BlobUnwanted, BlobWanted, Effect, ReportJob
from meshd.jobs.job import ActiveJob
from meshd.jobs.replicator import JobReplicator
from meshd.jobs.states import Phase
from meshd.jobs.store import JobStore
from protocols.guard import CheckpointAvailable
from protocols.job import CheckpointSaved
from protocols.types import SECOND, Cid, Instant, JobId, NodeId

FETCH_NS = 60 * SECOND


class Checkpoints:
    """Fetches one checkpoint of a shard at a time; those saved meanwhile are passed over."""

    def __init__(self, me: NodeId, store: JobStore, replicator: JobReplicator | None) -> None:
        self._me = me
        self._store = store
        self._replicator = replicator
        self._arriving: dict[tuple[JobId, int], CheckpointAvailable] = {}
        """Checkpoints that are being fetched, as they will be announced to the other replicas."""

    def on_saved(self, job: ActiveJob, source: NodeId, saved: CheckpointSaved) -> list[Effect]:
        """The holder of a shard has a newer checkpoint."""
        key = (job.name, saved.shard)
        if key in self._arriving:
            return []
        self._arriving[key] = CheckpointAvailable(*key, saved.state, saved.ran_ns)
        return [BlobWanted(saved.state, source, FETCH_NS)]

    def on_blob_stored(self, cid: Cid, now: Instant) -> list[Effect]:
        """A blob is here whole. If it is a checkpoint, keep and replicate it."""
        effects: list[Effect] = []
        for key in [key for key, entry in self._arriving.items() if entry.state == cid]:
            checkpoint = self._arriving.pop(key)
            is_newer = self._is_newer(checkpoint)
            effects += self.keep(checkpoint)
            if is_newer and self._replicator:
                effects += self._replicator.replicate_checkpoint(checkpoint, now)
        return effects

    def on_blob_failed(self, cid: Cid) -> None:
        """It could not be fetched: the next one may."""
        for key in [key for key, entry in self._arriving.items() if entry.state == cid]:
            del self._arriving[key]

    def keep(self, checkpoint: CheckpointAvailable) -> list[Effect]:
        """A checkpoint that is here replaces the last one of its shard, if it is newer."""
        if not self._is_newer(checkpoint):
            return [BlobUnwanted(checkpoint.state)]
        job = self._store.running[checkpoint.job]
        shard = checkpoint.shard
        row = job.shards[shard]
        dropped = self.drop(job, shard)
        job.put(shard, replace(row, saved=checkpoint.state, saved_ns=checkpoint.ran_ns))
        report = ReportJob(job.name, "saved", shard, row.holder)
        return [self._store.keep_shard(job, shard), *dropped, report]

    def _is_newer(self, checkpoint: CheckpointAvailable) -> bool:
        """Whether a holder may go on from it, and from no later one."""
        job = self._store.running.get(checkpoint.job)
        row = job.shards[checkpoint.shard] if job else None
        if row is None or row.phase is Phase.DELIVERED:
            return False
        return checkpoint.ran_ns > row.saved_ns

    def drop(self, job: ActiveJob, shard: int) -> list[Effect]:
        """No holder will go on from this shard's checkpoint."""
        row = job.shards[shard]
        if row.saved is None:
            return []
        job.put(shard, replace(row, saved=None, saved_ns=0))
        return [BlobUnwanted(row.saved)]

    def restore(self, job: ActiveJob) -> list[Effect]:
        """After a restart the checkpoints are here still, and needed still."""
        lifetime_ns = round(job.row.spec.deadline_s * SECOND)
        saved = (row.saved for row in job.shards if row.saved is not None)
        return [BlobWanted(cid, self._me, lifetime_ns) for cid in saved]
