"""Tests that the members of a Raft group agree and lose no committed row, whatever fails."""

import pytest

from meshd.scheduler.replication.leader import LEADER_HEARTBEAT_NS
from meshd.scheduler.replication.raft import ELECTION_TIMEOUT_NS
from meshd.scheduler.replication.state import END_KEY
from protocols.guard import AppendReply, RequestVote, VoteReply
from protocols.types import MINUTE, SECOND, NodeId
from tests.scheduler.replication.raft_cluster import JOB, RaftCluster
from tests.scheduler.replication.raft_jobs import finish_job, propose, replicated_cluster
from tests.scheduler.replication.raft_member import gap_waits


def random_fault(cluster: RaftCluster) -> None:
    """Inject or repair a random fault."""
    rng = cluster.rng
    faults = cluster.faults
    nodes = list(cluster.nodes)
    node = rng.choice(nodes)
    member = cluster.nodes[node]
    match rng.randrange(9):
        case 0 | 1 if member.raft is not None:
            cluster.crash(node)
        case 0 | 1 | 2 if member.raft is None and not member.lost:
            cluster.start(node)
        case 3:
            faults.cut_off = frozenset(rng.sample(nodes, rng.randrange(len(nodes))))
        case 4:
            faults.cut_off = frozenset()
        case 5:
            faults.loss, faults.repeated, faults.delayed = (
                rng.choice((0, 0.1, 0.4)) for _ in range(3)
            )
        case 6 if member.raft is not None and member.raft.is_leader:
            members = rng.sample(nodes, rng.choice((1, 3, 5)))
            wanted = tuple(dict.fromkeys((node, *members)))
            cluster.perform(node, member.raft.set_learners(wanted[1:], cluster.now))
            cluster.run(2)
            if cluster.nodes[node].raft is member.raft is not None and member.raft.is_leader:
                ready = {
                    node,
                    *member.raft.hard_state.members,
                    *member.raft.caught_up_learners(cluster.now),
                }
                chosen = tuple(name for name in wanted if name in ready)
                cluster.perform(node, member.raft.change_members(chosen, cluster.now))
    for leader in cluster.up():
        if cluster.raft_of(leader).is_leader:
            propose(cluster, leader, f"shard {rng.randrange(12)}")
    cluster.run(rng.choice((0.01, 0.1, 1, 5, 20)), deaths=rng.choice((0, 0, 0.02)))


@pytest.mark.long
def test_no_committed_result_changes_or_is_lost_under_random_faults() -> None:
    terms = 0
    for seed in range(70):
        cluster = replicated_cluster("abc" if seed % 2 else "abcde", "fg", seed)
        for _ in range(40):
            random_fault(cluster)
        finish_job(cluster)
        terms += len(cluster.terms)
    assert terms > 100, "the faults should cause many changes of leader"


def test_a_new_member_counts_once_it_has_stored_the_state_that_names_it() -> None:
    cluster = replicated_cluster("a", "bc")
    a = cluster.raft_of("a")
    cluster.perform("a", a.set_learners((NodeId("b"), NodeId("c")), cluster.now))
    cluster.run(1)
    assert len(a.caught_up_learners(cluster.now)) == 2 and a.is_membership_committed
    cluster.faults.cut_off = frozenset({NodeId("a")})
    cluster.perform("a", a.change_members((NodeId("a"), NodeId("b"), NodeId("c")), cluster.now))
    cluster.run(1)
    assert (
        len(a.hard_state.members) == 3 and a.has_committed_in_term and not a.is_membership_committed
    )
    cluster.faults.cut_off = frozenset()
    cluster.run(5)
    assert a.is_membership_committed


