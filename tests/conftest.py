"""What all tests may use: simulated time for trio; and no example of hypothesis races a clock."""

import gc
import os
import signal
import sys
from pathlib import Path

import pytest
from hypothesis import settings
from xdist.scheduler import LoadFileScheduling

import meshd.host.adapters.libp2p  # noqa: F401 (on Python 3.14, libp2p needs its import hook)
from meshd.base.telemetry import disable_telemetry
from meshd.host.adapters.terminal import NO_PROGRESS_VARIABLE
from meshd.scheduler.placement import auction
from tests import outside_data
from tests.user_data import isolate_user_data

pytest_plugins = ["sim.pytest_plugin", "tests.cpu_times.plugin"]

# pytest explains a failed assertion in a shared helper only if the helper's package is registered.
pytest.register_assert_rewrite(
    *(f"tests.{folder.name}" for folder in Path(__file__).parent.iterdir() if folder.is_dir())
)

# Where changes are judged (CI), each is by the same examples; new ones are sought everywhere else.
settings.register_profile("meshd", deadline=None, derandomize="CI" in os.environ)
settings.load_profile("meshd")

# Some tests import onnxruntime themselves, to compare its results with those of the mesh.
disable_telemetry()

# The quickstart exports this variable, and no test may reach the daemon that it names.
os.environ.pop("MESHD_HOME", None)

isolate_user_data()

# What a command prints must not depend on the speed of the machine.
os.environ[NO_PROGRESS_VARIABLE] = "1"

# A shell lets what it starts in the background ignore Ctrl-C, and so would every program that a
# test starts and interrupts.
signal.signal(signal.SIGINT, signal.default_int_handler)

FIRST_FILES = ("tests/sim/test_campaign_findings.py", "tests/sim/test_regressions.py")
"""The files that compute for minutes without waiting.

One worker starts with them, and uses the core that the others leave idle as they wait for daemons.
"""


def pytest_configure() -> None:
    try:
        outside_data.folder()
    except NotADirectoryError as error:
        raise pytest.UsageError(str(error)) from None


def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.get_closest_marker("extended") and not item.get_closest_marker("long"):
        pytest.fail("mark this `extended` test `long` too, or `make test` runs it", pytrace=False)
    needs = item.get_closest_marker("linux")
    if needs and (sys.platform != "linux" or "MACOS_PLAYED" in os.environ):
        pytest.skip(f"needs Linux: {needs.args[0]}")


class FileScheduling(LoadFileScheduling):
    """Gives each file to one worker, and all of `tests/cli` to the same one.

    The tests of commands then share one set of daemons, instead of starting a set in each worker.
    The `FIRST_FILES` also stay together.
    """

    def _split_scope(self, nodeid: str) -> str:
        if nodeid.startswith(FIRST_FILES):
            return "first"
        return "tests/cli" if nodeid.startswith("tests/cli/") else super()._split_scope(nodeid)


def pytest_xdist_make_scheduler(config: pytest.Config, log) -> FileScheduling | None:
    return FileScheduling(config, log) if config.getvalue("dist") == "loadfile" else None


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Spare `make test` the imports of files in which every test is long."""
    if config.getvalue("markexpr") == "not long" and collection_path.match("test_*.py"):
        return "\npytestmark = pytest.mark.long\n" in collection_path.read_text("utf-8") or None
    return None


def pytest_collection() -> None:
    gc.disable()


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    items.sort(key=lambda item: not item.nodeid.startswith(FIRST_FILES))


def pytest_collection_finish() -> None:
    """All modules and tests stay to the end: the collector need not look through them each time."""
    gc.freeze()
    gc.set_threshold(20_000)
    gc.enable()


@pytest.fixture(scope="module", autouse=True)
def frozen_heap() -> None:
    """Hide from the garbage collector what earlier files of tests have imported and cached.

    Otherwise each full collection, and each search for a script's missing awaits, scans it all.
    """
    gc.collect()
    gc.freeze()


@pytest.fixture
def no_probes(monkeypatch: pytest.MonkeyPatch) -> None:
    """No node is probed for its start time: shards go where beacons say."""
    monkeypatch.setattr(auction, "RISK", 0.0)
