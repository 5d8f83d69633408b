"""The request-response protocols for libp2p clients that are not nodes of the mesh.

A client opens a new stream for each request, and the daemon sends one response on it.

| stream              | request                        | response                               |
|---------------------|--------------------------------|----------------------------------------|
| `/meshd/job/1.0.0`  | Submit, Status, Result         | State, State, Outputs                  |
| `/meshd/blob/1.0.0` | Get; or Chunks, in order       | Chunks, in order; or Kept              |

Any request may be preceded by a `Permit`, and may be answered with a `Failure`.
"""

from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta

from protocols.blob import Chunk, Offset
from protocols.bounds import (
    BLOB_BYTES_MAX,
    CAPABILITY_CHARS_MAX,
    OUTPUTS_MAX,
    SPLIT_SHARDS_MAX,
    Cid_,
    Code,
    Job_,
    Name,
    Node_,
    ShardIndex,
    Text,
)
from protocols.jobspec import JobSpec

JOB_PROTOCOL = "/meshd/job/1.0.0"
"""The libp2p protocol id on which clients submit jobs and query their status and results."""

BLOB_PROTOCOL = "/meshd/blob/1.0.0"
"""The libp2p protocol id on which clients upload and download blobs."""

ShardCount: TypeAlias = Annotated[int, Meta(ge=0, le=SPLIT_SHARDS_MAX)]


class Permit(msgspec.Struct, frozen=True, array_like=True, tag="permit"):
    """A capability token, issued by an operator, that authorises the client's next request.

    The token's root key is the operator's Ed25519 key. Its first block contains `right("submit")`,
    `right("put")` or both, and its bearer can attenuate it with further checks. The daemon
    authorises it with the policy `allow if operation($o), right($o)` and these facts:

    - `operation(...)`: The right that the request uses. `Status` and `Result` count as "put" for a
      token with both rights.
    - `starts_work(...)`: Whether the request starts work.
    - `priority(...)`: The priority of the job.
    - `client(...)`: The client's peer id.
    - `kind(...)`: The kind of one of the job's stages. The token is evaluated once for each kind,
      and must allow them all.
    - `shards(...)`: The slots of this job, and of the other unfinished work of the same capability.
    - `time(...)`: The current mission time.

    A token whose evaluation takes more than 200 ms of CPU time is refused.
    """

    token: Annotated[str, Meta(max_length=CAPABILITY_CHARS_MAX)]
    """A Biscuit token, version 3 or later, in URL-safe base64."""


class Submit(msgspec.Struct, frozen=True, array_like=True, tag="submit"):
    """A client's request to run a job, which is answered with `State`.

    The request is idempotent: repeating it with the same id and specification does not create a
    second job.
    """

    job: Annotated[str, Meta(max_length=40)]
    """The job's id, or "" to let the daemon choose one.

    It may contain letters, digits and `. _ -`, and must start with a letter or digit.
    """
    spec: JobSpec
    """The job's specification."""


class Status(msgspec.Struct, frozen=True, array_like=True, tag="status"):
    """A client's request for the current status of a job, which is answered with `State`."""

    job: Job_


class Result(msgspec.Struct, frozen=True, array_like=True, tag="result"):
    """A client's request to list the results of a completed job, starting at shard `first`."""

    job: Job_
    first: ShardIndex = 0
    """The first shard to list. It is 0 if the field is omitted."""


class Get(msgspec.Struct, frozen=True, array_like=True, tag="get"):
    """A client's request to download `length` bytes of a blob, starting at `offset`.

    The response is shorter if the blob ends before the requested range does.
    """

    cid: Cid_
    """CID of the blob."""
    offset: Offset
    """Position of the first requested byte."""
    length: Annotated[int, Meta(gt=0, le=BLOB_BYTES_MAX)]
    """Number of bytes requested. The range may extend beyond the end of the blob."""


class State(msgspec.Struct, frozen=True, array_like=True, tag="state"):
    """The status of a job as reported to a client by the daemon that accepted the job."""

    job: Job_
    name: Name
    """The job's name."""
    status: Code
    """One of "running", "completed", "failed", "cancelled" and "unknown"."""
    code: Code
    """The error code if the job has failed, otherwise ""."""
    message: Text
    """A human-readable explanation."""
    shards: ShardCount
    """Total number of shards."""
    delivered: ShardCount
    """Number of shards whose results have reached the sink."""
    sink: Node_
    """The node that stores the job's results, from which the client must request them."""


class Output(msgspec.Struct, frozen=True, array_like=True):
    """The result of one shard, given as the CID and the size in bytes of its output blob."""

    shard: ShardIndex
    cid: Cid_
    """CID of the output, which the client can download from the same daemon."""
    size: Offset
    """Size of the output in bytes."""


class Outputs(msgspec.Struct, frozen=True, array_like=True, tag="outputs"):
    """One page of a job's results in shard order, sent to a client in response to `Result`.

    To get the next page, the client sends another `Result` that starts after the last shard listed.
    """

    job: Job_
    shards: ShardCount
    """Total number of shards in the job, including those that are not on this page."""
    outputs: Annotated[tuple[Output, ...], Meta(max_length=OUTPUTS_MAX)]
    """The results on this page, in shard order."""


class Kept(msgspec.Struct, frozen=True, array_like=True, tag="kept"):
    """Confirmation that an uploaded blob is complete, matches its CID and is on the
    daemon's disk.

    The daemon keeps the blob for 10 minutes while it waits for a job to use it, and then for as
    long as a job needs it. After that, the blob may be evicted when space is needed.
    """

    cid: Cid_
    """CID of the blob."""
    size: Offset
    """Size of the blob in bytes."""


class Failure(msgspec.Struct, frozen=True, array_like=True, tag="failure"):
    """The error response to a client's request, with a stable code and a human-readable message."""

    code: Code
    """The reason, as an error code."""
    message: Text
    """A human-readable explanation of what is wrong, where, and what to do."""


JobRequest: TypeAlias = Submit | Status | Result
"""Any request that a client may send on the job stream."""

JobStreamMessage: TypeAlias = Permit | Submit | Status | Result | State | Outputs | Failure
"""Any message that may appear on a client's job stream, in either direction."""

BlobStreamMessage: TypeAlias = Permit | Get | Chunk | Kept | Failure
"""Any message that may appear on a client's blob stream, in either direction."""
