"""A removal at an origin that was replaced as a guardian says what it leaves behind."""

import pytest

from meshd.cli import job_rm
from meshd.core.job_requests import JobDeletion
from meshd.scheduler.jobs.guardian.outcome_queries import OutcomeQueries
from protocols.types import SECOND, JobId
from sim.drivers.heap.job_client import JobClient
from sim.engine.requests import ClientRequest, RequestWatcher
from sim.world import World
from tests.stored_scenarios import violation_in

JOB = JobId("job-1")
"""The job of the stored scenario, which "n0" accepts."""


def remove(world: World, at: str, *, outputs: bool = False):
    answers = []
    watcher = RequestWatcher()
    watcher.on_answer = answers.append
    world.requests.ask(ClientRequest(at, JobDeletion(JOB, outputs), "a removal"), watcher)
    world.run_for(8 * SECOND)
    return answers[0]


def world_before_the_removal(monkeypatch) -> World:
    worlds = []
    monkeypatch.setattr(JobClient, "_remove", lambda client, _: worlds.append(client._world))
    assert violation_in("removal-at-a-replaced-origin") == ""
    return worlds[0]


@pytest.mark.long
def test_a_replaced_origin_that_has_learnt_the_end_removes_the_job_everywhere(monkeypatch):
    world = world_before_the_removal(monkeypatch)
    (deleted,) = remove(world, "n0").jobs
    assert deleted.record_may_remain is not True
    assert world.job(JOB) is None


@pytest.mark.long
def test_a_replaced_origin_reports_that_the_guardians_keep_the_record(monkeypatch):
    monkeypatch.setattr(OutcomeQueries, "add", lambda *_: None)  # It has not learnt the end yet.
    world = world_before_the_removal(monkeypatch)
    assert "replaced as a guardian" in remove(world, "n0", outputs=True).message

    (deleted,) = remove(world, "n0").jobs
    assert (deleted.results, deleted.record_may_remain) == (2, True)

    (leader,) = (name for name in world.hosts if world.node(name).scheduler.coordinator.find(JOB))
    (deleted,) = remove(world, leader).jobs
    assert deleted.record_may_remain is not True
    assert world.job(JOB) is None


def test_the_command_says_where_to_remove_a_record_that_may_remain():
    answer = {"job": "x", "results": 0, "pending": []}
    assert job_rm._describe(answer) == "removed x"
    assert "the node that took it over" in job_rm._describe(answer | {"record_may_remain": True})
