"""Tests that `make long` resumes, and never takes a failed or interrupted step for a passed one."""

import os
import subprocess

import pytest

from tests.long.__main__ import fingerprint
from tests.long.runner import Runner, Step


def shell(name, script, folder, alone=False):
    return Step(name, ("sh", "-c", f"cd '{folder}' && {script}"), alone)


def test_a_second_run_repeats_only_the_steps_that_failed(tmp_path):
    flawed = shell("flawed", "echo flawed >> ran; test -e corrected", tmp_path)
    steps = [flawed, shell("sound", "echo sound >> ran", tmp_path, alone=True)]
    assert Runner(tmp_path, print).run(steps) == [flawed]
    (tmp_path / "corrected").touch()
    assert Runner(tmp_path, print).run(steps) == []
    assert (tmp_path / "ran").read_text().split() == ["flawed", "sound", "flawed"]


def test_ctrl_c_ends_the_running_steps_and_keeps_those_that_passed(tmp_path, monkeypatch):
    def interrupt(line):
        raise KeyboardInterrupt

    monkeypatch.setattr("tests.long.runner.CLEAN_UP_S", 1)  # SIGINT is ignored in a background job
    steps = [
        shell("endless", "echo $$ > pid; exec sleep 600", tmp_path),
        shell("quick", "until test -s pid; do sleep 0.01; done", tmp_path),
    ]
    runner = Runner(tmp_path, interrupt)
    with pytest.raises(KeyboardInterrupt):
        runner.run(steps)
    assert [runner.has_passed(step) for step in steps] == [False, True]
    with pytest.raises(ProcessLookupError):
        os.kill(int((tmp_path / "pid").read_text()), 0)


def test_only_a_change_to_the_product_starts_a_new_run(tmp_path):
    subprocess.run(["git", "init", "-q"], cwd=tmp_path, check=True)
    found = []
    for name, text in (("meshd/a.py", "1"), ("tests/a.py", "1"), ("meshd/a.py", "2")):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
        found.append(fingerprint(tmp_path))
    assert found[0] == found[1] != found[2]
