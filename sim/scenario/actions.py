"""The actions that a scenario's timeline can contain: workload, faults and recovery.

Each action is one struct. Its fields are the TOML keys of a `[[timeline]]` entry, and the key `do`
selects the struct.
"""

from __future__ import annotations

from typing import Annotated, Literal, TypeAlias, get_args

import msgspec
from msgspec import UNSET, Meta, UnsetType

from protocols.bounds import (
    BLOB_BYTES_MAX,
    DEADLINE_S_MAX,
    FILE_BYTES_MAX,
    LETTER_BYTES_MAX,
    WORK_S_MAX,
)
from protocols.jobspec import FILE_PATH, VERIFY, JobPriority

NodeSelector: TypeAlias = str | tuple[str, ...]
"""One or several node names or wildcard patterns, such as `iridium-4-*`."""

Fraction: TypeAlias = Annotated[float, Meta(ge=0, le=1)]
PayloadSize: TypeAlias = Annotated[int, Meta(ge=0, le=196_608)]
LetterSize: TypeAlias = Annotated[int, Meta(ge=0, le=LETTER_BYTES_MAX)]
FileSize: TypeAlias = Annotated[int, Meta(ge=1, le=FILE_BYTES_MAX)]
BlobSize: TypeAlias = Annotated[int, Meta(ge=1, le=BLOB_BYTES_MAX)]
RandomDataSize: TypeAlias = Annotated[int, Meta(ge=1, le=1 << 26)]
"""The size of a stream or a served model, whose every byte is generated and kept in memory."""
MemorySize: TypeAlias = Annotated[int, Meta(ge=16, le=1_048_576)]
Positive: TypeAlias = Annotated[float, Meta(gt=0)]
Arrivals: TypeAlias = Literal["periodic", "poisson"]
"""The arrival process of a flow: equal gaps, or independent exponential gaps of the same mean."""

FIXED_NODES_MAX = 256
"""Maximum number of nodes to which a job can be confined, as in a job file."""

JOB_ID = r"\A([A-Za-z0-9][A-Za-z0-9._-]{0,39})?\Z"
"""Pattern of the job ids that a daemon accepts from a client, or of the empty string."""


class _Action(
    msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, tag_field="do"
):
    """Base class of all timeline actions."""

    at: str = "0s"
    """Time of the action, as a duration after the start of the scenario."""


class RegionalAction(_Action, frozen=True, kw_only=True):
    """Base class of the actions whose nodes can be the satellites over a region."""

    over: Annotated[str, Meta(min_length=1)] | UnsetType = UNSET
    """A region's name, coordinates or a GeoJSON file. It selects the satellites that are in the
    region at the time of the action, and of those only the named ones if nodes are named too.
    """
    radius_km: Annotated[float, Meta(ge=0, le=20_040)] | UnsetType = UNSET
    """Distance from the region's point or outline that counts as inside; 1,000 km by default."""


class _NodeAction(RegionalAction, frozen=True, kw_only=True):
    """Base class of the actions that apply to selected nodes."""

    nodes: NodeSelector = ""
    """The nodes to which the action applies. They may be left out only if `over` is given."""


class _TemporaryNodeAction(_NodeAction, frozen=True, kw_only=True):
    """Base class of the node faults that can end automatically after a given duration."""

    lasting: str = msgspec.field(name="for", default="")
    """Duration of the fault (TOML key `for`). If empty, the fault does not end by itself."""


class Send(_Action, frozen=True, kw_only=True, tag="send"):
    """An action that sends one packet from one node to another."""

    source: str = msgspec.field(name="from")
    destination: str = msgspec.field(name="to")
    size_bytes: PayloadSize = 256
    lifetime: str = "60s"
    durable: bool = False
    """Whether each relay writes the packet to disk before it acknowledges it."""


class Ping(_Action, frozen=True, kw_only=True, tag="ping"):
    """An action that sends an echo request, which counts as arrived when the reply is back."""

    source: str = msgspec.field(name="from")
    destination: str = msgspec.field(name="to")
    size_bytes: PayloadSize = 64
    lifetime: str = "60s"


