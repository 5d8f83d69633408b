"""One simulated day of Planet's fleet, with a standing job and ordinary jobs across passes.

The experiment is planet_day.py. It runs as `meshsim run` does for a user, with invariants and a
report. The earliest possible arrivals come from Skyfield's passes, not from meshd's contact plan.
`python -m tests.bench.planet 2h` runs a part of the day.
"""

import csv
import resource
import subprocess
import sys
import tempfile
from collections import Counter
from datetime import UTC, datetime
from pathlib import Path

import numpy as np
from rich.console import Console
from rich.table import Table
from skyfield.api import EarthSatellite, load, wgs84
from skyfield.framelib import itrs
from skyfield.toposlib import GeographicPosition

from protocols.types import SECOND
from sim.outcomes.outcome import Outcome
from sim.report.run_folder import read_outcome
from tests import outside_data
from tests.bench import planet_day
from tests.bench.planet_day import DATA, ELEVATION_DEG, FILTER_S, PICTURE_EVERY_S, pictures

AFTER_S = 43_200
"""Time beyond the end of the run for which passes are found, which exceeds the longest gap."""


def show(console: Console, duration: str = "24h") -> None:
    """Run the experiment and print its figures, unless the fleet's data is absent."""
    needed = ("data/planet/fleet-2022-06-22.tle", "data/planet/stations.csv")
    if reason := outside_data.reason_to_skip(*needed):
        console.print(f"Skipped: {reason}.")
        return
    with tempfile.TemporaryDirectory() as folder:
        out = Path(folder) / "run"
        command = [sys.executable, "-m", "sim.cli", "run", planet_day.__file__, "--out", str(out)]
        before_s = _children_s()
        subprocess.run([*command, "--set", f"duration={duration}"], capture_output=True, check=True)
        show_run(console, out, _children_s() - before_s)


def _children_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def show_run(console: Console, folder: Path, cpu_s: float) -> None:
    """Print the figures of the run that is saved in `folder`."""
    outcome = read_outcome(folder)
    counters = outcome.counters
    steps = Counter(step.what for job in outcome.jobs for step in job.steps)
    errors = _prediction_errors(outcome)
    ratios = _urgent_ratios(outcome)
    completed = sum(job.status == "completed" for job in outcome.jobs)
    size = sum(path.stat().st_size for path in folder.rglob("*") if path.is_file())
    table = Table("measurement", "result", box=None)
    for row in (
        ("live nodes declared dead", f"{counters.get('note.node-gone', 0):.0f}"),
        ("live nodes suspected", f"{counters.get('note.node-suspected', 0):.0f}"),
        ("jobs completed", f"{completed} of {len(outcome.jobs)}"),
        ("shards placed again", f"{steps['replaced']} of {steps['offered']} offers"),
        (
            f"error of {len(errors)} predicted finish times, median",
            f"{_rank(errors, 50):.2%}",
        ),
        ("the same, p90", f"{_rank(errors, 90):.2%}"),
        ("results of the standing job", f"{len(outcome.results):,}"),
        (
            f"latency of {len(ratios)} urgent results / earliest, median",
            f"{_rank(ratios, 50):.3f}",
        ),
        ("the same, p90", f"{_rank(ratios, 90):.3f}"),
        ("events", f"{counters['events']:,.0f}"),
        ("CPU time", f"{cpu_s:.0f} s"),
        ("size of the run's folder", f"{size / 1e6:.1f} MB"),
    ):
        table.add_row(*row)
    console.print(table)


def _rank(values: list[float], percent: int) -> float:
    return float(np.percentile(values, percent, method="higher")) if values else float("nan")


