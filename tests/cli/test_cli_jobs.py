"""Tests the `meshd job` commands: submitting, running on other nodes and fetching results."""

import signal
import subprocess
import time
from pathlib import Path
from typing import Any

import click
import numpy as np
import pytest
import trio

from meshd.cli.job import cancel
from meshd.client import Job, Mesh
from meshd.daemon.api.routes import Operation, control_app
from meshd.examples import DIGITS
from tests.cli.conftest import MESHD, WITHIN_S, Homes, meshd
from tests.cli.job_files import ECHO, write
from tests.daemon.api.fake_control import serving
from tests.patience import until

UPPER = """
name = "upper"
kind = "command"
command = ["tr", "a-z", "A-Z"]
input = "words.txt"
shards = 2
"""
"""A job file that converts words.txt to upper case in two shards."""


@pytest.mark.long
def test_command_job_runs_where_it_is_allowed(mesh: Homes, tmp_path: Path) -> None:
    file = write(tmp_path / "echo.toml", ECHO)
    run = meshd("job", "submit", file, "--json", home=mesh["bob"])
    job = run.json
    assert run.code == 0, run
    assert (job["event"], job["status"], job["counts"]["delivered"]) == ("ended", "completed", 3)
    result = meshd("job", "result", job["job"][:6], home=mesh["bob"])
    assert result.out == "shard 0 of 3\nshard 1 of 3\nshard 2 of 3\n"
    detail = meshd("job", "show", job["job"], "--json", home=mesh["bob"]).json
    assert {row["holder_name"] for row in detail["shard_list"]} <= {"alice", "carol"}
    cost = meshd("job", "receipt", job["job"], "--json", home=mesh["bob"]).json
    assert {row["node_name"] for row in cost["receipts"]} <= {"alice", "carol"}
    assert len(cost["receipts"]) == 3 and cost["energy_j"] is None  # the nodes are on mains power
    assert cost["byte_hops"] >= sum(row["output_bytes"] for row in cost["receipts"]) > 0
    receipts = meshd("job", "receipt", job["job"], home=mesh["bob"]).out
    assert "3 runs for 3 shards" in receipts and "the nodes do not measure it" in receipts
    assert "without a receipt" not in receipts
    table = meshd("job", "ls", home=mesh["bob"]).out
    assert f"{job['job']}  echo  command  completed  3/3" in table
    refused = meshd("job", "cancel", job["job"], home=mesh["bob"])
    assert (refused.code, refused.err.endswith("[not-running]\n")) == (1, True)
    watch = meshd("job", "watch", job["job"], home=mesh["bob"])
    assert "3 shards in" in watch.out


@pytest.mark.long
def test_lines_of_a_text_are_split_and_joined(mesh: Homes, tmp_path: Path) -> None:
    (tmp_path / "words.txt").write_text("moon\nlight\nmesh\n")
    file = write(tmp_path / "upper.toml", UPPER)
    assert meshd("job", "submit", file, "--id", "upper-1", home=mesh["bob"]).code == 0
    repeated = meshd("job", "submit", file, "--id", "upper-1", "--detach", home=mesh["bob"])
    assert (repeated.code, repeated.out) == (0, "upper-1\n")
    assert "accepted before" in repeated.err
    changed = meshd("job", "submit", file, "--id", "upper-1", "--shards", "1", home=mesh["bob"])
    assert (changed.code, "[job-exists]" in changed.err) == (1, True)
    joined = meshd("job", "result", "upper", "-o", str(tmp_path / "out"), home=mesh["bob"])
    assert joined.code == 0
    assert (tmp_path / "out").read_text() == "MOON\nLIGHT\nMESH\n"
    separate = meshd("job", "result", "upper", "-o", f"{tmp_path}/apart/", home=mesh["bob"])
    assert separate.code == 0
    assert sorted(path.read_text() for path in (tmp_path / "apart").iterdir()) == [
        "LIGHT\nMESH\n",
        "MOON\n",
    ]


@pytest.mark.long
def test_a_model_runs_on_the_mesh_and_its_sink_gets_the_labels(mesh: Homes, tmp_path: Path) -> None:
    file = str(DIGITS / "digits.job.toml")
    run = meshd("job", "submit", file, "--shards", "4", "--sink", "carol", home=mesh["alice"])
    assert run.code == 0, run.err
    job = run.out.split()[0]
    assert f"results at carol; on that node: meshd job result {job} -o" in run.err
    refused = meshd("job", "result", job, home=mesh["alice"])
    assert refused.code == 4
    assert "delivered to carol" in refused.err
    out = tmp_path / "labels.npz"
    fetched = meshd("job", "result", job, "-o", str(out), "--json", home=mesh["carol"])
    assert [row["shard"] for row in fetched.json["shards"]] == [0, 1, 2, 3]
    with np.load(out) as arrays:
        correct = arrays["label"] == np.load(DIGITS / "labels.npy")
    assert correct.mean() > 0.97


def jobs_of(home: Path) -> set[str]:
    return {row["job"] for row in meshd("job", "ls", "--json", home=home).json}


@pytest.mark.long
def test_command_is_refused_where_no_node_allows_it(daemons: Homes, tmp_path: Path) -> None:
    before = jobs_of(daemons["dave"])
    run = meshd("job", "submit", write(tmp_path / "e.toml", ECHO), home=daemons["dave"])
    assert run.code == 5
    assert run.err.endswith("start one with --allow-command [no-candidates]\n")
    assert jobs_of(daemons["dave"]) == before


