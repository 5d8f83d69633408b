"""Measures the resident memory of a real daemon while it runs thousands of small jobs.

Run it as `python -m tests.bench.job_memory`. Its arguments are the numbers of jobs after which it
prints a line of JSON.
"""

from __future__ import annotations

import json
import sys
import tempfile
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from pathlib import Path

from tests.bench.small_jobs import Star

CLIENTS = 4
"""Number of jobs that are submitted at a time."""

COUNTS = (1, 1_000, 2_500, 5_000, 7_500, 10_000)
"""The default numbers of jobs after which the daemon is measured."""


def sizes(star: Star, counts: Sequence[int]) -> Iterator[dict[str, float]]:
    """Run one-shard jobs with distinct results on one daemon, and yield its size at each count."""
    star.grow(1)  # This runs the first job.
    (daemon,) = star.daemons
    for done, jobs in pairwise((1, *sorted(counts))):
        with ThreadPoolExecutor(CLIENTS) as clients:
            list(clients.map(star.run, [1] * (jobs - done)))
        size_mib = round(daemon.memory_info().rss / 2**20, 1)
        yield {"jobs": jobs, "resident_mib": size_mib, "cpu_s": round(sum(daemon.cpu_times()[:2]))}


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as text:
        mesh = Star(Path(text))
        try:
            for row in sizes(mesh, [*map(int, sys.argv[1:])] or COUNTS):
                print(json.dumps(row), flush=True)  # noqa: T201 - the benchmark's output
        finally:
            if mesh.daemons:
                mesh.command(0, "down")
