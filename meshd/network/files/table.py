"""The files of one node by name, with a checksum by which two copies of the table are compared."""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import sha256

import msgspec

from meshd.core import Persist
from protocols.appended import shortened
from protocols.files import SECOND_COPY, PublishedFile

file_rows = msgspec.msgpack.Decoder(PublishedFile)
"""The decoder of a file's stored row."""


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
        self.copies_checksum = 0
        """The part of `checksum` that comes from second copies of the outputs of jobs."""
        self.size_bytes = 0

    def restore(self, values: Iterable[bytes]) -> None:
        """Add the files of stored rows, oldest first."""
        for file in sorted(map(file_rows.decode, values), key=lambda file: file.published_at):
            self.put(file)

    def put(self, file: PublishedFile) -> Persist:
        """Add a file, which replaces any other of its name."""
        self.remove(file.name)
        self.files[file.name] = file
        self._toggle(file)
        self.size_bytes += file.size
        return Persist(self._prefix + file.name, msgspec.msgpack.encode(shortened(file)))

    def remove(self, name: str) -> Persist:
        if (file := self.files.pop(name, None)) is not None:
            self._toggle(file)
            self.size_bytes -= file.size
        return Persist(self._prefix + name, None)

    def _toggle(self, file: PublishedFile) -> None:
        """Add a file to the checksums or take it out, by the fields that all releases know."""
        part = _hash(msgspec.msgpack.encode((file.name, file.cid, file.size, file.published_at)))
        self.checksum ^= part
        self.copies_checksum ^= part if file.copy == SECOND_COPY else 0


def _hash(value: bytes) -> int:
    """Return the first 63 bits of the SHA-256 of an encoded file."""
    return int.from_bytes(sha256(value).digest()[:8]) >> 1
