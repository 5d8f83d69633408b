"""Tests that sweeps, tables and figures count what failed, crashed or did not finish."""

import csv
import json
import shutil
from math import inf
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from matplotlib.figure import Figure

from protocols.errors import InputError
from protocols.types import MILLISECOND, SECOND
from sim import results
from sim.cli import app
from sim.experiment import open_scenario, prepare
from sim.outcomes.outcome import JobOutcome, LetterOutcome, Outcome, PacketOutcome, RequestOutcome
from sim.outcomes.result import summarize_run
from sim.report.map_data import map_data_of
from sim.report.run_folder import FinishedRun, write_run
from sim.sweep.comparison import OLD_PERCENTILES
from sim.sweep.runner import sum_up
from sim.sweep.summary import read_sweep

SCRIPT = '''"""Question: q?
Method: m.
Expectation: e.
"""
SCENARIO = {"members": ["a", "b"], "cables": [{"between": ["a", "b"]}], "duration": "1s"}
SCENARIO["parameters"] = {"arm": 0}
async def experiment(mesh):
    arm = mesh.parameters["arm"]
    assert arm < 2 and (arm, mesh.seed) != (1, 7), "unlucky"
    mesh.measure("repair_s", float("inf") if arm and mesh.seed < 2 else 10 * arm + mesh.seed)
    if mesh.seed != 3:
        mesh.measure("rare", arm)
'''
"""An experiment whose arm 1 crashes for seed 7 and never repairs twice. Arm 2 always crashes."""

RELEASED = Path(__file__).parents[2] / "released"
"""The folder with the runs and sweeps that earlier releases wrote."""


