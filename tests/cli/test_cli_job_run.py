"""Tests `meshd job run` and `meshd job retry` with the habits of a shell user."""

import os
import subprocess
from pathlib import Path

import pytest

from meshd.client import Job, Mesh
from tests import patience
from tests.cli.conftest import MESHD, Homes, meshd

pytestmark = pytest.mark.long


def piped(mesh: Homes, data: bytes, *arguments: str) -> subprocess.CompletedProcess[bytes]:
    command = [*MESHD, "job", "run", "--home", str(mesh["bob"]), *arguments]
    return subprocess.run(
        command, input=data, capture_output=True, timeout=patience.HUNG_S, check=False
    )


def test_standard_input_is_split_by_lines_and_arrives_unchanged(mesh: Homes) -> None:
    data = b"a\r\n\0\xff\rb\nno newline"
    run = piped(mesh, data, "-i", "--shards", "5", "--", "sh", "-c", "printf '<'; cat")
    assert (run.returncode, run.stdout) == (0, b"<a\r\n<\0\xff\rb\n<no newline")
    assert b"3 shards instead of 5" in run.stderr


def test_unread_standard_input_is_mentioned(mesh: Homes) -> None:
    run = piped(mesh, b"1\n2\n", "--", "wc", "-l")
    assert (run.stdout.strip(), run.stderr.count(b"--stdin")) == (b"0", 1)


def test_an_option_of_the_program_is_not_taken_for_stdin(mesh: Homes) -> None:
    run = meshd("job", "run", "grep", "-i", "word", home=mesh["bob"])
    assert run.code == 2 and "meshd job run -- grep" in run.err


def test_a_failed_sweep_prints_its_good_points_and_can_be_retried(mesh: Homes) -> None:
    folder = mesh.shared()
    script = (
        f"cd {folder}; echo {{shard}} >> runs; echo point {{shard}}; "
        "[ {shard} != 0 -o -e fixed ] || { printf 'Trace\\n  back\\n' >&2; exit 1; }"
    )
    options = ("--home", str(mesh["bob"]), "--id", "sweep", "--keep-going", "--retries", "0")
    run = meshd("job", "run", *options, "--shards", "3", "--", "sh", "-c", script)
    assert (run.code, run.out) == (6, "point 1\npoint 2\n")
    assert "after 1 attempt, the command ended with exit code 1; its output is above" in run.err
    assert run.err.count("Trace") == 1 and "Trace\n  back\n" in run.err and "--partial" in run.err
    (folder / "fixed").touch()
    assert meshd("job", "retry", "swee", home=mesh["bob"]).code == 0
    assert meshd("job", "result", "swee", home=mesh["bob"]).out == "point 0\npoint 1\npoint 2\n"
    assert (folder / "runs").read_text().split()[-1:] == ["0"]
    jobs = meshd("job", "ls", "--json", home=mesh["bob"]).json
    assert [(job["status"], job["attempt"]) for job in jobs if "sweep" in job["job"]] == [
        ("completed", 2)
    ]
    assert "[not-retryable]" in meshd("job", "retry", "sweep", home=mesh["bob"]).err


@pytest.mark.linux("file names that are not UTF-8")
def test_a_whole_folder_arrives_and_each_shard_names_its_input(mesh: Homes, tmp_path: Path) -> None:
    (tmp_path / "lib" / "empty").mkdir(parents=True)
    for name in (*map(str, range(200)), "a\\b", os.fsdecode(b"caf\xe9")):
        (tmp_path / "lib" / name).touch()
    (tmp_path / "lib" / "count").write_text("#!/bin/sh\nfind lib files/lib -mindepth 1 | wc -l\n")
    client = Mesh(mesh["bob"])
    job = Job(command=("lib/count",), files=(Path("lib"),), inputs=(Path("lib/7"),))
    assert client.run(job, id="folder", folder=tmp_path) == [b"408\n"]
    assert "lib/7" in meshd("job", "show", "folder", home=mesh["bob"]).out


@pytest.mark.parametrize("is_file", [True, False])
def test_streamed_output_that_is_not_the_result_is_replaced_or_fails(
    mesh: Homes, tmp_path: Path, is_file: bool
) -> None:
    seen = mesh.shared() / "seen"
    script = f"echo draft; until [ -e {seen} ]; do sleep 0.05; done; echo final > out/result"
    command = [*MESHD, "job", "run", "--home", str(mesh["bob"]), "--", "sh", "-c", script]
    path = tmp_path / "output"
    with (
        path.open("wb") as file,
        subprocess.Popen(command, stdout=file if is_file else subprocess.PIPE) as run,
    ):
        try:
            if run.stdout is None:
                patience.until(path.read_bytes, patience.HUNG_S)
            else:
                assert run.stdout.readline() == b"draft\n"
        finally:
            seen.touch()
        code = run.wait(patience.HUNG_S)
    assert (code, path.read_bytes()) == ((0, b"final\n") if is_file else (1, b""))
