"""Admission by incarnation: when a node without a record of a job may vote and count in a quorum.

Such a node may have lost its disk, and with it a vote or a committed state. As in the recovery of
Viewstamped Replication, it stays out until a quorum has answered its fresh nonce, the incarnation.
It stores what a leader sends, but that copy is provisional until an append quotes the incarnation.

A leader quotes an incarnation that was heard before the job existed, or after it has committed a
state that it wrote after hearing it. That commit proves that the leader had not been deposed, so
its state covers all that the node can have forgotten.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from meshd.scheduler.replication.config import RaftConfig
from meshd.scheduler.replication.leader import FollowerProgress
from meshd.scheduler.replication.state import HardState
from protocols.guard import NOBODY, AppendReply, AppendRows, Incarnation
from protocols.types import Instant, NodeId

Followers = Mapping[NodeId, FollowerProgress]
"""A leader's view of each of its voting followers and learners."""


@dataclass(frozen=True, slots=True)
class GuardianAdmission:
    """The rules of admission for one member of a Raft group, as a follower and as the leader."""

    me: NodeId
    config: RaftConfig

    @property
    def incarnation(self) -> Incarnation:
        return self.config.incarnation

    # --- a follower without a record --------------------------------------------------------------

    def is_admitted_by(self, append: AppendRows, state: HardState) -> bool:
        """Return whether an append admits this node, which now has `state`."""
        has_state = state.held >= (append.term, append.version)
        return has_state and append.admits == self.incarnation

    # --- the leader -------------------------------------------------------------------------------

    def on_reply(
        self, node: NodeId, progress: FollowerProgress, reply: AppendReply, state: HardState
    ) -> None:
        """Note whether a follower asks for admission, and which version must commit before that."""
        progress.is_provisional = reply.applicant is not None
        if reply.applicant is None:
            if reply.held_version:
                # The reply may be a late one from before the loss, so it proves nothing.
                progress.applicant = None if progress.admit_at else progress.applicant
                progress.admit_at = 0
            elif node in state.members and node not in (state.absent or ()):
                progress.admit_at = progress.admit_at or state.held.version + 1
        elif reply.applicant != progress.applicant:
            progress.applicant = reply.applicant
            progress.is_quote_sent = False
            if reply.applicant == self.config.founders().get(node):
                progress.admit_at = 0
            elif state.voters == (self.me,):  # A sole voter cannot have been deposed.
                progress.admit_at = state.held.version
            else:
                progress.admit_at = state.held.version + 1

    def admit(
        self, followers: Followers, state: HardState, is_ended: bool, now: Instant
    ) -> HardState:
        """Admit the followers whose proof is complete, and return `state` with them as absent."""
        for node, progress in followers.items():
            if progress.admit_at and (is_ended or self._is_proved(progress, followers, state)):
                progress.admit_at = 0
                state = state.with_absent(node, True)
                if not progress.is_provisional:
                    progress.next_send_at = now
            is_owed = progress.is_provisional and not (progress.admit_at or progress.is_quote_sent)
            if is_owed and progress.matched >= progress.sent:
                progress.next_send_at = now
        return state

    def quote(self, node: NodeId, progress: FollowerProgress) -> Incarnation:
        """Return the incarnation that the append which is now sent to a follower admits."""
        if progress.admit_at or (progress.matched.version and not progress.is_provisional):
            return NOBODY
        progress.is_quote_sent = progress.applicant is not None
        return progress.applicant or self.config.founders().get(node, NOBODY)

    def needs_newer_state(self, followers: Followers, state: HardState) -> bool:
        """Return whether an admission waits for a state that the leader has yet to write."""
        return any(progress.admit_at > state.held.version for progress in followers.values())

    def needs_roll_call(self, followers: Followers, state: HardState) -> bool:
        """Return whether a forming group must write a newer state although none can commit.

        This happens if its first members have restarted before they were admitted.
        """
        if not (self.needs_newer_state(followers, state) and is_forming(state)):
            return False
        able = (node for node, progress in followers.items() if not progress.admit_at)
        return not state.is_majority({self.me, *able})

    def _is_proved(self, waiting: FollowerProgress, followers: Followers, state: HardState) -> bool:
        """Return whether this node is known to have led after it heard a follower's request.

        In a forming group it is enough that every voter has stored a newer state, if only
        provisionally. Unless a majority has lost its disks, one of them would know a later term.
        """
        if waiting.admit_at <= state.settled:
            return True
        newer = (state.term, waiting.admit_at)
        others = (followers[node] for node in state.voters if node != self.me)
        return is_forming(state) and all(progress.matched >= newer for progress in others)


def is_forming(state: HardState) -> bool:
    """Return whether the members that are known to hold the job are too few for a quorum."""
    if state.absent is None or state.before:
        return False
    return not state.is_majority({*state.members}.difference(state.absent))
