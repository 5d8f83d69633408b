"""The inputs to placement: a `PlacementRequest` for some shards, and a `Lot` for each shard."""

from dataclasses import dataclass, field
from typing import NamedTuple

from msgspec import UNSET

from meshd.scheduler.placement.estimates import claimed_ns
from meshd.scheduler.placement.gpu_needs import may_use_gpus
from protocols.jobspec import JobSpec, Limits, ShardSpec, StageSpec
from protocols.types import Cid, Duration, Instant, JobId, NodeId

USUAL = ShardSpec()
"""The default shard description: no input of its own, and exactly the job's estimated run time."""


class Blob(NamedTuple):
    """A blob that a shard reads, with the node from which it can always be fetched."""

    cid: Cid
    size_bytes: int
    origin: NodeId | None = None
    """The node that published or produced the blob, or None for the job's coordinator."""
    platform: str = ""
    """The platform of a layer or a wheel, or "" for a blob that every node needs."""
    parts: tuple[Cid, ...] = ()
    """The parts of a large file, if the blob is its manifest. The size is then their sum."""


class Dependencies(NamedTuple):
    """The relation of one shard to the other shards of a job with stages."""

    taken: tuple[Blob, ...] = ()
    """The existing outputs and passed files of the earlier shards that it takes."""
    is_intermediate: bool = False
    """Whether later shards take its output, which therefore does not go to the sink."""
    is_merged: bool = False
    """Whether one of those shards also takes the output of another shard."""
    tail_ns: Duration = 0
    """The estimated run time of the longest chain of shards that must follow it."""


INDEPENDENT = Dependencies()
"""The dependencies of a shard that takes no output, and whose own output is a final result."""


@dataclass(frozen=True, slots=True)
class PlacementRequest:
    """A request to find a node for each of some shards of one job that run the same work."""

    job: JobId
    spec: JobSpec
    work: JobSpec | StageSpec
    shards: tuple[int, ...]
    sink: NodeId
    declined: dict[int, tuple[NodeId, ...]] = field(default_factory=dict)
    """The nodes that declined each shard and must not be offered it again yet."""
    busy_nodes: tuple[NodeId, ...] = ()
    """Nodes that already got other shards of the job. The `spread` constraint uses this."""
    own: dict[int, ShardSpec] = field(default_factory=dict)
    """The input and weight of each shard. A shard without an entry uses `USUAL`."""
    gangs: dict[int, int] = field(default_factory=dict)
    """Maps each shard in a pipeline to the first shard of that pipeline, which identifies it.

    Unlike other shards of a request, those of a pipeline run different work, in sequence.
    """
    waiting: int = 0
    """Number of the job's shards that have no node yet, including these."""
    full_nodes: frozenset[NodeId] = frozenset()
    """The nodes that declined any of these shards because their queues were full."""
    deadline: Instant | None = None
    is_in_contact: bool = False
    """Whether only nodes that are in contact may be chosen."""
    soft_deadline: Instant | None = None
    """Time after which a job without a `deadline` counts as late. Only a user's rule sees it."""
    is_owed: bool = False
    """Whether the job's user has had so much less than another that full nodes may make room."""
    is_turn: bool = False
    """Whether the job is a turn of a service, for which even a full node has room."""
    user: str | None = None
    """The user whose job it is, or None for the owner of the coordinator's node."""
    dependencies: dict[int, Dependencies] = field(default_factory=dict)
    """The dependencies of each shard. A shard without an entry is `INDEPENDENT`."""
    originals: dict[int, int] = field(default_factory=dict)
    """Maps each verification copy to the shard that it repeats. Only a user's rule sees it."""

    @property
    def uses_gpus(self) -> bool:
        """Whether the shards need GPUs on at least some nodes."""
        return may_use_gpus(self.spec, self.work)

    @property
    def heaviest(self) -> ShardSpec:
        """The description of the requested shard with the longest estimated run time."""
        return max((self.own.get(shard, USUAL) for shard in self.shards), key=lambda s: s.weight)

    @property
    def claimed_ns(self) -> Duration:
        """The submitter's estimate of the longest requested shard's run time at speed 1."""
        return claimed_ns(self.work, self.heaviest)


@dataclass(frozen=True, slots=True)
class Lot:
    """One shard as an item in an auction: its run time, its data sizes and the nodes to avoid."""

    work_ns: Duration
    """The shard's expected run time at speed 1."""
    refused: tuple[NodeId, ...] = ()
    """Nodes that must not be assigned this shard."""
    size_bytes: int = 0
    """Total size of the model, files and inputs that originate from this node."""
    gang: int | None = None
    """Identifies the shard's pipeline, or is None. The lots of a pipeline are listed in order."""
    output_bytes: int = 0
    """Expected size of the shard's output, which the sink or the next stage must fetch."""
    shared_bytes: int = 0
    """The part of `size_bytes` that a node fetches only once for all shards of the job."""
    overrun: float = 0.0
    """Fraction of `work_ns` by which the run may well take longer, judging by earlier shards."""
    blobs: tuple[Blob, ...] = ()
    """The blobs whose location matters: all but the small ones that travel with the offer."""
    output_stays: bool = False
    """Whether the output stays on its node, for later shards or as a published file."""
    tail_ns: Duration = 0
    """The estimated run time of the longest chain of shards that must follow this one."""
    held_by: NodeId | None = None
    """The node that has published the shard's input, or None if it has no such input."""

    @property
    def small_bytes(self) -> int:
        """The part of `size_bytes` that is not in `blobs`, and is sent with every offer."""
        own = (blob for blob in self.blobs if blob.origin is None and not blob.platform)
        return self.size_bytes - sum(blob.size_bytes for blob in own)

    @property
    def delivered_bytes(self) -> int:
        """The expected number of bytes that the sink fetches from the shard's node."""
        return 0 if self.output_stays else self.output_bytes


def expected_bytes(work: JobSpec | StageSpec, own: ShardSpec) -> int:
    """Return the expected size of the output of shard `own` of `work`, or 0 if it is unknown."""
    return work.output_bytes if own.expected_bytes is UNSET else own.expected_bytes


def is_sized(limits: Limits) -> bool:
    """Return whether a shard with these limits asks for several cores, for memory or for GPUs."""
    return bool(limits.gpus or limits.gpu_memory_mb) or limits.size != (1, 0)


def shards_at_once(limits: Limits, slots: int, memory_mb: int) -> int:
    """Return how many shards with these limits a node runs at a time, which is at least one.

    Args:
        memory_mb: The node's memory, or 0 if it is unknown.
    """
    fitting = memory_mb // limits.reservation_mb if memory_mb and limits.reservation_mb else slots
    return max(1, min(slots // limits.slots, fitting))
