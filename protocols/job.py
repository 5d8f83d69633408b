"""Messages about shards: offers, leases, results and their delivery (port "job").

The coordinator of a job offers a shard to a node, the holder, which renews its lease until the end.
The sink fetches the output.
"""

from __future__ import annotations

from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta

from protocols.appended import LastFieldOptional
from protocols.bounds import (
    BID_SLOTS_MAX,
    BLOB_BYTES_MAX,
    INPUTS_MAX,
    SHARDS_RENEWED_MAX,
    SPEED_MAX,
    SPEED_MIN,
    STDERR_CHARACTERS_MAX,
    Cid_,
    Code,
    Count,
    Epoch,
    Job_,
    Name,
    Nanoseconds,
    Node_,
    ShardIndex,
    Text,
    WorkNanoseconds,
)
from protocols.guard import Members
from protocols.jobspec import Command, Files, JobPriority, Kind, Limits, RunOptions
from protocols.receipt import SignedReceipt
from protocols.sketch import Sketch


class Probe(msgspec.Struct, frozen=True, array_like=True, tag="probe"):
    """Ask when a node could start such work, and reserve a slot until an offer, or for
    `hold_ns`.
    """

    ask: Nanoseconds
    """A unique id of this question."""
    kind: Kind
    priority: JobPriority
    work_ns: WorkNanoseconds
    """The work for which a slot is reserved: as much as is likely to be offered."""
    hold_ns: WorkNanoseconds


class Bid(msgspec.Struct, frozen=True, array_like=True, tag="bid"):
    """The answer: when slots are free for the work, earliest first, from the arrival of the
    probe.
    """

    ask: Nanoseconds
    code: Code
    """"ok", or why the node would decline."""
    free_ns: Annotated[tuple[Nanoseconds, ...], Meta(max_length=BID_SLOTS_MAX)]
    speed: Annotated[float, Meta(ge=SPEED_MIN, le=SPEED_MAX)]
    behind_ns: Nanoseconds = 0
    """How long the links between the two nodes are busy with other transfers."""


class Steal(msgspec.Struct, frozen=True, array_like=True, tag="steal"):
    """An idle node asks a busy one for a waiting shard."""

    kinds: Annotated[tuple[Name, ...], Meta(max_length=8)]
    speed: Annotated[float, Meta(ge=SPEED_MIN, le=SPEED_MAX)]


class Yield(msgspec.Struct, frozen=True, array_like=True, tag="yield"):
    """A holder suggests an idle node for a shard, and keeps it until it is released."""

    job: Job_
    shard: ShardIndex
    epoch: Epoch
    node: Node_


class Input(msgspec.Struct, frozen=True, array_like=True):
    """An input blob, and the node that has it."""

    cid: Cid_
    node: Node_


class Offer(LastFieldOptional, frozen=True, tag="offer"):
    """Offer a shard under a lease, which ends `lease_ns` after the last renewal has arrived."""

    job: Job_
    shard: ShardIndex
    epoch: Epoch
    kind: Kind
    model: Cid_ | None
    inputs: Annotated[tuple[Input, ...], Meta(max_length=INPUTS_MAX + 1)]
    files: Files
    command: Command
    limits: Limits
    estimate_ns: WorkNanoseconds
    lease_ns: WorkNanoseconds
    ends_at: Nanoseconds
    """The deadline of the job."""
    priority: JobPriority
    sketch: bool = False
    """Whether `Finished` must have a sketch of the output."""
    state: Cid_ | None = None
    """The state saved by an earlier holder, from which to resume; the sender has it."""
    guardians: Members = ()
    """The nodes that replicate the job: if the sender is silent, renewals go to them."""
    waits_ns: WorkNanoseconds | None = None
    """For a pipeline: reserve a slot from then on, fetch the inputs that exist, and start at
    `InputsReady`."""
    expected_ns: WorkNanoseconds | None = None
    """Measured on earlier shards, at speed 1; None: only `estimate_ns` is known."""
    ran_ns: Nanoseconds = 0
    """How long the shard had run when it saved `state`."""
    sink: Node_ | None = None
    """The node to which a small output is sent before `Finished`; None: not needed yet."""
    options: RunOptions | None = None
    """Only to nodes with the features of the job."""


class InputsReady(msgspec.Struct, frozen=True, array_like=True, tag="feed"):
    """A waiting shard of a pipeline can start, or has another expected start."""

    job: Job_
    shard: ShardIndex
    epoch: Epoch
    inputs: Annotated[tuple[Input, ...], Meta(max_length=INPUTS_MAX)]
    """The outputs of other shards that it reads."""
    waits_ns: WorkNanoseconds | None = None
    """It cannot start yet: reserve the slot from then on instead."""


