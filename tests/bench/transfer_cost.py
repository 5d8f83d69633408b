"""Measures the CPU time in which real daemons store, fetch and process a large file, beside kubo.

Each figure adds up the command and the daemons with their workers, which are linked over loopback.
The systems take turns with the same files, and every received byte is checked outside the measured
time. kubo is left out unless `ipfs` is on the PATH.
"""

import hashlib
import json
import os
import resource
import shutil
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from statistics import median
from typing import NamedTuple, Protocol

import psutil
from rich.console import Console
from rich.table import Table

from meshd.host.adapters.terminal import working
from tests import patience
from tests.bench.line import MESHD, Line, line
from tests.bench.measure import ROOT
from tests.bench.transfers import pings_beside_fetch
from tests.interop.kubo_daemon import running_kubo
from tests.released.mixed_mesh import LATEST, released_tree

FILE_MB = 500
"""Size of each file."""

TURNS = 3
"""Number of times that each system does each kind of work."""

PING_LINKS = {"loopback": (None, 300_000_000), "10 Mb/s": (10, 6_000_000)}
"""The links on which pings run beside a fetch, each as (rate in Mb/s, blob size in bytes)."""

PUT = "put"
FETCH = "fetch"
RELAYED_FETCH = "fetch through a relay"
JOB = "job that reads and returns it"


class Cost(NamedTuple):
    """The CPU time of all processes during one command, and the command's duration."""

    cpu_s: float
    seconds: float


class System(Protocol):
    """Some linked daemons."""

    pids: Sequence[int]

    def costs(self, file: Path) -> dict[str, Cost]:
        """Return the cost of each kind of work that the system can do. This overwrites `file`."""


class Meshd:
    """Two linked daemons of meshd, and a line of three for the fetch through a relay."""

    def __init__(self, pair: Line, three: Line, tree: Path) -> None:
        self._pair = pair
        self._three = three
        self._tree = tree
        self.pids = [facts["pid"] for facts in (*pair.facts, *three.facts)]

    def costs(self, file: Path) -> dict[str, Cost]:
        put, fetch = self._put_and_fetch(self._pair, file)
        _, relayed = self._put_and_fetch(self._three, file)
        return {PUT: put, FETCH: fetch, RELAYED_FETCH: relayed, JOB: self._job(file)}

    def _put_and_fetch(self, mesh: Line, file: Path) -> tuple[Cost, Cost]:
        last = len(mesh.facts) - 1
        pids = [facts["pid"] for facts in mesh.facts]
        _fill(file)
        cid, put = _measure(pids, lambda: self._run(mesh, 0, "blob put", file))
        fetch_words = f"blob get {cid} --from n0 --json"
        _, fetch = _measure(pids, lambda: self._run(mesh, last, fetch_words))
        assert _digest(mesh.home(last) / "blobs" / cid) == _digest(file)
        return put, fetch

    def _job(self, file: Path) -> Cost:
        """Measure a job whose output is its input without the first byte, so a new blob."""
        result = file.with_name("result")
        words = f"job run --on n1 --output-size {FILE_MB + 1}M --file {file.name} --home"
        command = [*MESHD, *words.split(), self._pair.home(0), "--", "tail", "-c", "+2", file.name]
        environment = os.environ | {"PYTHONPATH": str(self._tree)}
        _fill(file)
        pids = [facts["pid"] for facts in self._pair.facts]
        _, cost = _measure(pids, lambda: _save(command, result, environment))
        assert _digest(result) == _digest(file, skipped_bytes=1)
        return cost

    def _run(self, mesh: Line, number: int, words: str, *paths: Path) -> str:
        return _output(*MESHD, *words.split(), *paths, "--home", mesh.home(number), cwd=self._tree)


class Kubo:
    """Two linked daemons of kubo, which has no relays and no jobs."""

    def __init__(self, pids: Sequence[int], source: dict[str, str], sink: dict[str, str]) -> None:
        self.pids = pids
        self._source = source
        self._sink = sink

    def costs(self, file: Path) -> dict[str, Cost]:
        _fill(file)
        add = "ipfs", "add", "-Q", "--raw-leaves", file
        cid, put = _measure(self.pids, lambda: _output(*add, env=self._source))
        _, fetch = _measure(self.pids, lambda: _output("ipfs", "pin", "add", cid, env=self._sink))
        result = file.with_name("result")
        _save(["ipfs", "cat", cid], result, self._sink)
        assert _digest(result) == _digest(file)
        return {PUT: put, FETCH: fetch}


@contextmanager
def running_meshd(folder: Path, tree: Path) -> Iterator[Meshd]:
    """Run the daemons of meshd from a source tree."""
    flags = "--allow-command", "--blobs-max-mb", "20G"
    with (
        line(folder / "pair", 2, *flags, tree=tree) as pair,
        line(folder / "three", 3, *flags, tree=tree) as three,
    ):
        yield Meshd(pair, three, tree)


