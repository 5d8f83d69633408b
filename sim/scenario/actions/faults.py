"""The timeline actions that inject faults, end them, and check that the mesh has recovered."""

from typing import Annotated, Literal, TypeAlias

import msgspec
from msgspec import UNSET, Meta, UnsetType

from meshd.base.mesh_tables import LinkRate, Positive
from protocols.gpus import GPUS_MAX
from sim.scenario.actions.base import Fraction, NodeAction, TemporaryNodeAction, TimedAction


class Kill(TemporaryNodeAction, frozen=True, kw_only=True, tag="kill"):
    """A fault that crashes nodes, which lose all state that is not on disk.

    With `for`, the nodes restart after that duration. The special node name `holder` selects the
    node that holds the most unfinished shards at the time of the action.
    """

    torn: bool = False
    """Whether a random number of the commits in progress reach the disk despite the crash."""

    def undo(self) -> Restart:
        return Restart(nodes=self.nodes)


class Restart(NodeAction, frozen=True, kw_only=True, tag="restart"):
    """An action that restarts crashed nodes from the state on their disks.

    The special node name `holder` selects the nodes of the most recent `kill`.
    """


class Destroy(NodeAction, frozen=True, kw_only=True, tag="destroy"):
    """A fault that loses nodes permanently, with their disks. Nothing starts them again."""


class Wipe(TemporaryNodeAction, frozen=True, kw_only=True, tag="wipe"):
    """A fault that crashes nodes and restarts them with an empty disk, but with the same key.

    Their standing links are configured again, as their owners would do.
    """

    lasting: str = msgspec.field(name="for", default="1s")
    """Time from the crash until the nodes restart."""

    def undo(self) -> Restart:
        return Restart(nodes=self.nodes)


class Partition(TemporaryNodeAction, frozen=True, kw_only=True, tag="partition"):
    """A fault that silently drops all frames between the selected nodes and the other nodes."""

    one_way: bool = False
    """Whether only the frames sent by the selected nodes are dropped."""

    def undo(self) -> Heal:
        return Heal()


class Heal(TimedAction, frozen=True, kw_only=True, tag="heal"):
    """An action that ends every partition, outage and cut."""


class HealPartition(Heal, frozen=True, kw_only=True, tag="heal"):
    """The end of one partition while other faults of links go on. Scenarios express it by `for`."""

    nodes: tuple[str, ...]
    """The names of the nodes that the partition has selected."""
    one_way: bool = False
    """Whether the partition drops only the frames that these nodes send."""


class Outage(TemporaryNodeAction, frozen=True, kw_only=True, tag="outage"):
    """A fault that isolates each selected node from all other nodes.

    This models bad weather at a ground station, or a satellite's loss of attitude control.
    """

    warning: str = ""
    """Time by which each node announces its outage beforehand, as `meshd outage add` does.

    It requires `for`. If empty, the outage is not announced.
    """

    def undo(self) -> Restore:
        return Restore(nodes=self.nodes)


class Announce(NodeAction, frozen=True, kw_only=True, tag="announce"):
    """An action with which each selected node that is running announces a planned outage.

    The key `warning` of `outage` adds this action. Alone, it does not isolate the nodes.
    """

    warning: str
    """Time from the announcement until the outage begins."""
    lasting: str = msgspec.field(name="for")
    """Duration of the outage."""


class Restore(NodeAction, frozen=True, kw_only=True, tag="restore"):
    """An action that ends the outage of the selected nodes."""


class Cut(TimedAction, frozen=True, kw_only=True, tag="cut"):
    """A fault that drops all frames between two nodes, as when a laser terminal loses pointing."""

    between: tuple[str, str]
    """The names of the two nodes. The run warns if they never have a link."""
    one_way: bool = False
    """Whether only the frames sent by the first node are dropped."""
    lasting: str = msgspec.field(name="for", default="")
    """Duration of the fault. Without it, the fault does not end by itself."""

    def undo(self) -> Mend:
        return Mend(between=self.between)


class Mend(TimedAction, frozen=True, kw_only=True, tag="mend"):
    """An action that ends the cut between two nodes."""

    between: tuple[str, str]
    """The names of the two nodes."""


