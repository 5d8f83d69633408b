"""Streams and served models in the simulator, where they run the daemon's own code."""

from collections.abc import Callable
from itertools import combinations
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from meshd.apps.serving import controller_groups
from meshd.base.mesh_tables import Cable
from meshd.core import RetiredSite, RetirementsChanged
from meshd.scheduler.power.spacecraft import spacecraft_named
from protocols.serve import ControlState
from protocols.types import SECOND
from sim.drivers.heap.discrete_event import NodeMesh, run_mesh
from sim.drivers.scripts.scenario_runner import ScenarioRunner
from sim.outcomes.metrics import compute_metrics
from sim.outcomes.outcome import Outcome
from sim.scenario.actions import (
    Action,
    Backup,
    Destroy,
    Infer,
    Kill,
    OpenStream,
    Outage,
    Partition,
    Revoke,
    Rollback,
    ServeModel,
    StopModel,
)
from sim.scenario.schema import ContactWindow, NodeRules, Scenario
from sim.scenario.topology import build_topology

pytestmark = pytest.mark.long

NAMES = ("origin", "a", "b", "user")
"""The nodes of the mesh, each of which has a cable to every other."""

SERVE = ServeModel(source="origin", on=("a", "b"), compute="100ms", at="3s")
"""The action that serves the model."""


def controllers_of(mesh: NodeMesh) -> list[str]:
    return mesh.users.controllers_of("model") if mesh.users else []


def run(
    *timeline: Action,
    look: Callable[[NodeMesh], object] = controllers_of,
    craft: str = "none",
    seconds: int = 80,
    operators: int = 0,
) -> tuple[Outcome, list[object]]:
    """Run a timeline, and return its outcome and what `look` returned at each second."""
    scenario = Scenario(
        *("served", "", "", "", f"{seconds}s"),
        members=NAMES,
        cables=tuple(Cable(pair) for pair in combinations(NAMES, 2)),
        node=NodeRules(craft=craft, operators=operators),
        timeline=timeline,
    )
    topology = build_topology(scenario, Path())

    async def body(mesh: NodeMesh) -> tuple[Outcome, list[object]]:
        runner = ScenarioRunner(scenario, topology, mesh)
        seen = []
        for second in range(seconds):
            await runner.run_until(scenario.start + second * SECOND)
            seen.append(look(mesh))
        return await runner.run_to_end(), seen

    return run_mesh(scenario, topology, 1, body)


@pytest.mark.extended
def test_a_model_outlives_its_origin_and_then_its_replica() -> None:
    outcome, controllers = run(
        SERVE,
        Infer(source="user", count=100, rate_hz=2, at="5s"),
        Kill(nodes="origin", at="10s", lasting="50s"),
        Kill(nodes="a", at="30s"),
    )
    assert [controllers[at] for at in (9, 17, 40, 70)] == [["origin"], ["a"], ["b"], ["origin"]]
    metrics = compute_metrics(outcome)
    assert metrics["requests_answered"] == 100
    # The requests notice nothing of the origin's crash, because the replica stays where it is.
    assert max(each.ended_at - each.sent_at for each in outcome.requests[:45]) < SECOND
    assert [each.node for each in outcome.requests[::99]] == ["a", "b"]


def test_a_model_that_was_stopped_stays_stopped_when_its_origin_returns() -> None:
    def look(mesh: NodeMesh) -> tuple[int, int]:
        if mesh.users is None:
            return 0, 0
        running = [each for each in mesh.users.applications.running.values() if each.is_serving]
        replicas = sum(len(each.serving.host.controllers()) for each in running)
        return replicas, sum(len(each.serving.controllers.groups.by_model) for each in running)

    outcome, seen = run(
        SERVE,
        Kill(nodes="origin", at="10s", lasting="50s"),
        StopModel(at="25s"),
        Kill(nodes=("a", "b"), at="30s", lasting="5s"),
        Infer(source="origin", at="70s"),
        look=look,
    )
    assert [replicas for replicas, _ in seen[24:]] == [1, 1] + [0] * 54
    assert seen[-1] == (0, 0)
    assert [request.code for request in outcome.requests] == ["unknown-model"]


