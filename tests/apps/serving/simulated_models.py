"""Serves models on whole simulated nodes."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from meshd.apps.serving.schema import ServeRequest
from meshd.base.mesh_tables import Cable
from protocols.jobspec import ANY_ACCELERATOR
from protocols.types import SECOND, Cid
from sim.drivers.heap import application_users
from sim.drivers.heap.discrete_event import NodeMesh, run_mesh
from sim.drivers.scripts.scenario_runner import ScenarioRunner
from sim.outcomes.outcome import Outcome
from sim.scenario.actions import Action, ServeModel
from sim.scenario.schema import NodeRules, Scenario
from sim.scenario.topology import build_topology


def hosts_of(mesh: NodeMesh) -> list[str]:
    running = sorted(mesh.users.applications.running.items()) if mesh.users else []
    return [name for name, each in running if each.is_serving and each.serving.host.controllers()]


_REQUEST_OF = application_users._request_of
"""The function that `constrain` wraps, however often it is called."""


def simulate(
    timeline: tuple[Action, ...], seconds: int, look: Callable[[NodeMesh], Any], **setting: Any
) -> tuple[Outcome, list[Any]]:
    """Run a timeline, and return its outcome and what `look` returned at each second."""
    scenario = Scenario("constrained", "", "", "", f"{seconds}s", timeline=timeline, **setting)
    topology = build_topology(scenario, Path())

    async def body(mesh: NodeMesh) -> tuple[Outcome, list[Any]]:
        runner = ScenarioRunner(scenario, topology, mesh)
        seen = []
        for second in range(seconds):
            await runner.run_until(scenario.start + second * SECOND)
            seen.append(look(mesh))
        return await runner.run_to_end(), seen

    return run_mesh(scenario, topology, 1, body)


def constrain(monkeypatch: pytest.MonkeyPatch, **constraints: Any) -> None:
    """Give every model these constraints, whatever its action says. It may use any accelerator."""

    def request(action: ServeModel, cid: Cid) -> ServeRequest:
        return replace(_REQUEST_OF(action, cid), **{"accelerator": ANY_ACCELERATOR} | constraints)

    monkeypatch.setattr(application_users, "_request_of", request)


def triangle(**rules: Any) -> dict[str, Any]:
    cables = tuple(map(Cable, (("origin", "a"), ("origin", "b"), ("a", "b"))))
    return {"members": ("origin", "a", "b"), "cables": cables, "node": NodeRules(**rules)}