class Accept(msgspec.Struct, frozen=True, array_like=True, tag="accept"):
    job: Job_
    shard: ShardIndex
    epoch: Epoch


class Decline(msgspec.Struct, frozen=True, array_like=True, tag="decline"):
    job: Job_
    shard: ShardIndex
    epoch: Epoch
    code: Code
    until: Nanoseconds = 0
    """When the node could accept it; 0: unknown."""


class Leased(msgspec.Struct, frozen=True, array_like=True):
    job: Job_
    shard: ShardIndex
    epoch: Epoch
    unfed: bool = False
    """It waits for `InputsReady`."""


class Renew(msgspec.Struct, frozen=True, array_like=True, tag="renew"):
    """Renew the leases of these shards."""

    leases: Annotated[tuple[Leased, ...], Meta(max_length=SHARDS_RENEWED_MAX)]


class NotLeader(msgspec.Struct, frozen=True, array_like=True, tag="heirs"):
    """The sender does not lead this job; one of these nodes does: renew the lease there."""

    job: Job_
    guardians: Members


class Adopt(msgspec.Struct, frozen=True, array_like=True, tag="adopt"):
    """A new leader takes over a lease: it replaces the epoch `held` by its own."""

    job: Job_
    shard: ShardIndex
    epoch: Epoch
    held: Epoch
    guardians: Members


class Finished(msgspec.Struct, frozen=True, array_like=True, tag="finished"):
    """The shard has ended: "ok" with its output, or why it failed."""

    job: Job_
    shard: ShardIndex
    epoch: Epoch
    code: Code
    message: Text
    output: Cid_ | None
    output_bytes: Annotated[int, Meta(ge=0, le=BLOB_BYTES_MAX)]
    wall_ns: Nanoseconds
    receipt: SignedReceipt | None = None
    """The cost of the run; a result without it does not count."""
    sketch: Sketch | None = None
    """If the offer has asked for it."""


class LogOutput(LastFieldOptional, frozen=True, tag="said"):
    """What the shard has written to standard error since the last such message."""

    job: Job_
    shard: ShardIndex
    epoch: Epoch
    text: Annotated[str, Meta(max_length=STDERR_CHARACTERS_MAX)]
    stdout_offset: Count | None = None
    """The text is standard output instead, from this byte on, as Latin-1."""


class CheckpointSaved(msgspec.Struct, frozen=True, array_like=True, tag="saved"):
    """The shard has saved its state, a blob at the sender: fetch it, in case the sender is lost."""

    job: Job_
    shard: ShardIndex
    epoch: Epoch
    state: Cid_
    ran_ns: Nanoseconds
    """How long it had run by then, with all its holders."""


class Release(msgspec.Struct, frozen=True, array_like=True, tag="release"):
    """End a lease and stop the shard: it is delivered, cancelled or given to another node."""

    job: Job_
    shard: ShardIndex
    epoch: Epoch
    code: Code


class ResultReady(LastFieldOptional, frozen=True, tag="ready"):
    """To the sink: a result can be fetched from its holder."""

    job: Job_
    shard: ShardIndex
    epoch: Epoch
    result: ShardIndex
    """The shard whose output it is: `shard`, unless that is a copy for verification."""
    name: Name
    shards: Count
    output: Cid_
    holder: Node_
    home: Node_ | None = None
    """The node that first accepted the job, if it is not the sender: it may report the same
    result.
    """
    kind: Kind | None = None
    """What has made it; None from release 0.1.0."""


class ResultStored(msgspec.Struct, frozen=True, array_like=True, tag="stored"):
    """From the sink: the result is verified by hash and on disk."""

    job: Job_
    shard: ShardIndex
    epoch: Epoch
    output: Cid_
    byte_hops: Count = 0
    """Its bytes, each times the links on its path."""


class ResultUnavailable(msgspec.Struct, frozen=True, array_like=True, tag="unfetched"):
    """From the sink: the result could not be fetched."""

    job: Job_
    shard: ShardIndex
    epoch: Epoch
    code: Code


HolderMessage: TypeAlias = Accept | Finished | Leased
"""Messages that show that a node holds a shard."""

ShardMessage: TypeAlias = (
    Accept | Decline | LogOutput | CheckpointSaved | Finished | ResultStored | ResultUnavailable
)
"""Messages of a holder or a sink about one shard."""

JobMessage: TypeAlias = (
    Probe
    | Bid
    | Steal
    | Yield
    | Offer
    | InputsReady
    | Accept
    | Decline
    | Renew
    | NotLeader
    | Adopt
    | LogOutput
    | CheckpointSaved
    | Finished
    | Release
    | ResultReady
    | ResultStored
    | ResultUnavailable
)
