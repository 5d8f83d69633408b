"""Tests of the plugin that records the CPU time of test files."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cpu_times.plugin import growth

BUSY_CHILD = """
import subprocess, sys
def test_it():
    subprocess.run([sys.executable, "-c", "import time\\nwhile time.process_time() < 0.6: pass"])
"""


def test_a_slower_machine_is_no_growth():
    stored = {"a": 1, "b": 50, "c": 4, "removed": 9}
    assert growth({"a": 2, "b": 100, "c": 11, "new": 5}, stored) == (2, {"new": 5, "c": 3})


@pytest.mark.long
def test_a_file_is_charged_for_its_child_processes(tmp_path):
    (tmp_path / "test_busy.py").write_text(BUSY_CHILD)
    (tmp_path / "test_idle.py").write_text("def test_it(): pass")
    options = ("-p", "xdist", "-n1", "-p", "tests.cpu_times.plugin", "--cpu-times=own")
    root = str(Path(__file__).parents[2])
    variables = os.environ | {"PYTHONPATH": root, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", *options]
    output = subprocess.check_output(command, cwd=tmp_path, env=variables, text=True)
    cpu_s = json.loads((tmp_path / "build/cpu-times/own.json").read_text())
    assert cpu_s["test_idle.py"] < 0.6 <= cpu_s["test_busy.py"]
    assert "test_busy.py (+" in output
