"""Tests that Raft's timers leave software its real time when the mission clock runs fast."""

from meshd.base.waits import Pace
from meshd.scheduler.replication.leader import LEADER_HEARTBEAT_NS, RETRY_NS
from meshd.scheduler.replication.raft import ELECTION_TIMEOUT_NS, STAGGER_NS, RaftNode
from meshd.scheduler.replication.state import RaftOutput
from protocols.types import HOUR, SECOND, Instant, JobId, NodeId
from tests.scheduler.replication.raft_member import configured, gap_waits

SPEED = 300
"""The speed of the mission clock in these tests."""

T0 = 10 * HOUR
"""Mission time at which each test starts."""

A = NodeId("a")
B = NodeId("b")


def deliver(output: RaftOutput, source: RaftNode, to: RaftNode, now: Instant = T0) -> RaftOutput:
    ((_, message),) = output.messages
    return to.on_message(source.me, message, now)


def new_group() -> tuple[RaftNode, RaftNode, RaftOutput]:
    """Return a leader, its only follower, and the append that has not been delivered yet."""
    leader, follower = (RaftNode(me, JobId("job"), configured(pace=Pace(SPEED))) for me in (A, B))
    return leader, follower, leader.bootstrap({"row": b""}, T0 + 10 * HOUR, T0, (B,))


def settle(leader: RaftNode, follower: RaftNode, append: RaftOutput) -> None:
    """Exchange messages until the follower is up to date, and has heard its leader once more."""
    first = append
    while append.messages:
        append = deliver(deliver(append, leader, follower), follower, leader)
    deliver(first, leader, follower)


def test_an_append_is_retransmitted_after_a_real_second() -> None:
    leader, _, _ = new_group()
    assert leader.next_deadline() == T0 + SPEED * RETRY_NS


def test_heartbeats_keep_their_real_interval() -> None:
    leader, follower, append = new_group()
    settle(leader, follower, append)
    assert leader.next_deadline() == T0 + SPEED * LEADER_HEARTBEAT_NS


def test_the_election_timeout_and_an_election_round_keep_their_real_length() -> None:
    leader, follower, append = new_group()
    settle(leader, follower, append)
    election_at = T0 + SPEED * (ELECTION_TIMEOUT_NS + STAGGER_NS)
    assert follower.next_deadline() == election_at
    follower.wake(election_at)
    assert follower.is_candidate
    assert follower.next_deadline() == election_at + SPEED * (SECOND + STAGGER_NS)


def test_a_gap_within_the_stretched_election_timeout_excuses_the_leader() -> None:
    leader, follower, append = new_group()
    settle(leader, follower, append)
    gap_end = T0 + SPEED * ELECTION_TIMEOUT_NS // 2
    follower.gaps = gap_waits(gap_ns=lambda node, at: max(0, gap_end - at))
    follower.wake(T0 + SPEED * (ELECTION_TIMEOUT_NS + STAGGER_NS))
    assert not follower.is_candidate


def test_a_follower_counts_as_silent_only_after_real_time() -> None:
    leader, _, _ = new_group()
    assert leader.unresponsive(T0 + SPEED * SECOND, SECOND) == ()
    assert leader.unresponsive(T0 + SPEED * SECOND + 1, SECOND) == (B,)
