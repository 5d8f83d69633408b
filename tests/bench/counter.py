"""Measures a counter with three guardians on real daemons, beside three members of etcd.

Bytes are counted on the loopback interface, so the measurement runs in a network namespace of its
own if it may create one. When run as a script, it prints the rows of its table as JSON.
"""

import json
import os
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import psutil
from rich.console import Console
from rich.table import Table

from meshd.client import Job, Mesh
from tests import patience
from tests.bench.counter_clients import send_load
from tests.bench.line import line
from tests.bench.measure import ROOT
from tests.released.mixed_mesh import LATEST, released_tree

ROUNDS = 3
"""Number of times that each load is measured. The contenders take turns."""

LOADS = {1: 64, 32: 256}
"""Number of requests in one round, by the number of concurrent clients."""

RECENT_IDS = 256
"""Number of requests that fill the window of recent ids, which precede every measurement."""

ALL_IDS = 20_500
"""Number of requests after which the table of ids is full, and has begun to evict."""

PROGRAM = ("sh", "-c", "read n; echo $((n + $#))", "count")
"""The counter, which adds the number of a turn's requests to its state."""

ISOLATED = ("unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh")
"""The prefix that runs a command in a new network namespace, which has only loopback."""

COLUMNS = ("requests per second", "median latency (ms)", "CPU time (ms)", "sent (kB)")
"""The figures of one load. The last three are for one request."""


@dataclass
class ReplicatedCounter:
    """A counter on three servers, whose `send` takes the last arguments of `send_load`."""

    servers: list[psutil.Process]
    send: Callable[[int, int, int], list[float]]
    read: Callable[[], int]
    requests: int = 0

    def measure(self, clients: int, count: int) -> tuple[float, ...]:
        """Send requests, check that each has counted once, and return the figures of `COLUMNS`."""
        before = self._totals()
        latencies = self.send(clients, self.requests, count)
        wall_s, cpu_s, sent = ((b - a) / count for a, b in zip(before, self._totals(), strict=True))
        self.requests += count
        assert self.read() == self.requests
        return 1 / wall_s, 1e3 * statistics.median(latencies), 1e3 * cpu_s, sent / 1e3

    def _totals(self) -> tuple[float, float, int]:
        """Return the time, the CPU time of the servers and their children, and the bytes sent."""
        cpu_s = 0.0
        for server in self.servers:
            for process in (server, *server.children(recursive=True)):
                with suppress(psutil.NoSuchProcess):
                    cpu_s += sum(process.cpu_times()[:4])
        loopback = psutil.net_io_counters(pernic=True)["lo0" if psutil.MACOS else "lo"]
        return time.perf_counter(), cpu_s, loopback.bytes_sent


@contextmanager
def _meshd(folder: Path, tree: Path) -> Iterator[ReplicatedCounter]:
    """Run the service on a triangle of daemons from a source tree. Clients ask its leader."""
    with (
        line(folder, 3, "--allow-command", tree=tree) as daemons,
        subprocess.Popen(
            [sys.executable, "-P", "-m", "tests.bench.counter_clients", daemons.home(0)],
            env=os.environ | {"PYTHONPATH": f"{tree}{os.pathsep}{ROOT}"},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        ) as clients,
    ):

        def send(*load: int) -> list[float]:
            clients.stdin.write(json.dumps(load).encode() + b"\n")
            clients.stdin.flush()
            return json.loads(clients.stdout.readline())

        daemons.client(2).post("/v1/connect", address=daemons.facts[0]["addresses"][0])
        mesh = Mesh(daemons.home(0))
        mesh.start_service("count", Job(command=PROGRAM), guardians=3)
        yield ReplicatedCounter(
            [daemons.process(number) for number in range(3)],
            send,
            lambda: int(mesh.service("count")["text"]),
        )


