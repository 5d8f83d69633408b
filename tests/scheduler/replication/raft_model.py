"""A model of a small group of real `RaftNode`s, all of whose states a search can visit.

One of the messages that a node has just sent arrives, and the others are lost. A bounded number of
messages are also kept, and may arrive at any later time, any number of times. Any timer may fire
between two exchanges. A member's reaction to an event is computed only once, so a state of the
whole group is a few integers.
"""

import dataclasses
from collections.abc import Iterator
from copy import copy, deepcopy
from dataclasses import dataclass, field
from functools import cache
from itertools import combinations
from string import ascii_lowercase
from typing import NamedTuple
from unittest.mock import patch

from msgspec import msgpack
from msgspec.structs import replace

from meshd.scheduler.jobs.guardian.incarnation import GuardianMemory
from meshd.scheduler.replication import state as raft_state
from meshd.scheduler.replication.leader import SUSPENDED
from meshd.scheduler.replication.raft import HEAD_KEY, RaftNode
from meshd.scheduler.replication.register import REGISTER_KEY
from meshd.scheduler.replication.sleep import GroupSleep
from meshd.scheduler.replication.state import NO_STATE, RaftOutput, StateVersion, hard_states
from protocols.guard import TERM_MAX, RaftMessage, RequestVote
from protocols.types import HOUR, Cid, JobId, NodeId
from tests.scheduler.replication.raft_member import (
    SEALED_KEY,
    TrustingWatch,
    blob_named,
    blobs_in,
    configured,
    register_row,
)
from tests.state_search import SearchResult, search

NOW = HOUR
"""The time of every event. A follower's stored times are 0, so its timeouts have expired."""

FINAL = StateVersion(TERM_MAX, 0)
"""Stands for the state of a job that has ended, which must contain every committed row."""

STATES_MAX = 8_000_000
"""Number of states at which a search fails. They take about 3 GB."""


class Sent(NamedTuple):
    source: NodeId
    to: NodeId
    message: RaftMessage

    def __str__(self) -> str:
        return f"{self.to} receives from {self.source}: {self.message}"


class Local(NamedTuple):
    """An event at one node: timer, restart, or another action of `Guardian.act`."""

    to: NodeId
    action: str

    def __str__(self) -> str:
        return f"{self.to}: {self.action}"


@dataclass(frozen=True)
class Bounds:
    """The limits of a search. The node `a` creates the job."""

    nodes: str = "abc"
    founders: str = "bc"
    """The nodes that vote from the start. The others can be invited as learners."""
    opening: tuple[tuple[str, str], ...] = ()
    """Events before the search, each with the nodes that are connected. It occurs at the first."""
    terms: int = 2
    versions: int = 3
    late: int = 0
    """Number of messages that may arrive late and repeatedly."""
    restarts: int = 0
    wipes: int = 0
    faulty: str = "ac"
    """The nodes that may restart or be wiped. With one fault, `b` would only mirror `c`."""
    candidates: str = "abcde"
    """The nodes whose timer may fire while they do not lead."""
    memberships: tuple[str, ...] = ()
    """The groups to which a leader among their members may change, once the learners are ready."""
    keys: tuple[str, ...] = ("result",)
    """The rows that any leader may propose, with its own name as the value.

    To the register it appends its name instead, so that each value shows its whole history.
    A sealed part is written together with the register, in which a capital letter marks it. It
    reuses one slot, and names a blob of its own, as an updated program does.
    """
    resigning: str = ""
    """The nodes that may hand the lead over to a successor."""
    has_parts: bool = False
    """Whether each row travels in a message of its own."""
    sleeps: bool = False
    """Whether each heartbeat offers sleep, from which a false alarm may wake any member."""


class Led(NamedTuple):
    """The fact that a node has led a term."""

    term: int
    node: NodeId


class Committed(NamedTuple):
    """The fact that a node has taken a state for committed."""

    held: StateVersion
    rows: frozenset[tuple[str, bytes]]


class Read(NamedTuple):
    """The fact that a node would answer with a value of the register."""

    history: str
    has_blob: bool


class Incomplete(NamedTuple):
    """The fact that a node has stored a register, and so counts for it, but lacks a part of it."""

    history: str
    lack: str


Facts = frozenset[Led | Committed | Read | Incomplete]


def history_in(value: bytes | None) -> str:
    """Return the names of the leaders that have written a register, oldest first."""
    return msgpack.decode(value)[1] if value else ""


def blob_of(value: bytes | None) -> Cid | None:
    return msgpack.decode(value)[0] if value else None


