"""Advice to install a package names an installer that the environment has."""

from __future__ import annotations

import pytest

from meshd.base import distribution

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