class Post(_Action, frozen=True, kw_only=True, tag="post"):
    """An action that sends a letter: a message that is retransmitted until it arrives or
    expires.
    """

    source: str = msgspec.field(name="from")
    destination: str = msgspec.field(name="to")
    size_bytes: LetterSize = 256
    stream: str = ""
    """Name of the stream whose letters are delivered in order; empty for no ordering."""
    lifetime: str = "1h"


class Submit(_Action, frozen=True, kw_only=True, tag="submit"):
    """An action that submits a job of equal shards at node `from`, with results sent to node `to`.

    The job has `stages` stages of `shards` shards each. A shard of a later stage takes as input the
    output of the shard at the same position in the previous stage. With `gather`, one additional
    shard takes all outputs of the last stage. With `workflow`, the job replays a recorded workflow.
    """

    shards: Annotated[int, Meta(ge=0, le=10_000)] = 0
    """Number of shards in each stage. Only a job with `workflow` or `published` leaves it out."""
    source: str = msgspec.field(name="from")
    sink: str = msgspec.field(name="to")
    name: str = "job"
    estimate_s: Annotated[float, Meta(gt=0, le=WORK_S_MAX)] = 10.0
    """Run time of one shard on a node of speed 1, in seconds."""
    deadline_s: Annotated[float, Meta(gt=0, le=DEADLINE_S_MAX)] = 600.0
    model_bytes: FileSize = 100_000
    input_bytes: FileSize = 10_000
    stages: Annotated[int, Meta(ge=1, le=64)] = 1
    gather: bool = False
    verify: Annotated[str, Meta(pattern=VERIFY)] = "none"
    """Policy for verifying results by redundant execution: none, dup, spot:0.1 or vote:3."""
    checkpoint_s: Annotated[float, Meta(ge=0)] = 0.0
    """Interval between a shard's checkpoints, in seconds; 0 disables checkpoints."""
    id: Annotated[str, Meta(pattern=JOB_ID)] = ""
    """The id that the client chooses for the job. If empty, jobs are numbered from `job-1`."""
    guardians: Literal[0, 1, 3, 5, 7] = 0
    """Number of nodes that replicate the job; 0 for the default."""
    strict: str = ""
    """Time after which the job is withdrawn unless it is durable. If empty, it is not strict."""
    varying: bool = False
    """Whether each run of a first-stage shard has a different output, as if it were random."""
    priority: JobPriority | UnsetType = UNSET
    """Priority from 0 to 9, by default 5. A node starts the shards with a higher one first."""
    output_bytes: Annotated[int, Meta(ge=8, le=BLOB_BYTES_MAX)] | UnsetType = UNSET
    """Size of the output of each shard, in every stage. By default it is 64 bytes."""
    on: NodeSelector | UnsetType = UNSET
    """The only nodes that may run the job's shards."""
    count: Annotated[int, Meta(ge=0, le=1_000_000)] | UnsetType = UNSET
    """Number of such jobs, which arrive at `rate_hz` from the time of the action."""
    rate_hz: Positive | UnsetType = UNSET
    arrivals: Arrivals | UnsetType = UNSET
    workflow: Annotated[str, Meta(min_length=1)] | UnsetType = UNSET
    """A file in WfFormat 1.5 next to the scenario, whose tasks become the job's shards."""
    published: Annotated[str, Meta(min_length=1, max_length=200)] | UnsetType = UNSET
    """A pattern of published files. The first stage has one shard for each file that matches."""
    user: Annotated[str, Meta(min_length=1, max_length=64)] | UnsetType = UNSET
    """The user whose fair share the job counts against. By default it is the node's owner."""
    cores: Annotated[int, Meta(ge=1, le=1_024)] | UnsetType = UNSET
    """Number of slots that each shard occupies, or the most that a task of a workflow does."""
    memory_mb: MemorySize | UnsetType = UNSET
    """The memory that each shard reserves, in mebibytes. By default it reserves none."""
    speculate: bool | UnsetType = UNSET
    """Whether a straggler gets a backup copy, which it does by default."""
    publish: Annotated[str, Meta(max_length=128, pattern=FILE_PATH)] | UnsetType = UNSET
    """The prefix under which the job's outputs are published on the nodes that made them."""
    publish_copies: Literal[1, 2] | UnsetType = UNSET
    """Number of nodes that hold each published output. The default is 1."""

    @property
    def shards_in_all(self) -> int:
        """Total number of shards in all stages, including the gather shard."""
        return self.shards * self.stages + self.gather


