"""Runs a command shard: a program started without a shell, reading stdin and writing stdout."""

from __future__ import annotations

import contextlib
import os
import resource
import select
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import psutil

from meshd.base.telemetry import telemetry_environment
from meshd.core import RunShard
from meshd.host.images.paths import resolve_inside
from meshd.host.workers.child import limits
from meshd.host.workers.child.capture import OutputCapture, names_stdout
from meshd.host.workers.child.process_tree import ProcessTree
from meshd.host.workers.child.python_command import open_stdin
from meshd.host.workers.child.run_folder import RESERVED_NAMES, RunFolder, is_program
from meshd.host.workers.child.watch import SAMPLE_S, FileWatch, MemoryWatch
from meshd.host.workers.sandbox.confinement import Confinement, confining
from meshd.host.workers.sandbox.image_root import ImageRoot
from protocols.errors import MeshError

_SWEEPS_MAX = 500
"""Maximum number of rounds of killing a command's leftover processes, which may keep forking."""

_PEAK_UNIT_BYTES = 1 if sys.platform == "darwin" else 1024
"""The unit of `ru_maxrss` in getrusage(2)."""

_PEAK_MARGIN = 1.1
"""Factor by which a command's peak memory must exceed its worker's to be the command's own."""

_TREE = ProcessTree()
"""The descendants of this worker, which are the processes of the command that it is running."""

_SWEEP_S = 0.002
"""Delay between killing a command's leftover processes and reaping them."""


_DENIALS = ("Permission denied", "Read-only file system", "Operation not permitted")
"""The errors with which the sandbox stops a command, as programs print them."""

_FOREIGN_CALL = (-signal.SIGSYS, 128 + signal.SIGSYS)
"""The exit status of a program that the seccomp filter has killed, and of a shell that ran it."""

_FOREIGN_CALL_ADVICE = (
    "; --sandbox strict stops a 32-bit program with SIGSYS at its first system call, because it "
    "can filter only 64-bit calls: send a 64-bit build, or use a node with --sandbox basic"
)
"""The explanation that follows such an exit status under `strict`."""


def run(
    shard: RunShard,
    folder: RunFolder,
    target: Path,
    files: FileWatch,
    confinement: Confinement | None,
) -> None:
    """Run a shard's command in `folder` with stdout sent to `target`, then kill any leftovers.

    Raises:
        MeshError: "command-failed" if the command cannot start or fails, with the last lines of its
            stderr; "memory-limit" or a code of `files` if it was killed at a limit; "bad-input" if
            there is no command.
    """
    if not shard.command:
        raise MeshError("bad-input", "a command shard needs a command")
    with contextlib.ExitStack() as cleanup:
        capture = OutputCapture(cleanup)
        process = _start(shard, folder, target, capture, confinement)
        try:
            status = _supervise(process, capture, MemoryWatch(shard.memory_bytes), files)
        finally:
            _kill_group(process.pid)
            process.kill()  # in case it has left its group
            process.wait()
            kill_descendants()
            capture.drain()
        if status:
            reason = _reason(status)
            if status in _FOREIGN_CALL and confinement is not None and confinement.strict:
                reason += _FOREIGN_CALL_ADVICE
            raise _failure(reason + folder.stderr_tail(), confinement)
        capture.check()


def _start(
    shard: RunShard,
    folder: RunFolder,
    target: Path,
    capture: OutputCapture,
    confinement: Confinement | None,
) -> subprocess.Popen[bytes]:
    """Open a command's streams and start it, or raise MeshError "command-failed"."""
    image = confinement.image if confinement is not None else None
    try:
        if image is not None:
            _check_sent_folders(folder.work, image)
        with open_stdin(shard, folder.stdin) as stdin:
            # Programs in images expect a pipe, and many link their log files to /dev/stdout.
            is_piped = image is not None or names_stdout(shard.command, folder.work)
            streams = (stdin.fileno(), *capture.open(target, folder.stderr, is_piped=is_piped))
            with confining(confinement, streams) as confine:
                return _spawn(shard, folder.work, streams, confine, image)
    except (OSError, subprocess.SubprocessError, ValueError) as error:
        message = f"cannot run {shard.command[0]!r}: {error}"
        if isinstance(error, FileNotFoundError):
            lacks = "image lacks the program, or" if image else "node lacks"
            message += f"; the {lacks} the interpreter that the program names"
        raise _failure(message, confinement) from None


