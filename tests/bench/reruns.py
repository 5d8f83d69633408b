"""Counts the shards that run when a pipeline is run again, in meshd and in Snakemake.

Every script appends a line to one log, so the counts do not rely on what either system reports.
Snakemake is measured if the command `snakemake` is installed.
"""

import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import TypeAlias

from rich.console import Console
from rich.table import Table

from meshd.client import Job, Mesh, Stage
from tests.bench.line import Line, line

FILES = 30
"""Number of input files with which the systems are compared."""

MANY_FILES = 1_000
"""Number of input files with which the CPU time of a run without changes is measured."""

DAEMON_OPTIONS = ("--slots=1", "--allow-command", "--sandbox=off")
"""The options of the daemons. Without a sandbox, scripts can write to the log."""

SNAKEFILE = """
NAMES = glob_wildcards("raw/{name}").name
rule total:
    input: data=expand("scaled/{name}", name=NAMES), script="total.sh"
    output: "total"
    shell: "cat {input.data} | sh {input.script} > {output}"
rule scale:
    input: data="cleaned/{name}", script="scale.sh"
    output: "scaled/{name}"
    shell: "sh {input.script} < {input.data} > {output}"
rule clean:
    input: data="raw/{name}", script="clean.sh"
    output: "cleaned/{name}"
    shell: "sh {input.script} < {input.data} > {output}"
"""

Runner: TypeAlias = Callable[[], bytes | None]
"""Runs the pipeline, and returns its total, or None if it has failed."""


class Pipeline:
    """A folder with numbered inputs, and with scripts that clean, scale and add them."""

    def __init__(self, folder: Path, files: int) -> None:
        self.folder = folder
        self._log = folder / "log"
        (folder / "raw").mkdir(parents=True)
        for number in range(1, files + 1):
            self.write_input(number, str(number))
        self._write_script("clean", "tr -d '#'")
        self._write_script("total", "awk '{ sum += $1 } END { print sum }'")
        self.scale_by(2)

    def write_input(self, number: int, text: str) -> None:
        (self.folder / "raw" / f"{number:04}").write_text(f"#{text}\n")

    def scale_by(self, factor: int) -> None:
        """Write the middle script, which fails on anything but a number."""
        self._factor = factor
        self._write_script("scale", f'read number; expr "$number" \\* {factor}')

    def _write_script(self, name: str, body: str) -> None:
        (self.folder / f"{name}.sh").write_text(f"echo {name} >> {self._log}\n{body}\n")

    def count_runs(self, run: Runner) -> int:
        """Run the pipeline, check its total, and return the number of scripts that ran."""
        self._log.write_text("")
        texts = [path.read_text().strip("#\n") for path in self.folder.glob("raw/*")]
        is_sound = all(map(str.isdigit, texts))
        expected = b"%d\n" % (self._factor * sum(map(int, texts))) if is_sound else None
        assert (total := run()) == expected, (total, expected)
        return len(self._log.read_text().split())

    def changes(self) -> Iterator[str]:
        """Make one change after another, and yield a description after each."""
        yield "first run"
        yield "no change"
        self.write_input(2, "2000")
        yield "one changed input"
        self.write_input(0, "3000")
        yield "one new input, which sorts first"
        self.scale_by(3)
        yield "a changed middle script"
        self.scale_by(5)
        self.write_input(1, "cloud")
        yield "another middle script, and an input on which it fails"
        self.write_input(1, "4000")
        yield "that input corrected"


class MeshRuns:
    """Submits a pipeline again and again. Each job reuses the previous one of its name."""

    def __init__(self, pipeline: Pipeline, daemons: Line) -> None:
        self._folder = pipeline.folder
        self._mesh = Mesh(daemons.home(0))
        self._previous: dict[str, str] = {}

    def as_stages(self) -> bytes | None:
        stages = {
            "clean": _stage("clean", inputs=("raw/*",)),
            "scale": _stage("scale", after=("clean",), takes="each"),
            "total": _stage("total", after=("scale",), takes="all"),
        }
        return self._total_of(self._submit("all", stages=stages))

    def as_jobs(self) -> bytes | None:
        """Submit three jobs at once, each of which follows the one before it."""
        clean = self._submit("clean", **_script("clean"), inputs=("raw/*",), publish="cleaned")
        scale = self._submit("scale", **_script("scale"), outputs_of=clean, publish="scaled")
        total = self._submit("total", **_script("total"), outputs_of=scale, takes="all")
        return self._total_of(total)

    def _submit(self, name: str, **keys) -> str:
        if name in self._previous:
            keys["reuse"] = self._previous[name]
        job = Job(name=name, keep_going=True, retries=0, **keys)
        self._previous[name] = self._mesh.submit(job, folder=self._folder)
        return self._previous[name]

    def _total_of(self, job: str) -> bytes | None:
        is_completed = self._mesh.wait(job)["status"] == "completed"
        return b"".join(self._mesh.result(job)) if is_completed else None


def _script(name: str) -> dict[str, tuple[str, ...]]:
    return {"command": ("sh", f"{name}.sh"), "files": (f"{name}.sh",)}


def _stage(name: str, **keys) -> Stage:
    return Stage(**_script(name), **keys)


def run_snakemake(folder: Path) -> bytes | None:
    (folder / "Snakefile").write_text(SNAKEFILE)
    command = ["snakemake", "--cores=2", "--keep-going"]
    environment = os.environ | {"XDG_CACHE_HOME": str(folder / "cache")}
    ended = subprocess.run(command, cwd=folder, env=environment, capture_output=True, check=False)
    return None if ended.returncode else (folder / "total").read_bytes()


def counts_of(pipeline: Pipeline, run: Runner) -> dict[str, int]:
    """Return the number of scripts that run after each change."""
    return {change: pipeline.count_runs(run) for change in pipeline.changes()}


def cpu_seconds(daemons: Line) -> float:
    """Return the CPU time that this process, the daemons and their descendants have used."""
    roots = [daemons.process(number) for number in range(len(daemons.facts))]
    processes = [*roots, *(child for root in roots for child in root.children(recursive=True))]
    return time.process_time() + sum(sum(each.cpu_times()[:4]) for each in processes)


def show(console: Console) -> None:
    """Print the counts of each system, and the cost of a large run without changes."""
    with tempfile.TemporaryDirectory() as text, line(Path(text), 3, *DAEMON_OPTIONS) as daemons:
        stages, jobs, rules = (Pipeline(Path(text, name), FILES) for name in "abc")
        counts = {
            "meshd, stages": counts_of(stages, MeshRuns(stages, daemons).as_stages),
            "meshd, three jobs": counts_of(jobs, MeshRuns(jobs, daemons).as_jobs),
        }
        if shutil.which("snakemake"):
            counts["Snakemake"] = counts_of(rules, partial(run_snakemake, rules.folder))
        table = Table(f"shards that run, with {FILES} files", *counts, box=None)
        for change in counts["meshd, stages"]:
            table.add_row(change, *(str(each[change]) for each in counts.values()))
        console.print(table)
        large = Pipeline(Path(text, "large"), MANY_FILES)
        run = MeshRuns(large, daemons).as_stages
        used_s = []
        for _ in range(2):
            before_s = cpu_seconds(daemons)
            large.count_runs(run)
            used_s.append(cpu_seconds(daemons) - before_s)
    console.print(
        f"Stages over {MANY_FILES:,} files: {used_s[0]:.1f} s of CPU time at first, "
        f"and {used_s[1]:.1f} s without a change."
    )
