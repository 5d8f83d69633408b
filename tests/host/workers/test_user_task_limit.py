"""Tests that a run does not count if its user was seen near RLIMIT_NPROC."""

import os
import threading
from contextlib import nullcontext

import psutil
import pytest

from meshd.core.shortage import Shortage, task_margin
from meshd.host.adapters import user_tasks
from meshd.host.adapters.user_tasks import UserTasks, tasks_of_user
from meshd.host.workers.child import kernel_watch
from meshd.host.workers.child.kernel_watch import KernelWatch

pytestmark = pytest.mark.linux("reads /proc")


def near_limit(monkeypatch, free):
    """Imitate a limit of 10 tasks, which is fewer than any machine has."""
    monkeypatch.setattr(kernel_watch, "user_task_limit", lambda: 10)
    monkeypatch.setattr(kernel_watch, "_USER_TASKS", UserTasks())
    monkeypatch.setattr(user_tasks, "tasks_of_user", lambda: 10 - free)


@pytest.mark.parametrize("check", [lambda watch: watch.sample([]), KernelWatch.finish])
def test_a_shard_near_the_limit_is_discarded_but_not_a_resident_program(monkeypatch, check):
    near_limit(monkeypatch, free=8)
    check(KernelWatch(is_resident=False))
    near_limit(monkeypatch, free=1)
    check(KernelWatch(is_resident=True))
    with pytest.raises(Shortage, match="no more processes"):
        check(KernelWatch(is_resident=False))


def test_the_margin_grows_with_the_run_up_to_a_tenth_of_the_limit():
    assert [task_margin(150, own) for own in (0, 9, 70)] == [4, 9, 15]


def test_proc_is_searched_only_when_enough_tasks_have_been_created(monkeypatch, tmp_path):
    load = tmp_path / "loadavg"
    searches = []
    monkeypatch.setattr(user_tasks, "tasks_of_user", lambda: searches.append(0) or 60)

    def searches_after(total, newest):
        load.write_text(f"0.1 0.1 0.1 2/{total} {newest}\n", "ascii")
        assert not tasks.exceeds(100)
        return len(searches)

    tasks = UserTasks()
    with load.open("wb+") as file:
        monkeypatch.setattr(UserTasks, "_load", file.fileno())
        steps = [(100, 1_000), (900, 1_000), (900, 1_040), (900, 1_041), (900, 300)]
        assert [searches_after(*step) for step in steps] == [0, 1, 1, 2, 3]


def test_threads_count_as_tasks(monkeypatch):
    stop = threading.Event()
    threading.Thread(target=stop.wait).start()
    try:
        with os.scandir("/proc") as entries:
            own = [entry for entry in entries if entry.name == str(os.getpid())]
        with monkeypatch.context() as patch:
            patch.setattr(os, "scandir", lambda _path: nullcontext(own))
            assert tasks_of_user() == psutil.Process().num_threads() > 1
    finally:
        stop.set()