@contextmanager
def _etcd(folder: Path) -> Iterator[ReplicatedCounter]:
    """Run three members of etcd. Clients put one key at the leader, and its version counts them."""
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(6)]
        hosts = [f"127.0.0.1:{each.getsockname()[1]}" for each in sockets]
    cluster = ",".join(f"e{number}=http://{hosts[3 + number]}" for number in range(3))
    with ExitStack() as stack:
        members = []
        for number in range(3):
            client, peer = (f"http://{host}" for host in hosts[number::3])
            command = [
                *("etcd", f"--name=e{number}", f"--data-dir={folder / str(number)}"),
                *(f"--listen-client-urls={client}", f"--advertise-client-urls={client}"),
                *(f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"),
                f"--initial-cluster={cluster}",
            ]
            members.append(stack.enter_context(psutil.Popen(command, stderr=subprocess.DEVNULL)))
            stack.callback(members[-1].kill)
        patience.until(lambda: any(map(_leads, hosts[:3])), patience.HUNG_S)
        leader = next(filter(_leads, hosts[:3]))
        yield ReplicatedCounter(
            members,
            partial(send_load, lambda number: _post(leader, "kv/put", key="YQ==", value="eA==")),
            lambda: int(_post(leader, "kv/range", key="YQ==")["kvs"][0]["version"]),
        )


def _leads(host: str) -> bool:
    with suppress(OSError, KeyError):
        status = _post(host, "maintenance/status")
        return status["leader"] == status["header"]["member_id"]
    return False


def _post(host: str, path: str, **body: str) -> Any:
    with closing(HTTPConnection(host, timeout=patience.HUNG_S)) as connection:
        connection.request("POST", f"/v3/{path}", json.dumps(body))
        return json.load(connection.getresponse())


def _rows(counters: dict[str, ReplicatedCounter], earlier: int) -> Iterator[list[str]]:
    """Yield the medians of each counter under each load, after `earlier` requests in all."""
    for counter in counters.values():
        counter.measure(64, earlier - counter.requests)
    for clients, count in LOADS.items():
        rounds = [
            [each.measure(clients, count) for each in counters.values()] for _ in range(ROUNDS)
        ]
        for name, *results in zip(counters, *rounds, strict=True):
            medians = map(statistics.median, zip(*results, strict=True))
            yield [name, f"{earlier:,}", str(clients), *(f"{each:,.1f}" for each in medians)]
        if len(counters) == 2:
            ratios = ([new / old for old, new in zip(*each, strict=True)] for each in rounds)
            medians = map(statistics.median, zip(*ratios, strict=True))
            yield ["ratio", f"{earlier:,}", str(clients), *(f"{each:.2f}" for each in medians)]


def _measure(trees: dict[str, str], fills: list[int], with_etcd: bool) -> list[list[str]]:
    """Return the rows of the table. etcd runs apart, or its heartbeats would count for meshd."""
    with ExitStack() as stack:
        counters = {}
        for name, tree in trees.items():
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            counters[name] = stack.enter_context(_meshd(folder, Path(tree)))
        rows = [row for earlier in fills for row in _rows(counters, earlier)]
    if with_etcd:
        with tempfile.TemporaryDirectory() as text, _etcd(Path(text)) as counter:
            rows += _rows({"etcd": counter}, RECENT_IDS)
    return rows


def _show(console: Console, trees: dict[str, Path], *fills: int) -> None:
    has_etcd = shutil.which("etcd") is not None
    is_isolated = _can_isolate()
    plan = json.dumps([trees, fills, has_etcd], default=str)
    command = [*(ISOLATED if is_isolated else ()), sys.executable, "-m", __name__, plan]
    table = Table("counter", "earlier requests", "clients", *COLUMNS, box=None)
    for row in json.loads(subprocess.check_output(command, cwd=ROOT)):
        table.add_row(*row)
    console.print(table)
    if not has_etcd:
        console.print("etcd was not measured: install it, or add it to PATH.")
    if not is_isolated:
        console.print(
            "The bytes include other programs' traffic on loopback: run as root on Linux."
        )


def _can_isolate() -> bool:
    if not shutil.which("unshare"):
        return False
    return not subprocess.run([*ISOLATED, "true"], capture_output=True, check=False).returncode


def show(console: Console) -> None:
    """Print the cost of a request to a young service, and to etcd."""
    _show(console, {"meshd": ROOT}, RECENT_IDS)


def show_full(console: Console) -> None:
    """Print the cost of a request before and after the service's table of ids has filled up."""
    _show(console, {"meshd": ROOT}, RECENT_IDS, ALL_IDS)


def compare(console: Console) -> None:
    """Print the cost of a request in the latest release and in this commit."""
    _show(console, {f"release {LATEST}": released_tree(LATEST), "this commit": ROOT}, RECENT_IDS)


if __name__ == "__main__":
    print(json.dumps(_measure(*json.loads(sys.argv[1]))))  # noqa: T201 - read by the bench
