"""Tests that a sweep gives the same results when it is interrupted, resumed or distributed."""

import csv
import json
import os
import signal
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from click.testing import CliRunner

from protocols.errors import InputError
from sim.cli import app
from sim.report.run_folder import read_record, slug_of
from sim.scenario.errors import ScenarioError
from sim.scenario.files import ScenarioFile, parse_scenario
from sim.scenario.overrides import parse_override, with_overrides
from sim.sweep.runner import parse_axes, parse_seeds
from sim.sweep.trial import trials_of

ROOT = Path(__file__).parents[3]
"""The root of the repository, which subprocesses need on their PYTHONPATH."""

LINE = """
name = "line"
question = "What does loss cost?"
method = "Three nodes in a line."
expectation = "Latency."
duration = "DURATION"
members = ["a", "b", "c"]
[[cables]]
between = ["a", "b"]
[[cables]]
between = ["b", "c"]
[[packets]]
count = 5
pairs = [["a", "c"]]
[expect]
packets_sent = 5
"""
"""A scenario with three nodes in a line. Tests replace the placeholder DURATION."""

LOSSES = ("--seeds", "0..3", "--set", "link.loss=0,0.1")
"""Options for a sweep of eight runs: two loss rates with four seeds each."""

cli = CliRunner()


@pytest.fixture
def line(tmp_path: Path) -> Path:
    path = tmp_path / "line.toml"
    path.write_text(LINE.replace("DURATION", "10s"), encoding="utf-8")
    return path


def sweep(*options: object) -> None:
    result = cli.invoke(app, ["sweep", *map(str, options)])
    assert result.exit_code == 0, result.stderr


def rows(place: Path) -> list[dict[str, str]]:
    with (place / "sweep.csv").open(encoding="utf-8", newline="") as file:
        return list(csv.DictReader(file))


@pytest.mark.long
@pytest.mark.extended
def test_a_sweep_tells_every_run_and_metric(line: Path, tmp_path: Path):
    out = tmp_path / "out"
    sweep(line, *LOSSES, "--processes", 2, "--out", out)
    table = rows(out)
    assert {(row["link.loss"], row["seed"]) for row in table} == {
        (loss, str(seed)) for loss in ("0", "0.1") for seed in range(4)
    }
    record = read_record(out / "link.loss=0.1" / "seed-2")
    metrics = {
        r["metric"]: r["value"] for r in table if (r["link.loss"], r["seed"]) == ("0.1", "2")
    }
    assert float(metrics["events"]) == record.metrics["events"]
    assert record.asked.link.loss == 0.1
    assert record.command.endswith("--seed 2 --set link.loss=0.1")
    summary = json.loads((out / "summary.json").read_text())
    assert (summary["runs"], summary["met"], summary["failed"]) == (8, 8, [])
    page = (out / "report.html").read_text(encoding="utf-8")
    assert 'id="latency_ms_worst"' in page
    assert "link.loss = 0.1" in page
    assert not any(f'{word}="http' in page for word in ("src", "href"))


@pytest.mark.long
def test_a_sweep_shows_letters_and_what_a_script_measured(line: Path, tmp_path: Path):
    script = tmp_path / "own.py"
    script.write_text("async def experiment(mesh):\n    mesh.measure('depth_km', 11)\n")
    text = line.read_text().replace("members", 'script = "own.py"\nmembers')
    letters = '[[letters]]\ncount = 2\npairs = [["a", "b"]]\nat = "1s"\n[expect]'
    line.write_text(text.replace("[expect]", letters))
    options = ("--seeds", "1", "--processes", "1", "--out", str(tmp_path / "out"))
    result = cli.invoke(app, ["sweep", str(line), *options], env={"COLUMNS": "160"})
    heading, row = result.stdout.splitlines()
    assert "letters" in heading and "depth_km" in heading and "jobs" not in heading
    assert row.split()[-1] == "11"


