"""Tests what a live daemon tells the followers of its jobs, and what they cost it."""

from contextlib import aclosing
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

from meshd.daemon.accounting import current_submitter
from meshd.daemon.api.auth import Capability, CapabilityBounds, attenuate, grant
from meshd.daemon.api.schema.jobs import (
    ListJobsRequest,
    LogsRequest,
    SubmitJobRequest,
    WatchRequest,
)
from meshd.daemon.daemon import Daemon
from meshd.daemon.handlers import jobs
from meshd.host.adapters.identity import verify
from meshd.host.config import Config
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.ledger import Submitter
from sim.replay import replay_recording
from tests import patience
from tests.daemon import operator_meshes
from tests.daemon.conftest import DaemonGroup, until
from tests.daemon.operator_meshes import member, operator

fast_group = operator_meshes.fast_group

pytestmark = pytest.mark.long


async def submit(daemon: Daemon, *command: str, shards: int = 1) -> str:
    spec = {"name": "j", "kind": "command", "shards": [{"command": command}] * shards}
    return (await daemon.api.jobs.submit(SubmitJobRequest(spec))).job


async def test_narrowed_capabilities_are_one_user(fast_group: DaemonGroup) -> None:
    acme = operator(fast_group, "acme")
    a = await member(fast_group, "a", acme, allow_command=True)
    names = [await submit(a, "true")]
    token, other = (grant(acme.seed(), CapabilityBounds(), ("manage",)) for _ in range(2))
    for each in (token, attenuate(token, acme.id, CapabilityBounds(slots=9)), other):
        a.guard.authenticate(each)
        names.append(await submit(a, "true"))
    first, second = (Capability.read(each, (acme.id,)).id for each in (token, other))
    assert first != second
    assert [a.api.jobs.get(name).user for name in names] == [None, first, first, second]


async def test_a_recording_replays_the_user(group: DaemonGroup, tmp_path: Path) -> None:
    path = tmp_path / "a.rec"
    a = await group.up("a", Config(name="a", allow_command=True, record=str(path)))
    current_submitter.set(Submitter("12D3KooWclient"))
    job = await submit(a, "true")
    await until(lambda: a.api.jobs.get(job).status == "completed")
    assert a.api.jobs.get(job).user == "12D3KooWclient"
    await group.kill("a")
    replay = replay_recording(await trio.Path(path).read_bytes(), verify)
    assert (replay.difference, replay.ended) == (None, "stopped")


async def test_followers_learn_what_a_job_waits_for(
    group: DaemonGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(jobs, "WAIT_NOTICE_S", 0.0)
    monkeypatch.setattr(jobs, "POLL_S", 0.02)
    a = await group.up("a", Config(name="a", allow_command=True, slots=1))
    first = await submit(a, "sleep", "55")
    await until(lambda: a.api.jobs.get(first).running == 1)
    job = await submit(a, "true")
    await until(lambda: a.api.jobs.get(job).counts["held"] == 1)
    logs: Any = a.api.jobs.logs(job, LogsRequest(follow="yes", waits="yes"))
    events: Any = a.api.jobs.watch(job, WatchRequest())
    with patience.fail_after(20):
        async with aclosing(logs), aclosing(events):
            line = await anext(logs)
            await anext(events)
            while (state := await anext(events))["event"] != "now":
                pass
    words = "waits for a slot on a behind 1 shard of 1 job; "
    assert line.shard is None and line.text.startswith(f"meshd: the job {words}")
    assert state["wait"].message.startswith(words)
    assert [bool(each.wait) for each in await a.api.jobs.all(ListJobsRequest())] == [True, False]


async def test_following_a_log_takes_no_snapshot_of_the_shards(
    group: DaemonGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    a = await group.up("a", Config(name="a", allow_command=True, slots=2))
    job = await submit(a, "sh", "-c", "echo hello >&2", shards=20)
    logs = a.api.jobs.logs(job, LogsRequest(follow="yes"))
    snapshots = []
    view = ActiveJob.view
    monkeypatch.setattr(ActiveJob, "view", lambda job: snapshots.append(job.name) or view(job))
    with patience.fail_after(60):
        assert "".join([line.text async for line in logs]) == "hello\n" * 20
    assert len(snapshots) <= 3  # The ledger takes one when the job ends.


async def test_a_listing_takes_no_snapshot_of_the_jobs_that_it_leaves_out(
    group: DaemonGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    a = await group.up("a", Config(name="a", allow_command=True, slots=1))
    names = [await submit(a, "sleep", "60") for _ in range(5)]
    snapshots = []
    view = ActiveJob.view
    monkeypatch.setattr(ActiveJob, "view", lambda job: snapshots.append(job.name) or view(job))
    assert [each.job for each in await a.api.jobs.all(ListJobsRequest(limit=2))] == names[:2:-1]
    assert await a.api.jobs.all(ListJobsRequest(status="failed")) == []
    assert snapshots == names[:2:-1]


async def test_a_long_listing_lets_other_tasks_run(
    group: DaemonGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(jobs, "LISTED_AT_ONCE", 2)
    a = await group.up("a", Config(name="a", allow_command=True, slots=1))
    names = [await submit(a, "true") for _ in range(5)]
    with trio.testing.assert_checkpoints():
        listed = await a.api.jobs.all(ListJobsRequest())
    assert [each.job for each in listed] == names[::-1]
