"""Tests that drains, outages, services and standing jobs are the same requests in all drivers."""

from pathlib import Path
from typing import Any

import pytest

from protocols.types import SECOND
from sim.drivers.daemons import simulated_time
from sim.drivers.heap import discrete_event
from sim.drivers.mesh import Mesh
from sim.outcomes.outcome import Outcome
from sim.scenario.files import action_from_mapping, scenario_from_mapping
from sim.scenario.topology import build_topology

DRIVERS = [
    pytest.param(discrete_event, id="heap"),
    pytest.param(simulated_time, id="full", marks=pytest.mark.long),
]
"""The modules of the drivers that run in simulated time."""

SERVE = {"do": "serve", "from": "a", "turns": 2, "every": "0.2s", "estimate_s": 0.1, "guardians": 1}
STANDING = {"do": "standing", "from": "a", "on": "b", "pattern": "x/*", "model_bytes": 100}


def run(driver: Any, *actions: dict[str, Any]) -> tuple[list[str], list[str], Outcome]:
    """Perform an action every 2 s. Return their names, the run's warnings and its outcome."""
    mesh_keys = {"members": ["a", "b"], "cables": [{"between": ["a", "b"]}], "duration": "30s"}
    hardware = [{"nodes": "b", "labels": ["gpu"]}]
    texts = dict.fromkeys(("name", "question", "method", "expectation"), "requests")
    scenario = scenario_from_mapping(mesh_keys | texts | {"hardware": hardware})

    async def body(mesh: Mesh) -> tuple[list[str], list[str], Outcome]:
        names = []
        for action in actions:
            await mesh.run_until(mesh.now + 2 * SECOND)
            names.append(await mesh.act(action_from_mapping(action)))
        await mesh.run_until(mesh.now + 3 * SECOND)
        return names, mesh.recorder.warnings, await mesh.outcome()

    return driver.run_mesh(scenario, build_topology(scenario, Path()), 1, body)


@pytest.mark.parametrize("driver", DRIVERS)
def test_refusals_and_warnings_reach_the_run_in_the_words_of_a_daemon(driver: Any) -> None:
    names, warnings, _ = run(
        driver,
        STANDING,
        STANDING | {"pattern": "y/*", "replace": True},
        SERVE | {"sunlit": True},
        {"do": "announce", "nodes": "b", "warning": "20s", "for": "5s"},
    )
    assert names[:2] == ["standing", ""]
    replaced, served, announced = warnings
    assert "bad-job: cannot replace the program of standing: it runs on 'x/*'" in replaced
    assert "no-candidates: the job must run in sunlight, but no orbits are known" in served
    assert "at b: the outage begins in less than a minute" in announced


@pytest.mark.parametrize("driver", DRIVERS)
@pytest.mark.parametrize(("undrained", "turns"), [("a", 0), ("b", 2)])
def test_a_service_waits_while_the_only_node_with_its_label_is_drained(
    driver: Any, undrained: str, turns: int
) -> None:
    _, warnings, outcome = run(
        driver,
        {"do": "drain", "nodes": "b"},
        SERVE | {"labels": ["gpu"]},
        {"do": "undrain", "nodes": undrained},
    )
    assert (warnings, outcome.counters["service_turns"]) == ([], turns)


def test_a_name_that_only_scenarios_allow_works_with_a_warning() -> None:
    named = {"name": "in_order"}
    names, warnings, outcome = run(discrete_event, STANDING | named, SERVE | named)
    assert (names[0], outcome.counters["service_turns"]) == ("in_order", 2)
    assert ["only a simulation accepts it" in each for each in warnings] == [True, True]
