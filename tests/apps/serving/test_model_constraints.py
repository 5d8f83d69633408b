"""Served models obey the placement constraints of jobs, on real daemons and in the simulator."""

from pathlib import Path
from typing import Any

import pytest

from meshd.apps.serving import replica_host
from meshd.apps.serving.models.package import package_onnx
from meshd.apps.serving.schema import ServeRequest
from meshd.daemon.daemon import Daemon
from meshd.examples import DIGITS
from meshd.host.config import Config
from protocols.errors import MeshError
from protocols.types import SECOND
from sim.drivers.heap.discrete_event import NodeMesh
from sim.scenario.actions import Infer, ServeModel
from sim.scenario.schema import LinkRules
from tests.apps.serving.serving_daemons import serve, star
from tests.apps.serving.simulated_models import constrain, hosts_of, simulate, triangle
from tests.daemon.conftest import until

pytestmark = pytest.mark.long

REFUSED: list[tuple[dict[str, Any], str]] = [
    ({"labels": ["eu", "big"], "on": ["a"]}, r"host the model \(a: it is not labelled big\)"),
    ({"accelerator": "rocm"}, "plain: it has no accelerator 'rocm'"),
    ({"operator": "acme"}, "no operator 'acme' is trusted here"),
    ({"sunlit": True}, "--sunlit needs orbits"),
    ({"only_in_region": True}, "add --region"),
    ({"kind": "chat", "spread": "planes"}, "omit --spread"),
    ({"kind": "chat", "accelerator": "cuda"}, "omit --accelerator"),
    ({"kind": "chat", "gpus": 1}, "its stages run on the CPU; omit --gpus"),
    ({"gpu_memory_mb": 1, "accelerator": "cpu"}, "--gpu-memory needs --accelerator cuda"),
    ({"gpu_memory_mb": 1, "gpus": 2}, "a part of one GPU"),
    ({"gpus": 1}, "plain: it has no GPU"),
]
"""Constraints that cannot be met, each with a pattern for its error."""


def ready_on(daemon: Daemon) -> list[str]:
    rows = [row for model in daemon.api.models.served() for row in model.replicas]
    return [row.node_name for row in rows if row.state == "ready"]


@pytest.mark.extended
async def test_labels_hold_through_failures_and_restarts(tmp_path: Path) -> None:
    package = package_onnx(DIGITS / "digits.onnx")
    async with star(tmp_path, "plain") as (group, station):
        for name, accelerator in (("a", ()), ("b", ("cuda",))):
            config = Config(name=name, label=("eu",), accelerator=accelerator, emulate_light=True)
            group.join(station, await group.up(name, config))
        await until(lambda: len(station.node.cluster.directory.members) == 4)
        for wrong, why in REFUSED:
            fields = {"name": "x", "kind": "onnx", "parts": [], "memory_mb": 1} | wrong
            with pytest.raises(MeshError, match=why):
                station.api.models.check_serving(ServeRequest(**fields))

        await serve(station, package, "digits", labels=["eu"], on=["plain", "a", "b"])
        assert ready_on(station) == ["a"]
        (own,) = station.api.models.serving.controllers.groups.own()
        await until(lambda: len(own.term.standbys) == 2)
        assert sorted(map(station.context.names.name_of, own.term.standbys)) == ["a", "b"]

        await group.kill("station")
        await group.kill("a")
        await group.fleet.wait_ended("a")
        station = await group.fleet.restart("station", station)
        unlabelled = await group.up("a", Config(name="a", emulate_light=True))
        for daemon in (unlabelled, group.fleet.daemons["b"], group.fleet.daemons["plain"]):
            group.join(station, daemon)
        await until(lambda: ready_on(station) == ["b"], 60)
        assert not group.fleet.daemons["plain"].api.models.replica_controllers()


RING: dict[str, Any] = {
    "constellation": "D:1200:0:20/1/0",
    "stations": ("Origin=0,110", "Place=0,2"),
    "link": LinkRules(min_elevation_deg=39.5),
    "sample_every": "1m",
    "mode": "full",
}
"""Twenty satellites over the equator. They are 2,000 km apart along the ground."""


