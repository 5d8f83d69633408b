"""Shell completion: prints the completion script and looks up names in the running daemon.

The names come from other nodes, and a shell may execute or insert whatever it is offered. Only
plain words without shell metacharacters are therefore offered.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Annotated, Literal

import typer

from meshd.base.names import base_characters, fold
from meshd.cli.private_typer import get_completion_script
from meshd.client.connection import Client
from meshd.host.adapters.terminal import print_bytes
from protocols.errors import MeshError

ANSWER_S = 2.0
"""Timeout for the daemon's response, in seconds. It is short because the user is waiting."""

_PLAIN = re.compile(r"\w[\w.+-]*")
"""Pattern for names that are safe to offer to a shell without quoting."""

Shell = Annotated[
    Literal["bash", "zsh", "fish"],
    typer.Argument(metavar="SHELL", help="Shell to print the script for: bash, zsh or fish."),
]


def completion(shell: Shell) -> None:
    """Print the tab completion script for a shell.

    The script completes commands and options, and the nodes, jobs, services, models and blobs that
    the daemon knows. To enable it in bash, add this to ~/.bashrc: eval "$(meshd completion bash)"

    Example: meshd completion fish | source
    """
    script = get_completion_script(prog_name="meshd", complete_var="_MESHD_COMPLETE", shell=shell)
    print_bytes(f"{script}\n".encode())


def complete_node(context: typer.Context) -> list[str]:
    """Return the names of the known nodes as single shell words.

    "New York" is offered as "New-York", which the daemon accepts because it compares names word by
    word.
    """
    names = ("-".join(name.split()) for name in _column(context, "/v1/nodes", "name"))
    return _plain(
        [name if _PLAIN.fullmatch(base_characters(name)) else fold(name) for name in names]
    )


def complete_job(context: typer.Context) -> list[str]:
    return _plain(_column(context, "/v1/jobs", "job"))


def complete_service(context: typer.Context) -> list[str]:
    return _plain(_column(context, "/v1/services", "service"))


def complete_resident(context: typer.Context) -> list[str]:
    return _plain(_column(context, "/v1/residents", "name"))


def complete_model(context: typer.Context) -> list[str]:
    return _plain(_column(context, "/v1/served", "name"))


def complete_blob(context: typer.Context) -> list[str]:
    return _plain(_column(context, "/v1/blobs", "cid"))


def _column(context: typer.Context, path: str, key: str) -> list[str]:
    """Return the `key` field of each row at an API path, or [] if the daemon does not respond."""
    home = context.params.get("home")
    try:
        return [row[key] for row in Client(Path(home) if home else None, ANSWER_S).get(path)]
    except MeshError:
        return []


def _plain(names: list[str]) -> list[str]:
    """Return the names that are safe to offer to a shell, sorted and without duplicates."""
    return sorted({name for name in names if _PLAIN.fullmatch(base_characters(name))})
