"""Tests of `Mesh.executor()` on three real daemons, each with one slot."""

import ctypes
import gc
import os
import signal
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Iterator
from concurrent.futures import BrokenExecutor, as_completed, wait
from contextlib import ExitStack, closing, redirect_stdout
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from meshd.apps.executor.routes import EXECUTORS_MAX
from meshd.client import Mesh, WorkerLost, executor_options
from meshd.client.connection import Client
from meshd.client.executor import MeshExecutor
from meshd.client.upload import upload
from protocols.errors import MeshError
from tests.cli.conftest import meshd, up
from tests.patience import HUNG_S, until

pytestmark = pytest.mark.long

NAMES = ("ann", "ben", "cat")
"""The daemons. Clients use the first, and the grid search kills the last."""

WITHIN_S = 60
"""Timeout, in idle seconds, for the mesh to reach an expected state."""


@pytest.fixture(scope="module")
def homes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    folder = tmp_path_factory.mktemp("pool")
    try:
        for name in NAMES:
            flags = ("--name", name, "--allow-command", "--slots", "1", "--label", name)
            address = up(folder / name, *flags)["addresses"][0]
            if name != "ann":
                assert meshd("connect", address, home=folder / "ann").code == 0
        nodes = Mesh(folder / "ann").nodes
        until(lambda: sum(row["reachable"] and row["slots"] == 1 for row in nodes()) == 3, WITHIN_S)
        yield folder
    finally:
        for name in NAMES:
            meshd("down", home=folder / name)


@pytest.fixture
def mesh(homes: Path) -> Mesh:
    return Mesh(homes / "ann")


def python(homes: Path, script: Path) -> subprocess.Popen[str]:
    """Start a script as a user would, with the first daemon as its own."""
    environment = os.environ | {"MESHD_HOME": str(homes / "ann")}
    command = [sys.executable, str(script)]
    return subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True)


def running_jobs(homes: Path) -> list[Any]:
    return [row for row in Client(homes / "ann").get("/v1/jobs") if row["status"] == "running"]


@pytest.fixture(scope="class")
def pool(homes: Path) -> Iterator[MeshExecutor]:
    with Mesh(homes / "ann").executor(10) as executor:
        executor.wait_for_workers(3, HUNG_S)
        yield executor


