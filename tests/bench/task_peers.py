"""Measures the rate of tiny tasks in Dask or Ray with three workers.

Usage: `python task_peers.py dask` or `python task_peers.py ray`.
"""

from __future__ import annotations

import json
import os
import sys
import time
from collections.abc import Callable
from typing import Any


def rates(run: Callable[[range], Any]) -> list[float]:
    """Return the tasks per second when they are submitted one at a time, and 1,000 at once."""
    run(range(100))
    began = time.perf_counter()
    for number in range(100, 200):
        run(range(number, number + 1))
    between = time.perf_counter()
    run(range(1_000, 2_000))
    return [100 / (between - began), 1_000 / (time.perf_counter() - between)]


def dask() -> list[float]:
    from distributed import Client

    with Client(
        n_workers=3, threads_per_worker=1, host="127.0.0.1", dashboard_address=None
    ) as client:
        return rates(lambda numbers: client.gather(client.map(str, numbers)))


def ray() -> list[float]:
    os.environ.update(RAY_USAGE_STATS_ENABLED="0", RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER="0")
    import ray

    with ray.init("local", num_cpus=3, include_dashboard=False, _node_ip_address="127.0.0.1"):
        task = ray.remote(lambda number: f"{number}")
        return rates(lambda numbers: ray.get([task.remote(number) for number in numbers]))


if __name__ == "__main__":
    print(json.dumps({"dask": dask, "ray": ray}[sys.argv[1]]()))  # noqa: T201 - read by the bench
