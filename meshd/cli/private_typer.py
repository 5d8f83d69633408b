"""The private parts of Typer that the commands need, and the only module that reaches them.

Typer exports neither the errors of its parser nor its shell completion. `pyproject.toml` therefore
gives it an upper bound. Check this module before you raise that bound.
"""

import os
from typing import Any

from typer._click.exceptions import ClickException, NoArgsIsHelpError
from typer._click.shell_completion import get_completion_class
from typer._completion_classes import completion_init
from typer._completion_shared import get_completion_script

__all__ = [
    "ClickException",
    "NoArgsIsHelpError",
    "completion_init",
    "completion_script",
    "words_before_cursor",
]


def completion_script(program: str, shell: str) -> str:
    """Return the script with which a shell asks a program for completions."""
    return get_completion_script(prog_name=program, complete_var=_variable(program), shell=shell)


def words_before_cursor(program: str) -> list[str] | None:
    """Return the finished arguments of the line that a shell wants completed, if it wants one."""
    action, _, shell = os.environ.get(_variable(program), "").partition("_")
    completer: Any = get_completion_class(shell) if action == "complete" else None
    if completer is None:
        return None
    return list(completer(None, {}, program, _variable(program)).get_completion_args()[0])


def _variable(program: str) -> str:
    return f"_{program.upper()}_COMPLETE"
