"""Measures the dashboard's CPU cost to the daemon, and to a browser without a GPU."""

import tempfile
import time
from pathlib import Path

import psutil
from rich.console import Console
from rich.table import Table

from meshd.client import Mesh
from tests.dashboard.browser import chromium, daemon, frame_cost_ms, under_sky, visit, wait

WATCH_S = 40
"""Time over which the daemon's CPU use is averaged."""

EPOCH = "2026-01-01T06:03:45Z"
"""Start of mission time, chosen so that the page fetches its next five minutes of data during the
measurement.
"""


def cpu_s(process: psutil.Process) -> float:
    """Return the user and system CPU time that a process has used so far."""
    return sum(process.cpu_times()[:2])


def share(process: psutil.Process) -> str:
    """Watch a process for `WATCH_S`, and return its CPU use as a percentage of one core."""
    before = cpu_s(process)
    time.sleep(WATCH_S)
    return f"{(cpu_s(process) - before) / WATCH_S:.2%}"


def show(console: Console) -> None:
    """Print the dashboard's costs for four constellation sizes."""
    table = Table("satellites", "daemon, idle", "opening the page", "daemon, watched", "one frame")
    for satellites in (72, 1_584, 10_000, 1_000_258):
        with (
            tempfile.TemporaryDirectory() as home,
            chromium() as browser,
            daemon(Path(home), *under_sky(satellites), "--epoch", EPOCH) as address,
        ):
            process = psutil.Process(Mesh(Path(home)).status()["pid"])
            alone = share(process)
            before = cpu_s(process)
            with visit(browser, address) as page:
                wait(page, "meshd.route.spans.at(-1)?.finish_s >= meshd.view.axis[1]")
                opening = cpu_s(process) - before
                watched = share(process)
                frame = f"{frame_cost_ms(page, 8):.1f} ms"
            table.add_row(f"{satellites:,}", alone, f"{opening:.2f} s", watched, frame)
    console.print(table)
