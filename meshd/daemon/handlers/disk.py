"""The API handler that measures a daemon's home, and attributes each file to its purpose."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, get_args

import trio

from meshd.daemon.api.schema.disk import DiskPart, DiskUsage, PartKind
from meshd.daemon.context import DaemonContext
from meshd.host.adapters.blob_store import PARTIAL_FOLDER
from meshd.host.adapters.disk_space import free_bytes
from meshd.host.adapters.log_file import LOG
from meshd.host.adapters.lost_store import STORE
from meshd.host.workers.environments import ENVIRONMENTS_FOLDER
from meshd.host.workers.pool import COMPILED_FOLDER
from meshd.scheduler.jobs.job_ids import is_child, is_task, parse_id, untagged
from protocols.types import Cid, JobId

_ADVICE: dict[PartKind, str] = {
    "files": "meshd file rm PATTERN",
    "job-results": "meshd job rm {}",
    "standing-results": "meshd standing follow {} -o FOLDER",
    "uncollected-results": "freed when the origin collects them",
    "kept": "meshd blob keep --drop CID",
    "programs-and-inputs": "freed when the work that needs them ends",
    "cache": "evicted when space is needed",
    "transfers": "freed when they end, or evicted",
    "database": "",
    "environments": "meshd config set environments_max_mb MB; meshd restart",
    "compiled": "delete the folder compiled",
    "logs": "",
    "other": "",
}
"""The advice that frees each kind of part, with a place for the name of its job."""


class _Purpose(NamedTuple):
    """The reason why a file is in the home."""

    kind: PartKind
    name: str = ""
    """The job to which the file belongs, if it is a result."""
    advice: str = ""
    """The advice that replaces the usual one for this kind, if any."""


class DiskApi:
    """The handler that shows what uses a daemon's disk space."""

    def __init__(self, context: DaemonContext) -> None:
        self._context = context

    async def usage(self) -> DiskUsage:
        """Measure every file in the home, and sum the space by purpose."""
        context = self._context
        store = context.blobs
        owners: dict[str, _Purpose] = {}
        for purpose, cids in self._references():
            for cid in cids:
                owners.setdefault(cid, purpose)
        parts = await trio.to_thread.run_sync(_measure, context.home, store.folder.name, owners)
        return DiskUsage(
            home=str(context.home),
            bytes=sum(part.bytes for part in parts),
            free_bytes=free_bytes(context.home),
            blob_bytes_max=store.bytes_max,
            blob_bytes=store.bytes_used,
            pinned_bytes=store.ledger.bytes_pinned,
            damaged=store.ledger.damaged_count,
            repaired=store.ledger.repaired_count,
            parts=parts,
        )

    def _references(self) -> Iterator[tuple[_Purpose, Iterable[Cid]]]:
        """Yield the blobs of each purpose. A blob counts for the first purpose that has it."""
        node = self._context.node
        yield _Purpose("files"), (file.cid for file in node.files.view())
        for name, job in node.standing.jobs.items():
            cids = (cid for result in job.unreleased for cid in result.outcome.cids)
            yield _Purpose("standing-results", name), cids
        for duty in node.standing_member.view():
            cids = (cid for result in duty.results for cid in result.cids)
            yield _Purpose("uncollected-results", untagged(duty.row.order.job)), cids
        for attempt, rows in node.scheduler.sink.by_job.items():
            yield self._results_purpose(attempt), (cid for row in rows.values() for cid in row.cids)
        yield _Purpose("kept"), node.blobs.pins.kept()
        blobs = self._context.blobs.view()
        pinned = [cid for cid, _, is_pinned in blobs if is_pinned]
        unused = (cid for cid in pinned if node.blobs.pins.counts.get(cid) == 0)
        yield _Purpose("programs-and-inputs", advice="freed within 10 minutes"), unused
        yield _Purpose("programs-and-inputs"), pinned
        yield _Purpose("cache"), (cid for cid, _, _ in blobs)

    def _results_purpose(self, attempt: JobId) -> _Purpose:
        """Return the purpose of an attempt's results. `meshd job rm` refuses managed jobs."""
        if is_child(attempt) or is_task(attempt):
            return _Purpose("job-results", attempt, "freed by the job that started it")
        if self._context.node.scheduler.sink.is_managed(attempt):
            return _Purpose("job-results", attempt, "kept as the state of its service")
        return _Purpose("job-results", untagged(parse_id(attempt).first))


def _measure(home: Path, blobs: str, owners: Mapping[str, _Purpose]) -> list[DiskPart]:
    """Sum the blocks of everything in a home, counting a file with several links once."""
    parts: dict[_Purpose, DiskPart] = {}
    linked: set[tuple[int, int]] = set()
    for names, status in _walk(str(home)):
        is_folder = stat.S_ISDIR(status.st_mode)
        if not is_folder and status.st_nlink > 1:
            if (status.st_dev, status.st_ino) in linked:
                continue
            linked.add((status.st_dev, status.st_ino))
        if status.st_blocks or (names and names[-1] in owners):
            kind, name, advice = purpose = _purpose_of(names, blobs, owners)
            if purpose not in parts:
                parts[purpose] = DiskPart(kind, name, 0, 0, advice or _ADVICE[kind].format(name))
            parts[purpose].count += not is_folder
            parts[purpose].bytes += status.st_blocks * 512
    kinds = get_args(PartKind)
    return sorted(parts.values(), key=lambda part: (kinds.index(part.kind), -part.bytes, part.name))


def _walk(home: str) -> Iterator[tuple[tuple[str, ...], os.stat_result]]:
    """Yield the path, as names below the home, and the status of the home and all that it holds."""
    yield (), Path(home).stat()
    folders: list[tuple[str, tuple[str, ...]]] = [(home, ())]
    while folders:
        folder, above = folders.pop()
        with suppress(FileNotFoundError, PermissionError), os.scandir(folder) as listing:
            for entry in listing:
                with suppress(FileNotFoundError):
                    yield (*above, entry.name), entry.stat(follow_symlinks=False)
                    if entry.is_dir(follow_symlinks=False):
                        folders.append((entry.path, (*above, entry.name)))


def _purpose_of(names: tuple[str, ...], blobs: str, owners: Mapping[str, _Purpose]) -> _Purpose:
    top = names[0] if names else ""
    if top == blobs and len(names) > 2 and names[1] == PARTIAL_FOLDER:
        return _Purpose("transfers")
    if top == blobs and len(names) == 2:
        return owners.get(names[1], _Purpose("database" if ".sqlite" in names[1] else "other"))
    if top == f"{LOG}.1":
        return _Purpose("logs", advice=f"delete {top}")
    prefixes: dict[str, PartKind] = {
        STORE: "database",
        ENVIRONMENTS_FOLDER: "environments",
        COMPILED_FOLDER: "compiled",
        LOG: "logs",
    }
    kinds = (kind for start, kind in prefixes.items() if top.startswith(start))
    return _Purpose(next(kinds, "other"))