def replicas_on(mesh: NodeMesh) -> list[str]:
    running = sorted(mesh.users.applications.running.items()) if mesh.users else []
    return [name for name, each in running if each.is_serving and each.serving.host.controllers()]


@pytest.mark.extended
def test_a_stop_unloads_the_model_on_each_side_of_a_partition_that_learns_of_it() -> None:
    outcome, seen = run(
        replace(SERVE, replicas=2),
        Infer(source="user", count=40, rate_hz=1, at="5s"),
        Partition(nodes=("b", "user"), at="10s", lasting="20s"),
        StopModel(source="origin", at="20s"),
        look=replicas_on,
        seconds=50,
    )
    assert [seen[at] for at in (19, 22, 29, 49)] == [["a", "b"], ["b"], ["b"], []]
    assert outcome.requests[23].node == "b"
    assert outcome.requests[-1].code == "unknown-model"


def test_a_stop_outlasts_an_origin_that_is_restored_from_a_backup() -> None:
    """The backup names no standby, and the standbys have restarted since the stop."""
    _, controllers = run(
        Partition(nodes="origin", at="1s", lasting="5s"),
        replace(SERVE, on=(), at="5s"),
        Backup(nodes="origin", at="5.5s"),
        StopModel(at="25s"),
        Kill(nodes=("a", "b", "user"), at="30s", lasting="1s"),
        Rollback(nodes="origin", at="30s"),
        seconds=50,
    )
    assert [controllers[at] for at in (24, 29, 49)] == [["origin"], [], []]


def test_a_model_that_is_served_again_is_not_displaced_by_the_stopped_one() -> None:
    outcome, controllers = run(
        SERVE,
        Partition(nodes=("a", "b"), at="10s", lasting="20s"),
        StopModel(source="origin", at="15s"),
        ServeModel(source="user", on=("user",), at="25s"),
        Infer(source="a", at="45s"),
        seconds=50,
    )
    assert [controllers[at] for at in (29, 49)] == [["a", "user"], ["user"]]
    assert [request.node for request in outcome.requests] == ["user"]


def test_a_standby_that_was_down_during_the_revocation_cancels_the_model() -> None:
    """It is the only standby, and starts without the certificate of the origin."""
    outcome, controllers = run(
        replace(SERVE, on=("a",)),
        Destroy(nodes="origin", at="10s"),
        Kill(nodes="a", at="10s", lasting="10s"),
        Revoke(nodes="origin", at="12s"),
        seconds=40,
        operators=1,
    )
    assert controllers[-1] == []
    assert outcome.counters["note.model-cancelled"] == 1


def test_the_replica_of_a_revoked_node_is_unloaded_and_its_client_fails() -> None:
    outcome, seen = run(
        SERVE,
        Infer(source="user", count=20, rate_hz=2, at="5s"),
        Revoke(nodes="origin", at="10.2s"),
        look=replicas_on,
        seconds=20,
        operators=1,
    )
    assert (seen[10], seen[12]) == (["a"], [])
    assert [not request.code for request in outcome.requests] == [True] * 11 + [False] * 9


@pytest.mark.extended
def test_a_response_goes_on_within_a_second_of_a_silent_stage_failing() -> None:
    def took_ns(*faults: Action) -> int:
        serve = ServeModel(source="origin", on=("a", "b", "origin"), stages=2, at="3s")
        outcome, _ = run(serve, Infer(source="user", tokens=50, at="10s"), *faults, seconds=20)
        (request,) = outcome.requests
        assert not request.code  # The invariant has compared its text with the correct one.
        return request.ended_at - request.sent_at

    assert SECOND // 2 < took_ns(Outage(nodes="b", at="11.6s")) - took_ns() < SECOND


@pytest.mark.extended
def test_control_is_handed_over_before_a_planned_outage_and_back_after_it() -> None:
    _, controllers = run(SERVE, Outage(nodes="origin", at="68s", warning="62s", lasting="4s"))
    assert [controllers[at] for at in (7, 10, 70, 79)] == [["origin"], ["a"], ["a"], ["origin"]]
    assert all(len(each) == 1 for each in controllers[10:73])


