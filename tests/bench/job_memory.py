"""Measures the resident memory of real daemons while they run thousands of small jobs.

Run it as `python -m tests.bench.job_memory`. Its arguments are the numbers of jobs after which it
prints a line of JSON. With `--level`, it shows whether memory still grows once the tables are full.
"""

import argparse
import json
import re
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from pathlib import Path

import psutil

from meshd.client import Job, Mesh
from tests.bench.counter import PROGRAM
from tests.bench.line import line
from tests.bench.measure import ROOT
from tests.bench.small_jobs import Star

CLIENTS = 4
"""Number of jobs that are submitted at a time."""

CALLERS = 16
"""Number of requests that are sent to the service at a time."""

COUNTS = (1, 1_000, 2_500, 5_000, 7_500, 10_000)
"""The default numbers of jobs after which the daemon is measured."""

LEVEL_COUNTS = tuple(range(0, 3_001, 500))
"""The default numbers of jobs after which the daemons are measured with `--level`."""

SMALL_BOUND = "64"
"""The number of entries in each of the lowered tables."""

LOWERED = {
    "core/blob_ledger.py": {"CACHED_BLOBS_MAX": SMALL_BOUND},
    "core/roster.py": {"READ_MAX": SMALL_BOUND},
    "daemon/handlers/events.py": {"ROWS_MAX": SMALL_BOUND},
    "host/adapters/identity.py": {"SIGNATURES_MAX": SMALL_BOUND},
    "network/blobs/referrals.py": {"TREES_MAX": SMALL_BOUND},
    "network/blobs/released.py": {"RELEASED_MAX": SMALL_BOUND},
    "network/forwarding/batching.py": {"REMEMBERED_MAX": SMALL_BOUND},
    "network/forwarding/forwarder.py": {"SEEN_MAX": SMALL_BOUND},
    "queries/scene/shard_history.py": {"BARS_MAX": SMALL_BOUND},
    "cluster/blob_holders.py": {"HELD_BLOBS_MAX": SMALL_BOUND},
    "cluster/blob_traffic.py": {"METERED_BLOBS_MAX": SMALL_BOUND},
    "scheduler/jobs/archive.py": {"RECENT_JOBS_MAX": SMALL_BOUND, "ARCHIVED_JOBS_MAX": SMALL_BOUND},
    "scheduler/jobs/guardian/departed.py": {"DEPARTED_MAX": SMALL_BOUND},
    "scheduler/jobs/guardian/incarnation.py": {"EVICTIONS_MAX": SMALL_BOUND},
    "scheduler/jobs/guardian/replicator.py": {"ENDED_REPLICAS_MAX": SMALL_BOUND},
    "scheduler/jobs/job_ids.py": {"PARSED_IDS_MAX": SMALL_BOUND},
    "scheduler/jobs/ledger.py": {"LEDGER_ENTRIES_MAX": SMALL_BOUND},
    "scheduler/placement/broker.py": {"EXPLANATIONS_MAX": SMALL_BOUND},
    "scheduler/placement/estimates.py": {"SORTS_MAX": SMALL_BOUND},
    "scheduler/placement/messenger.py": {"ANSWERS_MAX": SMALL_BOUND},
    "scheduler/placement/transfer_cost.py": {"SIZES_MAX": SMALL_BOUND},
    "scheduler/residents/supervisor.py": {"RESTART_BACKOFF": "Backoff(SECOND, SECOND)"},
    "scheduler/services/guarded/outcomes.py": {"SEALED_IDS_MIN": "256"},
}
"""The constants that `--level` replaces, by their file in `meshd`.

They bound the tables that jobs and requests fill, of which the largest would take a million jobs.
`RESTART_BACKOFF` makes a failed resident program restart after a second.
"""


def sizes(folder: Path, counts: Sequence[int], shards: int) -> Iterator[dict[str, object]]:
    """Run jobs with distinct results on one daemon, and yield its size at each count."""
    star = Star(folder)
    try:
        star.grow(1)  # This runs the first job.
        (daemon,) = star.daemons
        for done, jobs in pairwise((1, *sorted(counts))):
            with ThreadPoolExecutor(CLIENTS) as clients:
                list(clients.map(star.run, [shards] * (jobs - done)))
            cpu_s = round(sum(daemon.cpu_times()[:2]))
            yield {"jobs": jobs, "resident_mib": _resident_mib(daemon), "cpu_s": cpu_s}
    finally:
        if star.daemons:
            star.command(0, "down")


def levels(folder: Path, counts: Sequence[int]) -> Iterator[dict[str, object]]:
    """Load three daemons whose tables are small, and yield their sizes at each count.

    The daemons take turns to run the jobs, of which every fourth has guardians. For each job, a
    service with guardians gets two requests. A resident program keeps failing on every daemon.
    """
    flags = ("--allow-command", "--results-max-age", "10s")
    with line(folder, 3, *flags, tree=_lowered_tree(folder / "tree")) as daemons:
        daemons.client(2).post("/v1/connect", address=daemons.facts[0]["addresses"][0])
        meshes = [Mesh(daemons.home(number)) for number in range(3)]
        star = Star(folder)
        star.mesh = meshes[0]
        star.mesh.start_service("count", Job(command=PROGRAM), guardians=3)
        star.mesh.start_resident("crash", ["sh", "-c", "echo failing; exit 1"], on=["n*"])

        def run(number: int) -> None:
            star.run(1, f"n{number % 3}", guardians=0 if number % 4 else 3)

        def ask(number: int) -> None:
            meshes[number % 3].ask_service("count", "x", id=f"r{number}" if number % 2 else None)

        for done, jobs in pairwise((0, *sorted(counts))):
            with ThreadPoolExecutor(CLIENTS) as clients:
                list(clients.map(run, range(done, jobs)))
            with ThreadPoolExecutor(CALLERS) as callers:
                list(callers.map(ask, range(2 * done, 2 * jobs)))
            yield {
                "jobs": jobs,
                "requests": 2 * jobs,
                "restarts": sum(each["restarts"] for each in star.mesh.resident("crash")["nodes"]),
                "resident_mib": [_resident_mib(daemons.process(number)) for number in range(3)],
            }


def _lowered_tree(tree: Path) -> Path:
    """Copy the daemon's source to `tree`, with the constants of `LOWERED`, and return `tree`."""
    for package in ("meshd", "protocols"):
        shutil.copytree(ROOT / package, tree / package, ignore=shutil.ignore_patterns("web"))
    for file, constants in LOWERED.items():
        path = tree / "meshd" / file
        for name, value in constants.items():
            text, count = re.subn(f"(?m)^{name} = .*", f"{name} = {value}", path.read_text())
            assert count == 1, f"{file} does not define {name}"
            path.write_text(text)
    return tree


def _resident_mib(daemon: psutil.Process) -> float:
    return round(daemon.memory_info().rss / 2**20, 1)


def _main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("counts", nargs="*", type=int, help="Numbers of jobs at which to measure.")
    load = parser.add_mutually_exclusive_group()
    load.add_argument("--shards", type=int, default=1, help="Number of shards in each job.")
    load.add_argument("--level", action="store_true", help="Load three daemons with small tables.")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as text:
        if options.level:
            rows = levels(Path(text), options.counts or LEVEL_COUNTS)
        else:
            rows = sizes(Path(text), options.counts or COUNTS, options.shards)
        for row in rows:
            print(json.dumps(row), flush=True)  # noqa: T201 - the benchmark's output


if __name__ == "__main__":
    _main()