class _JobAction(_Action, frozen=True, kw_only=True):
    """Base class of a client's requests about a job that has been submitted."""

    job: str = "job"
    """The job's id or name. If several jobs have it, the request is about the first."""


class Cancel(_JobAction, frozen=True, kw_only=True, tag="cancel"):
    """An action that cancels a running job at the node that coordinates it at that time."""


class Retry(_JobAction, frozen=True, kw_only=True, tag="retry"):
    """An action that starts the next attempt at a failed or cancelled job, at its origin."""


class Serve(_Action, frozen=True, kw_only=True, tag="serve"):
    """An action that starts a stateful service, managed by the node `from`.

    The service runs `turns` times, at the interval `every`. Each turn computes the next state from
    the previous one.
    """

    source: str = msgspec.field(name="from")
    name: str = "service"
    turns: Annotated[int, Meta(ge=1, le=10_000)] = 10
    every: str = "5s"
    estimate_s: Positive = 1.0
    program_bytes: BlobSize = 1_000


class Publish(_Action, frozen=True, kw_only=True, tag="publish"):
    """An action that creates a file on the node `from`, and publishes it there under a name."""

    source: str = msgspec.field(name="from")
    name: str
    size_bytes: Annotated[int, Meta(ge=8, le=BLOB_BYTES_MAX)] = 100_000
    urgent: bool = False
    """Whether the file has the content that a standing job with `urgent_bytes` looks for."""


class Standing(RegionalAction, frozen=True, kw_only=True, tag="standing"):
    """An action that starts a standing job, whose results go to the node `from`.

    Each node in `on` runs the job on every file that it publishes from then on under a name that
    matches `pattern`.
    """

    source: str = msgspec.field(name="from")
    pattern: Annotated[str, Meta(min_length=1, max_length=200)] = "**"
    on: NodeSelector = ""
    name: Annotated[str, Meta(min_length=1, pattern=JOB_ID)] = "standing"
    estimate_s: Positive = 1.0
    """Run time for one file on a node of speed 1, in seconds."""
    model_bytes: BlobSize = 100_000
    output_bytes: BlobSize = 64
    """Size of a routine result."""
    urgent_bytes: Annotated[int, Meta(ge=0, le=BLOB_BYTES_MAX)] = 0
    """Size of the urgent result of a file that is `urgent`. With 0, all results are routine."""


class OpenStream(_Action, frozen=True, kw_only=True, tag="stream"):
    """An action that opens a reliable stream, sends `size_bytes` through it and closes it."""

    source: str = msgspec.field(name="from")
    destination: str = msgspec.field(name="to")
    size_bytes: RandomDataSize = 100_000
    writes: Annotated[int, Meta(ge=1, le=1_000_000)] = 1
    """Number of equal pieces in which the bytes are written, at `rate_hz`."""
    rate_hz: Positive = 10.0


class ServeModel(_Action, frozen=True, kw_only=True, tag="serve-model"):
    """An action that serves a model from the node `from`, as `meshd model serve` does.

    With neither `on` nor `over`, replicas are placed near the model's clients.
    """

    source: str = msgspec.field(name="from")
    name: str = "model"
    on: NodeSelector = ()
    """The only nodes that may host replicas, in order of preference."""
    over: tuple[str, ...] = ()
    """The places over which replicas are kept: stations, cities, coordinates or regions."""
    replicas: Annotated[int, Meta(ge=1, le=16)] = 1
    """Minimum number of replicas for each place."""
    compute: str = "10ms"
    """Time that one frame, or one step of a stage, takes on a node of speed 1."""
    stages: Annotated[int, Meta(ge=0, le=16)] = 0
    """Number of pipeline stages of a language model, or 0 for a model that takes frames."""
    model_bytes: RandomDataSize = 100_000


