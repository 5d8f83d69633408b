"""Writes and reads the content of a pack, one segment at a time so that memory stays bounded.

The same blob, bases and rate always give the same pack. A download therefore resumes after either
end has restarted, and at another source.
"""

from collections.abc import Iterator, Sequence
from compression import zstd
from typing import NamedTuple

import msgspec

from meshd.network.blobs.packs.matching import WINDOW_BYTES, BasePosition, Matcher, Read
from protocols.errors import UNREADABLE, ProtocolError
from protocols.pack import (
    BASES_MAX,
    LENGTH_BYTES,
    PREFIX_BYTES_MAX,
    RANGES_MAX,
    SEGMENT_BYTES,
    BaseRange,
    Packing,
    PackSegment,
)
from protocols.types import Cid

MARGIN_BYTES = SEGMENT_BYTES // RANGES_MAX
"""Bytes on each side of a cell's place that the prefix includes, for matches that have shifted."""

SAMPLES = 16
"""Number of places at which a blob is sampled to predict the size of its pack."""

SAMPLE_BYTES = 16_384
"""Length of each sample."""

WINDOW_LOG_MAX = (SEGMENT_BYTES + PREFIX_BYTES_MAX - 1).bit_length()
"""Logarithm of the Zstandard window that covers a segment and its prefix."""

TABLE_LOG = 21
"""Logarithm of the number of entries in each of Zstandard's tables, which take 8 MiB."""


class Level(NamedTuple):
    """A level of Zstandard, which is used if the link time that it saves exceeds its CPU time."""

    number: int
    gain: float
    """The share by which it typically shortens a frame of the fastest level."""
    byte_s: float
    """The CPU time for each byte of a segment and its prefix."""
    blob_bytes_max: int
    """The size of the largest blob for which the wait is acceptable, since a pass may be short."""


FASTEST_LEVEL = 3
"""The level at which every segment is compressed first."""

SLOWER_LEVELS = (Level(19, 0.25, 500e-9, 8 << 20), Level(9, 0.12, 20e-9, 1 << 30))
"""The levels that may replace it, the strongest first."""


