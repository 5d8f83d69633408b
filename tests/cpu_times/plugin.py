"""A pytest plugin that records the CPU time of each test file, and prints where the time went.

`--cpu-times TIER` writes `build/cpu-times/TIER.json`, and compares it with the stored file of that
name in `tests/cpu_times`. Copy the former over the latter to renew it.

A file's CPU time includes that of its child processes. A daemon that has detached is no child any
more, and shows only in the wall time.
"""

import json
import os
import statistics
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

STORED = Path("tests/cpu_times")
MEASURED = Path("build/cpu-times")

FILES_SHOWN = 10

NOISE_S = 0.5
"""CPU time below which neither a file nor its growth says anything."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--cpu-times", metavar="TIER", help="record the CPU time of each test file")


def pytest_configure(config: pytest.Config) -> None:
    if tier := config.getoption("cpu_times"):
        config.pluginmanager.register(CpuTimes(config.rootpath, tier))


class CpuTimes:
    """Measures in the process that runs a file, and sums up in the one that gets the reports."""

    def __init__(self, root: Path, tier: str) -> None:
        stored = root / STORED / f"{tier}.json"
        self._stored = json.loads(stored.read_text()) if stored.exists() else {}
        self._output = root / MEASURED / stored.name
        self._cpu_s: Counter[str] = Counter()
        self._wall_s: Counter[str] = Counter()
        self._counted_s = 0.0
        self._ends_file = False

    def pytest_collection_finish(self) -> None:
        self._counted_s = _cpu_time_s()

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_teardown(self, item: pytest.Item, nextitem: pytest.Item | None) -> None:
        self._ends_file = nextitem is None or nextitem.path != item.path

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, call: pytest.CallInfo):
        report = yield
        if call.when == "teardown" and self._ends_file:
            total_s = _cpu_time_s()
            # The total falls when a child that was counted becomes an orphan.
            report.cpu_s = max(0.0, total_s - self._counted_s)
            self._counted_s = total_s
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._cpu_s[report.fspath] += getattr(report, "cpu_s", 0.0)
        self._wall_s[report.fspath] += report.duration

    def pytest_terminal_summary(self, terminalreporter, config: pytest.Config) -> None:
        if hasattr(config, "workerinput"):
            return
        rounded = {name: round(cpu_s, 1) for name, cpu_s in sorted(self._cpu_s.items())}
        self._output.parent.mkdir(parents=True, exist_ok=True)
        self._output.write_text(json.dumps(rounded, indent=0) + "\n")
        terminalreporter.section("where the time went")
        for line in self._summary():
            terminalreporter.line(line)

    def _summary(self) -> Iterator[str]:
        total = f"{len(self._cpu_s)} files took {self._cpu_s.total():.0f} s of CPU time"
        yield f"{total}. These took the most:"
        yield from (self._row(name) for name, _ in self._cpu_s.most_common(FILES_SHOWN))
        yield "These waited the longest, for daemons, timers or a free core:"
        waits = self._wall_s - self._cpu_s
        yield from (self._row(name) for name, _ in waits.most_common(FILES_SHOWN))
        slowdown, grown = growth(self._cpu_s, self._stored)
        verdict = "these have grown the most:" if grown else "none has grown."
        yield f"The median file took {slowdown:.2f} times its stored time. Beyond that, {verdict}"
        for name, growth_s in grown.most_common(FILES_SHOWN):
            yield f"{self._row(name)} (+{growth_s:.1f} s)"

    def _row(self, name: str) -> str:
        return f"{self._cpu_s[name]:7.1f} s CPU {self._wall_s[name]:7.1f} s wall  {name}"


def growth(cpu_s: Mapping[str, float], stored: Mapping[str, float]) -> tuple[float, Counter[str]]:
    """Return the median ratio to the stored times, and the seconds by which files exceed that.

    The median stands for the machine, so a slower one makes no file seem to have grown.
    """
    ratios = [cpu_s[name] / stored[name] for name in cpu_s if stored.get(name, 0) >= NOISE_S]
    slowdown = statistics.median(ratios or [1.0])
    excess = {name: cpu_s[name] - slowdown * stored.get(name, 0) for name in cpu_s}
    return slowdown, Counter({name: each for name, each in excess.items() if each >= NOISE_S})


def _cpu_time_s() -> float:
    """Return the CPU time of this process and of its descendants, running or ended."""
    ended = os.times()
    total_s = time.process_time() + ended.children_user + ended.children_system
    for child in psutil.Process().children(recursive=True):
        with suppress(psutil.Error):
            total_s += sum(child.cpu_times()[:4])
    return total_s
