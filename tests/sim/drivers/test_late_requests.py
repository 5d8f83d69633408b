"""Tests what becomes of a request that a paused node carries out after its client has given up."""

from __future__ import annotations

import pytest

from meshd.client import Job, MeshError
from sim import Simulation

pytestmark = pytest.mark.long

COUNTER = Job(command=["sh", "-c", "read n; echo $((n + 1))"])


@pytest.mark.parametrize(("key", "status"), [("address", "running"), ("service", "stopped")])
def test_a_late_stop_spares_a_successor_only_if_it_gives_the_address(key, status):
    names = ["a", "b", "c", "d"]
    cables = [{"between": [x, y]} for x in names for y in names if x < y]
    scenario = {"members": names, "cables": cables, "duration": "10m"}
    with Simulation(scenario, allow_commands=True) as mesh:
        mesh.run_for(5)
        client = mesh.client("b")
        first = client.start_service("desk", COUNTER, every_s=600, guardians=3)
        mesh.run_for(10)
        mesh.do("pause", nodes="a", lasting=240)
        with pytest.raises(MeshError, match="is not withdrawn, and may still take effect"):
            mesh.client("a").stop_service(first[key])

        client.stop_service(first[key])
        second = client.start_service("desk", COUNTER, every_s=600, guardians=3)
        mesh.run_for(120)
        assert client.service(second["address"])["status"] == status
