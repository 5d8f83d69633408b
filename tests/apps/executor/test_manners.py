"""Tests of stopping, logging, futures as arguments and an executor's lifetime, on a real daemon."""

import logging
import operator
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, as_completed, wait
from concurrent.futures.process import BrokenProcessPool
from contextlib import contextmanager, redirect_stdout
from io import StringIO
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from meshd.client import CallStopped, Mesh, executor_monitor
from meshd.client.executor import MeshExecutor
from meshd.client.executor_futures import MeshFuture
from tests.cli.conftest import meshd, up
from tests.patience import HUNG_S, LOOK_S, until

pytestmark = pytest.mark.long

WITHIN_S = 60
"""Timeout, in idle seconds, for an expected state."""


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Mesh]:
    home = tmp_path_factory.mktemp("manners")
    try:
        up(home, "--name", "ann", "--allow-command", "--slots", "2")
        yield Mesh(home)
    finally:
        meshd("down", home=home)


@pytest.fixture(scope="class")
def pool(mesh: Mesh) -> Iterator[MeshExecutor]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(executor_monitor, "STOP_S", HUNG_S)  # A stall must not cost a worker.
        executor = mesh.executor(2)
        try:
            executor.wait_for_workers(2, HUNG_S)
            yield executor
        finally:
            executor.terminate()


def start(submit: Callable[..., MeshFuture[Any]], task: Callable[[], object]) -> MeshFuture[Any]:
    """Submit a task, and return its future once it is running on a worker."""
    with redirect_stdout(StringIO()) as printed:
        future = submit(lambda: sys.stdout.write("started\n") and task())
        until(printed.getvalue, WITHIN_S)
    return future


@contextmanager
def interrupted_while_waiting() -> Iterator[None]:
    """Interrupt the block, as Ctrl-C does, when it waits for a condition variable."""
    thread = threading.get_ident()

    def interrupt() -> None:
        until(lambda: sys._current_frames()[thread].f_code in waits, WITHIN_S)
        # A signal that comes just before the thread blocks in its lock does not wake it.
        while not handled:
            signal.pthread_kill(thread, signal.SIGINT)
            time.sleep(LOOK_S)

    def raise_once(number: int, frame: object) -> None:
        if not handled:
            handled.append(number)
            raise KeyboardInterrupt

    waits = []
    handled = []
    helper = threading.Thread(target=interrupt)
    previous = signal.signal(signal.SIGINT, raise_once)
    helper.start()  # This waits for a condition variable too.
    try:
        with pytest.raises(KeyboardInterrupt):
            waits.append(threading.Condition.wait.__code__)
            yield
    finally:
        helper.join()
        signal.signal(signal.SIGINT, previous)


