"""Tests that a script's mistakes are reported with their lines, and that its run is kept."""

import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from protocols.types import SECOND
from sim.drivers.heap.discrete_event import NodeMesh
from sim.experiment import DriverName, ScriptFailed, open_scenario, run_experiment
from sim.outcomes.outcome import Outcome
from sim.report.run_folder import read_run
from sim.report.run_verdict import verdict_text
from sim.results import load
from sim.scenario.errors import ScenarioError
from sim.sweep.folder import find_runs
from sim.sweep.trial import run_trial, trials_of
from tests.sim.script_files import ASYNC, PAIR, PLAIN, meshsim, outcome_of, write_script

HELPER = {"helper.py": "def fail():\n    return {}['key']\nasync def pause(mesh):\n    pass\n"}
"""A module beside the script, whose line 2 raises."""


def failure_of(path: Path, driver: DriverName = "heap") -> str:
    with pytest.raises(ScenarioError) as caught:
        outcome_of(path, driver)
    return caught.value.message.replace(f"{path.parent}/", "")


@pytest.fixture
def no_report(monkeypatch: pytest.MonkeyPatch) -> None:
    """Skip drawing the report, which takes seconds."""
    module = SimpleNamespace(report_of=lambda run: "")
    monkeypatch.setitem(sys.modules, "sim.report.run_report", module)


# --- exceptions ---------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("raise ValueError('mine')", "script.py:6: ValueError: mine"),
        ("assert 1 > 2", "script.py:6: AssertionError: assert 1 > 2"),
        ("sys.exit(3)", "script.py:6: the script called sys.exit(3)"),
        ("next(iter(()))", "script.py:6: RuntimeError: coroutine raised StopIteration"),
        ("helper.fail()", "helper.py:2: KeyError: 'key' (called from script.py:6)"),
        ("await asyncio.sleep(0)", "script.py:6: under the heap driver a script may only await"),
    ],
)
def test_an_exception_is_shown_with_its_line(tmp_path: Path, line: str, message: str):
    body = f"await mesh.send('a', 'b')\n{line}"
    path = write_script(tmp_path, body, "import asyncio, sys, helper", files=HELPER)
    assert failure_of(path).startswith(message)


@pytest.mark.parametrize(
    ("top", "message"),
    [
        ("SLOW = false", "script.py:3: NameError: name 'false' is not defined"),
        ("raise SystemExit", "script.py:3: the script called sys.exit(None)"),
        ("import typo", "typo.py:1: invalid syntax (called from "),
        ("SCENARIO = 5", "script.py: SCENARIO must be a dictionary, not 5"),
    ],
)
def test_an_error_at_the_top_level_exits_with_2(tmp_path: Path, top: str, message: str):
    result = meshsim("run", write_script(tmp_path, "pass", top, files={"typo.py": "x = = 1"}))
    assert result.exit_code == 2
    assert message in result.stderr


def test_a_callback_that_fails_after_the_script_is_shown_with_its_line(tmp_path: Path):
    path = write_script(tmp_path, "world.at(world.now + 5, lambda: 1 / 0)", head=PLAIN)
    assert failure_of(path) == "script.py:5: ZeroDivisionError: division by zero"


# --- runs that end early ------------------------------------------------------------------------

BROKEN = "from sim.invariants.invariant import Violation; raise Violation('a rule')"
"""A line that ends a run as a broken invariant does."""


@pytest.mark.long
@pytest.mark.usefixtures("no_report")
@pytest.mark.parametrize(
    ("line", "code", "cause"),
    [
        ("1 / 0", 2, "ZeroDivisionError"),
        (BROKEN, 1, "an invariant is broken: a rule"),
        ("raise KeyboardInterrupt", 130, "the run was interrupted after 3 s"),
    ],
)
def test_a_run_that_ends_early_leaves_an_incomplete_folder(
    tmp_path: Path, line: str, code: int, cause: str
):
    path = write_script(tmp_path, f"await mesh.run_for(3)\nawait mesh.send('a', 'b')\n{line}")
    result = meshsim("run", path, "--out", tmp_path / "run")
    assert result.exit_code == code
    assert f"the run so far is in {tmp_path / 'run'}" in result.stderr
    run = read_run(tmp_path / "run")
    assert (run.record.incomplete, run.record.met, run.record.sim_seconds) == (True, False, 3)
    assert verdict_text(run.record) == "✗ Incomplete"
    assert cause in run.record.broken[-1]
    assert len(run.outcome.packets) == 1
    assert find_runs(tmp_path) == ([], [tmp_path / "run"])


