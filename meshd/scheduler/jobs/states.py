"""The persistent records of jobs, shards and results, and the state machine of a shard.

`JobRow`, `ShardRow` and `ResultRow` are stored on disk. `JobView` is the read-only snapshot that a
node returns to status queries.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import Annotated, TypeAlias

import msgspec

from meshd.core.rows import RowKind, RowPolicy, packed
from meshd.scheduler.placement.forecast import Booking
from protocols.appended import LastFieldOptional, shortened
from protocols.bounds import (
    EPOCH_LIMIT,
    NANOSECONDS_MAX,
    WARNINGS_MAX,
    Cid_,
    Code,
    Job_,
    Name,
    Nanoseconds,
    Node_,
    ShardIndex,
    Text,
)
from protocols.guard import InputsDigest, Members
from protocols.job import OutFiles, ResultStored, Traffic, TurnFault, TurnOutput
from protocols.jobspec import JobSpec, Kind, ShardSpec
from protocols.receipt import SignedReceipt, read_receipt
from protocols.removal import Requester
from protocols.reservations import (
    Reservations,
    reservations_of,
    with_reservations,
    without_reservations,
)
from protocols.sketch import Sketch
from protocols.types import SECOND, Cid, Duration, Instant, JobId, NodeId

INQUIRY_ROW = RowKind("restored-job/", packed(tuple[Node_, ...]), RowPolicy.REWRITTEN)
"""The row that lists nodes to ask about a job. Its first attempt's id follows."""

RESTORED = "restored"
"""The code of a job whose status is "unknown" because its node was restored from a backup."""

FILES_UNPASSED = "files-unpassed"
"""The kind of a warning of 0.10.0: a shard has run without the files of earlier stages."""

NO_SECOND_HOLDER = "no-second-holder"
"""The code of a run whose outputs are to have a second copy, which no node keeps."""

OUTPUTS_UNCONFIRMED = "outputs-unconfirmed"
"""The kind of the warning that a job has completed without hearing from some of its makers."""

RunWarnings: TypeAlias = Annotated[dict[Code, Text], msgspec.Meta(max_length=WARNINGS_MAX)]
"""The first warning of each kind that has arisen while a job ran."""

TALLY_LIMIT = 1 << 62
"""Highest value of a counter in a shard's row."""

Tally: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=TALLY_LIMIT)]
"""A saturating counter, whose bound is checked on decoding.

A row from another node may already be at the bound. The methods of `ShardRow` therefore cap these
counters, so that a node never writes a row that it cannot read.
"""


ClockOffset: TypeAlias = Annotated[int, msgspec.Meta(ge=-TALLY_LIMIT, le=TALLY_LIMIT)]
"""The time by which mission time is ahead of a node's steady clock."""


class Phase(StrEnum):
    """The progress of a shard, as seen by its job's coordinator.

    A shard is WAITING for a node, OFFERED to one, HELD once that node has accepted it, FINISHED
    when the node has an output, and DELIVERED when the sink has stored the output or no other shard
    needs it any more.
    """

    WAITING = "waiting"
    OFFERED = "offered"
    HELD = "held"
    FINISHED = "finished"
    DELIVERED = "delivered"


MOVES: dict[Phase, tuple[Phase, ...]] = {
    # An intermediate shard counts as delivered once its consumers are, whatever its own phase.
    Phase.WAITING: (Phase.OFFERED, Phase.DELIVERED),
    Phase.OFFERED: (Phase.HELD, Phase.FINISHED, Phase.WAITING, Phase.DELIVERED),
    Phase.HELD: (Phase.FINISHED, Phase.WAITING, Phase.DELIVERED),
    Phase.FINISHED: (Phase.DELIVERED, Phase.WAITING),
    # This happens only when the sink is permanently lost, and the result with it.
    Phase.DELIVERED: (Phase.WAITING,),
}
"""The legal transitions of a shard: the phases that may follow each phase."""


IDLE = (Phase.WAITING, Phase.DELIVERED)
"""The phases in which no node has a lease on the shard."""

UNPLACED = (Phase.WAITING, Phase.OFFERED)
"""The phases in which no node has accepted the shard yet."""


class JobStatus(StrEnum):
    """Whether a job is still running and, if not, how it ended."""

    RUNNING = "running"
    COMPLETED = "completed"
    FAILED = "failed"
    CANCELLED = "cancelled"
    UNKNOWN = "unknown"
    """The outcome cannot be determined, because the quorum was lost or this node was restored."""


