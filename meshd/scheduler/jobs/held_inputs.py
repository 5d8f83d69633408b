"""The published inputs of shards: where to fetch them from, and when they count as lost.

A published file cannot be recomputed. A holder that is out of contact is waited for, but one that
has been declared dead, or has left, gets only the time that a restart takes.
"""

from __future__ import annotations

from meshd.routing.router import Router
from meshd.scheduler.jobs.job import ActiveJob
from protocols.types import SECOND, Instant, NodeId

HOLDER_GONE = "holder-gone"
"""The code of a shard whose published input is only on nodes that are gone."""

RETURN_NS = 20 * SECOND
"""Time for which shards wait for the only holder of their input after it is found to be gone."""


class HeldInputs:
    """Finds a node that still has the published input of a shard."""

    def __init__(self, router: Router) -> None:
        self._router = router
        self._missed: dict[NodeId, tuple[Instant, Instant]] = {}
        """The issue time of each missing holder's presence, and the end of the wait for it."""

    def source(self, job: ActiveJob, number: int) -> NodeId | None:
        """Return the holder of a row's input or, if that is gone, another node that has a copy."""
        shard = job.spec_of(number)
        if not shard.held_by or shard.input is None:
            return None
        nodes = (shard.held_by, *self._router.blob_holders.of(shard.input))
        return next((node for node in nodes if not self._router.directory.is_gone(node)), None)

    def is_lost(self, job: ActiveJob, number: int) -> bool:
        """Return whether a row has a published input, and all of its holders are gone."""
        return bool(job.spec_of(number).held_by) and self.source(job, number) is None

    def hold_back(self, job: ActiveJob, number: int, now: Instant) -> bool:
        """Keep a row with a lost input from placement, and return whether its holder may return."""
        holder = job.spec_of(number).held_by
        assert holder
        member = self._router.directory.members.get(holder)
        issued_at = member.issued_at if member else 0
        if holder not in self._missed or self._missed[holder][0] != issued_at:
            self._missed[holder] = (issued_at, now + self._router.pace.stretch(RETURN_NS))
        until = self._missed[holder][1]
        job.await_holder(number, holder, max(until, now + SECOND))
        return now < until

    def on_unfetched(self, job: ActiveJob, number: int) -> bool:
        """Record that a row's node could not fetch a blob; return whether the holder is gone."""
        shard = job.spec_of(number)
        node = job.shards[number].holder
        if not shard.held_by or not self._router.directory.is_gone(shard.held_by):
            return False
        if shard.input is not None and node is not None:
            self._router.blob_holders.discard(shard.input, node)
        return True

    def describe_loss(self, job: ActiveJob, number: int) -> str:
        """Return the message of a shard that fails with `HOLDER_GONE`, which names its file."""
        shard = job.shard_of(number)
        own = job.spec_of(number)
        names = job.row.input_names
        assert own.held_by
        holder = self._router.directory.name_of(own.held_by)
        file = names[shard] if names else own.input
        return f"the input of shard {shard} ({file}) is only on {holder}, which is gone"
