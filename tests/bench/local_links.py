"""Compares the delay and the rate of a slowed link of `meshd local` with those that were set."""

import os
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path

from rich.console import Console
from rich.table import Table

from meshd.client.connection import Client
from meshd.client.local_mesh import local_folder, node_home

SHAPES = ((100, 1.0), (100, 10.0), (10, 20.0), (50, 0.2))
"""The one-way delay in ms and the rate in Mb/s of each trial."""

TRANSFER_S = 20
"""Time that each blob would take at exactly the set rate."""


def _one_way_ms(client: Client) -> float:
    pings = client.post("/v1/ping", node="node-2", count=11, interval_s=0.1)["pings"]
    return float(statistics.median(ping["measured_rtt_ms"] for ping in pings) / 2)


def _fetch_s(client: Client, cid: str) -> float:
    began = time.monotonic()
    with closing(client.lines_of(f"/v1/blobs/{cid}/fetch", node="node-2")) as rows:
        last = next(row for row in rows if row["event"] != "progress")
    assert last["event"] == "stored", last
    return time.monotonic() - began


def compare(console: Console) -> None:
    """Print half a ping's round trip before the rate is limited, and then the rate of a blob."""

    def local(*words: str) -> None:
        command = [sys.executable, "-m", "meshd.cli", "local", *words, "--home", home]
        subprocess.run(command, capture_output=True, check=True)

    table = Table("set delay", "measured", "set rate", "share that a blob reaches", box=None)
    with tempfile.TemporaryDirectory() as home:
        try:
            local("up", "2")
            sink, source = (Client(node_home(local_folder(Path(home)), n)) for n in (1, 2))
            for delay_ms, rate_mbps in SHAPES:
                cid = source.put_blob(os.urandom(round(TRANSFER_S * rate_mbps * 1e6 / 8)))
                local("slow", "node-1", "node-2", "--delay", f"{delay_ms}ms")
                measured = f"{_one_way_ms(sink):.1f} ms"
                local("slow", "node-1", "node-2", "--rate", f"{rate_mbps}Mb/s")
                share = TRANSFER_S / _fetch_s(sink, cid)
                table.add_row(f"{delay_ms} ms", measured, f"{rate_mbps:g} Mb/s", f"{share:.0%}")
                local("heal")
        finally:
            local("down")
    console.print(table)
