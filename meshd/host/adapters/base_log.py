"""Keeps a store's index of bases in a file, so that differences survive a restart.

The file holds only hints. It is never synced, and whatever cannot be read or written is left out.
"""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import msgspec

from meshd.core import KeepAsBase
from meshd.core.base_index import BaseIndex
from meshd.core.blob_ledger import BlobEntry
from protocols.errors import UNREADABLE
from protocols.types import Cid

BASES_FILE = "bases.jsonl"
"""Name of the file, inside a blob store, with one record of a base on each line."""


class BaseLog(BaseIndex):
    """A `BaseIndex` that appends each record to a file, and rewrites that when it is pruned."""

    def __init__(self, folder: Path, entries: Mapping[Cid, BlobEntry]) -> None:
        super().__init__(entries)
        self._path = folder / BASES_FILE

    def load(self) -> None:
        """Read the records of earlier runs, once the store has found its blobs."""
        with suppress(OSError):
            for line in self._path.read_bytes().splitlines():
                with suppress(*UNREADABLE):
                    super().add(msgspec.json.decode(line, type=KeepAsBase))

    def add(self, record: KeepAsBase) -> None:
        self._write([record], "ab")
        super().add(record)

    def _prune(self) -> None:
        super()._prune()
        self._write(list(self._records.values()), "wb")

    def _write(self, records: list[KeepAsBase], mode: str) -> None:
        with suppress(OSError):
            self._path.touch(0o600)
            with self._path.open(mode) as file:  # A line may follow one that a crash has cut off.
                file.write(b"".join(b"\n" + msgspec.json.encode(each) for each in records))
