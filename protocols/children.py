"""The messages by which a job's coordinator in a lattice has child jobs run by other nodes.

The coordinator polls, and the child's host only answers. Every request can therefore be repeated.
"""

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
    """A coordinator's request that a node coordinate some of a job's shards as a job of its own.

    It goes to a node or a site address. The receiver, called the host, is the child's sink and only
    guardian. It answers with `ChildReport`, and fetches the job's blobs from the sender.
    """

    optional_items = 4

    child: ChildId
    """The child's id: up to 23 characters of its parent's id, "+" and 16 random hexadecimal digits.
    """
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
    """A coordinator's request for a `ChildReport`, which also renews the child's lease.

    It is sent at least every 2 s. The host pushes the small outputs that it is about to report to
    the sink, and answers with `ChildReport`. It deletes a child after 20 s without a poll.
    """

    child: ChildId
    """The child's id."""
    first: Count
    """Number of outcomes that the sender has already received."""
    room: Annotated[int, Meta(ge=0, le=OUTCOMES_MAX)]
    """Maximum number of further outcomes to report."""
    sink: Node_
    """The sink of the parent job, to which the small outputs among those are pushed."""
    log_first: Count
    """The number of the first chunk of log output that the sender lacks."""
    wants_receipts: bool | None = None
    """True if the outcomes are to come with their receipts.

    A report then has at most 64 outcomes.
    """


class EndChild(msgspec.Struct, frozen=True, array_like=True, tag="end-child"):
    """A coordinator's notice that a child job and its results are no longer needed."""

    child: ChildId
    """The child's id."""


class ShardOutcome(msgspec.Struct, frozen=True, array_like=True):
    """The result of one shard of a child job, or the reason why the shard was given up."""

    shard: ShardIndex
    """The number of the shard within the child."""
    output: Cid_ | None
    """The output, which the child's host stores, or None if the shard was given up."""
    out_files: OutFiles | None
    """The program's other files, as in `Finished`."""
    node: Node_ | None
    """The node that ran the shard, or None if that is unknown."""
    wall_ns: Nanoseconds
    """The shard's run time."""
    code: Code = ""
    """The error code of its last run if it was given up."""
    message: Text = ""
    """The error message of that run."""


class LogChunk(msgspec.Struct, frozen=True, array_like=True):
    """A piece of the standard error of one shard of a child job."""

    number: Count
    """The chunk's number within the child's log."""
    shard: ShardIndex
    """The shard's index in the child."""
    node: Node_
    """The node that ran the shard."""
    text: Annotated[str, Meta(max_length=STDERR_CHARACTERS_MAX)]
    """The text that the shard has written."""


class ChildReport(LastFieldOptional, frozen=True, array_like=True, tag="child-report"):
    """The answer of a child's host to `StartChild` and `PollChild`.

    The coordinator announces each output to the sink with `ResultReady`, under the parent's id and
    with the host as the holder. It gives up a child after 15 s without a report.
    """

    optional_items = 5

    child: ChildId
    """The child's id."""
    code: Code
    """The reason why no outcome follows those in this report, or "" if more may follow.

    It is "completed", or the error code with which the child was refused, failed or found no node.
    """
    first: Count = 0
    """Number of outcomes that precede those in this report. The order of outcomes never changes."""
    outcomes: Annotated[tuple[ShardOutcome, ...], Meta(max_length=OUTCOMES_MAX)] = ()
    """The next outcomes."""
    log: Annotated[tuple[LogChunk, ...], Meta(max_length=LOG_CHUNKS_MAX)] = ()
    """The next chunks of the shards' standard error."""
    unpassed: Text | None = None
    """Unused. It keeps the later fields in their places."""
    receipts: Annotated[tuple[SignedReceipt | None, ...], Meta(max_length=RECEIPTS_MAX)] | None = (
        None
    )
    """The receipt of each outcome, which names the child as its job.

    A report with a false one is dropped.
    """
    taken: Count | None = None
    """The number of leading shards that the host has taken, or None if it has taken all."""
    log_failures: Annotated[tuple[Count, ...], Meta(max_length=LOG_CHUNKS_MAX)] | None = None
    """The number of its shard's failed runs before each chunk of `log`, or None if all are 0."""
    log_tails: Annotated[tuple[Count, ...], Meta(max_length=LOG_CHUNKS_MAX)] | None = None
    """The numbers of the chunks of `log` that had `LogOutput.is_tail`, or None if none had."""


ChildMessage: TypeAlias = StartChild | PollChild | EndChild | ChildReport
"""Any message on packet port "lattice.child"."""