@pytest.mark.extended
@pytest.mark.parametrize("leaver", ["a", pytest.param("origin", marks=pytest.mark.extended)])
def test_a_model_moves_off_a_retiring_node_and_no_request_fails(leaver: str) -> None:
    """The replica starts on `a` and control on `origin`. Both move a minute before the end."""
    scenario = Scenario(
        *("retiring", "", "", "", "85s"),
        members=NAMES,
        contacts=tuple(ContactWindow(pair) for pair in combinations(NAMES, 2)),
        timeline=(SERVE, Infer(source="user", count=25, rate_hz=1 / 3, at="5s")),
    )
    topology = build_topology(scenario, Path())

    async def body(mesh: NodeMesh) -> tuple[Outcome, list[list[str]]]:
        runner = ScenarioRunner(scenario, topology, mesh)
        await runner.run_until(scenario.start + 8 * SECOND)
        retired = RetiredSite(leaver, scenario.start + 70 * SECOND)
        for host in mesh.world.hosts.values():
            mesh.world.inject(host, RetirementsChanged((retired,)))
        roles = []
        for second in (9, 40, 80):
            await runner.run_until(scenario.start + second * SECOND)
            roles.append([*mesh.users.controllers_of("model"), *replicas_on(mesh)])
        return await runner.run_to_end(), roles

    outcome, roles = run_mesh(scenario, topology, 1, body)
    after = ["origin", "b"] if leaver == "a" else ["a", "a"]
    assert roles == [["origin", "a"], after, after]
    assert [request.code for request in outcome.requests] == [""] * 25
    assert max(each.ended_at - each.sent_at for each in outcome.requests) < SECOND


def test_a_replica_counts_in_load_and_energy_only_while_it_computes() -> None:
    def look(mesh: NodeMesh) -> tuple[int, float, float]:
        runner = mesh.world.node("a").scheduler.runner
        load = runner.current_load(mesh.now)
        runner.supply.at(mesh.now)
        return load.running, load.speed, runner.supply.used_j

    _, idle = run(SERVE, look=look, craft="cubesat", seconds=20)
    requests = Infer(source="user", count=30, rate_hz=6, at="8s")
    _, busy = run(SERVE, requests, look=look, craft="cubesat", seconds=20)
    assert {load[:2] for load in (*idle[1:], *busy[1:8], *busy[17:])} == {(0, 1.0)}
    assert busy[11][:2] == (1, pytest.approx(1 / 1.6, abs=0.01))
    work_w = spacecraft_named("cubesat").work_w
    assert busy[-1][2] - idle[-1][2] == pytest.approx(30 * 0.1 * work_w, rel=0.01)


def test_a_stream_fails_with_its_receiver_and_a_run_is_repeatable() -> None:
    timeline = (
        OpenStream(source="a", destination="b", size_bytes=3_000_000, writes=7, at="5s"),
        OpenStream(source="a", destination="user", writes=100, at="5s"),
        Kill(nodes="user", at="10s", lasting="5s"),
    )
    outcome, _ = run(*timeline)
    assert [(each.code, each.delivered_bytes) for each in outcome.streams] == [
        ("", 3_000_000),
        ("stream-closed", 50_000),
    ]
    assert run(*timeline)[0] == outcome


def test_a_daemon_refuses_odd_deployments_and_more_groups_than_its_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(controller_groups, "GROUPS_MAX", 2)

    def look(mesh: NodeMesh) -> object:
        if mesh.now != mesh.start + 5 * SECOND:
            return None
        world = mesh.world
        origin = world.host("origin")
        (group,) = mesh.users.applications.at(origin).serving.controllers.groups.own()
        user = mesh.users.applications.at(world.host("user")).serving.controllers
        for model, replicas in enumerate((1 << 40, 1, 1, 1)):
            spec = replace(group.deployment.spec, id=model, name=f"model-{model}")
            deployment = replace(group.deployment, spec=spec, replicas=replicas)
            term = replace(group.term, model=model, standbys=(world.host("user").id,))
            for encoded in (b"\xc1", msgspec.msgpack.encode(deployment)):
                user.on_control_state(origin.id, ControlState(term, False, encoded))
        return list(user.groups.by_model)

    assert run(SERVE, look=look, seconds=7)[1][5] == [1, 2]