class TestSharedExecutor:
    """Tests that share one executor with two workers."""

    @pytest.mark.extended
    def test_stopped_call_is_interrupted_and_its_worker_goes_on(self, pool: MeshExecutor) -> None:
        worker = pool.workers[0]
        running = start(worker.submit, lambda: time.sleep(HUNG_S))
        sent, unsent, last = (worker.submit(abs, -n) for n in range(3))
        assert sent.stop() and unsent.stop() and unsent.cancelled()
        assert isinstance(sent.exception(HUNG_S), CallStopped)
        assert not running.done() and not running.cancel() and running.stop()
        assert isinstance(running.exception(HUNG_S), CallStopped)
        assert last.result(HUNG_S) == 2 and not last.stop()

    def test_stopping_a_call_that_prints_leaves_the_pipe_whole(self, pool: MeshExecutor) -> None:
        def chatter() -> None:
            while True:
                sys.stdout.write("x" * 300_000)
                time.sleep(0.001)

        worker = pool.workers[0]
        with redirect_stdout(StringIO()) as printed:
            future = worker.submit(chatter)
            until(printed.tell, WITHIN_S)
            future.stop()
            assert isinstance(future.exception(HUNG_S), CallStopped)
        assert worker.submit(abs, -1).result(HUNG_S) == 1

    @pytest.mark.parametrize(
        "wait_for",
        [
            MeshFuture.result,
            MeshFuture.exception,
            lambda f: wait([f]),
            lambda f: [*as_completed([f])],
        ],
    )
    def test_interrupt_stops_only_the_awaited_call(
        self, pool: MeshExecutor, wait_for: Callable[[Future[Any]], object]
    ) -> None:
        awaited, other = (start(pool.submit, lambda: time.sleep(HUNG_S)) for _ in range(2))
        with interrupted_while_waiting():
            wait_for(awaited)
        assert isinstance(awaited.exception(HUNG_S), CallStopped)
        assert other.stop()
        wait([other], HUNG_S)

    def test_interrupt_stops_a_whole_map(self, pool: MeshExecutor) -> None:
        results = pool.map(time.sleep, [10 * HUNG_S] * 9)
        with interrupted_while_waiting():
            next(results)
        assert [worker.submit(abs, -1).result(HUNG_S) for worker in pool.workers] == [1, 1]

    def test_records_reach_the_handlers_of_the_caller_at_its_levels(
        self, pool: MeshExecutor, caplog: pytest.LogCaptureFixture
    ) -> None:
        def log() -> None:
            logging.getLogger("app.part").info("%d of %s", 1, [2], extra={"lock": threading.Lock()})
            try:
                int("x")
            except ValueError:
                logging.getLogger("app").exception("failed")

        worker = pool.workers[0]
        worker.submit(log).result()
        caplog.set_level(logging.INFO, "app")
        worker.submit(log).result()
        assert caplog.messages == ["failed", "1 of [2]", "failed"]
        assert {(each.node, each.funcName) for each in caplog.records} == {("ann", "log")}
        assert "ValueError: invalid literal" in caplog.text

    def test_call_receives_the_results_of_futures_and_keeps_its_order(
        self, pool: MeshExecutor
    ) -> None:
        first, second = pool.workers
        blocker = start(first.submit, lambda: time.sleep(HUNG_S))
        parts = [first.submit(list, range(n)) for n in (2, 3)]
        extra = [7]
        joined = second.submit(lambda parts, more: sum(parts, more), parts, more=extra)
        later = second.submit(abs, -1)
        extra.append(8)
        total = pool.submit(sum, joined)
        assert pool.submit(abs, -2).result(HUNG_S) == 2 and not later.done()
        blocker.stop()
        assert (joined.result(HUNG_S), total.result(HUNG_S)) == ([7, 0, 1, 0, 1, 2], 11)
        assert list(pool.map(operator.add, [total, later], [total, 1])) == [22, 2]
        assert "only among the arguments" in str(pool.submit(lambda: total).exception())

    def test_failure_and_cancellation_pass_down_a_long_chain(self, pool: MeshExecutor) -> None:
        root = start(pool.submit, lambda: time.sleep(HUNG_S))
        cancelled = pool.submit(abs, root)
        ends = [root, cancelled]
        for _ in range(sys.getrecursionlimit()):
            ends = [pool.submit(abs, end) for end in ends]
        assert cancelled.cancel()
        assert not wait(ends[1:], HUNG_S).not_done and ends[1].cancelled()
        failed = pool.submit(max, root, pool.submit(int, "x"))
        assert isinstance(failed.exception(HUNG_S), ValueError)
        root.stop()
        assert isinstance(ends[0].exception(HUNG_S), CallStopped)

    def test_executor_in_a_call_says_why_it_cannot_work(
        self, pool: MeshExecutor, tmp_path: Path
    ) -> None:
        assert "cannot be sent to a call" in str(pool.submit(id, pool).exception())
        error = pool.submit(lambda: Mesh(tmp_path).executor()).exception()
        assert "cannot be opened inside a call" in str(error)

    def test_call_that_holds_the_gil_is_stopped_with_its_worker(
        self, pool: MeshExecutor, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(executor_monitor, "STOP_S", 0.5)
        worker = pool.workers[0]
        worker.submit(lambda: bool(signal.signal(signal.SIGUSR2, signal.SIG_IGN))).result()
        stuck = start(worker.submit, lambda: sum(range(10**15)))
        behind = worker.submit(abs, 1)
        stuck.stop()
        assert isinstance(stuck.exception(HUNG_S), CallStopped)
        with pytest.raises(BrokenProcessPool, match="killed to stop another call"):
            behind.result(HUNG_S)
        assert worker not in pool.wait_for_workers(2, HUNG_S)


@pytest.mark.extended
def test_dropped_executor_finishes_its_calls_on_renewed_workers_and_shuts_down(mesh: Mesh) -> None:
    pool = mesh.executor(1, max_tasks_per_child=2)
    session = pool._session

    def process_token() -> bytes:
        """Identify the worker, whose successor may have the same folder and the same pid."""
        return vars(sys).setdefault("process_token", os.urandom(16))

    futures = [pool.submit(process_token) for _ in range(3)]
    del pool
    first, second, third = (future.result(HUNG_S) for future in futures)
    assert first == second != third
    until(lambda: session.is_closed, WITHIN_S)
    assert session.broken is None


@pytest.mark.extended
def test_idle_worker_gives_up_its_slot_unless_a_call_has_left_state(
    mesh: Mesh, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "__main__", ModuleType("__main__"))
    script = vars(sys.modules["__main__"])
    exec("N = 0\ndef count():\n    global N\n    N += 1\n    return N", script)
    with mesh.executor(1) as stateful, mesh.executor(1) as stateless:
        assert stateful.submit(script["count"]).result() == stateless.submit(abs, -1).result()
        with mesh.executor(1) as third:
            assert third.submit(abs, -3).result(HUNG_S) == 3
        (link,) = stateful._session.links.values()
        until(lambda: link.has_state, WITHIN_S)
        assert stateful.submit(script["count"]).result() == 2
        assert stateless.submit(abs, -2).result(HUNG_S) == 2


@pytest.mark.extended
def test_cell_that_runs_twice_replaces_an_executor_whose_workers_hold_state(mesh: Mesh) -> None:
    for _ in range(2):
        pool = mesh.executor(2)
        assert [w.submit(abs, -1).result() for w in pool.wait_for_workers(2, HUNG_S)] == [1, 1]
    pool.shutdown()