@pytest.mark.long
@pytest.mark.usefixtures("no_report")
def test_an_interrupted_run_does_not_replace_a_finished_one(tmp_path: Path):
    for body in ("pass", "raise KeyboardInterrupt"):
        meshsim("run", write_script(tmp_path, body), "--out", tmp_path / "run")
    assert not read_run(tmp_path / "run").record.incomplete
    assert read_run(tmp_path / "run-incomplete").record.incomplete


@pytest.mark.long
@pytest.mark.usefixtures("no_report")
def test_readers_do_not_take_an_incomplete_run_for_a_finished_one(tmp_path: Path):
    runs = tmp_path / "runs"
    for seed in (1, 2):
        path = write_script(tmp_path, "assert mesh.seed == 1")
        meshsim("run", path, "--seed", seed, "--out", runs / str(seed))
    with pytest.warns(UserWarning, match="ended early, so it is left out"):
        assert load(runs).folders == (runs / "1",)
    with pytest.warns(UserWarning, match="cover only a part"):
        assert load(runs / "2").folders == (runs / "2",)
    compared = meshsim("compare", runs, runs / "2", "--json")
    assert f"ignored the incomplete run {runs / '2'}" in compared.stderr
    assert "2 (incomplete)" in compared.stdout


def test_a_trial_keeps_the_run_that_broke_an_invariant(tmp_path: Path):
    (trial,) = trials_of(open_scenario(str(write_script(tmp_path, BROKEN))), (), "heap", [1])
    result = run_trial(trial)
    run = result.as_run(trial)
    assert result.code == "invariant-broken"
    assert run is not None and run.result.incomplete


def test_the_packets_are_kept_if_the_mesh_cannot_answer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.delattr(NodeMesh, "outcome")
    path = write_script(tmp_path, "await mesh.send('a', 'b')\nawait mesh.run_for(3)\n1 / 0")
    kept: list[Outcome] = []
    with pytest.raises(ScriptFailed):
        run_experiment(open_scenario(str(path)), "heap", 1, on_early_end=kept.append)
    assert (len(kept[0].packets), kept[0].finish - kept[0].start) == (1, 3 * SECOND)


# --- await --------------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.parametrize(
    ("body", "call"),
    [
        ("mesh.kill('b')", "mesh.kill"),
        ("helper.pause(mesh)", "pause"),
        ("mesh.claim(mesh.next_arrival(1), 'it arrives')", "mesh.next_arrival"),
        ("mesh.measure('at', mesh.next_arrival(1))", "mesh.next_arrival"),
        ("if mesh.next_arrival(1): pass", "mesh.next_arrival"),
        ("while mesh.now_s < 5: mesh.run_for(1)", "mesh.run_for"),
        ("sent = mesh.send('a', 'b')\nawait mesh.packet(sent)", "mesh.send"),
        ("arrival = mesh.next_arrival(1)\narrival.at", "mesh.next_arrival"),
        ("KEPT.append(mesh.heal())", "mesh.heal"),
        ("warnings.simplefilter('ignore'); mesh.heal()", "mesh.heal"),
    ],
)
def test_a_missing_await_fails_the_run_with_its_line(tmp_path: Path, body: str, call: str):
    path = write_script(tmp_path, body, "import warnings, helper; KEPT = []", files=HELPER)
    assert failure_of(path).startswith(f"script.py:5: `{call}(...)` was never awaited")


def test_calls_may_be_stored_and_awaited_later(tmp_path: Path):
    body = """
        calls = [mesh.send("a", "b") for _ in range(3)]
        await mesh.run_for(2)
        for call in calls:
            await call
    """
    outcome = outcome_of(write_script(tmp_path, body))
    assert [each.sent_at - outcome.start for each in outcome.packets] == [2 * SECOND] * 3


@pytest.mark.long
def test_an_exception_is_not_hidden_by_the_calls_that_it_leaves_behind(tmp_path: Path):
    path = write_script(tmp_path, "calls = [mesh.send('a', {'a': 'b'}[each]) for each in 'ab']")
    assert failure_of(path).startswith("script.py:5: KeyError: 'b'")


@pytest.mark.long
def test_a_script_may_use_a_nursery_under_the_full_driver(tmp_path: Path):
    body = """
        async def send_at(second):
            await mesh.run_until(second)
            await mesh.send("a", "b")
            {last}
        async with trio.open_nursery() as nursery:
            nursery.start_soon(send_at, 4)
            nursery.start_soon(send_at, 2)
    """
    outcome = outcome_of(write_script(tmp_path, body.format(last=""), "import trio"), "full")
    assert [each.sent_at - outcome.start for each in outcome.packets] == [2 * SECOND, 4 * SECOND]
    for last, message in (("1 / 0", "ZeroDivisionError"), ("mesh.heal()", "`mesh.heal(...)` was")):
        path = write_script(tmp_path, body.format(last=last), "import trio")
        assert failure_of(path, "full").startswith(f"script.py:8: {message}")


