"""Measures meshd on the million satellites of `spacex-odc`.

Each part runs in a process of its own, whose peak resident memory the operating system reports. A
function in `PARTS` returns some rows of the table.
"""

import json
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from itertools import combinations
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

import numpy as np
import psutil
from rich.console import Console
from rich.table import Table

from meshd.host.adapters.compiler import compile_lattice_kernels
from meshd.orbits.contacts import policy_for
from meshd.orbits.lattice import Lattice, PathFinder
from meshd.orbits.sky import WALKER_EPOCH, sky_from_preset
from meshd.orbits.sky.hypatia_presets import hypatia_stations
from meshd.orbits.sky.timescale import DAY
from meshd.queries.answer import ground_rtt_ms
from protocols.types import MILLISECOND
from sim.cli.output import EXIT_UNMET
from tests.bench.measure import measure_process
from tests.bench.measure import show as duration

START = WALKER_EPOCH + 365 * DAY
"""The instant of the whole graph, and the start of the year over which other paths are drawn."""

PAIRS = 1_000
"""Number of random pairs of each kind that has a satellite at an end."""

IDLE_S = 30
"""Time over which an idle daemon's CPU use is measured, which is one round of the roll call."""


class Figure(NamedTuple):
    """One row of the table: what was measured, meshd's result, and what to compare it with."""

    what: str
    measured: str
    baseline: str = ""


def command_rows() -> Iterator[Figure]:
    """Run `meshd route London Sydney` at five times of a day."""
    route = ("route", "London", "Sydney", "--constellation", "spacex-odc", "--json")
    runs = [
        measure_process("-m", "meshd.cli", *route, "--at", f"2027-01-01T{hour:02}:00:00Z")
        for hour in range(0, 24, 5)
    ]
    seconds = median(run.seconds for run in runs)
    peak_mb = max(run.peak_mb for run in runs)
    hops = median(run.output["hops"] for run in runs)
    delay_ms = median(run.output["one_way_ms"] for run in runs)
    yield Figure("meshd route London Sydney", f"{seconds:.2f} s, {peak_mb:.0f} MB")
    ground_ms = median(run.output["great_circle_rtt_ms"] for run in runs) / 2
    light = f"light along the great circle: {ground_ms:.1f} ms"
    yield Figure("its path, one way", f"{hops} hops, {delay_ms:.1f} ms", light)


def daemon_rows() -> Iterator[Figure]:
    """Start three neighbouring satellites' daemons, in `spacex-odc` and then in `iridium`."""
    start_s, resident_mb, idle = _daemons("spacex-odc", "spacex-odc-3-1-7")
    flat_start_s, flat_mb, flat_idle = _daemons("iridium", "iridium-1")
    yield Figure("a daemon's memory", f"{resident_mb:.0f} MB", f"on iridium: {flat_mb:.0f} MB")
    yield Figure("its start", f"{start_s:.1f} s", f"on iridium: {flat_start_s:.1f} s")
    yield Figure("its CPU when idle, with two links", f"{idle:.1%}", f"on iridium: {flat_idle:.1%}")


def _daemons(constellation: str, plane: str) -> tuple[float, float, float]:
    """Return three daemons' median start time, and the middle one's memory and share of a core."""

    def meshd(home: str, *words: str) -> Any:
        command = [sys.executable, "-m", "meshd.cli", *words, "--json", "--home", home]
        return json.loads(subprocess.run(command, capture_output=True, check=True).stdout)

    with TemporaryDirectory() as folder, ExitStack() as stack:
        times = []
        started = []
        for slot in (1, 2, 3):
            site = ("--constellation", constellation, "--satellite", f"{plane}-{slot}")
            began = time.perf_counter()
            started.append(meshd(f"{folder}/{slot}", "up", "--detach", *site))
            times.append(time.perf_counter() - began)
            stack.callback(meshd, f"{folder}/{slot}", "down")
        for neighbour in started[::2]:
            meshd(f"{folder}/2", "connect", neighbour["addresses"][0])
        middle = psutil.Process(started[1]["pid"])
        time.sleep(IDLE_S / 6)  # until the first gossip has been exchanged
        return median(times), middle.memory_info().rss / 1e6, middle.cpu_percent(IDLE_S) / 100


def path_rows() -> Iterator[Figure]:
    """Search paths between cities and satellites, each at its own instant within a year."""
    run = measure_process("-m", "tests.bench.million", "paths")
    for kind, found in run.output.items():
        measured = f"{found['stretch']:.3f}, at most {found['hops']} hops"
        lost = f"; {found['lost']} without a path" if found["lost"] else ""
        what = f"median stretch: {kind} ({found['pairs']:,} pairs)"
        yield Figure(what, measured + lost)
    for kind in ("cities", "city to satellite"):  # The subject `pair` times those of satellites.
        times = " / ".join(map(duration, run.output[kind]["cpu_s"]))
        yield Figure(f"a new path, p50 / p99: {kind}", times)
    yield Figure("the process of all these searches", f"{run.peak_mb:.0f} MB")


def exactness_rows() -> Iterator[Figure]:
    """Check paths against SciPy's Dijkstra on the whole graph, and give that process's memory."""
    run = measure_process("-m", "tests.bench.million", "exactness")
    equal = f"{run.output['equal']:,} of {run.output['paths']:,}"
    memory = f"a process with the whole graph: {run.peak_mb:.0f} MB"
    yield Figure("paths as short as those of scipy", equal, memory)


