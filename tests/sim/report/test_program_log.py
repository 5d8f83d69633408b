"""Tests the log of spawned programs: its bounds, its file, and its timeline in the report."""

from pathlib import Path

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from meshd.orbits.contacts.plan import plan_from_contacts
from protocols.types import SECOND
from sim.cli import app
from sim.outcomes import program_log
from sim.outcomes.outcome import Outcome, TimelineEvent
from sim.outcomes.program_log import ProgramLog, ProgramRecord, thinned
from sim.report.node_periods import actions_at, fault_periods, pass_periods
from sim.report.program_log_file import write_program_log
from sim.report.program_timeline import NODES_MAX, ROWS_MAX, program_timeline_html
from sim.report.run_folder import FinishedRun, read_run, write_run
from sim.scenario.files import read_scenario
from tests.sim.report.plot_readings import simulate


def test_noisy_program_hides_neither_others_nor_its_own_errors_and_last_lines(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(program_log, "RECORDS_MAX", 40)
    log = ProgramLog()
    for at in range(1_000):
        log.add(
            at, "a", "quiet" if at == 400 else "noisy", "ERROR" if at == 500 else "INFO", "", at
        )
    records = log.records()
    assert len(records) <= 40
    assert {0, 400, 500, *range(990, 1_000)} <= {each.at for each in records}
    assert sum(1 + each.dropped for each in records) == 1_000


def test_more_programs_than_records_stay_bounded_and_counted() -> None:
    kept = thinned([ProgramRecord(n, "a", str(n), "INFO", "", n) for n in range(100)], 10)
    assert len(kept) == 10
    assert sum(each.dropped for each in kept) == 90


def test_long_text_keeps_both_ends() -> None:
    log = ProgramLog()
    log.add(0, "a", "p" * 9_000, "INFO", "first" + "x" * 4_991 + "last", 0)
    (record,) = log.records()
    assert record.text.replace("x", "") == "first [1,000 characters dropped] last"
    assert len(record.program) < 2 * program_log.NAME_CHARS_MAX


def test_each_line_of_the_file_is_plain_text_and_names_its_source(tmp_path: Path) -> None:
    log = ProgramLog()
    log.add(61 * SECOND, "a", "p", "ERROR", "one\x1b\ud800\r\ntwo\n", 31 * SECOND)
    write_program_log(tmp_path, Outcome("heap", 1, 0, 0, ("a",), program_log=log.records()))
    prefix = "1970-01-01T00:01:01.000Z +00:01:01.000 a p ERROR"
    assert (tmp_path / "programs.log").read_text().splitlines() == [
        rf"{prefix} [clock -30.000 s] one\x1b\ud800",
        f"{prefix} | two",
    ]


def test_fault_lasts_until_its_own_end() -> None:
    steps = ("cut a b", "cut a c", "mend b a", "pause a", "kill a", "restart b", "heal")
    words = enumerate(step.split() for step in steps)
    actions = [TimelineEvent(at, what, tuple(nodes)) for at, (what, *nodes) in words]
    periods = fault_periods(actions_at("a", actions), 9)
    assert periods == [(0, 2, "cut"), (1, 6, "cut"), (3, 4, "pause"), (4, 9, "kill")]


def test_passes_are_ground_contacts_within_the_run() -> None:
    names = ("a", "b", "g")
    rows = [(0, 1, 0, 99), (0, 2, 10, 20), (0, 2, 40, 60), (0, 2, 70, 80), (1, 2, 5, 9)]
    plan = plan_from_contacts(["satellite", "satellite", "ground"], rows, 1, (0, 99), names)
    outcome = Outcome("heap", 1, 0, 50, names)
    assert pass_periods("a", plan, outcome) == [(10, 20, "g"), (40, 50, "g")]


@pytest.mark.long
def test_listed_contacts_are_passes_unless_they_never_end(tmp_path: Path) -> None:
    contacts = '[{ between = ["a", "b"], from = "1s", to = "2s" }, { between = ["a", "c"] }]'
    run = simulate(f'members = ["a", "b", "c"]\nduration = "4s"\ncontacts = {contacts}', tmp_path)
    start = run.outcome.start
    outcome = replace(run.outcome, program_log=(ProgramRecord(start, "a", "p", "INFO", "", start),))
    document = read_scenario(tmp_path / "t.toml")
    write_run(tmp_path / "run", FinishedRun(document, (), run.record, outcome, run.chart))
    page = program_timeline_html(read_run(tmp_path / "run"))
    assert "begins with b" in page and "with c" not in page


@pytest.mark.long
def test_saved_log_of_many_nodes_shows_the_failed_one_with_its_faults(tmp_path: Path) -> None:
    kill = 'timeline = [{ at = "1s", do = "kill", nodes = "a", for = "1s" }]'
    run = simulate(f'members = ["a", "b"]\nduration = "4s"\n{kill}', tmp_path)
    start = run.outcome.start
    log = ProgramLog()
    for node in (*map(str, range(999)), *["a"] * ROWS_MAX):
        log.add(start, node, "p", "INFO", "before", start)
    log.add(start + 3 * SECOND, "a", "<i>", "ERROR", "<script>\udc80", start)
    outcome = replace(run.outcome, program_log=log.records())
    folder = tmp_path / "run"
    document = read_scenario(tmp_path / "t.toml")
    write_run(folder, FinishedRun(document, (), run.record, outcome, run.chart))
    page = program_timeline_html(read_run(folder))
    assert "<script>" not in page and "<i>" not in page
    assert page.count("<details>") == 1 + NODES_MAX
    assert "40 of 1,000 nodes" in page
    own = page.partition("<b>a</b>")[2].partition("</details>")[0]
    assert "500 of 501 records" in own
    assert own.rindex("before") < own.index("until 00:00:02.000") < own.index("&lt;script&gt;")
    assert CliRunner().invoke(app, ["plot", str(folder)]).exit_code == 0
    assert page in (folder / "report.html").read_text()
