"""Tests of Dask's shuffles on real workers, which cannot reach the caller's temporary folder."""

import enum
import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import dask
import dask.bag
import pytest

from meshd.client import Mesh
from meshd.client.executor import MeshExecutor
from tests.cli.conftest import meshd, up
from tests.patience import HUNG_S

pytestmark = pytest.mark.long

NUMBERS = range(60)
"""The items that the bags group."""

BY_REMAINDER = [list(range(first, 60, 5)) for first in range(5)]
"""The groups of `NUMBERS` with the same remainder after division by 5."""


@pytest.fixture(scope="module")
def pool(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MeshExecutor]:
    home = tmp_path_factory.mktemp("dask") / "ann"
    try:
        up(home, "--allow-command", "--slots", "2")
        with Mesh(home).executor(2) as pool:
            pool.wait_for_workers(2, HUNG_S)
            yield pool
    finally:
        meshd("down", home=home)


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Give Dask a folder that the caller alone has, even if workers run without a sandbox."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "spill").mkdir()
    with dask.config.set(temporary_directory="spill"):
        yield


def numbers(partitions: int = 4) -> Any:
    return dask.bag.from_sequence(NUMBERS, npartitions=partitions)


def members(groups: list[tuple[Any, list[int]]]) -> list[list[int]]:
    return sorted(sorted(group) for _, group in groups)


@pytest.mark.extended
@pytest.mark.parametrize("shuffle", [None, "disk", "tasks"])
def test_bag_keeps_every_item_in_its_group(pool: MeshExecutor, shuffle: str | None) -> None:
    groups = numbers().groupby(lambda n: str(n % 5), shuffle=shuffle)
    assert members(groups.compute(scheduler=pool)) == BY_REMAINDER


@pytest.mark.parametrize(("inputs", "outputs"), [(1, 1), (1, 3), (3, 1)])
def test_tasks_that_dask_has_fused_append_once(
    pool: MeshExecutor, inputs: int, outputs: int
) -> None:
    groups = numbers(inputs).groupby(lambda n: n % 5, npartitions=outputs)
    assert members(groups.compute(scheduler=pool)) == BY_REMAINDER


@pytest.mark.parametrize("scheduler", ["threads", "processes"])
def test_pool_of_another_scheduler_shuffles_in_batches(pool: MeshExecutor, scheduler: str) -> None:
    groups = numbers().groupby(lambda n: n % 5)
    assert members(groups.compute(scheduler=scheduler, pool=pool, chunksize=3)) == BY_REMAINDER


@pytest.mark.parametrize("shuffle", ["disk", "tasks"])
def test_keys_of_a_class_that_travels_meet_in_one_group(pool: MeshExecutor, shuffle: str) -> None:
    colour: Any = enum.Enum("colour", "RED GREEN BLUE CYAN PINK", module="__main__")

    @dataclass(frozen=True)
    class Key:
        colour: object

    groups = numbers().groupby(lambda n: Key(colour(n % 5 + 1)), shuffle=shuffle)
    assert members(groups.compute(scheduler=pool)) == BY_REMAINDER


def test_functions_around_a_shuffle_run_on_workers(pool: MeshExecutor) -> None:
    def is_worker(_: object) -> bool:
        return "MESHD_WORKER_INDEX" in os.environ

    groups = numbers().groupby(is_worker).map(lambda group: (group[0], is_worker(group)))
    assert groups.compute(scheduler=pool) == [(True, True)]


def test_exception_of_a_key_function_reaches_the_caller(pool: MeshExecutor) -> None:
    with pytest.raises(ZeroDivisionError):
        numbers().groupby(lambda n: 1 // n).compute(scheduler=pool)


def test_task_that_loses_its_worker_after_appending_appends_once(pool: MeshExecutor) -> None:
    doomed = pool.wait_for_workers(2, HUNG_S)
    for worker in doomed:
        worker.submit(lambda: os.environ.update(DOOMED="1")).result()

    def remainder(n: int) -> int:
        if n % 15 == 14 and "DOOMED" in os.environ:  # This is the last item of a partition.
            os._exit(1)
        return n % 5

    groups = numbers().groupby(remainder, blocksize=2)
    assert members(groups.compute(scheduler=pool)) == BY_REMAINDER
    assert {worker.job for worker in pool.workers} != {worker.job for worker in doomed}


@pytest.mark.parametrize(
    "query",
    [
        lambda rows: rows.merge(rows, on="key"),
        lambda rows: rows.groupby("kind").key.median().reset_index(),
        lambda rows: rows.sort_values("key"),
        lambda rows: rows.set_index("key").map_partitions(lambda part: part).reset_index(),
        lambda rows: rows[["kind"]].drop_duplicates(),
    ],
    ids=["merge", "median", "sort", "set_index", "drop_duplicates"],
)
def test_dataframe_has_the_rows_of_the_synchronous_scheduler(
    pool: MeshExecutor, query: Callable[[Any], Any]
) -> None:
    pytest.importorskip("pyarrow")
    rows = {"key": [n * 37 % 60 for n in NUMBERS], "kind": [n % 5 for n in NUMBERS]}
    frame = query(pytest.importorskip("dask.dataframe").from_dict(rows, npartitions=3))
    expected = frame.compute(scheduler="synchronous").to_numpy().tolist()
    assert sorted(frame.compute(scheduler=pool).to_numpy().tolist()) == sorted(expected)
