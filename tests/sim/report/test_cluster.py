"""Tests that sweeps and runs lose no results on a cluster, and count every finished run."""

import csv
import json
import os
import shutil
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
import pytest
from click.testing import CliRunner, Result

from sim.cli import app
from sim.cli.sweep import prepare_sweep
from sim.report.run_folder import read_record, read_run
from sim.sweep.runner import run_sweep, sum_up
from sim.sweep.workers import LocalWorkers, default_jobs

ROOT = Path(__file__).parents[3]
"""The root of the repository, which subprocesses need on their PYTHONPATH."""

PAIR = """
name = "pair"
question = "?"
method = "!"
expectation = "."
members = ["a", "b"]
duration = "4s"
cables = [{between = ["a", "b"]}]
packets = [{count = 5, at = "2s", pairs = [["a", "b"]]}]
"""
"""A minimal scenario that sends five packets between two nodes."""

cli = CliRunner()


@pytest.fixture(autouse=True)
def _scenario(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Write `pair.toml` into a temporary working directory, and stub out the sweep report.

    The report takes seconds to draw, and `test_sweep.py` covers it.
    """
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("sim.sweep.report.sweep_report_of", lambda sweep: "page")
    Path("pair.toml").write_text(PAIR)


def with_script(body: str) -> None:
    Path("own.py").write_text(f"import os, pathlib\nasync def experiment(mesh):\n    {body}\n")
    Path("pair.toml").write_text(f'script = "own.py"{PAIR}')


def sweep(seeds: str, *options: str, out: str = "r", code: int = 0) -> Result:
    result = cli.invoke(app, ["sweep", "pair.toml", "--seeds", seeds, "--out", out, *options])
    assert result.exit_code == code, result.stderr
    return result


def runs_in_table(folder: str = "r", *columns: str) -> list[tuple[str, ...]]:
    with Path(folder, "sweep.csv").open(newline="") as file:
        rows = [row for row in csv.DictReader(file) if row["metric"] == "as_expected"]
    return [tuple(row[column] for column in (*columns, "seed")) for row in rows]


@pytest.mark.long
def test_tasks_of_an_array_job_fill_one_table() -> None:
    Path("r").mkdir()
    Path("r/slurm-7_1.out").touch()
    sweep("3", "--set", "link.loss=0.10")
    sweep("1..2", "--set", "link.loss=0.05")
    assert runs_in_table("r", "link.loss") == [("0.05", "1"), ("0.05", "2"), ("0.10", "3")]
    assert json.loads(Path("r/summary.json").read_text())["runs"] == 3


@pytest.mark.long
def test_folders_that_are_copied_together_are_one_sweep() -> None:
    sweep("0..1")
    sweep("1..2", out="there")
    shutil.copytree("there", "r/from-there")
    cut = Path("r/from-there/as-written/seed-1/outcome.msgpack.gz")
    cut.write_bytes(cut.read_bytes()[:50])
    merged = cli.invoke(app, ["plot", "r"])
    assert runs_in_table() == [("0",), ("1",), ("2",)]
    assert (
        "ignored runs that are incomplete or damaged: from-there/as-written/seed-1" in merged.stderr
    )
    assert "all seeds have the same sky, pairs and faults" in merged.stderr
    assert "3 of 3 were run before" in sweep("0..2").stderr


@pytest.mark.long
def test_what_an_ended_sweep_has_left_is_used_or_cleared() -> None:
    sweep("0..2")
    runs = Path("r/as-written")
    finished = (runs / "seed-0").rename(runs / ".seed-0.part-1") / "result.json"
    written_at = finished.stat().st_mtime_ns
    half = (runs / "seed-1").rename(runs / ".seed-1.part-2") / "result.json"
    half.write_bytes(half.read_bytes()[:100])
    (runs / "seed-2/result.json").write_bytes(b"")
    Path("r/sweep.json").write_bytes(b"")
    assert "1 of 3 were run before" in sweep("0..2").stderr
    assert sorted(path.name for path in runs.iterdir()) == ["seed-0", "seed-1", "seed-2"]
    assert (runs / "seed-0/result.json").stat().st_mtime_ns == written_at
    assert cli.invoke(app, ["compare", "r", "r"]).exit_code == 0


@pytest.mark.long
def test_runs_of_an_earlier_scenario_are_kept_and_not_counted() -> None:
    sweep("0..1")
    Path("pair.toml").write_text(PAIR.replace("count = 5", "count = 6"))
    assert "another version of it or of meshd: as-written/seed-1" in sweep("0").stderr
    assert runs_in_table() == [("0",)]
    (kept,) = Path("r/.set-aside/as-written").iterdir()
    assert read_record(kept).metrics["packets_sent"] == 5


@pytest.mark.long
def test_the_mode_is_in_the_result_and_in_the_digest() -> None:
    sweep("0", "--set", "mode=full,packets,paths,auto")
    records = {path.name[5:]: read_record(path / "seed-0") for path in Path("r").glob("mode=*")}
    assert [records[mode].mode for mode in ("full", "packets", "auto")] == [
        "full",
        "packets",
        "paths",
    ]
    assert len({record.digest for record in records.values()}) == 3


@pytest.mark.long
def test_a_worker_that_is_killed_costs_no_other_run() -> None:
    """Seed 1 is killed once, as if the workers together ran out of memory; seed 2 every time."""
    once = f"pathlib.Path({str(Path('once').absolute())!r})"
    with_script(
        f"if mesh.seed == 2 or (mesh.seed == 1 and not {once}.exists()):\n"
        f"        {once}.touch(), os.kill(os.getpid(), 9)"
    )
    result = sweep("0..4", "--processes", "1", code=1)
    finished = [("1", seed) for seed in "0134"]
    assert runs_in_table("r", "value") == [*finished, ("0", "2")]
    assert (
        "seed 2 failed: worker-died: its worker died on both attempts, killed by SIGKILL"
        in result.stderr
    )


@pytest.mark.long
@pytest.mark.extended
def test_sweeps_side_by_side_share_the_work_and_sigterm_loses_none(tmp_path: Path) -> None:
    """The first sweep also has a TMPDIR too long for a Unix socket, so it spawns its workers."""
    log = str(tmp_path / "ended")
    with_script(f"await mesh.run_until(4); open({log!r}, 'a').write(f'{{mesh.seed}} ')")
    (long := tmp_path / ("t" * 100)).mkdir()
    words = ["sweep", "pair.toml", "--seeds", "0..59", "--processes", "1", "--out", "r"]
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "TMPDIR": str(long)}
    command = [sys.executable, "-m", "sim.cli", *words]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, env=environment) as process:
        assert process.stderr is not None
        assert any(line.startswith("2 of 60") for line in process.stderr)
        workers = [each for each in psutil.Process(process.pid).children() if is_worker(each)]
        process.send_signal(signal.SIGTERM)
        assert process.wait() == 143
        assert workers and not any(worker.is_running() for worker in workers)
        assert "ended by SIGTERM; finished runs are in r" in process.stderr.read()
    prepared = prepare_sweep("pair.toml", "heap", "0..59", [], Path("r"))
    with ThreadPoolExecutor(2) as tasks:
        ends = [
            tasks.submit(run_sweep, prepared, LocalWorkers(1), lambda _: None) for _ in range(2)
        ]
    assert [end.result() for end in ends] == [[], []]
    assert sorted(map(int, Path(log).read_text().split())) == list(range(60))
    assert sum_up(Path("r")).runs == 60


def is_worker(process: psutil.Process) -> bool:
    return "spawn_main" in " ".join(process.cmdline())


def test_a_sweep_takes_the_cores_that_it_was_given(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sim.sweep.workers.usable_cores", lambda: 64)
    monkeypatch.setenv("SLURM_CPUS_PER_TASK", "4")
    assert default_jobs() == 4


@pytest.mark.long
def test_a_table_in_a_file_is_not_cut() -> None:
    setting = f"question={'why-' * 30}"
    assert setting in sweep("0", "--set", setting).stdout


# --- one run --------------------------------------------------------------------------------------


def test_a_folder_that_cannot_be_made_is_told_before_any_run() -> None:
    with_script("pathlib.Path('began').touch()")
    for command in ("run", "sweep"):
        result = cli.invoke(app, [command, "pair.toml", "--out", "pair.toml/r"])
        assert (result.exit_code, "[folder-unwritable]" in result.stderr) == (2, True)
    assert not Path("began").exists()


@pytest.mark.long
def test_a_run_goes_into_a_folder_that_cannot_be_renamed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sim.report.run_report.report_of", lambda run: "page")
    Path("here").mkdir()
    monkeypatch.chdir("here")
    for _ in range(2):
        assert cli.invoke(app, ["run", "../pair.toml", "--out", "."]).exit_code == 0
    assert len(read_run(Path()).outcome.packets) == 5
    assert not list(Path().glob(".*"))


def test_a_run_whose_folder_is_gone_at_its_end_is_saved_elsewhere() -> None:
    with_script("pathlib.Path('disk').touch()")
    result = cli.invoke(app, ["run", "pair.toml", "--out", "disk/r"])
    (rescued,) = Path().glob("rescued-pair-seed-1-*")
    assert (result.exit_code, f"the run is in {rescued.absolute()}" in result.stderr) == (2, True)
    assert len(read_run(rescued).outcome.packets) == 5


@pytest.mark.parametrize(
    ("line", "says"),
    [
        ("await mesh.run_fro(1)", "own.py:4: the mesh has no 'run_fro'; did you mean run_for"),
        ("p = await mesh.packet('x'); p.arived_at", "a packet has no 'arived_at'; did you mean"),
    ],
)
def test_a_misspelt_name_is_told_before_the_run(line: str, says: str) -> None:
    with_script(f"pathlib.Path('began').touch()\n    {line}")
    result = cli.invoke(app, ["run", "pair.toml"])
    assert (result.exit_code, says in result.stderr) == (2, True), result.stderr
    assert not Path("began").exists()


@pytest.mark.long
def test_the_run_of_a_script_that_fails_is_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sim.report.run_report.report_of", lambda run: "page")
    with_script("await mesh.run_for(3); mesh.names.indx('a')")
    result = cli.invoke(app, ["run", "pair.toml", "--out", "r"])
    assert result.exit_code == 2
    assert "own.py:3: AttributeError" in result.stderr and "did you mean index" in result.stderr
    record = read_record(Path("r"))
    assert (record.met, record.sim_seconds, record.metrics["packets_delivered"]) == (False, 3, 5)


@pytest.mark.long
def test_the_trace_of_a_quick_run_is_that_of_the_full_one() -> None:
    sweep("0")
    lines = cli.invoke(app, ["trace", "r/as-written/seed-0", "--node", "b"]).stdout
    assert lines.count(">PayloadArrived") == 5
    with_script("pass")
    sweep("0")
    assert "--run-code" in cli.invoke(app, ["trace", "r/as-written/seed-0"]).stderr
