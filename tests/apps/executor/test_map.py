"""Tests that the spans and chunks of `map` give the built-in `map`'s results, on a real daemon."""

import os
import pickle
import sys
import time
from collections.abc import Iterator
from concurrent.futures import CancelledError
from fractions import Fraction
from itertools import count
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from meshd.apps.executor.errors import RemoteTraceback, WorkerLost
from meshd.apps.executor.worker.spans import NotSimple, SnapshotPickler, restored
from meshd.client import Mesh
from meshd.client.executor import MeshExecutor
from tests.cli.conftest import meshd, up
from tests.patience import HUNG_S, until

ITEMS = 20_000
"""Length of a map that has several spans, each of which is split."""


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Mesh]:
    home = tmp_path_factory.mktemp("map")
    try:
        up(home, "--name", "ann", "--allow-command", "--slots", "2")
        yield Mesh(home)
    finally:
        meshd("down", home=home)


@pytest.fixture(scope="class")
def pool(mesh: Mesh) -> Iterator[MeshExecutor]:
    executor = mesh.executor(2)
    try:
        executor.wait_for_workers(2, HUNG_S)
        yield executor
    finally:
        executor.terminate()


def read_until_error(results: Iterator[Any], kind: type[BaseException]) -> tuple[list[Any], Any]:
    read = []
    with pytest.raises(kind) as caught:
        while True:
            read.append(next(results))
    return read, caught.value


def test_snapshots_keep_types_and_refuse_what_needs_the_full_pickler() -> None:
    pickler = SnapshotPickler()
    simple = [1, "x" * 300, bytearray(b"a"), {"a": [1, (2, 3)]}, (np.float32(1), np.True_), {4}]
    for other in (np.arange(2), Fraction(1), [len], "x" * 5_000, list(range(70_000)), pickle):
        with pytest.raises(NotSimple):
            pickler.snapshot([1, other])
        assert repr(restored([pickler.snapshot(value) for value in simple])) == repr(simple)


@pytest.mark.long
class TestOnOnePool:
    def test_a_buffer_size_bounds_what_is_taken_from_an_endless_iterable(
        self, pool: MeshExecutor
    ) -> None:
        numbers = count()
        results = pool.map(abs, numbers, buffersize=3)
        assert [next(results) for _ in range(5)] == [0, 1, 2, 3, 4]
        assert next(numbers) == 5 + 3

    @pytest.mark.parametrize("chunksize", [1, 700])
    def test_mixed_items_and_results_keep_their_order(
        self, pool: MeshExecutor, chunksize: int
    ) -> None:
        def mixed(number: int) -> object:
            if number % 997 == 0:
                return Fraction(number, 3)
            return [number, str(number), (number, [0.5]), None, bytearray(b"a")][number % 5]

        def combine(item: object, number: int) -> object:
            return item if number % 2 else mixed(number // 2)

        items = list(map(mixed, range(ITEMS)))
        results = pool.map(combine, items, range(2 * ITEMS), chunksize=chunksize)
        assert repr(list(results)) == repr(list(map(combine, items, range(ITEMS))))

    @pytest.mark.parametrize("chunksize", [1, 700])
    def test_exception_follows_the_results_before_it(
        self, pool: MeshExecutor, chunksize: int
    ) -> None:
        results = pool.map(lambda n: 1 / (n - 12_345), range(ITEMS), chunksize=chunksize)
        read, error = read_until_error(results, ZeroDivisionError)
        assert read == [1 / (n - 12_345) for n in range(12_345)]
        assert isinstance(error.__cause__, RemoteTraceback) and error.__cause__.node == "ann"

    def test_each_call_has_its_own_arguments_and_result(self, pool: MeshExecutor) -> None:
        def reused() -> Iterator[list[int]]:
            buffer = [0]
            for buffer[0] in range(ITEMS):
                yield buffer

        shared = [0]

        def moved(buffer: list[int]) -> list[int]:
            shared[0] = buffer.pop()
            return shared

        assert list(pool.map(moved, reused())) == [[n] for n in range(ITEMS)]
        assert list(pool.map(list.pop, [[7]] * ITEMS)) == [7] * ITEMS

    def test_chunk_runs_on_one_worker(self, pool: MeshExecutor) -> None:
        pids = list(pool.map(lambda s: time.sleep(s) or os.getpid(), [0.1] * 6, chunksize=3))
        assert len(set(pids[:3])) == len(set(pids[3:])) == 1

    def test_slow_call_holds_up_neither_earlier_results_nor_later_calls(
        self, pool: MeshExecutor, capsys: pytest.CaptureFixture[str]
    ) -> None:
        def work(number: int, hung_s: float = HUNG_S) -> int:
            if number == 12_345:
                time.sleep(10 * hung_s)
            if number == 12_346:
                os.write(1, b"overtaken")
            return number

        results = pool.map(work, range(ITEMS), timeout=HUNG_S)
        assert [next(results) for _ in range(12_345)] == list(range(12_345))
        until(sys.stdout.getvalue, HUNG_S)  # `readouterr` could erase what arrives meanwhile.
        assert capsys.readouterr().out == "overtaken"
        with pytest.raises(KeyboardInterrupt):
            results.throw(KeyboardInterrupt)
        assert [worker.submit(abs, -1).result(HUNG_S) for worker in pool.workers] == [1, 1]

    def test_timeout_counts_from_the_call_of_map(self, pool: MeshExecutor, tmp_path: Path) -> None:
        def wait_for(path: str) -> None:
            while not Path(path).exists():
                time.sleep(0.01)

        gate = tmp_path / "gate"
        try:
            with pytest.raises(TimeoutError):
                list(pool.map(wait_for, ["/"] * 100 + [str(gate)], timeout=0.1))
        finally:
            gate.touch()

    def test_call_that_kills_workers_fails_in_its_own_place(self, pool: MeshExecutor) -> None:
        results = pool.map(lambda n: os._exit(3) if n == 1_234 else n, range(2_000))
        read, error = read_until_error(results, WorkerLost)
        assert (read, error.code) == (list(range(1_234)), "worker-killed")


@pytest.mark.long
@pytest.mark.extended
def test_shutdown_finishes_a_map_unless_it_cancels_the_unsent_calls(mesh: Mesh) -> None:
    with mesh.executor(1) as pool:
        results = pool.map(abs, range(ITEMS))
    assert list(results) == list(range(ITEMS))
    with mesh.executor(1) as pool:
        results = pool.map(time.sleep, [0.05] * ITEMS)
        next(results)
        pool.shutdown(cancel_futures=True)
    assert len(read_until_error(results, CancelledError)[0]) < ITEMS // 100
