"""Keeps the request ids of a service beside its saved state, in memory or in a second file."""

import os
from contextlib import suppress
from pathlib import Path
from typing import Any

from meshd.client.connection import Client
from meshd.host.adapters.output_file import is_stream, write_file
from meshd.host.jobfiles.content import Content

IDS_SUFFIX = ".request-ids"
"""The suffix that turns the name of a state's file into that of its request ids."""


class SavedState(bytes):
    """The bytes of a service's state, which carry its request ids to `Mesh.start_service`."""

    request_ids = b""


def download_state(client: Client, detail: dict[str, Any]) -> SavedState:
    """Return the state and the ids that an answer of `request_state` names."""
    request_ids = _download_ids(client, detail)
    state = SavedState(client.blob(detail["state"]))
    state.request_ids = request_ids
    return state


def save_state(client: Client, detail: dict[str, Any], path: Path) -> int:
    """Write the state that `request_state` has named and its ids, and return the state's size."""
    request_ids = _download_ids(client, detail)
    size = write_file(path, client.blob_chunks(detail["state"]))
    if request_ids and not is_stream(path):
        write_file(_ids_path(path), [request_ids])
    elif not is_stream(path):
        with suppress(OSError):  # They belong to the state that has just been replaced.
            _ids_path(path).unlink()
    return size


def ids_beside(state: bytes | Path | None) -> Content | None:
    """Return the request ids that were saved with a state, or None if there are none."""
    if isinstance(state, SavedState) and state.request_ids:
        return Content.of(state.request_ids)
    if isinstance(state, Path) and (path := _ids_path(state)).exists():
        return Content.of(path)
    return None


def _download_ids(client: Client, detail: dict[str, Any]) -> bytes:
    cid = detail.get("request_ids")
    return client.blob(cid) if cid else b""


def _ids_path(state: Path) -> Path:
    return Path(os.path.realpath(state.expanduser()) + IDS_SUFFIX)
