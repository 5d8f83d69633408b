"""Gives a worker a shard's blobs as files, reassembling large files from their parts."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from io import BytesIO
from pathlib import Path
from typing import BinaryIO

from meshd.host.adapters.file_copy import append_file
from meshd.host.workers.pipe import NOT_LOADED
from meshd.host.workers.sandbox.opened import DaemonFiles
from protocols.errors import MeshError
from protocols.jobspec import Parts
from protocols.types import Cid


@dataclass(frozen=True, slots=True)
class ShardBlobs:
    """The paths of a shard's blobs, and the list of parts of each file that was split."""

    paths: Mapping[Cid, str]
    parts: Parts
    files: DaemonFiles
    contents: Mapping[Cid, bytes]
    """The blobs that came with the assignment, and so have no path."""

    def open(self, cid: Cid) -> BinaryIO:
        """Open one blob for reading."""
        if cid in self.contents:
            return BytesIO(self.contents[cid])
        return self.files.read(self._path(cid))

    def copy(self, cids: Iterable[Cid], target: Path) -> Path:
        """Concatenate the files with these CIDs into `target`, and return `target`."""
        target.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with target.open("w+b") as joined:
            for part in (part for cid in cids for part in self.parts.get(cid, (cid,))):
                with self.open(part) as source:
                    append_file(source, joined)
        return target

    def whole(self, cid: Cid, folder: Path) -> Path:
        """Return a path from which the complete file can be read; the caller must not modify it.

        This is the blob store's own file. If the file is split, or the sandbox hides the store, it
        is a copy in `folder`.
        """
        is_usable = self.files.are_visible and cid not in self.parts and cid not in self.contents
        return Path(self._path(cid)) if is_usable else self.copy([cid], folder / cid)

    def _path(self, cid: Cid) -> str:
        if cid not in self.paths:
            raise MeshError(NOT_LOADED, f"the worker was not given the blob {cid}")
        return self.paths[cid]
