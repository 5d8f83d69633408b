"""Tests that a node learns how a job has ended in its absence, and gets or remakes the results."""

from itertools import combinations

import pytest

from meshd.client import Job, MeshError
from meshd.scheduler.jobs import archive
from meshd.scheduler.jobs.guardian import outcome_queries
from meshd.scheduler.jobs.guardian.replica import LAPSE_NS
from meshd.scheduler.jobs.sink import redirected_results
from meshd.scheduler.jobs.states import JobStatus
from protocols.jobspec import Limits, PlacementSpec
from protocols.types import HOUR, MINUTE, SECOND
from sim import Simulation
from tests.scheduler.jobs.guarded_jobs import full_mesh, guardians_at, spec_of, status_at, submit

pytestmark = pytest.mark.long

LAPSED_NS = 300 * SECOND + LAPSE_NS
"""Time after its submission at which a job of `spec_of` is given up."""


def left_behind(world, absent="a", **changes):
    """Submit a job at a, and cut a node off until the job has lapsed there."""
    job = submit(world, "a", "x", spec_of(world, "a", **changes))
    world.run_for(SECOND)
    world.partition([absent])
    world.run_for(LAPSED_NS)
    assert status_at(world, absent, job) is JobStatus.UNKNOWN
    return job


def has_results(world, job):
    scheduler = world.node("a").scheduler
    return scheduler.redirected.has_all(scheduler.find(job))


def is_quiet(world, name):
    scheduler = world.node(name).scheduler
    queues = (scheduler.replicator.outcomes.retries, scheduler.redirected.rounds)
    return all(queue.next_deadline() is None for queue in queues)


@pytest.mark.parametrize("absent", "ab")
@pytest.mark.parametrize("restarts", [False, True])
def test_a_guardian_learns_the_end_within_seconds_of_its_return(absent, restarts):
    world = full_mesh()
    job = left_behind(world, absent)
    if restarts:
        world.kill(absent)
        world.restart(absent)
    world.run_for(20 * MINUTE)
    leaders = [name for name in "abc" if job in world.node(name).scheduler.catalogue.led]
    world.heal()
    world.run_for(30 * SECOND)
    assert status_at(world, absent, job) is JobStatus.COMPLETED
    assert has_results(world, job) and is_quiet(world, absent)
    assert all(job in world.node(name).scheduler.catalogue.led for name in {*leaders} - {absent})


def test_an_origin_finds_guardians_that_are_all_new():
    world = full_mesh("abcdef")
    job = submit(world, "a", "x", spec_of(world, "a", deadline_s=600.0))
    world.run_for(SECOND)
    first = guardians_at(world, "a", job)
    for name in first:
        world.kill(name)
        world.run_for(50 * SECOND)
    world.run_for(10 * MINUTE)
    world.restart("a")
    world.run_for(MINUTE)
    assert not {*first} & {*guardians_at(world, "a", job)}
    assert has_results(world, job)


@pytest.mark.parametrize("away_ns", [0, LAPSED_NS])
def test_an_origin_that_was_dismissed_gets_its_job_back_when_that_has_ended(away_ns):
    world = full_mesh("abcd")
    job = submit(world, "a", "x", spec_of(world, "b", estimate_s=100.0, limits=Limits(200.0)))
    world.run_for(SECOND)
    world.partition(["a"])
    world.run_for(MINUTE)
    world.heal()
    world.run_for(20 * SECOND)
    assert status_at(world, "a", job) is None
    world.kill("a")
    world.run_for(away_ns)
    world.restart("a")
    world.run_for(4 * MINUTE)
    assert status_at(world, "a", job) is JobStatus.COMPLETED
    assert not world.node("a").scheduler.replicator.departed.jobs
    assert any(job in world.node(name).scheduler.catalogue.led for name in "bcd")


def test_an_archived_unknown_job_does_not_hide_the_end(monkeypatch):
    monkeypatch.setattr(archive, "RECENT_JOBS_MAX", 1)
    world = full_mesh()
    job = left_behind(world)
    submit(world, "a", "later", spec_of(world, "a", estimate_s=0.1, guardians=1))
    world.run_for(5 * SECOND)
    stubs = world.node("a").scheduler.archive.stubs.by_name
    assert job in stubs
    world.heal()
    world.run_for(30 * SECOND)
    assert job not in stubs and status_at(world, "a", job) is JobStatus.COMPLETED


def test_guardians_that_know_no_end_keep_the_job_and_stop_asking(monkeypatch):
    monkeypatch.setattr(outcome_queries, "OUTCOME_TRIES_MAX", 3)
    world = full_mesh()
    job = submit(world, "a", "x", spec_of(world, "a"))
    world.run_for(SECOND)
    for name in "bc":
        world.kill(name)
    world.run_for(LAPSED_NS)
    for name in "bc":
        world.restart(name)
    world.run_for(HOUR // 4)
    assert [status_at(world, name, job) for name in "abc"] == 3 * [JobStatus.UNKNOWN]
    assert all(is_quiet(world, name) for name in "abc")


def test_an_origin_gives_up_results_that_their_sink_has_lost(monkeypatch):
    monkeypatch.setattr(redirected_results, "OUTCOME_TRIES_MAX", 2)
    world = full_mesh()
    others = tuple(world.host(name).id for name in "bc")  # The origin must cache no output.
    job = left_behind(world, placement=PlacementSpec(nodes=others))
    sink = world.name_of(world.node("b").scheduler.find(job).sink)
    world.wipe(sink)
    world.restart(sink)
    world.heal()
    world.run_for(5 * MINUTE)
    assert status_at(world, "a", job) is JobStatus.COMPLETED
    assert not has_results(world, job) and is_quiet(world, "a")


def trio():
    cables = [{"between": list(pair)} for pair in combinations("abc", 2)]
    keys = {"members": list("abc"), "cables": cables, "duration": "1h"}
    return Simulation(keys, allow_commands=True)


ECHO = Job(command=["echo", "{shard}"], shards=3, estimate_s=5, deadline_s=300)


def test_a_user_reads_the_results_at_an_origin_that_was_away(monkeypatch):
    monkeypatch.setattr(redirected_results, "FETCHED_AT_ONCE", 2)
    with trio() as mesh:
        mesh.run_for("10s")
        job = mesh.client("a").submit(ECHO)
        mesh.kill("a")
        mesh.run_for("10m")
        mesh.restart("a")
        while mesh.client("a").job(job)["status"] != "completed":
            mesh.run_for("1s")
        sink = mesh.client("a").job(job)["sink_name"]
        assert sink != "a"
        assert mesh.client("a").result(job) == mesh.client(sink).result(job)


@pytest.mark.parametrize("guardian", "bc")
def test_any_guardian_runs_a_job_again_whose_sink_is_lost(guardian):
    with trio() as mesh:
        mesh.run_for("10s")
        job = mesh.client("a").submit(ECHO)
        mesh.client("a").wait(job)
        results = mesh.client("a").result(job)
        mesh.run_for("5s")
        mesh.kill("a")
        mesh.run_for("5m")
        client = mesh.client(guardian)
        with pytest.raises(MeshError, match="meshd job retry"):
            client.result(job)
        client.retry(job)
        client.wait(job)
        assert client.result(job) == results
