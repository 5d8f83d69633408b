"""The copy of the sources that the tests install, and a function that runs their commands."""

import shutil
import subprocess
from pathlib import Path

import pytest

from meshd.orbits.kernels.cache import cache_folder
from tests import patience
from tests.docs.blocks import ROOT


@pytest.fixture
def sources(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    kernels = cache_folder()
    assert kernels is not None
    monkeypatch.setenv("NUMBA_CACHE_DIR", str(kernels.parent))  # saves a minute each
    for compiler in ("CC", "CXX", "RUSTC"):
        monkeypatch.setenv(compiler, "/bin/false")
    monkeypatch.setenv("UV_CACHE_DIR", str(tmp_path.parent / "uv"))  # no wheel built earlier
    monkeypatch.setenv("PIP_NO_CACHE_DIR", "1")
    for variable in ("MAKEFLAGS", "VENV"):
        monkeypatch.delenv(variable, raising=False)
    ignored = shutil.ignore_patterns(".*", "__pycache__", "tests", "build", "runs")
    sources = shutil.copytree(ROOT, tmp_path / "sources", ignore=ignored)
    shutil.copy(ROOT / ".python-version", sources)
    return sources


def run(*command: str | Path, cwd: Path) -> str:
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, timeout=patience.HUNG_S)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout
