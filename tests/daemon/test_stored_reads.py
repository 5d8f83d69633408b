"""Tests that a daemon shows its users nothing that a crash would take back."""

import sqlite3
from contextlib import closing, contextmanager

import pytest
from msgspec import msgpack

from meshd.core import JobCancelled, JobSubmitted
from meshd.daemon import driver
from meshd.daemon.api.schema.jobs import ListJobsRequest, WatchRequest
from meshd.daemon.api.schema.letters import MailRequest, SendLetterRequest
from meshd.host.config import Config
from protocols.errors import MeshError
from protocols.jobspec import JobSpec, ShardSpec
from tests.daemon.conftest import until

pytestmark = pytest.mark.long


@contextmanager
def locked(daemon, monkeypatch):
    monkeypatch.setattr(driver, "STORE_TIMEOUT_S", 0.1)
    with closing(sqlite3.connect(daemon.store.path, isolation_level=None)) as other:
        daemon.store._connection.execute("PRAGMA busy_timeout = 10")
        other.execute("BEGIN IMMEDIATE")
        yield


async def assert_not_stored(read):
    with pytest.raises(MeshError) as refusal:
        await read
    assert refusal.value.code == "not-stored"


async def test_the_end_of_an_unguarded_job_is_shown_only_once_it_is_on_disk(group, monkeypatch):
    a = await group.up("a", Config(allow_command=True))
    jobs = a.api.jobs
    spec = JobSpec("nap", "command", (ShardSpec(command=("sleep", "60")),), guardians=1)
    for name in ("old", "new"):
        await a.driver.submit(JobSubmitted(name, msgpack.encode(spec)))
    await a.driver.submit(JobCancelled("old"))
    with locked(a, monkeypatch):
        a.driver.post(JobCancelled("new"))
        await until(lambda: jobs.get("new").status == "cancelled")
        await assert_not_stored(jobs.show("new"))
        await assert_not_stored(jobs.all(ListJobsRequest()))
        await assert_not_stored(anext(jobs.watch("new", WatchRequest())))
        assert (await jobs.show("old")).status == "cancelled"
    await until(lambda: not a.driver.is_unstored("job/new"))
    assert (await jobs.show("new")).status == "cancelled"


async def test_a_letter_is_read_only_once_it_is_on_disk(group, monkeypatch):
    a = await group.up("a")
    await a.api.letters.send(SendLetterRequest("a"), b"first")
    await until(lambda: a.node.letters.mailbox.unread("inbox"))
    with locked(a, monkeypatch):
        a.driver.post(JobSubmitted("any", msgpack.encode(JobSpec("any", "onnx", (ShardSpec(),)))))
        await until(lambda: a.driver.is_unstored("job/any"))
        await assert_not_stored(a.api.letters.receive(MailRequest("inbox")))
