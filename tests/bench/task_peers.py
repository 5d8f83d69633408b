"""Measures Python calls in meshd's executor, Dask, Ray or `ProcessPoolExecutor`.

Usage: `python task_peers.py meshd|dask|ray|processes WORKERS`. meshd uses the daemon in
`MESHD_HOME`. The script prints one JSON object, and imports only the system that it measures.
"""

import json
import os
import statistics
import sys
import time
from array import array
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from functools import partial
from itertools import chain
from typing import Any

AT_ONCE = 10_000
"""Number of tiny calls that are submitted together."""

BATCHES = (100, 1_000, 5_000)
"""Numbers of calls in a batch that is made by hand. The largest gives each worker one batch."""

IN_TURN = 200
"""Number of tiny calls that are submitted one after another."""

SLOW_S = 0.1
"""Duration of a slow call, which sleeps so that the cores do not limit the speed-up."""

SLOW_CALLS = 30
"""Number of slow calls for each worker."""

REPEAT_S = 0.5
"""Time for which a short measurement is repeated, of which the median is reported."""

Map = Callable[[Sequence[Any]], list[Any]]
"""A function that submits one task for each item to the workers, and returns the results."""

Remote = Callable[[Callable[[Any], Any]], Map]
"""A function that prepares a plain function for running on the workers."""


@contextmanager
def meshd(workers: int) -> Iterator[Remote]:
    from meshd.client import Mesh

    with Mesh().executor(workers) as pool:
        pool.wait_for_workers(workers, 60)
        yield lambda function: lambda items: list(pool.map(function, items))


@contextmanager
def dask(workers: int) -> Iterator[Remote]:
    from distributed import Client

    with Client(
        n_workers=workers, threads_per_worker=1, host="127.0.0.1", dashboard_address=None
    ) as client:
        # A pure function would have its arguments hashed, and its earlier results reused.
        yield lambda function: lambda items: client.gather(client.map(function, items, pure=False))


@contextmanager
def ray(workers: int) -> Iterator[Remote]:
    os.environ.update(RAY_USAGE_STATS_ENABLED="0", RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER="0")
    import ray

    def remote(function: Callable[[Any], Any]) -> Map:
        task = ray.remote(function)
        return lambda items: ray.get([task.remote(item) for item in items])

    with ray.init("local", num_cpus=workers, include_dashboard=False, _node_ip_address="127.0.0.1"):
        yield remote


@contextmanager
def processes(workers: int) -> Iterator[Remote]:
    with ProcessPoolExecutor(workers) as pool:
        yield lambda function: lambda items: list(pool.map(function, items))


def square(number: int) -> int:
    return number * number


def squares(numbers: Sequence[int]) -> list[int]:
    return [square(number) for number in numbers]


def packed_squares(numbers: Sequence[int]) -> Sequence[int]:
    """Return the results of a batch as an array, which Dask serializes much faster than a list."""
    return array("q", map(square, numbers))


def slow_square(number: int) -> int:
    time.sleep(SLOW_S)
    return number * number


def in_turn(run: Map, numbers: Sequence[int]) -> list[int]:
    """Submit each call only after the result of the one before has arrived."""
    return [run([number])[0] for number in numbers]


def in_batches(run: Map, size: int, numbers: Sequence[int]) -> list[int]:
    """Submit one task for every `size` calls, as `chunksize` does in a process pool."""
    batches = [numbers[first : first + size] for first in range(0, len(numbers), size)]
    return list(chain.from_iterable(run(batches)))


def rate(run: Map, calls: int) -> float:
    """Return the median calls per second of `run`, and check its results."""
    expected = squares(range(calls))
    spent: list[float] = []
    while sum(spent) < REPEAT_S:
        began = time.perf_counter()
        results = run(range(calls))
        spent.append(time.perf_counter() - began)
        assert results == expected
    return calls / statistics.median(spent)


def figures(remote: Remote, workers: int) -> dict[str, float]:
    """Return the calls per second of each way to submit, and the slow calls' share of the ideal."""
    tiny = remote(square)
    batched = remote(squares)
    rate(tiny, 100)  # until every worker has started and has the functions
    rate(partial(in_batches, batched, 10), 100)
    return {
        "arrays": rate(partial(in_batches, remote(packed_squares), BATCHES[-1]), AT_ONCE),
        **{f"batch_{size}": rate(partial(in_batches, batched, size), AT_ONCE) for size in BATCHES},
        "in_turn": rate(partial(in_turn, tiny), IN_TURN),
        "efficiency": rate(remote(slow_square), SLOW_CALLS * workers) * SLOW_S / workers,
        "singly": rate(tiny, AT_ONCE),  # last, as Dask is then busy releasing those tasks
    }


if __name__ == "__main__":
    system: Any = {"meshd": meshd, "dask": dask, "ray": ray, "processes": processes}[sys.argv[1]]
    with system(int(sys.argv[2])) as prepare:
        print(json.dumps(figures(prepare, int(sys.argv[2]))))  # noqa: T201 - read by the bench
