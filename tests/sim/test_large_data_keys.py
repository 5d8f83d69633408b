"""Tests of a scenario's transfer budgets, and of the limits on the sizes in its actions."""

from pathlib import Path
from random import Random
from typing import Any

import pytest

from meshd.daemon.api.http import BODY_BYTES_MAX
from protocols.bounds import FILE_BYTES_MAX
from protocols.cid import cid_of
from sim import Simulation
from sim.drivers.heap.discrete_event import build_world
from sim.drivers.scripts.action_arguments import checked_action
from sim.fuzz.budgets import with_budgets
from sim.scenario.errors import ScenarioError
from sim.scenario.files import parse_scenario, scenario_from_mapping, to_toml
from sim.scenario.schema import Scenario
from sim.scenario.size_limits import JOB_PARTS_MAX
from sim.scenario.topology import build_topology
from tests.sim.sample_workloads import JOB, PAIR

PETABYTE = 10**15
ADVICE = "petabyte with a script's `mesh.transfer`"
LARGE = {"transfer_memory_mb": 2048}


def budgets_of(scenario: Scenario) -> list[int]:
    world = build_world(scenario, build_topology(scenario, Path()), 1)
    return [host.config.transfer_memory_mb for host in world.hosts.values()]


def test_hardware_overrides_the_budget_of_all_nodes():
    hardware = [{"nodes": "b", "transfer_memory_mb": 64}, {"nodes": "*", "slots": 2}]
    scenario = scenario_from_mapping(PAIR | {"node": LARGE, "hardware": hardware})
    assert budgets_of(scenario) == [2048, 64]


@pytest.mark.long
def test_the_nodes_of_a_lattice_get_the_budget_when_they_are_reached():
    sky = {"constellation": "D:1500:53:66/6/1", "link": {"isl": "lattice"}, "stations": ["London"]}
    scenario = scenario_from_mapping(sky | {"node": LARGE | {"whole": "reached"}})
    world = build_world(scenario, build_topology(scenario, Path()), 1)
    assert world.host("London").config.transfer_memory_mb == 2048


def test_the_swarm_links_small_nodes_with_large_ones():
    drawn = [with_budgets(Random(seed), scenario_from_mapping(PAIR)) for seed in range(20)]
    assert any(min(sizes) == 64 < max(sizes) for sizes in map(budgets_of, drawn))
    assert all(parse_scenario(to_toml(each)).hardware == each.hardware for each in drawn)


@pytest.mark.parametrize(
    ("keys", "says"),
    [
        ({"input_bytes": FILE_BYTES_MAX + 1}, ADVICE),
        ({"model_bytes": PETABYTE}, ADVICE),
        ({"output_bytes": PETABYTE}, ADVICE),
        ({"shards": 10_000, "input_bytes": PETABYTE // 10_000}, ADVICE),
        ({"shards": PETABYTE}, "shards"),
        ({"stages": PETABYTE}, "stages"),
        ({"shards": 10_000, "stages": 64}, "at most 100,000 shards"),
    ],
)
def test_a_job_beyond_a_limit_is_refused_in_a_file_and_in_a_script(keys: dict[str, Any], says: str):
    with pytest.raises(ScenarioError, match=says):
        scenario_from_mapping(PAIR | {"jobs": [JOB | keys]})
    with Simulation(PAIR) as mesh, pytest.raises(ScenarioError, match=says):
        mesh.submit("a", "a", **{"shards": 1} | keys)


@pytest.mark.parametrize("call", ["send", "post", "publish"])
def test_any_other_petabyte_is_refused_with_the_same_advice(call: str):
    with Simulation(PAIR) as mesh, pytest.raises(ScenarioError, match=ADVICE):
        getattr(mesh, call)("a", "b", PETABYTE)


@pytest.mark.parametrize(("key", "most"), [("shards", 100_000), ("stages", 65)])
def test_a_script_may_submit_the_largest_job_that_a_daemon_takes(key: str, most: int):
    job = checked_action(JOB | {"do": "submit", key: most}, is_bounded=False)
    assert getattr(job, key) == most


def test_the_most_parts_of_a_job_fill_a_request_to_a_daemon():
    assert 0.95 < JOB_PARTS_MAX * len(f'"{cid_of(b"")}",') / BODY_BYTES_MAX <= 1