class Group(NamedTuple):
    """A state of the search. The members and messages are numbers that `RaftModel` assigns."""

    members: tuple[int, ...]
    just_sent: tuple[int, ...]
    kept: tuple[int, ...]
    facts: Facts
    restarts_left: int
    wipes_left: int


@dataclass
class Guardian:
    """A `RaftNode` with its disk, which are driven as `JobReplicator` drives them."""

    name: NodeId
    founders: dict[NodeId, int]
    disk: dict[str, bytes] = field(default_factory=dict)
    blobs: tuple[Cid, ...] = ()
    starts: int = 0
    sleeps: bool = False

    def start(self) -> None:
        self.starts += 1
        founders = self.founders
        incarnation = GuardianMemory(self.starts).incarnation_for(JobId("job"))
        config = configured(incarnation=incarnation, founders=lambda: founders, hands_over=True)
        self.raft = RaftNode(self.name, JobId("job"), config)
        self.sleep = GroupSleep(self.raft, TrustingWatch())
        if self.disk:
            rows = {key: value for key, value in sorted(self.disk.items()) if key != HEAD_KEY}
            self.raft.restore(hard_states.decode(self.disk[HEAD_KEY]), rows, NOW)
            self.raft.has_blobs = bool(rows)

    def copy(self) -> Guardian:
        """Return an independent copy. It shares what never changes, to save time."""
        raft = self.raft
        shared = (raft.hard_state, raft.config, raft.pace, raft.gaps, raft.admission)
        copies: dict[int, object] = {id(each): each for each in shared}
        copies |= {id(progress): copy(progress) for progress in raft.followers.values()}
        twin = copy(self)
        twin.raft = deepcopy(raft, copies)
        if self.sleeps:
            twin.sleep = deepcopy(self.sleep, copies)
        return twin

    def receive(self, source: NodeId, message: RaftMessage) -> RaftOutput:
        if isinstance(message, RequestVote):
            request = replace(message, incarnation=self.founders.get(self.name))
            if GuardianMemory(self.starts).proves_absence(request):
                self.raft.vouch(2 * NOW)
        return (self.sleep if self.sleeps else self.raft).on_message(source, message, NOW)

    def act(self, action: str) -> RaftOutput:
        raft = self.raft
        match action.split():
            case ["timer"]:
                for progress in raft.followers.values():
                    progress.next_send_at = NOW
                return raft.wake(NOW)
            case ["alarm"]:
                self.sleep.rouse(NOW)
                return RaftOutput()
            case ["create"]:
                return raft.bootstrap({"job": b"job"}, 2 * NOW, NOW, tuple(self.founders))
            case ["resign"]:
                config = dataclasses.replace(raft.config, is_retiring=lambda n, now: n == self.name)
                with patch.object(raft, "config", config):
                    return self.act("timer")
            case ["fetch", outcome]:
                blob = raft.register.awaited[0]
                self._keep_blobs({*self.blobs, blob} if outcome == "succeeds" else {*self.blobs})
                ready = raft.register.end_fetch(blob)
                return self.receive(ready.source, ready.append) if ready else RaftOutput()
            case ["propose", key] if key == REGISTER_KEY:
                history = history_in(raft.register.committed) + self.name
                self._keep_blobs({*self.blobs, blob_named(history)})
                return raft.propose(register_row(history), NOW)
            case ["propose", key] if key == SEALED_KEY:
                history = history_in(raft.register.committed) + self.name.upper()
                rows = register_row(history) | register_row(f"part {history}", key)
                self._keep_blobs({*self.blobs, *blobs_in(rows)})
                return raft.propose(rows, NOW)
            case ["propose", key]:
                return raft.propose({key: self.name.encode()}, NOW)
            case ["invite", names]:
                return raft.set_learners(tuple(map(NodeId, names)), NOW)
            case ["members", names]:
                return raft.change_members(tuple(map(NodeId, names)), NOW)
        self.disk = {"restart": self.disk, "wipe": {}}[action]
        self.start()
        return RaftOutput()

    def _keep_blobs(self, blobs: set[Cid]) -> None:
        self.blobs = self.raft.register.stored_blobs = tuple(sorted(blobs))

    def actions(self, bounds: Bounds) -> Iterator[str]:
        """Yield the local events that can occur now."""
        raft = self.raft
        members = raft.hard_state.members
        if raft.is_leader or self.name in bounds.candidates:
            yield "timer"
        if self.name in bounds.faulty:
            yield from ("restart", "wipe")
        if self.sleep.sleepers:
            yield "alarm"
        if raft.register.deferred:
            yield "fetch succeeds"
            if self.name in bounds.faulty:
                yield "fetch fails"
        if raft.is_leader and self.name in bounds.resigning:
            yield "resign"
        if raft.is_leader and raft.is_committed:
            yield from (f"propose {key}" for key in bounds.keys)
        for group in bounds.memberships if raft.is_membership_committed else ():
            outsiders = "".join(name for name in group if name not in members)
            if self.name in group and outsiders and raft.is_committed:
                are_ready = {*outsiders} <= {*raft.caught_up_learners(0)}
                yield f"members {group}" if are_ready else f"invite {outsiders}"

    def perform(self, output: RaftOutput) -> list[Sent]:
        """Persist an output, forget whatever only times messages, and return what is sent."""
        raft = self.raft
        if raft.rows and not raft.has_blobs:  # The job's files arrive together with its rows.
            output = RaftOutput(output.rows).merge(raft.on_blobs_ready())
        if self.sleeps:
            output = self._with_sleep(output)
        written = self.disk | output.rows
        self.disk = {key: value for key, value in written.items() if value is not None}
        deferred = raft.register.deferred
        named = (*blobs_in(raft.rows), *(deferred.blobs if deferred else ()))
        self._keep_blobs({*self.blobs} & {blob_of(raft.register.committed), *named})
        raft.election_at = 0
        for each in raft.followers.values():
            each.heard_at = each.since = each.timeout_ns = each.extra_ns = 0
            each.unanswered = each.settled = 0
            each.next_send_at = SUSPENDED
            each.sent = NO_STATE
            each.probes = None
            each.is_quote_sent = True
        return [Sent(self.name, *each) for each in output.messages]

    def _with_sleep(self, output: RaftOutput) -> RaftOutput:
        """Add offers and reminders to an output, as if all of their delays were over."""
        sleep = self.sleep
        output = sleep.on_output(output, NOW)
        reminders = sleep.on_output(RaftOutput(), 2 * NOW)
        sleep._active_at = 0
        sleep._next_offer_at = {}
        sleep._unheard_since = {}
        return output.merge(reminders)

    def facts(self) -> Iterator[Led | Committed | Read | Incomplete]:
        raft = self.raft
        if raft.is_leader:
            yield Led(raft.hard_state.term, self.name)
        if raft.is_committed:
            held = FINAL if raft.is_job_ended else raft.hard_state.held
            rows = {key: value for key, value in raft.rows.items() if key != SEALED_KEY}
            history = history_in(rows.pop(REGISTER_KEY, None))
            rows |= {f"write {number}": name.encode() for number, name in enumerate(history)}
            yield Committed(held, frozenset(rows.items()))
        if value := raft.register.committed:
            yield Read(history_in(value), blob_of(value) in self.blobs)
        history = history_in(self.disk.get(REGISTER_KEY))
        part = self.disk.get(SEALED_KEY)
        if history_in(part).removeprefix("part ") != history.rstrip(ascii_lowercase):
            yield Incomplete(history, "its sealed part")
        elif part and blob_of(part) not in self.blobs:
            yield Incomplete(history, "the blob of its sealed part")

    def situations(self) -> set[str]:
        """Name what is remarkable about this state, to show that a search's bounds reach it."""
        raft = self.raft
        state = raft.hard_state
        followers = raft.followers.values()
        holds = {
            "takeover": raft.has_committed_in_term and state.term > 1,
            "admission": any(
                (each.applicant or 0) > 1 and each.holds(state.held) for each in followers
            ),
            "learner": bool(raft.rows) and self.name not in state.voters,
            "joint": bool(state.before),
            "parts": bool(raft._partial.parts),
            "replacement": len(history_in(raft.register.committed)) > 1,
            "reused slot": sum(map(str.isupper, history_in(raft.register.committed))) > 1,
            "starved": raft.register.is_starved,
            "handover": self.name != "a" and bool(raft.rows) and state.voice is None,
            "sleep": len(self.sleep.sleepers) > 1,
            "end": raft.is_job_ended,
        }
        return {name for name, is_true in holds.items() if is_true}

    def identity(self) -> str:
        fields = vars(self.raft).items()
        plain = (
            v for k, v in fields if not callable(v) and k not in ("config", "gaps", "admission")
        )
        pauses = sorted(self.sleep.pauses.items())
        return repr((self.starts, sorted(self.disk.items()), pauses, *plain))