class Following(msgspec.Struct, frozen=True, array_like=True):
    """The part of a job's record that says how it follows another job (see `following`)."""

    attempt: Job_
    """The attempt at the predecessor that was the latest when this attempt was submitted."""
    ends_at: Nanoseconds
    """The `deadline` of that attempt, which tells it from another job with the same id."""
    nodes: Members
    """The nodes that had the predecessor's record at that time."""
    wait_ns: Nanoseconds
    """The longest time that the job waits, which follows from the predecessor's deadline."""
    template: tuple[ShardSpec, ...]
    """The shards as they were submitted."""
    template_names: tuple[str, ...]
    """The names of the template's own inputs."""
    files: tuple[str, ...] = ()
    """The published name of the output that each shard takes. It is empty until the first start."""
    early_ns: Nanoseconds | None = None
    """The part of `wait_ns` that was left when the attempt started, or None while it waits."""


class JobRow(LastFieldOptional, frozen=True):
    """The persistent record of a job, which survives a restart of its coordinator."""

    optional_items = 13

    spec: JobSpec
    submitted_at: Nanoseconds
    status: JobStatus = JobStatus.RUNNING
    code: str = ""
    ended_at: Nanoseconds = 0
    copies: tuple[ShardIndex, ...] = ()
    """The shard that each verification copy runs. The copies' rows follow those of the shards."""
    home: Node_ | None = None
    """The node to which the job was submitted. It does not change when another node takes over."""
    sinks: tuple[Node_, ...] = ()
    """The replacement sinks, in order, one for each sink that was lost. The last is current."""
    input_names: tuple[str, ...] | None = None
    """The name of each shard's input file for display, or None if the client gave none.

    The names are not part of `spec`, because a node rejects a job with an unknown field.
    """
    retry_of: Job_ | None = None
    """The id of the job's first attempt if this is a later one (see `attempts`), or None."""
    long_id: Job_ | None = None
    """The id that the user gave if the job's identity shortens it (see `identity`), or None."""
    user: Name | None = None
    """The user whose share of the mesh the job counts against, or None for the home's owner."""
    reserved: Reservations | None = None
    """The reservations of `spec` while the row is encoded (see `encode_job_row`); else None."""
    ahead_ns: ClockOffset | None = None
    """The offset of the coordinator's steady clock at which `deadline` is right, or None for 0."""
    owner: Node_ | None = None
    """The operator to which the job belongs (see `ownership`), or None if none was recorded."""
    cancelled_by: Requester | None = None
    """The party that has cancelled the job, or None if no user is known to have done so."""
    warnings: tuple[str, ...] | None = None
    """The client's warnings about the job's inputs, or None if there were none."""
    following: Following | None = None
    """The state of the wait for the job in `spec.outputs_of`, or None if there is no such job."""
    reuse: Job_ | None = None
    """The `reuse` of `spec` while the row is encoded (see `encode_job_row`); else None."""
    run_warnings: RunWarnings | None = None
    """The coordinator's reasons to doubt the job's results, or None if it has none."""
    late_cause: Code | None = None
    """The `LateCause` for which the job has missed its deadline, or None if none is known."""

    @property
    def reuses(self) -> bool:
        """Whether the job takes outputs from an earlier job, or from its own earlier attempts."""
        return bool(self.spec.reuse or (self.retry_of and self.spec.keep_going))

    @property
    def is_restored(self) -> bool:
        """Whether the job's state is unknown because its node was restored from a backup."""
        return self.status is JobStatus.UNKNOWN and self.code == RESTORED

    @property
    def deadline(self) -> Instant:
        """The date by which the job must end, as its home's clock had it at the submission."""
        wait_ns = self.following.wait_ns if self.following else 0
        return self.submitted_at + wait_ns + round(self.spec.deadline_s * SECOND)

    @property
    def due_at(self) -> Instant:
        """The date at which the job fails. It precedes `deadline` once a following job starts."""
        return self.deadline - ((self.following.early_ns or 0) if self.following else 0)

    @property
    def awaits_outputs(self) -> bool:
        """Whether the job follows another, and has not been given that job's outputs."""
        return self.following is not None and self.following.early_ns is None

    def current_sink(self, default: NodeId) -> NodeId:
        """Return the node that collects the results, or `default` if the row names none."""
        return self.sinks[-1] if self.sinks else self.spec.sink or self.home or default


