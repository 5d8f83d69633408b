"""Lets an idle Raft group sleep, like a hibernating region of TiKV.

A leader offers in a heartbeat to send no other for some time. The follower extends its election
timeout by that time, and echoes the offer. Both then rely on the mesh's failure detector, and wake
at the first sign of trouble. Every offer expires, because that detector misses black holes.

Only timers are affected, and each extra message is a copy of an earlier one, so Raft stays safe.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol

from msgspec.structs import replace

from meshd.scheduler.replication.leader import LEADER_HEARTBEAT_NS
from meshd.scheduler.replication.quiescence import can_wait_for, is_up_to_date
from meshd.scheduler.replication.raft import RaftNode
from meshd.scheduler.replication.reconfiguration import MembershipChange
from meshd.scheduler.replication.state import RaftOutput
from protocols.guard import AppendReply, AppendRows, RaftMessage, RequestVote
from protocols.types import MILLISECOND, MINUTE, SECOND, Duration, Instant, NodeId

IDLE_NS = 15 * SECOND
"""Time without a write, a request or an alarm after which a group sleeps for at least as long."""

SLEEP_MAX_NS = 5 * MINUTE
"""Longest time for which an idle Raft group sleeps, and so for which silence can hide a failure."""

DEADLINE_SHARE = 10
"""Minimum ratio of the time that is left until a job's deadline to one sleep of its group."""

ALARM_NS = 500 * MILLISECOND
"""Time for which a follower that wakes takes its leader to have been silent already."""

DETECTION_NS = 2_500 * MILLISECOND
"""Time for which a woken follower takes its leader to have been silent once a node is suspected.

The failure detector needs about this long, so an election starts when it would without sleep.
"""

REMINDER_NS = 250 * MILLISECOND
"""Time after which a leader that has woken repeats its last heartbeat to a silent follower.

A new state waits for the leader's disk. If that hangs, only this copy wakes the follower.
"""

CONFIRMATION_NS = 1_500 * MILLISECOND
"""Time, beyond the round trip, for which a search waits until a woken leader hears a quorum."""


class PeerWatch(Protocol):
    """The knowledge of its peers that a node has without Raft's heartbeats."""

    def can_sleep(self, node: NodeId) -> bool:
        """Return whether a node's release understands offers of sleep."""

    def has_suspects(self) -> bool:
        """Return whether any node is suspected or declared dead. It may be a relay."""

    def epochs(self, node: NodeId, now: Instant) -> object | None:
        """Return a value that changes whenever this node or another restarts or refutes.

        It is None if the other is suspected or out of contact, or could fail unnoticed.
        """

    def route_ends_at(self, node: NodeId, now: Instant) -> Instant | None:
        """Return when the plan ends the present route to a node, or None if it does not."""


@dataclass(slots=True)
class _Pause:
    """A pause of the heartbeats between a leader and one follower."""

    until: Instant
    epochs: object
    reminder: RaftMessage
    """The message that wakes the other end: the last heartbeat or reply, without any sleep."""
    is_agreed: bool


