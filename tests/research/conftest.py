"""Small skies for studies, and meshsim called within this process."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from meshd.offline import OfflineSource
from sim.cli import app
from sim.report.paper_figures import PaperFigure
from sim.research.study import Study, open_study

IRIDIUM = ("--constellation", "iridium", "--link", "min_elevation_deg=8.2")
CITIES = ("London", "Sydney", "Tokyo", "New York", "Lagos", "Lima")


@pytest.fixture(scope="session")
def iridium() -> Study:
    return open_study(OfflineSource("iridium", link=["min_elevation_deg=8.2"]), CITIES, None, "10m")


@pytest.fixture(scope="session")
def kuiper() -> Study:
    return open_study(OfflineSource("kuiper-1"), CITIES, None, "2m")


@pytest.fixture
def meshsim(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[..., Any]:
    """Runs a command with --json in an empty folder: its answer, or its line of error.

    Figures take most of a command's time, and have tests of their own: none is saved.
    """
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(PaperFigure, "save", lambda *arguments: None)

    def run(*words: str, code: int = 0) -> Any:
        result = CliRunner().invoke(app, [*words, "--json"], catch_exceptions=False)
        assert result.exit_code == code, result.output
        return result.stderr.splitlines()[-1] if code else json.loads(result.stdout)

    return run
