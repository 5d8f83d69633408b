"""The clients of a counter, which run as a script so that they can use any release's library.

Its argument is a daemon's home. It reads one load from each line, and prints the latencies.
"""

import json
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from meshd.client import Mesh


def send_load(add: Callable[[int], object], clients: int, first: int, count: int) -> list[float]:
    """Have concurrent clients call `add` with consecutive numbers, and return the latencies."""

    def timed(number: int) -> float:
        began = time.perf_counter()
        add(number)
        return time.perf_counter() - began

    with ThreadPoolExecutor(clients) as pool:
        return list(pool.map(timed, range(first, first + count)))


def _serve(mesh: Mesh) -> None:
    def add(number: int) -> None:
        mesh.ask_service("count", "x", id=f"request-{number}")

    for line in sys.stdin:
        print(json.dumps(send_load(add, *json.loads(line))), flush=True)  # noqa: T201


if __name__ == "__main__":
    _serve(Mesh(Path(sys.argv[1])))
