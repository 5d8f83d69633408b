"""Stores data that repeats a short pattern, as simulated input files do, without its bulk."""

from dataclasses import dataclass
from functools import lru_cache
from typing import TypeAlias

from protocols.cid import Hasher, cid_of
from protocols.types import Cid

PATTERN_BYTES = 8
"""Length of the pattern that a simulated file repeats."""

HASHED_BYTES_MAX = 1 << 26
"""Maximum size of a modelled file whose CID is the hash of its content, as in release 0.4.0."""

_COMPACTED_BYTES_MIN = 1_024
"""Size below which data is kept as it is."""

_HASHED_BYTES = PATTERN_BYTES << 15
"""Size of the blocks in which repeated data is hashed, which is a whole number of patterns."""

_KNOWN_CIDS = 16_384
"""Number of CIDs of repeated data that are cached, so that copies need not be hashed again."""


@dataclass(frozen=True, slots=True)
class RepeatedBytes:
    """A string of `size` bytes that repeats `pattern`. Slicing it gives ordinary bytes."""

    pattern: bytes
    size: int

    def __len__(self) -> int:
        return self.size

    def __getitem__(self, part: slice) -> bytes:
        start, stop, _ = part.indices(self.size)
        length = max(0, stop - start)
        shift = start % len(self.pattern)
        repeats, rest = divmod(length, len(self.pattern))
        pattern = self.pattern[shift:] + self.pattern[:shift]
        return pattern * repeats + pattern[:rest]


@dataclass(frozen=True, slots=True)
class UnhashedBytes(RepeatedBytes):
    """Repeated data whose CID is the hash of its pattern and size, which takes constant time.

    Only a simulated store accepts such a CID. It still detects any change of the content.
    """


Content: TypeAlias = bytes | RepeatedBytes
"""The content of a blob, which may be in the compact form."""


def modelled_bytes(pattern: bytes, size: int, hashed_max: int = HASHED_BYTES_MAX) -> RepeatedBytes:
    """Return the content of a modelled file, which is not hashed if it exceeds `hashed_max`."""
    return (RepeatedBytes if size <= hashed_max else UnhashedBytes)(pattern, size)


def has_cid(data: bytes | RepeatedBytes, cid: Cid) -> bool:
    """Return whether received data is the blob with this CID, which may be of either kind."""
    unhashed = UnhashedBytes(data.pattern, data.size) if isinstance(data, RepeatedBytes) else None
    return bool(unhashed and cid_of_compacted(unhashed) == cid) or cid_of_compacted(data) == cid


def part_of(data: bytes | RepeatedBytes, offset: int, length: int) -> bytes | RepeatedBytes:
    """Return a range of the data, which is compact if the data is and the range is large."""
    length = min(length, len(data) - offset)
    if isinstance(data, RepeatedBytes) and length >= _COMPACTED_BYTES_MIN:
        return RepeatedBytes(data[offset : offset + PATTERN_BYTES], length)
    return data[offset : offset + length]


def cid_of_compacted(data: bytes | RepeatedBytes) -> Cid:
    """Return the CID of data that may be in the compact form."""
    if isinstance(data, UnhashedBytes):
        return cid_of(b"%b repeated to %d bytes" % (data.pattern, data.size))
    return _cid_of_repeated(data) if isinstance(data, RepeatedBytes) else cid_of(data)


@lru_cache(_KNOWN_CIDS)
def _cid_of_repeated(data: RepeatedBytes) -> Cid:
    hasher = Hasher()
    block = data[:_HASHED_BYTES]
    for offset in range(0, data.size, _HASHED_BYTES):
        hasher.update(block[: data.size - offset])
    return hasher.cid()


def compacted(data: bytes | RepeatedBytes) -> bytes | RepeatedBytes:
    """Return data in a compact form if it repeats its first bytes, and otherwise unchanged."""
    if isinstance(data, RepeatedBytes):
        return data
    data = bytes(data)
    if len(data) >= _COMPACTED_BYTES_MIN and data.startswith(memoryview(data)[PATTERN_BYTES:]):
        return RepeatedBytes(data[:PATTERN_BYTES], len(data))
    return data
