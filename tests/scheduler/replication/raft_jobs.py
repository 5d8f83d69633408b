"""Starts a job on a simulated Raft group, proposes rows and runs the job to its end."""

from meshd.scheduler.replication.state import END_KEY
from protocols.types import HOUR
from tests.scheduler.replication.raft_cluster import RaftCluster


def replicated_cluster(names: str = "abc", others: str = "", seed: int = 1) -> RaftCluster:
    """Return a cluster in which `a` has started the job and `names` are the members."""
    cluster = RaftCluster(names + others, seed)
    for name in names + others:
        cluster.start(name)
    cluster.perform(
        "a", cluster.raft_of("a").bootstrap({"spec": b"job"}, cluster.now + HOUR, cluster.now)
    )
    cluster.gather(names)
    assert cluster.raft_of("a").hard_state.members == tuple(names)
    return cluster


def propose(cluster: RaftCluster, node: str, key: str) -> None:
    """Propose a row whose value is unique to this node, its term and the current time."""
    raft = cluster.raft_of(node)
    value = f"{node} {raft.hard_state.term} {cluster.now}".encode()
    cluster.perform(node, raft.propose({key: value}, cluster.now))


def finish_job(cluster: RaftCluster) -> None:
    """Restart every node that can restart, and check that the job ends on all members."""
    cluster.faults.cut_off = frozenset()
    cluster.faults.loss = 0
    cluster.faults.repeated = 0
    cluster.faults.delayed = 0
    for node, member in cluster.nodes.items():
        if member.raft is None and not member.lost:
            cluster.start(node)
    for _ in range(20):
        cluster.run(10)
        leader = cluster.leader()
        if leader is not None and leader.is_committed:
            break
    assert leader is not None and leader.is_committed, "a majority that can talk has a leader"
    propose(cluster, leader.me, END_KEY)
    cluster.run(60)
    members = [node for node in leader.hard_state.voters if cluster.nodes[node].raft]
    assert all(cluster.raft_of(node).is_job_ended for node in members), (
        "all know that the job is over"
    )
    assert len({str(sorted(cluster.raft_of(node).rows.items())) for node in members}) == 1