class CachedRun(msgspec.Struct, frozen=True, array_like=True):
    """The fact that a shard with a certain key (see `shard_keys`) has had a certain output."""

    key: Annotated[bytes, msgspec.Meta(max_length=64)]
    output: Cid_
    out_files: OutFiles | None
    node: Node_
    """The node that has the output, unless it has evicted it."""
    votes: Tally
    """Number of different nodes that have agreed on the output."""
    folder: Annotated[str, msgspec.Meta(max_length=255)]
    """The name under which the files that `output` lists were published, or "" for no listing."""


class FailedRun(msgspec.Struct, frozen=True, array_like=True):
    """The node on which a run of a shard has failed, and the time for which it had run."""

    node: Node_
    wall_ns: Nanoseconds


class ShardRow(LastFieldOptional, frozen=True):
    """The persistent state of one shard or verification copy, including its lease.

    Every offer increments `epoch`, which acts as a fencing token: messages from earlier holders
    carry an older epoch and are rejected.
    """

    optional_items = 11

    phase: Phase = Phase.WAITING
    epoch: Tally = 0
    holder: Node_ | None = None
    output: Cid | None = None
    wall_ns: Nanoseconds = 0
    replaced: Tally = 0
    """Number of times that the shard had to be reassigned after a node had accepted it."""
    failures: Tally = 0
    """Number of runs of the shard that failed. `code` and `message` describe the latest."""
    code: str = ""
    message: str = ""
    receipt: SignedReceipt | None = None
    byte_hops: int = 0
    """Network cost of moving the result to the sink, in bytes multiplied by links crossed."""
    sketch: Sketch | None = None
    """Numeric summary of the output, for comparison within a tolerance; cleared on delivery."""
    saved: Cid | None = None
    """CID of the shard's newest checkpoint in this node's blob store, or None if it has none."""
    saved_ns: Duration = 0
    """Total run time that the shard had accumulated when its newest checkpoint was saved."""
    resumed_ns: Duration = 0
    """Run time of the checkpoint that the current holder resumed from; 0 for a fresh start."""
    out_files: OutFiles | None = None
    """The other files that a finished run left in `out/`, or None if they are unknown or unused."""
    saved_inputs: InputsDigest | None = None
    """The inputs from which `saved` was made, or None if they are unknown or cannot change."""
    urgent: bool | None = None
    """True if the latest run has marked its result as urgent, otherwise None."""
    traffic: Traffic | None = None
    """The transfers that brought the blobs of the shard's runs to their nodes, or None."""
    maker: Node_ | None = None
    """The node that has published the files of a delivered listing, or None if that is unknown."""
    run: CachedRun | None = None
    """The row's latest accepted or reused run. A job without stages or copies needs no record."""
    reused: bool | None = None
    """True if the shard takes the output of `run` and is not run itself, otherwise None."""
    failed_run: FailedRun | None = None
    """The run that has used up the shard's retries, or None if there is none or it is unknown."""
    named: bool | None = None
    """True if the latest run is known to have been offered with `MESHD_INPUT_NAME`, else None."""
    turn: TurnOutput | None = None
    """The answers and the standard error of a turn's latest reported run, or None."""
    turn_fault: TurnFault | None = None
    """How that run has failed, or None if it has succeeded or its holder has not said."""

    def to(self, phase: Phase, **changes: object) -> ShardRow:
        """Return a copy of the row in `phase`, with `changes` applied. The move must be legal."""
        assert phase in MOVES[self.phase], (self.phase, phase)
        return msgspec.structs.replace(self, phase=phase, **changes)

    def offered(self, holder: NodeId, **changes: object) -> ShardRow:
        """Return a copy of the row that is offered to `holder` under the next epoch."""
        changes = {"reused": None, "named": None, **changes}
        return self.to(
            Phase.OFFERED, epoch=min(self.epoch + 1, EPOCH_LIMIT), holder=holder, **changes
        )

    def failed(self, code: str, message: str) -> ShardRow:
        """Return a copy of the row that counts one more failed run, and gives its cause."""
        failures = min(self.failures + 1, TALLY_LIMIT)
        return msgspec.structs.replace(self, failures=failures, code=code, message=message)

    def unassigned(self, replaced: int) -> ShardRow:
        """Return a copy of the row that waits for a node again, without a holder or an output."""
        made = {"output": None, "receipt": None, "byte_hops": 0, "sketch": None, "out_files": None}
        replaced = min(replaced, TALLY_LIMIT)
        return self.to(
            Phase.WAITING, holder=None, maker=None, reused=None, replaced=replaced, **made
        )

    def delivered(self, stored: ResultStored) -> ShardRow:
        """Return a copy of the row that is marked as delivered, with the output the sink stored.

        If the sink already had a different listing, the run that made that one is delivered.
        """
        made: dict[str, object] = {"output": stored.output, "byte_hops": stored.byte_hops}
        if stored.maker is not None:
            maker = self.holder if stored.output == self.output else stored.maker
            made |= {"holder": maker, "maker": maker}
        return self.to(
            Phase.DELIVERED, **made, sketch=None, saved=None, saved_ns=0, saved_inputs=None
        )


