"""Tests that a fault lasts as long as its scenario says, whichever other faults overlap it."""

from pathlib import Path
from typing import Any

import msgspec
import pytest

from protocols.types import SECOND
from sim.drivers.daemons import simulated_time
from sim.drivers.heap import discrete_event
from sim.drivers.scripts.scenario_runner import ScenarioRunner
from sim.emulator.routes_faults import faults_over_time
from sim.faults.overlaps import effective_steps
from sim.scenario.schedule import schedule_of
from sim.scenario.schema import Scenario
from sim.scenario.topology import build_topology


def fault(do: str, nodes: str, at_s: float, until_s: float = 0, **keys: Any) -> dict[str, Any]:
    target = {"between" if do == "cut" else "nodes": list(nodes)} if nodes else {}
    lasting = {"for": f"{until_s - at_s}s"} if until_s else {}
    return {"do": do, "at": f"{at_s}s", **target, **lasting, **keys}


def line(*timeline: dict[str, Any], light: str = "5ms", **keys: Any):
    """Return the scenario, topology and seed of a line a-b-c-d."""
    cables = [{"between": list(pair), "light": light} for pair in ("ab", "bc", "cd")]
    table = {"members": list("abcd"), "cables": cables, "timeline": timeline, "duration": "40s"}
    scenario = msgspec.convert(table | keys, Scenario)
    return scenario, build_topology(scenario, Path()), 1


def performed(*timeline: dict[str, Any]) -> list[tuple[float, Any]]:
    run = line(*timeline)
    steps = effective_steps(schedule_of(*run))
    return [((step.at - run[0].start) / SECOND, step.action) for step in steps]


def observed(timeline, look, *times_s: float) -> list[Any]:
    """Return what `look` finds in the runner and in host b at each time, under `heap`."""
    scenario, topology, seed = line(*timeline)

    async def body(mesh):
        runner = ScenarioRunner(scenario, topology, mesh)
        found = []
        for time_s in times_s:
            await runner.run_until(mesh.start + round(time_s * SECOND))
            found.append(look(runner, mesh.world.hosts["b"]))
        return found

    return discrete_event.run_mesh(scenario, topology, seed, body)


@pytest.mark.parametrize(
    "do", ["kill", "wipe", "rollback", "cut", "outage", "partition", "pause", "drain", "fill-disk"]
)
@pytest.mark.parametrize("ends_s", [(9, 3), (3, 9)])
def test_two_faults_of_a_kind_hold_until_the_last_has_ended(do, ends_s):
    steps = performed(fault(do, "ab", 1, ends_s[0]), fault(do, "ba", 2, ends_s[1]))
    assert [at_s for at_s, _ in steps] == [1, 2, 9]


def test_a_fault_ends_on_the_nodes_that_no_other_holds():
    steps = performed(fault("kill", "ab", 1, 3), fault("wipe", "bc", 2, 4))
    assert [(at_s, each.nodes) for at_s, each in steps[2:]] == [(3, ("a",)), (4, ("b", "c"))]


def test_an_overridden_fault_applies_again():
    steps = performed(fault("disturb", "a", 1, loss=0.1), fault("disturb", "a", 2, 3, loss=0.5))
    assert [each.loss for _, each in steps] == [0.1, 0.5, 0.1]
    drift = fault("skew", "a", 1, by="-5s", drift_ppm=1000)
    assert performed(drift, fault("skew", "a", 2, 11, by="1s"))[-1][1].by == "-4.990000s"


def is_down(runner, host):
    return host.node is None


def is_paused(runner, host):
    return host.backlog is not None and host.backlog.is_paused


def is_slow(runner, host):
    return host.backlog is not None and bool(host.backlog.lag_ns)


def shares_cpu(runner, host):
    return host.backlog is not None and host.backlog.on_added is not None


def is_mute(runner, host):
    return not runner.mesh.world.medium.partitions.is_open(host.index, 0)


def reboot(at_s: int, until_s: int) -> dict[str, Any]:
    return fault("reboot", "b", at_s, by="1s", down=f"{until_s - at_s}s")


