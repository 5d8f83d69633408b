"""The leader's policy for replacing failed members of a Raft group.

It decides when a member counts as lost, which learners to invite and promote, and how large the new
membership is. `RaftNode` carries out the change by joint consensus.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass, field

from meshd.scheduler.replication.raft import ELECTION_TIMEOUT_NS, RaftNode
from meshd.scheduler.replication.state import END_KEY, RaftOutput
from protocols.guard import Members
from protocols.types import MINUTE, SECOND, Duration, Instant, NodeId

LOOK_NS = 5 * SECOND
"""Interval at which the leader checks whether its Raft group needs new members."""

GONE_NS = 30 * SECOND
"""Time without a reply, on top of the predicted round trip, after which a member is replaced."""

CATCH_UP_NS = MINUTE
"""Time that a learner is given to fetch the job's blobs, after which it must report progress."""

SPARE_NS = 5 * MINUTE
"""Time for which a learner is kept after the member that it should replace has returned.

That member may fail again. A learner that stayed for good would get heartbeats for good.
"""

FindReplicas = Callable[[Collection[NodeId]], list[NodeId]]
"""A function that returns candidate members, best first, leaving out the nodes passed to it."""


@dataclass(slots=True)
class MembershipChange:
    """The leader's control loop that keeps a Raft group at the size that the job asks for."""

    wanted: int = 1
    """The target number of voting members, including the leader."""
    size_min: int = 1
    """The odd number of members below which the group does not shrink."""
    extra_catch_up_ns: Duration = 0
    """Time that a learner is given in addition to `CATCH_UP_NS`, because the job is large."""
    look_at: Instant = 0
    """Time of the next periodic search for new members."""
    tried: set[NodeId] = field(default_factory=set)
    """Nodes already invited as learners. They are skipped until no other candidate is left."""
    short_at: Instant = 0
    """The latest time at which the group lacked a member."""

    def update(self, raft: RaftNode, find: FindReplicas, now: Instant) -> RaftOutput:
        """Invite learners for missing or retiring members, and promote those that are ready."""
        output = RaftOutput()
        state = raft.hard_state
        is_due = now >= self.look_at
        ready = raft.caught_up_learners(now)
        if is_due:
            self.look_at = now + raft.pace.stretch(LOOK_NS)
        is_settled = raft.has_committed_in_term and not state.before
        if END_KEY in raft.rows or not is_settled or not (is_due or ready):
            return output
        gone = raft.unresponsive(now, GONE_NS)
        if gone:  # Other silent members probably failed at the same time, so replace them together.
            gone = raft.unresponsive(now, ELECTION_TIMEOUT_NS)
        living = (raft.me, *(n for n in state.members if n != raft.me and n not in gone))
        staying = (raft.me, *(n for n in living[1:] if not raft.config.is_retiring(n, now)))
        missing = self.wanted - len(staying)
        if is_due:
            output = self._invite(raft, missing, find, now)
        is_early = len(ready) < missing and not (is_due and (ready or not output.messages))
        if is_early:
            return output
        chosen = best_members(state.members, living, ready, self.wanted, staying, self.size_min)
        return output.merge(raft.change_members(chosen, now)) if chosen else output

    def _invite(self, raft: RaftNode, missing: int, find: FindReplicas, now: Instant) -> RaftOutput:
        """Invite learners until there is one for each missing member, or dismiss spare ones."""
        if missing > 0:
            self.short_at = now
        elif now >= self.short_at + raft.pace.stretch(SPARE_NS):
            return raft.set_learners((), now)
        active = raft.active_learners(now, CATCH_UP_NS + self.extra_catch_up_ns)
        if missing <= len(active):
            return RaftOutput()
        invited = find({*raft.hard_state.members, *active, *self.tried})[: missing - len(active)]
        self.tried = self.tried | set(invited) if invited else set()
        return raft.set_learners((*active, *invited), now) if invited else RaftOutput()


def best_members(
    members: Members,
    living: Members,
    ready: Members,
    wanted: int,
    staying: Members = (),
    size_min: int = 1,
) -> Members:
    """Choose a new membership from the live members, followed by the caught-up learners.

    The size is always odd, because one more member would not tolerate any more failures.

    Args:
        members: The current voting members, including the lost ones.
        living: The current members that still respond.
        ready: The learners that have caught up.
        wanted: The maximum number of members.
        staying: Those of `living` that are not about to retire; by default all of them.
        size_min: The minimum number of members. Retiring members stay if it needs them.

    Returns:
        The new members, or an empty tuple if the change would not increase the number of further
            failures that the group tolerates, or if no quorum is left to commit it.
    """
    staying = staying or living
    lasting = (*staying, *ready)[:wanted]
    retiring = (node for node in living if node not in staying)
    chosen = (*lasting, *retiring)[: max(len(lasting), size_min)]
    if len(chosen) < size_min:
        return ()
    chosen = chosen[: len(chosen) - (len(chosen) + 1) % 2]
    is_better = _failure_margin(chosen, lasting) > _failure_margin(members, staying)
    return chosen if is_better and _failure_margin(members, living) >= 0 else ()


def _failure_margin(members: Members, living: Members) -> int:
    """Return how many more members can fail without losing the quorum; negative if it is lost."""
    return sum(node in living for node in members) - (len(members) // 2 + 1)