def gossip_rows() -> Iterator[Figure]:
    """Count what one idle satellite sends, among 100,000 satellites and among a million."""
    for preset in ("odc-100k", "spacex-odc"):
        found = measure_process("-m", "tests.bench.gossip_rate", preset).output
        what = f"gossip of an idle node: {found['satellites']:,} satellites"
        changing = f"{found['changing'] / 1e3:.2f} while the whole bitmap changes"
        yield Figure(what, f"{found['steady'] / 1e3:.2f} kB/s; {changing}")


def harness_rows() -> Iterator[Figure]:
    """Run `meshsim run filing-1m`, with its report, and list the delivery under each fault."""
    with TemporaryDirectory() as folder:
        command = ("-m", "sim.cli", "run", "filing-1m", "--json", "--out", f"{folder}/run")
        run = measure_process(*command, statuses=(0, EXIT_UNMET))
    metrics = run.output["metrics"]
    faults = {
        "dead_links": "1% of links dead and unknown",
        "dead_satellites": "1% of satellites dead and unknown",
        "late_clocks": "half of the clocks 30 s late",
        "dead_regions": "five dead regions in the liveness bitmap",
    }
    for name, what in faults.items():
        delivered = metrics[f"{name}.delivered"]
        hops = metrics[f"{name}.hops_most"]
        yield Figure(f"delivery: {what}", f"{delivered:,.0f} of 1,000, at most {hops:.0f} hops")
    wrong = (
        f"{metrics['job_shards_missing']:.0f} missing, {metrics['job_shards_repeated']:.0f} twice"
    )
    yield Figure("100,000 shards while 1% of satellites die", wrong)
    cost = f"{run.seconds:.0f} s, {run.peak_mb:,.0f} MB, {metrics['nodes_whole']:,.0f} whole nodes"
    yield Figure("meshsim run filing-1m", cost)


PARTS: tuple[Callable[[], Iterator[Figure]], ...] = (
    command_rows,
    daemon_rows,
    path_rows,
    exactness_rows,
    gossip_rows,
)
"""The functions that measure the rows of the table, in order."""


def show_filing(console: Console) -> None:
    """Run the experiment `filing-1m` and print its table."""
    compile_lattice_kernels(lambda line: None)
    table = Table("on spacex-odc", "meshd", box=None)
    for row in harness_rows():
        table.add_row(row.what, row.measured)
    console.print(table)


def show(console: Console) -> None:
    """Measure all parts and print one table."""
    compile_lattice_kernels(lambda line: None)
    table = Table("on spacex-odc", "meshd", "baseline", box=None)
    for part in PARTS:
        for row in part():
            table.add_row(*row)
    console.print(table)


# --- what the measured processes do ---------------------------------------------------------------


def _filed() -> PathFinder:
    """Return a path finder for the preset with Hypatia's 100 cities, with its kernels loaded."""
    compile_lattice_kernels(lambda line: None)
    sky = sky_from_preset("spacex-odc", hypatia_stations())
    return PathFinder(Lattice.from_sky(sky, policy_for(sky)))


def _paths() -> dict[str, Any]:
    finder = _filed()
    lattice = finder.lattice
    rng = np.random.default_rng(1)
    cities = range(lattice.n_satellites, lattice.n_sites)
    satellites = rng.choice(lattice.first_sites[-1], (PAIRS, 2), replace=False).tolist()
    kinds = {
        "cities": list(combinations(cities, 2)),
        "city to satellite": [(int(rng.choice(cities)), target) for _, target in satellites],
        "satellites": satellites,
    }
    results = {}
    for kind, pairs in kinds.items():
        rows = []
        for pair in pairs:
            at = START + int(rng.integers(365 * DAY))
            began = time.thread_time()
            path = finder.find(*pair, at)
            cpu_s = time.thread_time() - began
            rtt_ms = 2 * path.delay_ns / MILLISECOND if path.sites else np.inf
            rows.append((rtt_ms / ground_rtt_ms(lattice.positions(pair, at)), path.hops, cpu_s))
        stretch, hops, times = np.array(rows).T
        results[kind] = {
            "pairs": len(pairs),
            "lost": int(np.isinf(stretch).sum()),
            "stretch": float(np.median(stretch)),
            "hops": int(hops.max()),
            "cpu_s": np.percentile(times, [50, 99]).tolist(),
        }
    return results


def _exactness() -> dict[str, Any]:
    """Compare the costs of meshd's paths with SciPy's."""
    from tests.orbits.lattice.whole_graph import WholeGraph

    finder = _filed()
    lattice = finder.lattice
    graph = WholeGraph(lattice, START)
    rng = np.random.default_rng(2)
    cities = range(lattice.n_satellites, lattice.n_sites)
    sources = [*rng.choice(lattice.n_satellites, 3).tolist(), *rng.choice(cities, 3).tolist()]
    equal = []
    for source in sources:
        costs = graph.costs_from(source)
        for target in [*rng.choice(lattice.n_satellites, 100).tolist(), *cities]:
            path = finder.find(source, target, START, lookahead_ns=0)
            equal.append(bool(abs(graph.cost_of(path) - costs[target]) < 1e-3))
    return {"paths": len(equal), "equal": sum(equal)}


if __name__ == "__main__":
    parts = {"paths": _paths, "exactness": _exactness}
    sys.stdout.write(json.dumps(parts[sys.argv[1]]()) + "\n")