def test_another_node_leads_soon_after_the_leader_is_lost_for_good() -> None:
    cluster = replicated_cluster("abc", "d")
    propose(cluster, "a", "shard 1")
    cluster.run(0.1)
    cluster.crash("a", for_good=True)
    cluster.run((ELECTION_TIMEOUT_NS + LEADER_HEARTBEAT_NS) / SECOND + 2)
    leader = cluster.leader()
    assert leader is not None and leader.is_committed and "shard 1" in leader.rows
    cluster.gather("bcd")
    assert leader.hard_state.members == ("b", "c", "d") and leader.hard_state.before == ()
    cluster.crash("b" if leader.me == "c" else "c", for_good=True)
    finish_job(cluster)


def test_a_planned_gap_deposes_no_leader() -> None:
    cluster = replicated_cluster()
    gap_until = cluster.now + 5 * MINUTE
    for node in "abc":
        cluster.raft_of(node).gaps = gap_waits(gap_ns=lambda node, at: max(0, gap_until - at))
    cluster.run(2)
    cluster.faults.cut_off = frozenset({NodeId("a")})
    cluster.run(290)
    assert [cluster.raft_of(node).hard_state.term for node in "abc"] == [1, 1, 1]
    cluster.faults.cut_off = frozenset()
    cluster.run(60)
    assert cluster.raft_of("a").is_leader and cluster.leaders == {1: "a"}


def test_a_node_that_was_cut_off_deposes_no_leader_when_it_is_back() -> None:
    cluster = replicated_cluster()
    cluster.faults.cut_off = frozenset({NodeId("c")})
    cluster.run(120)
    cluster.faults.cut_off = frozenset()
    cluster.run(60)
    assert cluster.raft_of("a").is_leader and cluster.raft_of("c").hard_state.term == 1


def test_a_minority_commits_nothing_and_adopts_the_state_of_the_majority() -> None:
    cluster = replicated_cluster()
    cluster.faults.cut_off = frozenset({NodeId("a")})
    propose(cluster, "a", "shard 1")
    cluster.run(20)
    leader = cluster.leader()
    assert leader is not None and leader.me != "a" and not cluster.raft_of("a").is_committed
    propose(cluster, leader.me, "shard 1")
    cluster.run(1)
    cluster.faults.cut_off = frozenset()
    cluster.run(60)
    assert cluster.raft_of("a").rows == leader.rows


def test_members_change_only_with_a_majority_of_those_before() -> None:
    cluster = replicated_cluster("abc", "de")
    a = cluster.raft_of("a")
    cluster.perform("a", a.set_learners((NodeId("d"), NodeId("e")), cluster.now))
    cluster.run(1)
    assert a.caught_up_learners(cluster.now) == ("d", "e")
    cluster.faults.cut_off = frozenset({NodeId("b"), NodeId("c")})
    cluster.perform("a", a.change_members((NodeId("a"), NodeId("d"), NodeId("e")), cluster.now))
    cluster.run(5)
    assert not a.is_committed, "b and c are still a quorum of the old members"


def test_a_vote_outlives_a_crash() -> None:
    cluster = replicated_cluster()
    held = cluster.raft_of("c").hard_state.held
    output = cluster.raft_of("c").on_message(
        NodeId("b"), RequestVote(JOB, 2, *held, trial=False), cluster.now + MINUTE
    )
    assert [
        message.granted for _, message in output.messages if isinstance(message, VoteReply)
    ] == [True]
    cluster.perform("c", output, dies=True)
    output_after_restart = cluster.start("c").on_message(
        NodeId("a"), RequestVote(JOB, 2, *held, trial=False), cluster.now + MINUTE
    )
    assert [
        message.granted
        for _, message in output_after_restart.messages
        if isinstance(message, VoteReply)
    ] == [False]


@pytest.mark.parametrize("key", ["shard 1", END_KEY])
def test_a_leader_restarted_on_an_old_disk_copy_catches_up(key: str) -> None:
    """The stale leader must step down instead of sending its followers an older state forever."""
    cluster = replicated_cluster()
    old = dict(cluster.nodes[NodeId("a")].disk)
    propose(cluster, "a", key)
    cluster.run(5)
    cluster.crash("a")
    cluster.nodes[NodeId("a")].disk = old
    cluster.start("a").has_blobs = False  # the blobs of an ended job have been released
    cluster.run(30)
    rows = [cluster.raft_of(node).rows for node in "abc"]
    assert key in rows[0] and rows[0] == rows[1] == rows[2]


