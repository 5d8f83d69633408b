"""Advice to install a package names an installer that the environment has."""

import sys

import pytest
from click.testing import CliRunner

import meshd.cli
import sim.cli
from meshd.base import distribution
from protocols.errors import InputError

PYTHON = "'/my env/python'"


@pytest.mark.parametrize(
    ("modules", "program", "command"),
    [
        ("pip uv", "/bin/uv", f"{PYTHON} -m pip install"),
        ("uv", None, f"{PYTHON} -m uv pip install --python {PYTHON}"),
        ("", "/bin/uv", f"uv pip install --python {PYTHON}"),
        ("", None, f"{PYTHON} -m ensurepip && {PYTHON} -m pip install"),
    ],
)
def test_the_command_uses_the_installer_that_exists(modules, program, command, monkeypatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(distribution, "find_spec", lambda name: name in modules.split())
        patch.setattr("shutil.which", lambda name: program)
        patch.setattr("sys.executable", "/my env/python")
        advice = distribution.install_command("magika", "joblib>=1.5")
    assert advice == f"{command} magika 'joblib>=1.5'"


def test_a_missing_part_is_explained_with_its_range_and_other_errors_pass() -> None:
    missing = ExceptionGroup("", [ModuleNotFoundError(name="time_machine")])
    advice = "needs time-machine, .* install 'time-machine~="
    with pytest.raises(InputError, match=advice), distribution.explaining_missing_parts():
        raise missing
    with pytest.raises(ModuleNotFoundError), distribution.explaining_missing_parts():
        raise ModuleNotFoundError(name="mine")


def test_meshsim_explains_a_missing_part(monkeypatch) -> None:
    app = sim.cli.app
    monkeypatch.setitem(sys.modules, "matplotlib", None)
    monkeypatch.setattr(meshd.cli.MeshCommand, "invoke", lambda *_: __import__("matplotlib"))
    result = CliRunner().invoke(app, ["ls"])
    assert result.exit_code == 2 and result.output.endswith("[missing-extra]\n")