class TestOnePool:
    """Tests that share one executor with three workers."""

    @pytest.mark.extended
    def test_pool_grows_into_the_free_slots_and_no_further(
        self, pool: MeshExecutor, homes: Path
    ) -> None:
        assert sorted(worker.node for worker in pool.workers) == list(NAMES)
        assert len(running_jobs(homes)) == 3
        for worker in pool.workers:
            assert worker.submit(os.getenv, "MESHD_WORKER_NODE").result() == worker.node

    def test_futures_work_as_in_the_standard_library(self, pool: MeshExecutor) -> None:
        assert list(pool.map(lambda n: n * n, range(5_000))) == [n * n for n in range(5_000)]
        futures = [pool.submit(pow, n, exp=2) for n in range(20)]
        assert sorted(each.result() for each in as_completed(futures)) == [n**2 for n in range(20)]
        worker = pool.workers[0]
        slow = [worker.submit(time.sleep, 0.5), *(worker.submit(threading.Lock) for _ in range(3))]
        assert slow[-1].cancel() and not slow[0].cancel()
        with pytest.raises(TimeoutError):
            next(pool.map(time.sleep, [0.3], timeout=0))
        assert not wait(slow).not_done
        assert "cannot pickle" in str(slow[1].exception())
        assert "cannot pickle" in str(pool.submit(id, threading.Lock()).exception())

    def test_exception_belongs_to_its_call_and_names_the_node(self, pool: MeshExecutor) -> None:
        worker = pool.workers[1]
        futures = [worker.submit(lambda n: 1 // n, n) for n in (1, 0, 1)]
        assert [futures[0].result(), futures[2].result()] == [1, 1]
        error = futures[1].exception()
        assert isinstance(error, ZeroDivisionError)
        text = "".join(traceback.format_exception(error))
        assert f"on node {worker.node}" in text and "in <lambda>" in text

    def test_output_arrives_before_the_result(
        self, pool: MeshExecutor, capsys: pytest.CaptureFixture[str]
    ) -> None:
        pool.submit(print, "héllo", end="").result()
        pool.submit(os.system, "echo from a shell >&2").result()
        assert capsys.readouterr() == ("héllo", "from a shell\n")

    def test_stored_value_reaches_each_node_as_one_blob_and_is_released(
        self, pool: MeshExecutor, homes: Path
    ) -> None:
        array = np.arange(500_000)
        stored = pool.put(array)
        assert pool.put(array.copy()) is stored
        assert list(pool.map(lambda n, a=stored: int(a[n]), range(300))) == list(range(300))
        for worker in pool.workers:
            assert worker.submit(lambda d: int(d["a"][-1]), {"a": stored}).result() == 499_999
            assert stored.cid in [
                row["cid"] for row in Client(homes / worker.node).get("/v1/blobs")
            ]
        del stored
        gc.collect()

        def held() -> int:
            return len(sys.modules["meshd_worker.state"].VALUES._received)

        until(lambda: pool.workers[0].submit(held).result() == 0, WITHIN_S)

    def test_large_result_and_large_closure_arrive_whole(self, pool: MeshExecutor) -> None:
        array = np.random.default_rng(0).random((700, 500))
        assert np.array_equal(pool.submit(lambda: array.T * 2).result(), array.T * 2)

    def test_dask_computes_on_the_pool(self, pool: MeshExecutor) -> None:
        dask = pytest.importorskip("dask")
        total = dask.delayed(sum)([dask.delayed(abs)(-n) for n in range(9)])
        assert dask.compute(total, scheduler=pool) == (36,)

    def test_call_that_kills_three_workers_fails_alone(self, pool: MeshExecutor) -> None:
        before = pool.workers
        futures = [
            pool.submit(lambda n: ctypes.string_at(0) if n == 50 else n, n) for n in range(99)
        ]
        error = futures.pop(50).exception()
        assert isinstance(error, WorkerLost) and error.code == "worker-killed"
        assert [future.result() for future in futures] == [n for n in range(99) if n != 50]
        after = pool.wait_for_workers(3, HUNG_S)
        assert [worker.index for worker in after] == [0, 1, 2]
        lost = next(worker for worker in before if worker not in after)
        assert isinstance(lost.submit(abs, 1).exception(), WorkerLost)


def test_refusal_comes_at_once_and_says_why(mesh: Mesh, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(MeshError, match="not labelled gpu"):
        mesh.executor(labels=["gpu"])
    monkeypatch.setattr(executor_options, "python_version", lambda: "3.99")
    refusal = rf"no node offers Python 3.99; the nodes offer .*3\.{sys.version_info[1]}.*--python"
    with pytest.raises(MeshError, match=refusal):
        mesh.executor()


def test_daemon_refuses_more_executors_than_its_limit(homes: Path) -> None:
    client = Client(homes / "ben")
    job = executor_options.worker_job({"labels": ["missing"]})
    upload(client, job.blobs)
    with ExitStack() as requests, pytest.raises(MeshError, match=f"at most {EXECUTORS_MAX} open"):
        for _ in range(EXECUTORS_MAX + 1):
            rows = client.lines_of("/v1/executors", spec=job.spec, workers=1, wait_s=HUNG_S)
            next(requests.enter_context(closing(rows)))


def test_failed_initializer_breaks_the_pool(mesh: Mesh) -> None:
    with (
        pytest.raises(BrokenExecutor, match="ZeroDivisionError"),
        mesh.executor(1, initializer=lambda: 1 // 0) as pool,
    ):
        pool.submit(abs, 1).result()


@pytest.mark.extended
def test_initializer_that_outlasts_half_the_time_limit_breaks_the_executor(mesh: Mesh) -> None:
    with (
        pytest.raises(BrokenExecutor, match="not ready after half of its time limit"),
        mesh.executor(1, wall_s=4, initializer=time.sleep, initargs=[3]) as pool,
    ):
        pool.submit(abs, 1).result(WITHIN_S)


@pytest.mark.extended
def test_worker_is_renewed_before_its_time_limit_and_leaves_a_receipt(
    mesh: Mesh, homes: Path
) -> None:
    with mesh.executor(1, labels="ben", wall_s=10) as pool:
        (first,) = pool.workers
        until(lambda: pool.workers not in ([], [first]), WITHIN_S)
        assert pool.submit(os.getenv, "MESHD_WORKER_INDEX").result() == "0"
    assert mesh.wait(first.job)["status"] == "completed"
    assert "ben" in str(Client(homes / "ann").get(f"/v1/jobs/{first.job}/receipt"))


SCRIPT = """
import os, sys, time
sys.modules.update(dict.fromkeys(["trio", "numpy", "psutil", "starlette", "rich", "click"]))
from meshd.client import Mesh

MODEL = None
SEEN = {}
SCALE = 1

def load(name):
    global MODEL
    MODEL = name
    SEEN["index"] = os.environ["MESHD_WORKER_INDEX"]

def use():
    from mine.deep import value
    return MODEL, SEEN["index"], SCALE * value.V

pool = Mesh().executor(1, initializer=load, initargs=["m"])
print(pool.submit(use).result())
SCALE = 2
print(pool.submit(use).result(), flush=True)
child = os.fork()
if child == 0:
    time.sleep(600)
    os._exit(0)
pool.submit(lambda: print(child) or sum(range(10**15))).result()
"""
"""A script with a child that outlives it, and a last call that holds the GIL for ever."""


@pytest.mark.extended
def test_script_has_its_globals_and_modules_and_its_death_releases_the_workers(
    homes: Path, tmp_path: Path
) -> None:
    (tmp_path / "mine" / "deep").mkdir(parents=True)
    (tmp_path / "mine" / "__init__.py").write_bytes(b"# coding: latin-1\nBASE = len('caf\xe9')\n")
    (tmp_path / "mine" / "deep" / "value.py").write_text("from .. import BASE as V\n")
    (tmp_path / "script.py").write_text(SCRIPT)
    with python(homes, tmp_path / "script.py") as process:
        assert process.stdout is not None
        try:
            lines = [process.stdout.readline().strip() for _ in range(3)]
        finally:
            process.kill()
    assert lines[:2] == ["('m', '0', 4)", "('m', '0', 8)"]
    try:
        until(lambda: not running_jobs(homes), WITHIN_S)
    finally:
        os.kill(int(lines[2]), signal.SIGKILL)


@pytest.mark.extended
def test_grid_search_survives_a_killed_daemon_with_the_result_of_a_local_run(
    mesh: Mesh, homes: Path
) -> None:
    import joblib
    from sklearn.datasets import load_digits
    from sklearn.model_selection import GridSearchCV
    from sklearn.tree import DecisionTreeClassifier

    images, labels = load_digits(return_X_y=True)
    grid = {"max_depth": [3, 6, 9, 12], "min_samples_leaf": [1, 4]}
    local = GridSearchCV(DecisionTreeClassifier(random_state=0), grid, cv=3).fit(images, labels)
    victim = Mesh(homes / "cat").status()["pid"]

    def score(tree: Any, images: Any, labels: Any) -> float:
        if os.environ["MESHD_WORKER_NODE"] == "cat":
            os.write(1, b"kill me")
            time.sleep(HUNG_S)
        return float(tree.score(images, labels))

    class KillOnRequest:
        def write(self, text: str) -> None:
            os.kill(victim, signal.SIGKILL)

        def flush(self) -> None:
            pass

    with mesh.executor() as pool, joblib.parallel_config(backend="meshd"):
        doomed = next(w for w in pool.wait_for_workers(3, HUNG_S) if w.node == "cat")
        with redirect_stdout(KillOnRequest()):
            search = GridSearchCV(DecisionTreeClassifier(random_state=0), grid, cv=3, scoring=score)
            search.fit(images, labels)
        assert doomed not in pool.workers
    assert search.best_params_ == local.best_params_
    assert list(search.cv_results_["mean_test_score"]) == list(local.cv_results_["mean_test_score"])


@pytest.mark.extended
def test_worker_is_taken_away_when_its_satellite_leaves_the_region(tmp_path: Path) -> None:
    # This satellite is over London from 00:05:28 to 00:09:45, which takes 43 s at this speed.
    orbit = ("--constellation", "iridium", "--satellite", "iridium-4-2")
    up(tmp_path, "--allow-command", *orbit, "--epoch", "2026-01-01T00:05:30Z", "--speed", "6")
    try:
        with pytest.raises(MeshError, match="not over the region before"):
            Mesh(tmp_path).executor(region="Sydney")
        with Mesh(tmp_path).executor(1, region="London", retries=0) as pool:
            error = pool.submit(time.sleep, HUNG_S).exception()
        assert isinstance(error, WorkerLost) and "over the region" in error.message
    finally:
        meshd("down", home=tmp_path)