class StopModel(_Action, frozen=True, kw_only=True, tag="stop-model"):
    """An action that stops a served model at the node that controls it at that time."""

    name: str = "model"
    source: str = msgspec.field(name="from", default="")
    """The node at which the model is stopped instead, or "" for its controller."""


class Infer(_Action, frozen=True, kw_only=True, tag="infer"):
    """An action that sends `count` requests at `rate_hz` from the node `from` to a model."""

    source: str = msgspec.field(name="from")
    model: str = "model"
    count: Annotated[int, Meta(ge=1, le=1_000_000)] = 1
    rate_hz: Positive = 10.0
    size_bytes: Annotated[int, Meta(ge=1, le=1 << 24)] = 1_000
    """Size of a frame. The prompt of a language model has one token for each byte."""
    tokens: Annotated[int, Meta(ge=0, le=65_536)] = 0
    """Number of tokens that a language model generates for each request, or 0 to send frames."""
    window: Annotated[int, Meta(ge=1, le=64)] = 8
    """Maximum number of frames in flight."""
    wait: str = "60s"
    """Time without an answer after which the frames in flight fail with `time-out`."""


class MapCalls(RegionalAction, frozen=True, kw_only=True, tag="map"):
    """An action that opens an executor at the node `from`, and makes `count` calls at `rate_hz`."""

    source: str = msgspec.field(name="from")
    count: Annotated[int, Meta(ge=1, le=1_000_000)] = 1
    rate_hz: Positive = 10.0
    compute: str = "100ms"
    """Run time of one call."""
    workers: Annotated[int, Meta(ge=1, le=256)] = 2
    on: NodeSelector = ()
    """The only nodes that may run workers."""
    retries: Annotated[int, Meta(ge=0)] | None = None
    """Number of times that a call is rerun after the loss of its worker. Unlimited by default."""
    idle: str = "0s"
    """Time for which the executor stays open after its last call has ended."""
    stateful: bool = False
    """Whether the worker with index 0 holds state, and so keeps its slot while it is idle."""


class PublishSky(_Action, frozen=True, kw_only=True, tag="publish-sky"):
    """An action that publishes a version of the sky at the node `from`, as `meshd elements` does.

    The version changes the true sky from its effective time, and each node's plan once the node
    holds it. If the publishing node is down, the operator tries again every minute.
    """

    source: str = msgspec.field(name="from")
    files: str | tuple[str, ...] = ()
    """Files of orbital elements or ephemerides, next to the scenario."""
    effective: str = ""
    """Time after the start at which the version takes effect, a multiple of ten minutes UTC.

    By default it is the first such time that is at least a minute away.
    """
    add: bool = False
    """Whether the satellites of the files that the sky lacks are launched."""
    complete: bool = False
    """Whether the files list all satellites, so that those which they lack are retired too."""
    force: bool = False
    """Whether to accept older orbits, and to retire any number of satellites."""
    stations: str | tuple[str, ...] = ()
    """The stations that open or move, written as in the scenario's `stations`."""
    close: str | tuple[str, ...] = ()
    """The names of the stations that close."""
    bookings: str | tuple[str, ...] = ()
    """Files of passes that are booked."""
    cancel_bookings: str | tuple[str, ...] = ()
    """Files of passes whose bookings are cancelled."""
    release: str | tuple[str, ...] = ()
    """The stations that lose their bookings, and may use every pass again."""
    exceed_authority: bool = False
    """Whether the version also has the changes for which its author has no authority.

    Honest nodes ignore those changes, and so does the true sky.
    """


class Start(_NodeAction, frozen=True, kw_only=True, tag="start"):
    """An action that starts nodes which the scenario lists in `node.asleep`."""


class Bootstrap(_NodeAction, frozen=True, kw_only=True, tag="bootstrap"):
    """An action that gives running nodes two bootstrap addresses of the node `to`."""

    destination: str = msgspec.field(name="to")