class ResultRow(LastFieldOptional, frozen=True):
    """The persistent record of one result that this node has stored as a job's sink."""

    optional_items = 7

    output: Cid
    name: str
    """The name of the job that produced the result."""
    shards: int
    """Total number of results that the job produces."""
    scheduler: NodeId
    """The node to which the job was submitted."""
    byte_hops: int = 0
    """Network cost of fetching the result, in bytes multiplied by links crossed."""
    kind: Kind | None = None
    out_files: OutFiles | None = None
    """The other files that the program left in `out/`, or None if no node reported on them."""
    stored_at: Nanoseconds | None = None
    """The steady time at which the result arrived, or None if an earlier release has stored it.

    Results without a time are the oldest of a full sink, and are evicted first.
    """
    urgent: bool | None = None
    """True if the program has marked the result as urgent, otherwise None."""
    is_foreign: bool | None = None
    """True if the job belongs to another operator than this node's, otherwise None."""
    user: Name | None = None
    """The job's user, or None if that is the owner of its home or was not announced."""
    maker: NodeId | None = None
    """The node that has published the files which `output` lists, or None for another result."""

    @property
    def cids(self) -> tuple[Cid, ...]:
        """The blobs that the sink keeps for this result."""
        return (self.output, *(self.out_files or ()))


RESULT_ROW = RowKind(
    "result/",
    packed(ResultRow),
    RowPolicy.REWRITTEN,
    lambda rest: int(rest[rest.rindex("/") + 1 :]),
)
"""A `ResultRow`. The job id and the shard number follow it."""


@dataclass(frozen=True, slots=True)
class ShardView:
    """One row of a job in a status snapshot: a shard, or a verification copy of a shard."""

    index: int
    row: ShardRow
    shard: int
    """The shard that this row runs. It equals `index` unless the row is a verification copy."""


class WaitReason(StrEnum):
    """The reason why shards of a job have no node yet."""

    TURN = "turn"
    """The nodes that could run them are full, and they wait in the coordinator's queue."""
    NODE = "node"
    """No node that is within reach may run them, whatever its load."""


@dataclass(frozen=True, slots=True)
class JobWait:
    """The place of a job in its coordinator's queue."""

    reason: WaitReason
    jobs_ahead: int = 0
    shards_ahead: int = 0
    """Number of waiting shards of this coordinator that get a node before the job's next one."""
    starts_at: Instant | None = None
    """Time at which the job's next shard is expected to start, or None if that is unknown."""


@dataclass(frozen=True, slots=True)
class JobView:
    """An immutable snapshot of a job, as far as this node knows it."""

    job: JobId
    row: JobRow
    sink: NodeId
    rows: tuple[ShardRow, ...]
    """The rows of the job's shards, followed by those of their verification copies."""
    unplaceable: bool = False
    """Whether the latest placement attempt found no node for at least one shard."""
    bookings: tuple[Booking | None, ...] = ()
    """The predicted times of each row. Only the coordinator of a running job knows them."""
    sink_failover_at: Instant | None = None
    """Time at which a missing sink will be replaced, or None. Only the coordinator knows it."""

    @property
    def shards(self) -> tuple[ShardView, ...]:
        """Every row paired with the shard that it runs; built on demand, as there may be
        thousands.
        """
        runs = (*range(self.size), *self.row.copies)
        return tuple(ShardView(i, row, runs[i]) for i, row in enumerate(self.rows))

    @property
    def size(self) -> int:
        """Number of shards in the job specification, not counting verification copies."""
        return len(self.row.spec.shards)

    def count(self, phase: Phase) -> int:
        """Return the number of shards in `phase`, not counting verification copies."""
        return sum(row.phase is phase for row in self.rows[: self.size])

    def has_failed(self, number: int) -> bool:
        """Return whether a row has failed as often as its job allows."""
        row = self.rows[number]
        is_spent = row.failures > 0 and row.failures >= self.row.spec.failures_max
        return is_spent and row.phase is not Phase.DELIVERED

    def is_backup(self, number: int) -> bool:
        """Return whether a row is a backup copy of a slow shard, rather than a verification."""
        return number >= self.size and self.row.spec.verify == "none"

    @property
    def results(self) -> int:
        """Number of final results that the job produces."""
        return len(self.result_shards)

    @property
    def result_shards(self) -> list[int]:
        """The shards whose output is a final result, that is, not an input of another shard."""
        taken = {taken for shard in self.row.spec.shards for taken in shard.takes}
        return [shard for shard in range(self.size) if shard not in taken]

    @property
    def replaced(self) -> int:
        """Total number of times that an accepted shard of this job had to be reassigned."""
        return sum(row.replaced for row in self.rows)


