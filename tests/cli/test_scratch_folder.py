"""A command that a signal ends leaves no scratch folder behind."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from meshd.host.adapters.scratch_folder import scratch_folder

SERVE = """
import signal, sys
from unittest.mock import Mock
from meshd.cli import main, serve
from meshd.client import models

def package_model(model, scratch, *options):
    (scratch / "stage-0.data").write_text("weights")
    with models.scratch_folder():
        signal.raise_signal(number)

number = int(sys.argv[1])
signal.signal(number, signal.SIG_DFL)
serve.Client = Mock()
models.package_model = package_model
sys.argv[1:] = ["model", "serve", "model"]
main()
"""
"""A program that runs `meshd model serve`, and gets a signal while the stages are being built."""


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_serve_removes_its_stages_and_dies_of_the_signal(tmp_path: Path, number: int) -> None:
    command = [sys.executable, "-c", SERVE, str(int(number))]
    ended = subprocess.run(command, env=os.environ | {"TMPDIR": str(tmp_path)}, check=False)
    assert ended.returncode == -number
    assert not list(tmp_path.glob("meshd-*"))


def test_an_ignored_signal_stays_ignored_and_handlers_are_restored(tmp_path: Path) -> None:
    terminate = signal.getsignal(signal.SIGTERM)
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        with scratch_folder(str(tmp_path)) as folder:
            assert signal.getsignal(signal.SIGHUP) == signal.SIG_IGN
    finally:
        signal.signal(signal.SIGHUP, before)
    assert not folder.exists() and signal.getsignal(signal.SIGTERM) == terminate