@pytest.mark.long
def test_a_failed_job_reports_its_reason(mesh: Homes, tmp_path: Path) -> None:
    text = 'kind = "command"\ncommand = ["sh", "-c", "echo no fuel >&2; exit 3"]\n'
    file = write(tmp_path / "fails.toml", text)
    run = meshd("job", "submit", file, home=mesh["bob"])
    assert (run.code, run.out) == (6, "")
    assert "exit code 3: no fuel" in run.err
    assert run.err.endswith("[job-failed]\n")
    second = meshd("job", "submit", file, "--json", home=mesh["bob"])
    assert (second.code, second.json["status"]) == (6, "failed")
    result = meshd("job", "result", second.json["job"], home=mesh["bob"])
    assert result.code == 6


@pytest.mark.long
def test_running_job_can_be_cancelled(mesh: Homes, tmp_path: Path) -> None:
    text = 'kind = "command"\ncommand = ["sleep", "30"]\n'
    file = write(tmp_path / "sleeps.toml", text)
    job = meshd("job", "submit", file, "--detach", "--json", home=mesh["bob"]).json["job"]
    assert meshd("job", "result", job, home=mesh["bob"]).err.endswith("[not-finished]\n")
    cancelled = meshd("job", "cancel", job, "--json", home=mesh["bob"])
    assert cancelled.json["status"] == "cancelled"
    receipts = meshd("job", "receipt", job, home=mesh["bob"]).out
    assert "not counted" in receipts and "without a receipt" in receipts
    detail = meshd("job", "show", job, home=mesh["bob"]).out
    assert "stopped" in detail and "held" not in detail  # no node runs it any more
    assert meshd("job", "watch", job, home=mesh["bob"]).code == 6


@pytest.mark.long
def test_an_interrupted_submission_reports_that_the_job_continues(
    mesh: Homes, tmp_path: Path
) -> None:
    file = write(tmp_path / "sleeps.toml", 'kind = "command"\ncommand = ["sleep", "30"]\n')
    command = [*MESHD, "job", "submit", file, "--id", "goes-on", "--home", str(mesh["bob"])]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        assert process.stderr is not None
        until(lambda: "goes-on" in jobs_of(mesh["bob"]), 30)
        time.sleep(1)  # Give the command time to start watching.
        process.send_signal(signal.SIGINT)
        errors = process.stderr.read()
    assert process.returncode == 130
    assert "goes-on continues" in errors and "meshd job cancel goes-on" in errors
    assert meshd("job", "cancel", "goes-on", home=mesh["bob"]).out == "goes-on is cancelled\n"


@pytest.mark.long
def test_a_guardian_that_does_not_lead_a_job_says_so_and_can_cancel_it(mesh: Homes) -> None:
    Mesh(mesh["alice"]).submit(Job(command=["sleep", "600"]), id="led-elsewhere", strict=True)
    until(lambda: meshd("job", "show", "led-elsewhere", home=mesh["bob"]).code == 0, WITHIN_S)
    shown = meshd("job", "show", "led-elsewhere", home=mesh["bob"]).out
    cancelled = meshd("job", "cancel", "led-elsewhere", home=mesh["bob"])
    assert cancelled.out == "led-elsewhere is cancelled\n"
    assert "1 unfinished; alice leads the job" in shown and "waiting" not in shown


async def test_an_unconfirmed_cancellation_is_reported_as_pending(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async def still_runs(job: str) -> dict[str, Any]:
        """Respond like a daemon that cannot reach the job's other guardians."""
        return {"job": job, "status": "running", "guardians": ["a", "b", "c"]}

    app = control_app([Operation("POST", "/v1/jobs/{job}/cancel", "", still_runs)])
    async with serving(tmp_path, app):
        with pytest.raises(click.exceptions.Exit) as ended:
            await trio.to_thread.run_sync(cancel, "abc", tmp_path)
    assert ended.value.exit_code == 7
    assert "abc is being cancelled" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("text", "message", "code"),
    [
        (
            'kind = "command"\ncomand = ["x"]\n',
            "line 2: unknown key 'comand'; did you mean com",
            "",
        ),
        ("[limits]\nwall = 3\n", "line 2: unknown key 'limits.wall'; did you mean wall_s", ""),
        ('kind = "command"\nshards = "two"\n', "line 2: ", ""),
        ('kind = "onnx"\ninput = "x.npy"\n', "needs 'model'", ""),
        ("kind = \n", "not TOML", ""),
        ('model = "no.onnx"\ninput = "x.npy"\n', "no.onnx", "missing-file"),
    ],
)
def test_bad_job_files_are_explained(
    daemons: Homes, tmp_path: Path, text: str, message: str, code: str
) -> None:
    run = meshd("job", "submit", write(tmp_path / "bad.toml", text), home=daemons["dave"])
    assert run.code == 2
    assert message in run.err
    assert run.err.endswith(f"[{code or 'bad-job-file'}]\n")


@pytest.mark.long
def test_unknown_jobs_files_and_nodes_are_refused(daemons: Homes, tmp_path: Path) -> None:
    assert meshd("job", "show", "feedfeedfeed", home=daemons["dave"]).code == 4
    missing = meshd("job", "submit", str(tmp_path / "none.toml"), home=daemons["dave"])
    assert (missing.code, missing.err.endswith("[unreadable-file]\n")) == (2, True)
    file = write(tmp_path / "echo.toml", ECHO)
    unknown_sink = meshd("job", "submit", file, "--sink", "nobody", home=daemons["dave"])
    assert (unknown_sink.code, unknown_sink.err.endswith("[unknown-node]\n")) == (4, True)
