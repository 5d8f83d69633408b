"""Tests of graceful shutdown: other nodes take over at once and do not treat it as a crash."""

import msgspec
import pytest

from meshd.core import JobSubmitted, ReportJob
from meshd.daemon import shutdown
from meshd.daemon.api.schema import DrainAnswer, StopAnswer
from meshd.daemon.driver import Notification
from meshd.host.config import Config
from meshd.scheduler.jobs.states import Phase
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import JobId
from tests import patience
from tests.daemon.conftest import DaemonGroup, until

pytestmark = pytest.mark.long


async def test_a_daemon_that_stops_returns_its_shards_and_counts_as_left(
    group: DaemonGroup,
) -> None:
    """A daemon that crashed would hold its leases for another 6 s and be declared dead."""
    job = JobId("long")
    worker = {"allow_command": True}
    a = await group.up("a", Config(name="a", slots=0))
    b = await group.up("b", Config(name="b", **worker))  # type: ignore[arg-type]
    group.join(a, b)
    node = b.identity.node_id
    await until(lambda: node in a.node.scheduler.loads.view(group.shared.clock.now()))
    spec = JobSpec("long", "command", (ShardSpec(command=("sleep", "60")),), estimate_s=60.0)
    a.driver.post(JobSubmitted(job, msgspec.msgpack.encode(spec)))

    def shard_phase() -> Phase | None:
        view = a.node.scheduler.coordinator.find(job)
        return None if view is None else view.shards[0].row.phase

    await until(lambda: shard_phase() is Phase.HELD)

    def is_replacement(notification: Notification) -> bool:
        return isinstance(notification, ReportJob) and notification.what == "replaced"

    with a.driver.subscribe(is_replacement) as subscription, patience.fail_after(20):
        b.stop()
        report = await subscription.next()
    assert isinstance(report, ReportJob) and (report.node, report.code) == (node, "draining")
    await until(lambda: a.node.membership.verdict(node) == "left")
    await until(lambda: "b" not in group.fleet.daemons)
    assert {node.name: node.state for node in a.api.nodes.nodes()}["b"] == "left"
    restarted = await group.up("b", b.config)
    await until(lambda: a.node.membership.verdict(node) is None)
    assert await restarted.api.shutdown.drain() == DrainAnswer(shards=0, packets=0)
    assert restarted.api.shutdown.stop() == StopAnswer(stopping=True)
    await until(lambda: a.node.scheduler.loads.view(group.shared.clock.now())[node][0].slots == 0)


async def test_a_daemon_closes_its_databases_before_it_unlocks_its_home(group: DaemonGroup) -> None:
    """`meshd down` returns once the home is unlocked, and a script may then copy or delete it."""
    daemon = await group.up("a")
    daemon.blobs.hold(b"small")
    daemon.blobs.flush()
    assert (daemon.home / "blobs/small.sqlite-wal").exists()
    daemon.stop()
    await until(lambda: "a" not in group.fleet.daemons)
    assert list(daemon.home.rglob("*-wal")) == []


async def test_a_daemon_whose_node_stands_still_ends_all_the_same(
    group: DaemonGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A paused node stands in for a hung disk: nothing that the shutdown waits for happens."""
    monkeypatch.setattr(shutdown, "DRAIN_S", 0.2)
    daemon = await group.up("a")
    daemon.driver.set_paused(still=True)
    daemon.stop()
    await until(lambda: "a" not in group.fleet.daemons)
