"""Messages that place shards on nodes, maintain their leases and deliver results (port "job").

A job's coordinator probes candidate nodes and offers each shard to one of them. The node that
accepts, called the holder, runs the shard and renews its lease until the coordinator releases it.
The job's sink fetches the output directly from the holder. A lease is identified by (job, shard,
epoch), where the epoch is a fencing token.
"""

from collections.abc import Iterable
from hashlib import blake2b
from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta

from protocols.appended import LastFieldOptional
from protocols.bounds import (
    BID_SLOTS_MAX,
    BLOB_BYTES_MAX,
    HOLDERS_MAX,
    INPUTS_MAX,
    SHARDS_RENEWED_MAX,
    SLOTS_MAX,
    SOURCED_BLOBS_MAX,
    SPEED_MAX,
    SPEED_MIN,
    SPLIT_SHARDS_MAX,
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
from protocols.delays import Overdue, Overloaded
from protocols.files import FileName
from protocols.gpus import GpuCount
from protocols.guard import InputsDigest, Members
from protocols.jobspec import Command, Files, JobPriority, Kind, Limits, RunOptions
from protocols.receipt import BATCH_SHARDS_MAX, SignedReceipt
from protocols.removal import CancelRequest, JobsRemoved, RemoveJobs
from protocols.runs import AskRuns, RunsReport
from protocols.sketch import Sketch

OutFiles: TypeAlias = Annotated[tuple[Cid_, ...], Meta(max_length=1)]
"""The CID of the tar archive of a program's other files in `out/`, or () if it left none."""

Cores: TypeAlias = Annotated[int, Meta(ge=1, le=SLOTS_MAX)]
"""The number of slots that one shard occupies."""

URGENT_PRIORITY = 10
"""The priority with which a sink fetches an urgent result, which is above that of any job."""

DISPLACED = "displaced"
"""The code with which a full node hands back a queued shard to make room for a more urgent one."""

PREEMPTED = "preempted"
"""The code with which a node hands back a running shard that has a checkpoint or is late."""

STILL_FETCHING = "still-fetching"
"""The code with which a sink answers a repeated announcement of a result that is on its way."""

SUPERSEDED = "attempt-superseded"
"""The code with which a sink refuses a shard's listing, because it has that of a later attempt."""

RESULTS_LOST = "results-lost"
"""The code with which a sink reports that it lacks results that it had confirmed."""

ANSWERS_VARIABLE = "MESHD_ANSWERS"
"""The environment variable with the path at which a turn of a service may write its answers."""

ANSWERS_BYTES_MAX = 16_384
"""Maximum size of the file with the answers of one turn of a service."""

ANSWERS_OVERFLOW = f"has more than {ANSWERS_BYTES_MAX:,} bytes"
"""The words with which "bad-answers" describes `TurnFault.is_overflow`."""

TURN_STDERR_MAX = 2_048
"""Maximum number of characters that are reported from the end of a turn's standard error."""


class Probe(LastFieldOptional, frozen=True, tag="probe"):
    """A coordinator's query of when a node could start some work, which is answered with `Bid`.

    The node reserves a slot until an offer arrives or `hold_ns` has passed.
    """

    optional_items = 6

    ask: Nanoseconds
    """An id that is unique among the sender's probes, which the `Bid` echoes."""
    kind: Kind
    """The kind of work."""
    priority: JobPriority
    """The job's priority. Higher priorities run first."""
    work_ns: WorkNanoseconds
    """Run time to reserve, which is the amount of work that the node is likely to be offered."""
    hold_ns: WorkNanoseconds
    """Time after which the node drops the reservation if no offer has arrived."""
    slots: Cores | None = None
    """Number of slots that each shard occupies, or None for one."""
    memory_mb: Count | None = None
    """The memory that each shard reserves, in mebibytes, or None if it reserves none."""
    user: Name | None = None
    """The user whose work it is, or None for the owner of the coordinator's node."""
    gpus: GpuCount | None = None
    """Number of GPUs that each shard needs, or None if it needs none."""
    gpu_memory_mb: Count | None = None
    """The part of one GPU that each shard needs, in mebibytes, or None for whole GPUs."""
    is_gpu_optional: bool | None = None
    """True if the shards run on the CPU where no GPU can be had. Omitted otherwise."""


class Bid(msgspec.Struct, frozen=True, array_like=True, tag="bid"):
    """A node's reply to a `Probe`, which says when it could start the work. It is not binding."""

    ask: Nanoseconds
    """The id of the probe that this bid answers."""
    code: Code
    """The code "ok", or the error code with which the node would decline the work."""
    free_ns: Annotated[tuple[Nanoseconds, ...], Meta(max_length=BID_SLOTS_MAX)]
    """Time until each of the node's slots is free, from the probe's arrival, earliest first.

    If the probe names a size, there is one time for each such shard that can run at once.
    """
    speed: Annotated[float, Meta(ge=SPEED_MIN, le=SPEED_MAX)]
    """The node's relative compute speed. At 1.0 a shard takes its estimated run time."""
    behind_ns: Nanoseconds = 0
    """Time for which the links that the probe crossed are busy with other transfers.

    It is the `behind_ns` in the `haul` of the probe's packet, or 0 if that had none.
    """


class Steal(LastFieldOptional, frozen=True, tag="steal"):
    """A work-stealing request, with which an idle node asks a busy one for a queued shard."""

    optional_items = 5

    kinds: Annotated[tuple[Name, ...], Meta(max_length=8)]
    """The kinds of work that the idle node can run, such as "onnx"."""
    speed: Annotated[float, Meta(ge=SPEED_MIN, le=SPEED_MAX)]
    """The idle node's relative compute speed, where 1.0 is nominal."""
    slots: Cores | None = None
    """Maximum number of slots that the shard may occupy, or None for one."""
    memory_mb: Count | None = None
    """Maximum memory that the shard may reserve, in mebibytes, or None if no limit is known."""
    work_ns: Nanoseconds | None = None
    """Maximum run time, multiplied by slots, that the node has power for, or None if ample."""
    gpus: GpuCount | None = None
    """Maximum number of whole GPUs that the shard may need, or None from a node without any."""
    gpu_memory_mb: Count | None = None
    """Maximum part of one GPU that the shard may need, in mebibytes, or None for no part."""


class Yield(msgspec.Struct, frozen=True, array_like=True, tag="yield"):
    """A holder's proposal that the coordinator move a queued shard to an idle node.

    The holder sends it after a `Steal` request, and keeps the shard until it receives a `Release`.
    """

    job: Job_
    shard: ShardIndex
    epoch: Epoch
    node: Node_
    """The idle node that asked for work."""


class Input(msgspec.Struct, frozen=True, array_like=True):
    """One input of a shard: the CID of a blob, and the node from which to fetch it."""

    cid: Cid_
    """CID of the input blob."""
    node: Node_
    """The blob's origin: the coordinator, the node that has published it or, for the output of
    another shard, that shard's holder.
    """


def inputs_digest(inputs: Iterable[Input], passed: Iterable[PassedFiles] | None = None) -> bytes:
    """Return the `InputsDigest` of a run's inputs. It does not depend on where they are stored."""
    cids = [given.cid for given in inputs]
    archives = [f"{each.shard}:{each.archive}" for each in passed or ()]
    return blake2b("".join(cids + archives).encode(), digest_size=16).digest()


class Source(msgspec.Struct, frozen=True, array_like=True):
    """Further nodes that have one of a shard's blobs, or are about to have it.

    The holder may fetch the blob from any of them.
    """

    cid: Cid_
    """CID of the blob."""
    nodes: Annotated[tuple[Node_, ...], Meta(max_length=HOLDERS_MAX)]
    """The other holders."""


Sources: TypeAlias = Annotated[tuple[Source, ...], Meta(max_length=SOURCED_BLOBS_MAX)]
"""The holders of a shard's largest blobs, besides the nodes from which they originate."""


class PassedFiles(msgspec.Struct, frozen=True, array_like=True):
    """The other files that an earlier shard left in `out/`, for a shard that takes its output.

    The shard finds them in a folder such as `upstream-out/shard-0003`, which is named after the
    earlier shard.
    """

    position: Annotated[int, Meta(ge=0, le=INPUTS_MAX)]
    """The index of that shard's output among the message's `inputs`, whose node has the files."""
    shard: ShardIndex
    """The earlier shard's index in the job."""
    archive: Cid_
    """The CID of the tar archive of the files."""


Passed: TypeAlias = Annotated[tuple[PassedFiles, ...], Meta(max_length=INPUTS_MAX)]
"""The files that earlier stages pass to one shard."""


class Traffic(msgspec.Struct, frozen=True, array_like=True):
    """The bytes of some transfers, by the kind of link that they crossed.

    Bytes count once for each link. The receipt's signature does not cover them.
    """

    up_bytes: Count = 0
    """Bytes from the ground to a satellite."""
    down_bytes: Count = 0
    """Bytes from a satellite to the ground."""
    laser_bytes: Count = 0
    """Bytes between satellites, counted once for each link."""


class Offer(LastFieldOptional, frozen=True, tag="offer"):
    """A coordinator's request that a node run a shard, answered with `Accept` or `Decline`.

    The node holds the shard under a lease, which expires if no renewal arrives for `lease_ns`.
    """

    optional_items = 7

    job: Job_
    shard: ShardIndex
    epoch: Epoch
    kind: Kind
    """The kind of work."""
    model: Cid_ | None
    """The CID of the ONNX model or WebAssembly module to run, or None if there is none."""
    inputs: Annotated[tuple[Input, ...], Meta(max_length=INPUTS_MAX + 1)]
    """The shard's input blobs, in order."""
    files: Files
    """Files for the shard's "files" directory, whose origin is the coordinator."""
    command: Command
    """The argument vector. For "wasm", the arguments that follow the program name."""
    limits: Limits
    """The shard's resource limits."""
    estimate_ns: WorkNanoseconds
    """The shard's run time on a node of speed 1, as estimated in the job's specification."""
    lease_ns: WorkNanoseconds
    """Time without a renewal after which the coordinator ends the lease."""
    ends_at: Nanoseconds
    """The job's deadline in mission time, at which the holder discards the shard."""
    priority: JobPriority
    """The job's priority. Priority 9 runs first."""
    sketch: bool = False
    """Whether the holder must include a `Sketch` of the output in its `Finished` report."""
    state: Cid_ | None = None
    """The CID of the checkpoint to resume from, or None to start from the beginning.

    An earlier holder saved the checkpoint, and the coordinator has a copy.
    """
    guardians: Members = ()
    """The nodes that replicate the job, which receive the renewals if the coordinator fails."""
    waits_ns: WorkNanoseconds | None = None
    """Expected delay until a pipeline shard can start, or None if the shard may start at once.

    If it is set, the holder reserves a slot from that time on, prefetches the inputs that already
    exist, and waits for `InputsReady`.
    """
    expected_ns: WorkNanoseconds | None = None
    """The expected run time at speed 1, learned from earlier shards; None to use `estimate_ns`."""
    ran_ns: Nanoseconds = 0
    """Total time for which the shard had run when the checkpoint `state` was saved."""
    sink: Node_ | None = None
    """The node to which the holder pushes a small output before it reports `Finished`.

    It is None if the output is not to be delivered yet, because it feeds other shards or must be
    verified first.
    """
    options: RunOptions | None = None
    """The further settings of the run, or None if all have their defaults."""
    user: Name | None = None
    """The user whose share of the slots the shard counts against, or None for the node's owner."""
    sources: Sources | None = None
    """Further holders of the shard's largest blobs."""
    passed: Passed | None = None
    """The files that earlier stages pass to the shard."""
    is_turn: bool | None = None
    """True if the shard is a turn of a service, which may write answers; otherwise None."""
    quiet_presence: Nanoseconds | None = None
    """Issue time of the holder's presence if the lease is quiet, otherwise None.

    While that presence is current and the two nodes are in contact, the holder may renew rarely.
    After its first renewal, it then renews a fifth as often.
    """
    is_given_up: bool | None = None
    """True if the job was given up in overload, so that its shards go last. Omitted otherwise."""


class InputsReady(LastFieldOptional, frozen=True, tag="feed"):
    """The coordinator's signal that a waiting pipeline shard can start, or a new expected delay."""

    optional_items = 2

    job: Job_
    shard: ShardIndex
    epoch: Epoch
    inputs: Annotated[tuple[Input, ...], Meta(max_length=INPUTS_MAX)]
    """The outputs of other shards that this shard reads, after the inputs in its offer."""
    waits_ns: WorkNanoseconds | None = None
    """None if the shard can start now; otherwise the new expected delay until it can.

    The holder moves its slot reservation accordingly.
    """
    sources: Sources | None = None
    """Further holders of these inputs, as in `Offer`."""
    passed: Passed | None = None
    """The files that come with these inputs, as in `Offer`."""


class Accept(msgspec.Struct, frozen=True, array_like=True, tag="accept"):
    """A node's confirmation that it holds a shard, in reply to an `Offer` or `Adopt`."""

    job: Job_
    shard: ShardIndex
    epoch: Epoch


class Decline(msgspec.Struct, frozen=True, array_like=True, tag="decline"):
    """A node's refusal of an offered shard, or its return of a shard that it can no longer run."""

    job: Job_
    shard: ShardIndex
    epoch: Epoch
    code: Code
    """The reason, as an error code."""
    until: Nanoseconds = 0
    """Mission time from which the node could accept the shard, or 0 if that is unknown."""


class Leased(msgspec.Struct, frozen=True, array_like=True):
    """One entry of a `Renew` message, which identifies a lease that the sender still holds."""

    job: Job_
    shard: ShardIndex
    epoch: Epoch
    unfed: bool = False
    """Whether the shard is part of a pipeline and is still waiting for `InputsReady`."""


class Renew(LastFieldOptional, frozen=True, tag="renew"):
    """A holder's periodic heartbeat to a coordinator, which extends the leases that it lists.

    It also stands for the `Accept` of each listed shard, so a holder accepts a batch of tiny shards
    with one `Renew`, up to 10 ms after their offers.
    """

    leases: Annotated[tuple[Leased, ...], Meta(max_length=SHARDS_RENEWED_MAX)]
    """The leases that the node still holds."""
    is_resting: bool | None = None
    """True if the holder asks for resting leases of 5 minutes. Omitted otherwise."""


class NotLeader(msgspec.Struct, frozen=True, array_like=True, tag="heirs"):
    """A redirect to a shard's holder from a node that does not lead the shard's job.

    One of `guardians` is the leader, so the holder should send its renewals to them.
    """

    job: Job_
    guardians: Members
    """The job's guardians."""


class NewGuardians(msgspec.Struct, frozen=True, array_like=True, tag="new-guardians"):
    """A leader's notice to a shard's holder that the job's guardians differ from its offer's.

    The list replaces that of the offer. A holder takes it only from its coordinator or from a
    guardian that it knows.
    """

    job: Job_
    guardians: Members
    """The job's guardians, including the invited ones."""


class Adopt(msgspec.Struct, frozen=True, array_like=True, tag="adopt"):
    """A new leader's notice that it takes over a lease that an earlier leader granted.

    The shard keeps running on its holder under the new `epoch`.

    A coordinator also sends it to give back a shard whose lease has expired.
    """

    job: Job_
    shard: ShardIndex
    epoch: Epoch
    """The new epoch of the lease."""
    held: Epoch
    """The old epoch, under which the holder currently holds the shard."""
    guardians: Members
    """The nodes that replicate the job, as in `Offer`."""


class TurnOutput(msgspec.Struct, frozen=True, array_like=True):
    """The answers and the standard error of one run of a service's turn.

    The receipt's signature does not cover it.
    """

    answers: Annotated[bytes, Meta(max_length=ANSWERS_BYTES_MAX)] | None = None
    """The content of `$MESHD_ANSWERS`, or None if the run has written no such file or has failed.
    """
    stderr: Annotated[str, Meta(max_length=TURN_STDERR_MAX)] = ""
    """The end of the program's standard error. It begins with `[...]` if it is cut."""


class TurnFault(msgspec.Struct, frozen=True, array_like=True):
    """The facts beside its error code that decide whether a request has made a turn fail."""

    signal: Annotated[int, Meta(ge=0, le=255)] = 0
    """The signal that has ended the program, or 0. A shell reports it as 128 plus the signal."""
    is_overflow: bool = False
    """Whether the answers were longer than `ANSWERS_BYTES_MAX`."""


def stderr_end(text: str) -> str:
    """Return the end of a text that fits in `TurnOutput.stderr`, with a mark if it is cut."""
    mark = "[...]"
    return text if len(text) <= TURN_STDERR_MAX else mark + text[len(mark) - TURN_STDERR_MAX :]


class Finished(LastFieldOptional, frozen=True, tag="finished"):
    """A holder's report to the coordinator that a shard has succeeded or failed."""

    optional_items = 7

    job: Job_
    shard: ShardIndex
    epoch: Epoch
    code: Code
    """The code "ok" on success, otherwise the error code of the failure."""
    message: Text
    """A human-readable explanation of a failure."""
    output: Cid_ | None
    """The CID of the shard's output, which the holder stores, or None if the shard failed."""
    output_bytes: Annotated[int, Meta(ge=0, le=BLOB_BYTES_MAX)]
    """Size of the output."""
    wall_ns: Nanoseconds
    """Wall-clock duration of the run."""
    receipt: SignedReceipt | None = None
    """The holder's signed record of what the run cost. A result without one is rejected."""
    sketch: Sketch | None = None
    """A sketch of the output for approximate comparison, or None unless the offer asked for one."""
    out_files: OutFiles | None = None
    """CID of a tar archive of the program's other files in `out/`, which the holder stores.

    It is empty if there are none, and omitted for a model. Verification compares it.
    """
    urgent: bool | None = None
    """True if the program has marked its result as urgent, otherwise None."""
    traffic: Traffic | None = None
    """The transfers that brought the shard's blobs to the holder, or None if there were none."""
    out_files_bytes: Annotated[int, Meta(ge=0, le=BLOB_BYTES_MAX)] | None = None
    """The size of the archive in `out_files`, or None if there is none or it is unknown."""
    turn: TurnOutput | None = None
    """The answers and the standard error of a turn, or None unless the offer had `is_turn`."""
    turn_fault: TurnFault | None = None
    """How a turn's run has failed, or None for any other report."""
    blob: Cid_ | None = None
    """The missing or damaged blob that has made the run fail, or None if there is none.

    Release 0.11.0 names it only in `message`.
    """


class LogOutput(LastFieldOptional, frozen=True, tag="said"):
    """Text that a running shard has written since the holder's last such message.

    The text is from standard error, unless `stdout_offset` is set.

    Delivery is best effort, and nothing depends on it.
    """

    optional_items = 2

    job: Job_
    shard: ShardIndex
    epoch: Epoch
    text: Annotated[str, Meta(max_length=STDERR_CHARACTERS_MAX)]
    """The text that the shard has written since the previous `LogOutput`."""
    stdout_offset: Count | None = None
    """Byte offset of `text` within standard output, or None if it is from standard error.

    Standard output is decoded as Latin-1, so that each character stands for one byte.
    """
    is_tail: bool | None = None
    """True if `text` begins with the heading of the end of a stream, or else omitted.

    Release 0.11.0 marks such a text only by its wording.
    """


class CheckpointSaved(LastFieldOptional, frozen=True, tag="saved"):
    """A holder's notice that a shard has saved a checkpoint.

    The coordinator fetches the checkpoint, so that another node can resume if the holder is lost.
    """

    optional_items = 2

    job: Job_
    shard: ShardIndex
    epoch: Epoch
    state: Cid_
    """The CID of the checkpoint, which can be fetched from the holder."""
    ran_ns: Nanoseconds
    """Total time for which the shard had run at the checkpoint, summed over all its holders."""
    inputs: InputsDigest | None = None
    """The 16-byte BLAKE2b hash of the CIDs of the run's inputs, followed by the text
    "shard:archive" of each of its `PassedFiles`, all joined in order. Omitted if it has none.
    """
    wants_ack: bool | None = None
    """True if the holder asks for `CheckpointStored`, otherwise None."""


class CheckpointStored(msgspec.Struct, frozen=True, array_like=True, tag="secured"):
    """The coordinator's acknowledgement that it has a checkpoint, which allows preemption."""

    job: Job_
    shard: ShardIndex
    epoch: Epoch
    ran_ns: Nanoseconds
    """Total time for which the shard had run at that checkpoint."""


class OutputsPublished(LastFieldOptional, frozen=True, tag="published"):
    """A holder's reply to `PublishOutputs`, sent once the files are on disk."""

    job: Job_
    shard: ShardIndex
    epoch: Epoch
    code: Code
    """The code "ok", or the reason why the outputs cannot be published."""
    message: Text = ""
    """A human-readable explanation of a failure."""
    second: Node_ | None = None
    """The node that has the second copy, or None if the job asks for none."""
    is_temporary: bool | None = None
    """True if only room is lacking, which the removal of other data would make.

    The coordinator then places the shard again with backoff, and charges no retry.
    """


GIVEN_UP = "given-up"
"""The code of a `Release` after which a holder keeps a job's shards, but serves them last."""

UNLESS_BEGUN = "unless-begun"
"""The code of a `Release` that a holder ignores if the shard is running or has a result."""

JOB_ENDED = "job-ended"
"""The code of a `Release` for a job that has ended, whatever the reason."""

JOB_END_CODES = (JOB_ENDED, "cancelled", "deadline")
"""The codes of a `Release` that end all of the holder's leases of that job."""


class Release(LastFieldOptional, frozen=True, tag="release"):
    """The coordinator's notice that a lease has ended, so the holder must stop and drop the shard.

    `code` gives the reason, for example that the result was delivered, the job was cancelled or the
    shard has moved to another node.

    The codes "job-ended", "cancelled" and "deadline" mean that the whole job has ended, so the
    holder also discards the other shards that it has of that job from that coordinator. The
    coordinator still releases each of them.

    The code "given-up" ends no lease. The holder serves all shards of the job last from then on.

    The code "warm-job-ended" follows those for a job with an initializer, and goes to every node
    that has run one of its shards. That node ends the processes that it has kept for the job.
    """

    job: Job_
    shard: ShardIndex
    epoch: Epoch
    code: Code
    """The reason, as an error code."""
    more: (
        Annotated[tuple[tuple[ShardIndex, Epoch], ...], Meta(max_length=BATCH_SHARDS_MAX)] | None
    ) = None
    """The (shard, epoch) of further leases of the job that end for the same reason, or None."""


class ResultReady(LastFieldOptional, frozen=True, tag="ready"):
    """The coordinator's request that the job's sink fetch a shard's output from its holder."""

    optional_items = 6

    job: Job_
    shard: ShardIndex
    epoch: Epoch
    result: ShardIndex
    """The shard that the output belongs to.

    It equals `shard`, unless that is a verification or backup copy.
    """
    name: Name
    """The job's human-readable name."""
    shards: Count
    """Total number of results that the job delivers to the sink."""
    output: Cid_
    """CID of the output."""
    holder: Node_
    """The node from which to fetch the output."""
    home: Node_ | None = None
    """The node that originally accepted the job, or None if that is the sender.

    It lets the sink recognise a result that another leader of the same job has already announced.
    """
    kind: Kind | None = None
    """The kind of work that produced the output, or None if that is unknown."""
    out_files: OutFiles | None = None
    """The program's other files, which the sink fetches too, or None if they are unknown.

    The sink confirms the result only when it has stored them.
    """
    confirmed: Count | None = None
    """Number of the job's results that the sink has confirmed, or None if there is none to check.

    A sink that has fewer has lost its disk, and answers with `RESULTS_LOST`.
    """
    priority: Annotated[int, Meta(ge=0, le=URGENT_PRIORITY)] | None = None
    """The priority of the fetch: the job's or `URGENT_PRIORITY`, or None for the default of 5."""
    user: Name | None = None
    """The job's user, who may read the result at the sink, or None for the owner of its home."""
    is_listing: bool | None = None
    """True if the output lists files that the holder has published, otherwise None."""


class ResultStored(LastFieldOptional, frozen=True, tag="stored"):
    """The sink's confirmation that it has verified a result's hash and written it to disk."""

    job: Job_
    shard: ShardIndex
    epoch: Epoch
    output: Cid_
    """The CID of the output that the sink has kept, which is the first that it stored."""
    byte_hops: Count = 0
    """Network cost of delivering the output, in bytes multiplied by links crossed."""
    maker: Node_ | None = None
    """The `holder` from which the sink got `output`, if that is a listing.

    Its run counts as the delivered one if the listings differ.
    """


class ResultUnavailable(msgspec.Struct, frozen=True, array_like=True, tag="unfetched"):
    """The sink's report that it could not fetch or store a result, with the reason as `code`."""

    job: Job_
    shard: ShardIndex
    epoch: Epoch
    code: Code
    """The reason, as an error code."""


class AskKept(msgspec.Struct, frozen=True, array_like=True, tag="ask-kept"):
    """A question to a sink, a maker, a home or a leader about what it keeps of a job.

    A coordinator asks the makers of published outputs before their job completes, and a node that
    retries a job asks its sink. A guardian also asks an ended job's home and leader before it sends
    a user to them. A sink answers only the nodes of the job's operator. A maker does not answer
    while it holds outputs of the job that it has not published yet.
    """

    job: Job_
    """The job's running attempt for a maker, and its first attempt for any other node."""
    nonce: Nanoseconds
    """A number that the reply repeats."""
    folder: FileName | None
    """The folder of the job's published outputs, or None to ask about its results."""


class ShardsKept(LastFieldOptional, frozen=True, array_like=True, tag="shards-kept"):
    """The reply to `AskKept`."""

    job: Job_
    """The `job` of the request."""
    nonce: Nanoseconds
    """The `nonce` of the request."""
    shards: Annotated[bytes, Meta(max_length=SPLIT_SHARDS_MAX // 8)]
    """A little-endian bitmap of the shards of which the node has a sound result, or a file or the
    record of a publication.
    """
    is_in_charge: bool | None = None
    """Whether the node has the job's record as its home or its coordinator.

    It is None in a reply about published outputs.
    """

    @classmethod
    def of(cls, question: AskKept, shards: list[int], is_in_charge: bool | None) -> ShardsKept:
        """Return the reply that names these shards."""
        bitmap = bytearray(SPLIT_SHARDS_MAX // 8)
        for shard in shards:
            if shard < SPLIT_SHARDS_MAX:
                bitmap[shard // 8] |= 1 << shard % 8
        return cls(question.job, question.nonce, bytes(bitmap.rstrip(b"\0")), is_in_charge)


HolderMessage: TypeAlias = Accept | Finished | Leased
"""Any message, or entry of a renewal, by which a node claims to hold a shard."""

ShardMessage: TypeAlias = (
    Accept
    | Decline
    | Overdue
    | Overloaded
    | LogOutput
    | CheckpointSaved
    | Finished
    | OutputsPublished
    | ResultStored
    | ResultUnavailable
)
"""Any message that a holder or a sink sends to the coordinator about a single shard."""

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
    | NewGuardians
    | Adopt
    | Overdue
    | Overloaded
    | LogOutput
    | CheckpointSaved
    | CheckpointStored
    | Finished
    | OutputsPublished
    | Release
    | ResultReady
    | ResultStored
    | ResultUnavailable
    | CancelRequest
    | RemoveJobs
    | JobsRemoved
    | AskKept
    | ShardsKept
    | AskRuns
    | RunsReport
)
"""Any message on packet port "job"."""
