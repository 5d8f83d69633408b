"""Tests that a command loses no output by opening its stdout or stderr by name."""

import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
from worker_harness import WorkerHarness

from meshd.host.workers.child import capture
from tests.host.workers.wasm_programs import output_of

pytestmark = pytest.mark.linux("/dev/stdout opens the file again")

HIDDEN = "name=/dev/stdout; "
"""The start of a script whose redirections to stdout cannot be seen in its text."""


@pytest.mark.long
async def test_output_by_name_is_whole_or_fails_the_shard(harness: WorkerHarness) -> None:
    for script in (
        "echo a; echo b > /dev/stdout",
        "echo a >> /dev/stdout; echo b",
        "echo a >'/dev/fd/1'; echo b >/proc/self/fd/1",
        "echo a; tee /dev/stdout < /dev/null; echo b",
        "echo a; head -c 300000 /dev/zero >&2; echo b > /dev/stdout",
        HIDDEN + "printf 'a\\nb\\n' > $name",
        HIDDEN + "exec > $name; echo a; echo b",
    ):
        assert output_of(harness, await harness.command("sh", "-c", script)) == b"a\nb\n", script
    for script in (
        "echo a; echo b > $name",
        "echo a >> $name; echo b",
        "date >$name; id >$name",
        "exec > $name; echo a; echo b > $name",
    ):
        finished = await harness.command("sh", "-c", HIDDEN + script)
        assert finished.code == "command-failed" and "| cat" in finished.message, script
    seeking = "import os; os.write(1, b'?b'); os.lseek(1, 0, 0); os.write(1, b'a')"
    assert output_of(harness, await harness.command(sys.executable, "-c", seeking)) == b"ab"
    finished = await harness.command("sh", "-c", "echo a >&2; echo b > /dev/stderr; false")
    assert finished.message.endswith(": a\nb")


def test_a_redirection_is_found_in_the_script_that_a_command_runs(tmp_path: Path) -> None:
    (tmp_path / "run.sh").write_text("echo a\necho b > /dev/stdout\n")
    assert capture.names_stdout(["sh", "run.sh"], tmp_path)
    assert not capture.names_stdout(["ld", "x" * 5_000, "-o", "/dev/stdout"], tmp_path)


def test_stdout_is_a_pipe_if_it_cannot_be_watched(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    libc, _ = capture._inotify()
    monkeypatch.setattr(capture, "_inotify", lambda: (libc, -1))
    with ExitStack() as cleanup:
        streams = capture.OutputCapture(cleanup)
        streams.open(tmp_path / "stdout", tmp_path / "stderr", is_piped=False)
        assert len(streams.pipes) == 2
