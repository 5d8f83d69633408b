"""Compares the forwarding of this commit with that of the latest release, on real daemons.

Each runs a line of daemons, and the two take turns, so that other work on the machine hits both.
"""

import statistics
import tempfile
from contextlib import ExitStack
from pathlib import Path

from rich.console import Console
from rich.table import Table

from tests.bench.line import Line, line
from tests.bench.measure import ROOT
from tests.bench.sockets import forwarding, ping_ms, tunnelling
from tests.released.mixed_mesh import LATEST, released_tree

ROUNDS = 5
"""Number of times that each measurement is taken on each line."""

PACKETS = 5_000
"""Number of packets that the relay forwards in each round."""

TUNNEL_BYTES = 16 << 20
"""Amount of data echoed through a tunnel in each round."""


def _measure(mesh: Line, folder: Path) -> dict[str, float]:
    idle_ms = ping_ms(mesh, 2)
    rate, packet_s = forwarding(mesh, folder, PACKETS)
    before_s = _cpu_s(mesh)
    tunnel_mbps, megabyte_s = tunnelling(mesh, TUNNEL_BYTES)
    return {
        "idle round trip over two hops (ms)": idle_ms,
        "packets forwarded per second": rate,
        "relay's CPU time per packet (us)": packet_s * 1e6,
        "tunnel over two hops (Mb/s each way)": tunnel_mbps,
        "relay's CPU time per MB (ms)": megabyte_s * 1e3,
        "all daemons' CPU time per tunnelled MB (ms)": (_cpu_s(mesh) - before_s)
        * 1e9
        / TUNNEL_BYTES,
    }


def _cpu_s(mesh: Line) -> float:
    return sum(sum(mesh.process(number).cpu_times()[:2]) for number in range(len(mesh.facts)))


def _with_range(values: list[float]) -> str:
    median, least, most = (
        f"{value:,.{2 if value < 10 else 0}f}"
        for value in (statistics.median(values), min(values), max(values))
    )
    return f"{median} ({least} to {most})"


def compare(console: Console, trees: dict[str, Path]) -> None:
    """Print the median and the range of each measurement, for source trees given by name."""
    rounds: dict[str, list[dict[str, float]]] = {name: [] for name in trees}
    with ExitStack() as stack:
        folders = {name: Path(stack.enter_context(tempfile.TemporaryDirectory())) for name in trees}
        lines = {
            name: stack.enter_context(line(folders[name], 3, tree=trees[name])) for name in trees
        }
        for number in range(ROUNDS):
            for name in reversed(trees) if number % 2 else trees:
                rounds[name].append(_measure(lines[name], folders[name]))
    table = Table(f"median of {ROUNDS} (range)", *trees, box=None)
    for label in next(iter(rounds.values()))[0]:
        table.add_row(label, *(_with_range([row[label] for row in rounds[name]]) for name in trees))
    console.print(table)


def show(console: Console) -> None:
    """Print the latency, packet rate and tunnel rate of the latest release and this commit."""
    compare(console, {f"release {LATEST}": released_tree(LATEST), "this commit": ROOT})
