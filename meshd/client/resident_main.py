"""The entry point of a resident program that is a function, on a real daemon."""

import asyncio
import logging
import os
import pkgutil
import signal
import sys
import threading
import traceback
from collections.abc import Awaitable, Callable
from pathlib import Path
from types import TracebackType

import trio

from meshd.base.program_styles import resident_style
from meshd.client.aio import AsyncMesh
from meshd.client.mesh import Mesh

EXIT_S = 5.0
"""Time for which other threads may keep the process alive after its function has ended."""

_AsyncProgram = Callable[[AsyncMesh], Awaitable[object]]


def main() -> None:
    """Call the `module:function` of the first argument with a client of this node.

    SIGTERM cancels an async function and raises `SystemExit` in a plain one, so that it cleans up.
    """
    sys.path.insert(0, str(Path.cwd()))
    _log_from_info()
    sys.excepthook = _print_failure
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    _keep_handler_from_children()
    try:
        program = pkgutil.resolve_name(sys.argv.pop(1))
        match resident_style(program, os.environ):
            case "plain":
                program(Mesh())
            case "asyncio":
                asyncio.run(_run_in_asyncio(program))
            case "trio":
                trio.run(_run_in_trio, program)
    finally:
        _exit_soon()


def failure_line(error: BaseException) -> str:
    """Return the type and the first line of an exception, or of the first one in a group."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return f"{type(error).__name__}: {error}".splitlines()[0].removesuffix(": ")


def _print_failure(
    kind: type[BaseException], error: BaseException, frames: TracebackType | None
) -> None:
    """Print a traceback that ends with `failure_line`, since the node quotes the last line."""
    sys.__excepthook__(kind, error, frames)
    line = failure_line(error)
    if not traceback.format_exception_only(error)[-1].endswith(f"{line}\n"):
        sys.stderr.write(f"{line}\n")


def _log_from_info() -> None:
    """Print records from INFO on. A handler on the root logger would disable `basicConfig`."""
    logging.getLogger().setLevel(logging.INFO)
    logging.lastResort = logging.StreamHandler()
    logging.lastResort.setFormatter(logging.Formatter(logging.BASIC_FORMAT))


def _keep_handler_from_children() -> None:
    """Let SIGTERM end a forked child, instead of running the present handler, which is ours.

    The signal is blocked during the fork, because a parent may send it before its child has run.
    A handler that the program sets later is inherited as usual.
    """
    ours = signal.getsignal(signal.SIGTERM)
    fork = threading.local()

    def block() -> None:
        fork.is_ours = signal.getsignal(signal.SIGTERM) is ours
        if fork.is_ours:
            fork.mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])

    def unblock() -> None:
        if fork.is_ours:
            signal.pthread_sigmask(signal.SIG_SETMASK, fork.mask)

    def reset() -> None:
        if fork.is_ours:
            signal.set_wakeup_fd(-1)  # It would pass the child's signals to the parent's loop.
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
        unblock()

    os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=reset)


def _exit_soon() -> None:
    """End the process after `EXIT_S`, so that a leftover thread cannot hide a failure."""
    timer = threading.Timer(EXIT_S, os._exit, [1])
    timer.daemon = True
    timer.start()


async def _run_in_asyncio(program: _AsyncProgram) -> None:
    task = asyncio.ensure_future(program(AsyncMesh()))
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    _keep_handler_from_children()
    try:
        await task
    except asyncio.CancelledError:
        if not task.cancelling():  # No stop was asked for: it has awaited a cancelled task.
            raise
    finally:
        _exit_soon()  # `asyncio.run` waits for the threads of its executor.


async def _run_in_trio(program: _AsyncProgram) -> None:
    token = trio.lowlevel.current_trio_token()
    with trio.CancelScope() as scope:
        signal.signal(signal.SIGTERM, lambda *_: token.run_sync_soon(scope.cancel))
        _keep_handler_from_children()
        await program(AsyncMesh())
