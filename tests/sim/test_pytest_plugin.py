"""Follows the instructions of the pytest plugin in an empty project."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path
from textwrap import dedent

import pytest

import sim.pytest_plugin

pytestmark = pytest.mark.long

MANUAL = Path(__file__).parents[2] / "docs" / "design" / "determinism.md"


def test_the_example_passes_in_an_empty_project(tmp_path: Path):
    blocks = re.findall(r"(?:^ {4}.*\n\n?)+", sim.pytest_plugin.__doc__ or "", re.MULTILINE)
    conftest, example = map(dedent, blocks)
    manual = MANUAL.read_text(encoding="utf-8")
    assert conftest.strip() in manual
    (in_manual,) = re.findall(r"`test_clock.py`:\n\n```python\n(.*?)```", manual, re.DOTALL)
    files = {"conftest.py": conftest, "test_clock.py": example, "test_manual.py": in_manual}
    for name, text in files.items():
        (tmp_path / name).write_text(text, encoding="utf-8")
    environment = {key: value for key, value in os.environ.items() if "PYTEST" not in key}
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-W", "error::pytest.PytestWarning"],
        cwd=tmp_path,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )
    assert "2 passed" in done.stdout, done.stdout + done.stderr