@dataclass(slots=True)
class GroupSleep:
    """Stops and resumes the timers of one Raft member.

    Its owner passes each message through `on_message` and each output through `on_output`, and
    calls `review` whenever verdicts, presences or routes have changed.
    """

    raft: RaftNode = field(repr=False)
    watch: PeerWatch = field(repr=False)
    shares_heartbeat: Callable[[NodeId, Instant], bool] = lambda node, now: False
    """Returns whether a follower is in so many groups that `quiescence` serves it instead."""
    pauses: dict[NodeId, _Pause] = field(default_factory=dict)
    """The pauses that a leader has offered to its followers, or that a follower has accepted."""
    remind_at: Instant | None = None
    """Time at which `on_output` must be called to send the reminders, or None."""
    awaited_leader: NodeId | None = None
    """The leader from which this follower has had no append since it woke, or None."""
    _reminders: dict[NodeId, RaftMessage] = field(default_factory=dict)
    _unheard_since: dict[NodeId, Instant] = field(default_factory=dict)
    """The time at which each follower's pause ended, if it has not answered since."""
    _next_offer_at: dict[NodeId, Instant] = field(default_factory=dict)
    _active_at: Instant = 0
    _facts: tuple[object, ...] = ()
    """The state of the member after its last step. Any change counts as activity."""

    # --- queries --------------------------------------------------------------------------------

    @property
    def sleepers(self) -> list[NodeId]:
        """The members from which this one expects no heartbeat or reply for now."""
        return [node for node, pause in self.pauses.items() if pause.is_agreed]

    @property
    def is_watching(self) -> bool:
        """Whether `review` could change anything."""
        return bool(self.pauses or self.awaited_leader)

    @property
    def is_in_doubt(self) -> bool:
        """Whether this leader has woken and not yet heard a quorum, so that it may be deposed."""
        state = self.raft.hard_state
        unheard = self._unheard_since.keys()
        return bool(unheard) and not state.is_majority({*state.voters} - unheard)

    def is_confirming(self, now: Instant) -> bool:
        """Return whether this leader is in doubt, but the replies of a quorum are not overdue."""
        margin_ns = self.raft.pace.stretch(CONFIRMATION_NS)
        return self.is_in_doubt and any(
            now < since + margin_ns + 2 * self.raft.config.trip_ns(node, now)
            for node, since in self._unheard_since.items()
        )

    def look_at(self, membership: MembershipChange) -> Instant | None:
        """Return when this leader must check its members, or None while a full group sleeps."""
        if self.pauses and len(self.sleepers) == len(self.raft.others) >= membership.wanted - 1:
            return None
        return max(membership.look_at, self._active_at)

    # --- waking ---------------------------------------------------------------------------------

    def rouse(self, now: Instant) -> None:
        """Return to Raft's usual timers for at least `IDLE_NS`, and have the others do so too."""
        self._active_at = now
        raft = self.raft
        for node, pause in self.pauses.items():
            self._reminders[node] = pause.reminder
            self.remind_at = now + raft.pace.stretch(REMINDER_NS if raft.is_leader else 0)
            if (progress := raft.followers.get(node)) is None:
                self.awaited_leader = node
                self._hasten_election(node, ALARM_NS, now)
            elif pause.is_agreed:
                self._unheard_since[node] = now
                progress.heard_at = now - raft.pace.stretch(LEADER_HEARTBEAT_NS)
                if not progress.unanswered:  # Otherwise a new state is on its way.
                    progress.next_send_at = now
        self.pauses = {}

    def _hasten_election(self, leader: NodeId, silent_ns: Duration, now: Instant) -> None:
        raft = self.raft
        timeout_ns = raft.election_timeout_ns(now) + raft.config.trip_ns(leader, now)
        raft.election_at = min(raft.election_at, now + timeout_ns - raft.pace.stretch(silent_ns))

    def review(self, now: Instant) -> None:
        """Wake the group if a condition of its sleep no longer holds."""
        for node, pause in self.pauses.items():
            ends_at = self.watch.route_ends_at(node, now) if self.raft.is_leader else None
            is_cut_short = ends_at is not None and ends_at < pause.until
            if is_cut_short or self._epochs(node, pause.until, now) != pause.epochs:
                self.rouse(now)
                break
        if self.awaited_leader and self.watch.has_suspects():
            self._hasten_election(self.awaited_leader, DETECTION_NS, now)
            self.awaited_leader = None

    def _epochs(self, node: NodeId, until: Instant, now: Instant) -> object | None:
        """Return the epochs on which a pause towards a node rests, or None if there may be none."""
        raft = self.raft
        if not all(map(self.watch.can_sleep, raft.others)):
            return None
        if any(raft.config.is_retiring(end, at) for end in (raft.me, node) for at in (now, until)):
            return None
        return self.watch.epochs(node, now)

    # --- messages -------------------------------------------------------------------------------

    def on_message(self, source: NodeId, message: RaftMessage, now: Instant) -> RaftOutput:
        """Pass a message to the member, and begin or end the pause that it concerns."""
        raft = self.raft
        if type(message) is RequestVote:  # A voter that refuses may have to stand itself.
            self.rouse(now)
            if self.awaited_leader:
                self._hasten_election(self.awaited_leader, DETECTION_NS, now)
        output = raft.on_message(source, message, now)
        if type(message) is AppendReply and (self.pauses or self._unheard_since):
            self._on_reply(source, message, now)
        elif type(message) is AppendRows and (self.is_watching or message.sleep_ns):
            self._on_append(source, message, output, now)
        return output

    def _on_append(
        self, leader: NodeId, append: AppendRows, output: RaftOutput, now: Instant
    ) -> None:
        """End this follower's pause, and accept the append's offer of another unless in doubt."""
        raft = self.raft
        if (append.term, leader) != (raft.hard_state.term, raft.hard_state.voice):
            return
        self.pauses = {}
        self.awaited_leader = None
        sleep_ns = append.sleep_ns or 0
        is_current = raft.hard_state.held == (append.term, append.version) and raft.has_blobs
        is_valid = 0 < sleep_ns <= raft.pace.stretch(SLEEP_MAX_NS)
        if not (is_valid and is_current and can_wait_for(raft, leader)):
            return
        epochs = self._epochs(leader, now + sleep_ns, now)
        match output.messages:
            case [(_, AppendReply() as reply)] if epochs is not None:
                reminder = replace(reply, sleep_ns=0)
                self.pauses[leader] = _Pause(now + sleep_ns, epochs, reminder, is_agreed=True)
                raft.election_at += sleep_ns
                output.messages = [(leader, replace(reply, sleep_ns=sleep_ns))]

    def _on_reply(self, node: NodeId, reply: AppendReply, now: Instant) -> None:
        pause = self.pauses.get(node)
        if pause is not None and pause.is_agreed:
            self.rouse(now)  # The follower has woken, and needs a heartbeat.
        elif pause is not None and reply.sleep_ns and is_up_to_date(self.raft, node):
            pause.is_agreed = True
            progress = self.raft.followers[node]
            progress.heard_at = progress.next_send_at = max(now, pause.until)
        if reply.sleep_ns != 0:  # A reminder may have waited through a freeze and an election.
            self._unheard_since.pop(node, None)
        elif node in self._unheard_since and is_up_to_date(self.raft, node):
            self.raft.followers[node].next_send_at = now
        self._reminders.pop(node, None)
        if not self._reminders:
            self.remind_at = None

    def on_output(self, output: RaftOutput, now: Instant) -> RaftOutput:
        """Wake a member that has changed, and add offers and reminders to its output.

        The output must have its write barriers already, because a reminder needs none.
        """
        raft = self.raft
        facts = (raft.hard_state, raft.has_blobs, raft.is_candidate)
        if facts != self._facts:
            self._facts = facts
            self._next_offer_at = {}
            self.awaited_leader = None
            self.rouse(now)
            if unheard := self._unheard_since:
                self._unheard_since = {n: at for n, at in unheard.items() if n in raft.followers}
        elif now >= self._active_at + IDLE_NS:
            for index, (node, message) in enumerate(output.messages):
                if type(message) is AppendRows and raft.is_leader:
                    self._end_pause(node, now)
                    output.messages[index] = (node, self._offer(node, message, now))
        if self.remind_at is not None and self.remind_at <= now:
            peers = raft.followers or (raft.hard_state.voice,)
            output.messages += [each for each in self._reminders.items() if each[0] in peers]
            self._reminders = {}
            self.remind_at = None
        return output

    def _end_pause(self, node: NodeId, now: Instant) -> None:
        """Expect a reply from a follower again, because it is being sent a heartbeat."""
        pause = self.pauses.pop(node, None)
        if pause is not None and pause.is_agreed:
            self._unheard_since[node] = self.raft.followers[node].heard_at = now

    def _offer(self, node: NodeId, heartbeat: AppendRows, now: Instant) -> AppendRows:
        """Return a heartbeat with an offer of sleep, if its receiver needs nothing more."""
        raft = self.raft
        idle_ns = raft.pace.stretch(IDLE_NS)
        is_due = now >= max(self._active_at + idle_ns, self._next_offer_at.get(node, 0))
        if not (is_due and raft.has_blobs and is_up_to_date(raft, node)):
            return heartbeat
        if self.shares_heartbeat(node, now):
            return heartbeat
        self._next_offer_at[node] = now + idle_ns  # The checks below search for routes.
        sleep_ns = self._length_ns(node, now)
        if sleep_ns < idle_ns or (epochs := self._epochs(node, now + sleep_ns, now)) is None:
            return heartbeat
        self.pauses[node] = _Pause(now + sleep_ns, epochs, heartbeat, is_agreed=False)
        return replace(heartbeat, sleep_ns=sleep_ns)

    def _length_ns(self, node: NodeId, now: Instant) -> Duration:
        """Return the length of the next pause, which doubles for as long as the group is idle."""
        limits = [now - self._active_at, self.raft.pace.stretch(SLEEP_MAX_NS)]
        if deadline := self.raft.hard_state.ends_at:
            limits.append((deadline - now) // DEADLINE_SHARE)
        if (route_ends_at := self.watch.route_ends_at(node, now)) is not None:
            limits.append(route_ends_at - now)
        return min(limits)
