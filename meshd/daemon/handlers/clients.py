"""Job and blob requests from libp2p clients, which are programs that are not members of
the mesh.
"""

from __future__ import annotations

import itertools
from collections.abc import AsyncIterator, Iterator

import msgspec

from meshd.daemon.accounting import current_submitter
from meshd.daemon.api.auth import AccessRequest, Capability
from meshd.daemon.api.schema.jobs import JobSummary, ResultRequest, SubmitJobRequest
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.blobs import BlobsApi
from meshd.daemon.handlers.jobs import JobsApi
from meshd.daemon.security import read_capability
from meshd.host.adapters.libp2p.client_requests import ClientIdentity
from meshd.scheduler.jobs.attempts import first_id
from meshd.scheduler.jobs.ledger import Submitter
from meshd.scheduler.jobs.states import JobStatus, Phase
from protocols import cid as cids
from protocols.blob import Chunk
from protocols.bounds import CHUNK_BYTES_MAX, OUTPUTS_MAX, PUT_BYTES_MAX
from protocols.client import Get, JobRequest, Kept, Output, Outputs, Result, State, Status, Submit
from protocols.errors import InputError, MeshError, NotFound
from protocols.jobspec import JobSpec
from protocols.types import Cid, JobId, NodeId

NEW = JobId("")
"""Placeholder job id for a request that does not refer to an existing job."""


class ClientsApi:
    """The `ClientBackend` that offers the control API's job and blob operations over libp2p.

    These clients are untrusted. They may submit jobs and upload blobs only if the daemon accepts
    remote jobs, and in a mesh with operators only with a capability that one of them signed. They
    must give a job's full id, because a prefix could be guessed.
    """

    def __init__(self, context: DaemonContext) -> None:
        self._context = context
        self._jobs = JobsApi(context)
        self._blobs = BlobsApi(context)
        self._granted: dict[JobId, str] = {}
        """The name of the capability that authorised each job submitted since the daemon
        started.
        """

    async def job(self, request: JobRequest, caller: ClientIdentity) -> State | Outputs:
        """Answer a client's request to submit a job, get its status or list its outputs."""
        match request:
            case Submit(job=job, spec=spec):
                return await self._submit(job, spec, caller)
            case Status(job=job):
                return _state(self._jobs.summary(self._check_full_id(job)))
            case Result(job=job, first=first):
                return self._outputs(self._check_full_id(job), first)

    async def get(self, request: Get) -> Iterator[Chunk]:
        """Return the requested range of a blob as ordered chunks, always at least one.

        Raises:
            MeshError: An error of `BlobsApi.get`.
        """
        blob = await self._blobs.get(request.cid, request.offset, request.length, CHUNK_BYTES_MAX)
        offsets = itertools.count(request.offset, CHUNK_BYTES_MAX)
        return (Chunk(request.cid, next(offsets), blob.size, data) for data in blob.chunks)

    async def put(
        self, cid: Cid, size: int, data: AsyncIterator[bytes], caller: ClientIdentity
    ) -> Kept:
        """Store a blob uploaded by a client, and verify that its content matches `cid`.

        The client's permission, the form of the CID and the declared size are checked before any
        data is read.

        Raises:
            MeshError: If one of those checks fails, or with an error of `BlobsApi.put`.
        """
        self._check(AccessRequest("put", caller.peer), caller)
        cids.check(cid)
        size_max = min(PUT_BYTES_MAX, self._context.blobs.bytes_max)
        if size > size_max:
            raise InputError("blob-too-large", f"clients may put blobs of {size_max} bytes at most")
        await self._blobs.put(data, cid)
        return Kept(cid, size)

    async def _submit(self, job: str, spec: JobSpec, caller: ClientIdentity) -> State:
        access = AccessRequest("submit", caller.peer, spec.kind, spec.placement)
        capability = self._check(access, caller, spec, JobId(job))
        request = SubmitJobRequest(spec=msgspec.to_builtins(spec), id=job or None)
        current_submitter.set(Submitter(caller.peer, capability.id if capability else ""))
        submitted = await self._jobs.submit(request)
        if capability is not None and not submitted.existing:
            self._granted[JobId(submitted.identity)] = capability.name
        return _state(submitted)

    def _check(
        self,
        access: AccessRequest,
        caller: ClientIdentity,
        spec: JobSpec | None = None,
        job: JobId = NEW,
    ) -> Capability | None:
        """Authorise a client's request and return its capability, or None in an open mesh.

        Raises:
            MeshError: "remote-not-allowed" if this daemon accepts no remote jobs, or a capability
                error if the client's capability does not permit the request.
        """
        if not self._context.config.accepts_remote_jobs:
            message = "this daemon takes no work from others; it must run with --accept-jobs yes"
            raise MeshError("remote-not-allowed", message)
        if self._context.node.trust.policy.open:
            return None
        capability = read_capability(self._context, caller.permit)
        shards = self._outstanding_shards(capability.name, job) + (len(spec.shards) if spec else 0)
        capability.check(access, shards, self._context.clock.now())
        return capability

    def _outstanding_shards(self, capability: str, job: JobId) -> int:
        """Count the undelivered shards of the running jobs under a capability, except for `job`."""
        scheduler = self._context.node.scheduler
        count = 0
        own = set(map(first_id, scheduler.named(job))) if job else set()
        for name, granted in list(self._granted.items()):
            if led := scheduler.coordinator.store.running.get(name):
                left = len(led.shards) - led.count[Phase.DELIVERED]
            elif (view := scheduler.find(name)) and view.row.status is JobStatus.RUNNING:
                left = len(view.rows) - view.count(Phase.DELIVERED)
            else:
                del self._granted[name]
                continue
            if granted == capability and name not in own:
                count += left
        return count

    def _check_full_id(self, job: JobId) -> str:
        """Return `job` if it is the full id of a known job, else raise NotFound "unknown-job"."""
        scheduler = self._context.node.scheduler
        if not scheduler.named(job) and not scheduler.sink.origins(job):
            raise NotFound("unknown-job", f"this daemon has no job with the id {job}")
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
