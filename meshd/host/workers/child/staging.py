"""Runs a shard in a confined worker, which can write only to its own folder."""

import shutil
from collections.abc import Callable
from pathlib import Path

from meshd.core.shard_runs import ShardFinished
from meshd.host.adapters.file_copy import COPY_BYTES
from meshd.host.workers.pipe import Assignment
from meshd.host.workers.sandbox.opened import DaemonFiles

STAGED_OUTPUT = "output"
"""Name of the file, in a confined worker's folder, that receives a shard's output at first."""


def run_staged(
    run: Callable[[Assignment], ShardFinished], assignment: Assignment, files: DaemonFiles
) -> ShardFinished:
    """Run a shard with its output in the working directory, then copy that to the daemon's file."""
    staged = Path.cwd() / STAGED_OUTPUT
    staged.unlink(missing_ok=True)
    finished = run(assignment._replace(output=str(staged)))
    try:
        if finished.code == "ok" and finished.data is None:
            with staged.open("rb") as source, files.write(assignment.output) as target:
                shutil.copyfileobj(source, target, COPY_BYTES)
    except OSError as error:
        message = f"a worker cannot read or write: {error}"
        finished = ShardFinished(finished.run, "store-failed", message, wall_ns=finished.wall_ns)
    shard = assignment.shard
    is_read_by_pool = shard.options.live_output or (shard.kind == "wasm" and finished.code != "ok")
    if finished.data is None and not is_read_by_pool:
        staged.unlink(missing_ok=True)
    return finished
