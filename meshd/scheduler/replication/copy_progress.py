"""A learner's report that its copy of a group's blobs is making progress.

The leader cannot see that for itself, because a learner may fetch from any holder of a blob.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from msgspec.structs import replace

from meshd.scheduler.replication.raft import RaftNode
from protocols.guard import AppendReply
from protocols.types import SECOND, Cid, Instant

COPY_STALL_NS = 30 * SECOND
"""Time without progress after which a learner's copy counts as stalled."""

FetchAdvancedAt = Callable[[Cid], Instant | None]
"""A function that returns when the fetch of a blob last advanced, or None if it has not."""


@dataclass(slots=True)
class CopyProgress:
    """The progress of one member's copy, across the fetches of all its blobs."""

    advanced_at: Instant | None = None
    """The latest time at which a blob was stored or a fetch was seen to advance, or None."""

    def report(
        self, raft: RaftNode, reply: AppendReply, advances: Iterable[Instant | None], now: Instant
    ) -> AppendReply:
        """Return the reply, with `copying` set if it is that of a learner whose copy advances.

        Args:
            advances: The time at which each unfinished fetch last advanced, or None if it has not.
        """
        if reply.whole or raft.me in raft.hard_state.voters:
            return reply
        times = (at for at in (self.advanced_at, *advances) if at is not None)
        self.advanced_at = max(times, default=None)
        if self.advanced_at is None or now - self.advanced_at > raft.pace.stretch(COPY_STALL_NS):
            return reply
        return replace(reply, copying=True)
