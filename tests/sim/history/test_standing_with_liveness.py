"""Tests a standing job in a scenario that also has a recovery check and a history."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from sim.cli import app
from sim.experiment import open_scenario, run_experiment
from sim.outcomes.result import result_rows, summarize_run

pytestmark = pytest.mark.long

SCENARIO = """
name = "standing"
question = "Does a standing job outlive the disk of its member?"
method = "One file is published before the disk is wiped, and one after."
expectation = "Both results are collected."
duration = "90s"
members = ["a", "b"]
cables = [{ between = ["a", "b"] }]
liveness = { at = "40s", within = "50s" }
timeline = [
  { at = "2s", do = "standing", from = "a", on = ["b"], name = "f", pattern = "*" },
  { at = "5s", do = "publish", from = "b", name = "one", size_bytes = 100 },
  { at = "15s", do = "wipe", nodes = "b" },
  { at = "30s", do = "publish", from = "b", name = "two", size_bytes = 100 },
]
"""
"""A scenario whose only work is a standing job, which still pins its blobs at the end."""


@pytest.fixture
def path(tmp_path: Path) -> Path:
    (tmp_path / "standing.toml").write_text(SCENARIO, encoding="utf-8")
    return tmp_path / "standing.toml"


def test_the_mesh_counts_as_recovered_and_the_summary_has_the_results(path: Path) -> None:
    document = open_scenario(str(path))
    outcome = run_experiment(document, "heap", 1)
    rows = dict(result_rows(summarize_run(document.scenario, outcome, 1.0), outcome))
    assert rows["standing results"] == "2 collected, of which 0 urgent and 0 failed"


def test_a_history_without_requests_says_that_nothing_was_checked(path: Path) -> None:
    result = CliRunner().invoke(app, ["history", str(path)])
    assert result.exit_code == 0, result.output
    assert "nothing was checked" in result.stderr
