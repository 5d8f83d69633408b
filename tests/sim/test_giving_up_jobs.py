"""Tests that overload gives up whole jobs, so that no slot is spent on a part of each."""

import pytest

from meshd.scheduler.jobs.coordinator import lease_grants
from meshd.scheduler.jobs.holder import overload_watch
from sim import Simulation

pytestmark = pytest.mark.long

SCENARIO = {
    "members": ["g", "s0", "s1"],
    "cables": [{"between": ["g", "s0"]}, {"between": ["g", "s1"]}],
    "duration": "10m",
    "invariants": False,
    "hardware": [{"nodes": "g", "slots": 0}, {"nodes": "s*", "slots": 2}],
}

TERMS = {"shards": 8, "guardians": 1, "estimate_s": 5, "deadline_s": 32}
"""A job that takes all four slots for 10 s."""


def completed(terms, gap_s):
    """Submit a job with each of some further terms, and return which of them are completed."""
    with Simulation(SCENARIO) as mesh:
        mesh.run_for(10)
        jobs = []
        for each in terms:
            jobs.append(mesh.submit("g", "g", **TERMS | each))
            mesh.run_for(gap_s)
        mesh.run_for(35)
        return [mesh.job(job).status == "completed" for job in jobs]


def test_as_many_jobs_complete_as_the_slots_have_time_for():
    """The last deadline is 130 s after the first job, so the slots have time for 12."""
    assert sum(completed([{}] * 15, gap_s=7)) >= 12


@pytest.mark.extended
def test_no_job_is_given_up_for_a_lower_priority():
    assert all(completed([{}, {}, {"priority": 8}] * 4, gap_s=5)[2::3])


def test_no_job_is_given_up_for_a_user_who_has_more_than_a_fair_share():
    terms = ([{"user": "heavy"}] * 5 + [{"user": "light"}]) * 2
    assert all(completed(terms, gap_s=5)[5::6])


def test_a_job_that_was_given_up_completes_if_slots_become_free():
    with Simulation(SCENARIO | {"invariants": True}) as mesh:
        mesh.run_for(10)
        first = mesh.submit("g", "g", **TERMS | {"shards": 24})
        mesh.run_for(1)
        second = mesh.submit("g", "g", **TERMS)
        mesh.run_for(2)
        assert mesh._run.mesh.recorder.notes["job-given-up"] == 1
        mesh.do({"do": "cancel", "job": first})
        mesh.run_for(30)
        assert mesh.job(second).status == "completed"


@pytest.mark.extended
@pytest.mark.parametrize("side", [lease_grants, overload_watch])
def test_a_peer_without_the_feature_is_left_to_give_up_single_shards(side, monkeypatch):
    monkeypatch.setattr(side, "V12", "a feature that no node has")
    assert 3 <= sum(completed([{}] * 15, gap_s=7)) < 12