@contextmanager
def running_kubo_pair(folder: Path) -> Iterator[Kubo]:
    """Run two linked daemons of kubo."""
    with running_kubo(folder / "kubo-0") as first, running_kubo(folder / "kubo-1") as second:
        address = json.loads(_output("ipfs", "id", env=first.environment))["Addresses"][0]
        _output("ipfs", "swarm", "connect", address, env=second.environment)
        yield Kubo([first.pid, second.pid], first.environment, second.environment)


def _fill(file: Path) -> None:
    """Write random data, and wait for the disk, so that no measurement pays for this."""
    with file.open("wb") as data:
        data.writelines(os.urandom(10**6) for _ in range(FILE_MB))
        data.write(bytes(1 + int.from_bytes(os.urandom(2))))  # A known size costs a put more.
    os.sync()


def _digest(file: Path, skipped_bytes: int = 0) -> bytes:
    with file.open("rb") as data:
        data.seek(skipped_bytes)
        return hashlib.file_digest(data, "sha256").digest()


def _measure(pids: Sequence[int], command: Callable[[], str | None]) -> tuple[str, Cost]:
    before_s = _cpu_s(pids)
    began = time.perf_counter()
    output = command()
    seconds = time.perf_counter() - began
    return output or "", Cost(_cpu_s(pids) - before_s, seconds)


def _cpu_s(pids: Sequence[int]) -> float:
    """Return the CPU time of the finished commands, and of some daemons with their descendants."""
    total_s = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    for daemon in map(psutil.Process, pids):
        for process in (daemon, *daemon.children(recursive=True)):
            with suppress(psutil.NoSuchProcess):
                total_s += sum(process.cpu_times()[:4])
    return total_s


def peak_mib(pid: int) -> float:
    """Return the highest resident memory of a process, or the present one outside Linux."""
    status = Path(f"/proc/{pid}/status")
    if not status.exists():
        return psutil.Process(pid).memory_info().rss / 2**20
    return int(status.read_text().partition("VmHWM:")[2].split()[0]) / 1024


def _output(*words: str | Path, env: dict[str, str] | None = None, cwd: Path = ROOT) -> str:
    done = subprocess.run(
        words,
        env=env,
        cwd=cwd,
        capture_output=True,
        text=True,
        check=False,
        timeout=patience.HUNG_S,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def _save(command: Sequence[str | Path], result: Path, environment: dict[str, str]) -> None:
    """Run a command in the folder of `result`, which receives its standard output."""
    with result.open("wb") as output:
        done = subprocess.run(
            command,
            env=environment,
            cwd=result.parent,
            stdout=output,
            stderr=subprocess.PIPE,
            check=False,
            timeout=patience.HUNG_S,
        )
    assert done.returncode == 0, done.stderr


def _print_costs(console: Console, trees: dict[str, Path]) -> None:
    """Print the medians of source trees that are given by name, and those of kubo."""
    with working("storing and fetching files"), ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        systems: dict[str, System] = {
            name: stack.enter_context(running_meshd(folder / str(number), tree))
            for number, (name, tree) in enumerate(trees.items())
        }
        if shutil.which("ipfs"):
            systems["kubo"] = stack.enter_context(running_kubo_pair(folder))
        samples: dict[str, dict[str, list[Cost]]] = defaultdict(lambda: defaultdict(list))
        turns = list(systems.items())
        for _ in range(TURNS):
            turns.reverse()  # No system always follows another's writes.
            for name, system in turns:
                for work, cost in system.costs(folder / "file").items():
                    samples[work][name].append(cost)
        peaks = [f"{max(map(peak_mib, system.pids)):.0f} MiB" for system in systems.values()]
    table = Table(f"a file of {FILE_MB} MB", *systems, box=None)
    for work, by_system in samples.items():
        table.add_row(work, *(_cell(by_system[name]) for name in systems))
    table.add_row("peak memory of a daemon", *peaks)
    console.print(table)


def _cell(costs: Sequence[Cost]) -> str:
    if not costs:
        return ""
    cpu_s, seconds = map(median, zip(*costs, strict=True))
    return f"{cpu_s * 1_000 / FILE_MB:.1f} s/GB at {FILE_MB / seconds:.0f} MB/s"


def show(console: Console) -> None:
    """Print the CPU time and the rate of each kind of work, beside kubo's."""
    _print_costs(console, {"meshd": ROOT})


def compare(console: Console) -> None:
    """Print the same beside the latest release, and the round trip of a ping beside a fetch."""
    trees = {f"release {LATEST}": released_tree(LATEST), "this commit": ROOT}
    _print_costs(console, trees)
    table = Table("ping beside a fetch: median, maximum", *trees, box=None)
    for link, (mbps, size) in PING_LINKS.items():
        with working(f"pinging beside a fetch on {link}"):
            pings = [pings_beside_fetch(tree, size, mbps) for tree in trees.values()]
        table.add_row(link, *(f"{median(each):.1f} ms, {max(each):.1f} ms" for each in pings))
    console.print(table)
