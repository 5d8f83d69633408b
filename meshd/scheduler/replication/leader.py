"""The Raft leader's bookkeeping: what each follower has stored, and what to send it next.

A "state" is one version of the replicated record, and takes the place of a Raft log entry. The
leader sends each follower the rows that changed since the state it last acknowledged.

A register that needs several messages is not sent blindly. As in etcd's probing state, a follower
that has not answered is first asked what it has stored.
"""

from bisect import bisect_right
from dataclasses import dataclass, field

from msgspec.structs import replace

from meshd.base.waits import Pace
from meshd.scheduler.replication.register import REGISTER_KEY, is_replaceable
from meshd.scheduler.replication.state import NO_STATE, HardState, StateVersion, pack_rows
from protocols.guard import NOBODY, AppendReply, AppendRows, Incarnation, Version
from protocols.types import SECOND, Duration, Instant, JobId, NodeId

LEADER_HEARTBEAT_NS = 2 * SECOND
"""Interval between the leader's heartbeats to a follower that is up to date."""

RETRY_NS = SECOND
"""Step of the linear backoff with which the leader retransmits an unanswered append.

The timeout is the round-trip time plus one step for each consecutive unanswered attempt.
"""

RETRY_MAX_NS = 30 * SECOND
"""Upper limit of the leader's retransmission backoff, before `PART_NS` is added."""

PART_NS = SECOND
"""Extra timeout for each message after the first, when a state takes several messages.

It allows for a link that is busy, or that carries only one megabit per second.
"""

PROBES_MAX = 7
"""Maximum number of unanswered probes before a service's large record is sent to a guardian anyway.

A follower that has failed to fetch a blob is silent, and retries only when it gets the rows.
"""

SUSPENDED: Instant = 1 << 62
"""The time of a timer that `quiescence` has stopped. Setting the timer anew resumes it."""


@dataclass(slots=True)
class FollowerProgress:
    """The leader's view of one follower (a voting member or a learner), based on its replies."""

    next_send_at: Instant
    """Time at which the follower is next sent new rows, a retransmission or a heartbeat."""
    heard_at: Instant
    """Time of the follower's latest reply, or the time it was added if it has not replied.

    It is `SUSPENDED` while the follower is quiescent, since it then answers for all groups at once.
    While the follower sleeps, it is the end of that sleep.
    """
    since: Instant
    """Time at which the leader began sending to this follower."""
    sent: StateVersion = NO_STATE
    """The state most recently sent to the follower, whether or not it has arrived."""
    extra_ns: Duration = 0
    """Extra round-trip time allowed because the last state sent took several messages."""
    timeout_ns: Duration = 0
    """Time to wait for a reply to the last state sent, or to a part of it, before retrying."""
    unanswered: int = 0
    """Number of appends and heartbeats sent since the follower last replied."""
    probes: int | None = 0
    """Number of probes sent since the last large state, or None if a reply has followed them."""
    is_retry_owed: bool = False
    """Whether `quiescence` has resumed the retransmissions, and none has been sent since."""
    matched: StateVersion = NO_STATE
    """The state that the follower has acknowledged (Raft's `matchIndex`)."""
    settled: Version = 0
    """The newest version that the follower knows to be committed."""
    has_blobs: bool = False
    """Whether the follower has reported that it stores all of the job's files."""
    is_copying: bool = False
    """Whether the follower's latest reply said that its copy of those files is making progress."""
    is_provisional: bool = False
    """Whether the follower's latest reply asked for admission, so that it counts in no quorum."""
    applicant: Incarnation | None = None
    """The incarnation of the follower that last asked for admission, or None."""
    admit_at: Version = 0
    """The version that must commit before the follower is admitted, or 0 if it awaits none."""
    is_quote_sent: bool = False
    """Whether an append that admits `applicant` has been sent."""

    def holds(self, version: StateVersion) -> bool:
        """Return whether the follower is admitted, and has acknowledged exactly this version."""
        return self.matched == version and not self.is_provisional