def _prediction_errors(outcome: Outcome) -> list[float]:
    """Return the relative error of the time that each shard's first offer predicted for it.

    A shard that is overdue at the end of the run has an infinite error.
    """
    errors = []
    for job in outcome.jobs:
        delivered = {step.shard: step.at for step in job.steps if step.what == "delivered"}
        offers = {step.shard: step for step in reversed(job.steps) if step.what == "offered"}
        for shard, offer in offers.items():
            if shard in delivered and offer.expected_at is not None:
                took_ns = delivered[shard] - offer.at
                errors.append(abs(offer.expected_at - delivered[shard]) / took_ns)
            elif offer.expected_at is None or offer.expected_at < outcome.finish:
                errors.append(np.inf)
    return errors


def _urgent_ratios(outcome: Outcome) -> list[float]:
    """Return each urgent result's latency from its picture, divided by the least possible one.

    The bound assumes that the filter starts at once, and that links have no delay and no limit. A
    result that could have arrived during the run, but did not, has an infinite ratio.
    """
    end_s = (outcome.finish - outcome.start) / SECOND
    passes = _passes(outcome.start / SECOND, end_s + AFTER_S, outcome.nodes)
    arrived = {(each.source, each.file): each.at for each in outcome.results if each.urgent}
    ratios = []
    for picture in pictures(list(passes), PICTURE_EVERY_S, end_s):
        if not picture.is_urgent:
            continue
        ready_s = picture.at_s + FILTER_S
        earliest_s = min(
            max(rise, ready_s) for rise, sets in passes[picture.node] if sets > ready_s
        )
        if at := arrived.get((picture.node, picture.name)):
            latency_s = (at - outcome.start) / SECOND - picture.at_s
            ratios.append(latency_s / (earliest_s - picture.at_s))
        elif earliest_s < end_s:
            ratios.append(np.inf)
    return ratios


def _passes(
    start_s: float, length_s: float, nodes: tuple[str, ...]
) -> dict[str, list[tuple[float, float]]]:
    """Return each satellite's passes over any station, in seconds after the Unix time `start_s`."""
    scale = load.timescale()
    start = scale.from_datetime(datetime.fromtimestamp(start_s, UTC))
    after_s = np.arange(0.0, length_s, 10.0)
    times = start + after_s / 86_400
    with (DATA / "stations.csv").open(encoding="utf-8") as file:
        rows = list(csv.DictReader(file))
    stations = [wgs84.latlon(float(row["latitude"]), float(row["longitude"])) for row in rows]
    lines = (DATA / "fleet-2022-06-22.tle").read_text(encoding="utf-8").splitlines()
    passes = {}
    for title, first, second in zip(lines[::3], lines[1::3], lines[2::3], strict=True):
        place_km = EarthSatellite(first, second).at(times).frame_xyz(itrs).km
        heights = np.max([_elevation_deg(place_km, each) for each in stations], axis=0)
        name = title.strip()  # A name that several satellites share gets the catalogue number.
        passes[name if name in nodes else f"{name}-{first[2:7]}"] = _above(
            after_s, heights - ELEVATION_DEG
        )
    return passes


def _elevation_deg(place_km: np.ndarray, station: GeographicPosition) -> np.ndarray:
    latitude = station.latitude.radians
    longitude = station.longitude.radians
    up = np.array([np.cos(longitude), np.sin(longitude), np.tan(latitude)]) * np.cos(latitude)
    sight = place_km - station.itrs_xyz.km[:, None]
    return np.degrees(np.arcsin(up @ sight / np.linalg.norm(sight, axis=0)))


def _above(after_s: np.ndarray, heights: np.ndarray) -> list[tuple[float, float]]:
    """Return the intervals in which sampled values are positive, with interpolated ends."""
    at = np.flatnonzero((heights[:-1] > 0) != (heights[1:] > 0))
    share = heights[at] / (heights[at] - heights[at + 1])
    edges = [*[0.0] * bool(heights[0] > 0), *(after_s[at] + share * np.diff(after_s)[at]), np.inf]
    return list(zip(edges[::2], edges[1::2], strict=False))


if __name__ == "__main__":
    show(Console(width=165), *sys.argv[1:])