def meshsim(*words: str, code: int = 0) -> str:
    result = CliRunner().invoke(app, list(words), catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result.output


def line_of(text: str, start: str) -> str:
    return next(" ".join(line.split()) for line in text.splitlines() if line.startswith(start))


def painted(figure: results.PaperFigure) -> Any:
    axes = Figure().add_subplot()
    figure.paint(axes)
    return axes


def share_within(axes: Any, x: float) -> float:
    return float([share for place, share in axes.lines[0].get_xydata() if place <= x][-1])


@pytest.mark.long
@pytest.mark.extended
def test_seeds_that_crash_or_have_no_value_are_counted_everywhere():
    Path("arms.py").write_text(SCRIPT)
    options = ("--set", "parameters.arm=0,1,2", "--processes", "1", "--out", "s")
    table = meshsim("sweep", "arms.py", *options, code=1)
    # Arm 1 has the values 12, 13, 14, 15, 16, never and never.
    assert line_of(table, "parameters.arm=1").endswith("8 (1 crashed) - 15 (2 never) 1 (1 missing)")
    assert line_of(table, "parameters.arm=2").endswith("8 (8 crashed) - - -")

    sum_up(Path("s"))  # a later command must not forget the crashes
    summary = json.loads(Path("s/summary.json").read_text())
    assert [(each["runs"], each["crashed"]) for each in summary["settings"]] == [
        *((8, 0), (7, 1), (0, 8))
    ]
    page = Path("s/report.html").read_text()
    assert "9 of 24 runs crashed" in page and "15 [12 to inf] (2 never, 1 missing)" in page
    with Path("s/sweep.csv").open() as file:
        rows = [row for row in csv.DictReader(file) if row["parameters.arm"] == "1"]
    values = {(row["seed"], row["metric"]): row["value"] for row in rows}
    assert (values["0", "repair_s"], values["0", "job_s_p50"]) == ("inf", "")
    assert (values["7", "run_crashed"], values["7", "as_expected"]) == ("1", "0")

    for folders in (["s"], ["s/parameters.arm=0", "s/parameters.arm=1", "s/parameters.arm=2"]):
        compared = meshsim("compare", *folders)
        assert line_of(compared, "crashed") == "crashed 0 1 8"
        assert line_of(compared, "repair_s") == (
            "repair_s s 3.5 15 (2 never, 1 missing) higher where measured +10 [+10 to +inf] none"
        )
        assert "one in twenty" in " ".join(compared.split())
        assert results.load(*folders).runs.run_crashed.sum() == 9

    loaded = results.load(".")  # what crashed runs left in .set-aside must not count
    assert (len(loaded.folders), len(loaded.runs)) == (15, 24)
    labels = [text.get_text() for text in painted(loaded.sweep("repair_s")).texts]
    assert list(filter(None, labels)) == ["2 never\n1 missing", "8 missing"]

    Path("arms.py").write_text(SCRIPT.replace("assert", "assert True or"))
    meshsim("sweep", "arms.py", "--seeds", "0,1", *options, "--json")
    assert read_sweep(Path("s")).failed == ()
    compared = meshsim("compare", "s")
    assert line_of(compared, "rare") == "rare 0 1 too few seeds +1 2 too few seeds +2"
    assert "at least 6 seeds" in compared
    assert "6 are needed" in painted(results.load("s").sweep("rare")).get_title("right")


def test_an_earlier_releases_sweep_keeps_its_crashes_and_warns_of_its_percentiles():
    sweep = Path(shutil.copytree(RELEASED / "0.4.0/sweep", "old"))
    failure = {"changes": [], "seed": 3, "code": "crashed", "message": "oops"}
    (sweep / "summary.json").write_text(json.dumps({"failed": [failure]}))
    assert read_sweep(sweep).groups[()].crashed == (3,)
    assert OLD_PERCENTILES not in read_sweep(sweep).warnings
    record = json.loads((path := sweep / "as-written/seed-1/result.json").read_text())
    record["metrics"]["packets_sent"] += 1
    path.write_text(json.dumps(record))
    assert OLD_PERCENTILES in read_sweep(sweep).warnings


@pytest.fixture
def run() -> Path:
    """Save a run of 100 s with five items of each kind.

    They begin at 0, 10, 20, 30 and 97 s. The first three take 2 s, 4 s and 6 s, the fourth fails,
    and the fifth is 3 s old at the end.
    """
    Path("arms.py").write_text(SCRIPT)
    document = open_scenario("arms.py")
    start = document.scenario.start
    packets, letters, requests, jobs = ([] for _ in range(4))
    items = [(0, 2, ""), (10, 14, ""), (20, 26, ""), (30, 31, "expired"), (97, None, "")]
    for number, (begin_s, end_s, code) in enumerate(items):
        name = f"item{number}"
        begin = start + begin_s * SECOND
        end = end_s and start + end_s * SECOND
        arrival = None if code else end
        packets.append(PacketOutcome(name, "a", "b", "p", 1, begin, arrived_at=arrival, lost=code))
        state = code or ("ok" if end else "sending")
        letters.append(LetterOutcome(name, "a", "b", "s", begin, state, end))
        requests.append(RequestOutcome("m", "a", begin, end, "b", code))
        status = "failed" if code else "completed" if end else "running"
        jobs.append(JobOutcome(name, "j", "a", begin, status, code, end))
    parts = (tuple(packets), tuple(jobs), tuple(letters))
    finish = start + 100 * SECOND
    outcome = Outcome("heap", 1, start, finish, ("a", "b"), *parts, requests=tuple(requests))
    chart = map_data_of(prepare(document), start, outcome)
    result = summarize_run(document.scenario, outcome, 0.0)
    write_run(Path("run"), FinishedRun(document, (), result, outcome, chart))
    return Path("run")


@pytest.mark.long
@pytest.mark.parametrize("has_files", [True, False])
def test_each_job_letter_and_request_has_a_row(run: Path, has_files: bool):
    for name in () if has_files else ("job_times", "letters", "requests"):
        (run / f"{name}.csv").unlink()  # as in the folder of an earlier release
    loaded = results.load(run)
    assert loaded.job_times.job_s.tolist() == [2, 4, 6, inf, 3]
    assert loaded.job_times.submitted_after_s.tolist() == [0, 10, 20, 30, 97]
    assert loaded.letters.letter_ms.tolist() == [2_000, 4_000, 6_000, inf, 3_000]
    assert loaded.requests.request_ms.tolist() == [2_000, 4_000, 6_000, inf, 3_000]
    for table in (loaded.packets, loaded.job_times, loaded.letters, loaded.requests):
        assert table.ending.tolist() == [*["finished"] * 3, "failed", "unfinished"]


@pytest.mark.parametrize("time", ["latency_ms", "letter_ms", "request_ms", "job_s"])
def test_a_cdf_is_the_kaplan_meier_estimate_over_all_items(run: Path, time: str):
    """One of five finishes at 2 s. Then one of three does at 4 s, and one of two at 6 s.

    So the shares left are 4/5, 4/5 * 2/3 = 8/15, and 8/15 * 1/2 = 4/15. From 5 s on, the first item
    is left out, and the shares left are 2/3 and 1/3.
    """
    second = 1 if time == "job_s" else SECOND / MILLISECOND
    loaded = results.load(run)
    axes = painted(loaded.cdf(time))
    shares = [share_within(axes, each * second) for each in (2, 3, 4, 6, 99)]
    assert shares == pytest.approx([1 / 5, 1 / 5, 7 / 15, 11 / 15, 11 / 15])
    assert loaded.runs[f"{time}_p50"].item() == 6 * second
    notes = ["1 failed, 1 unfinished of 5", "too few seeds for a 95 % interval: 6 are needed"]
    assert axes.get_title("right").splitlines() == notes and not axes.collections
    later = painted(loaded.cdf(time, after_s=5))
    assert [share_within(later, each * second) for each in (4, 6)] == pytest.approx([1 / 3, 2 / 3])
    none = painted(loaded.cdf(time, after_s=30))
    assert set(none.lines[0].get_ydata()) == {0}
    assert none.get_title("right").startswith("1 failed, 1 unfinished of 2")


def test_a_cdf_of_a_count_keeps_the_mesh_apart_from_its_nodes(run: Path):
    """The mesh holds 0, 0, 3 and 3 packets. Node a holds 2 of those 3, and node b holds 1."""
    rows = ["at_ns,after_s,metric,subject,value", "0,0,held,,0", "1,1,held,,0"]
    rows += [f"{at},{at},held,{cells}" for at in (2, 3) for cells in (",3", "a,2", "b,1")]
    (run / "samples.csv").write_text("\n".join(rows))
    loaded = results.load(run)
    assert share_within(painted(loaded.cdf("held")), 2) == 0.5
    first = painted(loaded.cdf("held", by="subject"))
    assert [share_within(first, count) for count in (0, 1, 2)] == [0.5, 0.5, 1]


def test_a_table_that_disagrees_with_its_outcome_is_refused(run: Path):
    lines = (run / "letters.csv").read_text().splitlines()
    (run / "letters.csv").write_text("\n".join(lines[:-1]))
    with pytest.raises(InputError, match="has 4 rows instead of 5"):
        results.load(run).cdf("letter_ms")


@pytest.mark.parametrize("release", ["0.1.0", "0.4.0"])
def test_the_jobs_of_an_earlier_releases_run_are_a_table_and_a_curve(release: str):
    loaded = results.load(RELEASED / release / "run")
    assert loaded.job_times.job_s.max() == loaded.runs.job_s_worst.item()
    assert share_within(painted(loaded.cdf("job_s")), inf) == 1


@pytest.mark.long
def test_a_warm_up_is_not_ignored_for_a_metric(run: Path):
    words = ("figure", str(run), "--metric", "job_s_p50", "--after", "5", "--out", "a.png")
    assert "--after has no effect" in meshsim(*words)
