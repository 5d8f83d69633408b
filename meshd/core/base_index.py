"""A store's record of the blobs that may be offered as the bases of packs, and their ranking.

A blob is offered only for the tenant for which it was fetched. The size of a pack would otherwise
let one tenant test guesses about the files of another.
"""

import math
from collections import Counter
from collections.abc import Mapping

from meshd.core.blob_ledger import BlobEntry
from meshd.core.packs import BasesFound, FindBases, KeepAsBase
from protocols.pack import BASES_MAX
from protocols.types import Cid

RECORDS_KEPT = 2_048
"""Number of the latest bases, and of the largest, that stay on record when the index is full."""


class BaseIndex:
    """The bases of one store. Only the thread that performs a node's effects may use it.

    Args:
        entries: A live view of the store's complete blobs.
    """

    def __init__(self, entries: Mapping[Cid, BlobEntry]) -> None:
        self._entries = entries
        self._records: dict[tuple[str, Cid], KeepAsBase] = {}
        """The records by tenant and blob, oldest first. Their blobs may have been evicted."""
        self._added = 0

    def add(self, record: KeepAsBase) -> None:
        """Record a base."""
        self._records.pop((record.tenant, record.cid), None)
        self._records[record.tenant, record.cid] = record
        self._added += 1
        if self._added >= 4 * RECORDS_KEPT:
            self._prune()

    def _prune(self) -> None:
        stored = [key for key in self._records if self._size(key[1])]
        largest = sorted(stored, key=lambda key: self._size(key[1]))[-RECORDS_KEPT:]
        kept = {*largest, *stored[-RECORDS_KEPT:]}
        self._records = {key: self._records[key] for key in stored if key in kept}
        self._added = len(self._records)

    def find(self, request: FindBases) -> BasesFound:
        """Return a tenant's bases that are nearest to a blob in size, position and time.

        The parts of a file have equal sizes. The same part of the latest version comes first, and
        then its neighbours, into which a longer or shorter header has moved some bytes.
        """
        ranks: dict[Cid, tuple[int, int]] = {}
        newer: Counter[tuple[int, int]] = Counter()
        for record in reversed(self._records.values()):
            if record.tenant == request.tenant and (size := self._size(record.cid)):
                distance = size_distance(size, request.size) if request.size else 0
                age = newer[distance, record.position]
                newer[distance, record.position] += 1
                ranks[record.cid] = distance, abs(record.position - request.position) + 2 * age
        bases = tuple(sorted(ranks, key=ranks.__getitem__)[:BASES_MAX])
        return BasesFound(request.cid, bases, request.size is None and len(ranks) > BASES_MAX)

    def _size(self, cid: Cid) -> int:
        entry = self._entries.get(cid)
        return 0 if entry is None else entry.size


def size_distance(a: int, b: int) -> int:
    """Return a measure of how two sizes differ, which is 0 up to a ratio of about 1.2."""
    return int(4 * abs(math.log2(a / b)))
