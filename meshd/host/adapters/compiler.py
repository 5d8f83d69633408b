"""Compiles the Numba kernels, either ahead of their first use or in the background.

The installation compiles ahead by running `python -m meshd.host.adapters.compiler`. With
`--lattice`, that also compiles the kernels of the link policy `lattice`. A daemon waits for the
compiler too, so that compilation delays no timer. A short command does not wait: it interprets the
kernels (`meshd/orbits/kernels/interpreter.py`) while a child process fills the cache. A simulation
compiles only the kernels that it calls.
"""

import fcntl
import math
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import BinaryIO

from meshd.base.child_python import python_command
from meshd.base.watchdog import REPORT_S
from meshd.host.adapters.processes import usable_cores
from meshd.host.adapters.terminal import print_notice
from meshd.orbits.kernels import Kernel, all_kernels, entry_points
from meshd.orbits.kernels.cache import cache_folder, cache_roots, cached_kernels, is_warm, mark_warm
from meshd.orbits.kernels.interpreter import KernelInterpreter
from meshd.orbits.lattice.kernels import KERNELS, PACKAGE
from meshd.orbits.lattice.warm_up import compile_lattice
from meshd.queries import warm_up

_BUDGET_S = 6.0
"""CPU time for which a command interprets kernels, about what compiling one route's would take."""

_BACKGROUND_S = 900.0
"""Time after which a background compiler gives up. What it has compiled by then stays cached."""

_NICENESS = 19
"""The lowest scheduling priority, at which a background compiler uses only idle cores."""

_PATIENCE_S = 180.0
"""Time for which a process waits for another one's compiler, which may have been suspended."""

_WATCH_S = 0.5
"""Interval at which a compiler checks whether it is still wanted, or whether its turn has come."""

_LOCK = "compiling"
"""Name of the file in a cache directory that is locked while a compiler fills the directory."""

_TURN = "foreground"
"""Name of the file in a cache directory that foreground compilers lock, to run one at a time."""

_HALVES = (
    (warm_up.compile_plans, warm_up.compile_tables, warm_up.compile_iridium_timeline),
    (warm_up.compile_routes,),
)
"""The work of `warm_up.compile_all`, for two processes that take about equally long."""

_PRELUDE = "import gc; gc.set_threshold(200_000, 50, 100)"
"""Code that a compiling child runs first. Garbage collection would take a tenth of its time."""


def compile_kernels(report: Callable[[str], None]) -> None:
    """Compile all Numba kernels unless they are cached, passing progress messages to `report`."""
    Kernel.first_tier = None
    if is_warm():
        return
    _warn_without_cache(report)
    report("compiling the kernels: about half a minute of CPU time")
    with _progress(report), _in_foreground(None, report):
        if cache_folder() is not None and not is_warm():
            with _children(_HALVES if usable_cores() > 1 else [[warm_up.compile_all]]):
                pass
        _complete(None)
    report("the kernels are compiled")


def compile_on_demand(report: Callable[[str], None]) -> None:
    """Let this process compile only the kernels that it calls, and report each one.

    This suits a command that has no deadline, and no worker processes that would repeat the work.
    """
    if not is_warm():
        _warn_without_cache(report)
        Kernel.first_tier = _OnDemand(0.0, partial(_announce, report), time.thread_time)


def compile_lattice_kernels(report: Callable[[str], None]) -> None:
    """Compile the kernels of the link policy `lattice`, or load them from their cache.

    They are not part of the installation, because most users never need them.
    """
    Kernel.first_tier = None
    if is_warm(PACKAGE):
        compile_lattice()
        return
    with _compiling_lattice(report):
        pass


