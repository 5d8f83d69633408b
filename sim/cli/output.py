"""Exit statuses of `meshsim`, and the functions that print its errors, warnings and verdicts."""

from collections.abc import Iterable
from typing import NoReturn

import click

from meshd.host.adapters.console import TextConsole, styled
from meshd.host.adapters.terminal import print_status
from protocols.errors import MeshError
from sim.sweep.signals import Terminated

EXIT_UNMET = 1
"""Exit status when a command ran, but an expectation, invariant or check failed."""

EXIT_USAGE = 2
"""Exit status when a command could not run, for example because its input is invalid."""

EXIT_INTERRUPTED = 130
"""Exit status after Ctrl-C: 128 plus the number of SIGINT, as shells report it."""


def fail(message: str, code: int) -> NoReturn:
    """Print an error message on stderr and exit with the status `code`."""
    print_status(f"meshsim: {message}")
    raise click.exceptions.Exit(code)


def refuse(error: MeshError) -> NoReturn:
    """Print an error and exit with `EXIT_USAGE`. Each mistake of a scenario gets its own line."""
    text = f"meshsim: {error.message} [{error.code}]"
    print_status(*(text.split("\n") if error.code == "bad-scenario" else [text]))
    raise click.exceptions.Exit(EXIT_USAGE)


def interrupted(error: KeyboardInterrupt, hint: str = "") -> NoReturn:
    """Report an interruption and exit with 128 plus the signal's number, as a shell does.

    The status is 130 after Ctrl-C and 143 after SIGTERM. `hint` is appended to the message.
    """
    if isinstance(error, Terminated):
        fail(f"ended by {error}{hint}", 128 + error.number)
    fail(f"interrupted{hint}", EXIT_INTERRUPTED)


def print_notice(line: str) -> None:
    print_status(f"meshsim: {line}")


def print_warnings(lines: Iterable[str]) -> None:
    print_status(*(f"meshsim: warning: {line}" for line in lines))


def print_verdict(verdict: str, detail: str = "", *, good: bool) -> None:
    """Print a verdict and its detail on stdout. A terminal shows the verdict in green or red."""
    line = styled(verdict, "green" if good else "red", f"  {detail}" if detail else "")
    TextConsole().print(line, soft_wrap=True)
