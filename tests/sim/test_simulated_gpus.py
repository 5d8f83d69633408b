"""Tests of the GPUs of simulated nodes: their lending, their power and their faults."""

import math
import re

import pytest

from protocols.types import SECOND
from sim.engine.modelled_gpus import HostGpus
from sim.invariants.invariant import Violation
from sim.outcomes.outcome import Outcome
from sim.outcomes.result import result_rows
from sim.scenario.errors import ScenarioError
from tests.sim.metrics.small_runs import run

NODE = 'members = ["a"]\nduration = "60s"\nnode.slots = 4\nnode.gpu_memory_mb = 1000\n'
ONE_GPU = f"{NODE}node.gpus = 1\n"
CRAFT = """node.craft = { array_w = 2000, bus_w = 100, work_w = 640, gpu_w = 600, \
battery_wh = 3000, radiator_m2 = 5, heat_capacity_j_k = 20000 }
"""


def job(keys: str = "gpus = 1", shards: int = 1, estimate_s: float = 5) -> str:
    ends = 'at = "1s", from = "a", to = "a"'
    return f"jobs = [{{ {ends}, shards = {shards}, estimate_s = {estimate_s}, {keys} }}]\n"


def timeline(*actions: str) -> str:
    return f"timeline = [{', '.join(f'{{ {action} }}' for action in actions)}]\n"


def fault(at_s: float, keys: str = 'for = "0.1s"') -> str:
    return f'do = "fail-gpu", nodes = "a", at = "{at_s}s", {keys}'


def runs_of(outcome: Outcome) -> list[tuple[float, float, str]]:
    """Return the start, the end and the code of each run, to a tenth of a second."""

    def seconds(at: int | None) -> float:
        return round(((at or outcome.finish) - outcome.start) / SECOND, 1)

    return [(seconds(each.started_at), seconds(each.ended_at), each.code) for each in outcome.runs]


@pytest.mark.parametrize(
    ("keys", "starts"),
    [
        ("gpus = 0", [1, 1, 1, 1]),
        ("gpus = 1", [1, 1, 6, 6]),
        ("gpus = 2", [1, 6, 11, 16]),
        ("gpu_memory_mb = 500", [1, 1, 1, 1]),
        ("gpu_memory_mb = 600", [1, 1, 6, 6]),
    ],
)
def test_shards_run_together_as_far_as_two_gpus_allow(keys: str, starts: list[int]) -> None:
    _, outcome = run(f'{NODE}hardware = [{{ nodes = "a", gpus = 2 }}]\n{job(keys, shards=4)}')
    assert runs_of(outcome) == [(at, at + 5, "ok") for at in starts]


def test_the_use_and_the_energy_of_gpus_are_those_worked_out_by_hand() -> None:
    result, outcome = run(f"{NODE}node.gpus = 2\n{CRAFT}{job('gpu_memory_mb = 500', shards=3)}")
    assert result.metrics["gpu_share"] == pytest.approx(3 * 5 * 0.5 / (2 * 60))
    assert result.metrics["gpu_energy_wh"] == pytest.approx(3 * 5 * 150 / 3_600)
    assert result.metrics["energy_wh"] == pytest.approx(3 * 5 * (150 + 10) / 3_600)
    assert ("GPUs", "lent for 6.2% of their time, 0.625 Wh") in result_rows(result, outcome)


def test_a_run_without_gpus_has_no_figures_of_them() -> None:
    result, outcome = run(NODE + job("cores = 1"))
    assert math.isnan(result.metrics["gpu_share"]) and math.isnan(result.metrics["gpu_energy_wh"])
    assert "GPUs" not in dict(result_rows(result, outcome))


def test_a_gpu_waits_for_the_sun_although_a_slot_would_have_power() -> None:
    small = "battery_wh = 3, lamp_period_s = 60, lamp_night_s = 20"
    dark = ONE_GPU + CRAFT.replace("battery_wh = 3000", small) + "node.start_charge = 1\n"
    assert runs_of(run(dark + job("gpus = 0"))[1])[0][0] == 1
    [(started_s, _, code)] = runs_of(run(dark + job())[1])
    assert 20 <= started_s < 22 and code == "ok"


@pytest.mark.parametrize(
    ("action", "ended_s"),
    [
        (fault(3.3, 'for = "0.1s", how = "lost"'), 3.3),
        (fault(3.3), 4),
        (fault(0.5, 'for = "1s"'), 1),
    ],
)
def test_a_sick_gpu_is_noticed_when_a_daemon_would_and_comes_back(action: str, ended_s: float):
    result, outcome = run(ONE_GPU + job() + timeline(action))
    harmed, repeated = runs_of(outcome)
    assert harmed == (1, ended_s, "gpu-shortage") and repeated[2] == "ok"
    assert result.metrics["jobs_completed"] == 1


def test_only_the_check_after_a_run_finds_errors_in_its_last_moment(monkeypatch) -> None:
    scenario = ONE_GPU + job(estimate_s=5.5) + timeline(fault(6.2))
    assert runs_of(run(scenario)[1])[0] == (1, 6.5, "gpu-shortage")
    monkeypatch.setattr(HostGpus, "check_after", lambda self, borrower: None)
    with pytest.raises(Violation, match="no result of a sick GPU counts"):
        run(scenario)


def test_a_gpu_that_is_lost_for_good_stays_withdrawn_after_a_crash() -> None:
    crash = 'do = "kill", nodes = "a", at = "3s", for = "1s"'
    _, outcome = run(ONE_GPU + job() + timeline(fault(2.5, 'how = "lost"'), crash))
    assert runs_of(outcome) == [(1, 2.5, "gpu-shortage")]


@pytest.mark.long
@pytest.mark.parametrize(
    "action",
    [
        'do = "serve", turns = 1',
        'do = "standing", on = "a" }, { do = "publish", at = "3s", from = "a", name = "x"',
        'do = "map", workers = 1',
        'do = "start-resident", on = "a"',
        'do = "serve-model", on = "a"',
    ],
)
def test_every_kind_of_work_gets_its_gpus(action: str) -> None:
    def share(keys: str) -> float:
        text = ONE_GPU + timeline(f'at = "1s", from = "a", {keys}, {action}')
        return run(text)[0].metrics["gpu_share"]

    assert share("gpus = 1") == pytest.approx(4 * share("gpu_memory_mb = 250"))
    assert share("gpus = 1") > share("gpus = 0") == 0


@pytest.mark.parametrize(
    ("text", "driver", "message"),
    [
        (job("gpus = 2, gpu_memory_mb = 5"), "heap", "`gpu_memory_mb` is a part of one GPU"),
        ("node.gpus = 1", "full", "no modelled GPUs; use the heap driver"),
        (job(), "full", "no modelled GPUs; use the heap driver"),
    ],
)
def test_what_cannot_be_simulated_is_refused(text: str, driver: str, message: str) -> None:
    with pytest.raises(ScenarioError, match=re.escape(message)):
        run(NODE + text, driver)


def test_a_fault_of_a_gpu_that_no_node_has_gets_a_warning() -> None:
    _, outcome = run(ONE_GPU + timeline(fault(1, "gpu = 1")))
    assert any("have no GPU 1" in each for each in outcome.warnings)
