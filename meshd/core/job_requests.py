"""The requests that users make about jobs, and their results. Recordings store the tags."""

from typing import TypeAlias

import msgspec

from meshd.core.answers import RequestRefusal, RequestResult
from protocols.runs import ReportedRun
from protocols.types import Instant, JobId, NodeId


class StartPrediction(msgspec.Struct, frozen=True):
    """The forecast of a job's start from the orbits, which takes too long for one event."""

    warnings: tuple[str, ...] = ()
    refusal: RequestRefusal | None = None


class JobSubmission(msgspec.Struct, frozen=True, tag="JobSubmission"):
    """A request to start a job. Its result is a `JobAdmitted`."""

    job: str
    """The id that the user chose, or a random one."""
    spec: bytes
    """The `protocols.jobspec.JobSpec`, encoded as msgpack, with each node given by its id."""
    is_named: bool = False
    """Whether the user chose the id, which makes the request idempotent."""
    input_names: tuple[str, ...] = ()
    strict_s: float | None = None
    """Time after which the job is withdrawn unless it is durable, or None to accept it anyway."""
    warnings: tuple[str, ...] = ()
    """The client's warnings about the job's inputs, which are stored with the job."""
    prediction: StartPrediction = StartPrediction()
    identity: JobId | None = None
    """The identity for a new named job, if the client must know it before the answer."""


class WorkerSubmission(msgspec.Struct, frozen=True, tag="WorkerSubmission"):
    """A request to start the job of an executor's worker. Its result is a `JobAdmitted`.

    The program was admitted when the executor was opened, and the executor has chosen the nodes.
    """

    job: JobId
    spec: bytes
    """The `protocols.jobspec.JobSpec`, encoded as msgpack."""


class JobRetry(msgspec.Struct, frozen=True, tag="JobRetry"):
    """A request to run an ended job's shards that lack a result. Its result is a `JobAdmitted`."""

    job: str
    """The job's id, a unique prefix of it, or its identity."""
    prediction: StartPrediction = StartPrediction()


class JobCancellation(msgspec.Struct, frozen=True, tag="JobCancellation"):
    """A request to cancel a running job. Its result is a `JobStopped`."""

    job: str
    """The job's id, a unique prefix of it, or its identity."""


class JobDeletion(msgspec.Struct, frozen=True, tag="JobDeletion"):
    """A request to remove an ended job and its results. Its result is a `JobsDeleted`."""

    job: str | None
    """The job's id, a unique prefix or its identity, or None for all of the caller's ended jobs."""
    outputs: bool = False
    """Whether the holders of the one job's published outputs remove those too."""
    force: bool = False
    """Whether to remove the one job although this node cannot tell that it has ended."""


class JobInspection(msgspec.Struct, frozen=True, tag="JobInspection"):
    """A request to find out what an ended job's sink and holders still keep of it."""

    job: JobId
    """The identity of the job's latest attempt."""


class RunsInspection(msgspec.Struct, frozen=True, tag="RunsInspection"):
    """A request to ask holders about a job's unfinished shards. Its result is a `RunsObserved`."""

    job: str
    """The job's id, a unique prefix of it, or its identity."""
    shard: int | None = None
    """The only shard of interest, or None for all."""
    tails: bool = False
    """Whether to ask for the end of each run's output as well."""


JobRequest: TypeAlias = (
    RunsInspection
    | JobInspection
    | JobSubmission
    | JobRetry
    | JobCancellation
    | JobDeletion
    | WorkerSubmission
)
"""Any request about a job."""


class JobAdmitted(RequestResult, frozen=True, tag="JobAdmitted"):
    """The result of a submission or a retry."""

    job: JobId
    """The identity of the job's latest attempt."""
    existing: bool = False
    """Whether the submission has repeated an earlier one, and so has started nothing."""


class JobStopped(RequestResult, frozen=True, tag="JobStopped"):
    """The result of a cancellation. Unless it warns, the job has ended, perhaps by completing."""

    job: JobId
    """The identity of the attempt that was running."""


class DeletedJob(msgspec.Struct, frozen=True):
    """The outcome of the removal of one job, with the nodes that have yet to confirm it."""

    job: JobId
    """The job's identity."""
    name: str
    """The job's id as its user knows it."""
    results: int
    """Number of results that were deleted on this node."""
    size_bytes: int
    """Total size of those results."""
    pending: tuple[NodeId, ...] = ()
    output_holders: tuple[NodeId, ...] = ()
    """The nodes that were told to remove the job's published outputs."""
    outputs_kept_by: tuple[NodeId, ...] = ()
    """The holders of outputs that belong to other operators, and so keep them."""
    record_may_remain: bool | msgspec.UnsetType = msgspec.UNSET
    """Whether this node accepted the job, but no longer knows its guardians."""


class JobsDeleted(RequestResult, frozen=True, tag="JobsDeleted"):
    """The result of a removal."""

    jobs: tuple[DeletedJob, ...]


class ObservedRun(msgspec.Struct, frozen=True):
    """A holder's report on one run, with the time at which it arrived."""

    row: int
    """The run's row in the job. The report has another number if the run is in a child job."""
    node: NodeId
    at: Instant
    run: ReportedRun
    headings: tuple[int, ...] = ()
    """The byte offsets of the headings in the run's tail."""


class RunsObserved(RequestResult, frozen=True, tag="RunsObserved"):
    """The result of a `RunsInspection`. It warns of each node whose report is missing or old."""

    runs: tuple[ObservedRun, ...]
