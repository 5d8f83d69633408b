"""The project's shell scripts pass ShellCheck."""

import shutil
import subprocess

import pytest
from source_files import ROOT


@pytest.mark.skipif(shutil.which("shellcheck") is None, reason="shellcheck is not installed")
@pytest.mark.parametrize("script", ["meshd/install.sh", ".ci/run"])
def test_shellcheck_finds_nothing(script: str) -> None:
    check = subprocess.run(["shellcheck", script], cwd=ROOT, capture_output=True, text=True)
    assert (check.returncode, check.stdout) == (0, "")
