"""Runs a command shard: a program started without a shell, reading stdin and writing stdout."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import time
from pathlib import Path

import psutil

from meshd.core import RunShard
from meshd.workers.child import limits
from meshd.workers.child.run_folder import RunFolder, is_program
from protocols.errors import MeshError

_SWEEPS_MAX = 500
"""Maximum number of rounds of killing a command's leftover processes, which may keep forking."""

_SWEEP_S = 0.002
"""Delay between killing a command's leftover processes and reaping them."""


def run(shard: RunShard, folder: RunFolder, target: Path) -> None:
    """Run a shard's command in `folder` with stdout sent to `target`, then kill any leftovers.

    No file that the command writes may be larger than the shard's output limit.

    Raises:
        MeshError: "command-failed" if the command cannot start or fails, with the last lines of its
            stderr; "output-limit" if it writes too much; "bad-input" if there is no command.
    """
    if not shard.command:
        raise MeshError("bad-input", "a command shard needs a command")
    try:
        with (
            folder.stdin.open("rb") as stdin,
            target.open("wb") as stdout,
            folder.stderr.open("wb") as stderr,
        ):
            status = _spawn(shard, folder.work, stdin.fileno(), stdout.fileno(), stderr.fileno())
    except (OSError, subprocess.SubprocessError, ValueError) as error:
        message = f"cannot run {shard.command[0]!r}: {error}"
        if isinstance(error, FileNotFoundError):
            message += "; the node lacks the interpreter that the program names"
        raise MeshError("command-failed", message) from None
    finally:
        kill_descendants()
    if target.stat().st_size > shard.output_bytes_max or status == -signal.SIGXFSZ:
        message = f"the command wrote more than its limit of {shard.output_bytes_max} bytes"
        raise MeshError("output-limit", message)
    if status:
        text = folder.stderr_tail()
        # The only sign that the command hit its memory limit is what it wrote to stderr.
        if limits.is_out_of_memory(text):
            text += f" (it may have hit memory_mb = {shard.memory_bytes >> 20})"
        raise MeshError("command-failed", _reason(status) + text)


def kill_descendants() -> None:
    """Kill and reap every descendant of this process, including adopted orphans on Linux."""
    try:
        os.waitpid(-1, os.WNOHANG)
    except ChildProcessError:  # no children, so skip the scan of the machine's processes
        return
    me = psutil.Process()
    for _ in range(_SWEEPS_MAX):
        descendants = me.children(recursive=True)
        if not descendants:
            return
        for process in descendants:
            _kill_group(process.pid)
            with contextlib.suppress(psutil.Error):
                process.kill()
        time.sleep(_SWEEP_S)
        with contextlib.suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass


def _spawn(shard: RunShard, folder: Path, stdin: int, stdout: int, stderr: int) -> int:
    """Run the command under its resource limits, and return its exit status."""
    rlimits = limits.for_command(shard)
    environment = limits.environment(folder) | shard.options.env
    process = subprocess.Popen(
        [*_program(shard, folder, environment["PATH"]), *shard.command[1:]],
        stdin=stdin,
        stdout=stdout,
        stderr=stderr,
        cwd=folder,
        env=environment,
        process_group=0,
        # `preexec_fn` is safe here: no other thread holds a lock that this function needs.
        preexec_fn=lambda: limits.apply(rlimits),
    )
    status = process.wait()
    _kill_group(process.pid)
    return status


def _program(shard: RunShard, folder: Path, search_path: str) -> list[str]:
    """Return the start of argv, preferring a program on the PATH to a file sent with the job.

    A file from the job that is neither a binary nor a `#!` script is run with `/bin/sh`.

    Raises:
        MeshError: "command-failed" if the program is not found.
    """
    name = shard.command[0]
    folders = os.pathsep.join(str(folder / entry) for entry in search_path.split(os.pathsep))
    if "/" not in name and shutil.which(name, path=folders):
        return [name]
    if not (folder / name).exists():
        where = "" if "/" in name else f" in {search_path}"
        message = f"cannot run {name!r}: the node has no such program{where}"
        raise MeshError("command-failed", f"{message}; install it there, or send it in 'files'")
    if name.startswith("/"):
        return [name]
    return [f"./{name}"] if is_program(folder / name) else ["/bin/sh", f"./{name}"]  # like execvp


def _kill_group(leader: int) -> None:
    """Kill a process group, which includes a command's background processes.

    This also works on macOS, where a worker cannot adopt orphans.
    """
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.killpg(leader, signal.SIGKILL)


def _reason(status: int) -> str:
    how = f"exit code {status}" if status > 0 else f"signal {-status}, {signal.strsignal(-status)}"
    return f"the command ended with {how}"
