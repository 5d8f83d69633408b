"""Counts the disk space of published files, with a reference count for each blob."""

from typing import NamedTuple, TypeAlias

from meshd.core.blob_ledger import footprint
from protocols.files import OutputFile, PublishedFile
from protocols.types import Cid


class NewFile(NamedTuple):
    """A file that is about to be published."""

    name: str
    cid: Cid | None
    """The content, or None if it is not known yet, and so counts as new."""
    size: int


AnyFile: TypeAlias = NewFile | OutputFile | PublishedFile
"""A file with a name, a content and a size."""


class FileUsage:
    """The number and the disk space of some files. All names of one blob share its space.

    Args:
        base: The usage to start from, in order to try out a change without copying it. It is not
            modified, and must not change while this one is in use.
    """

    def __init__(self, base: FileUsage | None = None) -> None:
        self.count: int = base.count if base else 0
        self.disk_bytes: int = base.disk_bytes if base else 0
        self._base = base
        self._references: dict[tuple[Cid | None, int], int] = {}
        """The names of each blob beyond those in the base. A peer may misstate a blob's size."""

    def add(self, file: AnyFile) -> None:
        if not self._names_of(file):
            self.disk_bytes += footprint(file.size)
        self._change(file, 1)

    def remove(self, file: AnyFile) -> None:
        self._change(file, -1)
        if not self._names_of(file):
            self.disk_bytes -= footprint(file.size)

    def _names_of(self, file: AnyFile) -> int:
        inherited = self._base._names_of(file) if self._base else 0
        return inherited + self._references.get((file.cid, file.size), 0)

    def _change(self, file: AnyFile, step: int) -> None:
        self.count += step
        blob = (file.cid, file.size)
        if references := self._references.pop(blob, 0) + step:
            self._references[blob] = references
