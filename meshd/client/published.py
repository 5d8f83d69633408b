"""Publishes files on a daemon, lists those of the mesh, and finds the ones that a job names."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any
from urllib.parse import urlencode

import msgspec

from meshd.client.connection import Client
from meshd.host.jobfiles.content import Content
from meshd.host.jobfiles.published import HeldFile, HeldFileFinder
from protocols.bounds import BLOB_BYTES_MAX
from protocols.errors import InputError, MeshError, NotFound

MATCH_WAIT_S = 1.0
"""Time for which a job waits for a match, because news of a node's first file travels by gossip."""

LIST_WAIT_S = 5.0
"""Time for which a job waits for a node's first list. A new link takes 2 s a hop to be known."""

POLL_S = 0.2
"""Interval at which a job looks for its files during those waits."""


def publish_file(client: Client, name: str, content: Content) -> dict[str, Any]:
    """Publish content under a name, and return its `FileInfo` record."""
    if content.size > BLOB_BYTES_MAX:
        message = f"{name} has more than {BLOB_BYTES_MAX:,} bytes; publish it in several pieces"
        raise InputError("blob-too-large", message)
    path = f"/v1/files?{_query(name=name)}"
    return dict(msgspec.json.decode(client.request("POST", path, content.joined_chunks())))


def list_files(client: Client, pattern: str, nodes: Iterable[str]) -> dict[str, Any]:
    """Return the `FileList` record of the files that match a pattern on some nodes, or on all."""
    return dict(client.get(f"/v1/files?{_query(pattern=pattern, nodes=','.join(nodes))}"))


def remove_files(client: Client, pattern: str) -> list[dict[str, Any]]:
    """Remove the matching files of the daemon's node, and return their `FileInfo` records."""
    _query(pattern=pattern)
    return list(client.post("/v1/files/remove", pattern=pattern))


def _query(**values: str) -> str:
    try:
        return urlencode(values)
    except UnicodeEncodeError as error:
        raise InputError("bad-file-name", f"{error.object!r} is not valid UTF-8") from None


def held_file_finder(client: Client, warn: Callable[[str], None]) -> HeldFileFinder:
    """Return the function with which a job's `published` patterns are looked up on a daemon.

    It calls `warn` if a node's list is old, or if files are left out because their node is gone.
    """

    def find(pattern: str, nodes: Sequence[str]) -> list[HeldFile]:
        found = _list_when_settled(client, pattern, nodes)
        if found["nearby_only"]:
            message = "a node in a lattice knows only its neighbourhood, so name the nodes that"
            raise InputError("bad-job", f"{message} hold the files: published_on or --published-on")
        gone = {node["node"] for node in found["nodes"] if node["gone"]}
        matched = _once_each(found["files"], gone)
        files = [file for file in matched if file["node"] not in gone]
        if lost := sorted({file["node_name"] for file in matched if file["node"] in gone}):
            message = f"files that match {pattern!r} are on nodes that are gone: {', '.join(lost)}"
            if nodes or not files:
                raise MeshError("holder-gone", message)
            warn(f"{message}; the job leaves them out")
        if not files:
            reasons = "; ".join(found["warnings"]) or "see `meshd file ls`"
            raise NotFound("no-such-files", f"no published file matches {pattern!r}; {reasons}")
        for warning in found["warnings"]:
            warn(warning)
        return [
            HeldFile(
                f"{file['node_name']}:{file['name']}", file["cid"], file["bytes"], file["node"]
            )
            for file in files
        ]

    return find


def _once_each(files: list[dict[str, Any]], gone: set[str]) -> list[dict[str, Any]]:
    """Return files with only one copy of each output of a job: its maker's latest, if possible.

    Raises:
        MeshError: "holder-gone" if an output is only on nodes that are gone.
    """
    # A list that was stored by release 0.4.0 has the first copy of an output without its mark.
    marked = {(file["name"], file["cid"]) for file in files if file.get("copy")}
    files = [
        file | {"copy": file.get("copy") or 1} if (file["name"], file["cid"]) in marked else file
        for file in files
    ]
    outputs = [file for file in files if file.get("copy")]
    outputs.sort(key=lambda file: (file["node"] not in gone, -file["copy"], file["published_at"]))
    best = {file["name"]: file for file in outputs}
    for name, file in best.items():
        if file["node"] in gone:
            message = f"the output {name} is only on {file['node_name']}, which is gone"
            advice = "start that node, run the job that made it again, or use published_on"
            raise MeshError("holder-gone", f"{message}; {advice}")
    return [file for file in files if not file.get("copy") or best[file["name"]] is file]


def _list_when_settled(client: Client, pattern: str, nodes: Sequence[str]) -> dict[str, Any]:
    """List files, and retry briefly if the result may lack some that were only just published."""
    began = time.monotonic()
    while True:
        found = list_files(client, pattern, nodes)
        lacks_list = any(not node["as_of"] and not node["gone"] for node in found["nodes"])
        is_overdue = time.monotonic() - began >= (LIST_WAIT_S if lacks_list else MATCH_WAIT_S)
        if is_overdue or (found["files"] and not lacks_list):
            return found
        time.sleep(POLL_S)
