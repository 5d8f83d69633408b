"""A node with a sick disk gets no new replica of a model, but keeps one that it has loaded."""

import pytest

from sim import Simulation

pytestmark = pytest.mark.long

SCENARIO = {
    "members": ["o", "a", "b"],
    "cables": [{"between": ["o", "a"], "light": "1ms"}, {"between": ["o", "b"], "light": "3ms"}],
    "hardware": [{"nodes": "o", "slots": 0}],
    "duration": "10m",
}
"""The controller `o`, and two hosts of which `a` is the nearer."""


def sicken(mesh: Simulation, how: str = "locked") -> None:
    mesh.do("fill-disk", nodes="a", how=how)
    mesh.post("b", "a")  # The write of this letter makes the node notice its disk.
    mesh.run_for("30s")


def answers(mesh: Simulation) -> int:
    mesh.do("infer", source="o", count=3, wait="10s")
    mesh.run_for("20s")
    return mesh.metrics()["requests_answered"]


@pytest.mark.parametrize("how", ["full", "locked", "hangs"])
def test_a_model_is_not_first_sent_to_a_sick_node(how: str) -> None:
    with Simulation(SCENARIO) as mesh:
        mesh.run_for("10s")
        sicken(mesh, how)
        mesh.do("serve-model", source="o", on=["a", "b"])
        mesh.run_for("5s")
        assert answers(mesh) == 3
        assert mesh.client("o").services()[0]["hand_overs"] == 0


@pytest.mark.parametrize("hosts", [["a"], ["a", "b"]])
def test_a_loaded_replica_stays_on_a_node_that_falls_sick(hosts: list[str]) -> None:
    with Simulation(SCENARIO) as mesh:
        mesh.run_for("10s")
        mesh.do("serve-model", source="o", on=hosts)
        mesh.run_for("10s")
        sicken(mesh)
        assert answers(mesh) == 3
        assert mesh.client("o").services()[0]["hand_overs"] == 0


def test_a_model_whose_only_host_is_sick_says_so() -> None:
    with Simulation(SCENARIO) as mesh:
        mesh.run_for("10s")
        sicken(mesh)
        mesh.do("serve-model", source="o", on=["a"])
        mesh.run_for("5s")
        assert "a: its disk is full, locked or stalled" in str(mesh.client("o").services()[0])
