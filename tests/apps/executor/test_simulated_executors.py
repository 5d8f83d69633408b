"""Executors in the simulator, where the daemon's pool runs with the client's dispatcher."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from sim.drivers.heap.discrete_event import NodeMesh, run_mesh
from sim.drivers.scripts.scenario_runner import ScenarioRunner
from sim.invariants.executors import ExecutorLog
from sim.scenario.actions import MapCalls
from sim.scenario.schema import ContactWindow, Scenario
from sim.scenario.topology import Topology, build_topology
from tests.mutants.hunt import SCENARIOS
from tests.sim.wrong_passes import BREAKS, Windows, prepare
from tests.stored_scenarios import StoredScenario

pytestmark = pytest.mark.long

MAP = MapCalls(source="station", on=("a",), count=30, rate_hz=1.0, retries=0, at="3s")
"""Calls that run at most once, so that each one fails if its worker is lost."""


def logs_of(scenario: Scenario, given: Topology | None = None) -> list[ExecutorLog]:
    topology = given or build_topology(scenario, Path())

    async def body(mesh: NodeMesh) -> list[ExecutorLog]:
        await ScenarioRunner(scenario, topology, mesh).run_to_end()
        return [executor.log for executor in mesh.users.executors.values()]

    return run_mesh(scenario, topology, 1, body)


def stored(name: str) -> Scenario:
    return StoredScenario.from_file(SCENARIOS / f"{name}.toml").scenario


def passes(seconds: int, action: MapCalls, *contacts: tuple[str, str, int, int]) -> Scenario:
    windows = [ContactWindow((a, b), f"{begin}s", f"{end}s") for a, b, begin, end in contacts]
    members = tuple(dict.fromkeys(name for window in windows for name in window.between))
    scenario = Scenario("passes", "", "", "", f"{seconds}s", members=members)
    return replace(scenario, contacts=tuple(windows), timeline=(action,))


def nodes_of(log: ExecutorLog, event: str) -> list[str]:
    return [report.node_name for report in log.reports if report.event == event]


def is_answered(log: ExecutorLog) -> bool:
    return log.outcomes == dict.fromkeys(range(log.calls), "")


@pytest.mark.parametrize("gap_s", [5, pytest.param(100, marks=pytest.mark.extended)])
def test_a_worker_and_its_calls_survive_a_gap_below_a_streams_timeout(gap_s: int) -> None:
    contacts = [("station", "a", 0, 15), ("station", "a", 15 + gap_s, 900)]
    (log,) = logs_of(passes(gap_s + 60, MAP, *contacts))
    assert is_answered(log)
    assert nodes_of(log, "started") == ["a"]


def test_a_worker_and_its_calls_survive_a_handover_to_a_relay() -> None:
    contacts = [("station", "a", 0, 15), ("station", "b", 16, 900), ("a", "b", 0, 900)]
    (log,) = logs_of(passes(50, MAP, *contacts))
    assert is_answered(log)
    assert nodes_of(log, "started") == ["a"]


def log_under_wrong_passes(predicted: Windows, actual: Windows, seconds: int) -> ExecutorLog:
    scenario, topology = prepare(
        {"ag": predicted}, {"ag": actual}, 1e9, {"duration": f"{seconds}s"}
    )
    (log,) = logs_of(replace(scenario, timeline=(replace(MAP, source="g", count=15),)), topology)
    return log


@pytest.mark.parametrize("error", BREAKS)
def test_a_worker_and_its_calls_survive_a_short_unexpected_gap(error: str) -> None:
    log = log_under_wrong_passes(*BREAKS[error], 75)
    assert is_answered(log)
    assert nodes_of(log, "started") == ["a"]


def test_a_worker_ends_with_its_stream_if_its_pass_does_not_resume() -> None:
    log = log_under_wrong_passes([(0, 600), (1_500, 1_600)], [(0, 15), (1_500, 1_600)], 150)
    assert [report.code for report in log.reports if report.event == "ended"] == ["worker-lost"]


def test_a_worker_retires_before_a_long_gap_and_another_node_takes_over() -> None:
    (log,) = logs_of(stored("worker-sets"))
    assert is_answered(log)
    assert nodes_of(log, "retiring") == ["a"]
    assert nodes_of(log, "started") == ["a", "b"]


def test_an_executor_whose_only_node_has_a_long_gap_recommends_a_job() -> None:
    contacts = [("station", "a", 0, 15), ("station", "a", 400, 900)]
    (log,) = logs_of(passes(10, MAP, *contacts))
    assert "out of contact for 385 s" in log.failure
    assert "a job is the right tool" in log.failure


def test_a_node_whose_last_planned_contact_is_ending_gets_no_worker() -> None:
    contacts = [("station", "a", 0, 15), ("station", "b", 0, 900)]
    (log,) = logs_of(passes(300, MAP, *contacts))
    assert "a job is the right tool" in log.failure


def test_only_the_idle_worker_without_state_gives_its_slot_to_another_executor() -> None:
    idle, *waiting = logs_of(stored("idle-executor"))
    assert [report.index for report in idle.reports if report.code == "idle"] == [1]
    assert len(nodes_of(idle, "started")) == 2
    assert all(map(is_answered, waiting))


def test_the_calls_of_a_crashed_node_are_answered_elsewhere() -> None:
    (log,) = logs_of(stored("worker-lost"))
    assert is_answered(log)
    assert max(log.runs.values()) == 2


def test_an_executor_fails_if_its_node_refuses_a_worker(monkeypatch) -> None:
    monkeypatch.setattr("meshd.scheduler.jobs.coordinator.coordinator.JOBS_MAX", 0)
    (log,) = logs_of(passes(10, MAP, ("station", "a", 0, 1_000)))
    assert log.failure == "book-full: the daemon has too many running jobs to add a worker"
