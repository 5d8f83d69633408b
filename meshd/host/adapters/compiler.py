"""Compiles the Numba kernels ahead of their first use, so that compilation delays no timer.

The installation does this by running `python -m meshd.host.adapters.compiler`. With `--lattice`,
that also compiles the kernels of the link policy `lattice`.
"""

from __future__ import annotations

import subprocess
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress

from meshd.base.watchdog import REPORT_S
from meshd.host.adapters.processes import usable_cores
from meshd.host.adapters.terminal import print_notice
from meshd.orbits.kernels import all_kernels
from meshd.orbits.kernels.cache import cache_folder, cache_roots, cached_kernels, is_warm, mark_warm
from meshd.orbits.lattice.kernels import KERNELS, PACKAGE
from meshd.orbits.lattice.warm_up import compile_lattice
from meshd.queries import warm_up

_DEMO_MARKER = "demo"
"""Name of the marker file that indicates that the cache holds the kernels of the main demo."""


def compile_kernels(report: Callable[[str], None]) -> None:
    """Compile all Numba kernels unless they are cached, passing progress messages to `report`."""
    if is_warm():
        return
    if cache_folder() is None:
        report(
            "warning: every start compiles the kernels, since no cache can be written to "
            f"{' or '.join(map(str, cache_roots()))}; set NUMBA_CACHE_DIR to a writable folder"
        )
    report("compiling the kernels for this processor: about a minute of CPU time")
    with _progress(report):
        if cache_folder() is not None:
            _compile_in_children()
        warm_up.compile_all()  # loads what the children have cached, and compiles the rest
    if cached_kernels() >= all_kernels().keys():  # false if the disk was full
        mark_warm()
    report("the kernels are compiled")


def compile_demo_kernels(report: Callable[[str], None]) -> None:
    """Compile or load the kernels that the main demo calls, and leave the others for later.

    This is not enough for a daemon that takes requests from users, who can ask for anything.
    """
    folder = cache_folder()
    if folder is None:
        compile_kernels(report)
    elif not (is_warm() or (folder / _DEMO_MARKER).exists()):
        report("compiling the demo's kernels for this processor: about 40 s of CPU time, only once")
        parts = warm_up.DEMO_PARTS if usable_cores() > 1 else (warm_up.compile_for_demo,)
        with _progress(report, compiles_all=False):
            _run_in_children(parts)
        with suppress(OSError):
            (folder / _DEMO_MARKER).touch()
    warm_up.compile_for_demo()  # loads what the children have cached, and compiles the rest


def compile_lattice_kernels(report: Callable[[str], None]) -> None:
    """Compile the kernels of the link policy `lattice`, or load them from their cache.

    They are not part of the installation, because most users never need them. A child process
    compiles them, so that this one neither keeps the compiler's memory nor ignores Ctrl-C.
    """
    if is_warm(PACKAGE):
        compile_lattice()
        return
    report("compiling the lattice kernels for this processor: about 20 s of CPU time, only once")
    if cache_folder(PACKAGE) is None:
        report("warning: they cannot be cached; set NUMBA_CACHE_DIR to a writable folder")
    else:
        _run_in_children([compile_lattice])
    compile_lattice()
    if cached_kernels(PACKAGE) >= {kernel.name for kernel in KERNELS}:
        mark_warm(PACKAGE)


def _compile_in_children() -> None:
    """Fill the kernel cache from child processes.

    Child processes can use a second core, stop at once on Ctrl-C, and release the compiler's memory
    when they exit.
    """
    halves = (warm_up.compile_plans, warm_up.compile_routes)
    _run_in_children(halves if usable_cores() > 1 else (warm_up.compile_all,))


def _run_in_children(parts: Iterable[Callable[[], object]]) -> None:
    """Call each of some functions in a child process of its own, and wait for all of them."""
    with ExitStack() as stack:
        children = []
        for part in parts:
            code = f"from {part.__module__} import {part.__name__} as part; part()"
            command = [sys.executable, "-P", "-c", code]
            children.append(
                stack.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL))
            )
            stack.callback(children[-1].kill)
        for child in children:
            child.wait()


@contextmanager
def _progress(report: Callable[[str], None], *, compiles_all: bool = True) -> Iterator[None]:
    """Report the number of compiled kernels every `REPORT_S` seconds, if it has increased."""
    kernels = all_kernels()
    total = f"of {len(kernels)}" if compiles_all else "so far"
    ended = threading.Event()

    def watch() -> None:
        reported = 0
        while not ended.wait(REPORT_S):
            loaded = {name for name, kernel in kernels.items() if kernel.signatures}
            count = len(loaded | cached_kernels())
            if count > reported:
                reported = count
                report(f"compiling the kernels: {count} {total}")

    watcher = threading.Thread(target=watch)
    watcher.start()
    try:
        yield
    finally:
        ended.set()
        watcher.join()


if __name__ == "__main__":
    if sys.argv[1:] not in ([], ["--lattice"]):
        sys.exit("usage: python -m meshd.host.adapters.compiler [--lattice]")
    try:
        compile_kernels(print_notice)
        if sys.argv[1:]:
            compile_lattice_kernels(print_notice)
    except KeyboardInterrupt:
        sys.exit(130)
