"""Tests that libp2p clients get the same answers as the control socket gives, and no more."""

from typing import Any

import msgspec
import numpy as np
import pytest
import trio

from meshd.daemon.api.schema.jobs import ListJobsRequest
from meshd.daemon.daemon import Daemon
from meshd.demo.digits_job import labels_of, load_digits
from meshd.examples import DIGITS
from meshd.host.config import Config
from meshd.scheduler.jobs.states import Phase
from protocols.blob import Chunk
from protocols.bounds import PUT_BYTES_MAX
from protocols.cid import cid_of
from protocols.client import (
    Failure,
    Get,
    Kept,
    Outputs,
    Result,
    State,
    Status,
    Submit,
)
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import Cid, JobId, NodeId
from tests import patience
from tests.daemon import client_streams
from tests.daemon.client_streams import ask_with_token as ask
from tests.daemon.conftest import DaemonGroup
from tests.host.adapters.client_harness import chunks


async def put(daemon: Daemon, data: bytes) -> Cid:
    answer = await ask(daemon, *chunks(data))
    assert answer == Kept(cid_of(data), len(data))
    return answer.cid


async def wait_for_end(daemon: Daemon, job: str) -> State:
    with patience.fail_after(60):
        while True:
            state = await ask(daemon, Status(JobId(job)))
            assert isinstance(state, State)
            if state.status != "running":
                return state
            await trio.sleep(0.05)


@pytest.mark.long
async def test_a_client_runs_a_model_and_fetches_its_outputs(group: DaemonGroup) -> None:
    daemon = await group.up("a")
    example = load_digits(DIGITS)
    shards = tuple([ShardSpec(await put(daemon, data)) for data in example.inputs()[:3]])
    spec = JobSpec("Digits", "onnx", shards, model=await put(daemon, example.model))
    accepted = await ask(daemon, Submit("digits-1", spec))
    node_id = daemon.identity.node_id
    assert isinstance(accepted, State), accepted
    assert (accepted.job, accepted.name, accepted.shards) == ("digits-1", "Digits", 3)
    assert await wait_for_end(daemon, "digits-1") == State(
        JobId("digits-1"), "Digits", "completed", "", "", 3, 3, node_id
    )
    outputs = await ask(daemon, Result(JobId("digits-1")))
    assert isinstance(outputs, Outputs)
    assert outputs.shards == len(outputs.outputs) == 3
    labels = []
    for output in outputs.outputs:
        piece = await ask(daemon, Get(output.cid, 0, output.size))
        labels.append(labels_of(piece.data))
    predicted = np.concatenate(labels)
    assert np.array_equal(predicted, example.local()[: len(predicted)])
    rest = await ask(daemon, Result(JobId("digits-1"), 2))
    assert rest.outputs == outputs.outputs[2:]
    # The control API shows the same job, and resubmitting it is idempotent.
    assert daemon.api.jobs.get("digits-1").counts[Phase.DELIVERED] == 3
    assert (await ask(daemon, Submit("digits-1", spec))).status == "completed"
    other = msgspec.structs.replace(spec, name="other")
    assert (await ask(daemon, Submit("digits-1", other))).code == "job-exists"
    assert (await ask(daemon, Status(JobId("digits")))).code == "unknown-job"


async def test_a_daemon_that_accepts_no_jobs_accepts_no_blobs(group: DaemonGroup) -> None:
    daemon = await group.up("a", Config(name="a", accept_jobs="no"))
    cid = daemon.blobs.put(b"here")
    spec = JobSpec("", "onnx", (ShardSpec(cid),), model=cid)
    for messages in ([Submit("", spec)], chunks(b"more")):
        assert (await ask(daemon, *messages)).code == "remote-not-allowed"
    assert await ask(daemon, Get(cid, 1, 2)) == Chunk(cid, 1, 4, b"er")
    assert await daemon.api.jobs.all(ListJobsRequest()) == []
    assert daemon.blobs.cids() == (cid,)


