"""Tests that `meshsim run` and `meshsim sweep` print the warnings about keys without effect."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from sim.cli import app
from sim.cli.sweep import prepare_sweep

SCENARIO = """
name = "pair"
question = "Is a key without effect reported?"
method = "Two members, and slots for ground stations."
expectation = "A warning."
duration = "1s"
members = ["a", "b"]
node.ground_slots = 2
"""

WARNING = "meshsim: warning: node.ground_slots has no effect"


@pytest.fixture
def scenario(tmp_path: Path) -> str:
    (tmp_path / "pair.toml").write_text(SCENARIO, encoding="utf-8")
    return str(tmp_path / "pair.toml")


@pytest.mark.long
def test_a_run_warns(scenario: str) -> None:
    result = CliRunner().invoke(app, ["run", scenario, "--no-out"])
    assert (result.exit_code, result.stderr.count(WARNING)) == (0, 1)


def test_a_sweep_warns_once_for_all_its_settings(scenario: str, tmp_path: Path, capfd) -> None:
    prepare_sweep(scenario, "heap", "0..1", ["node.slots=1,2"], tmp_path / "out")
    assert capfd.readouterr().err.count(WARNING) == 1
