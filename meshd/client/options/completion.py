"""Looks up names in the running daemon, for the shell's completion of options and arguments.

The names come from other nodes, and a shell may execute or insert whatever it is offered. Only
plain words without shell metacharacters are therefore offered.
"""

import re
from pathlib import Path
from typing import Any

from meshd.base.names import base_characters, fold
from meshd.client.connection import Client
from protocols.errors import MeshError

ANSWER_S = 2.0
"""Timeout for the daemon's response, in seconds. It is short because the user is waiting."""

_PLAIN = re.compile(r"\w[\w.+-]*")
"""Pattern for names that are safe to offer to a shell without quoting."""


def complete_node(context: Any) -> list[str]:
    """Return the names of the known nodes as single shell words.

    "New York" is offered as "New-York", which the daemon accepts because it compares names word by
    word.
    """
    names = ("-".join(name.split()) for name in _column(context, "/v1/nodes", "name"))
    return _plain(
        [name if _PLAIN.fullmatch(base_characters(name)) else fold(name) for name in names]
    )


def complete_job(context: Any) -> list[str]:
    return _plain(_column(context, "/v1/jobs", "job"))


def complete_service(context: Any) -> list[str]:
    return _plain(_column(context, "/v1/services", "service"))


def complete_resident(context: Any) -> list[str]:
    return _plain(_column(context, "/v1/residents", "name"))


def complete_model(context: Any) -> list[str]:
    return _plain(_column(context, "/v1/served", "name"))


def complete_blob(context: Any) -> list[str]:
    return _plain(_column(context, "/v1/blobs", "cid"))


def _column(context: Any, path: str, key: str) -> list[str]:
    """Return the `key` field of each row at an API path, or [] if the daemon does not respond."""
    home = context.params.get("home")
    try:
        return [row[key] for row in Client(Path(home) if home else None, ANSWER_S).get(path)]
    except MeshError:
        return []


def _plain(names: list[str]) -> list[str]:
    """Return the names that are safe to offer to a shell, sorted and without duplicates."""
    return sorted({name for name in names if _PLAIN.fullmatch(base_characters(name))})
