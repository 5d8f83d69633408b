"""Measures blob transfers over slow links: against plain TCP, and over one and three paths."""

from __future__ import annotations

import os
import re
import tempfile
import time
from contextlib import closing
from pathlib import Path

from rich.console import Console
from rich.table import Table

from tests.bench.line import Line, line
from tests.bench.simulated_transfers import side_by_side, simulated_s
from tests.bench.slow_link import plain_copy_s, slow_link

LINKS = ((1, 40, 3 << 20), (50, 40, 100_000_000), (100, 150, 300_000_000))
"""The single-link cases, each as (rate in Mb/s, round-trip time in ms, blob size in bytes)."""

PATH_MBPS = 40
"""Rate of each link in the multipath case."""

PATHS_BYTES = 500_000_000
"""Size of the blob in the multipath case."""


def fetch_s(mesh: Line, at: int, size: int) -> float:
    """Store a random blob at the first daemon, and return how long daemon `at` takes to
    fetch it.
    """
    cid = mesh.client(0).put_blob(os.urandom(size))
    began = time.perf_counter()
    with closing(mesh.client(at).lines_of(f"/v1/blobs/{cid}/fetch", node="n0")) as rows:
        end = next(row for row in rows if row["event"] != "progress")
    assert end["event"] == "stored", end
    return time.perf_counter() - began


def blob_s(size: int, mbps: float, rtt_ms: float) -> float:
    """Return the time to fetch a blob between two daemons over an emulated slow link."""
    with tempfile.TemporaryDirectory() as folder, line(Path(folder), 1) as mesh:
        mesh.start(1)
        head, port, tail = re.split(r"/tcp/(\d+)", mesh.facts[0]["addresses"][0])
        with slow_link(int(port), mbps, rtt_ms) as slow:
            mesh.client(1).post("/v1/connect", address=f"{head}/tcp/{slow}{tail}")
            mesh.until(lambda: mesh.reaches(1, 0) and mesh.reaches(0, 1))
            return fetch_s(mesh, 1, size)


def paths_s(size: int) -> tuple[float, float]:
    """Return the times to fetch a blob through one relay, and through three parallel relays."""
    rate = "--emulate-rate-mbps", str(PATH_MBPS)
    with tempfile.TemporaryDirectory() as folder, line(Path(folder), 3, *rate) as mesh:
        one = fetch_s(mesh, 2, size)
        mesh.start(3, 4)
        for relay, end in ((3, 0), (3, 2), (4, 0), (4, 2)):
            mesh.client(relay).post("/v1/connect", address=mesh.facts[end]["addresses"][0])
        time.sleep(5)  # until gossip has settled
        return one, fetch_s(mesh, 2, size)


def show(console: Console) -> None:
    """Print the transfer time of each case, and its speed relative to its baseline."""
    table = Table("blob transfer", "time", "baseline", "relative speed", box=None)
    for mbps, rtt_ms, size in LINKS:
        plain = plain_copy_s(size, mbps, rtt_ms)
        blob = blob_s(size, mbps, rtt_ms)
        what = f"{size / 1e6:.0f} MB at {mbps} Mb/s, round trip {rtt_ms} ms"
        table.add_row(what, f"{blob:.1f} s", f"TCP {plain:.1f} s", f"{plain / blob:.0%}")
    one, three = paths_s(PATHS_BYTES)
    what = f"{PATHS_BYTES / 1e6:.0f} MB, three paths of {PATH_MBPS} Mb/s"
    table.add_row(what, f"{three:.1f} s", f"one path {one:.1f} s", f"{one / three:.0%}")
    one, three = (simulated_s(side_by_side([100] * count, 10), 10**10) for count in (1, 3))
    what = "10 GB, three paths of 100 Mb/s, simulated"
    table.add_row(what, f"{three:.0f} s", f"one path {one:.0f} s", f"{one / three:.0%}")
    console.print(table)
