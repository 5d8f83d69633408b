"""A simulated Raft group for one job, on a network that drops, duplicates and delays messages."""

import heapq
from collections.abc import Collection
from dataclasses import dataclass, field
from random import Random
from typing import Any

from meshd.scheduler.placement.load_beacon import BEACON_TTL_NS
from meshd.scheduler.replication.raft import HEAD_KEY, RaftNode
from meshd.scheduler.replication.reconfiguration import MembershipChange
from meshd.scheduler.replication.state import RaftOutput, StateVersion, hard_states
from protocols.guard import AppendRows, RaftMessage
from protocols.types import MILLISECOND, SECOND, JobId, NodeId
from tests.scheduler.replication.raft_member import configured

JOB = JobId("job")
"""The id of the job that the group replicates."""

LIGHT_NS = 20 * MILLISECOND
"""The one-way delay between any two nodes, in the absence of faults."""


@dataclass(slots=True)
class Faults:
    """The probabilities of message loss, duplication and delay, and the partitioned nodes."""

    loss: float = 0.0
    repeated: float = 0.0
    delayed: float = 0.0
    cut_off: frozenset[NodeId] = frozenset()


@dataclass(slots=True)
class ClusterNode:
    """A simulated node, whose disk survives when a crash destroys its `RaftNode`."""

    disk: dict[str, bytes] = field(default_factory=dict)
    raft: RaftNode | None = None
    life: int = 0
    lost: bool = False
    known_until: int = 0
    membership: MembershipChange = field(default_factory=MembershipChange)


