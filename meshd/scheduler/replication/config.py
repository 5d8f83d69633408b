"""The configuration of a Raft member, in which the groups of jobs and of services differ."""

from collections.abc import Callable, Container, Iterable, Mapping
from dataclasses import dataclass

from meshd.base.waits import Pace
from meshd.scheduler.replication.gap_waits import GapForecast
from meshd.scheduler.replication.state import RowCheck, TripTime
from protocols.guard import Incarnation
from protocols.types import Cid, Instant, NodeId


@dataclass(frozen=True, slots=True, kw_only=True)
class RaftConfig:
    """All that a `RaftNode` needs from its owner. No field has a default, so none is forgotten."""

    pace: Pace
    """Stretches the heartbeat interval and every timeout, but no predicted delay."""
    trip_ns: TripTime
    """Predicts the one-way delay to another node, which is added to every timeout."""
    gaps: GapForecast
    """Predicts the gaps between contacts, during which a silent member is excused."""
    check: RowCheck
    """Validates rows from the leader before they are stored."""
    blobs_in: Callable[[Mapping[str, bytes]], Iterable[Cid]]
    """Returns the blobs that a follower must have before it stores some new, valid rows."""
    stored_blobs: Container[Cid]
    """A live view of the blobs that this node has on disk."""
    incarnation: Incarnation
    """A number that this node has never used before it last lost or deleted the record."""
    founders: Callable[[], Mapping[NodeId, Incarnation]]
    """Returns the incarnations that the first members had before the group existed."""
    is_retiring: Callable[[NodeId, Instant], bool]
    """Returns whether a node is about to leave for good, and so must give up its role."""
    hands_over: bool
    """Whether a retiring leader names a successor, which skips its timeout (TimeoutNow)."""