job_rows: msgspec.msgpack.Decoder[JobRow] = msgspec.msgpack.Decoder(JobRow)
shard_rows: msgspec.msgpack.Decoder[ShardRow] = msgspec.msgpack.Decoder(ShardRow)
job_specs: msgspec.msgpack.Decoder[JobSpec] = msgspec.msgpack.Decoder(JobSpec)


def encode_job_row(row: JobRow) -> bytes:
    """Encode a job row in its stored form, which has reservations and `reuse` beside the job."""
    reserved = reservations_of(row.spec)
    plain = msgspec.structs.replace(row, spec=without_reservations(row.spec), reserved=reserved)
    if row.spec.reuse:
        spec = msgspec.structs.replace(plain.spec, reuse=msgspec.UNSET)
        plain = msgspec.structs.replace(plain, spec=spec, reuse=row.spec.reuse)
    return msgspec.msgpack.encode(shortened(plain))


def decode_job_row(data: bytes) -> JobRow:
    """Decode what `encode_job_row` has encoded. A job of release 0.4.0 reserves nothing."""
    row = job_rows.decode(data)
    spec = with_reservations(row.spec, row.reserved)
    if row.reuse:
        spec = msgspec.structs.replace(spec, reuse=row.reuse)
    return msgspec.structs.replace(row, spec=spec, reserved=None, reuse=None)


def read_job_row(data: bytes) -> JobRow:
    """Decode a job row, and check that it refers only to shards and stages that exist.

    Raises:
        Exception: One of `protocols.errors.UNREADABLE` if the row is malformed or inconsistent.
    """
    row = decode_job_row(data)
    _check_shards(row.spec, row.spec.shards)
    if row.following or row.spec.outputs_of:
        _check_following(row)
    if any(shard >= len(row.spec.shards) for shard in row.copies):
        raise ValueError("it has a copy of a shard that the job lacks")
    return row


JOB_ROW = RowKind("job/", read_job_row, RowPolicy.REWRITTEN)
"""A `JobRow`. The job id follows the prefix."""


def _check_shards(spec: JobSpec, shards: tuple[ShardSpec, ...]) -> None:
    for index, shard in enumerate(shards):
        if shard.stage > len(spec.stages) or any(taken >= index for taken in shard.takes):
            raise ValueError(f"shard {index} names a stage or an earlier shard that the job lacks")


def _check_following(row: JobRow) -> None:
    source = row.spec.outputs_of
    following = row.following
    if not (source and following):
        raise ValueError("it has only one of a predecessor and the state of the wait for it")
    _check_shards(row.spec, following.template)
    if sum(shard.stage == source.stage for shard in following.template) != 1:
        raise ValueError("its template needs one shard that reads the predecessor's outputs")
    if len(following.files or following.template) != len(row.spec.shards):
        raise ValueError("its shards fit neither its template nor its inputs")
    if row.deadline > NANOSECONDS_MAX or (following.early_ns or 0) > row.deadline:
        raise ValueError("its deadline is out of range")


def read_shard_row(data: bytes) -> ShardRow:
    """Decode a shard row, and check that its receipt, if it has one, can be decoded too.

    Raises:
        Exception: One of `protocols.errors.UNREADABLE` if the row or its receipt is malformed.
    """
    row = shard_rows.decode(data)
    if row.receipt is not None:
        read_receipt(row.receipt)
    return row


SHARD_ROW = RowKind("shard/", read_shard_row, RowPolicy.REWRITTEN)
"""A `ShardRow`. The job id and the row number follow the prefix."""
