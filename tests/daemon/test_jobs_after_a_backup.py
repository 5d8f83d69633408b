"""Tests what daemons tell a user about a job that its home has lost in a restore."""

from collections.abc import Iterator

import pytest
from trio.to_thread import run_sync

from meshd.client.connection import Client
from meshd.cluster.tolerances import PLACEMENT
from meshd.daemon.api.schema.jobs import SubmitJobRequest
from meshd.daemon.daemon import Daemon
from meshd.host.backup.restore import restore_home
from meshd.host.backup.snapshot import back_up
from meshd.host.config import Config
from protocols.errors import MeshError
from protocols.job import ShardsKept
from tests.daemon.conftest import DaemonGroup, until

pytestmark = [pytest.mark.long, pytest.mark.extended]

HOME = Config(name="a", allow_command=True)
"""The settings of the daemon that accepts and runs the job."""


async def refusals(daemon: Daemon, first: int = 0) -> list[str]:
    """Return how a daemon refuses the job's retry, removal and result, from the `first` on."""
    client = Client(daemon.home)

    def ask() -> Iterator[str]:
        for request in (
            lambda: client.post("/v1/jobs/late/retry"),
            lambda: client.post("/v1/jobs/late/remove"),
            lambda: client.get("/v1/jobs/late/result"),
        )[first:]:
            with pytest.raises(MeshError) as refused:
                request()
            yield refused.value.message

    return await run_sync(list, ask())


async def link(group: DaemonGroup, a: Daemon, *others: Daemon) -> None:
    for other in others:
        group.join(a, other)
    pairs = [(x.node.router, y.identity.node_id) for o in others for x, y in ((a, o), (o, a))]
    now = group.shared.clock.now
    await until(lambda: all(router.is_reachable(node, now(), PLACEMENT) for router, node in pairs))


async def test_a_guardian_sends_nobody_to_a_home_that_denies_the_job(
    group: DaemonGroup, monkeypatch
) -> None:
    a = await group.up("a", HOME)
    b = await group.up("b")
    c = await group.up("c")
    await link(group, a, b, c)
    backup = group.folder / "backup"
    await run_sync(lambda: back_up(a.home, backup, lambda *_: None, force=False))
    spec = {"name": "test", "kind": "command", "shards": [{"command": ["sleep", "60"]}]}
    await a.api.jobs.submit(SubmitJobRequest(spec, "late"))
    await until(lambda: all(each.node.scheduler.catalogue.named("late") for each in (b, c)))
    await a.api.jobs.cancel("late")
    job = a.node.scheduler.catalogue.named("late")[0].job
    await until(lambda: all(each.node.scheduler.replicator.knows_ended(job) for each in (b, c)))
    retry, remove, result = await refusals(b)
    assert retry.endswith("retry it on a") and remove.endswith("remove it on a")
    assert "delivered to a" in result

    await group.kill("a")
    now = group.shared.clock.now()
    await run_sync(lambda: restore_home(backup, a.home, now, lambda *_: None, force=True))
    a = await group.up("a", HOME)
    await link(group, a, b, c)
    for message in await refusals(a):
        assert "restored from a backup" in message and "under a new id" in message
    for message in (*await refusals(b, 1), *await refusals(c, 1)):
        assert "a no longer has" in message

    reply = ShardsKept.of  # Leave open whether the home is in charge, as if it had not answered.
    monkeypatch.setattr(ShardsKept, "of", lambda question, shards, _: reply(question, shards, None))
    retry, _, _ = await refusals(b)
    assert "retry it on a. If the job is unknown there, submit it again" in retry

    monkeypatch.undo()
    assert (await b.api.jobs.retry("late")).status == "running"
    await b.api.jobs.cancel("late")