@pytest.mark.parametrize(
    ("holds", "timeline"),
    [
        (is_down, [fault("kill", "b", 1, 2), fault("kill", "b", 2, 5)]),
        (is_down, [reboot(1, 3), fault("kill", "b", 2, 5)]),
        (is_down, [reboot(1, 5), fault("kill", "b", 2, 3)]),
        (is_down, [reboot(1, 3), reboot(2, 5)]),
        (is_down, [fault("kill", "b", 1, 9), fault("kill", "b", 2), fault("restart", "b", 5)]),
        (is_down, [fault("kill", "b", 1, 3), fault("restart", "b", 2), fault("kill", "b", 2, 5)]),
        (is_paused, [fault("pause", "b", 1, 5), fault("slow", "b", 2, 3)]),
        (is_paused, [fault("kill", "b", 1, 2), fault("pause", "b", 2, 5)]),
        (is_slow, [fault("slow", "b", 1, 5), fault("pause", "b", 2, 3)]),
        (is_slow, [fault("slow", "b", 1, 5), fault("kill", "b", 2, 3)]),
        (shares_cpu, [fault("share-cpu", "ab", 1, 5), fault("slow", "b", 2, 3)]),
        (is_mute, [fault("outage", "b", 1, 5), fault("kill", "b", 2, 3)]),
        (is_mute, [fault("outage", "b", 1, 5), fault("partition", "b", 2, 3)]),
        (is_mute, [fault("cut", "ba", 1, 5, one_way=True), fault("cut", "ab", 2, 3)]),
        (is_mute, [fault("cut", "ab", 1, 9), fault("partition", "b", 2), fault("heal", "", 5)]),
        (lambda _, b: b.is_black_hole, [fault("swallow", "b", 1, 5), fault("falsify", "b", 2, 3)]),
    ],
)
def test_a_condition_lasts_through_other_faults_and_then_ends(holds, timeline):
    assert observed(timeline, holds, 4.9, 5.1) == [True, False]


def test_a_crash_that_shortens_a_drain_is_reported():
    timeline = [fault("drain", "b", 1, 9), fault("kill", "b", 2, 3)]
    ((warning,),) = observed(timeline, lambda runner, _: runner.warnings, 4)
    assert warning.startswith("`drain` of b does not last 8s")


@pytest.mark.long
@pytest.mark.parametrize("driver", [discrete_event, simulated_time])
@pytest.mark.parametrize(
    "others",
    [[fault("partition", "a", 1)], [fault("kill", "a", 1, 2), fault("kill", "a", 2)]],
)
def test_packets_cross_only_the_fault_that_has_ended(driver, others):
    packets = [{"pairs": [["b", "a"], ["c", "d"]], "count": 2, "rate_hz": 1.0, "at": "25s"}]
    scenario, topology, seed = line(*others, fault("partition", "d", 2, 4), packets=packets)

    async def body(mesh):
        return await ScenarioRunner(scenario, topology, mesh).run_to_end()

    outcome = driver.run_mesh(scenario, topology, seed, body)
    assert [each.arrived_at is not None for each in outcome.packets] == [False, True]


def test_the_emulator_ends_one_partition_alone():
    run = line(fault("cut", "bc", 1), fault("partition", "a", 2, 5), fault("partition", "d", 3, 4))
    history = faults_over_time(*run, "abcd".index).values()
    stopped = [[site for site in range(3) if each.stops(site, site + 1)] for each in history]
    assert stopped == [[], [1], [0, 1], [0, 1, 2], [0, 1], [1]]


def test_a_cable_that_is_too_long_for_a_handshake_is_named():
    assert line(light="4s")[1].warnings == ()
    assert line(light="7s")[1].warnings[1].startswith("cables[1]: b and c cannot link")


def disk_faults(runner, host):
    return host.blobs.full, sorted(host.disk.sickness.faults)


def test_overlapping_faults_of_a_disk_each_last_for_their_own_duration():
    timeline = [
        fault("fill-disk", "b", 1, 5, how="full"),
        fault("fill-disk", "b", 3, 9, how="hangs"),
    ]
    found = observed(timeline, disk_faults, 2, 4, 6, 10)
    assert found == [(True, ["full"]), (True, ["full", "hangs"]), (False, ["hangs"]), (False, [])]


@pytest.mark.parametrize("how", ["full", "locked", "hangs"])
def test_a_node_starts_only_when_its_disk_is_sound_again(how):
    timeline = [fault("fill-disk", "b", 1, 20, how=how), fault("kill", "b", 3, 5)]
    is_up = observed(timeline, lambda _, host: host.node is not None, 2, 19, 22)
    assert is_up == [True, False, True]