def prepare_kernels(
    report: Callable[[str], None], package: Path | None = None, budget_s: float = _BUDGET_S
) -> None:
    """Let this process use the kernels at once, even if they have not been compiled yet.

    Small calls are then interpreted, for `budget_s` of CPU time at most. Any other call compiles
    only the kernel that it needs. Meanwhile, a child process fills the cache for later commands.

    Args:
        report: Callback for notices about compilation.
        package: `PACKAGE` for the kernels of the lattice, or None for all the others.
        budget_s: Ignored if an earlier call has already given this process a budget. If it is
            infinite, the child compiles the demo's searches before it lowers its priority.
    """
    if is_warm(package) or isinstance(Kernel.first_tier, _OnDemand):
        return
    if cache_folder(package) is None:
        (compile_lattice_kernels if package else compile_kernels)(report)
        return
    announce = partial(_announce, report)
    Kernel.first_tier = Kernel.first_tier or KernelInterpreter(budget_s, announce, time.thread_time)
    if _start_in_background(package, is_urgent=budget_s == math.inf):
        report("compiling the kernels in the background, once; until then, commands are slower")


def compile_demo_kernels(report: Callable[[str], None]) -> None:
    """Load the kernels that the main demo calls, or interpret them until they are compiled.

    This is not enough for a daemon that takes requests from users, who can ask for anything.
    """
    prepare_kernels(report, budget_s=math.inf)  # compiling would block the daemons' event loop
    if is_warm():
        warm_up.compile_for_demo()


class _OnDemand(KernelInterpreter):
    """The first tier of `compile_on_demand`, beside which no background compiler starts."""


def _announce(report: Callable[[str], None], kernel: Kernel) -> None:
    if kernel.name not in cached_kernels(kernel.package):
        report(f"compiling the kernel {kernel.name}, only once")


def _warn_without_cache(report: Callable[[str], None]) -> None:
    if cache_folder() is None:
        report(
            "warning: every start compiles the kernels, since no cache can be written to "
            f"{' or '.join(map(str, cache_roots()))}; set NUMBA_CACHE_DIR to a writable folder"
        )


def _complete(package: Path | None) -> None:
    """Load what is cached, compile the rest, and mark the cache as complete if it is."""
    (compile_lattice if package else warm_up.compile_all)()
    needed = {kernel.name for kernel in KERNELS} if package else entry_points()
    if cached_kernels(package) >= needed:  # false if the disk was full
        mark_warm(package)


# --- while the user waits -------------------------------------------------------------------------


@contextmanager
def _compiling_lattice(report: Callable[[str], None]) -> Iterator[None]:
    """Compile the kernels of the lattice beside the body, and wait for them at its end."""
    report("compiling the lattice kernels: about 10 s of CPU time, only once")
    can_cache = cache_folder(PACKAGE) is not None
    if not can_cache:
        report("warning: they cannot be cached; set NUMBA_CACHE_DIR to a writable folder")
    with _in_foreground(PACKAGE, report):
        with _children([[compile_lattice]] if can_cache and not is_warm(PACKAGE) else []):
            yield
        _complete(PACKAGE)


@contextmanager
def _children(shares: Iterable[Sequence[Callable[[], object]]]) -> Iterator[None]:
    """Call each list of functions in a child process, and wait for all at the end of the body.

    Child processes can use a second core, stop at once on Ctrl-C, and release the compiler's memory
    when they exit.
    """
    with ExitStack() as stack:
        children = []
        for parts in shares:
            calls = (f"from {p.__module__} import {p.__name__} as part; part()" for p in parts)
            command = python_command("-c", "; ".join((_PRELUDE, *calls)))
            children.append(
                stack.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL))
            )
            stack.callback(children[-1].kill)
        yield
        for child in children:
            child.wait()


