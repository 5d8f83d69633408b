"""Tests that a small job needs few round trips.

Small inputs are pushed with the offer, and the job's end is committed with its last result.
"""

import pytest

from meshd.network.blobs.requests import PieceRequests
from meshd.scheduler.jobs.states import JobStatus
from meshd.scheduler.replication.raft import HEAD_KEY
from meshd.scheduler.replication.state import END_KEY
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.cid import cid_of
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import SECOND, Cid, JobId, NodeId
from sim.world import World
from tests.scheduler.jobs.ring_worlds import ring, status
from tests.scheduler.replication.raft_cluster import RaftCluster


def run(world: World, *inputs: bytes, sink: str = "a") -> JobId:
    shards = tuple(ShardSpec(cid_of(data)) for data in inputs)
    spec = JobSpec("quick", "onnx", shards, world.host(sink).id, estimate_s=1.0)
    job = world.submit("a", spec, inputs)
    world.run_for(10 * SECOND)
    assert status(world, job) is JobStatus.COMPLETED
    return job


@pytest.fixture
def requested_blobs(monkeypatch: pytest.MonkeyPatch) -> list[Cid]:
    """Return a list that records every blob that any node requests from another."""
    cids: list[Cid] = []
    send_request = PieceRequests._send

    def record_request(self, fetch, *rest, **options):  # type: ignore[no-untyped-def]
        cids.append(fetch.cid)
        return send_request(self, fetch, *rest, **options)

    monkeypatch.setattr(PieceRequests, "_send", record_request)
    return cids


@pytest.mark.long
@pytest.mark.parametrize("sink", ["a", "d"])
def test_small_inputs_and_outputs_are_not_requested(requested_blobs: list[Cid], sink: str) -> None:
    run(ring(), b"one", b"two", b"three", sink=sink)
    assert requested_blobs == []


@pytest.mark.long
def test_large_inputs_are_requested(requested_blobs: list[Cid]) -> None:
    large = bytes(PUSHED_BYTES_MAX + 1)
    run(ring(), large)
    assert set(requested_blobs) == {cid_of(large)}


def test_the_end_of_a_job_is_committed_with_its_last_result() -> None:
    world = ring()
    job = run(world, b"input")
    raft = world.node("a").scheduler.replicator.replicas[job].raft
    assert raft._leader is not None
    written = raft._leader.changed
    assert written["shard/0"] == written[END_KEY]
    assert len(raft.hard_state.members) == 3


def test_a_state_is_on_disk_before_it_is_acknowledged() -> None:
    cluster = RaftCluster("ab", seed=1)
    for name in "ab":
        cluster.start(name)
    leader = cluster.raft_of("a")
    follower = cluster.raft_of("b")
    cluster.perform("a", leader.bootstrap({"spec": b"job"}, cluster.now + 60 * SECOND, cluster.now))
    ((_, message),) = leader.set_learners((NodeId("b"),), cluster.now).messages
    follower.on_message(NodeId("a"), message, cluster.now)  # its rows may not be on disk yet
    output = follower.on_blobs_ready()
    assert HEAD_KEY in output.rows and len(output.messages) == 1
