"""Tests that the advice which `meshsim` gives about a saved run does not lead to another error."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from protocols.errors import InputError
from sim import Simulation
from sim.cli import app
from sim.report.run_folder import read_run, topology_of
from tests.sim.report.plot_readings import HEAD

cli = CliRunner()


@pytest.mark.long
def test_trace_of_a_run_with_a_client_is_refused_at_once(tmp_path: Path) -> None:
    with Simulation({"members": ["a", "b"], "duration": "2s"}) as mesh:
        mesh.client("a")
        mesh.save(tmp_path, report=False)
    for options in ([], ["--run-code"]):
        message = cli.invoke(app, ["trace", str(tmp_path), *options]).stderr
        assert "no-trace" in message and "`client`" in message
        assert "--run-code" not in message


@pytest.mark.long
def test_rule_that_was_not_saved_is_not_offered_to_be_run(tmp_path: Path) -> None:
    scenario = {"members": ["a", "b"], "duration": "2s", "node": {"placement": lambda *_: None}}
    with Simulation(scenario) as mesh, pytest.warns(RuntimeWarning):
        mesh.save(tmp_path, report=False)
    with pytest.raises(InputError, match="was a Python object"):
        topology_of(read_run(tmp_path))


@pytest.mark.long
def test_failed_run_is_traced_up_to_its_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("sim.cli.trace.LONG_RUN_NS", 0)
    Path("t.toml").write_text(f'{HEAD}members = ["a", "b"]\nduration = "9s"\nscript = "s.py"')
    Path("s.py").write_text("async def experiment(mesh):\n    await mesh.run_for(2)\n    1 / 0\n")
    assert cli.invoke(app, ["run", "t.toml", "--out", "run"]).exit_code != 0
    original = cli.invoke(app, ["trace", "run"]).stdout
    Path("run/trace.gz").unlink()
    assert "--run-code" in cli.invoke(app, ["trace", "run"]).stderr
    repeated = cli.invoke(app, ["trace", "run", "--run-code"])
    assert repeated.exit_code == 0
    assert repeated.stdout == original != ""
    assert "ZeroDivisionError" in repeated.stderr
    assert "[liveness]" in cli.invoke(app, ["history", "t.toml"]).stderr
