"""Finds where the parts of a new blob lie in its bases, however far they have moved.

As in rsync, one side has checksums at fixed intervals, and the other is searched at every offset.
Here only a short window of each cell is searched, because Zstandard finds the exact matches later.
"""

from collections import Counter
from collections.abc import Callable, Mapping
from functools import cache
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from protocols.types import Cid

PROBE_BYTES = 32
"""Length of the strings that are compared."""

STRIDE_MIN = 256
"""Smallest interval between the indexed strings of a base."""

PROBES_MAX = 1 << 18
"""Maximum number of indexed strings of one base, which then take 3 MiB."""

WINDOW_BYTES = 4_096
"""Length of the searched window, which grows to four intervals for the largest bases."""

READ_BYTES = 1 << 20
"""Amount of a base that is indexed at a time. It is a multiple of every interval."""

_WEIGHTS = np.array(
    [0x9E3779B97F4A7C15, 0xC2B2AE3D27D4EB4F, 0x165667B19E3779F9, 0x27D4EB2F165667C5], np.uint64
)
"""Odd multipliers that combine the four words of a string into its checksum."""

type Read = Callable[[Cid, int, int], bytes]
"""A function that returns a range of a blob, given its offset and its length."""


class BasePosition(NamedTuple):
    """A position in a base. It may lie outside the base, if a match begins later."""

    base: Cid
    offset: int


class _Index(NamedTuple):
    """The sorted checksums of the strings that occur once in a base, with their positions."""

    checksums: NDArray[np.uint64]
    positions: NDArray[np.int32]
    stride: int


class Matcher:
    """Searches some bases, each of which is indexed when it is first needed.

    Args:
        sizes: The size of each base, the most promising first.
    """

    def __init__(self, sizes: Mapping[Cid, int], read: Read) -> None:
        self.sizes = sizes
        self._read = read
        self._indexes: dict[Cid, _Index] = {}

    def locate(self, cell: bytes) -> BasePosition | None:
        """Return where a cell of the new blob would begin in a base, or None if it is in none."""
        weak = None
        windows = cache(lambda length: _unique(_checksums(cell[:length], 1)))
        for base in self.sizes:
            index = self._indexes.get(base) or self._index(base)
            if not len(index.checksums):
                continue
            wanted, offsets = windows(max(WINDOW_BYTES, 4 * index.stride))
            found = index.checksums.searchsorted(wanted).clip(max=len(index.checksums) - 1)
            hits = index.checksums[found] == wanted
            votes = Counter((index.positions[found[hits]] - offsets[hits]).tolist())
            for offset, count in votes.most_common(1):
                if count > 1:
                    return BasePosition(base, offset)
                weak = weak or BasePosition(base, offset)
        return weak

    def _index(self, base: Cid) -> _Index:
        size = self.sizes[base]
        stride = max(STRIDE_MIN, 1 << ((size - 1) // PROBES_MAX).bit_length())
        blocks = (self._read(base, low, READ_BYTES) for low in range(0, size, READ_BYTES))
        checksums, numbers = _unique(np.concatenate([_checksums(each, stride) for each in blocks]))
        self._indexes[base] = _Index(checksums, (numbers * stride).astype(np.int32), stride)
        return self._indexes[base]


def _checksums(data: bytes, stride: int) -> NDArray[np.uint64]:
    """Return the checksum of the string at each multiple of `stride`."""
    count = max(0, (len(data) - PROBE_BYTES) // stride + 1)
    words: NDArray[np.uint64] = np.ndarray((count, 4), "<u8", data, strides=(stride, 8))
    return words @ _WEIGHTS


def _unique(checksums: NDArray[np.uint64]) -> tuple[NDArray[np.uint64], NDArray[np.intp]]:
    """Return the checksums that occur once, sorted, and their indices. Padding would mislead."""
    order = checksums.argsort()
    ordered = checksums[order]
    differs = np.ones(len(ordered) + 1, bool)
    differs[1:-1] = ordered[1:] != ordered[:-1]
    is_single = differs[:-1] & differs[1:]
    return ordered[is_single], order[is_single]