class Disturb(TemporaryNodeAction, frozen=True, kw_only=True, tag="disturb"):
    """A fault that impairs one link, or all links of some nodes, similar to Linux's netem.

    Impairments do not add up. A frame gets the latest one of its link, or else that of its sender,
    or else that of its receiver. A frame keeps the rate with which it began, even after the fault.
    """

    between: tuple[str, str] | UnsetType = UNSET
    """The two ends of a single link, instead of `nodes`. Both directions are impaired."""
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
    """One-way delay that is added to the link's own, which `meshd local slow` replaces."""
    rate: Fraction = 1.0
    """Fraction of the link's bandwidth that remains available."""
    rate_bps: LinkRate | UnsetType = UNSET
    """Maximum data rate of each direction in bits per second, instead of the fraction `rate`."""
    outbox_bytes: Annotated[int, Meta(ge=0)] = 0
    """Capacity of a link's send buffer in bytes; 0 keeps the default capacity."""

    def undo(self) -> Calm:
        return Calm(nodes=self.nodes, between=self.between)


class Calm(NodeAction, frozen=True, kw_only=True, tag="calm"):
    """An action that ends the impairments that `disturb` set on the same nodes or link."""

    between: tuple[str, str] | UnsetType = UNSET
    """The two ends of a link that was disturbed with `between`, instead of `nodes`."""


class Pause(TemporaryNodeAction, frozen=True, kw_only=True, tag="pause"):
    """A fault that freezes nodes. Their events are queued, and handled together on `resume`."""

    def undo(self) -> Resume:
        return Resume(nodes=self.nodes)


class Slow(TemporaryNodeAction, frozen=True, kw_only=True, tag="slow"):
    """A fault that slows nodes down: they handle events late, and may run shards more slowly."""

    lag: str = "100ms"
    """Delay with which the nodes handle every event."""
    speed: Positive = 1.0
    """Factor by which the speed of the nodes' shards is multiplied."""

    def undo(self) -> Resume:
        return Resume(nodes=self.nodes)


class ShareCpu(TemporaryNodeAction, frozen=True, kw_only=True, tag="share-cpu"):
    """A fault that makes nodes share one slow processor, on which every event costs time.

    The nodes take turns, so each message or timer of one node delays all others. Shards run at
    their usual speed. A node that restarts leaves the processor.
    """

    cost: str = "1ms"
    """Time for which each event occupies the processor."""

    def undo(self) -> Resume:
        return Resume(nodes=self.nodes)


class Resume(NodeAction, frozen=True, kw_only=True, tag="resume"):
    """An action that ends the `pause`, `slow` and `share-cpu` faults of the selected nodes."""


class Skew(TemporaryNodeAction, frozen=True, kw_only=True, tag="skew"):
    """A fault that gives the clocks of the selected nodes an offset and a drift.

    Nodes follow the step as daemons do: at once if it is forwards, and by running at half speed if
    it is backwards. Under the heap driver, a step back of more than a minute restarts the node.

    Neighbours notice the step by heartbeats, even if those are otherwise modelled. No clock shows a
    time before the start of the run.
    """

    by: str
    """Offset from the true time, besides any `truth.clock_error`. "-5s" is 5 s behind."""
    drift_ppm: float = 0.0
    """Drift of the clocks, in parts per million."""

    def undo(self) -> Skew:
        return Skew(nodes=self.nodes, by="0s")


class Reboot(TemporaryNodeAction, frozen=True, kw_only=True, tag="reboot"):
    """A fault that crashes nodes and restarts them with a wrong clock, as after a loss of power.

    With `for`, the clocks are set right that long after the crash, as by a `skew` of 0 s.
    """

    by: str
    """Offset of the clocks from the true time, of any size. "-400d" is 400 days behind."""
    down: str = "1s"
    """Time from the crash until the nodes start."""

    def undo(self) -> Skew:
        return Skew(nodes=self.nodes, by="0s")


class FailCommit(NodeAction, frozen=True, kw_only=True, tag="fail-commit"):
    """A fault that makes the next database commit of each selected node fail.

    The commit's rows may or may not reach the disk. The daemon stops, and restarts a second later.
    """


DiskFault: TypeAlias = Literal["blobs", "full", "locked", "hangs"]
"""The way in which a `fill-disk` keeps a disk from being written."""


class FillDisk(TemporaryNodeAction, frozen=True, kw_only=True, tag="fill-disk"):
    """A fault that keeps the selected nodes from writing to their disks. Their links stay up."""

    how: DiskFault = "blobs"
    """The kind of failure. With "blobs", only blobs are refused, and rows are still committed.

    A "full" disk refuses blobs and commits, and a "locked" database refuses each commit after 5 s.
    A disk that "hangs" finishes no write. Commits wait in order until the fault ends.
    """

    def undo(self) -> ClearDisk:
        return ClearDisk(nodes=self.nodes)


class ClearDisk(NodeAction, frozen=True, kw_only=True, tag="clear-disk"):
    """An action that ends a `fill-disk` fault, so that the nodes can write again."""


