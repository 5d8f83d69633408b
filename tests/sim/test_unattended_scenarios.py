"""Tests of the scenario keys and actions for disks, damage and clocks, and of their swarm."""

from pathlib import Path
from typing import Any

import pytest

from meshd.core.storage import KEEP_ALL, Retention
from protocols.types import HOUR, SECOND
from sim.drivers.heap.discrete_event import run_mesh
from sim.drivers.scripts.scenario_runner import ScenarioRunner
from sim.faults.registry import SMALL_DISK, UNATTENDED_FAULTS
from sim.fuzz.generator import generate_scenario
from sim.fuzz.seed_run import run_seed
from sim.fuzz.unattended import UNATTENDED_FIRST_SEED
from sim.scenario.driver_support import check_supported
from sim.scenario.errors import ScenarioError
from sim.scenario.files import parse_scenario, scenario_from_mapping, to_toml
from sim.scenario.hardware import Storage, computers_of
from sim.scenario.schema import Scenario
from sim.scenario.topology import build_topology
from sim.scenario.unused_keys import unused_key_warnings
from sim.world import World
from tests.stored_scenarios import violation_in

PAIR = {
    **dict.fromkeys(("name", "question", "method", "expectation"), "pair"),
    "duration": "10s",
    "members": ["g", "s"],
    "cables": [{"between": ["g", "s"]}],
}
FLIP = {"do": "flip-bit", "nodes": "s", "at": "9s"}
REBOOT = {"do": "reboot", "nodes": "s", "at": "2s"}
RENEW = {"do": "renew", "nodes": "s", "from": "g"}


def scenario_of(**keys: Any) -> Scenario:
    return scenario_from_mapping(PAIR | keys)


def world_after(**keys: Any) -> World:
    scenario = scenario_of(**keys)
    topology = build_topology(scenario, Path())

    async def body(mesh: Any) -> World:
        await ScenarioRunner(scenario, topology, mesh).run_to_end()
        return mesh.world

    return run_mesh(scenario, topology, 1, body)


def test_a_hardware_table_overrides_only_the_limits_that_it_sets():
    node = {"blobs_max_mb": 8, "files_max_age": "2h"}
    hardware = [{"nodes": "s", "files_max_mb": 3, "results_max_age": "1h"}]
    scenario = scenario_of(node=node, hardware=hardware)
    computers = computers_of(scenario, build_topology(scenario, Path()))
    assert computers["g"].storage == Storage(8 << 20, Retention(2 * HOUR), KEEP_ALL)
    assert computers["s"].storage == Storage(8 << 20, Retention(2 * HOUR, 3 << 20), Retention(HOUR))


@pytest.mark.parametrize(
    ("keys", "where"),
    [
        ({"node": {"files_max_age": "0s"}}, "node.files_max_age"),
        ({"node": {"blobs_max_mb": 0}}, "node.blobs_max_mb"),
        ({"hardware": [{"nodes": "s", "results_max_age": "x"}]}, "hardware[0].results_max_age"),
        ({"node": {"certificate_lifetime": "1d"}}, "node.certificate_lifetime"),
        ({"timeline": [RENEW]}, "timeline[0]"),
        ({"timeline": [RENEW | {"lifetime": "0s"}]}, "timeline[0].lifetime"),
        ({"timeline": [REBOOT | {"by": "-36501d"}]}, "timeline[0].by"),
        ({"timeline": [REBOOT | {"by": ""}]}, "timeline[0].by"),
        ({"timeline": [FLIP | {"name": "a"}]}, "timeline[0].name"),
    ],
)
def test_a_mistake_is_reported_with_its_key(keys: dict[str, Any], where: str):
    with pytest.raises(ScenarioError) as raised:
        scenario_of(**keys)
    assert raised.value.where == where


def test_other_drivers_refuse_the_faults_and_apply_the_limits():
    for action in (FLIP, REBOOT | {"by": "1d"}):
        with pytest.raises(ScenarioError, match="use the heap driver"):
            check_supported(scenario_of(timeline=[action]), "full")
    limited = scenario_of(node={"blobs_max_mb": 8, "files_max_age": "2h"})
    for driver in ("full", "real"):
        assert list(unused_key_warnings(limited, Path(), driver)) == []


def test_a_bit_flips_in_the_blob_that_is_asked_for():
    files = [{"do": "publish", "from": "s", "name": name, "at": "3s"} for name in "abc"]
    standing = {"do": "standing", "from": "g", "on": "s", "at": "1s"}
    flips = [FLIP | {"blob": "file", "name": "b"}, *[FLIP | {"blob": "program"}] * 2]
    world = world_after(timeline=[standing, *files, *flips])
    node = world.node("s")
    file = node.files.get("b")
    assert file is not None
    assert list(world.host("s").blobs.flipped) == [
        file.cid,
        *node.standing_member.view()[0].program,
    ]


def test_a_job_whose_files_do_not_fit_fails_and_the_run_goes_on():
    picture = {"do": "publish", "from": "s", "name": "a", "size_bytes": 900_000, "at": "1s"}
    job = {"do": "submit", "from": "s", "to": "g", "shards": 1, "estimate_s": 0.1}
    jobs = [job | {"model_bytes": 600_000, "at": "2s"}, job | {"at": "3s"}]
    world = world_after(hardware=[{"nodes": "s", "blobs_max_mb": 1}], timeline=[picture, *jobs])
    refused, small = world.recorder.jobs.values()
    assert refused.refusal[1] == "store-full"
    assert (small.refusal, list(small.endings)) == (None, ["completed"])


@pytest.mark.parametrize("days", [-400, 40])
def test_a_reboot_leaves_a_wrong_clock_until_it_is_set(days: int):
    reboot = REBOOT | {"by": f"{days}d", "down": "3s"}
    for entry, offset_ns in ((reboot, days * 24 * HOUR), (reboot | {"for": "6s"}, 0)):
        world = world_after(timeline=[entry])
        assert world.host("s").local_time(world.now) - world.now == offset_ns
        assert world.recorder.lives[1] == (world.now - 5 * SECOND, "restart", "s")


@pytest.mark.long
def test_the_seeds_draw_every_fault_and_read_back_as_they_were_written():
    drawn = [generate_scenario(UNATTENDED_FIRST_SEED + number) for number in range(12)]
    assert {*UNATTENDED_FAULTS, SMALL_DISK} <= {name for each in drawn for name in each.faults}
    assert all(parse_scenario(to_toml(each.scenario)) == each.scenario for each in drawn)


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("number", range(6))
def test_every_invariant_holds_on_unattended_nodes(number: int):
    assert run_seed(UNATTENDED_FIRST_SEED + number).details == ""


@pytest.mark.long
@pytest.mark.parametrize(
    "name",
    [
        "letter-under-two-wrong-dates",
        "letter-under-one-shared-wrong-date",
        "cached-blob-after-a-restart",
        "damaged-output-of-an-earlier-stage",
        "report-from-before-a-jump",
    ],
)
def test_every_invariant_holds_in_a_scenario_that_once_broke_one(name: str):
    assert violation_in(name) == ""
