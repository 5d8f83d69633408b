"""Measures blob transfers over slow links: against plain TCP, and over one and three paths."""

import os
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from operator import sub
from pathlib import Path
from typing import NamedTuple

from rich.console import Console
from rich.table import Table

from meshd.host.adapters.terminal import working
from tests.bench.line import Line, line
from tests.bench.simulated_transfers import side_by_side, simulated_s
from tests.bench.slow_link import plain_copy_s, slow_address

LINKS = ((1, 40, 2_000_000), (50, 40, 75_000_000), (100, 150, 200_000_000))
"""The single-link cases, each as (rate in Mb/s, round-trip time in ms, blob size in bytes)."""

PATH_MBPS = 20
"""Rate of each link in the multipath case, at which five daemons need less than half a core."""

PATHS_BYTES = 60_000_000
"""Size of the blob in the multipath case."""

SIMULATED_BYTES = 300_000_000
"""Size of the simulated file, which has two parts. Nodes hash and authenticate every byte of it."""


class Fetch(NamedTuple):
    """The measurements of one blob transfer."""

    seconds: float
    cores: float
    """The CPU time of the busiest daemon divided by `seconds`. Near 1, the CPU is the limit."""


def timed_fetch(mesh: Line, at: int, data: bytes) -> Fetch:
    """Store a blob at the first daemon, and measure how daemon `at` fetches it."""
    cid = mesh.client(0).put_blob(data)
    daemons = [mesh.process(number) for number in range(len(mesh.facts))]
    before_s = [sum(daemon.cpu_times()[:2]) for daemon in daemons]
    began = time.perf_counter()
    _fetch(mesh, at, cid)
    seconds = time.perf_counter() - began
    after_s = [sum(daemon.cpu_times()[:2]) for daemon in daemons]
    return Fetch(seconds, max(map(sub, after_s, before_s)) / seconds)


def _fetch(mesh: Line, at: int, cid: str) -> None:
    with closing(mesh.client(at).lines_of(f"/v1/blobs/{cid}/fetch", node="n0")) as rows:
        end = next(row for row in rows if row["event"] != "progress")
    assert end["event"] == "stored", end


@contextmanager
def slowly_joined(
    mesh: Line, mbps: float, rtt_ms: float, on_crossed: Callable[[int], None] = lambda size: None
) -> Iterator[None]:
    """Join the first two daemons by an emulated slow link, as `slow_address` makes it."""
    with slow_address(mesh.facts[0]["addresses"][0], mbps, rtt_ms, on_crossed) as address:
        mesh.client(1).post("/v1/connect", address=address)
        mesh.until(lambda: mesh.reaches(1, 0) and mesh.reaches(0, 1))
        yield


@contextmanager
def slow_pair(mbps: float, rtt_ms: float, tree: Path | None = None) -> Iterator[Line]:
    """Run two daemons that are joined by an emulated slow link."""
    with tempfile.TemporaryDirectory() as folder, line(Path(folder), 1, tree=tree) as mesh:
        mesh.start(1)
        with slowly_joined(mesh, mbps, rtt_ms):
            yield mesh


def over_slow_link(size: int, mbps: float, rtt_ms: float) -> Fetch:
    """Measure the fetch of a blob between two daemons over an emulated slow link."""
    with slow_pair(mbps, rtt_ms) as mesh:
        return timed_fetch(mesh, 1, os.urandom(size))


def pings_beside_fetch(tree: Path, size: int, mbps: float | None) -> list[float]:
    """Return the round trips of pings, in ms, during a fetch over a slow link or over loopback."""
    round_trips: list[float] = []
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        pair = slow_pair(mbps, 40, tree) if mbps else line(folder, 2, tree=tree)
        mesh = stack.enter_context(pair)
        cid = mesh.client(0).put_blob(os.urandom(size))
        fetch = stack.enter_context(ThreadPoolExecutor(1)).submit(_fetch, mesh, 1, cid)
        while not fetch.done():
            report = mesh.client(0).post("/v1/ping", node="n1", count=3, interval_s=0.05)
            round_trips += [row["measured_rtt_ms"] for row in report["pings"] if row["ok"]]
        fetch.result()
    return round_trips


def over_relays(size: int) -> tuple[Fetch, Fetch]:
    """Measure the fetch of a blob through one relay, and through three parallel relays."""
    rate = "--emulate-rate-mbps", str(PATH_MBPS)
    with tempfile.TemporaryDirectory() as folder, line(Path(folder), 3, *rate) as mesh:
        one = timed_fetch(mesh, 2, os.urandom(size))
        mesh.start(3, 4)
        for relay, end in ((3, 0), (3, 2), (4, 0), (4, 2)):
            mesh.client(relay).post("/v1/connect", address=mesh.facts[end]["addresses"][0])
        time.sleep(5)  # until gossip has settled
        return one, timed_fetch(mesh, 2, os.urandom(size))


def show(console: Console) -> None:
    """Print the transfer time of each case, and its speed relative to its baseline."""
    table = Table("blob transfer", "time", "baseline", "relative speed", "busiest daemon", box=None)

    def add_row(what: str, fetch: Fetch, baseline: str, baseline_s: float) -> None:
        times = f"{fetch.seconds:.1f} s", f"{baseline} {baseline_s:.1f} s"
        cpu = f"{fetch.cores:.0%} of a core" if fetch.cores else ""
        table.add_row(what, *times, f"{baseline_s / fetch.seconds:.0%}", cpu)

    for mbps, rtt_ms, size in LINKS:
        what = f"{size / 1e6:.0f} MB at {mbps} Mb/s, round trip {rtt_ms} ms"
        with working(what):
            plain_s = plain_copy_s(size, mbps, rtt_ms)
            add_row(what, over_slow_link(size, mbps, rtt_ms), "TCP", plain_s)
    what = f"{PATHS_BYTES / 1e6:.0f} MB, three paths of {PATH_MBPS} Mb/s"
    with working(what):
        one, three = over_relays(PATHS_BYTES)
        add_row(what, three, "one path", one.seconds)
    what = f"{SIMULATED_BYTES / 1e6:.0f} MB, three paths of 100 Mb/s, simulated"
    with working(what):
        worlds = (side_by_side([100] * count, 10) for count in (1, 3))
        one_s, three_s = (simulated_s(world, SIMULATED_BYTES) for world in worlds)
        add_row(what, Fetch(three_s, 0.0), "one path", one_s)
    console.print(table)
