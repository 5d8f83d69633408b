"""Tests that `meshsim size` finds the first fleet that passes, and that its shortcuts are sound."""

import itertools
import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path
from random import Random

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from sim.cli import app
from sim.experiment import open_scenario, prepare
from sim.report.run_folder import read_record
from sim.scenario.files import ScenarioFile, parse_scenario
from sim.scenario.schedule import schedule_of
from sim.sweep.folder import SweepPlan, save_run
from sim.sweep.sizing.bound import Ceiling, JobDemand, ceiling_of, misses_at_least
from sim.sweep.sizing.chosen import write_scenario
from sim.sweep.sizing.grid import grid_of
from sim.sweep.sizing.search import FleetSearch, SearchOptions
from sim.sweep.sizing.verdicts import percent
from sim.sweep.trial import run_trial
from sim.sweep.workers import TrialEnd

CABLE = """
members = ["g", "s"]
cables = [{ between = ["g", "s"] }]
duration = "110s"
sample_every = "1m"
invariants = false
hardware = [{ nodes = "g", slots = 0 }]
jobs = [{ table = "requests.csv", from = "g", guardians = 1 }]
"""
"""One computer that gets 20 requests of 10 s, one every 4 s. It needs three slots."""

ORBITS = """
constellation = "D/10:2000:50:6/3/1:20"
stations = ["London", "Tokyo", "Sydney"]
"""

GAPS = """
constellation = "D:8000:0:3/1/0"
stations = ["Singapore"]
duration = "2m"
jobs = [{ from = "Singapore", to = "Singapore", shards = 1, at = "10s", deadline_s = 60 }]
"""
"""A ring that covers its station at some start times, and not at others."""


@pytest.fixture
def fleet(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    rows = "".join(f"{10 + 4 * n},10,12\n" for n in range(20))
    Path("requests.csv").write_text(f"at,estimate_s,deadline_s\n{rows}")
    Path("fleet.toml").write_text(CABLE)
    return Path("fleet.toml")


def document_of(text: str) -> ScenarioFile:
    return ScenarioFile(Path("fleet.toml"), text, parse_scenario(text))


class InProcess:
    """Workers that run trials in the test's process, and remember them."""

    def __init__(self, change=lambda trial: trial) -> None:
        self.ran: list[tuple[str, int]] = []
        self._change = change

    def run(self, trials, folder):
        for trial in trials:
            self.ran.append((trial.changes[0][1], trial.seed))
            result = run_trial(self._change(trial))
            if not result.code:
                save_run(folder, trial, result.as_run(trial))
            yield TrialEnd(trial, result.code, result.message)


def search_of(fleet: Path, vary: str, workers: InProcess, share: float = 0.95) -> FleetSearch:
    grid = grid_of(open_scenario(str(fleet)), [vary], (1, 2, 3))
    plan = SweepPlan("fleet", "heap", grid.axes, (1, 2, 3), "", grid.document.scenario)
    options = SearchOptions(share, Path("out"), plan, workers, 8, lambda *_: None, lambda _: None)
    return FleetSearch(grid.candidates, options)


# --- the grid -----------------------------------------------------------------------------------


def test_candidates_are_ordered_by_the_first_key_and_fill_the_planes() -> None:
    grid = grid_of(document_of(ORBITS), ["satellites=4..9", "stations=1,3"], (1,))
    scenarios = [each.trials[0].document.scenario for each in grid.candidates]
    assert [(each.constellation, each.stations) for each in scenarios] == [
        (f"D/10:2000:50:{count}/3/1:20", stations)
        for count in (6, 9)
        for stations in (("London",), ("London", "Tokyo", "Sydney"))
    ]


def test_all_fleets_share_three_different_start_times() -> None:
    grid = grid_of(document_of(ORBITS), ["node.slots=2..6:4"], (1, 2, 3))
    first, second = ([t.document.scenario.start for t in each.trials] for each in grid.candidates)
    assert first == second
    assert len(set(first)) == 3


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("--vary satellites=7", "do not fill the constellation's 3 planes"),
        ("--vary satellites=many", "whole numbers"),
        ("--vary stations=1..4", "lists only 3 stations"),
        ("--vary satellites=6 --vary constellation=iridium", "two --vary options"),
        ("--vary node.slots=6..1", "gives 0 values"),
        ("--vary node.slots=1..6:0", "gives 0 values"),
        ("--vary node.speed=0.5..2", "write a range as"),
        ("--vary node.slots=1..200 --vary node.speed=1..200", "at most 10,000 candidates"),
        ("--vary node.slot=1", "did you mean"),
        ("--vary node.slots=1 --on-time 95", "such as 95%"),
        ("--vary node.slots=1", "has no jobs"),
    ],
)
def test_a_mistake_is_refused_before_any_run(fleet: Path, arguments: str, message: str) -> None:
    fleet.write_text(ORBITS)
    result = CliRunner().invoke(app, ["size", str(fleet), *arguments.split()])
    assert result.exit_code == 2
    assert message in result.stderr
    assert not list(Path().rglob("seed-*"))


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("110s", "97s", "cannot judge all 20 requests: raise duration to 98s"),
        ('table = "requests.csv"', 'to = "g", shards = 1', "raise duration to 600s"),
    ],
)
def test_a_duration_that_cuts_requests_off_is_refused(fleet: Path, old, new, message) -> None:
    fleet.write_text(CABLE.replace(old, new))
    result = CliRunner().invoke(app, ["size", str(fleet), "--vary", "node.slots=1"])
    assert result.exit_code == 2
    assert "fleet.toml:4" in result.stderr and message in result.stderr