@dataclass(slots=True)
class LeaderState:
    """The in-memory state that a Raft leader keeps for the duration of its term."""

    pace: Pace
    first: Version = 1
    """The first version written in this term, which includes all rows from earlier terms."""
    formed: Version = 1
    """The first version that contains the current membership."""
    inherited: StateVersion | None = None
    """The state with which this leader was elected, or None if it has founded or restarted."""
    changed: dict[str, Version] = field(default_factory=dict)
    """The version in which each row was last written, by row key and oldest first."""
    followers: dict[NodeId, FollowerProgress] = field(default_factory=dict)

    def set_followers(self, nodes: tuple[NodeId, ...], now: Instant) -> None:
        """Replace the set of followers, keeping the progress of those already tracked."""
        self.followers = {
            node: self.followers.get(node) or FollowerProgress(now, now, now) for node in nodes
        }

    def on_written(self, rows: dict[str, bytes], version: Version) -> None:
        """Record the rows of a new state. A replaced row moves to the end of `changed`."""
        for key in filter(is_replaceable, rows):
            self.changed.pop(key, None)
        self.changed |= dict.fromkeys(rows, version)

    def send_soon(self, now: Instant) -> None:
        """Schedule an immediate append to every follower that has no state in flight.

        A follower that is still receiving the previous state gets the new state afterwards, because
        the first state of a large job takes many messages.
        """
        for progress in self.followers.values():
            if progress.matched >= progress.sent:
                progress.next_send_at = now

    def forget_replies(self, now: Instant) -> None:
        """Count no follower as a holder of any state until it has answered a new append."""
        for progress in self.followers.values():
            progress.matched = NO_STATE
            progress.next_send_at = now

    def on_reply(self, source: NodeId, reply: AppendReply, state: HardState, now: Instant) -> None:
        """Update a follower's progress from its reply, and schedule the next append to it."""
        progress = self.followers[source]
        progress.matched = StateVersion(reply.held_term, reply.held_version)
        progress.settled = reply.settled
        progress.has_blobs = reply.whole
        progress.is_copying = bool(reply.copying)
        progress.heard_at = now
        progress.unanswered = 0
        if reply.behind:
            progress.matched = NO_STATE
            progress.next_send_at = now
        elif progress.matched == state.held:
            progress.next_send_at = next_heartbeat(self.pace, now)
        elif progress.matched >= progress.sent or progress.probes:
            progress.next_send_at = now
        else:  # More parts are in flight. Retransmit only if the replies stop.
            progress.next_send_at = now + progress.timeout_ns
        progress.probes = None

    def on_sent(self, node: NodeId, now: Instant, trip_ns: Duration, parts: int) -> None:
        """Start the retransmission timer after a state or heartbeat was sent to a follower.

        Args:
            trip_ns: The predicted one-way delay to the follower.
            parts: The number of messages into which the state was split.
        """
        progress = self.followers[node]
        progress.unanswered += 1
        progress.is_retry_owed = False
        progress.extra_ns = self.pace.stretch((parts - 1) * PART_NS)
        retry_ns = retry_delay_ns(self.pace, trip_ns, progress.unanswered)
        progress.timeout_ns = retry_ns + progress.extra_ns
        progress.next_send_at = now + progress.timeout_ns

    def holders(self, version: StateVersion) -> set[NodeId]:
        """Return the admitted followers that have acknowledged exactly this version."""
        return {node for node, progress in self.followers.items() if progress.holds(version)}

    def uninformed(self, state: HardState) -> dict[NodeId, FollowerProgress]:
        """Return the followers that lack `state`, or do not know that it is committed."""
        return {
            node: progress
            for node, progress in self.followers.items()
            if (progress.matched, progress.settled) != (state.held, state.settled)
        }

    def append_messages(
        self, job: JobId, node: NodeId, state: HardState, rows: dict[str, bytes]
    ) -> list[AppendRows]:
        """Build the messages with the rows that a follower lacks, and mark the state as sent.

        If the follower is up to date, the result is one message without rows: a heartbeat.
        """
        progress = self.followers[node]
        progress.sent = state.held
        # The first state of a term, or after a restart, is sent in full. A delta against an older
        # one would differ from the delta that the follower may have begun to reassemble.
        has_base = progress.matched >= StateVersion(state.held.term, self.first)
        base = progress.matched.version if has_base else 0
        parts = split_append(job, state, self._written_after(base, rows) if base else rows, base)
        if len(parts) == 1 or REGISTER_KEY not in rows:
            return parts
        if progress.probes is not None and progress.probes < PROBES_MAX:
            progress.probes += 1
            return split_append(job, state, {}, state.held.version + 1)
        progress.probes = 0
        if progress.matched != self.inherited:
            return parts
        term, base = progress.matched
        parts = split_append(job, state, self._written_after(base, rows), base)
        return [replace(part, base_term=term) for part in parts]

    def _written_after(self, version: Version, rows: dict[str, bytes]) -> dict[str, bytes]:
        """Return the rows that this leader has written after a version, oldest first."""
        keys = list(self.changed)
        first = bisect_right(keys, version, key=self.changed.__getitem__)
        return {key: rows[key] for key in keys[first:]}


def next_heartbeat(pace: Pace, now: Instant) -> Instant:
    """Return the time of the next heartbeats. All jobs use the same, so that they share packets."""
    heartbeat_ns = pace.stretch(LEADER_HEARTBEAT_NS)
    return now - now % heartbeat_ns + heartbeat_ns


def retry_delay_ns(pace: Pace, trip_ns: Duration, unanswered: int) -> Duration:
    """Return how long to wait for a reply after `unanswered` attempts, given the one-way delay."""
    return min(2 * trip_ns + pace.stretch(unanswered * RETRY_NS), pace.stretch(RETRY_MAX_NS))


def split_append(
    job: JobId, state: HardState, rows: dict[str, bytes], base: Version = 0
) -> list[AppendRows]:
    """Split the rows of a state into as many `AppendRows` messages as their size requires.

    Args:
        rows: The rows that changed since version `base`.
        base: The version that the receiver must already have; 0 if `rows` is a full snapshot.
    """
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
            absent=state.absent,
            admits=NOBODY,
        )
        for number, part in enumerate(parts)
    ]
