"""Follows the instructions of the pytest plugin in an empty project."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path
from textwrap import dedent

import psutil
import pytest

import sim.pytest_plugin

pytestmark = pytest.mark.long

MANUAL = Path(__file__).parents[2] / "docs" / "design" / "determinism.md"


SUITE = """
import os, signal
from pathlib import Path
import psutil, pytest, trio

@pytest.fixture
def mesh(make_mesh):
    cables = [{"between": ["a", "b"]}]
    scenario = {"members": ["a", "b"], "cables": cables, "duration": "5m"}
    mesh = make_mesh(scenario, processes=1)
    with open("pids", "a") as pids, open("homes", "a") as homes:
        print(*(each.pid for each in psutil.Process().children(recursive=True)), file=pids)
        print(mesh.homes, file=homes)
    return mesh

def arrives(mesh):
    sent = mesh.send("a", "b")
    mesh.run_for(1)
    return mesh.packet(sent).arrived_at is not None

def test_plain(mesh):
    mesh.claim(any(arrives(mesh) for _ in range(60)), "a packet arrives")
    mesh.cut("a", "b")
    mesh.claim(not arrives(mesh), "none crosses a cut")

async def test_trio(mesh):
    await trio.sleep(0)
    assert any(arrives(mesh) for _ in range(60))

async def test_one_driver_only(mesh):
    async with trio.open_nursery():
        mesh.client("a") if mesh.driver == "heap" else mesh.state("a")

def test_false_claim(mesh):
    assert any(arrives(mesh) for _ in range(60))
    mesh.claim(False, "pigs fly")
    pytest.skip("a skip hides no false claim")

def test_interrupted(mesh):
    os.kill(os.getpid(), signal.SIGINT)
    mesh.run_for(60)
"""
"""A user's tests, of which two pass, one is skipped, one fails and the last gets Ctrl-C."""


def run_pytest(folder: Path, files: dict[str, str], *arguments: str) -> str:
    for name, text in files.items():
        (folder / name).write_text(text, encoding="utf-8")
    environment = {key: value for key, value in os.environ.items() if "PYTEST" not in key}
    options = ["-W", "error::pytest.PytestWarning", "-rs", f"--basetemp={folder / 'kept'}"]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *options, *arguments],
        cwd=folder,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )
    return done.stdout + done.stderr


def test_the_example_passes_in_an_empty_project(tmp_path: Path):
    blocks = re.findall(r"(?:^ {4}.*\n\n?)+", sim.pytest_plugin.__doc__ or "", re.MULTILINE)
    conftest, example = map(dedent, blocks)
    manual = MANUAL.read_text(encoding="utf-8")
    assert conftest.strip() in manual
    (in_manual,) = re.findall(r"`test_clock.py`:\n\n```python\n(.*?)```", manual, re.DOTALL)
    files = {"conftest.py": conftest, "test_clock.py": example, "test_manual.py": in_manual}
    said = run_pytest(tmp_path, files)
    assert "3 passed" in said, said


@pytest.mark.parametrize("driver", ["heap", pytest.param("real", marks=pytest.mark.extended)])
def test_one_file_has_the_same_verdicts_under_both_drivers(tmp_path: Path, driver: str):
    files = {"conftest.py": 'pytest_plugins = ["sim.pytest_plugin"]', "test_mine.py": SUITE}
    said = run_pytest(tmp_path, files, "--mesh-driver", driver, "--mesh-seed", "7")
    assert "1 failed, 2 passed, 1 skipped in" in said, said
    assert "KeyboardInterrupt" in said
    assert "false claim: pigs fly" in said
    assert re.search(r"SKIPPED .*test_mine.py.*driver", said), said
    (kept,) = (tmp_path / "kept").glob("mesh[0-9]*")
    assert re.search(f"--mesh-driver {driver} --mesh-seed 7; .* {re.escape(str(kept))}", said)
    assert (kept / "1" / ("a.log" if driver == "real" else "result.json")).read_text()
    homes = (tmp_path / "homes").read_text().splitlines()
    assert not any(Path(each).exists() for each in homes)
    pids = set(map(int, (tmp_path / "pids").read_text().split()))
    left = [each for each in psutil.process_iter(["status"]) if each.pid in pids]
    assert all(each.info["status"] == psutil.STATUS_ZOMBIE for each in left)


def test_the_options_of_real_daemons_do_not_skip_a_simulated_test(tmp_path: Path):
    make_mesh = sim.pytest_plugin.MeshFactory("heap", 1, tmp_path)
    options = {"allow_commands": True, "logs": tmp_path, "processes": 1, "speed": 5}
    with make_mesh({"members": ["a", "b"]}, **options) as mesh:
        assert mesh.driver == "heap"
