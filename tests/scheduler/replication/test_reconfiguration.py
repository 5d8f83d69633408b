"""Tests that a Raft group elects a leader and replaces lost members while it has a quorum."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshd.scheduler.replication.reconfiguration import GONE_NS, LOOK_NS, SPARE_NS, best_members
from protocols.types import HOUR, SECOND, NodeId
from tests.scheduler.replication.raft_cluster import RaftCluster
from tests.scheduler.replication.raft_jobs import finish_job, replicated_cluster

NODES = "abcdefghijklm"
"""The one-letter names of the nodes in the cluster."""

pauses = st.sampled_from((0.03, 0.1, 1.0, 5.0, 35.0))
faults = st.sampled_from(("lost", "lost", "lost", "crashed", "back", "cut", "healed"))
steps = st.lists(
    st.tuples(pauses, st.lists(st.tuples(faults, st.sampled_from(NODES)), max_size=4)), max_size=8
)


def started_cluster(wanted: int, seconds: float) -> RaftCluster:
    """Return a cluster in which `a` has started the job and recruited members for `seconds`."""
    cluster = RaftCluster(NODES, seed=wanted)
    for node in NODES:
        cluster.start(node)
    cluster.perform(
        "a", cluster.raft_of("a").bootstrap({"spec": b"job"}, cluster.now + HOUR, cluster.now)
    )
    cluster.tend(seconds, wanted)
    return cluster


def apply_fault(cluster: RaftCluster, fault: str, node: str) -> None:
    """Apply a fault. A node is lost permanently only if the group keeps its quorum without it."""
    member = cluster.nodes[NodeId(node)]
    match fault:
        case "lost" if not member.lost and cluster.outlives(node):
            cluster.crash(node, for_good=True)
        case "crashed" if member.raft is not None:
            cluster.crash(node)
        case "back" if member.raft is None and not member.lost:
            cluster.start(node)
        case "cut":
            cluster.faults.cut_off ^= {NodeId(node)}
        case "healed":
            cluster.faults.cut_off = frozenset()


@pytest.mark.long
@pytest.mark.extended
@settings(max_examples=40)
@given(wanted=st.sampled_from((3, 5, 7)), first=pauses, steps=steps)
def test_a_job_ends_while_most_of_its_guardians_live(
    wanted: int, first: float, steps: list[tuple[float, list[tuple[str, str]]]]
) -> None:
    cluster = started_cluster(wanted, first)
    for seconds, step_faults in steps:
        for fault, node in step_faults:
            apply_fault(cluster, fault, node)
        cluster.tend(seconds, wanted)
    cluster.faults.cut_off = frozenset()
    for node, member in cluster.nodes.items():
        if member.raft is None and not member.lost:
            cluster.start(node)
    cluster.tend((2 * GONE_NS + 6 * LOOK_NS) / SECOND, wanted)
    leader = cluster.leader()
    assert leader is not None and leader.is_committed and not leader.hard_state.before
    finish_job(cluster)


def test_a_lost_learner_does_not_join_though_it_had_caught_up() -> None:
    """Four of six learners are lost. Promoting them would leave the group without a quorum."""
    cluster = started_cluster(7, 0.02)
    a = cluster.raft_of("a")
    cluster.run(0.5)
    ready = a.caught_up_learners(cluster.now)
    assert len(ready) == 6 and a.hard_state.members == ("a",)
    for node in ready[:4]:
        cluster.crash(node, for_good=True)
    cluster.run(4)
    assert a.caught_up_learners(cluster.now) == ready[4:]
    cluster.tend(10, 7)
    assert (
        a.is_committed
        and len(a.hard_state.members) == 7
        and not {*ready[:4]} & {*a.hard_state.members}
    )


def test_a_learner_is_dismissed_some_time_after_the_silent_member_has_returned() -> None:
    cluster = replicated_cluster("abc", "d")
    a = cluster.raft_of("a")
    cluster.faults.cut_off = frozenset({NodeId("c"), NodeId("d")})
    cluster.tend(GONE_NS / SECOND + 10, 3)
    cluster.faults.cut_off = frozenset({NodeId("d")})
    cluster.run(10)
    cluster.faults.cut_off = frozenset()
    cluster.tend(SPARE_NS / SECOND - 30, 3)
    assert a.others == ("b", "c", "d") and cluster.raft_of("d").rows
    cluster.tend(40, 3)
    assert a.others == ("b", "c") and not cluster.raft_of("d").rows


def test_a_member_that_fell_behind_votes_for_an_unknown_member() -> None:
    """`c` missed that `d` replaced `b`. Once `a` is lost, only `c` and `d` can form a quorum."""
    cluster = replicated_cluster("abc", "d")
    a = cluster.raft_of("a")
    cluster.perform("a", a.set_learners((NodeId("d"),), cluster.now))
    cluster.run(1)
    cluster.faults.cut_off = frozenset({NodeId("c")})
    cluster.perform("a", a.change_members((NodeId("a"), NodeId("c"), NodeId("d")), cluster.now))
    cluster.run(1)
    assert a.is_committed and a.hard_state.members == ("a", "c", "d")
    cluster.crash("a", for_good=True)
    cluster.faults.cut_off = frozenset()
    cluster.run(30)
    assert cluster.raft_of("d").is_leader and cluster.raft_of("d").is_committed


def test_a_smaller_membership_is_chosen_where_it_survives_more_losses() -> None:
    members = tuple(map(NodeId, "abcdefg"))
    assert best_members(members, members[:5], (), 7) == members[:5], "five of five, not of seven"
    assert best_members(members, members[:6], (), 7) == (), (
        "four of six is as good as three of five"
    )
    assert best_members(members, members[:3], (), 7) == (), "no quorum is left to commit a change"
