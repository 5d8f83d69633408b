"""The `meshd completion` command, which prints the script of tab completion for a shell."""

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
        variable = f"_{program.upper()}_COMPLETE"
        script = get_completion_class(shell)(click.Group(), {}, program, variable)
        print_bytes(f"{script.source()}\n".encode())
