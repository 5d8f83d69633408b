"""No altered question about runs ends their holder, and no altered report the node that asked."""

import pytest

from meshd.core.job_requests import RunsInspection
from protocols.jobspec import JobSpec, PlacementSpec, ShardSpec
from protocols.runs import AskRuns, RunsReport
from protocols.types import SECOND
from tests.odd_peers.scene import (
    begin_request,
    check_sent_frames,
    restart_all,
    send_payload,
    variants_of,
)
from tests.scheduler.jobs.guarded_jobs import full_mesh
from tests.scheduler.jobs.run_inspection import inspect

pytestmark = [pytest.mark.long, pytest.mark.extended]


def unchecked_job():
    """Return a world and a running job. The invariants would take each test packet for forged."""
    world = full_mesh(("ground", "sat"), check_invariants=False)
    placement = PlacementSpec(nodes=(world.host("sat").id,))
    spec = JobSpec("job", "onnx", (ShardSpec(),), placement=placement, estimate_s=250.0)
    job = world.submit("ground", spec)
    world.run_for(3 * SECOND)
    return world, job


def test_no_altered_question_ends_a_holder():
    world, job = unchecked_job()
    check_sent_frames(world)
    for data in variants_of(world, AskRuns(job, None, tails=True)):
        send_payload(world, "ground", "sat", "job", data)
        send_payload(world, "sat", "ground", "job", data)
    world.run_for(SECOND)
    assert len(inspect(world, job).runs) == 1
    restart_all(world)


@pytest.mark.parametrize("tails", [False, True])
def test_no_altered_report_ends_the_coordinator_that_waits_for_it(tails):
    world, job = unchecked_job()
    run = inspect(world, job).runs[0].run
    counts = set()
    for data in variants_of(world, RunsReport(job, None, tails, None, (run,))):
        answers = begin_request(world, "ground", RunsInspection(job, None, tails))
        send_payload(world, "sat", "ground", "job", data)
        world.run_for(SECOND // 20)
        counts.add(len(answers[0].runs))
    assert counts > {0, 1, 2}  # The holder's own report, which comes second, has one run.
    restart_all(world)