class Starve(TemporaryNodeAction, frozen=True, kw_only=True, tag="starve"):
    """A fault that leaves the selected nodes too little memory or too few tasks for any program.

    The kernel harms each running shard, and each new one before its end. The daemons keep running.
    """

    of: Literal["memory", "tasks"] = "memory"
    """The resource that is short. Tasks are processes and threads.

    No resident program can start under either, but only a lack of memory ends one that runs.
    """

    def undo(self) -> Relieve:
        return Relieve(nodes=self.nodes)


class Relieve(NodeAction, frozen=True, kw_only=True, tag="relieve"):
    """An action that ends the `starve` faults of the selected nodes."""


class FailGpu(TemporaryNodeAction, frozen=True, kw_only=True, tag="fail-gpu"):
    """A fault that makes one GPU of each selected node sick.

    A node checks a GPU before and after each run, each second during it, and otherwise every 10 s.
    """

    gpu: Annotated[int, Meta(ge=0, lt=GPUS_MAX)] = 0
    """The index of the GPU, from 0. A node without that GPU is not affected."""
    how: Literal["errors", "lost"] = "errors"
    """Memory `errors` let a program run on and exit with 0, whereas a `lost` GPU crashes it."""

    def undo(self) -> RepairGpus:
        return RepairGpus(nodes=self.nodes)


class RepairGpus(NodeAction, frozen=True, kw_only=True, tag="repair-gpus"):
    """An action that ends the `fail-gpu` faults of the selected nodes."""


BlobKind: TypeAlias = Literal["any", "file", "program", "result"]
"""The role of the stored blob that a `flip-bit` damages."""


class FlipBit(NodeAction, frozen=True, kw_only=True, tag="flip-bit"):
    """A fault that flips one bit of a stored blob on each selected node, as radiation does.

    The seed chooses among the node's blobs of the given kind. If it has none, nothing happens.
    """

    blob: BlobKind = "any"
    """A published file, the program of a job, a result of a job, or any stored blob.

    On a node that is down, only `any` has an effect.
    """
    name: Annotated[str, Meta(min_length=1, max_length=200)] = "**"
    """A name or a pattern of the published files to choose from, if `blob` is "file"."""


class Backup(NodeAction, frozen=True, kw_only=True, tag="backup"):
    """An action that copies the disks of nodes, for a later `rollback` or `restore-backup`."""


class Rollback(TemporaryNodeAction, frozen=True, kw_only=True, tag="rollback"):
    """A fault that crashes nodes and restarts them from their last database backup.

    A node that has no backup restarts with an empty database.
    """

    lasting: str = msgspec.field(name="for", default="1s")
    """Time from the crash until the nodes restart."""

    def undo(self) -> Restart:
        return Restart(nodes=self.nodes)


class RestoreBackup(TemporaryNodeAction, frozen=True, kw_only=True, tag="restore-backup"):
    """A fault that replaces the disks of nodes by their last backup, and tells the nodes so.

    Unlike `rollback`, it also brings back the blobs, and excuses no more than `wipe` does.
    """

    lasting: str = msgspec.field(name="for", default="1s")
    """Time from the crash until the nodes restart."""

    def undo(self) -> Restart:
        return Restart(nodes=self.nodes)


class Swallow(TemporaryNodeAction, frozen=True, kw_only=True, tag="swallow"):
    """A fault that turns nodes into black holes: they accept packets to relay, and drop them."""

    def undo(self) -> Behave:
        return Behave(nodes=self.nodes)


class Falsify(TemporaryNodeAction, frozen=True, kw_only=True, tag="falsify"):
    """A Byzantine fault that makes the shards on the selected nodes return wrong results."""

    together: bool = False
    """Whether the nodes collude on the same wrong result, instead of each returning its own."""

    def undo(self) -> Behave:
        return Behave(nodes=self.nodes)


class Behave(NodeAction, frozen=True, kw_only=True, tag="behave"):
    """An action that ends the `swallow` and `falsify` faults of the selected nodes."""


RecordLie: TypeAlias = Literal["forged", "stale", "future", "equivocal", "poisoned"]
CredentialLie: TypeAlias = Literal[
    "uncertified", "borrowed", "expired", "expired hello", "moved", "impossible", "revoking"
]
IdentityLie: TypeAlias = Literal["impostor", "two-tongued"]


class Tell(NodeAction, frozen=True, kw_only=True, tag="tell"):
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
    """The kind of false message."""


class Recover(TimedAction, frozen=True, kw_only=True, tag="recover"):
    """An action that ends all faults and drains, and restarts the crashed nodes that can return."""


class Settled(TimedAction, frozen=True, kw_only=True, tag="settled"):
    """An action that checks that the mesh has recovered from its faults.

    All nodes must know each other, no packet may still be in custody, and all jobs must be done.
    """
