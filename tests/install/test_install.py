"""Both installations of the manual, without a compiler, up to a finished job.

They ask the package index. The sources are a copy, which is gone before the commands run.
"""

from __future__ import annotations

import json
import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from meshd.base.distribution import installed_version
from meshd.examples import DIGITS
from meshd.orbits.kernels.cache import cache_folder
from tests import patience
from tests.docs.blocks import BLOCKS, ROOT


@pytest.fixture
def sources(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    kernels = cache_folder()
    assert kernels is not None
    monkeypatch.setenv("NUMBA_CACHE_DIR", str(kernels.parent))  # saves a minute each
    for compiler in ("CC", "CXX", "RUSTC"):
        monkeypatch.setenv(compiler, "/bin/false")
    monkeypatch.setenv("UV_CACHE_DIR", str(tmp_path.parent / "uv"))  # no wheel built earlier
    monkeypatch.setenv("PIP_NO_CACHE_DIR", "1")
    monkeypatch.delenv("MAKEFLAGS", raising=False)
    ignored = shutil.ignore_patterns(".*", "__pycache__", "tests", "build", "runs")
    return shutil.copytree(ROOT, tmp_path / "sources", ignore=ignored)


def run(*command: str | Path, cwd: Path) -> str:
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, timeout=patience.HUNG_S)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def check_commands(commands: Path, folder: Path) -> None:
    meshd, home = commands / "meshd", ("--home", folder / "home")
    assert run(commands / "meshsim", "--version", cwd=folder) == f"meshsim {installed_version()}\n"
    run(meshd, "up", "--detach", *home, cwd=folder)
    try:
        ended = run(meshd, "job", "submit", DIGITS / "digits.job.toml", "--json", *home, cwd=folder)
        assert json.loads(ended)["status"] == "completed"
    finally:
        run(meshd, "down", *home, cwd=folder)


@pytest.mark.long
def test_make_install_replaces_the_old_distribution_and_runs_a_job(
    sources: Path, tmp_path: Path
) -> None:
    prefix = tmp_path / "my prefix"
    run(sys.executable, "-m", "venv", prefix / "lib/meshd", cwd=tmp_path)
    (packages,) = prefix.glob("lib/meshd/lib/*/site-packages")
    old = packages / "meshd-0.1.0.dist-info"
    old.mkdir()
    (old / "METADATA").write_text("Metadata-Version: 2.1\nName: meshd\nVersion: 0.1.0\n")
    (old / "RECORD").write_text(f"meshd/start.py,,\n{old.name}/METADATA,,\n{old.name}/RECORD,,\n")

    assert "export PATH=" in run("make", "install", f"PREFIX={prefix}", cwd=sources)
    shutil.rmtree(sources)
    assert [path.name for path in (old, packages / "pytest") if path.exists()] == []
    assert run(prefix / "lib/meshd/bin/python", "-m", "uv", "--version", cwd=tmp_path)
    check_commands(prefix / "bin", tmp_path)
    run("make", "uninstall", f"PREFIX={prefix}", cwd=ROOT)
    assert list(prefix.glob("*/*")) == []


@pytest.mark.extended
@pytest.mark.long
def test_the_line_for_uv_runs_a_job(
    sources: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With the Python of the tests, so that uv need not fetch one."""
    typed = [
        step.typed for block in BLOCKS if block.page == "docs/install.md" for step in block.steps
    ]
    words = next(shlex.split(line) for line in typed if line.startswith("uv tool install"))
    words[words.index("--python") + 1] = sys.executable
    monkeypatch.setenv("UV_TOOL_DIR", str(tmp_path / "tools"))
    monkeypatch.setenv("UV_TOOL_BIN_DIR", str(tmp_path / "bin"))
    monkeypatch.setenv("UV_SYSTEM_CERTS", "1")
    run(sys.executable, "-m", *words, cwd=sources)
    shutil.rmtree(sources)
    check_commands(tmp_path / "bin", tmp_path)


@pytest.mark.extended
@pytest.mark.long
def test_client_installs_alone_as_the_manual_says(sources: Path, tmp_path: Path) -> None:
    blocks = [[step.typed for step in block.steps] for block in BLOCKS]
    (lines,) = [typed for typed in blocks if "pip install msgspec cloudpickle uv" in typed]
    python = tmp_path / "own/bin/python"
    run(sys.executable, "-m", "venv", tmp_path / "own", cwd=tmp_path)
    for line in lines:
        run(python, "-m", *shlex.split(line), cwd=sources)
    shutil.rmtree(sources)
    meshd = (sys.executable, "-m", "meshd.cli")
    program = (
        "from pathlib import Path; from meshd.client import Mesh\n"
        "with Mesh(Path('home')).executor(requirements=['numpy']) as pool:\n"
        "    print(pool.submit(lambda: int(__import__('numpy').arange(5).sum())).result())"
    )
    run(*meshd, "up", "--detach", "--allow-command", "--home", "home", cwd=tmp_path)
    try:
        assert run(python, "-c", program, cwd=tmp_path) == "10\n"
    finally:
        run(*meshd, "down", "--home", "home", cwd=tmp_path)


def test_without_a_suitable_python_uv_is_asked_for_one(tmp_path: Path) -> None:
    """Stand-ins: Pythons that fail the check of their version, and a uv without a network."""
    python = '[ "$1" = --version ] && echo Python 3.14.0'
    programs = {f"python3{minor}": python for minor in ("", ".11", ".12", ".13")}
    for name, script in (programs | {"uv": 'echo "uv $*"; exit 1'}).items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    command = ["make", "install", "PREFIX=~/there"]
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "HOME": str(tmp_path)}
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True)
    assert "Python 3.14.0: taking 3.13 through uv\nuv python install 3.13\n" in done.stdout
    assert "PYTHON=" in done.stderr and done.returncode
    assert (tmp_path / "there/bin").is_dir()


def test_users_get_the_versions_that_the_tests_run_with() -> None:
    users, developers = (
        {line.split()[0] for line in (ROOT / name).read_text().splitlines() if "==" in line}
        for name in ("install.lock", "requirements.lock")
    )
    assert "fastecdsa==4.0.0" in users and users < developers
