"""Measures the CPU time in which real daemons store and fetch a large file, beside kubo.

Each figure adds up the command and both daemons, which are linked over loopback. The two systems
take turns with the same files. kubo is left out unless `ipfs` is on the PATH.
"""

from __future__ import annotations

import json
import os
import resource
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median
from typing import NamedTuple

import psutil
from rich.console import Console
from rich.table import Table

from meshd.host.adapters.terminal import working
from tests import patience
from tests.bench.line import MESHD, line
from tests.bench.measure import ROOT
from tests.interop.kubo_daemon import running_kubo

FILE_MB = 200
"""Size of each file."""

TURNS = 3
"""Number of files that each system stores and fetches."""


class Cost(NamedTuple):
    """The CPU time of all processes during one command, and the command's duration."""

    cpu_s: float
    seconds: float


class Pair(NamedTuple):
    """Two linked daemons. `put` stores a file at the first, and `fetch` copies it to the second."""

    pids: Sequence[int]
    put: Callable[[str], str]
    fetch: Callable[[str], str]

    def costs(self, file: Path) -> tuple[Cost, Cost]:
        """Return the costs of a put and of a fetch of this file."""
        cid, put = self._measure(self.put, str(file))
        return put, self._measure(self.fetch, cid)[1]

    def _measure(self, command: Callable[[str], str], argument: str) -> tuple[str, Cost]:
        before_s = self._cpu_s()
        began = time.perf_counter()
        output = command(argument)
        return output, Cost(self._cpu_s() - before_s, time.perf_counter() - began)

    def _cpu_s(self) -> float:
        daemons_s = sum(sum(psutil.Process(pid).cpu_times()[:2]) for pid in self.pids)
        return daemons_s + sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])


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


@contextmanager
def meshd_pair(folder: Path, tree: Path = ROOT) -> Iterator[Pair]:
    """Run two linked daemons of meshd from a source tree."""
    with line(folder, 2, tree=tree) as mesh:

        def blob(number: int, *words: str) -> str:
            return _output(*MESHD, "blob", *words, "--home", mesh.home(number), cwd=tree)

        yield Pair(
            [facts["pid"] for facts in mesh.facts],
            lambda file: blob(0, "put", file),
            lambda cid: blob(1, "get", cid, "--from", "n0", "--json"),
        )


@contextmanager
def kubo_pair(folder: Path) -> Iterator[Pair]:
    """Run two linked daemons of kubo."""
    with running_kubo(folder / "kubo-0") as first, running_kubo(folder / "kubo-1") as second:
        address = json.loads(_output("ipfs", "id", env=first.environment))["Addresses"][0]
        _output("ipfs", "swarm", "connect", address, env=second.environment)
        yield Pair(
            [first.pid, second.pid],
            lambda file: _output("ipfs", "add", "-Q", "--raw-leaves", file, env=first.environment),
            lambda cid: _output("ipfs", "pin", "add", cid, env=second.environment),
        )


def median_costs(pairs: Sequence[Pair], file: Path) -> tuple[list[Cost], list[Cost]]:
    """Return the median cost of a put for each pair, and that of a fetch. This writes `file`."""
    turns = []
    for turn in range(TURNS):
        with file.open("wb") as data:
            data.writelines(os.urandom(10**6) for _ in range(FILE_MB))
            data.write(bytes(turn))  # A put also hashes in the client if its size is not new.
        turns.append([pair.costs(file) for pair in pairs])

    def medians(step: int) -> list[Cost]:
        samples = ([turn[index][step] for turn in turns] for index in range(len(pairs)))
        return [Cost(*map(median, zip(*costs, strict=True))) for costs in samples]

    return medians(0), medians(1)


def show(console: Console) -> None:
    """Print the rate and the CPU time of a put and of a fetch, and the ratio to kubo's CPU time."""
    systems = [meshd_pair, kubo_pair] if shutil.which("ipfs") else [meshd_pair]
    with working("storing and fetching files"), ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        pairs = [stack.enter_context(system(folder)) for system in systems]
        costs = median_costs(pairs, folder / "file")
    table = Table(f"a file of {FILE_MB} MB", "rate", "CPU time", "kubo's", "ratio", box=None)
    for what, (ours, *kubo) in zip(("put", "fetch"), costs, strict=True):
        cpu = [f"{cost.cpu_s * 1_000 / FILE_MB:.1f} s/GB" for cost in (ours, *kubo)]
        ratio = f"{ours.cpu_s / kubo[0].cpu_s:.2f}" if kubo else "not installed"
        table.add_row(what, f"{FILE_MB / ours.seconds:.0f} MB/s", *cpu, ratio)
    console.print(table)
