"""The in-memory state of a job whose shards run in child jobs, and which jobs those can be."""

from dataclasses import dataclass, field

from msgspec.structs import replace

from meshd.scheduler.jobs.states import ShardRow
from meshd.scheduler.placement.eligibility import FailedNodes
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import SECOND, Instant, JobId, NodeId

CHILD_SHARDS_MAX = 1_000
"""Maximum number of shards in a child job. In a lattice, a job with more shards is split."""

SPLIT_BYTES_MAX = 16 << 20
"""Maximum size of the specification of a job that must be split, so that Raft can replicate it."""

CHILD_MESSAGE_NS = 10 * SECOND
"""Time after which an undelivered message to or from a child's host is dropped."""


@dataclass(slots=True)
class ChildJob:
    """The parent's record of one child job."""

    name: JobId
    host: NodeId
    """The node that coordinates the child, or its site address until it has answered."""
    shards: list[int]
    """The parent's number of each of the child's shards."""
    epochs: dict[int, int]
    """The epoch under which the child holds each of the parent's rows, by row number."""
    heard_at: Instant
    poll_at: Instant
    started_at: Instant
    size: int
    """Maximum number of shards in this child, and in the next one of the same host."""
    received: int = 0
    """Number of outcomes that the child has reported."""
    log_first: int = 0
    room: int = 0
    """Number of outcomes that the latest poll has asked for, until it is answered."""
    arriving: dict[int, NodeId | None] = field(default_factory=dict)
    """The reported shards that the sink has yet to store, each with the node that ran it."""
    code: str = ""
    """The reason why the child will report nothing more, or "" while it may."""


@dataclass(slots=True)
class SplitState:
    """The children of one job. None of this is stored, so a new leader starts new children."""

    districts: list[int]
    """The districts whose zones are sampled."""
    width: int
    """Number of children that may run at a time."""
    sinks: int
    """Number of sinks that the job had lost when these children were started."""
    is_wide: bool = False
    """Whether the children are sized to the free slots of their zones."""
    latest: dict[int, ChildJob] = field(default_factory=dict)
    """The latest child of each shard, which `meshd job explain` shows."""
    children: dict[JobId, ChildJob] = field(default_factory=dict)
    excluded: FailedNodes = field(default_factory=FailedNodes)
    """The hosts that have lost or returned a child, and get no other for a time."""
    stored: dict[int, ShardRow] = field(default_factory=dict)
    """The delivered rows of the results that the sink has stored since the last commit."""
    commit_at: Instant = 0
    """The earliest time of the next commit."""
    recruit_at: Instant = 0
    """The earliest time at which new hosts are sought."""
    looked_up: list[int] = field(default_factory=list)
    """The sampled sites that were last asked for their presences, which name their operators."""


def can_split(spec: JobSpec) -> bool:
    """Return whether a job's shards may run in child jobs.

    They may not if one coordinator must see all of them, as for votes and `spread`, or must talk to
    them, or if the job names the nodes on which they are to run or that hold their inputs. Only a
    job's own coordinator publishes its outputs, reuses those of another job, or runs a command
    beside a resident program.
    """
    placement = spec.placement
    is_pinned = placement.nodes or placement.spread or any(shard.held_by for shard in spec.shards)
    is_pinned = is_pinned or bool(spec.outputs_of)
    needs_coordinator = spec.piped or spec.live_output or spec.publish or spec.reuse or spec.beside
    return spec.verify == "none" and not (is_pinned or needs_coordinator)


def with_shards(spec: JobSpec, shards: tuple[ShardSpec, ...]) -> JobSpec:
    """Return a job with only some of its shards, and only the large files that those need."""
    child = replace(spec, shards=shards)
    if not spec.parts:
        return child
    return replace(child, parts=spec.parts_of(replace(child, parts={}).cids))


def is_divisible(spec: JobSpec) -> bool:
    """Return whether a job can be split into several children, because no shard feeds another."""
    return can_split(spec) and not any(shard.takes for shard in spec.shards)