class PackWriter:
    """Makes the pack of one blob for a route with some rate.

    Attributes:
        bases: The bases that the segments so far refer to.
    """

    def __init__(self, cid: Cid, size: int, matcher: Matcher, read: Read, rate_bps: float) -> None:
        self._cid = cid
        self._size = size
        self._matcher = matcher
        self._read = read
        self._rate_bps = rate_bps
        self._next: BasePosition | None = None
        """The place of the next cell, if it has moved as far as the one before it."""
        self.bases: list[Cid] = []

    def predicted_share(self) -> float:
        """Return the size of the pack as a share of the blob's, according to samples."""
        step = max(SAMPLE_BYTES, -(-self._size // SAMPLES))
        samples = [self._read(self._cid, at, SAMPLE_BYTES) for at in range(0, self._size, step)]
        new = b"".join(each for each in samples if self._matcher.locate(each) is None)
        return len(zstd.compress(new, 1)) / sum(map(len, samples))

    def __iter__(self) -> Iterator[bytes]:
        for offset in range(0, self._size, SEGMENT_BYTES):
            data = self._read(self._cid, offset, SEGMENT_BYTES)
            encoded = msgspec.msgpack.encode(self._as_copy(data) or self._as_frame(data))
            yield len(encoded).to_bytes(LENGTH_BYTES) + encoded

    def _as_copy(self, data: bytes) -> PackSegment | None:
        """Return a segment without a frame, if the data continues the previous match unchanged."""
        if self._next is None:
            return None
        base, offset = self._next
        if not 0 <= offset < self._matcher.sizes[base]:
            return None
        if self._read(base, offset, len(data)) != data:
            return None
        self._next = BasePosition(base, offset + len(data))
        return PackSegment((BaseRange(self._number_of(base), offset, len(data)),), b"")

    def _as_frame(self, data: bytes) -> PackSegment:
        ranges = _merged(sorted(self._ranges_like(data)))
        prefix = _prefix(ranges, self.bases, self._read)
        frame = _compress(data, prefix, FASTEST_LEVEL)
        link_s = 8 * len(frame) / self._rate_bps if len(frame) < 0.9 * len(data) else 0
        work_bytes = len(data) + sum(each.length for each in ranges)
        for level in SLOWER_LEVELS:
            is_repaid = level.gain * link_s > level.byte_s * work_bytes
            if is_repaid and self._size <= level.blob_bytes_max:
                return PackSegment(
                    ranges, min(frame, _compress(data, prefix, level.number), key=len)
                )
        return PackSegment(ranges, frame)

    def _ranges_like(self, data: bytes) -> Iterator[BaseRange]:
        """Yield the surroundings of each cell's place. A changed cell follows the one before it."""
        cell_bytes = max(WINDOW_BYTES, -(-len(data) // RANGES_MAX))
        for at in range(0, len(data), cell_bytes):
            if place := self._matcher.locate(data[at : at + cell_bytes]) or self._next:
                base, offset = place
                self._next = BasePosition(base, offset + cell_bytes)
                low = max(0, offset - MARGIN_BYTES)
                high = min(self._matcher.sizes[base], offset + cell_bytes + MARGIN_BYTES)
                if high - low >= WINDOW_BYTES:
                    yield BaseRange(self._number_of(base), low, high - low)

    def _number_of(self, base: Cid) -> int:
        if base not in self.bases:
            self.bases.append(base)
        assert len(self.bases) <= BASES_MAX
        return self.bases.index(base)


def unpacked(pack: Cid, packing: Packing, read: Read) -> Iterator[bytes]:
    """Yield the content of a blob from its pack, and never more than its declared size.

    Raises:
        ProtocolError: "bad-piece" if the pack is invalid.
    """
    at = 0
    for offset in range(0, packing.size, SEGMENT_BYTES):
        length = int.from_bytes(read(pack, at, LENGTH_BYTES))
        encoded = read(pack, at + LENGTH_BYTES, min(length, 2 * SEGMENT_BYTES))
        at += LENGTH_BYTES + length
        try:
            segment = msgspec.msgpack.decode(encoded, type=PackSegment)
            data = _expand(segment, min(SEGMENT_BYTES, packing.size - offset), packing.bases, read)
        except (*UNREADABLE, zstd.ZstdError) as error:
            raise ProtocolError("bad-piece", f"the pack {pack} is invalid: {error}") from error
        yield data


def _expand(segment: PackSegment, size: int, bases: Sequence[Cid], read: Read) -> bytes:
    ranges = segment.ranges
    if sum(each.length for each in ranges) > PREFIX_BYTES_MAX:
        raise ValueError("a prefix is too long")
    if any(each.base >= len(bases) for each in ranges):
        raise ValueError("a base is not named")
    if segment.frame:
        options: dict[int, int] = {zstd.DecompressionParameter.window_log_max: WINDOW_LOG_MAX}
        decompressor = zstd.ZstdDecompressor(_prefix(ranges, bases, read), options)
        data = decompressor.decompress(segment.frame, size + 1)
    else:
        data = _joined(ranges, bases, read)
    if len(data) != size:
        raise ValueError("a segment has the wrong size")
    return data


def _merged(ranges: list[BaseRange]) -> tuple[BaseRange, ...]:
    """Return sorted ranges with those that overlap joined."""
    merged: list[BaseRange] = []
    for each in ranges:
        last = merged[-1] if merged else None
        if last and last.base == each.base and each.offset <= last.offset + last.length:
            length = max(last.length, each.offset + each.length - last.offset)
            merged[-1] = BaseRange(last.base, last.offset, length)
        else:
            merged.append(each)
    return tuple(merged)


def _joined(ranges: Sequence[BaseRange], bases: Sequence[Cid], read: Read) -> bytes:
    return b"".join(read(bases[each.base], each.offset, each.length) for each in ranges)


def _prefix(
    ranges: Sequence[BaseRange], bases: Sequence[Cid], read: Read
) -> tuple[zstd.ZstdDict, int] | None:
    return zstd.ZstdDict(_joined(ranges, bases, read), is_raw=True).as_prefix if ranges else None


def _compress(data: bytes, prefix: tuple[zstd.ZstdDict, int] | None, level: int) -> bytes:
    names = zstd.CompressionParameter
    options: dict[int, int] = {names.compression_level: level, names.window_log: WINDOW_LOG_MAX}
    if prefix:
        options[names.enable_long_distance_matching] = True
    if prefix or level != FASTEST_LEVEL:
        options |= {names.hash_log: TABLE_LOG, names.chain_log: TABLE_LOG}
    return zstd.compress(data, options=options, zstd_dict=prefix)
