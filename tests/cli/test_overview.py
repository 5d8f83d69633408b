"""Tests of the list of commands that `meshd --help` prints without importing them."""

from __future__ import annotations

import subprocess
import sys

import pytest
from typer.testing import CliRunner

from meshd.cli import build_app, build_overview


def test_the_overview_is_the_help_of_the_whole_program():
    apps = (build_overview(), build_app())
    short, whole = (CliRunner().invoke(app, ["--help"], terminal_width=200).output for app in apps)
    assert "Run a demo" in whole
    assert short == whole


@pytest.mark.long
def test_the_help_imports_no_command():
    code = "import atexit, sys, meshd.cli; atexit.register(lambda: print(*sys.modules))"
    line = [sys.executable, "-c", f"{code}; meshd.cli.main()", "--help"]
    modules = subprocess.run(line, capture_output=True, text=True, check=True).stdout.split()
    assert "meshd.cli" in modules
    assert not {"meshd.cli.job", "meshd.cli.status", "numpy", "trio"} & set(modules)
