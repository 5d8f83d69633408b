"""Measures what end-to-end encryption costs, against daemons of release 0.3.0 in the same run.

`python -m tests.bench.cipher_cost [ROUNDS]` alternates between two lines of daemons, one of each
release. Each daemon's CPU time is disturbed less by other load than the elapsed time is.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from statistics import median

import psutil
from rich.console import Console
from rich.table import Table

from tests.bench.measure import ROOT
from tests.node.recording.relayed_secrets import reaches
from tests.patience import HUNG_S, until
from tests.released.mixed_mesh import MixedMesh

BLOB_MB = 32
"""Size of each blob that is fetched through the relay."""

BLOBS_PER_ROUND = 4
"""Number of blobs that each line fetches in a round. A fetch is short, and so more noisy."""

PACKETS = 6_000
"""Number of packets that are sent through the relay in each round."""

NAMES = ("source", "relay", "destination")
"""The daemons of one line, in order."""


def cpu_s(mesh: MixedMesh) -> dict[str, float]:
    return {name: sum(psutil.Process(mesh.facts[name]["pid"]).cpu_times()[:2]) for name in NAMES}


def start(mesh: MixedMesh, *, released: bool) -> None:
    for name in NAMES:
        mesh.start(name, released=released)
    for end in ("source", "destination"):
        mesh.client(end).post("/v1/connect", address=mesh.address("relay"))
    until(partial(reaches, mesh.folder / "destination", "source"), HUNG_S)


def blob(mesh: MixedMesh) -> dict[str, float]:
    """Return the CPU seconds that each daemon spends on a megabyte, and the time that it takes."""
    cid = mesh.client("source").put_blob(os.urandom(BLOB_MB * 1_000_000))
    before = cpu_s(mesh)
    began = time.perf_counter()
    fetch = mesh.client("destination").lines_of(f"/v1/blobs/{cid}/fetch", node="source")
    with closing(fetch) as rows:
        assert next(row for row in rows if row["event"] != "progress")["event"] == "stored"
    used = {name: after - before[name] for name, after in cpu_s(mesh).items()}
    used["elapsed"] = time.perf_counter() - began
    return {name: seconds / BLOB_MB for name, seconds in used.items()}


def packets(mesh: MixedMesh, *, released: bool) -> dict[str, float]:
    """Return the CPU seconds that each daemon spends on a packet, and the time that it takes."""
    before = cpu_s(mesh)
    home = tempfile.mkdtemp(dir=mesh.folder)
    command = [sys.executable, "-m", "tests.bench.sockets", "offer", home, mesh.address("relay")]
    run = subprocess.run(
        [*command, mesh.facts["destination"]["id"], str(PACKETS)],
        cwd=mesh.tree if released else ROOT,
        env=os.environ | {"PYTHONPATH": str(ROOT)},
        stdout=subprocess.PIPE,
        check=True,
    )
    count, elapsed_s, sender_s = map(float, run.stdout.split())
    until(lambda: not mesh["relay"].status()["held_packets"], HUNG_S)
    used = {name: after - before[name] for name, after in cpu_s(mesh).items()}
    used |= {"source": sender_s, "elapsed": elapsed_s}
    return {name: seconds / count for name, seconds in used.items()}


def show(console: Console, rounds: int = 4) -> None:
    """Print the median CPU time of each daemon, and the median of each round's ratio."""
    seconds: dict[str, dict[bool, list[float]]] = defaultdict(lambda: {True: [], False: []})
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        meshes = {}
        for released in (True, False):
            mesh = MixedMesh(Path(folder) / str(released), "0.3.0")
            meshes[released] = stack.enter_context(closing(mesh))
            start(mesh, released=released)
        for number in range(rounds):
            order = (True, False) if number % 2 else (False, True)
            for released in order * BLOBS_PER_ROUND:
                for name, used in blob(meshes[released]).items():
                    seconds[f"1 MB of a blob, {name}"][released].append(used)
            for released in order:
                for name, used in packets(meshes[released], released=released).items():
                    seconds[f"packet of 256 B, {name}"][released].append(used)
    table = Table("time for", "0.3.0", "encrypted", "ratio", "range of ratios", box=None)
    for what, runs in seconds.items():
        ratios = [new / old for old, new in zip(runs[True], runs[False], strict=True)]
        times = (f"{median(runs[released]) * 1e6:,.0f} us" for released in (True, False))
        spread = f"{min(ratios):.2f} to {max(ratios):.2f}"
        table.add_row(what, *times, f"{median(ratios):.2f}", spread)
    console.print(table)


if __name__ == "__main__":
    show(Console(), *map(int, sys.argv[1:]))
