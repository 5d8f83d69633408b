"""Measures throughput and latency between real daemons, against py-libp2p and Yggdrasil.

`python -m tests.bench.sockets offer HOME ADDRESS NODE COUNT` runs the daemon that sends packets.
"""

import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import psutil
import trio
from rich.console import Console
from rich.table import Table

from meshd.core import PayloadOffered
from meshd.daemon.api.schema import ConnectRequest
from meshd.daemon.daemon import Daemon, DaemonEnvironment
from meshd.host.config import load_config
from protocols.types import SECOND, NodeId, PacketId
from tests.bench import yggdrasil
from tests.bench.line import Line, line
from tests.bench.measure import ROOT
from tests.bench.raw import raw_mb_s
from tests.bench.serving import echo_mbps, echo_through

BLOB_BYTES = 96_000_000
"""Size of the blob whose transfer is timed."""

RUNS = 3
"""Number of throughput measurements, of which the median is reported."""

IDLE_S = 20.0
"""Time over which the CPU use of an idle daemon is averaged."""

PACKETS = 20_000
"""Number of 256-byte packets sent to measure the forwarding rate."""

OFFERED_MAX = 512
"""Maximum number of packets that the sender has offered but the relay has not accepted."""


def bulk_mb_s(mesh: Line, hops: int) -> float:
    """Return the MB/s at which a daemon `hops` away fetches, verifies and stores a blob."""
    cid = mesh.client(0).put_blob(os.urandom(BLOB_BYTES))
    started = time.perf_counter()
    rows = mesh.client(hops).lines_of(f"/v1/blobs/{cid}/fetch", node="n0")
    for row in rows:
        assert row["event"] in ("progress", "stored"), row
        if row["event"] == "stored":
            break
    took = time.perf_counter() - started
    rows.close()
    return BLOB_BYTES / 1e6 / took


def ping_ms(mesh: Line, hops: int) -> float:
    """Return the median round-trip time of 40 pings to the daemon that is `hops` away."""
    report = mesh.client(0).post("/v1/ping", node=f"n{hops}", count=40, interval_s=0.05)
    return statistics.median(row["measured_rtt_ms"] for row in report["pings"] if row["ok"])


def cpu_share(process: psutil.Process, seconds: float) -> float:
    before = sum(process.cpu_times()[:2])
    time.sleep(seconds)
    return (sum(process.cpu_times()[:2]) - before) / seconds


def forwarding(mesh: Line, folder: Path, count: int = PACKETS) -> tuple[float, float]:
    """Send packets through the second daemon to the first, and measure the relay.

    Returns:
        The packets forwarded per second, and the relay's CPU seconds per packet. The latter is more
            reliable on a busy machine.
    """
    middle = mesh.process(1)
    before = sum(middle.cpu_times()[:2])
    expected = _arrived(mesh) + count
    command = [sys.executable, "-m", "tests.bench.sockets", "offer", str(folder / "sender")]
    command += [mesh.facts[1]["addresses"][0], mesh.facts[0]["id"], str(count)]
    environment = os.environ | {"PYTHONPATH": str(ROOT)}  # A release's tree has no tests.
    took_s = float(subprocess.check_output(command, cwd=mesh.tree or ROOT, env=environment))
    mesh.until(lambda: _arrived(mesh) >= expected)
    return count / took_s, (sum(middle.cpu_times()[:2]) - before) / count


def tunnelling(mesh: Line, size_bytes: int) -> tuple[float, float]:
    """Echo data through a tunnel from the first daemon to the third, and measure the relay.

    Returns:
        The Mb/s in each direction, and the relay's CPU seconds for each MB that it forwards.
    """
    middle = mesh.process(1)
    with echo_through(mesh.client(0), mesh.client(2), "n2") as connection:
        before = sum(middle.cpu_times()[:2])
        mbps = echo_mbps(connection, size_bytes)
        return mbps, (sum(middle.cpu_times()[:2]) - before) / (2 * size_bytes / 1e6)


