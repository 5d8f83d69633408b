"""Times the transfers that packs cannot help, beside the latest release."""

import os
import subprocess
import tempfile
import time
import zipfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from rich.console import Console
from rich.table import Table

from meshd.host.adapters.terminal import working
from tests.bench.line import MESHD, Line, line
from tests.bench.measure import ROOT
from tests.bench.transfers import slow_pair, timed_fetch
from tests.bench.wire_bytes import downloaded_wheels, image_with, tar_of_folder
from tests.released.mixed_mesh import LATEST, released_tree

TURNS = 7
"""Number of times that each release does each kind of work."""


def _fetch_times(
    trees: Sequence[Path], mbps: float | None, make_data: Callable[[], bytes]
) -> list[list[float]]:
    """Return the times of each tree's fetches, which take turns."""
    with ExitStack() as stack:
        times: dict[Line, list[float]] = {}
        for tree in trees:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            pair = slow_pair(mbps, 40, tree) if mbps else line(folder, 2, tree=tree)
            times[stack.enter_context(pair)] = []
        for turn in range(TURNS):
            for mesh in reversed(times) if turn % 2 else times:
                times[mesh].append(timed_fetch(mesh, 1, make_data()).seconds)
    return list(times.values())


def _first_jobs(tree: Path, jobs: Sequence[Sequence[str | Path]]) -> Iterator[float]:
    """Yield the time of each command, with new daemons on loopback and an empty user's cache."""
    with (
        tempfile.TemporaryDirectory() as folder,
        line(Path(folder), 2, "--allow-command", tree=tree) as mesh,
    ):
        variables = os.environ | {"XDG_CACHE_HOME": folder, "MESHD_HOME": str(mesh.home(0))}

        def run(words: Sequence[str | Path]) -> float:
            began = time.perf_counter()
            command = [*MESHD, *words]
            subprocess.run(command, cwd=tree, env=variables, check=True, capture_output=True)
            return time.perf_counter() - began

        run(("job", "run", "--on=n1", "true"))
        yield from map(run, jobs)


def _jobs_with_numpy(inputs: Path) -> dict[str, Sequence[str | Path]]:
    """Return the commands that need NumPy as a wheel, and as the gzip layer of an image."""
    wheel, _ = downloaded_wheels(inputs, "NumPy")
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(inputs / "files")
    image = image_with(tar_of_folder(inputs / "files"), inputs / "image.tar")
    script = inputs / "script.py"
    script.write_text("import numpy\n")
    return {
        "a first job with NumPy's wheel, on loopback": ("run", "--on=n1", "--with", wheel, script),
        "the same files in an image": ("job", "run", "--on=n1", "--image", image, "/bin/true"),
    }


def show(console: Console) -> None:
    """Print the median time of each kind of work in both releases."""
    trees = released_tree(LATEST), ROOT
    text = b"".join(page.read_bytes() for page in ROOT.glob("docs/**/*.md")) * 200
    fetches = (
        ("30 MB of random bytes at 50 Mb/s", 50, lambda: os.urandom(30 * 10**6)),
        ("200 MB of random bytes on loopback", None, lambda: os.urandom(200 * 10**6)),
        ("200 MB of text on loopback", None, lambda: os.urandom(8) + text[: 200 * 10**6]),
    )
    table = Table(f"median of {TURNS} turns", "previous release", "this one", "ratio", box=None)

    def add_row(what: str, times: Sequence[Sequence[float]]) -> None:
        theirs_s, ours_s = map(median, times)
        table.add_row(what, f"{theirs_s:.2f} s", f"{ours_s:.2f} s", f"{ours_s / theirs_s:.2f}")

    for what, mbps, make_data in fetches:
        with working(what):
            add_row(what, _fetch_times(trees, mbps, make_data))
    with working("first jobs"), tempfile.TemporaryDirectory() as folder:
        jobs = _jobs_with_numpy(Path(folder))
        turns = [[list(_first_jobs(t, list(jobs.values()))) for t in trees] for _ in range(TURNS)]
    for number, what in enumerate(jobs):
        add_row(what, [[turn[side][number] for turn in turns] for side in (0, 1)])
    console.print(table)
