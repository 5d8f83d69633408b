"""The messages by which a job's coordinator in a lattice has child jobs run by other nodes.

The coordinator polls, and the child's host only answers. Every request can therefore be repeated.
"""

from __future__ import annotations

from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta

from protocols.appended import LastFieldOptional
from protocols.bounds import (
    PAYLOAD_BYTES_MAX,
    SHARDS_MAX,
    STDERR_CHARACTERS_MAX,
    Cid_,
    Code,
    Count,
    Job_,
    Name,
    Nanoseconds,
    Node_,
    ShardIndex,
    Text,
)
from protocols.job import OutFiles
from protocols.receipt import SignedReceipt
from protocols.reservations import Reservations

CHILD_PORT = "lattice.child"
"""The packet port that carries the messages of this module."""

CHILD_MARK = "+"
"""The character that marks the id of a child job. No id that a user chooses contains it."""

CHILD_BYTES_MAX = PAYLOAD_BYTES_MAX - 1_024
"""Maximum size of a child job's specification, so that it fits in one packet."""

OUTCOMES_MAX = 256
"""Maximum number of shard outcomes in one `ChildReport`."""

RECEIPTS_MAX = 64
"""Maximum number of outcomes in a `ChildReport` that has receipts, so that it fits in a packet."""

LOG_CHUNKS_MAX = 64
"""Maximum number of chunks of log output in one `ChildReport`."""

ChildId: TypeAlias = Annotated[Job_, Meta(pattern=r"\A[^/+]*\+[0-9a-f]{16}\Z")]
"""The id of a child job: the start of its parent's id, `CHILD_MARK` and a random number."""


class StartChild(LastFieldOptional, frozen=True, tag="start-child"):
    """A coordinator's request that a node coordinate some of a job's shards as a job of its own."""

    optional_items = 4

    child: ChildId
    spec: Annotated[bytes, Meta(max_length=CHILD_BYTES_MAX)]
    """The child's `JobSpec`, encoded as msgpack. The sender has all of its blobs."""
    user: Name | None = None
    """The user whose share of the mesh the job counts against, or None for a node's owner."""
    reserved: Reservations | None = None
    """The memory that a shard of each stage reserves, or None if none reserves any."""
    input_names: Annotated[tuple[Text, ...], Meta(max_length=SHARDS_MAX)] | None = None
    """The label of each shard's input, as in the parent's row, or None if it has no labels."""
    at_once: bool | None = None
    """True if the host is to take only as many shards as its neighbourhood can start at once."""


class PollChild(LastFieldOptional, frozen=True, array_like=True, tag="poll-child"):
    """A coordinator's request for a `ChildReport`, which also renews the child's lease."""

    child: ChildId
    first: Count
    """Number of outcomes that the sender has already received."""
    room: Annotated[int, Meta(ge=0, le=OUTCOMES_MAX)]
    """Maximum number of further outcomes to report."""
    sink: Node_
    """The sink of the parent job, to which the small outputs among those are pushed."""
    log_first: Count
    """The number of the first chunk of log output that the sender lacks."""
    wants_receipts: bool | None = None
    """True if the outcomes are to come with their receipts."""


class EndChild(msgspec.Struct, frozen=True, array_like=True, tag="end-child"):
    """A coordinator's notice that a child job and its results are no longer needed."""

    child: ChildId


class ShardOutcome(msgspec.Struct, frozen=True, array_like=True):
    """The result of one shard of a child job, or the reason why the shard was given up."""

    shard: ShardIndex
    """The number of the shard within the child."""
    output: Cid_ | None
    """The output, which the child's host stores, or None if the shard was given up."""
    out_files: OutFiles | None
    node: Node_ | None
    """The node that ran the shard, or None if that is unknown."""
    wall_ns: Nanoseconds
    code: Code = ""
    message: Text = ""


class LogChunk(msgspec.Struct, frozen=True, array_like=True):
    """A piece of the standard error of one shard of a child job."""

    number: Count
    shard: ShardIndex
    node: Node_
    text: Annotated[str, Meta(max_length=STDERR_CHARACTERS_MAX)]


class ChildReport(LastFieldOptional, frozen=True, array_like=True, tag="child-report"):
    """The answer of a child's host to `StartChild` and `PollChild`."""

    optional_items = 4

    child: ChildId
    code: Code
    """The reason why no outcome follows those in this report, or "" if more may follow."""
    first: Count = 0
    """Number of outcomes that precede those in this report."""
    outcomes: Annotated[tuple[ShardOutcome, ...], Meta(max_length=OUTCOMES_MAX)] = ()
    log: Annotated[tuple[LogChunk, ...], Meta(max_length=LOG_CHUNKS_MAX)] = ()
    unpassed: Text | None = None
    """The child's warning that a shard has run without the files of earlier stages, if any."""
    receipts: Annotated[tuple[SignedReceipt | None, ...], Meta(max_length=RECEIPTS_MAX)] | None = (
        None
    )
    """The receipt of each outcome, if they are wanted. A receipt names the child as its job."""
    taken: Count | None = None
    """The number of leading shards that the host has taken, or None if it has taken all."""
    log_failures: Annotated[tuple[Count, ...], Meta(max_length=LOG_CHUNKS_MAX)] | None = None
    """The number of its shard's failed runs before each chunk of `log`, or None if all are 0."""


ChildMessage: TypeAlias = StartChild | PollChild | EndChild | ChildReport
"""Any message on packet port "lattice.child"."""
