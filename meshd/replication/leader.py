"""The leader's side of Raft: what each follower has, and when it is sent something next."""

from __future__ import annotations

from dataclasses import dataclass, field

from meshd.replication.state import NO_STATE, HardState, StateVersion, pack_rows
from protocols.guard import AppendReply, AppendRows, Version
from protocols.types import SECOND, Duration, Instant, JobId, NodeId

LEADER_HEARTBEAT_NS = 2 * SECOND
"""Between two messages to a follower that has all the leader has."""

RETRY_NS = SECOND
"""Beyond the round trip: what was not answered is sent again, after a longer wait each time."""

RETRY_MAX_NS = 30 * SECOND

PART_NS = SECOND
"""So much longer for each further message: a link may carry a megabit a second, or be busy."""


@dataclass(slots=True)
class FollowerProgress:
    """A member or learner, as its replies show it."""

    next_send_at: Instant
    heard_at: Instant
    since: Instant
    """When it was first sent anything."""
    sent: StateVersion = NO_STATE
    """The state sent last, whether it has arrived or not."""
    extra_ns: Duration = 0
    """How much longer that state may take than a short message, there and back."""
    timeout_ns: Duration = 0
    """How long a reply to it, or to a part of it, may take."""
    unanswered: int = 0
    matched: StateVersion = NO_STATE
    """The state that it has."""
    settled: Version = 0
    """The newest version that it knows to be committed."""
    has_blobs: bool = False


@dataclass(slots=True)
class LeaderState:
    """One term's leadership."""

    first: Version = 1
    """The first state of the term; it has all that earlier terms have left."""
    formed: Version = 1
    """The first state that names the present members."""
    changed: dict[str, Version] = field(default_factory=dict)
    """By row, the version that wrote it last."""
    followers: dict[NodeId, FollowerProgress] = field(default_factory=dict)

    def set_followers(self, nodes: tuple[NodeId, ...], now: Instant) -> None:
        self.followers = {
            node: self.followers.get(node) or FollowerProgress(now, now, now) for node in nodes
        }

    def send_soon(self, now: Instant) -> None:
        """There is a new state. A follower that still receives the last one gets it after that: the
        first state of a large job is many messages.
        """
        for progress in self.followers.values():
            if progress.matched >= progress.sent:
                progress.next_send_at = now

    def on_reply(self, source: NodeId, reply: AppendReply, state: HardState, now: Instant) -> None:
        progress = self.followers[source]
        progress.matched = StateVersion(reply.held_term, reply.held_version)
        progress.settled = reply.settled
        progress.has_blobs = reply.whole
        progress.heard_at = now
        progress.unanswered = 0
        if reply.behind:
            progress.matched = NO_STATE
            progress.next_send_at = now
        elif progress.matched == state.held:
            # The heartbeats of all jobs fall on the same instants, and share packets.
            progress.next_send_at = now - now % LEADER_HEARTBEAT_NS + LEADER_HEARTBEAT_NS
        elif progress.matched >= progress.sent:
            progress.next_send_at = now
        else:  # more parts are on their way: sent again only when no more replies come
            progress.next_send_at = now + progress.timeout_ns

    def on_sent(self, node: NodeId, now: Instant, trip_ns: Duration, parts: int) -> None:
        """A state, or a heartbeat, has left for a follower in so many messages."""
        progress = self.followers[node]
        progress.unanswered += 1
        progress.extra_ns = (parts - 1) * PART_NS
        retry_ns = min(2 * trip_ns + progress.unanswered * RETRY_NS, RETRY_MAX_NS)
        progress.timeout_ns = retry_ns + progress.extra_ns
        progress.next_send_at = now + progress.timeout_ns

    def holders(self, version: StateVersion) -> set[NodeId]:
        """Followers that have this very state."""
        return {node for node, progress in self.followers.items() if progress.matched == version}

    def all_committed(self, state: HardState) -> bool:
        """Whether all followers have this state, and know that it is committed."""
        return all(
            progress.matched == state.held and progress.settled == state.settled
            for progress in self.followers.values()
        )

    def append_messages(
        self, job: JobId, node: NodeId, state: HardState, rows: dict[str, bytes]
    ) -> list[AppendRows]:
        """What a follower lacks; without any rows it is a heartbeat."""
        progress = self.followers[node]
        progress.sent = state.held
        base = progress.matched.version if progress.matched.term == state.held.term else 0
        # Rows that this term has not written are in the first of its states, which is sent whole.
        missing = {key: rows[key] for key in rows if self.changed.get(key, 1) > base}
        return split_append(job, state, missing, base)


def split_append(
    job: JobId, state: HardState, rows: dict[str, bytes], base: Version = 0
) -> list[AppendRows]:
    """These rows of a state, changed since version `base`, in as many messages as they need."""
    parts = pack_rows(rows)
    return [
        AppendRows(
            job=job,
            term=state.held.term,
            version=state.held.version,
            base=base,
            settled=state.settled,
            part=number,
            parts=len(parts),
            members=state.members,
            before=state.before,
            ends_at=state.ends_at,
            rows=part,
        )
        for number, part in enumerate(parts)
    ]
