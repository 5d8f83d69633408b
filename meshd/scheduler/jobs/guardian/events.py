"""The events by which the replicator tells the coordinator what has become of a job's group."""

from dataclasses import dataclass
from typing import TypeAlias

from protocols.guard import (
    CheckpointAvailable,
    Term,
)
from protocols.types import JobId


@dataclass(frozen=True, slots=True)
class ReplicationReady:
    """Event: a new job's guardians have it, or the wait is over, so it can be reported accepted."""

    job: JobId


@dataclass(frozen=True, slots=True)
class RowsCommitted:
    """Event: a quorum has stored these rows of a job, so the coordinator may act on them."""

    job: JobId
    rows: dict[str, bytes]


@dataclass(frozen=True, slots=True)
class BecameLeader:
    """Event: this node now leads a job's Raft group, and must resume the job from `rows`."""

    job: JobId
    rows: dict[str, bytes]
    term: Term
    checkpoints: tuple[CheckpointAvailable, ...] = ()
    """The shard checkpoints that this node had completely fetched as a follower."""


@dataclass(frozen=True, slots=True)
class LostLeadership:
    """Event: this node no longer leads a job's Raft group, and must stop coordinating the job."""

    job: JobId


@dataclass(frozen=True, slots=True)
class QuorumLost:
    """Event: a job is long past its deadline, and no quorum was available to commit its end."""

    job: JobId


@dataclass(frozen=True, slots=True)
class OutcomeLearnt:
    """Event: the replica of a job that was given up as unknown now has its committed end."""

    job: JobId


@dataclass(frozen=True, slots=True)
class IdTaken:
    """Event: a guardian holds a different job with a new job's id, so the new job is refused."""

    job: JobId


@dataclass(frozen=True, slots=True)
class GuardiansInvited:
    """Event: a job has new possible leaders, which its earlier offers do not name."""

    job: JobId


ReplicationEvent: TypeAlias = (
    ReplicationReady
    | RowsCommitted
    | BecameLeader
    | LostLeadership
    | QuorumLost
    | OutcomeLearnt
    | IdTaken
    | GuardiansInvited
)