def _check_sent_folders(folder: Path, image: ImageRoot) -> None:
    """Raise ValueError if a job's folder would hide a link such as /lib, which programs need."""
    for path in folder.iterdir():
        covered = image.own_working_dir / path.name
        if path.name not in RESERVED_NAMES and path.is_dir() and covered.is_symlink():
            raise ValueError(
                f"the job's folder {path.name}/ would hide a link of the image; rename it"
            )


def _failure(message: str, confinement: Confinement | None) -> MeshError:
    """Return the error of a failed command, which names the sandbox if that may be the cause."""
    if confinement is not None and any(denial in message for denial in _DENIALS):
        level = "strict" if confinement.strict else "basic"
        message += f" (the node runs commands with --sandbox {level})"
    return MeshError("command-failed", message)


def _supervise(
    process: subprocess.Popen[bytes], capture: OutputCapture, memory: MemoryWatch, files: FileWatch
) -> int:
    """Wait for a command and return its exit status, or raise MeshError when it exceeds a limit."""
    due = time.monotonic() + SAMPLE_S
    with _exit_waiter(process.pid, list(capture.pipes)) as wait:
        while not (ended := os.wait4(process.pid, os.WNOHANG))[0]:
            wait(max(0.0, due - time.monotonic()))
            capture.drain()
            if time.monotonic() >= due:
                pids = _TREE.pids()
                memory.sample(pids)
                files.sample(pids)
                due = time.monotonic() + SAMPLE_S
    _, status, usage = ended
    process.returncode = os.waitstatus_to_exitcode(status)
    # The kernel's high-water mark reveals a peak between two samples. It starts at the size of this
    # worker, from which the command was forked.
    if usage.ru_maxrss > resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * _PEAK_MARGIN:
        memory.check_process(usage.ru_maxrss * _PEAK_UNIT_BYTES)
    return process.returncode


@contextlib.contextmanager
def _exit_waiter(pid: int, pipes: list[int]) -> Iterator[Callable[[float], object]]:
    """Yield a function that waits until a child exits, a pipe has data or a timeout has passed.

    The child is not reaped. Without pidfd_open(2), the function polls with exponential backoff.
    """
    try:
        descriptor = os.pidfd_open(pid)
    except (AttributeError, OSError):  # macOS, or Linux before 5.3
        pauses = (0.0002 * 1.3**step for step in range(20))
        yield lambda timeout_s: select.select(pipes, [], [], next(pauses, timeout_s))
        return
    try:
        yield lambda timeout_s: select.select([descriptor, *pipes], [], [], timeout_s)
    finally:
        os.close(descriptor)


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


def _spawn(
    shard: RunShard,
    folder: Path,
    streams: tuple[int, int, int],
    confine: Callable[[], None],
    image: ImageRoot | None,
) -> subprocess.Popen[bytes]:
    """Start the command in a process group of its own, in its sandbox and under its rlimits."""

    def restrict() -> None:
        confine()
        limits.apply(rlimits)

    stdin, stdout, stderr = streams
    rlimits = limits.for_command(shard)
    environment = telemetry_environment() if image else limits.environment(folder)
    if shard.options.environments:  # The wheels' programs are beside the environment's Python.
        environment["PATH"] = f"{Path(shard.command[0]).parent}{os.pathsep}{environment['PATH']}"
    environment |= shard.options.env
    if image is None:
        program = _program(shard, folder, environment["PATH"])
    else:
        program = _program_in_image(shard.command[0], folder, environment["PATH"], image)
    return subprocess.Popen(
        [*program, *shard.command[1:]],
        stdin=stdin,
        stdout=stdout,
        stderr=stderr,
        cwd=folder,
        env=environment,
        process_group=0,
        # `preexec_fn` is safe here: no other thread holds a lock that this function needs.
        preexec_fn=restrict,
    )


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
    return _sent_program(name, folder)


def _program_in_image(name: str, folder: Path, search_path: str, image: ImageRoot) -> list[str]:
    """Return the start of argv, as `_program` does. The child searches the image's PATH itself."""
    if name.startswith("/") or ".." in name.split("/") or not (folder / name).is_file():
        return [name]
    tree = Path(os.fsdecode(image.tree))
    places = [] if "/" in name else search_path.split(os.pathsep)
    is_on_path = any((tree / resolve_inside(tree, f"{place}/{name}")).is_file() for place in places)
    return [name] if is_on_path else _sent_program(name, folder)


def _sent_program(name: str, folder: Path) -> list[str]:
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
