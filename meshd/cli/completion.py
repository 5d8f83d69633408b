"""The `meshd completion` command, which prints the script of tab completion for a shell."""

from typing import Annotated, Literal

import typer

from meshd.cli.private_typer import completion_script
from meshd.host.adapters.terminal import print_bytes

Shell = Annotated[
    Literal["bash", "zsh", "fish"],
    typer.Argument(metavar="SHELL", help="Shell to print the script for: bash, zsh or fish."),
]


def completion(shell: Shell) -> None:
    """Print the tab completion script for a shell.

    The script completes the commands and options of meshd and meshsim, and the nodes, jobs,
    services, models and blobs that the daemon knows. To enable it in bash, add this to ~/.bashrc:
    eval "$(meshd completion bash)"

    Example: meshd completion fish | source
    """
    for program in ("meshd", "meshsim"):
        print_bytes(f"{completion_script(program, shell)}\n".encode())