class RaftCluster:
    """Runs a Raft group in virtual time, and checks its safety after every step.

    There must be at most one leader per term, and a committed row must be unchanged in every later
    committed state. Tests propose values that are unique to the leader, so conflicts are visible.
    """

    def __init__(self, names: str, seed: int) -> None:
        self.rng = Random(seed)
        self.now = 1_000 * SECOND
        self.faults = Faults()
        self.nodes = {NodeId(name): ClusterNode() for name in names}
        self.settled: dict[str, tuple[StateVersion, bytes]] = {}
        """Every row ever committed, by key: the first state that committed it, and its value."""
        self.leaders: dict[int, NodeId] = {}
        self.terms: set[int] = set()
        self.messages_sent = 0
        self._queue: list[tuple[int, int, NodeId, int, NodeId, RaftMessage]] = []
        self._count = 0

    def wait(self, node: NodeId, at: int) -> int:
        return LIGHT_NS

    def up(self) -> list[NodeId]:
        return [node for node, member in self.nodes.items() if member.raft is not None]

    def raft_of(self, node: str) -> RaftNode:
        raft = self.nodes[NodeId(node)].raft
        assert raft is not None
        return raft

    def start(self, node: str, **changes: Any) -> RaftNode:
        member = self.nodes[NodeId(node)]
        assert member.raft is None and not member.lost
        member.life += 1
        config = configured(trip_ns=self.wait, incarnation=member.life, **changes)
        member.raft = RaftNode(NodeId(node), JOB, config)
        if HEAD_KEY in member.disk:
            rows = {key: value for key, value in member.disk.items() if key != HEAD_KEY}
            member.raft.restore(hard_states.decode(member.disk[HEAD_KEY]), rows, self.now)
            member.raft.has_blobs = bool(rows)
        return member.raft

    def crash(self, node: str, *, for_good: bool = False) -> None:
        member = self.nodes[NodeId(node)]
        member.raft = None
        member.life += 1
        member.lost = for_good
        member.known_until = self.now + BEACON_TTL_NS

    def leader(self) -> RaftNode | None:
        """Return the running leader with the highest term, or None if there is no leader."""
        leaders = [self.raft_of(node) for node in self.up() if self.raft_of(node).is_leader]
        return max(leaders, key=lambda raft: raft.hard_state.term, default=None)

    def outlives(self, node: str) -> bool:
        """Return whether every current membership would keep its quorum if `node` were lost."""
        heads = [
            hard_states.decode(s.disk[HEAD_KEY]) for s in self.nodes.values() if len(s.disk) > 1
        ]
        living = {name for name, member in self.nodes.items() if not member.lost and name != node}
        committed_states = (head.held for head in heads if head.settled == head.held.version)
        last = max(committed_states, default=StateVersion())
        return all(head.is_majority(living) for head in heads if head.held >= last)

    def perform(self, node: str, output: RaftOutput, *, dies: bool = False) -> None:
        """Persist a node's output and send its messages. With `dies`, crash it between the two."""
        me = NodeId(node)
        for key, value in output.rows.items():
            if value is None:
                self.nodes[me].disk.pop(key, None)
            else:
                self.nodes[me].disk[key] = value
        if dies:
            self.crash(node)
            return
        for to, message in output.messages:
            self._send(me, to, message)
        self._check_committed(me)

    def _send(self, source: NodeId, to: NodeId, message: RaftMessage) -> None:
        self.messages_sent += 1
        faults = self.faults
        rng = self.rng
        if (source in faults.cut_off) != (to in faults.cut_off) or rng.random() < faults.loss:
            return
        for _ in range(1 + (rng.random() < faults.repeated)):
            delay_ns = rng.randrange(20 * SECOND) if rng.random() < faults.delayed else 0
            self._count += 1
            at = self.now + LIGHT_NS + delay_ns
            entry = (at, self._count, to, self.nodes[to].life, source, message)
            heapq.heappush(self._queue, entry)

    def _check_committed(self, node: NodeId) -> None:
        """Check that a term has one leader, and that no committed row is lost or changed."""
        raft = self.raft_of(node)
        if raft.is_leader:
            term = raft.hard_state.term
            assert self.leaders.setdefault(term, node) == node, f"term {term} has two leaders"
        if raft.is_committed and raft.is_leader:
            held = raft.hard_state.held
            for key, (since, value) in self.settled.items():
                assert since > held or raft.rows.get(key) == value, f"{node} lost {key}"
            for key, value in raft.rows.items():
                first, known = self.settled.get(key, (held, value))
                assert known == value, f"{key} was accepted twice"
                self.settled[key] = min(first, held), value
            self.terms.add(raft.hard_state.term)

    def run(self, seconds: float, deaths: float = 0.0) -> None:
        """Advance virtual time. `deaths` is the probability that a message crashes its receiver."""
        until = self.now + round(seconds * SECOND)
        while True:
            wakes = [
                (due, node)
                for node in self.up()
                if (due := self.raft_of(node).next_deadline()) is not None
            ]
            wake = min(wakes, default=None)
            next_message = self._queue[0] if self._queue else None
            if (
                next_message is not None
                and (wake is None or next_message[0] <= wake[0])
                and next_message[0] <= until
            ):
                at, _, to, _, source, message = heapq.heappop(self._queue)
                self.now = max(self.now, at)
                if self.nodes[to].raft is not None:
                    self._deliver(to, source, message, dies=self.rng.random() < deaths)
            elif wake is not None and wake[0] <= until:
                self.now = max(self.now, wake[0])
                self.perform(wake[1], self.raft_of(wake[1]).wake(self.now))
                assert (self.raft_of(wake[1]).next_deadline() or until) > self.now
            else:
                self.now = until
                return

    def _deliver(self, to: NodeId, source: NodeId, message: RaftMessage, *, dies: bool) -> None:
        raft = self.raft_of(to)
        self.perform(to, raft.on_message(source, message, self.now), dies=dies)
        if not dies and isinstance(message, AppendRows) and raft.rows and not raft.has_blobs:
            self.perform(to, raft.on_blobs_ready())

    def tend(self, seconds: float, wanted: int) -> None:
        """Advance the time while the leader maintains `wanted` members.

        Lost nodes count as candidates for as long as their last beacons are valid.
        """

        def find_replicas(excluded: Collection[NodeId]) -> list[NodeId]:
            known = [n for n, s in self.nodes.items() if not s.lost or self.now < s.known_until]
            return self.rng.sample(
                free_nodes := [n for n in known if n not in excluded], len(free_nodes)
            )

        until = self.now + round(seconds * SECOND)
        while self.now < until:
            self.run(min(0.25, (until - self.now) / SECOND))
            for node in self.up():
                member = self.nodes[node]
                raft = self.raft_of(node)
                member.membership = member.membership if raft.is_leader else MembershipChange()
                member.membership.wanted = wanted
                if raft.is_leader:
                    self.perform(node, member.membership.update(raft, find_replicas, self.now))

    def gather(self, names: str) -> None:
        """Have the leader add the nodes in `names` as learners, and then make them the members."""
        raft = self.leader()
        assert raft is not None
        me = raft.me
        self.perform(me, raft.set_learners(tuple(NodeId(n) for n in names if n != me), self.now))
        self.run(1)
        self.perform(me, raft.change_members(tuple(NodeId(name) for name in names), self.now))
        self.run(1)

    def all_ended(self) -> bool:
        return all(self.raft_of(node).is_job_ended for node in self.up())