async def test_a_client_without_a_token_gets_nothing_and_is_told_why(group: DaemonGroup) -> None:
    daemon = await group.up("a")
    cid = daemon.blobs.put(b"here")
    spec = JobSpec("", "onnx", (ShardSpec(cid),), model=cid)
    for messages in ([Submit("", spec)], chunks(b"more"), [Get(cid, 0, 4)]):
        refusal = await client_streams.ask(daemon, *messages)
        assert refusal.code == "no-capability"
        assert "meshd operator grant" in refusal.message


ABSENT = cid_of(b"not put")
"""A valid CID of a blob that the daemon does not have."""

MALFORMED = Cid("bafkrei" + "A" * 52)
"""A string that looks like a CID but is invalid."""

STORED = cid_of(b"here")
"""The CID of the one blob that the tests put into the daemon's store."""


def onnx(**changes: Any) -> JobSpec:
    spec = JobSpec("", "onnx", (ShardSpec(STORED),), model=STORED)
    return msgspec.structs.replace(spec, **changes)


@pytest.mark.long
@pytest.mark.parametrize(
    ("messages", "code"),
    [
        ([Status(JobId("none"))], "unknown-job"),
        ([Result(JobId("none"))], "unknown-job"),
        ([Get(ABSENT, 0, 1)], "blob-missing"),
        ([Get(MALFORMED, 0, 1)], "bad-cid"),
        ([Get(STORED, 5, 1)], "bad-range"),
        ([Chunk(ABSENT, 0, 4, b"here")], "hash-mismatch"),
        ([Chunk(MALFORMED, 0, 4, b"here")], "bad-cid"),
        ([Chunk(ABSENT, 0, PUT_BYTES_MAX + 1, b"here")], "blob-too-large"),
        ([Submit("", onnx(model=ABSENT))], "blob-missing"),
        ([Submit("", onnx(model=None))], "bad-job"),
        ([Submit("", onnx(kind="command"))], "bad-job"),
        ([Submit("../up", onnx())], "bad-job-id"),
        ([Submit("", onnx(sink=NodeId("nobody")))], "unknown-node"),
        ([Submit("", onnx(kind="command", shards=(ShardSpec(None, ("x",)),)))], "no-candidates"),
    ],
    ids=lambda value: value if isinstance(value, str) else type(value[0]).__name__,
)
async def test_a_bad_request_is_refused_with_a_code(
    group: DaemonGroup, messages: list[Any], code: str
) -> None:
    daemon = await group.up("a")
    daemon.blobs.put(b"here")
    failure = await ask(daemon, *messages)
    assert isinstance(failure, Failure)
    assert failure.code == code
    assert daemon.blobs.cids() == (STORED,)
    assert list((daemon.blobs.folder / "partial").iterdir()) == []


async def test_bytes_beyond_the_end_of_a_blob_are_not_sent(group: DaemonGroup) -> None:
    daemon = await group.up("a")
    blob = daemon.blobs.put(b"here")
    empty = daemon.blobs.put(b"")
    assert await ask(daemon, Get(blob, 2, 100)) == Chunk(blob, 2, 4, b"re")
    assert await ask(daemon, Get(blob, 4, 1)) == Chunk(blob, 4, 4, b"")
    assert await ask(daemon, Get(empty, 0, 1)) == Chunk(empty, 0, 0, b"")


async def test_job_not_finished_has_no_results_yet(group: DaemonGroup) -> None:
    config = Config(name="a", allow_command=True)
    daemon = await group.up("a", config)
    spec = JobSpec("", "command", (ShardSpec(None, ("sleep", "30")),))
    accepted = await ask(daemon, Submit("", spec))
    assert accepted.status == "running"
    assert (await ask(daemon, Result(accepted.job))).code == "not-finished"
    await daemon.api.jobs.cancel(accepted.job)
    assert (await ask(daemon, Result(accepted.job))).code == "job-failed"
    assert (await ask(daemon, Status(accepted.job))).status == "cancelled"