@pytest.mark.long
def test_what_was_run_is_not_run_again_unless_the_scenario_is_another(line: Path, tmp_path: Path):
    out = tmp_path / "out"
    sweep(line, "--seeds", "0..1", "--processes", 1, "--out", out)
    place = out / "as-written" / "seed-0" / "result.json"
    before = place.stat().st_mtime_ns
    sweep(line, "--seeds", "0..2", "--processes", 1, "--out", out)
    assert place.stat().st_mtime_ns == before
    assert len({row["seed"] for row in rows(out)}) == 3
    line.write_text(line.read_text().replace("count = 5", "count = 5\nsize_bytes = 100"))
    sweep(line, "--seeds", "0..2", "--processes", 1, "--out", out)
    assert place.stat().st_mtime_ns != before


@pytest.mark.long
@pytest.mark.extended
def test_an_interrupted_sweep_goes_on_to_the_same_table(tmp_path: Path):
    """The sweep has six runs of a few tenths of a second each, and gets Ctrl-C after the second."""
    line = tmp_path / "line.toml"
    line.write_text(LINE.replace("DURATION", "600s"), encoding="utf-8")
    options = ("--seeds", "0..2", "--set", "link.loss=0,0.1", "--processes", "1")
    command = [sys.executable, "-m", "sim.cli", "sweep", str(line), *options, "--out", "stopped"]
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, env=environment) as process:
        assert process.stderr is not None
        for progress in process.stderr:
            if progress.startswith("2 of 6"):
                break
        process.send_signal(signal.SIGINT)
        end = process.stderr.read()
        assert process.wait() == 130
    assert "interrupted; finished runs are in stopped, and the same command continues" in end
    done = sorted(Path("stopped").glob("*/*/result.json"))
    assert 2 <= len(done) < 6
    assert not list(Path("stopped").glob("**/.*"))  # no drafts remain
    before = {path: path.stat().st_mtime_ns for path in done}
    sweep(line, *options, "--out", "stopped")
    assert {path: path.stat().st_mtime_ns for path in done} == before
    sweep(line, *options, "--out", "whole")
    assert Path("stopped/sweep.csv").read_bytes() == Path("whole/sweep.csv").read_bytes()


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Start a Dask cluster with two worker processes on loopback, and yield its address."""
    distributed = pytest.importorskip("distributed")
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    with distributed.LocalCluster(
        n_workers=2,
        threads_per_worker=1,
        processes=True,
        host="127.0.0.1",
        dashboard_address="127.0.0.1:0",
        local_directory=str(tmp_path / "dask"),
    ) as local:
        yield local.scheduler_address


@pytest.mark.extended
@pytest.mark.long
def test_a_dask_cluster_gives_the_same_table(line: Path, tmp_path: Path, cluster: str):
    script = tmp_path / "extra.py"
    script.write_text("async def experiment(mesh):\n    mesh.measure('seed_s', mesh.seed)\n")
    line.write_text(line.read_text().replace("members", 'script = "extra.py"\nmembers'))
    sweep(line, *LOSSES, "--processes", 2, "--out", tmp_path / "here")
    sweep(line, *LOSSES, "--dask", cluster, "--out", tmp_path / "there")
    here, there = (tmp_path / name / "sweep.csv" for name in ("here", "there"))
    assert here.read_bytes() == there.read_bytes()
    assert {r["value"] for r in rows(tmp_path / "there") if r["metric"] == "seed_s"} == {
        *("0.0", "1.0", "2.0", "3.0")
    }


@pytest.mark.long
def test_no_cluster_is_told_with_its_address(line: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr("sim.sweep.workers.CONNECT_S", 0.3)
    result = cli.invoke(app, ["sweep", str(line), "--dask", "tcp://127.0.0.1:9"])
    assert result.exit_code == 2
    assert "no Dask scheduler answers at tcp://127.0.0.1:9" in result.stderr
    assert result.stderr.endswith("[dask-unreachable]\n")


@pytest.mark.long
def test_a_run_that_comes_to_nothing_is_told_and_the_others_go_on(line: Path, tmp_path: Path):
    script = tmp_path / "odd.py"
    script.write_text(
        "async def experiment(mesh):\n    assert mesh.seed != 1, 'one is odd'\n", encoding="utf-8"
    )
    line.write_text(line.read_text().replace("members", 'script = "odd.py"\nmembers'))
    result = cli.invoke(app, ["sweep", str(line), "--seeds", "0..2", "--processes", "1", "--json"])
    assert result.exit_code == 1
    summary = json.loads(result.stdout)
    assert summary["runs"] == 2
    assert [(failure["seed"], failure["code"]) for failure in summary["failed"]] == [(1, "crashed")]
    assert "seed 1 failed: crashed: odd.py:2: AssertionError: one is odd" in result.stderr


def test_a_foreign_folder_is_left_alone(line: Path, tmp_path: Path):
    (tmp_path / "mine").mkdir()
    (tmp_path / "mine/notes").write_text("mine")
    result = cli.invoke(app, ["sweep", str(line), "--out", str(tmp_path / "mine")])
    assert result.exit_code == 2
    assert "folder-in-use" in result.stderr


# --- parsing options ----------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("link.los=1", "unknown key 'los'; did you mean loss?, at link.los"),
        ("lnk.loss=1", "unknown key 'lnk'; did you mean link?"),
        ("link.loss=2", "link.loss: expected"),
        ("link.loss=much", "link.loss: expected `float`, got `str`"),
        ("packets[3].count=1", "'3' is not an index of this list, whose length is 1"),
        ("packets[0].cuont=1", "did you mean count"),
        ("duration=5 parsecs", "not a duration"),
        ("name.x=1", "name is not a table or a list"),
        ("link.loss", "write PATH=VALUE"),
        ("link.loss=1,,2", "a value is missing"),
        ("link.loss=1,1", "given twice"),
    ],
)
def test_a_bad_change_is_refused_with_the_nearest_word(text: str, says: str):
    with pytest.raises(ScenarioError) as caught:
        path, values = parse_override(text)
        with_overrides(parse_scenario(LINE.replace("DURATION", "10s")), [(path, values[0])])
    assert says in caught.value.message


def test_values_may_be_numbers_texts_lists_and_what_expect_names():
    scenario = parse_scenario(LINE.replace("DURATION", "10s"))
    path, values = parse_override('members=["a","b","c"],["a","b","c","d"]')
    assert len(values) == 2
    assert with_overrides(scenario, [(path, values[1])]).members == ("a", "b", "c", "d")
    assert with_overrides(scenario, [("duration", "90s")]).duration == "90s"
    assert with_overrides(scenario, [("packets[0].count", "7")]).packets[0].count == 7
    assert with_overrides(scenario, [("expect.alive_min", "3")]).expect["alive_min"] == 3
    assert with_overrides(scenario, [("epoch", "2026-02-01T00:00:00Z")]).epoch.startswith("2026-02")
    assert with_overrides(scenario, []) == scenario
    with pytest.raises(ScenarioError, match="set twice"):
        parse_axes(["link.loss=0", "link.loss=1"])


def test_too_many_runs_are_refused_before_any_setting_is_looked_at():
    text = LINE.replace("DURATION", "5s")
    document = ScenarioFile(Path("line.toml"), text, parse_scenario(text))
    axes = [(key, tuple(map(str, range(47)))) for key in ("no", "such", "keys")]
    with pytest.raises(ScenarioError, match="at most 100000 runs, but this one has 103823"):
        trials_of(document, axes, "heap", [0])


@pytest.mark.parametrize("text", ["0..100000", "0..50000,60000..110000", f"0..{10**30}"])
def test_too_many_seeds_are_refused_with_the_limit(text: str):
    assert len(parse_seeds("0..99999,7")) == 100_000
    with pytest.raises(InputError, match="at most 100000 runs"):
        parse_seeds(text)


def test_seeds_are_ranges_and_lists():
    assert parse_seeds("0..3") == (0, 1, 2, 3)
    assert parse_seeds("7,1..2,7") == (7, 1, 2)
    for text in ("", "3..1", "a", "1-3", "0..999999999"):
        with pytest.raises(InputError, match="write seeds as"):
            parse_seeds(text)


def test_slugs_name_folders_and_tell_settings_apart():
    assert slug_of((("link.loss", "0.01"),)) == "link.loss=0.01"
    first, second = (slug_of((("catalog", text),)) for text in ("a/b", "a b"))
    assert "/" not in first and first != second


# --- compare --------------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.extended
def test_compare_sets_the_settings_of_a_sweep_side_by_side(line: Path, tmp_path: Path):
    out = tmp_path / "out"
    sweep(line, *LOSSES, "--processes", 2, "--out", out)
    summary = json.loads(cli.invoke(app, ["compare", str(out), "--json"]).stdout)
    assert summary["groups"] == ["link.loss=0", "link.loss=0.1"]
    events = next(row for row in summary["rows"] if row["metric"] == "events")
    values = [
        [read_record(out / group / f"seed-{seed}").metrics["events"] for seed in range(4)]
        for group in summary["groups"]
    ]
    middle = [sum(sorted(side)[1:3]) / 2 for side in values]
    assert [cell["value"]["median"] for cell in events["cells"]] == middle
    apart = sorted(b - a for a, b in zip(*values, strict=True))
    assert events["cells"][1]["difference"]["median"] == sum(apart[1:3]) / 2
    assert events["cells"][1]["paired"]
    folders = [str(out / group) for group in summary["groups"]]
    assert (
        json.loads(cli.invoke(app, ["compare", *folders, "--json"]).stdout)["rows"]
        == summary["rows"]
    )


@pytest.mark.long
@pytest.mark.extended
def test_compare_shows_single_runs_and_refuses_what_it_cannot(line: Path, tmp_path: Path):
    for seed in ("1", "2"):
        assert cli.invoke(app, ["run", str(line), "--seed", seed]).exit_code == 0
    result = cli.invoke(app, ["compare", "runs/line-heap-1", "runs/line-heap-2"])
    assert result.exit_code == 0, result.stderr
    assert "as expected" in result.stdout and "1 of 1" in result.stdout and "same" in result.stdout
    alone = cli.invoke(app, ["compare", "runs/line-heap-1"])
    assert (alone.exit_code, "nothing-to-compare" in alone.stderr) == (2, True)
    missing = cli.invoke(app, ["compare", "runs/line-heap-1", "nowhere"])
    assert (missing.exit_code, "no-run" in missing.stderr) == (2, True)


STUDY = """
import sqlite3
from pathlib import Path