def test_a_share_just_below_the_target_is_not_rounded_up() -> None:
    assert [percent(share) for share in (0.94999, 0.95, 0.29, 1)] == ["94.9%", "95%", "29%", "100%"]


# --- the bound ----------------------------------------------------------------------------------


def fewest_misses(demands: list[JobDemand]) -> int:
    """Try every subset on one slot. With preemption, the demand criterion is exact there."""

    def fits(jobs: tuple[JobDemand, ...]) -> bool:
        return all(
            sum(j.work_s for j in jobs if a.arrival_s <= j.arrival_s and j.due_s <= b.due_s)
            <= max(0, b.due_s - a.arrival_s)
            for a in jobs
            for b in jobs
        )

    sizes = range(len(demands), -1, -1)
    return len(demands) - next(
        n for n in sizes if any(map(fits, itertools.combinations(demands, n)))
    )


def test_the_bound_never_exceeds_the_misses_of_the_best_schedule() -> None:
    rng = Random(1)
    pairs = []
    for _ in range(60):
        starts = [(rng.randrange(20), rng.randint(1, 6)) for _ in range(6)]
        demands = [JobDemand(at, at + work + rng.randrange(4), work, work) for at, work in starts]
        pairs.append((misses_at_least(demands, 1), fewest_misses(demands)))
    assert all(bound <= best for bound, best in pairs)
    assert sum(bound for bound, _ in pairs) > 0.8 * sum(best for _, best in pairs)


def test_the_misses_of_separate_bursts_add_up() -> None:
    bursts = [JobDemand(at, at + 10, 10, 10) for at in (0, 1_000) for _ in range(5)]
    assert misses_at_least(bursts, 2) == 6


@pytest.mark.parametrize(
    ("more", "ceiling"),
    [
        ("", Ceiling(0.4, "slots")),
        ("node = { slots = 2 }", Ceiling(0.85, "slots")),
        ("node = { speed = 2 }", Ceiling(0.85, "slots")),
        ("node = { slots = 9, speed = 0.8 }", Ceiling(0, "too_long")),
        ('timeline = [{ at = "1s", do = "kill", nodes = "s" }]', Ceiling()),
    ],
)
def test_the_bound_counts_slots_and_speeds(fleet: Path, more: str, ceiling: Ceiling) -> None:
    document = document_of(CABLE + more)
    topology = prepare(document)
    found = ceiling_of(document.scenario, topology, schedule_of(document.scenario, topology, 1))
    assert found.cause == ceiling.cause
    assert found.on_time == pytest.approx(ceiling.on_time, abs=0.051)


@pytest.mark.parametrize(
    ("gpus", "keys", "on_time"),
    [(1, "gpus = 1", 0.4), (2, "gpus = 1", 0.85), (1, "gpu_memory_mb = 40_960", 0.85)],
)
def test_the_bound_counts_gpus(fleet: Path, gpus: int, keys: str, on_time: float) -> None:
    text = CABLE.replace("guardians = 1", f"guardians = 1, {keys}")
    grid = grid_of(document_of(text + "node.slots = 9"), [f"gpus={gpus}"], [1])
    document = grid.candidates[0].trials[0].document
    topology = prepare(document)
    found = ceiling_of(document.scenario, topology, schedule_of(document.scenario, topology, 1))
    assert (found.cause, found.on_time) == ("gpus", pytest.approx(on_time, abs=0.051))


