"""Measures Python calls in meshd's executor, Dask or Ray, each used as its own manual recommends.

Usage: `python task_peers.py meshd|dask|ray WORKERS`. meshd uses the daemon in `MESHD_HOME`. The
script prints one JSON object, and imports only the system that it measures.
"""

from __future__ import annotations

import json
import os
import statistics
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import count
from typing import Any

AT_ONCE = 10_000
"""Number of tiny calls that are submitted together."""

IN_TURN = 200
"""Number of tiny calls that are submitted one after another."""

SLOW_S = 0.1
"""Duration of a slow call, which sleeps so that the cores do not limit the speed-up."""

SLOW_CALLS = 30
"""Number of slow calls for each worker."""

RUNS = 3
"""Number of runs of each measurement, of which the median is reported."""

Map = Callable[[Sequence[int]], list[int]]
"""A function that runs a call for each number on the workers, and returns the results."""

Remote = Callable[[Callable[[int], int]], Map]
"""A function that prepares a plain function for running on the workers."""


@contextmanager
def meshd(workers: int) -> Iterator[Remote]:
    from meshd.client import Mesh

    with Mesh().executor(workers) as pool:
        pool.wait_for_workers(workers, 60)
        yield lambda function: lambda numbers: list(pool.map(function, numbers))


@contextmanager
def dask(workers: int) -> Iterator[Remote]:
    from distributed import Client

    with Client(
        n_workers=workers, threads_per_worker=1, host="127.0.0.1", dashboard_address=None
    ) as client:
        yield lambda function: lambda numbers: client.gather(client.map(function, numbers))


@contextmanager
def ray(workers: int) -> Iterator[Remote]:
    os.environ.update(RAY_USAGE_STATS_ENABLED="0", RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER="0")
    import ray

    def remote(function: Callable[[int], int]) -> Map:
        task = ray.remote(function)
        return lambda numbers: ray.get([task.remote(number) for number in numbers])

    with ray.init("local", num_cpus=workers, include_dashboard=False, _node_ip_address="127.0.0.1"):
        yield remote


def square(number: int) -> int:
    return number * number


def slow_square(number: int) -> int:
    time.sleep(SLOW_S)
    return number * number


def figures(remote: Remote, workers: int) -> dict[str, float]:
    """Return the calls per second in turn and at once, and the slow calls' share of the ideal."""
    fresh = count()  # Dask would reuse the result of a call with the same argument

    def rate(run: Map, batches: int, size: int) -> float:
        began = time.perf_counter()
        for _ in range(batches):
            numbers = [next(fresh) for _ in range(size)]
            assert run(numbers) == [number * number for number in numbers]
        return batches * size / (time.perf_counter() - began)

    def median_rate(run: Map, batches: int, size: int) -> float:
        return statistics.median(rate(run, batches, size) for _ in range(RUNS))

    tiny = remote(square)
    rate(tiny, 1, 100)
    return {
        "in_turn": median_rate(tiny, IN_TURN, 1),
        "at_once": median_rate(tiny, 1, AT_ONCE),
        "efficiency": median_rate(remote(slow_square), 1, SLOW_CALLS * workers) * SLOW_S / workers,
    }


if __name__ == "__main__":
    system: Any = {"meshd": meshd, "dask": dask, "ray": ray}[sys.argv[1]]
    with system(int(sys.argv[2])) as prepare:
        print(json.dumps(figures(prepare, int(sys.argv[2]))))  # noqa: T201 - read by the bench
