"""Remembers the local files of submitted jobs, so that a retry can say that they have changed.

A daemon knows only contents, so the paths are kept in the user's cache folder. The record is an
aid: a job is submitted and retried all the same if it cannot be written or read.
"""

import hashlib
import os
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec

from meshd.client.connection import Client, job_path
from meshd.host.adapters.user_cache import cache_folder
from meshd.host.jobfiles.content import BlobSet, Content
from protocols.errors import InputError

RECORDS_MAX = 1_000
"""Maximum number of jobs whose files are remembered. Beyond it, the older half is forgotten."""


class _SentFile(msgspec.Struct, frozen=True, array_like=True):
    """The state of a local file when its job was submitted."""

    path: bytes
    size: int
    modified_ns: int
    cid: str | None
    """The file's content, or None if it was sent in pieces or in an archive."""

    def has_changed(self) -> bool:
        """Return whether the file differs now. One that has gone was probably a temporary one."""
        path = Path(os.fsdecode(self.path))
        try:
            status = path.stat()
            if (status.st_size, status.st_mtime_ns) == (self.size, self.modified_ns):
                return False
            if status.st_size != self.size or self.cid is None:
                return True
            return BlobSet().add(Content.of(path)) != self.cid
        except OSError, InputError:
            return False


def remember_files(accepted: dict[str, Any], blobs: BlobSet) -> None:
    """Record the local files from which the blobs of a `SubmittedJob` were read."""
    files: dict[Path, _SentFile] = {}
    with suppress(OSError, RuntimeError):  # The latter means that the user has no home folder.
        for content, cid in blobs.sources.items():
            # Computed content, such as a plain layer, names the files from which it was made.
            origins = [(path, 0, -1) for path, _ in content.file_sizes]
            for path, _, size in (*content.extents, *origins):
                if isinstance(path, Path) and path not in files:
                    status = path.stat()
                    whole = cid if size == content.size == status.st_size else None
                    name = os.fsencode(path.absolute())
                    files[path] = _SentFile(name, status.st_size, status.st_mtime_ns, whole)
        if files:
            record = _record_of(accepted)
            record.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            record.write_bytes(msgspec.msgpack.encode(list(files.values())))
            _forget_oldest(record.parent)


def request_retry(client: Client, job: str) -> dict[str, Any]:
    """Retry a job, and return its `RetriedJob` record with a warning about any changed files."""
    answer = dict(client.post(job_path(job, "/retry")))
    files: list[_SentFile] = []
    with suppress(OSError, RuntimeError, msgspec.DecodeError):
        files = msgspec.msgpack.decode(_record_of(answer).read_bytes(), type=list[_SentFile])
    if changed := [file.path for file in files if file.has_changed()]:
        more = f" (and {len(changed) - 1:,} more)" * (len(changed) > 1)
        answer.setdefault("warnings", []).append(
            f"{changed[0].decode(errors='backslashreplace')}{more} has changed, but a retry uses "
            f"the files as they were sent; to use the new ones, submit with --reuse {answer['job']}"
        )
    return answer


def _record_of(job: dict[str, Any]) -> Path:
    name = hashlib.sha256(job.get("identity", job["job"]).encode()).hexdigest()[:32]
    return cache_folder("sent") / name


def _forget_oldest(folder: Path) -> None:
    with os.scandir(folder) as found:
        records = list(found)
    if len(records) > RECORDS_MAX:
        records.sort(key=lambda record: record.stat().st_mtime_ns)
        for record in records[: len(records) // 2]:
            Path(record).unlink(missing_ok=True)