class Kill(_TemporaryNodeAction, frozen=True, kw_only=True, tag="kill"):
    """A fault that crashes nodes, which lose all state that is not on disk.

    With `for`, the nodes restart after that duration. The special node name `holder` selects the
    node that holds the most unfinished shards at the time of the action.
    """

    torn: bool = False
    """Whether a random number of the commits in progress reach the disk despite the crash."""

    def undo(self) -> Restart:
        return Restart(nodes=self.nodes)


class Restart(_NodeAction, frozen=True, kw_only=True, tag="restart"):
    """An action that restarts crashed nodes from the state on their disks.

    The special node name `holder` selects the nodes of the most recent `kill`.
    """


class Destroy(_NodeAction, frozen=True, kw_only=True, tag="destroy"):
    """A fault that loses nodes permanently, with their disks. Nothing starts them again."""


class Wipe(_TemporaryNodeAction, frozen=True, kw_only=True, tag="wipe"):
    """A fault that crashes nodes and restarts them with an empty disk, but with the same key.

    Their standing links are configured again, as their owners would do.
    """

    lasting: str = msgspec.field(name="for", default="1s")

    def undo(self) -> Restart:
        return Restart(nodes=self.nodes)


class Revoke(_NodeAction, frozen=True, kw_only=True, tag="revoke"):
    """An action with which operators revoke the certificates of the selected nodes for good.

    The revocation is loaded at the first other node that is running, and spreads by gossip.
    """


class Drain(_TemporaryNodeAction, frozen=True, kw_only=True, tag="drain"):
    """An action that makes nodes hand back their work and accept none, as `meshd drain` does."""

    def undo(self) -> Undrain:
        return Undrain(nodes=self.nodes)


class Undrain(_NodeAction, frozen=True, kw_only=True, tag="undrain"):
    """An action that makes drained nodes accept work again."""


class Partition(_TemporaryNodeAction, frozen=True, kw_only=True, tag="partition"):
    """A fault that silently drops all frames between the selected nodes and the other nodes."""

    one_way: bool = False
    """Whether only the frames sent by the selected nodes are dropped."""

    def undo(self) -> Heal:
        return Heal()


class Heal(_Action, frozen=True, kw_only=True, tag="heal"):
    """An action that ends every partition, outage and cut."""


class Outage(_TemporaryNodeAction, frozen=True, kw_only=True, tag="outage"):
    """A fault that isolates each selected node from all other nodes.

    This models bad weather at a ground station, or a satellite's loss of attitude control.
    """

    warning: str = ""
    """Time by which each node announces its outage beforehand, as `meshd outage add` does.

    It requires `for`. If empty, the outage is not announced.
    """

    def undo(self) -> Restore:
        return Restore(nodes=self.nodes)


class Announce(_NodeAction, frozen=True, kw_only=True, tag="announce"):
    """An action with which each selected node that is running announces a planned outage.

    The key `warning` of `outage` adds this action. Alone, it does not isolate the nodes.
    """

    warning: str
    """Time from the announcement until the outage begins."""
    lasting: str = msgspec.field(name="for")
    """Duration of the outage (TOML key `for`)."""


class Restore(_NodeAction, frozen=True, kw_only=True, tag="restore"):
    """An action that ends the outage of the selected nodes."""


class Cut(_Action, frozen=True, kw_only=True, tag="cut"):
    """A fault that drops all frames between two nodes, as when a laser terminal loses pointing."""

    between: tuple[str, str]
    one_way: bool = False
    """Whether only the frames sent by the first node are dropped."""
    lasting: str = msgspec.field(name="for", default="")

    def undo(self) -> Mend:
        return Mend(between=self.between)


class Mend(_Action, frozen=True, kw_only=True, tag="mend"):
    """An action that ends the cut between two nodes."""

    between: tuple[str, str]


