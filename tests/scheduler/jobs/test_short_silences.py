"""A silence of a few seconds delays a result until the link is back, and restarts no run."""

from itertools import combinations

import pytest

from sim import Simulation

pytestmark = pytest.mark.long

DELAY_MAX_S = 25
"""Time within which a link is dialled again, or a long lease is renewed twice."""

both_leases = pytest.mark.parametrize("run_s", [60, pytest.param(300, marks=pytest.mark.extended)])


def delay_s(names, silent, run_s, after_s, silence_s=3, stages=1, **keys):
    """Cut one node off during a job, and return by how much the job exceeds its run time."""
    cables = [{"between": list(pair)} for pair in combinations(names, 2)]
    scenario = {"members": list(names), "cables": cables, "duration": "1h"}
    with Simulation(scenario, trace=False) as mesh:
        mesh.run_for(10)
        name = mesh.submit("a", "a", estimate_s=run_s, deadline_s=3_000, stages=stages, **keys)
        mesh.run_for(after_s)
        for other in names.replace(silent, ""):
            mesh.cut(silent, other, lasting=f"{silence_s}s")
        mesh.run_for(stages * run_s - after_s + DELAY_MAX_S + 5)
        job = mesh.job(name)
        assert job.status == "completed"
        return (job.ended_at - job.submitted_at) / 1e9 - stages * run_s


@both_leases
@pytest.mark.parametrize("left_s", [20, 2])
def test_the_only_worker_keeps_its_run(run_s, left_s):
    assert delay_s("ab", "b", run_s, run_s - left_s, shards=1, on="b") < DELAY_MAX_S


@both_leases
@pytest.mark.parametrize("stage", [1, 2])
def test_each_stage_of_a_pipeline_keeps_its_run(run_s, stage):
    assert delay_s("ab", "b", run_s, stage * run_s - 20, shards=1, stages=2, on="b") < DELAY_MAX_S


@both_leases
@pytest.mark.parametrize(("silent", "silence_s"), [("b", 3), ("a", 3), ("a", 25)])
def test_the_first_result_wins_if_a_worker_or_the_leader_is_replaced(run_s, silent, silence_s):
    assert delay_s("abcd", silent, run_s, run_s * 0.55, silence_s, shards=3) < DELAY_MAX_S
