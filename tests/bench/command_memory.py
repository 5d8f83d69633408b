"""Measures the peak memory of the commands that move a user's data, on a real daemon."""

import filecmp
import os
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from rich.console import Console
from rich.table import Table

from tests.bench.line import MESHD, line

MEGABYTES = 1_000
"""Size of the file that every command reads or writes."""

COMMANDS = (
    ("blob put", "blob put data", ""),
    ("blob get", "blob get {cid} -o copy", "copy"),
    ("file publish, from standard input", "file publish - --name data", ""),
    ("job run, in and out", "job run --id big --stdin --output-size 1024 -- cat", "stdout"),
    ("job result", "job result big -o all/ --json", "all/shard-0000.out"),
    ("backup", "backup saved", ""),
    ("restore", "restore saved --home restored", ""),
)
"""Each case as its name, its arguments, and the file that must then equal the input."""

_LAUNCHER = """
import resource, subprocess, sys
subprocess.run(sys.argv[1:], stdin=open("data", "rb"), stdout=open("stdout", "wb"), check=True)
print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss)
"""
"""A small parent for each command, because on Linux a process inherits its parent's peak."""


def peak_mib(arguments: str, folder: Path, home: Path) -> float:
    """Run a command in `folder`, and return its peak resident memory."""
    command = [sys.executable, "-c", _LAUNCHER, *MESHD, *shlex.split(arguments)]
    environment = os.environ | {"MESHD_HOME": str(home)}
    run = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True)
    assert run.returncode == 0, run.stderr
    return int(run.stdout) / (1 << 20 if sys.platform == "darwin" else 1 << 10)


def peaks(folder: Path, home: Path, megabytes: int) -> Iterator[tuple[str, float]]:
    """Yield the name and the peak of each command. They all share one blob."""
    with (folder / "data").open("wb") as file:
        file.writelines([os.urandom(1_000_000)] * megabytes)
    cid = ""
    for name, arguments, copy in COMMANDS:
        peak = peak_mib(arguments.format(cid=cid), folder, home)
        cid = cid or (folder / "stdout").read_text().strip()
        if copy:
            assert filecmp.cmp(folder / "data", folder / copy, shallow=False), name
            (folder / copy).unlink()
        yield name, peak


def show(console: Console) -> None:
    """Print the peak memory of each command."""
    table = Table(f"command, with {MEGABYTES / 1_000:g} GB", "peak memory", box=None)
    with tempfile.TemporaryDirectory() as folder, line(Path(folder), 1, "--allow-command") as mesh:
        for name, peak in peaks(Path(folder), mesh.home(0), MEGABYTES):
            table.add_row(name, f"{peak:.0f} MiB")
    console.print(table)
