"""Fixtures for the research tests: small constellations, and an in-process meshsim runner."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from meshd.host.offline import OfflineSource
from sim.cli import app
from sim.report.paper_figures import PaperFigure
from sim.research.study import Study, open_study

IRIDIUM = ("--constellation", "iridium", "--link", "min_elevation_deg=8.2")
"""Command-line options that select Iridium, a constellation small enough for fast tests."""

CITIES = ("London", "Sydney", "Tokyo", "New York", "Lagos", "Lima")
"""Cities that have a ground station in the `iridium` and `kuiper` fixtures."""


@pytest.fixture(scope="session")
def iridium() -> Study:
    return open_study(OfflineSource("iridium", link=["min_elevation_deg=8.2"]), CITIES, None, "10m")


@pytest.fixture(scope="session")
def kuiper() -> Study:
    return open_study(OfflineSource("kuiper-1"), CITIES, None, "2m")


@pytest.fixture
def meshsim(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[..., Any]:
    """Provide a function that runs a meshsim command with --json in an empty folder.

    The function checks the exit code against `code`. It returns the decoded output on success, and
    the last line of stderr otherwise. Figures are not saved, because they take most of a command's
    time and have their own tests.
    """
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(PaperFigure, "save", lambda *arguments: None)

    def run(*words: str, code: int = 0) -> Any:
        result = CliRunner().invoke(app, [*words, "--json"], catch_exceptions=False)
        assert result.exit_code == code, result.output
        return result.stderr.splitlines()[-1] if code else json.loads(result.stdout)

    return run
