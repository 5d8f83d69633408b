"""Services and standing jobs stay with their operator: a and c are ours, and b is theirs."""

import pytest

from meshd.client import Job, MeshError, Placement
from meshd.scheduler.placement.constraints import PlacementConstraints
from sim import Simulation

pytestmark = pytest.mark.long

SHARED = {
    "members": ["a", "b", "c"],
    "cables": [{"between": list(pair)} for pair in ("ab", "ac", "bc")],
    "node": {"operators": 2},
    "duration": "20m",
}

ONLY_THEIRS = {"hardware": [{"nodes": ["a", "c"], "slots": 0}]}
"""The setting in which only the other operator's node could run anything."""


def shared(settings: dict[str, object]) -> Simulation:
    return Simulation(SHARED | settings, allow_commands=True)


def turn(**placement: object) -> Job:
    return Job(command=["cat"], placement=Placement(**placement))


def test_a_service_waits_for_its_own_operator_and_says_so() -> None:
    with shared(ONLY_THEIRS) as mesh:
        mesh.run_for(5)
        client = mesh.client("a")
        (warning,) = client.start_service("ours", turn(), every_s=5, guardians=1)["warnings"]
        assert 'set placement.operator to "any"' in warning
        client.start_service("shared", turn(operator="any"), every_s=5, guardians=1)
        mesh.run_for(20)
        assert [client.service(name)["turns"] > 0 for name in ("ours", "shared")] == [False, True]


def test_the_simulator_catches_a_turn_on_their_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(PlacementConstraints, "_operator", lambda *_: lambda *_: "")
    with pytest.raises(Exception, match="a confined service"), shared(ONLY_THEIRS) as m:
        m.run_for(5)
        m.client("a").start_service("ours", turn(), every_s=5, guardians=1)
        m.run_for(20)


def test_an_update_keeps_whether_a_service_may_leave() -> None:
    with shared({}) as mesh:
        mesh.run_for(5)
        client = mesh.client("a")
        client.start_service("ours", turn(), guardians=1)
        client.start_service("shared", turn(operator="any"), guardians=1)
        assert client.update_service("ours", turn())["warnings"] == []
        assert client.update_service("shared", turn(nodes=["b"]))["warnings"] == []
        for name, reset in (("ours", ()), ("shared", ["placement.operator"])):
            with pytest.raises(MeshError, match="another operator owns b"):
                client.update_service(name, turn(nodes=["b"]), reset=reset)


def test_a_standing_job_runs_on_our_nodes_and_is_not_sent_to_theirs() -> None:
    with shared({}) as mesh:
        mesh.run_for(5)
        client = mesh.client("a")
        with pytest.raises(MeshError, match="another operator owns b; start a standing job at"):
            client.start_standing("both", turn(), "*", ["b", "c"])
        client.start_standing("ours", turn(), "*", ["c"])
        mesh.run_for(5)
        assert [node["state"] for node in client.stop_standing("ours")["nodes"]] == ["running"]