@contextmanager
def _in_foreground(package: Path | None, report: Callable[[str], None]) -> Iterator[None]:
    """Become the only compiler of a cache, so that processes that start together compile once.

    This waits for another foreground compiler. A background compiler is stopped by replacing its
    lock file. Waiting for it would be a priority inversion, because it runs only on idle cores.
    """
    with ExitStack() as stack:
        if folder := cache_folder(package):
            with suppress(OSError):
                turn = stack.enter_context((folder / _TURN).open("ab"))
                if not _try_lock(turn):
                    report("waiting for another process, which is compiling the same kernels")
                    deadline = time.monotonic() + _PATIENCE_S
                    while not _try_lock(turn) and time.monotonic() < deadline:
                        time.sleep(_WATCH_S)
                (folder / _LOCK).unlink()
        with _locked(package):
            yield


def _try_lock(file: BinaryIO) -> bool:
    """Lock a file until it is closed, or return False at once if it is already locked."""
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


@contextmanager
def _progress(report: Callable[[str], None]) -> Iterator[None]:
    """Report the number of compiled kernels every `REPORT_S` seconds, if it has increased."""
    kernels = all_kernels()
    needed = entry_points()
    ended = threading.Event()

    def watch() -> None:
        reported = 0
        while not ended.wait(REPORT_S):
            loaded = {name for name, kernel in kernels.items() if kernel.signatures}
            count = len(needed & (loaded | cached_kernels()))
            if count > reported:
                reported = count
                report(f"compiling the kernels: {count} of {len(needed)}")

    watcher = threading.Thread(target=watch)
    watcher.start()
    try:
        yield
    finally:
        ended.set()
        watcher.join()


# --- in the background ----------------------------------------------------------------------------


@contextmanager
def _locked(package: Path | None) -> Iterator[int | None]:
    """Lock a cache directory, and yield the lock's descriptor, or None if it cannot be had."""
    with ExitStack() as stack:
        descriptor = None
        if folder := cache_folder(package):
            with suppress(OSError):
                file = stack.enter_context((folder / _LOCK).open("ab"))
                descriptor = file.fileno() if _try_lock(file) else None
        yield descriptor


def _start_in_background(package: Path | None, *, is_urgent: bool = False) -> bool:
    """Start a background compiler unless one is running, and return whether it began.

    It inherits the lock, and outlives this process, or short commands would never fill the cache.
    It has no terminal input or output, so it holds no pipe open. It stays in this process group, so
    Ctrl-C stops it together with the command. If `is_urgent` is set, it lowers its priority only
    after the first of `warm_up.DEMO_PARTS`, which this process is about to need.
    """
    with _locked(package) as lock, suppress(OSError):
        if lock is not None:
            argument = "c.PACKAGE" if package else "None"
            call = f"import meshd.host.adapters.compiler as c; c._fill({lock}, {argument})"
            code = f"import os; os.nice({0 if is_urgent else _NICENESS}); {_PRELUDE}; {call}"
            child = subprocess.Popen(
                python_command("-c", code),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                pass_fds=[lock],
            )
            threading.Thread(target=child.wait, daemon=True).start()
            return True
    return False


def _fill(lock: int, package: Path | None) -> None:
    """Fill a cache as the background compiler, and exit early if the lock file is deleted."""

    def watch() -> None:
        deadline = time.monotonic() + _BACKGROUND_S
        while os.fstat(lock).st_nlink and time.monotonic() < deadline:
            time.sleep(_WATCH_S)
        os._exit(1)

    signal.signal(signal.SIGINT, signal.SIG_DFL)  # LLVM's callbacks swallow KeyboardInterrupt
    threading.Thread(target=watch, daemon=True).start()
    for part in () if package else warm_up.DEMO_PARTS:
        part()
        os.nice(_NICENESS)
    _complete(package)


if __name__ == "__main__":
    if sys.argv[1:] not in ([], ["--lattice"]):
        sys.exit("usage: python -m meshd.host.adapters.compiler [--lattice]")
    try:
        with ExitStack() as beside:
            if sys.argv[1:] and not is_warm(PACKAGE):
                beside.enter_context(_compiling_lattice(print_notice))
            compile_kernels(print_notice)
    except KeyboardInterrupt:
        sys.exit(130)
