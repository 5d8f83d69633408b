"""Tests how a daemon returns the results of jobs, accounts for their space, and removes them."""

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import msgspec
import pytest
from trio.to_thread import run_sync

from meshd.cli.job_rm import rm
from meshd.client.connection import Client
from meshd.core import JobSubmitted, ServiceWanted
from meshd.daemon.api.schema.jobs import ResultRequest, SubmitJobRequest
from meshd.daemon.daemon import Daemon
from meshd.daemon.handlers.disk import DiskApi
from meshd.host.config import Config
from protocols.cid import cid_of
from protocols.errors import MeshError
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import HOUR, Cid, JobId
from tests.daemon.conftest import DaemonGroup, until

pytestmark = pytest.mark.long

HOME = Config(name="a", allow_command=True, slots=2)
"""The settings of the daemon that accepts and runs the jobs."""


async def submit(daemon: Daemon, job: str, *commands: str, **options: object) -> None:
    shards = [{"command": command.split()} for command in commands]
    spec = {"name": "test", "kind": "command", "shards": shards, "guardians": 1, **options}
    await daemon.api.jobs.submit(SubmitJobRequest(spec, job))


async def post(daemon: Daemon, path: str, **body: object) -> Any:
    return await run_sync(partial(Client(daemon.home).post, f"/v1/jobs/{path}", **body))


@contextmanager
def unreadable(cid: Cid) -> Iterator[None]:
    """Make every attempt to open the file of one blob fail with an I/O error."""
    real_open = os.open

    def failing_open(path: Any, *arguments: Any, **options: Any) -> int:
        if str(path).endswith(cid):
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return real_open(path, *arguments, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "open", failing_open)
        yield


async def test_a_sink_removes_incomplete_results_only_by_force(group: DaemonGroup) -> None:
    a = await group.up("a", HOME)
    b = await group.up("b")
    group.join(a, b)
    await until(lambda: b.identity.node_id in a.node.cluster.directory.members)
    await until(lambda: a.identity.node_id in b.node.cluster.directory.members)
    await submit(a, "whole", "echo whole", sink="b")
    await submit(a, "half", "echo half", "sleep 60", sink="b")
    sink = b.node.scheduler.sink
    await until(lambda: len(sink.rows) == 2)
    with pytest.raises(MeshError, match=r"remove it on a, or give --force") as refused:
        await post(b, "half/remove")
    assert refused.value.code == "still-running"
    assert [each["job"] for each in await post(b, "remove-ended")] == ["whole"]
    with pytest.raises(MeshError, match="meshd job cancel half"):
        await post(a, "half/remove", force=True)
    await run_sync(partial(rm, ["half"], force=True, home=b.home))
    assert not sink.rows


async def test_the_disk_report_advises_removal_only_where_it_works(group: DaemonGroup) -> None:
    a = await group.up("a", HOME)

    def spec_of(name: str) -> bytes:
        shard = ShardSpec(command=("echo", name))
        return msgspec.msgpack.encode(JobSpec(name, "command", (shard,), guardians=1))

    a.driver.post(ServiceWanted("count", spec_of("count"), HOUR))
    for job in ("plain", "large+1f", "plain~2+2e"):
        a.driver.post(JobSubmitted(JobId(job), spec_of(job)))
    await until(lambda: len(a.node.scheduler.sink.rows) == 4 and not a.blobs.has_unflushed)
    parts = (await DiskApi(a.context).usage()).parts
    assert {part.name: part.advice for part in parts if part.kind == "job-results"} == {
        "plain": "meshd job rm plain",
        "count.1": "kept as the state of its service",
        "large+1f": "freed by the job that started it",
        "plain~2+2e": "freed by the job that started it",
    }


async def test_an_unreadable_result_is_named_and_spares_the_others(group: DaemonGroup) -> None:
    a = await group.up("a", HOME)
    jobs = a.api.jobs
    await submit(a, "two", "echo first", "echo second")
    await until(lambda: jobs.get("two").status == "completed" and not a.blobs.has_unflushed)
    cids = [cid_of(b"first\n"), cid_of(b"second\n")]
    with unreadable(cids[1]):
        rows = await jobs.verified_result("two", ResultRequest(partial="yes", data="yes"))
        assert [row.cid for row in rows] == [cids[0], ""]
        with pytest.raises(MeshError, match=r"shard 1 of two.*Input/output.*--partial") as refused:
            await jobs.verified_result("two", ResultRequest())
        assert refused.value.code == "store-failed"
        unverified = jobs.result("two", ResultRequest(data="yes"))
        assert [bool(row.data) for row in unverified] == [True, False]
    assert [row.cid for row in await jobs.verified_result("two", ResultRequest())] == cids