# --- time ---------------------------------------------------------------------------------------

ORBITS = {
    "constellation": "iridium",
    "stations": ["London", "Tokyo"],
    "subset": {"count_max": 1},
    "duration": "20s",
    "sample_every": "1m",
}
"""One satellite and two stations, whose contact plan ends 600 s after the duration."""


@pytest.mark.long
@pytest.mark.parametrize(
    ("head", "line", "driver"),
    [
        (ASYNC, "await mesh.run_for('1h')", "heap"),
        (ASYNC, "await mesh.next_arrival('1h')", "heap"),
        (PLAIN, "world.run_for(620 * 10**9)", "heap"),
        (PLAIN, "world.run_while(lambda: True, world.now + 10**13)", "heap"),
        pytest.param(ASYNC, "await mesh.run_for('1h')", "full", marks=pytest.mark.long),
    ],
)
def test_a_script_cannot_outlast_its_plan(tmp_path: Path, head: str, line: str, driver: DriverName):
    message = failure_of(write_script(tmp_path, line, head=head, scenario=ORBITS), driver)
    assert message.startswith("script.py:5: the script runs until")
    assert "duration is 20 s and its contact plan ends at 620 s" in message


def test_a_script_may_run_into_the_margin_of_its_plan(tmp_path: Path):
    outcome = outcome_of(write_script(tmp_path, "await mesh.run_for(619)", scenario=ORBITS))
    assert outcome.finish - outcome.start == 619 * SECOND


@pytest.mark.parametrize(
    ("head", "body"),
    [
        (ASYNC, "await mesh.run_for(30); await mesh.send('London', 'Tokyo', lifetime='1d')"),
        (PLAIN, "world.run_for(30e9); world.send('London', 'Tokyo', lifetime_ns=86400e9)"),
    ],
)
def test_a_late_packet_is_not_lost_for_want_of_a_plan(tmp_path: Path, head: str, body: str):
    scenario = ORBITS | {"node": {"roster": "all"}}
    message = failure_of(write_script(tmp_path, body, head=head, scenario=scenario))
    assert "a packet that lives from 30 s to 86430 s found no route" in message


@pytest.mark.long
def test_an_earlier_packet_that_a_longer_plan_might_deliver_gets_a_warning(tmp_path: Path):
    scenario = ORBITS | {"node": {"roster": "all"}}
    for lifetime, warnings in (("1d", 1), ("1m", 0)):
        body = f"await mesh.run_for(5); await mesh.send('London', 'Tokyo', lifetime='{lifetime}')"
        outcome = outcome_of(write_script(tmp_path, body, scenario=scenario))
        assert outcome.packets[0].lost == "no-route"
        assert sum("which ends at 620 s" in each for each in outcome.warnings) == warnings


@pytest.mark.long
def test_listed_contacts_hold_beyond_the_margin(tmp_path: Path):
    contact = {"between": ["a", "b"], "from": "30m", "to": "31m"}
    scenario = PAIR | {"cables": [], "contacts": [contact], "sample_every": "1h"}
    body = "await mesh.run_for(1810); await mesh.send('a', 'b'); await mesh.run_for(1)"
    (packet,) = outcome_of(write_script(tmp_path, body, scenario=scenario)).packets
    assert packet.arrived_at is not None


@pytest.mark.long
@pytest.mark.parametrize(
    ("head", "body"),
    [
        (ASYNC, "await mesh.run_for(5)\nawait mesh.run_until(3)"),
        (ASYNC, "await mesh.run_for(5)\nawait mesh.run_for(-2)"),
        (PLAIN, "world.run_for(5e9)\nworld.run_for(-2e9)"),
    ],
)
def test_a_step_back_in_time_gets_a_warning(tmp_path: Path, head: str, body: str):
    (warning,) = outcome_of(write_script(tmp_path, body, head=head)).warnings
    assert warning.startswith("script.py:6: time cannot go back from 5 s to 3 s")


@pytest.mark.long
def test_a_successful_exit_ends_the_script_but_not_the_run(tmp_path: Path):
    body = "await mesh.submit('a', 'b', shards=1, gather=1)\nraise SystemExit(0)\n1 / 0"
    outcome = outcome_of(write_script(tmp_path, body))
    assert outcome.finish > outcome.start
    assert (outcome.broken, outcome.jobs[0].size) == ((), 2)


@pytest.mark.long
def test_rounding_is_no_step_back(tmp_path: Path):
    body = "for _ in range(3): await mesh.run_for(2 / 3)\nawait mesh.run_until(2)"
    assert outcome_of(write_script(tmp_path, body)).warnings == ()
