"""Tests of the message that explains a stalled job, which is empty while the job progresses."""

from dataclasses import replace

import pytest

from meshd.daemon.handlers.job_diagnosis import diagnose_job
from meshd.scheduler.jobs.states import JobRow, JobStatus, JobView, Phase, ShardRow
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import SECOND, Cid, JobId, NodeId

ME = NodeId("a")
"""The node that holds the shards and receives the results."""

JOB = JobId("job-1")
"""The id of the job under test."""

WAITING = ShardRow()
"""A shard that has not been placed."""

HELD = ShardRow(Phase.HELD, 1, ME)
"""A shard that is leased to a node."""


def view(*rows: ShardRow, starved: bool = False, **changes: object) -> JobView:
    spec = JobSpec("name", "onnx", (ShardSpec(), ShardSpec()), verify="vote:3")
    return JobView(JOB, JobRow(spec, 0, **changes), ME, rows, starved)  # type: ignore[arg-type]


def finished(output: str) -> ShardRow:
    return ShardRow(Phase.FINISHED, 1, ME, Cid(output))


@pytest.mark.parametrize(
    ("job", "message"),
    [
        (view(WAITING, HELD), ""),
        (
            view(HELD, WAITING, starved=True),
            "1 shard cannot be placed now; `meshd job explain job-1 --shard 1` says why",
        ),
        (
            view(WAITING, WAITING, status=JobStatus.FAILED, code="deadline"),
            "2 shards had not been placed on any node when the job ended",
        ),
        (view(HELD, HELD, status=JobStatus.FAILED, code="deadline"), ""),
        (view(WAITING, HELD, status=JobStatus.CANCELLED, code="cancelled"), ""),
        (
            view(ShardRow(code="bad-input", message="no such name"), HELD, code="bad-input"),
            "no such name",
        ),
        (
            view(HELD, finished("x"), finished("y"), finished("z"), copies=(1, 1)),
            "shard 1 gave a different output in each of its 3 runs",
        ),
        (view(HELD, finished("x"), finished("y"), finished("x"), copies=(1, 1)), ""),
        (view(HELD, finished("x"), finished("y"), WAITING, copies=(1, 1)), ""),
        (
            view(HELD, finished("x"), finished("y"), WAITING, copies=(1, 1), starved=True),
            "shard 1 gave a different output in each of its 2 runs",
        ),
    ],
)
def test_a_stalled_job_is_explained(job: JobView, message: str) -> None:
    assert diagnose_job(job) == message


def test_a_job_whose_sink_is_gone_names_it() -> None:
    assert diagnose_job(view(WAITING, HELD), "n3", is_gone=True).startswith(
        "n3, which should receive the results, is gone"
    )
    failed = view(HELD, HELD, status=JobStatus.FAILED, code="deadline")
    assert diagnose_job(failed, "n3", is_gone=True) == ""


@pytest.mark.parametrize(("is_gone", "trouble"), [(True, "is gone"), (False, "does not answer")])
def test_a_job_that_waits_for_its_sink_says_when_it_will_go_on(is_gone: bool, trouble: str) -> None:
    waiting = replace(view(WAITING, HELD), sink_failover_at=125 * SECOND)
    assert diagnose_job(waiting, "n3", is_gone=is_gone) == (
        f"n3, which should receive the results, {trouble}; "
        "unless it returns by 1970-01-01T00:02:05.000Z, they will go to the job's coordinator"
    )
