"""Lets the shards of one job in one worker share an unpacked folder of many small files.

The files stay in the working directory after a run. The next run uses them only if it belongs to
the same job and nothing about them has changed, and otherwise they are deleted before it starts.
Contents are compared too, because a write through a memory map need not change a file's times.
"""

import hashlib
import os
import stat
import time
from collections.abc import Hashable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from meshd.core.shard_runs import RunShard

KEPT_S = 2.0
"""Time for which an idle worker keeps a job's unpacked files for another shard of that job."""

_ENTRIES_MIN = 100
"""Number of files and folders below which they are quickly unpacked again."""

_ENTRIES_MAX = 30_000
"""Number of files and folders above which their deletion would delay another job's shard."""

_MEAN_BYTES_MAX = 16 << 10
"""Mean size of the files above which comparing them saves too little."""

_READ_BYTES = 64 << 10
"""Size of the chunks in which files are hashed."""

_CLOCK_PAUSES_S = (0.0, 0.002, 0.004, 0.008)
"""The pauses in which a file system's clock must advance. Linux steps it every 1 to 10 ms."""


class _Status(NamedTuple):
    """The attributes that reveal a change to a file or folder."""

    mode: int
    inode: int
    size: int
    changed_ns: int


@dataclass(frozen=True, slots=True)
class KeptFiles:
    """A record of a job's files as they were unpacked, before any program saw them."""

    key: Hashable
    tops: frozenset[str]
    """The paths of the outermost files and folders."""
    statuses: dict[str, _Status]
    digest: bytes

    @classmethod
    def record(cls, shard: RunShard, tops: Iterable[str], parent: str) -> KeptFiles | None:
        """Record newly unpacked files, or return None if they should not be kept.

        Args:
            parent: A folder on the same file system, whose times may be changed.
        """
        tops = frozenset(tops)
        with suppress(OSError):
            statuses = _statuses(tops)
            size = sum(status.size for status in statuses.values())
            if max(_ENTRIES_MIN, size / _MEAN_BYTES_MAX) <= len(statuses) <= _ENTRIES_MAX:
                kept = cls(_key(shard), tops, statuses, _digest(statuses))
                if _clock_passes(max(each.changed_ns for each in statuses.values()), parent):
                    return kept
        return None

    def are_for(self, shard: RunShard) -> bool:
        """Return whether a shard belongs to the same job, and has the same files."""
        return _key(shard) == self.key

    def look_unchanged(self) -> bool:
        """Return whether all attributes are as recorded, so that the files take no more space."""
        try:
            return _statuses(self.tops) == self.statuses
        except OSError:
            return False

    def are_unchanged(self) -> bool:
        """Return whether the files are exactly as they were recorded, with their contents."""
        try:
            return self.look_unchanged() and _digest(self.statuses) == self.digest
        except OSError:
            return False


def _key(shard: RunShard) -> Hashable:
    job = shard.run.rsplit("/", 2)[0]  # A run's id ends with its shard and its epoch.
    return job, shard.kind, shard.files, tuple(shard.options.archives), bool(shard.options.image)


def _statuses(tops: Iterable[str]) -> dict[str, _Status]:
    """Return the status of these paths and of all below them, without following links."""
    statuses = {}
    waiting = list(tops)
    while waiting:
        path = waiting.pop()
        found = os.lstat(path)
        statuses[path] = _Status(found.st_mode, found.st_ino, found.st_size, found.st_ctime_ns)
        if stat.S_ISDIR(found.st_mode):
            waiting += [f"{path}/{name}" for name in os.listdir(path)]  # noqa: PTH208
    return statuses


def _digest(statuses: dict[str, _Status]) -> bytes:
    """Hash the contents of the files, whose sizes are compared separately."""
    hasher = hashlib.sha256()
    for path, status in statuses.items():
        if stat.S_ISREG(status.mode):
            file = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
            try:
                for _ in range(0, status.size, _READ_BYTES):
                    hasher.update(os.read(file, _READ_BYTES))
            finally:
                os.close(file)
    return hasher.digest()


def _clock_passes(newest_ns: int, folder: str) -> bool:
    """Wait briefly until any change gets a later ctime than this, and return whether it does.

    Otherwise a quick change would leave a file's ctime as it is, which Git calls racily clean.
    """
    mark = Path(folder, "clock")
    for pause_s in _CLOCK_PAUSES_S:
        time.sleep(pause_s)
        mark.touch(exist_ok=False)  # A confined worker may be unable to set times.
        mark.unlink()
        if os.lstat(folder).st_ctime_ns > newest_ns:
            return True
    return False
