"""Tests what a daemon says about letters and outputs that cannot leave it."""

import pytest
from trio.to_thread import run_sync

from meshd.cli import letters, maintenance
from meshd.client import Mesh
from meshd.daemon import shutdown
from meshd.host.config import Config
from meshd.scheduler.jobs.states import Phase
from protocols.jobspec import JobSpec, ShardSpec
from tests.daemon.conftest import DaemonGroup, until
from tests.daemon.daemon_jobs import commands, job_of, knows, reaches, submit

pytestmark = pytest.mark.long


async def test_the_list_of_letters_says_that_there_is_no_route(
    group: DaemonGroup, capsys: pytest.CaptureFixture[str]
) -> None:
    a = await group.up("a")
    b = await group.up("b", Config(name="b"))
    group.join(a, b)
    await until(lambda: knows(a, "b"))
    await group.kill("b")
    await until(lambda: not reaches(a, b))
    for _ in range(2):
        await run_sync(lambda: Mesh(a.home).send("b", b"hello", wait=False))
    await until(lambda: all(each.packet is None for each in a.node.letters.outbox.view()))
    await run_sync(letters.ls, a.home)
    assert capsys.readouterr().err.count("no route to b: ") == 1


async def test_a_drain_warns_of_an_output_that_a_later_stage_needs(
    group: DaemonGroup, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shutdown, "DRAIN_S", 0.1)
    a = await group.up("a", commands("a"))
    shards = (
        ShardSpec(command=("echo", "early")),
        ShardSpec(command=("sleep", "50")),
        ShardSpec(command=("cat",), takes=(0, 1)),
    )
    submit(a, "j", JobSpec("j", "command", shards))
    await until(lambda: bool((view := job_of(a, "j")) and view.rows[0].phase is Phase.FINISHED))
    await run_sync(maintenance.drain, a.home)
    assert "outputs of finished shards still held here: 1;" in capsys.readouterr().err