@pytest.mark.extended
def test_only_in_region_unloads_the_model_while_no_satellite_is_there(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    timeline = (ServeModel(source="Origin", over=("Place",), radius_km=667.0, at="10s"),)
    constrain(monkeypatch, only_in_region=True)
    _, hosts = simulate(timeline, 45, hosts_of, **RING)
    assert len(hosts[15]) == 1 and hosts[-1] == []


@pytest.mark.extended
def test_a_sunlit_model_is_not_loaded_on_the_dark_satellite_overhead(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def look(mesh: NodeMesh) -> list[bool]:
        geometry = mesh.world.node("Origin").cluster.geometry
        lights = (geometry.sunlight(geometry.site_of(name)) for name in hosts_of(mesh))
        return [light.share(mesh.now) > 0 for light in lights]

    timeline = (ServeModel(source="Origin", over=("0,0", "0,90", "0,180", "0,-90"), at="10s"),)
    assert False in simulate(timeline, 14, look, **RING)[1][-1]
    constrain(monkeypatch, sunlit=True)
    assert set(simulate(timeline, 14, look, **RING)[1][-1]) == {True}


@pytest.mark.parametrize(
    ("operator", "hosts"), [("operator-0", ["b"]), ("operator-1", ["a"]), ("any", ["a", "b"])]
)
def test_replicas_are_placed_only_on_nodes_of_the_named_operator(
    operator: str, hosts: list[str]
) -> None:
    """Two operators certify `origin`, `a` and `b` in turn."""
    timeline = (ServeModel(source="origin", on=("a", "b"), replicas=2, operator=operator, at="3s"),)
    assert simulate(timeline, 6, hosts_of, **triangle(operators=2))[1][-1] == hosts


@pytest.mark.parametrize(("operator", "is_shared"), [("", False), ("any", True)])
def test_a_model_and_its_controllers_stay_with_their_operator(operator: str, is_shared: bool):
    def look(mesh: NodeMesh) -> tuple[bool, bool]:
        running = mesh.users.applications.running if mesh.users else {}
        is_known = "a" in running and running["a"].is_serving
        stands_by = is_known and bool(running["a"].serving.controllers.groups.by_model)
        return "a" in hosts_of(mesh), stands_by

    timeline = (
        ServeModel(source="origin", replicas=3, operator=operator, at="3s"),
        Infer(source="a", count=4, rate_hz=2, at="6s"),
    )
    outcome, seen = simulate(timeline, 15, look, **triangle(operators=2))
    assert seen[-1] == (is_shared, is_shared)
    assert [request.code for request in outcome.requests] == [""] * 4


@pytest.mark.parametrize("named", ["s-1-4", "s-1-5"])
def test_a_place_is_served_by_the_named_node_that_is_over_it(named: str) -> None:
    """The place sees s-1-4 and s-1-5, while s-1-1 is on the far side of the Earth."""
    timeline = (ServeModel(source="Origin", over=("Origin",), on=("s-1-1", named), at="3s"),)
    sky = RING | {
        "constellation": "D:8000:0:6/1/0",
        "stations": ("Origin=0,-70",),
        "link": LinkRules(min_elevation_deg=10),
    }
    assert simulate(timeline, 7, hosts_of, **sky)[1][-1] == [named]


def test_a_replica_leaves_a_node_that_cannot_afford_a_shard_without_losing_a_request(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def look(mesh: NodeMesh) -> list[str]:
        if mesh.now == mesh.start + 10 * SECOND:
            supply = mesh.world.node("a").scheduler.runner.supply
            monkeypatch.setattr(supply, "earliest", lambda estimate_ns, now: now + 600 * SECOND)
        return hosts_of(mesh)

    timeline = (
        ServeModel(source="origin", on=("a", "b"), compute="100ms", at="3s"),
        Infer(source="origin", count=40, rate_hz=2, at="5s"),
    )
    outcome, hosts = simulate(timeline, 30, look, **triangle(craft="cubesat"))
    assert (hosts[9], hosts[-1]) == (["a"], ["b"])
    assert all(not r.code and r.ended_at - r.sent_at < SECOND // 2 for r in outcome.requests)


def test_another_operator_gets_only_its_share_of_replicas(monkeypatch: pytest.MonkeyPatch) -> None:
    def look(mesh: NodeMesh) -> dict[bool, int]:
        running = mesh.users.applications.running if mesh.users else {}
        trust = mesh.world.node("origin").trust
        operators = {
            name: trust.operator_of(mesh.world.host(name).id) for name in ("origin", *"ab")
        }
        hosts = {name: running[name].serving.host for name in hosts_of(mesh)}
        return {operators[n] == operators["origin"]: len(h.controllers()) for n, h in hosts.items()}

    monkeypatch.setattr(replica_host, "REPLICAS_A_SLOT_MAX", 1)
    timeline = tuple(
        ServeModel(
            source="origin", name=f"m{n}", on=("a", "b"), replicas=2, operator="any", at="3s"
        )
        for n in range(2)
    )
    _, counts = simulate(timeline, 7, look, **triangle(operators=2, slots=2))
    assert counts[-1] == {True: 2, False: 1}
