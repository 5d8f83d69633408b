"""`meshsim run` skips the final garbage collection, unless a user's code may need it."""

import atexit
import gc
from pathlib import Path

import pytest
from click.testing import CliRunner

from sim.cli import app
from sim.scenario.files import to_toml
from tests.sim.modes.drawn_traffic import scenario_with
from tests.sim.script_files import PAIR, write_script


def is_skipped(path: Path, monkeypatch: pytest.MonkeyPatch) -> bool:
    """Run a scenario, and return whether the process would exit without a collection."""
    at_exit: list[object] = []
    monkeypatch.setattr(atexit, "register", lambda call, *_, **__: at_exit.append(call))
    result = CliRunner().invoke(app, ["run", str(path), "--no-out"])
    assert result.exit_code == 0, result.output
    return gc.freeze in at_exit


def test_a_plain_scenario_skips_the_collection(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "pair.toml"
    path.write_text(to_toml(scenario_with(PAIR)), encoding="utf-8")
    assert is_skipped(path, monkeypatch)


@pytest.mark.long
def test_a_script_keeps_the_collection_that_flushes_its_open_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert not is_skipped(write_script(tmp_path, "pass"), monkeypatch)
