"""Tests that a killed process's scratch folder is removed later, and that no other folder is."""

import os
import signal
import subprocess
import sys
from pathlib import Path

from meshd.host.workers.scratch import YOUNG_S, scratch_folder

HOLD = """
import sys
from pathlib import Path
from meshd.host.workers.scratch import scratch_folder
with scratch_folder("work", Path(sys.argv[1])) as folder:
    (folder / "left").touch()
    print(folder, flush=True)
    sys.stdin.read()
"""
"""A script that creates a scratch folder, prints its path and holds it until stdin closes."""


def age(folder: Path) -> None:
    past = folder.stat().st_mtime - 2 * YOUNG_S
    os.utime(folder, (past, past))


def test_a_folder_goes_with_its_process(tmp_path: Path) -> None:
    command = [sys.executable, "-c", HOLD, str(tmp_path)]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None
        left_behind = Path(process.stdout.readline().strip())
        other = tmp_path / "works-of-others"
        other.mkdir()
        for folder in (left_behind, other):
            age(folder)
        with scratch_folder("work", tmp_path) as current:
            assert {current, left_behind, other} == set(tmp_path.iterdir())
        process.send_signal(signal.SIGKILL)
    assert (left_behind / "left").exists()
    with scratch_folder("work", tmp_path) as current:
        assert {current, other} == set(tmp_path.iterdir())
    assert list(tmp_path.iterdir()) == [other]
