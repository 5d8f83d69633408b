"""Tells a home that release 0.1.0 or 0.2.0 has used from a newer one, for the sandbox's default."""

from __future__ import annotations

import os
from pathlib import Path

from meshd.host.adapters.atomic_file import write_atomically
from meshd.host.adapters.lost_store import STORE

MARKER = "sandboxed"
"""Name of the file that marks a home as created by a release that has a sandbox.

A setting in config.toml would not do, because earlier releases refuse keys that they do not know.
"""


def predates_sandbox(home: Path) -> bool:
    """Return whether a release without a sandbox was the first to run a daemon in this home."""
    is_used = any(os.access(home / name, os.F_OK) for name in (STORE, "blobs"))
    return is_used and not os.access(home / MARKER, os.F_OK)


def mark_if_new(home: Path) -> None:
    """Mark a home that no daemon has used yet. Call this before creating its database.

    Raises:
        MeshError: "unwritable-file" if the marker cannot be written.
    """
    if not predates_sandbox(home) and not (home / MARKER).exists():
        write_atomically(home / MARKER, b"While this file exists, --sandbox defaults to basic.\n")
