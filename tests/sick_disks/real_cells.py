"""Runs cells on real daemons, in a child process that has its own mounts and process ids.

The kernel therefore removes every tmpfs and ends every daemon, however the child ends. The child
also preloads `slow_fsync.c`, which the daemons inherit.
"""

import json
import os
import shutil
import subprocess
import sys
import traceback
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import asdict
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.cli.conftest import meshd
from tests.control_groups import NoGroupsError, control_group
from tests.sick_disks.testbeds import SCARCE, RealTestbed
from tests.sick_disks.trials import Outcome, run_cell

Cell = tuple[str, str]
"""A row and a column of the table."""

ISOLATED = ("unshare", "--mount", "--pid", "--mount-proc", "--kill-child")
"""Runs a command in new namespaces."""

HERE = Path(__file__).parent
"""The folder with the source of the preloaded library."""


class UnavailableError(Exception):
    """This machine cannot give daemons a sick disk or a shortage."""


def run_on_daemons(cells: Sequence[Cell], at_once: int = 1) -> Iterator[tuple[Cell, Outcome]]:
    """Yield the outcome of each cell as soon as it has ended.

    Raises:
        UnavailableError: If no tmpfs, library or control group can be made.
    """
    with TemporaryDirectory(prefix="disks-") as folder:
        library = f"{folder}/slow_fsync.so"
        _require("mount a tmpfs", *ISOLATED, "mount", "-t", "tmpfs", "none", folder)
        _require("compile C", "cc", "-shared", "-fPIC", "-o", library, f"{HERE}/slow_fsync.c")
        _require_groups({SCARCE[column] for _, column in cells if column in SCARCE})
        # The shell is the first process of the namespace, and reaps the daemons that are killed.
        command = [*ISOLATED, "sh", "-c", '"$@"; exit', "sh", sys.executable, "-m", __name__]
        with subprocess.Popen(
            [*command, str(at_once), json.dumps(cells)],
            cwd=HERE.parents[1],
            env=os.environ | {"LD_PRELOAD": library, "TMPDIR": folder},
            stdout=subprocess.PIPE,
        ) as child:
            try:
                for _ in cells:
                    line = child.stdout.readline()
                    assert line, "the process that runs the cells has ended early"
                    (row, column), outcome = json.loads(line)
                    yield (row, column), Outcome(**outcome)
                child.wait()
            finally:
                child.kill()


def _require(purpose: str, *command: str) -> None:
    if not shutil.which(command[0]):
        raise UnavailableError(f"cannot {purpose}: {command[0]} is not installed")
    run = subprocess.run(command, capture_output=True, text=True, check=False)
    if run.returncode:
        raise UnavailableError(f"cannot {purpose}: {run.stderr.strip()}")


def _require_groups(controllers: set[str]) -> None:
    try:
        for controller in controllers:
            with control_group(controller):
                pass
    except NoGroupsError as error:
        raise UnavailableError(str(error)) from None


def _run_in_child(at_once: int, cells: list[Cell]) -> None:
    meshd("--version")  # This starts the fork server, before several threads need it.
    with ThreadPoolExecutor(at_once) as pool:
        runs = {pool.submit(run_cell, RealTestbed, *cell): cell for cell in cells}
        for run in as_completed(runs):
            if error := run.exception():
                traceback.print_exception(error)
            outcome = Outcome("error", last_error=repr(error)) if error else run.result()
            sys.stdout.write(json.dumps([runs[run], asdict(outcome)]) + "\n")
            sys.stdout.flush()


if __name__ == "__main__":
    _run_in_child(int(sys.argv[1]), json.loads(sys.argv[2]))