# --- the search ---------------------------------------------------------------------------------


@pytest.mark.long
def test_the_search_skips_only_what_the_bound_rules_out_and_resumes(fleet: Path) -> None:
    workers = InProcess()
    result = search_of(fleet, "node.slots=1..6", workers).find_smallest()
    assert result.smallest == {"node.slots": 3}
    assert [each.status for each in result.candidates] == ["ruled-out", "ruled-out", "passes"]
    assert search_of(fleet, "node.slots=1..6", workers).find_smallest() == result
    assert workers.ran == [("3", 1), ("3", 2), ("3", 3)]


def test_any_start_time_can_rule_a_fleet_out_and_is_named(fleet: Path) -> None:
    fleet.write_text(GAPS)
    grid = grid_of(open_scenario(str(fleet)), ["satellites=3"], range(1, 9))
    trials = grid.candidates[0].trials

    def is_covered(trial) -> bool:
        scenario, topology = trial.document.scenario, prepare(trial.document)
        return ceiling_of(scenario, topology, schedule_of(scenario, topology, 1)).on_time == 1

    good, bad = (next(t for t in trials if is_covered(t) == wanted) for wanted in (True, False))
    plan = SweepPlan("fleet", "heap", grid.axes, (), "", grid.document.scenario)
    workers = InProcess()
    options = SearchOptions(1, Path("out"), plan, workers, 8, lambda *_: None, lambda _: None)
    search = FleetSearch([grid.candidates[0]._replace(trials=(good, bad))], options)
    assert (search.first_passing(), workers.ran) == (None, [])
    verdict = search._verdict(0)
    assert (verdict.status, verdict.limit) == ("ruled-out", "no_contact")
    assert (verdict.seed, verdict.epoch) == (bad.seed, bad.document.scenario.epoch)