class Disturb(_TemporaryNodeAction, frozen=True, kw_only=True, tag="disturb"):
    """A fault that impairs the links of the selected nodes, similar to Linux's netem."""

    loss: Fraction = 0.0
    """Fraction of frames that are lost."""
    burst: Fraction = 0.0
    """Fraction of frames that start a one-second burst in which all frames are lost."""
    duplicate: Fraction = 0.0
    """Fraction of frames that are delivered twice."""
    reorder: Fraction = 0.0
    """Fraction of frames that are delayed, so that later frames overtake them."""
    corrupt: Fraction = 0.0
    """Fraction of frames with bit errors. The cipher detects them, and the link closes."""
    replay: Fraction = 0.0
    """Fraction of frames that are followed by a replay of an old frame."""
    delay: str = "0ms"
    """Extra delay of each frame, added to the link's propagation delay."""
    rate: Fraction = 1.0
    """Fraction of the link's bandwidth that remains available."""
    outbox_bytes: Annotated[int, Meta(ge=0)] = 0
    """Capacity of a link's send buffer in bytes; 0 keeps the default capacity."""

    def undo(self) -> Calm:
        return Calm(nodes=self.nodes)


class Calm(_NodeAction, frozen=True, kw_only=True, tag="calm"):
    """An action that ends the link impairments that `disturb` set on the selected nodes."""


class Pause(_TemporaryNodeAction, frozen=True, kw_only=True, tag="pause"):
    """A fault that freezes nodes. Their events are queued, and handled together on `resume`."""

    def undo(self) -> Resume:
        return Resume(nodes=self.nodes)


class Slow(_TemporaryNodeAction, frozen=True, kw_only=True, tag="slow"):
    """A fault that slows nodes down: they handle events late, and may run shards more slowly."""

    lag: str = "100ms"
    """Delay with which the nodes handle every event."""
    speed: Positive = 1.0
    """Factor by which the speed of the nodes' shards is multiplied."""

    def undo(self) -> Resume:
        return Resume(nodes=self.nodes)


class Resume(_NodeAction, frozen=True, kw_only=True, tag="resume"):
    """An action that ends the `pause` and `slow` faults of the selected nodes."""


class Skew(_TemporaryNodeAction, frozen=True, kw_only=True, tag="skew"):
    """A fault that gives the clocks of the selected nodes an offset and a drift.

    Nodes follow the step as daemons do: at once if it is forwards, and by running at half speed if
    it is backwards. Under the heap driver, a step back of more than a minute restarts the node.
    """

    by: str
    """Offset from the true time, besides any `truth.clock_error`. "-5s" is 5 s behind."""
    drift_ppm: float = 0.0

    def undo(self) -> Skew:
        return Skew(nodes=self.nodes, by="0s")


class FailCommit(_NodeAction, frozen=True, kw_only=True, tag="fail-commit"):
    """A fault that makes the next database commit of each selected node fail.

    The commit's rows may or may not reach the disk. The daemon stops, and restarts a second later.
    """


class FillDisk(_TemporaryNodeAction, frozen=True, kw_only=True, tag="fill-disk"):
    """A fault that fills the disks of the selected nodes, so that they cannot store blobs."""

    def undo(self) -> ClearDisk:
        return ClearDisk(nodes=self.nodes)


class ClearDisk(_NodeAction, frozen=True, kw_only=True, tag="clear-disk"):
    """An action that ends a `fill-disk` fault, so that the nodes can store blobs again."""


class Backup(_NodeAction, frozen=True, kw_only=True, tag="backup"):
    """An action that copies the databases of the selected nodes, for a later `rollback`."""


class Rollback(_TemporaryNodeAction, frozen=True, kw_only=True, tag="rollback"):
    """A fault that crashes nodes and restarts them from their last database backup.

    A node that has no backup restarts with an empty database.
    """

    lasting: str = msgspec.field(name="for", default="1s")

    def undo(self) -> Restart:
        return Restart(nodes=self.nodes)


class Swallow(_TemporaryNodeAction, frozen=True, kw_only=True, tag="swallow"):
    """A fault that turns nodes into black holes: they accept packets to relay, and drop them."""

    def undo(self) -> Behave:
        return Behave(nodes=self.nodes)


class Falsify(_TemporaryNodeAction, frozen=True, kw_only=True, tag="falsify"):
    """A Byzantine fault that makes the shards on the selected nodes return wrong results."""

    together: bool = False
    """Whether the nodes collude on the same wrong result, instead of each returning its own."""

    def undo(self) -> Behave:
        return Behave(nodes=self.nodes)


