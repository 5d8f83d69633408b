"""Measures tiny tasks on Dask, as the baseline of `small_jobs.py`.

When run as a script, it prints its results as one JSON object.
"""

import json
import statistics
import time

import psutil
from distributed import Client

from tests.bench.small_jobs import LONE_JOBS, SHARDS, measure, table_of


def grow(client: Client, count: int) -> float:
    """Start workers until there are `count`, and return their median start-up time in seconds."""
    times = []
    for workers in range(len(client.cluster.workers) + 1, count + 1):
        began = time.perf_counter()
        client.cluster.scale(workers)
        client.wait_for_workers(workers)
        times.append(time.perf_counter() - began)
    client.run(str)
    return statistics.median(times)


def figures(client: Client) -> dict[str, float]:
    """Run all measurements. This process, which holds the scheduler, counts as the coordinator."""

    def cost(tasks: int, times: int, *, has_inputs: bool = False) -> tuple[float, float, float]:
        def run() -> None:
            arguments = [b"%07d\n" % task for task in range(tasks)] if has_inputs else range(tasks)
            function = bytes.strip if has_inputs else str
            outputs = client.gather(client.map(function, arguments, pure=False))
            assert list(map(int, outputs)) == list(range(tasks))

        return measure([psutil.Process(), *psutil.Process().children()], run, times)

    start_s = grow(client, 3)
    resident = statistics.median(client.run(lambda: psutil.Process().memory_info().rss).values())
    lone = cost(1, LONE_JOBS)
    three = cost(SHARDS, 1)
    inputs = cost(SHARDS, 1, has_inputs=True)
    grow(client, 9)
    return table_of(lone, three, inputs, cost(SHARDS, 1), resident / 1e6, start_s)


if __name__ == "__main__":
    with Client(
        n_workers=0, threads_per_worker=1, host="127.0.0.1", dashboard_address=None
    ) as dask:
        print(json.dumps(figures(dask)))  # noqa: T201 - read by the bench
