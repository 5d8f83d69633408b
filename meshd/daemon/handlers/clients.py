"""Jobs and blobs for clients over libp2p: programs that are no nodes of the mesh."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator

import msgspec

from meshd.adapters.libp2p.client_requests import ClientIdentity
from meshd.api.auth import AccessRequest, Capability
from meshd.api.job_schema import JobSummary, ResultRequest, SubmitJobRequest
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.blobs import BlobsApi
from meshd.daemon.handlers.jobs import JobsApi
from meshd.daemon.security import read_capability
from meshd.jobs.states import JobStatus, Phase
from protocols import cid as cids
from protocols.blob import Chunk
from protocols.bounds import CHUNK_BYTES_MAX, OUTPUTS_MAX, PUT_BYTES_MAX
from protocols.client import Get, JobRequest, Kept, Output, Outputs, Result, State, Status, Submit
from protocols.errors import InputError, MeshError, NotFound
from protocols.jobspec import JobSpec
from protocols.types import Cid, JobId, NodeId

NEW = JobId("")


class ClientsApi:
    """The `ClientBackend` of a daemon: the jobs and blobs of its control socket, for strangers.

    So work and blobs are taken only where remote jobs are, and where there are operators only by a
    capability of one. A job is named whole: the beginning of its id could be guessed.
    """

    def __init__(self, context: DaemonContext) -> None:
        self._context = context
        self._jobs = JobsApi(context)
        self._blobs = BlobsApi(context)
        self._granted: dict[JobId, str] = {}
        """Jobs that were submitted in this life, with the capability that permitted them."""

    async def job(self, request: JobRequest, caller: ClientIdentity) -> State | Outputs:
        match request:
            case Submit(job=job, spec=spec):
                return await self._submit(job, spec, caller)
            case Status(job=job):
                return _state(self._jobs.get(self._whole(job)))
            case Result(job=job, first=first):
                return self._outputs(self._whole(job), first)

    def get(self, request: Get) -> Iterator[Chunk]:
        """Chunks in order, at least one. Raises the codes of `BlobsApi.get`."""
        cid = request.cid
        offset = request.offset
        blob = self._blobs.get(cid, offset, request.length, CHUNK_BYTES_MAX)
        for data in blob.chunks:
            yield Chunk(cid, offset, blob.size, data)
            offset += len(data)

    async def put(
        self, cid: Cid, size: int, data: AsyncIterator[bytes], caller: ClientIdentity
    ) -> Kept:
        """Raises the codes of `BlobsApi.put`, those of a blob that cannot be kept at once."""
        self._check(AccessRequest("put", caller.peer), caller)
        cids.check(cid)
        size_max = min(PUT_BYTES_MAX, self._context.blobs.bytes_max)
        if size > size_max:
            raise InputError("blob-too-large", f"clients may put blobs of {size_max} bytes at most")
        await self._blobs.put(data, cid)
        return Kept(cid, size)

    async def _submit(self, job: str, spec: JobSpec, caller: ClientIdentity) -> State:
        access = AccessRequest("submit", caller.peer, spec.kind)
        capability = self._check(access, caller, spec, JobId(job))
        request = SubmitJobRequest(spec=msgspec.to_builtins(spec), id=job or None)
        submitted = await self._jobs.submit(request)
        if capability is not None and not submitted.existing:
            self._granted[JobId(submitted.job)] = capability.name
        return _state(submitted)

    def _check(
        self,
        access: AccessRequest,
        caller: ClientIdentity,
        spec: JobSpec | None = None,
        job: JobId = NEW,
    ) -> Capability | None:
        """The capability that permits this; None where every client may do it.

        Raises MeshError "remote-not-allowed", and the codes of a capability.
        """
        if not self._context.config.accepts_remote_jobs:
            message = "this daemon takes no work from others; its operator says --accept-jobs yes"
            raise MeshError("remote-not-allowed", message)
        if self._context.node.trust.policy.open:
            return None
        capability = read_capability(self._context, caller.permit)
        shards = self._under_way(capability.name, job) + (len(spec.shards) if spec else 0)
        capability.check(access, shards, self._context.clock.now())
        return capability

    def _under_way(self, capability: str, job: JobId) -> int:
        """Shards of other jobs by a capability that are not delivered yet."""
        scheduler = self._context.node.scheduler
        count = 0
        for name in list(self._granted):
            view = scheduler.find(name)
            if view is None or view.row.status is not JobStatus.RUNNING:
                del self._granted[name]
            elif self._granted[name] == capability and name != job:
                count += len(view.rows) - view.count(Phase.DELIVERED)
        return count

    def _whole(self, job: JobId) -> str:
        scheduler = self._context.node.scheduler
        if scheduler.find(job) is None and job not in scheduler.sink.view():
            raise NotFound("unknown-job", f"no job is called {job} here")
        return job

    def _outputs(self, job: str, first: int) -> Outputs:
        rows = self._jobs.result(job, ResultRequest())
        outputs = []
        for row in rows[first : first + OUTPUTS_MAX]:
            if row.bytes is None:
                message = f"the result of shard {row.shard} is no longer in the store"
                raise NotFound("blob-missing", message)
            outputs.append(Output(row.shard, Cid(row.cid), row.bytes))
        return Outputs(JobId(job), len(rows), tuple(outputs))


def _state(summary: JobSummary) -> State:
    return State(
        job=JobId(summary.job),
        name=summary.name,
        status=summary.status,
        code=summary.code,
        message=summary.message,
        shards=summary.shards,
        delivered=summary.counts[Phase.DELIVERED.value],
        sink=NodeId(summary.sink),
    )
