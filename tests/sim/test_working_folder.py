"""A user's files in the working folder are never taken for our modules or for Python's."""

import subprocess
import sys
from pathlib import Path

import pytest

SCENARIO = """
name = "cable"
question = "Does a packet cross a cable?"
method = "Two nodes and one packet."
expectation = "It arrives."
members = ["a", "b"]
cables = [{ between = ["a", "b"] }]
duration = "3s"
timeline = [{ do = "send", from = "a", to = "b", at = "2s" }]
"""


@pytest.mark.long
@pytest.mark.parametrize(
    "command",
    [
        "sweep cable.toml --seeds 0..1 --processes 2",
        pytest.param("run cable.toml --driver real --processes 1", marks=pytest.mark.extended),
        pytest.param("swarm --chains --seeds 1 --processes 2", marks=pytest.mark.extended),
    ],
)
def test_child_interpreters_do_not_execute_a_users_files(command, tmp_path):
    (tmp_path / "cable.toml").write_text(SCENARIO)
    for name in ("sim", "meshd", "protocols", "random", "signal"):
        (tmp_path / f"{name}.py").write_text('open("executed", "w").close()')
    meshsim = Path(sys.executable).with_name("meshsim")
    run = subprocess.run([meshsim, *command.split()], cwd=tmp_path, capture_output=True, text=True)
    assert not (tmp_path / "executed").exists()
    assert run.returncode == 0, run.stderr


@pytest.mark.parametrize("file", ["protocols.py", "protocols/__init__.py"])
def test_a_script_beside_its_own_protocols_gets_a_remedy(file, tmp_path):
    (tmp_path / file).parent.mkdir(exist_ok=True)
    (tmp_path / file).write_text("RATE = 19")
    script = tmp_path / "main.py"
    script.write_text("from meshd.client import MeshError")
    refused = subprocess.run([sys.executable, script], capture_output=True, text=True)
    assert f"ImportError: {tmp_path / 'protocols'}" in refused.stderr
    assert "Rename it" in refused.stderr
    (tmp_path / file).rename(tmp_path / "interfaces.py")
    subprocess.run([sys.executable, script], check=True)
