"""Tests the memory guard on real workers, with limits that are imitated."""

import signal
import subprocess
import sys
import threading
from contextlib import ExitStack

import pytest

from meshd.core import ShardFinished
from meshd.host.adapters.processes import expendable
from meshd.host.workers import memory_guard
from meshd.host.workers.memory_guard import MemoryGuard
from meshd.host.workers.shortages import ShortageJudge

pytestmark = [pytest.mark.long, pytest.mark.linux("ranks processes for the OOM killer")]

HOLD = "import sys; held = b'x' * (int(sys.argv[1]) << 20); print(flush=True); sys.stdin.read()"
"""A program that holds some megabytes until its input ends."""


def test_the_largest_of_the_most_expendable_trees_is_killed_before_it_can_answer(monkeypatch):
    def start(command):
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        return cleanup.enter_context(process)

    def holding(megabytes):
        return [sys.executable, "-S", "-c", HOLD, str(megabytes)]

    def spare_bytes(_limits):
        if judge.early_kills:
            stop.set()
        return judge.early_kills - 1

    judge = ShortageJudge()
    watched = judge.watch_program()
    stop = threading.Event()
    monkeypatch.setattr(memory_guard, "spare_memory_bytes", spare_bytes)
    with ExitStack() as cleanup:
        script = start(expendable(["sh", "-c", '"$@"; echo half', "sh", *holding(40)]))
        small = start(expendable(holding(1)))
        model = start(expendable(holding(80), 900))
        for process in (script, small, model):
            process.stdout.readline()
        # Workers that other tests have left to this process are no victims.
        started = {script.pid, small.pid, model.pid}
        rank = memory_guard._rank
        monkeypatch.setattr(memory_guard, "_rank", lambda p: rank(p) if p.pid in started else 0)
        MemoryGuard(judge, None, stop).run()
        assert (script.wait(), script.stdout.read()) == (-signal.SIGKILL, b"")
        assert (small.poll(), model.poll()) == (None, None)
    assert watched.explain(ShardFinished("a", "crashed")).code == "memory-shortage"
