"""A dormant satellite steals from a long queue, as a whole node would."""

import pytest

from meshd.scheduler.placement.node_loads import LoadTable
from sim import Simulation

pytestmark = [pytest.mark.long, pytest.mark.extended]

HOME = "spacex-odc-3-10-5-100"


def test_a_shard_that_was_placed_behind_another_moves(monkeypatch):
    candidates = LoadTable.candidates

    def nearest_only(*arguments, **keys):
        return candidates(*arguments, **keys)[:1]

    scenario = {"constellation": "spacex-odc", "duration": "100s", "invariants": False}
    with Simulation(scenario, trace=False) as mesh:
        mesh.run_for(5)
        with monkeypatch.context() as patch:
            patch.setattr(LoadTable, "candidates", nearest_only)
            name = mesh.submit(HOME, HOME, shards=2, estimate_s=20, guardians=1, model_bytes=100)
            mesh.run_for(1)
        mesh.run_for(29)
        job = mesh.job(name)
    assert (job.status, job.replaced) == ("completed", 1)