@pytest.mark.long
def test_a_wrong_estimate_changes_only_the_order_of_the_start_times(
    fleet: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shares = itertools.cycle([1, 0])
    monkeypatch.setattr("sim.sweep.sizing.search.estimate_of", lambda *_: next(shares))
    workers = InProcess()
    search = search_of(fleet, "node.slots=3..4", workers)
    assert list(search.estimates()) == [0, 0]
    assert search.find_smallest().smallest == {"node.slots": 3}
    assert workers.ran == [("3", 2), ("3", 1), ("3", 3)]


@pytest.mark.long
def test_a_hopeless_run_stops_and_counts_only_for_targets_that_it_has_missed(fleet: Path) -> None:
    fleet.write_text(CABLE + "node = { slots = 3 }")
    vary = "cables[0].rate_bps=1000,1e9,2000"
    workers = InProcess()
    slow, _ = search_of(fleet, vary, workers).find_smallest().candidates
    assert (slow.status, slow.stopped, sum(slow.late.values())) == ("fails", True, 2)
    assert read_record(Path("out", slow.runs[0].folder)).sim_seconds < 30
    assert workers.ran == [("1000", 1), ("1e9", 1), ("1e9", 2), ("1e9", 3)]
    slow, _ = search_of(fleet, vary, workers, share=0.5).find_smallest().candidates
    assert sum(slow.late.values()) == 11
    whole = search_of(fleet, vary, workers).run_all()
    assert whole.smallest == {"cables[0].rate_bps": 1e9}
    assert [sum(each.late.values()) for each in whole.candidates] == [20, 0, 20]


@pytest.mark.long
def test_the_best_of_fleets_that_fail_is_not_the_one_that_fails_last(fleet: Path) -> None:
    """One table has two hopeless requests at its start, and the other has five at its end."""
    for name, hopeless in (("early", range(2)), ("late", range(5, 10))):
        rows = (f"{10 + 4 * n},1,0.5" if n in hopeless else f"{10 + 4 * n},1,3" for n in range(10))
        Path(name).write_text("\n".join(["at,estimate_s,deadline_s", *rows]))
    # A fault disables the bound, which would rule out both.
    fleet.write_text(CABLE + 'timeline = [{ at = "100s", do = "kill", nodes = "s" }]')
    result = search_of(fleet, "jobs[0].table=early,late", InProcess()).find_smallest()
    assert result.smallest is None
    assert (result.best.texts, result.best.on_time, len(result.best.runs)) == (["early"], 0.8, 3)


def with_speed(trial, speed: float):
    scenario = trial.document.scenario
    slow = replace(scenario, node=replace(scenario.node, speed=speed))
    return replace(trial, document=trial.document.with_scenario(slow))


@pytest.mark.long
def test_a_fleet_that_fails_at_one_start_is_not_chosen(fleet: Path) -> None:
    unlucky = ((("node.slots", "3"),), 2)
    workers = InProcess(lambda t: with_speed(t, 0.5) if (t.changes, t.seed) == unlucky else t)
    assert search_of(fleet, "node.slots=3..5", workers).find_smallest().smallest == {
        "node.slots": 4
    }
    assert workers.ran == [("3", 1), ("3", 2), ("4", 1), ("4", 2), ("4", 3)]


@pytest.mark.long
def test_a_run_that_crashes_ends_the_search_instead_of_failing_its_fleet(fleet: Path) -> None:
    fleet.write_text(CABLE + 'script = "broken.py"')
    Path("broken.py").write_text("async def experiment(mesh):\n    1 / 0\n")
    result = CliRunner().invoke(app, ["size", str(fleet), "--vary", "node.slots=3,4"])
    assert result.exit_code == 2
    assert "the run of node.slots=3 with seed 1 failed" in result.stderr


# --- the command --------------------------------------------------------------------------------


def test_the_chosen_scenario_finds_its_files_from_another_folder(fleet: Path) -> None:
    Path("rule.py").write_text("def place(shard, view):\n    return None\n")
    fleet.write_text(CABLE + 'node = { placement = "rule.py:place" }')
    Path("a/b").mkdir(parents=True)
    write_scenario(open_scenario(str(fleet)), Path("a/b/smallest.toml"))
    moved = open_scenario("a/b/smallest.toml")
    assert len(schedule_of(moved.scenario, prepare(moved), 1)) == 20


@pytest.mark.long
def test_the_command_writes_a_fleet_that_runs_or_says_what_limits_the_best(fleet: Path) -> None:
    size = ["size", str(fleet), "--processes", "1", "--vary"]
    found = CliRunner().invoke(app, [*size, "node.slots=1..6", "--json"])
    estimate = "estimate, not a verdict: node.slots=3 seems to be the smallest, with 100% on time"
    assert found.stderr.index(estimate) < found.stderr.index("3 of 6: node.slots=3, seed")
    answer = json.loads(found.stdout)
    assert (answer["smallest"], answer["untried"]) == ({"node.slots": 3}, 3)
    assert [each["requests"] for each in answer["candidates"]] == [20, 20, 20]
    assert answer["tables"] == ["requests.csv: 20 requests in 0:01:16, or 0.263 a second"]
    assert Path(answer["picture"]).read_bytes().startswith(b"\x89PNG")
    run = CliRunner().invoke(app, ["run", answer["scenario"], "--no-out", "--json"])
    assert json.loads(run.stdout)["metrics"]["on_time"] == 1
    failed = CliRunner().invoke(app, [*size, "node.slots=1..2"])
    assert failed.exit_code == 1
    assert "estimate, not a verdict: no candidate seems to suffice" in failed.stderr
    assert re.search(
        r"1 +ruled out +20 +at most 40% +slots, if started at .* \(seed 1\)", failed.stdout
    )
    assert "the best is node.slots=2" in failed.stderr
    assert "its main limit is slots" in failed.stderr
    assert not Path(answer["scenario"]).exists()


@pytest.mark.long
def test_ctrl_c_keeps_the_finished_runs(fleet: Path) -> None:
    command = [sys.executable, "-m", "sim.cli", "size", str(fleet), "--vary", "node.slots=1..99"]
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[3])}
    with subprocess.Popen(
        [*command, "--all", "--processes", "1"], stderr=subprocess.PIPE, text=True, env=environment
    ) as process:
        assert any(line.startswith("1 of 99: node.slots=1, seed 1") for line in process.stderr)
        process.send_signal(signal.SIGINT)
        rest = process.stderr.read()
    assert process.returncode == 130
    assert rest.endswith("and the same command continues\n")
    assert "Traceback" not in rest
    assert read_record(Path("runs/fleet-size/node.slots=1/seed-1")).seed == 1