class RaftModel:
    """Generates and checks the states of a group within the given bounds."""

    def __init__(self, bounds: Bounds) -> None:
        self._bounds = bounds
        self._members: list[Guardian] = []
        self._events: list[Sent | Local] = []
        self._numbers: dict[str | Sent | Local, int] = {}
        self._react = cache(self._compute_reaction)
        self._local_events = cache(self._find_local_events)
        self._union = cache(frozenset.union)

    def search(self) -> SearchResult:
        """Search all states for two leaders of a term, or a committed row that is lost."""
        check = cache(breach_in)
        part_bytes = 0 if self._bounds.has_parts else raft_state.PART_BYTES
        with patch.object(raft_state, "PART_BYTES", part_bytes):
            start = self._start()
            return search(start, self._steps, lambda at: check(at.facts), states_max=STATES_MAX)

    def situations(self) -> set[str]:
        return {name for member in self._members for name in member.situations()}

    def _start(self) -> Group:
        bounds = self._bounds
        founders = dict.fromkeys(map(NodeId, bounds.founders), 1)
        members = [Guardian(NodeId(name), founders, sleeps=bounds.sleeps) for name in bounds.nodes]
        for member in members:
            member.start()
        numbers = tuple(map(self._number_member, members))
        group = Group(numbers, (), (), frozenset(), bounds.restarts, bounds.wipes)
        for connected, action in (("a", "create"), *bounds.opening):
            queue = [self._number_event(Local(NodeId(connected[0]), action))]
            for event in queue:
                after = self._after(group, event)
                assert after is not None, "the opening exceeds the bounds"
                group = after
                queue.extend(each for each in group.just_sent if self._events[each].to in connected)
        return group._replace(just_sent=())

    def _steps(self, group: Group) -> Iterator[tuple[object, Group]]:
        events = group.just_sent
        if events:
            yield "what was just sent is lost", Group(group.members, (), *group[2:])
            for event in events if len(group.kept) < self._bounds.late else ():
                kept = tuple(sorted({*group.kept, event}))
                yield "the network keeps a copy of a message", group._replace(kept=kept)
        else:
            events = sum(map(self._local_events, group.members), group.kept)
        for event in events:
            if after := self._after(group, event):
                yield self._events[event], after

    def _after(self, group: Group, number: int) -> Group | None:
        """Return the state that follows an event, or None if it is beyond the bounds."""
        members, _, kept, facts, restarts, wipes = group
        event = self._events[number]
        if isinstance(event, Local):
            restarts -= event.action == "restart"
            wipes -= event.action == "wipe"
        index = self._bounds.nodes.index(event.to)
        if restarts < 0 or wipes < 0 or not (reaction := self._react(members[index], number)):
            return None
        member, sent, new_facts = reaction
        members = (*members[:index], member, *members[index + 1 :])
        return Group(members, sent, kept, self._union(facts, new_facts), restarts, wipes)

    def _compute_reaction(self, of: int, to: int) -> tuple[int, tuple[int, ...], Facts] | None:
        member = self._members[of].copy()
        match self._events[to]:
            case Sent(source, _, message):
                sent = member.perform(member.receive(source, message))
            case Local(_, action):
                sent = member.perform(member.act(action))
        state = member.raft.hard_state
        term = (member.raft.candidacy or state).term
        if term > self._bounds.terms or state.held.version > self._bounds.versions:
            return None
        numbers = tuple(map(self._number_event, sent))
        return self._number_member(member), numbers, frozenset(member.facts())

    def _find_local_events(self, number: int) -> tuple[int, ...]:
        member = self._members[number]
        actions = member.actions(self._bounds)
        return tuple(self._number_event(Local(member.name, action)) for action in actions)

    def _number_member(self, member: Guardian) -> int:
        number = self._numbers.setdefault(member.identity(), len(self._members))
        if number == len(self._members):
            self._members.append(member)
        return number

    def _number_event(self, event: Sent | Local) -> int:
        number = self._numbers.setdefault(event, len(self._events))
        if number == len(self._events):
            self._events.append(event)
        return number


def breach_in(facts: Facts) -> str | None:
    """Describe a breach of Election Safety or State Machine Safety, if the facts show one."""
    leaders = sorted(fact for fact in facts if isinstance(fact, Led))
    for one, other in combinations(leaders, 2):
        if one.term == other.term:
            return f"{one.node} and {other.node} both lead term {one.term}"
    states = sorted((fact.held, sorted(fact.rows)) for fact in facts if isinstance(fact, Committed))
    for (held, rows), (later_held, later_rows) in combinations(states, 2):
        if held == later_held or not {*rows} <= {*later_rows}:
            return f"{dict(rows)} and {dict(later_rows)} are both committed"
    reads = sorted(fact for fact in facts if isinstance(fact, Read))
    for read in reads:
        if not read.has_blob:
            return f"the register {read.history} is read without its blob"
    for read, later in combinations(reads, 2):
        if not later.history.startswith(read.history):
            return f"the registers {read.history} and {later.history} are both read"
    if incomplete := min((fact for fact in facts if isinstance(fact, Incomplete)), default=None):
        return f"the register {incomplete.history} is stored without {incomplete.lack}"
    return None