SCENARIO = {"members": ["a"], "duration": "1s"}
HERE = Path(__file__).parent


async def experiment(mesh):
    with Path("started").open("a") as log:
        log.write("x")
    mesh.measure("rows", READING)
"""


@pytest.mark.long
@pytest.mark.parametrize(
    "reading",
    [
        'len(Path("data/0").read_text())',
        'len((HERE / "data" / "0").read_text())',
        'len([*(HERE / "data").glob("*")])',
        'sqlite3.connect("rows.db").execute("select count(*) from t").fetchone()[0]',
    ],
)
def test_a_sweep_repeats_only_runs_whose_data_has_changed(tmp_path, monkeypatch, reading):
    def write_data(count: int) -> None:
        for number in range(count):
            Path(f"data/{number}").write_text("x" * count)
        with closing(sqlite3.connect("rows.db")) as database:
            database.executescript("create table if not exists t (x); insert into t values (1)")

    def measured(seeds: str) -> list[float]:
        sweep("study.py", "--seeds", seeds, "--processes", 1, "--out", "out")
        return [float(row["value"]) for row in rows(Path("out")) if row["metric"] == "rows"]

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("sim.sweep.report.sweep_report_of", lambda sweep: "")
    Path("study.py").write_text(STUDY.replace("READING", reading))
    Path("data").mkdir()
    write_data(1)
    assert measured("0..1") == [1, 1]
    Path("notes.txt").write_text("No run reads this.")
    assert measured("0..1") == [1, 1] and Path("started").read_text() == "xx"
    write_data(2)
    assert measured("1") == [2]  # The other seed's run no longer counts either.
