"""Job and blob requests from libp2p clients, which are programs that are not members of
the mesh.
"""

import itertools
from collections.abc import AsyncIterator, Iterator

import msgspec

from meshd.daemon.access.guard import AccessGuard
from meshd.daemon.access.rules import rule_of
from meshd.daemon.api.schema.jobs import JobSummary, ResultRequest, SubmitJobRequest
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.blobs import BlobsApi
from meshd.daemon.handlers.job_archive import await_records
from meshd.daemon.handlers.job_work import JobWork
from meshd.daemon.handlers.jobs import JobsApi
from meshd.host.adapters.libp2p.client_requests import ClientIdentity, JoinHandler
from meshd.node.requests.job_lookup import find_job
from meshd.scheduler.jobs.states import Phase
from protocols import cid as cids
from protocols.blob import Chunk
from protocols.bounds import CHUNK_BYTES_MAX, OUTPUTS_MAX, PUT_BYTES_MAX
from protocols.client import (
    Failure,
    Get,
    JobRequest,
    Kept,
    Output,
    Outputs,
    Result,
    State,
    Status,
    Submit,
)
from protocols.errors import InputError, NotFound
from protocols.jobspec import JobSpec
from protocols.join import Certified, Join
from protocols.types import Cid, JobId, NodeId


class ClientsApi:
    """The `ClientBackend` that offers the control API's job and blob operations over libp2p.

    These clients are untrusted, so each request passes the guard. They must give a job's full id,
    because a prefix could be guessed.
    """

    def __init__(self, context: DaemonContext, guard: AccessGuard, join: JoinHandler) -> None:
        self._guard = guard
        self._join = join
        self._context = context
        self._jobs = JobsApi(context)
        self._blobs = BlobsApi(context)

    async def job(self, request: JobRequest, caller: ClientIdentity) -> State | Outputs:
        """Answer a client's request to submit a job, get its status or list its outputs."""
        await self._guard.ready.wait()
        await await_records(self._context, [JobId(request.job)])
        match request:
            case Submit(job=job, spec=spec):
                return await self._submit(job, spec, caller)
            case Status(job=job):
                self._check_reader("libp2p Status", job, caller)
                state = _state(self._jobs.summary(job))
                await self._jobs.await_stored_end(find_job(self._context, job))
                return state
            case Result(job=job, first=first):
                self._check_reader("libp2p Result", job, caller)
                return self._outputs(job, first)

    async def get(self, request: Get, caller: ClientIdentity) -> Iterator[Chunk]:
        """Return the requested range of a blob as ordered chunks, always at least one.

        Raises:
            MeshError: If the client may not read blobs, or with an error of `BlobsApi.get`.
        """
        await self._guard.ready.wait()
        self._guard.authenticate(caller.permit, caller.peer)
        self._guard.check(rule_of("libp2p Get"))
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
        await self._guard.ready.wait()
        self._guard.authenticate(caller.permit, caller.peer)
        self._guard.check(rule_of("libp2p Chunk"))
        cids.check(cid)
        size_max = min(PUT_BYTES_MAX, self._context.blobs.bytes_max)
        if size > size_max:
            raise InputError("blob-too-large", f"clients may put blobs of {size_max} bytes at most")
        await self._blobs.put(data, cid)
        return Kept(cid, size)

    async def join(self, request: Join, peer: NodeId) -> Certified | Failure:
        """Pass a new node's request to the command that waits for it with the invitation."""
        self._guard.authenticate("", peer)
        self._guard.check(rule_of("libp2p Join"))
        return await self._join(request, peer)

    async def _submit(self, job: str, spec: JobSpec, caller: ClientIdentity) -> State:
        rule = rule_of("libp2p Submit")
        self._guard.authenticate(caller.permit, caller.peer)
        self._guard.check_in_advance(rule)  # The errors of validation name nodes and operators.
        request = SubmitJobRequest(spec=msgspec.to_builtins(spec), id=job or None)
        async with self._guard.starting(rule, JobWork(self._context).submitted(request)):
            return _state(await self._jobs.submit(request))

    def _check_reader(self, request: str, job: JobId, caller: ClientIdentity) -> None:
        """Check that a client may read the job with this full id, or raise `MeshError`."""
        scheduler = self._context.node.scheduler
        if not scheduler.catalogue.named(job) and not scheduler.sink.origins(job):
            raise NotFound("unknown-job", f"this daemon has no job with the id {job}")
        self._guard.authenticate(caller.permit, caller.peer)
        self._guard.check(rule_of(request), job)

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
