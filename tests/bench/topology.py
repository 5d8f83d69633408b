"""Measures the contact plan of a real catalogue: its cost, connectivity and latencies.

`python -m tests.bench.topology FILE` measures any file of orbital elements and prints JSON.
"""

import json
import sys
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
from rich.console import Console
from rich.table import Table

from meshd.host.adapters.sky_files import load_sky
from meshd.orbits.contacts import ContactPlan, build_plan, policy_for
from meshd.orbits.contacts.plan_builder import update_plan
from meshd.orbits.contacts.plan_file import encode_plan
from meshd.orbits.contacts.policies.fitted import BLOCK_NS, select_pairs
from meshd.orbits.contacts.topology_metrics import topology_metrics
from meshd.orbits.sky import CITIES, Sky, find_city
from meshd.routing import snapshot_route
from protocols.types import HOUR, MILLISECOND, MINUTE, Instant
from tests import outside_data
from tests.bench.measure import ROOT, in_a_process, memory_peak_mb

BUNDLED = ROOT / "sim" / "experiments" / "oneweb-2025-09-23.tle"
"""The OneWeb catalogue that comes with the simulator."""

REAL = outside_data.path(outside_data.STARLINK)
"""Starlink's catalogue, which is not part of the repository. It is used if it exists."""

STATIONS = 100
"""Number of cities in the plan that includes ground stations."""

ROUTES = (("London", "New York"), ("London", "Singapore"), ("Sydney", "Tokyo"))
"""The pairs of cities whose round-trip times are measured."""

UPDATED = 15
"""Approximate number of satellites whose elements are changed, to time updates and test
stability.
"""

FIGURES = {
    "lasers_s": ("build a 2-hour plan, laser links only", "s"),
    "ground_s": (f"build a 2-hour plan, laser links and {STATIONS} stations", "s"),
    "plan_mb": ("encoded size of the plan of laser links", "MB"),
    "memory_mb": ("peak memory", "MB"),
    "next_s": ("advance the plan by 10 minutes", "s"),
    "mend_ms": ("update the plan for new elements of one satellite", "ms"),
    "largest_component": ("minimum fraction of satellites in the largest component", ""),
    "degree": ("links per satellite, 4 terminals", ""),
    "degree_3": ("links per satellite, 3 terminals", ""),
    "acquisitions": ("link acquisitions per satellite and hour", ""),
    "noise": ("links changed by a relative error of 1e-9 in the elements", ""),
    **{f"{a}-{b}": (f"{a} to {b}, median round trip over an hour", "ms") for a, b in ROUTES},
    "unreachable": ("samples of these routes without a path", ""),
}
"""The label and unit of each result of `measure`, in the order of the table."""


def show(console: Console) -> None:
    """Print the figures for Starlink's catalogue if it is present, and otherwise for OneWeb's."""
    reason = outside_data.reason_to_skip(outside_data.STARLINK)
    if reason:
        console.print(f"Using OneWeb's catalogue, because {reason}.")
    file = BUNDLED if reason else REAL
    figures = in_a_process("topology", file)
    table = Table(f"{file.name}, {figures['satellites']:,} satellites", box=None)
    table.add_column("result", justify="right", no_wrap=True)
    for name, (label, unit) in FIGURES.items():
        table.add_row(label, f"{figures[name]:.4g} {unit}")
    console.print(table)


def measure(file: Path) -> dict[str, Any]:
    """Measure one catalogue, over a window in which the link policy reselects its links."""
    sky = load_sky([str(file)]).sky
    epochs = sky.satellites.epochs()
    assert epochs is not None
    start = int(np.median(epochs)) // BLOCK_NS * BLOCK_NS - 30 * MINUTE
    policy = policy_for(sky)
    build_plan(sky, policy, start, start + MINUTE)  # Load the kernels before timing anything.
    with_stations = sky.with_stations([find_city(row[0]) for row in CITIES[:STATIONS]])
    ground_s, _ = _timed(with_stations, start, start + 2 * HOUR)
    memory_mb = memory_peak_mb()
    lasers_s, plan = _timed(sky, start, start + 2 * HOUR)
    figures = topology_metrics(plan, sky.n_satellites)
    three = replace(policy, terminals=3)
    fewer = build_plan(sky, three, start, start + 2 * HOUR)
    started = time.perf_counter()
    build_plan(sky, policy, start + 10 * MINUTE, start + 2 * HOUR + 10 * MINUTE, plan)
    return {
        "satellites": sky.n_satellites,
        "next_s": time.perf_counter() - started,
        "lasers_s": lasers_s,
        "ground_s": ground_s,
        "plan_mb": len(encode_plan(plan)) / 1e6,
        "memory_mb": memory_mb,
        "mend_ms": _update_ms(sky, plan),
        "largest_component": figures.largest_component,
        "degree": figures.degree,
        "degree_3": topology_metrics(fewer, sky.n_satellites).degree,
        "acquisitions": figures.acquisitions_per_satellite_hour,
        "noise": _noise(sky, start),
        **_routes(sky, start),
    }


def _timed(sky: Sky, start: Instant, end: Instant) -> tuple[float, ContactPlan]:
    started = time.perf_counter()
    plan = build_plan(sky, policy_for(sky), start, end)
    return time.perf_counter() - started, plan


def _update_ms(sky: Sky, plan: ContactPlan) -> float:
    """Return the median time to update the plan after a satellite moves 7 km along its orbit."""
    spent = []
    for satellite in range(0, sky.n_satellites, sky.n_satellites // UPDATED):
        e = sky.elements[satellite]
        moved = replace(e, line1="", line2="", mean_anomaly_deg=(e.mean_anomaly_deg + 0.06) % 360)
        started = time.perf_counter()
        update_plan(plan, satellite, moved)
        spent.append(time.perf_counter() - started)
    return float(np.median(spent)) * 1e3


def _noise(sky: Sky, start: Instant) -> int:
    """Return the number of links that change when some elements are perturbed by 1e-9."""
    block = start // BLOCK_NS
    nudged = sky
    before = select_pairs(sky, policy_for(sky), block).pairs
    for satellite in range(0, sky.n_satellites, sky.n_satellites // UPDATED):
        e = sky.elements[satellite]
        moved = replace(e, line1="", line2="", raan_deg=e.raan_deg * (1 + 1e-9))
        nudged = nudged.with_elements(satellite, moved)
    return int(np.setxor1d(before, select_pairs(nudged, policy_for(sky), block).pairs).size)


def _routes(sky: Sky, start: Instant) -> dict[str, float]:
    names = sorted({name for a, b in ROUTES for name in (a, b)})
    with_stations = sky.with_stations([find_city(name) for name in names])
    plan = build_plan(with_stations, policy_for(with_stations), start, start + HOUR)
    results: dict[str, float] = {"unreachable": 0}
    for a, b in ROUTES:
        ends = plan.index_of(a), plan.index_of(b)
        routes = [snapshot_route(plan, *ends, at) for at in range(start, start + HOUR, 3 * MINUTE)]
        trips = [route.rtt_ns / MILLISECOND for route in routes if route is not None]
        results[f"{a}-{b}"] = float(np.median(trips)) if trips else float("nan")
        results["unreachable"] += len(routes) - len(trips)
    return results


if __name__ == "__main__":
    sys.stdout.write(json.dumps(measure(Path(sys.argv[1]))))
