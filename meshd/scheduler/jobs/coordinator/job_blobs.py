"""The programs and inputs that a coordinator keeps for its running jobs."""

from collections.abc import Iterable

from meshd.core import BlobWanted, Effect, OwnerKind
from meshd.network.context import NodeContext
from meshd.scheduler.jobs.coordinator.checkpoints import Checkpoints
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.guardian.replicator import JobReplicator
from meshd.scheduler.jobs.shared_blobs import shared_blobs
from meshd.scheduler.jobs.timing import FETCH_NS
from protocols.types import SECOND, Cid, JobId


class JobBlobs:
    """Holds the blobs of each running job, and knows which jobs still wait for one."""

    def __init__(
        self, context: NodeContext, replicator: JobReplicator, checkpoints: Checkpoints
    ) -> None:
        self._me = context.me
        self._holds = context.holds
        self._tenant_of = context.cluster.tenant_of
        self._replicator = replicator
        self._checkpoints = checkpoints
        self._fetching: dict[Cid, dict[JobId, None]] = {}
        """The jobs that await their first fetch of each blob. A failed repair ends no job."""

    def hold(self, job: ActiveJob) -> list[Effect]:
        """Keep a job's blobs, and fetch from its guardians any that this node has lost."""
        # A child whose inputs do not arrive must give up in time for another host to run it.
        lifetime_ns = FETCH_NS if job.withheld else round(job.row.spec.deadline_s * SECOND)
        guardians = self._replicator.members_of(job.name)
        source, *others = [node for node in guardians if node != self._me] or [self._me]
        blobs = job.blobs
        absent = self._holds.absent(blobs)
        self._holds.declare(OwnerKind.JOB, job.name, blobs)
        self._holds.mark_shared(shared_blobs(job.row.spec))
        for cid in absent:
            self._fetching.setdefault(cid, {})[job.name] = None
        tenant = self._tenant_of(job.row.user, job.row.home, source, *others)
        kind = OwnerKind.JOB
        return [
            BlobWanted(cid, source, lifetime_ns, others=tuple(others), owner=kind, tenant=tenant)
            for cid in absent
        ]

    def release(self, job: ActiveJob) -> None:
        """Release the blobs and the checkpoints of a job that this node no longer runs."""
        for cid in job.blobs if self._fetching else ():
            self._fetching.get(cid, {}).pop(job.name, None)
            if not self._fetching.get(cid):
                self._fetching.pop(cid, None)
        self._holds.release(OwnerKind.JOB, job.name)
        self._checkpoints.release_all(job)

    def on_fetch_ended(self, cid: Cid) -> Iterable[JobId]:
        """Return the jobs that have waited for a blob, whether or not it has arrived."""
        return self._fetching.pop(cid, ())
