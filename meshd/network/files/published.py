"""The state machine that keeps the files that this node has published."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import takewhile
from typing import Literal

from msgspec.structs import replace

from meshd.core import (
    BlobUnwanted,
    BlobWanted,
    Effect,
    Event,
    FileAdded,
    FilePublished,
    FileRemoved,
    Note,
    Started,
)
from meshd.network.blobs.pins import PinSet
from meshd.network.files.names import name_fault
from meshd.network.files.table import FileTable
from protocols.files import CHANGES_MAX, SECOND_COPY, FileChanges, OutputFile, PublishedFile
from protocols.types import Instant, NodeId

FILE_ROW = "file/"
"""Key prefix of the stored rows of this node's published files."""

PUBLISHED_MAX = 50_000
"""Maximum number of files that one node publishes at a time. More fail with "files-full"."""

STORE_SHARE_MAX = 0.9
"""Share of the blob store that published files may fill.

The rest is left for the programs and results of the jobs that process them.
"""

REMOVALS_MAX = 4_096
"""Number of removals that a node remembers, in memory, in order to report them to its followers.

A follower that has missed a removal finds that the checksum differs, and asks for all files.
"""


class PublishedFiles:
    """Keeps this node's published files on disk, and pins the blob of each until it is removed.

    Args:
        stored: The complete blobs on this node, which this machine only reads.
        store_bytes: The capacity of the node's blob store, or 0 if it has no limit.
    """

    def __init__(self, me: NodeId, stored: PinSet, store_bytes: int = 0) -> None:
        self._bytes_max = int(STORE_SHARE_MAX * store_bytes)
        self.in_doubt: set[PublishedFile] = set()
        """The outputs of jobs that may yet be withdrawn. `Publications` maintains this set."""
        self._me = me
        self._stored = stored
        self._table = FileTable(FILE_ROW)
        self._removals: dict[str, Instant] = {}
        """The time at which each file was removed, oldest first."""
        self._stamp: Instant = 0
        """The latest time that a change or a reply has used. The next change gets a later one."""

    @property
    def count(self) -> int:
        return len(self._table.files)

    @property
    def size_bytes(self) -> int:
        """The total size of the files."""
        return self._table.size_bytes

    def get(self, name: str) -> PublishedFile | None:
        return self._table.files.get(name)

    def view(self) -> tuple[PublishedFile, ...]:
        """Return all files, oldest first."""
        return tuple(self._table.files.values())

    def after(self, at: Instant) -> list[PublishedFile]:
        """Return the files that were published later than `at`, oldest first."""
        newest = reversed(self._table.files.values())
        return list(takewhile(lambda file: file.published_at > at, newest))[::-1]

    def changes(self, after: Instant, now: Instant) -> FileChanges:
        """Return the oldest changes later than `after`, as many as fit in one reply."""
        files = self.after(after)[: CHANGES_MAX + 1]
        removals = list(takewhile(lambda each: each[1] > after, reversed(self._removals.items())))
        times = sorted([file.published_at for file in files] + [at for _, at in removals])
        is_complete = len(times) <= CHANGES_MAX
        self._stamp = max(self._stamp, now)
        until = self._stamp if is_complete else times[CHANGES_MAX - 1]
        return FileChanges(
            after=after,
            until=until,
            added=tuple(file for file in files if file.published_at <= until),
            removed=tuple(name for name, at in removals if at <= until),
            checksum=self._table.checksum if is_complete else None,
        )

    def without_copies(self, changes: FileChanges) -> FileChanges:
        """Return changes for a follower of release 0.4.0, which would take a copy for a file."""
        checksum = changes.checksum
        return replace(
            changes,
            added=tuple(file for file in changes.added if file.copy != SECOND_COPY),
            checksum=None if checksum is None else checksum ^ self._table.copies_checksum,
        )

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        match event:
            case FilePublished():
                return self._publish(event, now)
            case FileRemoved(name=name):
                return self._remove(name, now)
            case _:
                assert isinstance(event, Started)
                return self._restore(event)

    def next_deadline(self) -> Instant | None:
        return None

    def _restore(self, started: Started) -> list[Effect]:
        """Pin the stored files again, and drop those whose blobs are not on the disk any more."""
        self._table.restore(value for key, value in started.rows if key.startswith(FILE_ROW))
        effects: list[Effect] = []
        for file in self.view():
            self._stamp = file.published_at
            if file.cid in self._stored:
                effects.append(BlobWanted(file.cid, self._me, 0))
            else:
                lost = Note("file-lost", {"name": file.name, "cid": file.cid})
                effects += [self._table.remove(file.name), lost]
        return effects

    def _publish(self, event: FilePublished, now: Instant) -> list[Effect]:
        earlier = self.get(event.name)
        if earlier is not None and earlier.cid == event.cid:
            return []
        if code := self._refusal(event):
            return [Note("file-refused", {"name": ascii(event.name), "code": code})]
        file = PublishedFile(event.name, event.cid, event.size, self._next_stamp(now))
        return [*self._put(file), FileAdded(file)]

    def is_final(self, file: PublishedFile) -> bool:
        """Return whether a file is one for standing jobs: neither in doubt nor a second copy."""
        return file.copy != SECOND_COPY and file not in self.in_doubt

    def has_room(self, files: Iterable[OutputFile]) -> bool:
        """Return whether these files can be added within the limits on number and total size."""
        count = self.count
        size_bytes = self.size_bytes
        for file in files:
            earlier = self.get(file.name)
            count += earlier is None
            size_bytes += file.size - (earlier.size if earlier else 0)
        return count <= PUBLISHED_MAX and size_bytes <= (self._bytes_max or size_bytes)

    def put_output(self, file: OutputFile, copy: Literal[1, 2], now: Instant) -> list[Effect]:
        """Publish a stored output of a job. The caller signals `FileAdded` once it is final."""
        return self._put(PublishedFile(file.name, file.cid, file.size, self._next_stamp(now), copy))

    def _put(self, file: PublishedFile) -> list[Effect]:
        earlier = self.get(file.name)
        self._removals.pop(file.name, None)
        return [
            BlobWanted(file.cid, self._me, 0),
            self._table.put(file),
            *([] if earlier is None else [BlobUnwanted(earlier.cid)]),
        ]

    def _refusal(self, event: FilePublished) -> str:
        if name_fault(event.name):
            return "bad-file-name"
        if event.cid not in self._stored:
            return "blob-missing"
        is_new = self.get(event.name) is None
        return "files-full" if is_new and self.count >= PUBLISHED_MAX else ""

    def _remove(self, name: str, now: Instant) -> list[Effect]:
        file = self.get(name)
        if file is None:
            return []
        self._removals[name] = self._next_stamp(now)
        if len(self._removals) > REMOVALS_MAX:
            del self._removals[next(iter(self._removals))]
        return [self._table.remove(name), BlobUnwanted(file.cid)]

    def _next_stamp(self, now: Instant) -> Instant:
        self._stamp = max(now, self._stamp + 1)
        return self._stamp