class Behave(_NodeAction, frozen=True, kw_only=True, tag="behave"):
    """An action that ends the `swallow` and `falsify` faults of the selected nodes."""


RecordLie: TypeAlias = Literal["forged", "stale", "future", "equivocal", "poisoned"]
CredentialLie: TypeAlias = Literal[
    "uncertified", "borrowed", "expired", "expired hello", "moved", "impossible", "revoking"
]
IdentityLie: TypeAlias = Literal["impostor", "two-tongued"]


class Tell(_NodeAction, frozen=True, kw_only=True, tag="tell"):
    """A Byzantine fault that makes the selected nodes send false messages to their neighbours.

    `lie` selects the message:

    - `forged`: a gossip record in the name of another node
    - `stale`, `future`: an old record of another node, or a record dated an hour ahead
    - `equivocal`: two different records with the same sequence number
    - `poisoned`: unreachable addresses, and zero-cost links to all nodes
    - `impostor`: a packet with another node as its source
    - `two-tongued`: a different record for each neighbour, all with the same sequence number, from
      a node that does not exist

    In a mesh whose nodes are certified by operators, there are also:

    - `uncertified`, `borrowed`: a new node without a certificate, or with another node's
    - `expired`, `expired hello`: an expired certificate, in a record or in the link handshake
    - `moved`: orbital elements for another operator's satellite
    - `impossible`: orbital elements that put one of the operator's own satellites underground
    - `revoking`: a revocation of all nodes' certificates
    """

    lie: RecordLie | CredentialLie | IdentityLie


class Recover(_Action, frozen=True, kw_only=True, tag="recover"):
    """An action that ends all faults and drains, and restarts the crashed nodes that can return."""


class Settled(_Action, frozen=True, kw_only=True, tag="settled"):
    """An action that checks that the mesh has recovered from its faults.

    All nodes must know each other, no packet may still be in custody, and all jobs must be done.
    """


Action: TypeAlias = (
    Send
    | Ping
    | Post
    | Submit
    | Cancel
    | Retry
    | Serve
    | Publish
    | Standing
    | OpenStream
    | ServeModel
    | StopModel
    | Infer
    | MapCalls
    | PublishSky
    | Start
    | Bootstrap
    | Kill
    | Restart
    | Destroy
    | Wipe
    | Revoke
    | Drain
    | Undrain
    | Partition
    | Heal
    | Outage
    | Announce
    | Restore
    | Cut
    | Mend
    | Disturb
    | Calm
    | Pause
    | Slow
    | Resume
    | Skew
    | FailCommit
    | FillDisk
    | ClearDisk
    | Backup
    | Rollback
    | Swallow
    | Falsify
    | Behave
    | Tell
    | Recover
    | Settled
)

ACTIONS: dict[str, type[Action]] = {
    str(kind.__struct_config__.tag): kind for kind in get_args(Action)
}
"""The struct type of each timeline action, keyed by its `do` value."""

DURATION_FIELDS = (
    *("lasting", "lifetime", "by", "lag", "delay", "every"),
    *("warning", "compute", "wait", "strict", "idle", "effective"),
)
"""The fields of timeline actions whose values are durations."""

ApplicationAction: TypeAlias = OpenStream | ServeModel | StopModel | Infer | MapCalls
"""The actions that use the daemon's streams or model serving, which run above the node."""

TemporaryAction: TypeAlias = (
    Kill
    | Wipe
    | Drain
    | Partition
    | Outage
    | Cut
    | Disturb
    | Pause
    | Slow
    | Skew
    | FillDisk
    | Rollback
    | Swallow
    | Falsify
)
"""The faults that accept `for`. Each is ended by the action that its `undo` method returns."""

FaultAction: TypeAlias = TemporaryAction | Destroy | Revoke | FailCommit | Tell
"""All actions that inject a fault. A scenario may not have one at or after `liveness.at`."""

LifecycleAction: TypeAlias = Start | Kill | Restart | Destroy | Wipe | Skew | Recover
"""An action that changes which nodes are running, or sets their clocks."""
