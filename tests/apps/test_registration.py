"""An application is one folder and one line: a daemon runs without any of them."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.long

PROGRAM = """
import sys
import trio
from pathlib import Path
from meshd.daemon.applications import loader

removed, path, home = sys.argv[1:]
loader.INSTALLED = tuple(name for name in loader.INSTALLED if not name.startswith(removed))
sys.modules[removed] = None  # Any import from its folder fails.

from meshd.daemon.daemon import Daemon, DaemonEnvironment
from meshd.host.adapters.clock import MissionClock
from meshd.host.config import Config
from meshd.host.workers.pool import WorkerPool

async def main():
    shared = DaemonEnvironment(MissionClock(), WorkerPool(1))
    daemon = Daemon(Path(home), Config(name="a", listen=("/ip4/127.0.0.1/tcp/0",)), shared)
    async with trio.open_nursery() as nursery:
        await nursery.start(daemon.run)
        assert daemon.api.services.all() == []
        assert "meshd_" in daemon.api.metrics.text()
        print(sum(each.startswith(path) for _, each in daemon.api.paths), len(daemon.api.paths))
        daemon.stop()

trio.run(main)
"""


@pytest.mark.extended
@pytest.mark.parametrize(
    ("package", "path"),
    [
        ("meshd.apps.serving", "/v1/served"),
        ("meshd.apps.files", "/v1/files"),
        ("meshd.apps.tunnels", "/v1/tunnels"),
        ("meshd.apps.executor", "/v1/executors"),
    ],
)
def test_a_daemon_runs_without_an_application(package: str, path: str, tmp_path):
    command = [sys.executable, "-P", "-c", PROGRAM, package, path, tmp_path]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    of_the_application, others = map(int, done.stdout.split())
    assert of_the_application == 0 and others > 50
