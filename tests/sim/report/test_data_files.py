"""A sweep notices the files that the subprocesses of a run read."""

import subprocess
from pathlib import Path

import pytest

from sim.sweep.data_files import DataFiles, have_changed


@pytest.mark.parametrize(
    "command",
    [
        ["cat", "data/my rows"],
        ["dd", "if=data/rows"],
        ["sh", "-c", "cat <'data/my rows' | wc"],
        ["sh", "-c", "cat data/*"],
        ["grep", "-r", "1", "data"],
        ["sh", "count.sh"],
    ],
    ids=" ".join,
)
def test_a_file_that_a_command_names_is_an_input(command, tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("data").mkdir()
    Path("data/my rows").write_text("1")
    Path("data/rows").symlink_to("my rows")
    Path("count.sh").write_text('wc "data/my rows"')
    files = DataFiles(tmp_path, tmp_path, tmp_path)
    with files.recording([]):
        subprocess.run(command, capture_output=True, check=True)
    digests = files.digests()
    Path("notes.txt").write_text("No command names this.")
    assert not have_changed(digests, tmp_path)
    Path("data/my rows").write_text("12")
    assert have_changed(digests, tmp_path)
