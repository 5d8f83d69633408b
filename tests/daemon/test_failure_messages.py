"""Tests what users are told of failed shards, of nodes that have left, and of full stores."""

import pytest
from trio.to_thread import run_sync

from meshd.client.connection import Client
from meshd.cluster.cluster import Cluster
from meshd.core import VerdictChanged
from meshd.daemon.handlers import disk
from meshd.daemon.health import ADVICE
from meshd.network.files.pattern_check import MatchedFile, check_pattern
from meshd.node.requests.job_waits import describe_room
from meshd.routing.plan_router import PlanRouter
from meshd.scheduler.jobs.states import JobStatus
from protocols.errors import MeshError
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import NodeId
from tests.daemon.conftest import DaemonGroup, until
from tests.daemon.daemon_jobs import commands, job_of, submit


@pytest.mark.long
@pytest.mark.parametrize("keep_going", [False, True])
async def test_a_failed_shard_shows_its_node_and_run_time(group: DaemonGroup, keep_going) -> None:
    a = await group.up("a", commands("a"))
    shards = (ShardSpec(command=("sh", "-c", "sleep 0.1; exit 3")),)
    submit(a, "bad", JobSpec("bad", "command", shards, retries=0, keep_going=keep_going))
    await until(lambda: bool(view := job_of(a, "bad")) and view.row.status is JobStatus.FAILED)
    (shard,) = (await run_sync(Client(a.home).get, "/v1/jobs/bad"))["shard_list"]
    assert shard["failed"] and shard["holder_name"] == "a" and shard["wall_ms"] >= 100


def test_a_node_that_left_is_called_gone_only_if_it_returns_and_fails() -> None:
    router = PlanRouter(Cluster(NodeId("a")))
    node = NodeId("b")
    router.handle(VerdictChanged(node, "gone", has_left=True), 0)
    assert router.cluster.directory.is_gone(node)
    assert router.cluster.directory.describe_absence(node) == "has left"
    router.handle(VerdictChanged(node, "alive"), 0)
    router.handle(VerdictChanged(node, "gone"), 0)
    assert router.cluster.directory.describe_absence(node) == "is gone"


@pytest.mark.parametrize(("copy", "words"), [(None, "that have left: b"), (1, "b, which has left")])
def test_a_refused_pattern_says_that_the_holder_has_left(copy: int | None, words: str) -> None:
    file = MatchedFile("x", "cid", 1, "b", "b", copy, is_gone=True, has_left=True)
    with pytest.raises(MeshError, match=words):
        check_pattern("x", [file], [])


def test_advice_on_room_names_file_rm_and_never_job_cancel() -> None:
    codes = ("store-filling", "store-full", "files-full", "file-refused")
    of_disk = " ".join(disk._ADVICE.values())
    for advice in (*(ADVICE[code] for code in codes), describe_room("a", "store-full"), of_disk):
        assert "meshd file rm" in advice and "job cancel" not in advice
