"""Tab completion: the command that prints a shell's script, and the reader of its requests."""

import os
from typing import Annotated, Literal

import click
from click.shell_completion import get_completion_class

from meshd.base.options import Argument
from meshd.host.adapters.terminal import print_bytes

Shell = Annotated[
    Literal["bash", "zsh", "fish"],
    Argument(metavar="SHELL", help="Shell to print the script for: bash, zsh or fish."),
]


def completion(shell: Shell) -> None:
    """Print the tab completion script for a shell.

    The script completes the commands and options of meshd and meshsim, and the nodes, jobs,
    services, models and blobs that the daemon knows. To enable it in bash, add this to ~/.bashrc:
    eval "$(meshd completion bash)"

    Example: meshd completion fish | source
    """
    for program in ("meshd", "meshsim"):
        completer = get_completion_class(shell)(click.Group(), {}, program, _variable(program))
        print_bytes(f"{completer.source()}\n".encode())


def words_before_cursor(program: str) -> list[str] | None:
    """Return the finished arguments of the line that a shell wants completed, if it wants one."""
    shell, _, action = os.environ.get(_variable(program), "").partition("_")
    completer = get_completion_class(shell)
    if completer is None or action != "complete":
        return None
    return completer(click.Group(), {}, program, _variable(program)).get_completion_args()[0]


def _variable(program: str) -> str:
    """Return the environment variable in which a shell's script asks a program for completions."""
    return f"_{program.upper()}_COMPLETE"
