"""Simulates 1,000 moving clients of a served model for an hour, and compares with fibre."""

import time
from collections.abc import Sequence
from itertools import pairwise

import numpy as np
from rich.console import Console
from rich.table import Table

from meshd.daemon.planner import plan_source_of
from meshd.host.adapters.clock import parse_instant
from meshd.host.config import Config
from meshd.orbits.contacts.plan_builder import build_plan
from protocols.types import HOUR, MILLISECOND, Duration
from tests.bench.moving_clients_model import (
    ClientLoad,
    ClientsOutcome,
    fibre_round_trip_ms,
    simulate_clients,
)

START = parse_instant("2026-01-01T00:00:00Z")
"""Time at which the simulation starts."""

DISTANCES_KM = (0, 300, 600, 1_000, 3_000, 20_000)
"""Bin edges for the distance from a client to the nearest data centre."""


def outcome_of(load: ClientLoad, length_ns: Duration, sky: str = "starlink-1") -> ClientsOutcome:
    """Simulate the clients for `length_ns` with the constellation preset `sky`."""
    source = plan_source_of(Config(constellation=sky))
    assert source is not None
    plan = build_plan(source.sky, source.policy, START, START + length_ns)
    return simulate_clients(plan, source.policy, load, seed=1)


def show(console: Console) -> None:
    """Run the simulation, and print its handovers and the comparison with fibre."""
    began = time.process_time()
    load = ClientLoad()
    outcome = outcome_of(load, HOUR)
    late = sum(switch.dark_ns > 0 for switch in outcome.switches)
    console.print(
        f"starlink-1, {load.clients:,} clients, {outcome.frames:,} frames in an hour: "
        f"{len(outcome.switches):,} handovers, {late} of them after the old satellite had set; "
        f"at most {outcome.busiest} clients on one satellite. "
        f"{time.process_time() - began:.0f} s of CPU time.\n",
        highlight=False,
    )
    console.print(_handovers(outcome))
    console.print()
    console.print(_against_fibre(outcome))


def _percentiles(values_ns: Sequence[float]) -> str:
    """Format the median, 99th percentile and maximum of some durations, in milliseconds."""
    return " / ".join(f"{v / MILLISECOND:.1f}" for v in np.percentile(values_ns, (50, 99, 100)))


def _handovers(outcome: ClientsOutcome) -> Table:
    head = ("antennas", "link outage (ms: p50 / p99 / max)", "sampled frames", "lost")
    table = Table(*head, "gap (ms)", "gap beyond the handshake (ms)", box=None)
    for antennas, samples in outcome.samples.items():
        outages = [switch.dark_ns + switch.outage_ns(antennas) for switch in outcome.switches]
        beyond = [max(0, sample.gap_ns - sample.handshake_ns) for sample in samples]
        table.add_row(
            str(antennas),
            _percentiles(outages),
            f"{sum(sample.frames for sample in samples):,}",
            str(sum(sample.lost for sample in samples)),
            _percentiles([sample.gap_ns for sample in samples]),
            _percentiles(beyond) if antennas == 1 else "-",
        )
    return table


def _against_fibre(outcome: ClientsOutcome) -> Table:
    orbit_ms = np.concatenate(outcome.orbit_ms)
    away_km = np.concatenate(outcome.region_km)
    head = ("nearest data centre (km)", "frames", "orbit (ms: p50 / p99)", "straight fibre (ms)")
    table = Table(*head, "orbit wins", "fibre twice as long (ms)", "orbit wins", box=None)
    for near, far in pairwise(DISTANCES_KM):
        rows = (near <= away_km) & (away_km < far)
        cells = [f"{near:,} to {far:,}", f"{rows.mean():.0%}"]
        cells.append(" / ".join(f"{v:.1f}" for v in np.percentile(orbit_ms[rows], (50, 99))))
        for detour in (1, 2):
            fibre_ms = fibre_round_trip_ms(away_km[rows], detour)
            cells += [f"{np.median(fibre_ms):.1f}", f"{(orbit_ms[rows] < fibre_ms).mean():.0%}"]
        table.add_row(*cells)
    return table