def test_followers_give_no_grace_to_a_leader_that_asks_for_votes() -> None:
    cluster = replicated_cluster()
    old = dict(cluster.nodes[NodeId("a")].disk)
    propose(cluster, "a", "shard 1")
    cluster.run(5)
    for node in "bc":
        cluster.raft_of(node).gaps = gap_waits(grace_ns=lambda node, at: MINUTE)
    cluster.crash("a")
    cluster.nodes[NodeId("a")].disk = old
    cluster.start("a")
    cluster.run(50)
    assert "shard 1" in cluster.raft_of("a").rows


@pytest.mark.parametrize("has_late_reply", [True, False])
@pytest.mark.parametrize("has_completed", [True, False])
def test_a_restarted_leader_without_files_fails_only_an_unfinished_job(
    has_completed: bool, has_late_reply: bool
) -> None:
    cluster = replicated_cluster()
    propose(cluster, "a", "shard 1")
    cluster.run(5)
    leader = cluster.raft_of("a")
    state = leader.hard_state
    rows = dict(leader.rows)
    if has_completed:
        propose(cluster, "a", END_KEY)
        cluster.run(5)
    end = leader.rows.get(END_KEY, b"failed")
    cluster.crash("a")
    leader = cluster.start("a")
    leader.restore(state, rows, cluster.now)
    leader.has_blobs = False
    if has_late_reply:  # A relay has held it since before the job's end.
        late = AppendReply(leader.job, state.term, *state.held, state.settled, True, False)
        leader.on_message(NodeId("b"), late, cluster.now)
    assert not leader.propose({END_KEY: b"failed"}, cluster.now).rows
    cluster.run(30)
    assert [cluster.raft_of(node).rows[END_KEY] for node in "abc"] == [end] * 3


def test_a_new_leader_commits_inherited_rows_before_they_count() -> None:
    cluster = replicated_cluster("abcde")
    cluster.faults.cut_off = frozenset({NodeId("a"), NodeId("b")})
    propose(cluster, "a", "shard 1")
    cluster.run(1)
    cluster.crash("a", for_good=True)
    cluster.faults.cut_off = frozenset()
    b = cluster.raft_of("b")
    while not b.is_leader:
        cluster.run(0.01)
    assert "shard 1" in b.rows and not b.is_committed
    cluster.run(1)
    assert b.is_committed


def test_simultaneous_results_are_committed_together() -> None:
    cluster = replicated_cluster()
    before = cluster.messages_sent
    for shard in range(1_000):
        propose(cluster, "a", f"shard {shard}")
    cluster.run(0.5)
    assert cluster.raft_of("a").is_committed and len(cluster.raft_of("b").rows) >= 1_000
    assert cluster.messages_sent - before < 20


def test_a_large_state_is_sent_in_parts() -> None:
    cluster = replicated_cluster()
    rows = {f"spec {part}": bytes([part]) * 60_000 for part in range(30)}
    cluster.faults.loss = 0.3
    cluster.perform("a", cluster.raft_of("a").propose(rows, cluster.now))
    cluster.run(120)
    assert cluster.raft_of("b").rows.items() >= rows.items()


@pytest.mark.parametrize("names", ["abc", "abcde"])
@pytest.mark.parametrize("hands_over", [True, False])
def test_a_named_successor_is_elected_without_an_election_timeout(names, hands_over):
    cluster = RaftCluster(names, seed=1)
    retiring = set()
    first = cluster.start("a", hands_over=hands_over, is_retiring=lambda n, now: n in retiring)
    for name in names[1:]:
        cluster.start(name)
    cluster.perform("a", first.bootstrap({"job": b"job"}, 2 * cluster.now, cluster.now))
    cluster.gather(names)
    retiring.update("ab")
    cluster.run(2.5)
    assert cluster.leader() is (cluster.raft_of("c") if hands_over else None)
