"""Exit codes of meshsim, and the line that reports an error."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NoReturn

import typer

from meshd.adapters.console import TextConsole
from meshd.adapters.terminal import print_status
from protocols.errors import MeshError
from sim.sweep.signals import Terminated

EXIT_UNMET = 1
EXIT_USAGE = 2
EXIT_INTERRUPTED = 130

_UNBOUNDED_COLUMNS = 100_000


def fail(message: str, code: int) -> NoReturn:
    print_status(f"meshsim: {message}")
    raise typer.Exit(code)


def interrupted(error: KeyboardInterrupt, hint: str = "") -> NoReturn:
    """Exit as a shell reports a signal: 130 after Ctrl-C, 143 after SIGTERM."""
    if isinstance(error, Terminated):
        fail(f"ended by {error}{hint}", 128 + error.number)
    fail(f"interrupted{hint}", EXIT_INTERRUPTED)


def print_warnings(lines: Iterable[str]) -> None:
    print_status(*(f"meshsim: warning: {line}" for line in lines))


def table_console() -> TextConsole:
    """For stdout. A file or a pipe has no width, so nothing is cut or folded there."""
    console = TextConsole()
    if not console.is_terminal:
        console.width = _UNBOUNDED_COLUMNS
    return console


def refuse(error: MeshError) -> NoReturn:
    fail(f"{error.message} [{error.code}]", EXIT_USAGE)
