"""The API handler that measures a daemon's home, and attributes each file to its purpose."""

import os
import stat
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, get_args

import trio

from meshd.core import OwnerKind
from meshd.daemon.api.schema.disk import DiskPart, DiskUsage, PartKind
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.blob_owners import kinds_of, owner_name
from meshd.daemon.handlers.stopped_services import stopped_states
from meshd.host.adapters.blob_store import BLOBS_FOLDER, PARTIAL_FOLDER
from meshd.host.adapters.disk_space import free_bytes
from meshd.host.adapters.home_folder import RESIDENT_DATA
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
    "resident-folder": "meshd resident stop {0} --here; meshd resident rm {0} --here",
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
    held_by: str = ""


class DiskApi:
    """The handler that shows what uses a daemon's disk space."""

    def __init__(self, context: DaemonContext) -> None:
        self._context = context

    async def usage(self) -> DiskUsage:
        """Measure every file in the home, and sum the space by purpose."""
        context = self._context
        store = context.blobs
        duties = context.node.standing_member.view()
        finished = {result.task for duty in duties for result in duty.results}
        owners: dict[str, _Purpose] = {
            cid: self._blob_purpose(cid, finished, is_pinned=is_pinned)
            for cid, _, is_pinned in store.view()
        }
        for cid, service in stopped_states(context).items():
            if cid in owners and owners[cid].kind in ("job-results", "programs-and-inputs"):
                advice = f"meshd service rm {service}"
                held_by = f"stopped service {service}"
                owners[cid] = owners[cid]._replace(advice=advice, held_by=held_by)
        parts = await trio.to_thread.run_sync(_measure, context.home, BLOBS_FOLDER, owners)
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

    def _blob_purpose(self, cid: Cid, finished: set[JobId], *, is_pinned: bool) -> _Purpose:
        """Return the purpose of a blob's first owner, given the tasks that have their results."""
        holds = self._context.node.blobs.holds
        keys = {kind: next(iter(holds.owners[cid][kind])) for kind in kinds_of(holds, cid)}
        for kind, key in keys.items():
            match kind:
                case OwnerKind.FILE:
                    return _Purpose("files")
                case OwnerKind.STANDING_RESULT:
                    return _Purpose("standing-results", key[0])
                case OwnerKind.TASK if key[1] in finished:
                    return _Purpose("uncollected-results", untagged(key[0]))
                case OwnerKind.RESULT:
                    return self._results_purpose(key[0])
                case OwnerKind.KEPT:
                    return _Purpose("kept")
        if keys:
            kind, key = next(iter(keys.items()))
            owner = f"{kind} {owner_name(kind, key)}".strip()
            return _Purpose("programs-and-inputs", held_by=owner)
        if is_pinned:
            return _Purpose("programs-and-inputs", advice="freed within 10 minutes")
        return _Purpose("cache")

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
            kind, name, advice, held_by = purpose = _purpose_of(names, blobs, owners)
            if purpose not in parts:
                parts[purpose] = DiskPart(
                    kind, name, 0, 0, advice or _ADVICE[kind].format(name), held_by
                )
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
    if top == RESIDENT_DATA and len(names) > 1:
        return _Purpose("resident-folder", names[1].rpartition("-")[0])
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
