"""Replaces lost members of a Raft group: when, by which nodes, and by how many."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass, field

from meshd.replication.raft import ELECTION_TIMEOUT_NS, RaftNode
from meshd.replication.state import END_KEY, RaftOutput
from protocols.guard import Members
from protocols.types import SECOND, Instant, NodeId

LOOK_NS = 5 * SECOND
"""Between two searches for new members."""

GONE_NS = 30 * SECOND
"""A member silent for so long, beyond what the plan explains, is replaced."""

FindReplicas = Callable[[Collection[NodeId]], list[NodeId]]
"""Nodes that could join a group beside these, the best first."""


@dataclass(slots=True)
class MembershipChange:
    """What the leader does to have as many members as the job wants."""

    wanted: int = 1
    look_at: Instant = 0
    """When new members are looked for again."""
    tried: set[NodeId] = field(default_factory=set)
    """Nodes that were invited and have not caught up."""

    def update(self, raft: RaftNode, find: FindReplicas, now: Instant) -> RaftOutput:
        """Invite learners, and make members of those that have caught up."""
        output = RaftOutput()
        state = raft.hard_state
        is_due = now >= self.look_at
        ready = raft.caught_up_learners(now)
        if is_due:
            self.look_at = now + LOOK_NS
        is_settled = raft.has_committed_in_term and not state.before
        if END_KEY in raft.rows or not is_settled or not (is_due or ready):
            return output
        gone = raft.unresponsive(now, GONE_NS)
        if gone:  # others that are silent were most likely lost with them: one change for all
            gone = raft.unresponsive(now, ELECTION_TIMEOUT_NS)
        living = (raft.me, *(n for n in state.members if n != raft.me and n not in gone))
        missing = self.wanted - len(living)
        if is_due:
            output = self._invite(raft, missing, find, now)
        is_early = len(ready) < missing and not (is_due and (ready or not output.messages))
        chosen = () if is_early else best_members(state.members, living, ready, self.wanted)
        return output.merge(raft.change_members(chosen, now)) if chosen else output

    def _invite(self, raft: RaftNode, missing: int, find: FindReplicas, now: Instant) -> RaftOutput:
        """Invite learners for the places that no active one will take."""
        active = raft.active_learners(now)
        if missing <= len(active):
            return RaftOutput()
        invited = find({*raft.hard_state.members, *active, *self.tried})[: missing - len(active)]
        self.tried = self.tried | set(invited) if invited else set()
        return raft.set_learners((*active, *invited), now) if invited else RaftOutput()


def best_members(members: Members, living: Members, ready: Members, wanted: int) -> Members:
    """The members to have instead of `members`: the living among them, then learners.

    Empty where these would survive no more losses than the present ones, the lost counted, or where
    too many are lost to commit a change. An odd number: one more would add nothing.
    """
    chosen = (*living, *ready)[:wanted]
    chosen = chosen[: len(chosen) - (len(chosen) + 1) % 2]
    return chosen if _spare(chosen, chosen) > _spare(members, living) >= 0 else ()


def _spare(members: Members, living: Members) -> int:
    """How many more may be lost before no majority is left; below 0 there is none now."""
    return sum(node in living for node in members) - (len(members) // 2 + 1)
