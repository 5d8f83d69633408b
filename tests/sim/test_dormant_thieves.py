"""A dormant satellite steals from a long queue, as a whole node would."""

import pytest

from sim import Simulation

pytestmark = [pytest.mark.long, pytest.mark.extended]

HOME = "spacex-odc-3-10-5-100"


def test_a_shard_leaves_the_queue_behind_a_run_that_does_not_end():
    scenario = {"constellation": "spacex-odc", "duration": "100s", "invariants": False}
    scenario["timeline"] = [{"do": "slow", "nodes": [HOME], "lag": "0ms", "speed": 1e-6}]
    keys = {"shards": 1, "guardians": 1, "model_bytes": 100, "input_bytes": 100}
    with Simulation(scenario, trace=False) as mesh:
        mesh.run_for(5)
        mesh.submit(HOME, HOME, on=HOME, estimate_s=0.0001, **keys)
        name = mesh.submit(HOME, HOME, estimate_s=15, **keys)
        mesh.run_for(25)
        job = mesh.job(name)
    assert (job.status, job.replaced) == ("completed", 1)
