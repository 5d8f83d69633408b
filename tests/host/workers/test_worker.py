"""Tests a worker process without the pool: its imports, its messages and how it exits."""

import subprocess
import sys
from pathlib import Path

import pytest

from meshd.host.workers.sandbox.launcher import worker_command
from tests import patience

pytestmark = pytest.mark.long

WORKER = worker_command("meshd.host.workers.child.main", None)
"""The command line that starts a worker process."""


def test_a_worker_imports_no_network_no_keys_and_no_events_of_a_node() -> None:
    program = (
        "import sys; from meshd.host.workers.child.main import *; "
        "Worker(Path(), DaemonFiles()).load_runtimes(); print(*sys.modules)"
    )
    process = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    loaded = set(process.stdout.split())
    assert "onnxruntime" in loaded
    assert not loaded & {
        "trio",
        "libp2p",
        "cryptography",
        "asyncio",
        "sqlite3",
        "meshd.daemon.driver",
        "meshd.core.events",
        "meshd.core.vocabulary",
    }


def test_a_worker_ends_when_its_daemon_is_gone(tmp_path: Path) -> None:
    process = subprocess.run(
        WORKER, input=b"", capture_output=True, timeout=patience.HUNG_S, cwd=tmp_path
    )
    assert process.returncode == 0
    assert b"ready" in process.stdout


def test_malformed_data_on_its_pipe_ends_a_worker(tmp_path: Path) -> None:
    nonsense = b"\x00\x00\x00\x03abc"
    process = subprocess.run(
        WORKER, input=nonsense, capture_output=True, timeout=patience.HUNG_S, cwd=tmp_path
    )
    assert process.returncode != 0
    assert b"an assignment cannot be read" in process.stderr
