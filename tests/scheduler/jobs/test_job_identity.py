"""Tests that two jobs with one id never touch each other."""

import pytest
from msgspec.structs import replace

from meshd.scheduler.jobs.attempts import attempt_ids
from meshd.scheduler.jobs.identity import given_id, identities_among, identity_of, service_of
from meshd.scheduler.jobs.job_ids import IdKind, child_id, parse_id, task_id, task_run_id, turn_id
from meshd.scheduler.jobs.states import JobStatus
from protocols.types import SECOND, JobId, NodeId
from sim.engine.modelled_shards import expected_outputs
from tests.scheduler.jobs.guarded_jobs import (
    answers,
    full_mesh,
    guardians_at,
    spec_of,
    status_at,
    submit,
)

LONG = "nightly-backup-of-customer-db-2026-12-26"
"""An id of the greatest length."""


@pytest.mark.parametrize("length", [1, 28, 29, 40])
def test_every_attempt_of_an_identity_fits_the_protocol_and_is_found_by_its_id(length):
    job = JobId(LONG[:length])
    identity = identity_of(job, NodeId("a"), 5)
    last = list(attempt_ids(identity))[-1]
    assert len(last) <= 40
    assert identities_among(job, [last]) == [identity]
    assert identities_among(JobId(job[:-1] + "X"), [last]) == []


@pytest.mark.long
@pytest.mark.parametrize("job", ["nightly", LONG])
def test_two_jobs_with_one_id_and_one_sink_both_deliver_their_own_result(job):
    world = full_mesh("abcd")
    specs = {name: spec_of(world, "b", name, estimate_s=2.0) for name in "ad"}
    identities = {name: submit(world, name, job, spec) for name, spec in specs.items()}
    world.run_for(10 * SECOND)
    sink = world.node("b").scheduler.sink
    for name, identity in identities.items():
        (view,) = world.node(name).scheduler.catalogue.named(JobId(job))
        assert (view.job, given_id(view), view.row.status) == (identity, job, JobStatus.COMPLETED)
        assert [sink.result(identity, 0)] == list(expected_outputs(specs[name]))
    assert sink.origins(JobId(job)) == {identities[n]: world.host(n).id for n in "ad"}


def test_a_node_refuses_an_id_that_it_knows():
    world = full_mesh()
    told = answers(world)
    submit(world, "a", "nightly", spec_of(world, "a"))
    world.run_for(SECOND)
    for name in "ab":
        submit(world, name, "nightly", spec_of(world, name, "other"))
    world.run_for(SECOND)
    assert told[1:] == [("a", "refused", "job-exists"), ("b", "refused", "job-exists")]


def test_guardians_refuse_a_second_job_with_a_bare_id():
    world = full_mesh("abcd")
    told = answers(world)
    spec = spec_of(world, "a", "first", estimate_s=5.0)
    job = submit(world, "a", "nightly", spec, is_bare=True)
    world.run_for(SECOND)
    guardians = guardians_at(world, "a", job)
    (other,) = set("abcd") - set(guardians)
    submit(world, other, "nightly", spec_of(world, other, "second"), is_bare=True)
    world.run_for(10 * SECOND)
    assert told == [("a", "accepted", ""), (other, "refused", "job-exists")]
    assert [status_at(world, name, job) for name in guardians] == [JobStatus.COMPLETED] * 3
    assert [world.node("a").scheduler.sink.result(job, 0)] == list(expected_outputs(spec))


@pytest.mark.long
def test_jobs_with_one_bare_id_that_were_accepted_in_a_partition_both_finish():
    world = full_mesh("abcd")
    world.partition(["d"])
    world.run_for(10 * SECOND)
    specs = {name: spec_of(world, name, name, estimate_s=30.0) for name in "ad"}
    for name, spec in specs.items():
        job = submit(world, name, "nightly", spec, is_bare=True)
        world.run_for(SECOND)
    world.heal()
    world.run_for(45 * SECOND)
    for name, spec in specs.items():
        assert status_at(world, name, job) is JobStatus.COMPLETED
        assert [world.node(name).scheduler.sink.result(job, 0)] == list(expected_outputs(spec))


TASK = task_id(bytes(12))


@pytest.mark.parametrize(
    ("job", "kind", "first", "stem", "run"),
    [
        ("nightly@3f9a01c2~2", IdKind.USER, "nightly@3f9a01c2", "nightly", 0),
        ("report.7@3f9a01c2", IdKind.USER, "report.7@3f9a01c2", "report.7", 0),
        ("report.7~2", IdKind.USER, "report.7", "report.7", 0),
        ("report.\u00b2", IdKind.USER, "report.\u00b2", "report.\u00b2", 0),
        (turn_id("v1.2", 7), IdKind.TURN, "v1.2.7", "v1.2", 7),
        (task_run_id(TASK, 3), IdKind.TASK, f"{TASK}-r3", TASK, 3),
    ],
)
def test_an_id_is_parsed_into_the_parts_from_which_it_was_built(job, kind, first, stem, run):
    parsed = parse_id(job)
    assert (parsed.kind, parsed.first, parsed.stem, parsed.run) == (kind, first, stem, run)


def test_the_child_of_a_retry_is_not_an_attempt_at_its_parent():
    child = child_id(JobId("nightly~2"), 5)
    assert (parse_id(child).kind, parse_id(child).first) == (IdKind.CHILD, child)


def test_a_chosen_id_is_never_that_of_a_turn_or_task():
    world = full_mesh()
    scheduler = world.node("a").scheduler
    for job in (JobId("report.7"), TASK):
        assert parse_id(scheduler.identity_for(job, world.now)).kind is IdKind.USER
    assert service_of(JobId("report.7"), replace(spec_of(world, "a"), name="report.7")) is None
