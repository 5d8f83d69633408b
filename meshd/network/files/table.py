"""The files of one node by name, with a checksum by which two copies of the table are compared."""

from bisect import bisect_right, insort
from collections.abc import Iterable, Iterator
from hashlib import sha256
from operator import attrgetter

import msgspec

from meshd.core import Persist
from protocols.appended import shortened
from protocols.files import PublishedFile
from protocols.types import Instant

_published_at = attrgetter("published_at")


class FileTable:
    """The files of one node. Each change returns the effect that stores it.

    Args:
        prefix: The start of the key of each file's row, which the file's name follows.
    """

    def __init__(self, prefix: str) -> None:
        self._prefix = prefix
        self.files: dict[str, PublishedFile] = {}
        """The files by name, in the order in which they were put."""
        self.checksum = 0
        """The XOR of the hashes of all files, which does not depend on their order."""
        self.size_bytes = 0
        self._by_time: list[PublishedFile] = []
        """The files by time of publication, among removed ones that are deleted lazily."""
        self._first = 0
        """The index in `_by_time` before which all files have been removed."""

    def restore(self, files: Iterable[PublishedFile]) -> None:
        """Add the files of stored rows, oldest first."""
        for file in sorted(files, key=_published_at):
            self.put(file)

    def after(self, at: Instant) -> Iterator[PublishedFile]:
        """Yield the files that were published later than `at`, oldest first.

        The table must not change during the iteration.
        """
        first = bisect_right(self._by_time, at, self._first, key=_published_at)
        later = map(self._by_time.__getitem__, range(first, len(self._by_time)))
        return filter(self._is_present, later)

    def oldest(self) -> PublishedFile | None:
        """Return the file that was published first, in constant time."""
        return self._by_time[self._first] if self.files else None

    def put(self, file: PublishedFile) -> Persist:
        """Add a file, which replaces any other of its name."""
        self.remove(file.name)
        self.files[file.name] = file
        self._toggle(file)
        self.size_bytes += file.size
        insort(self._by_time, file, self._first, key=_published_at)
        return Persist(self._prefix + file.name, msgspec.msgpack.encode(shortened(file)))

    def remove(self, name: str) -> Persist:
        if (file := self.files.pop(name, None)) is not None:
            self._toggle(file)
            self.size_bytes -= file.size
            self._prune()
        return Persist(self._prefix + name, None)

    def _is_present(self, file: PublishedFile) -> bool:
        return self.files.get(file.name) is file

    def _prune(self) -> None:
        """Skip the removed files at the front, and delete them all once they are the majority."""
        if len(self._by_time) > 2 * len(self.files):
            self._by_time = list(filter(self._is_present, self._by_time))
            self._first = 0
        while self.files and not self._is_present(self._by_time[self._first]):
            self._first += 1

    def _toggle(self, file: PublishedFile) -> None:
        """Add a file to the checksum or take it out, by the fields that all releases know."""
        part = _hash(msgspec.msgpack.encode((file.name, file.cid, file.size, file.published_at)))
        self.checksum ^= part


def _hash(value: bytes) -> int:
    """Return the first 63 bits of the SHA-256 of an encoded file."""
    return int.from_bytes(sha256(value).digest()[:8]) >> 1