def _relays(ours: yggdrasil.RelayCost, packets_per_s: float) -> Table:
    """Tabulate a daemon's cost as a relay, beside Yggdrasil's at the same packet rate."""
    table = Table("relay", "CPU time per MB", "per 256 B packet", "packets lost", box=None)
    costs = {"meshd, with custody and acknowledgements": ours}
    if not (reason := yggdrasil.missing()):
        with tempfile.TemporaryDirectory() as folder:
            cost = yggdrasil.relay_cost(Path(folder), BLOB_BYTES, PACKETS, packets_per_s)
        costs["Yggdrasil, which keeps no custody"] = cost
    for name, (megabyte_s, packet_s, lost) in costs.items():
        table.add_row(name, f"{megabyte_s * 1e3:.1f} ms", f"{packet_s * 1e6:.0f} us", f"{lost:.1%}")
    if reason:
        table.add_row(f"Yggdrasil was not measured: {reason}")
    return table


def _arrived(mesh: Line) -> int:
    """Return the number of packets that have reached the first daemon."""
    metrics = mesh.client(0).request("GET", "/metrics", None).decode()
    found = re.search(r'^meshd_told_total{event="packet-arrived"} (.+)$', metrics, re.MULTILINE)
    return round(float(found[1])) if found else 0


def show(console: Console) -> None:
    """Print the throughput, packet rate and latency of links, and the CPU use of an idle daemon."""
    with tempfile.TemporaryDirectory() as folder, line(Path(folder), 4) as mesh:
        idle = mesh.process(3)
        time.sleep(10.0)  # until gossip has settled
        share = cpu_share(idle, IDLE_S)
        one_hop_ms = ping_ms(mesh, 1)
        three_hops_ms = ping_ms(mesh, 3)
        rate, packet_s = forwarding(mesh, Path(folder))
        _, megabyte_s = tunnelling(mesh, BLOB_BYTES // 2)
        rounds = [
            (raw_mb_s(1), bulk_mb_s(mesh, 1), raw_mb_s(3), bulk_mb_s(mesh, 3)) for _ in range(RUNS)
        ]
    raw, one_hop, relayed, three_hops = (
        statistics.median(values) for values in zip(*rounds, strict=True)
    )
    table = Table("measurement", box=None)
    table.add_column("result", justify="right")
    hop_ms = (three_hops_ms - one_hop_ms) / 4
    table.add_row("raw py-libp2p stream, one hop", f"{raw:.1f} MB/s")
    for label, mb_s in (
        ("raw py-libp2p stream, three hops", relayed),
        ("blob, one hop", one_hop),
        ("blob, three hops", three_hops),
    ):
        table.add_row(label, f"{mb_s / raw:.0%} of raw")
    table.add_row("one-way latency added per hop, median", f"{hop_ms:.2f} ms")
    table.add_row("packets forwarded by one daemon", f"{rate:,.0f} /s")
    table.add_row("CPU use of an idle daemon, share of one core", f"{share:.1%}")
    console.print(table)
    console.print(_relays(yggdrasil.RelayCost(megabyte_s, packet_s, 0.0), rate))


async def _until(done: Callable[[], bool]) -> None:
    while not done():  # noqa: ASYNC110 - state machines are pure and signal no event
        await trio.sleep(0.001)


async def offer(home: Path, address: str, to: str, count: int) -> None:
    """Run a daemon that sends packets as fast as they are accepted; print the seconds taken."""
    config = load_config(home, {"name": "sender"}, {})
    daemon = Daemon(home, config, DaemonEnvironment.for_config(config))
    async with trio.open_nursery() as nursery:
        await nursery.start(daemon.shared.pool.run)
        await nursery.start(daemon.run)
        await daemon.api.links.connect(ConnectRequest(address))
        unaccepted = daemon.node.forwarder._custody.packets
        inbox = daemon.driver._inbox
        node = NodeId(to)
        router = daemon.node.router
        clock = daemon.shared.clock
        await _until(lambda: router.next_hop(node, clock.now(), (), 256) is not None)
        started = time.perf_counter()
        for number in range(count):
            await _until(lambda: len(unaccepted) + len(inbox) < OFFERED_MAX)
            packet = (PacketId(f"b{os.getpid()}.{number}"), node, "bench", bytes(256), 60 * SECOND)
            daemon.driver.post(PayloadOffered(*packet))
        await _until(lambda: not unaccepted and not inbox)
        print(time.perf_counter() - started, flush=True)  # noqa: T201 - read by the bench
        os._exit(0)


if __name__ == "__main__":
    trio.run(offer, Path(sys.argv[2]), sys.argv[3], sys.argv[4], int(sys.argv[5]))
