"""The file of a recording: a magic line, then blocks of entries, compressed as one stream.

A block is its length, the CRC-32 of its bytes and the CRC-32 of these two (little-endian u32), then
its bytes of a zlib stream. The stream is flushed at the end of each block, so a recording that was
cut off can be read up to there. In a block each entry follows its length (u32).
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterator

import msgspec

from meshd.recording.entries import Entry, RecordingHeader
from protocols.errors import MALFORMED, InputError

FORMAT = 1
MAGIC = b"meshd recording %d\n" % FORMAT

BLOCK_BYTES_MAX = 1 << 30
"""After decompression, so that a small file cannot fill the memory."""

LEVEL = 1
"""Of zlib. On recordings of the demo, level 6 takes half as long again and saves a twentieth."""

_LENGTH = struct.Struct("<I")
_BLOCK = struct.Struct("<II")
_CHECK = struct.Struct("<I")
_HEADER_BYTES = _BLOCK.size + _CHECK.size
_FAMILY = b"meshd recording "

_encode = msgspec.msgpack.Encoder().encode
_decoder: msgspec.msgpack.Decoder[Entry] = msgspec.msgpack.Decoder(Entry)


class BlockWriter:
    """Compresses entries into blocks, which must be written in the same order."""

    def __init__(self) -> None:
        self._zlib = zlib.compressobj(LEVEL)

    def block(self, entries: bytes) -> bytes:
        """One block of entries from `frame_entry`."""
        body = self._zlib.compress(entries) + self._zlib.flush(zlib.Z_SYNC_FLUSH)
        header = _BLOCK.pack(len(body), zlib.crc32(body))
        return header + _CHECK.pack(zlib.crc32(header)) + body


def frame_entry(entry: Entry) -> bytes:
    """An entry behind its length."""
    data = _encode(entry)
    return _LENGTH.pack(len(data)) + data


def read(data: bytes) -> Iterator[Entry]:
    """The entries of a recording. One that was cut off ends with its last complete block.

    Raises InputError: "not-a-recording", "recording-version" or "recording-empty" at the first
    entry, "recording-damaged" at the damaged one.
    """
    _check_magic(data)
    entries = (entry for block in _blocks(data) for entry in _entries(block))
    header = next(entries, None)
    if header is None:
        raise InputError("recording-empty", "it ends before its header")
    if not isinstance(header, RecordingHeader):
        raise InputError("recording-damaged", "it does not begin with a header")
    yield header
    yield from entries


def _check_magic(data: bytes) -> None:
    line = data[: len(MAGIC)]
    if line == MAGIC:
        return
    if MAGIC.startswith(line):
        raise InputError("recording-empty", "it ends inside its first line")
    if line.startswith(_FAMILY):
        theirs = line[len(_FAMILY) :].strip().decode("ascii", "replace")
        message = f"its format is {theirs!r}, this meshd reads {FORMAT}"
        raise InputError("recording-version", message)
    raise InputError("not-a-recording", "it is not a recording of `meshd up --record`")


def _blocks(data: bytes) -> Iterator[bytes]:
    """The decompressed bytes of each complete block."""
    stream = zlib.decompressobj()
    offset = len(MAGIC)
    number = 1
    while offset + _HEADER_BYTES <= len(data):
        header = data[offset : offset + _BLOCK.size]
        (check,) = _CHECK.unpack_from(data, offset + _BLOCK.size)
        if zlib.crc32(header) != check:
            raise _damaged(number, offset, "its head does not match its checksum")
        length, crc = _BLOCK.unpack(header)
        body = data[offset + _HEADER_BYTES : offset + _HEADER_BYTES + length]
        if len(body) < length:
            return
        if zlib.crc32(body) != crc:
            raise _damaged(number, offset, "it does not match its checksum")
        try:
            entries = stream.decompress(body, BLOCK_BYTES_MAX)
        except zlib.error as error:
            raise _damaged(number, offset, str(error)) from None
        if stream.unconsumed_tail:
            raise _damaged(number, offset, f"it unpacks to more than {BLOCK_BYTES_MAX} bytes")
        yield entries
        offset = offset + _HEADER_BYTES + length
        number = number + 1


def _entries(block: bytes) -> Iterator[Entry]:
    offset = 0
    while offset < len(block):
        length = int.from_bytes(block[offset : offset + _LENGTH.size], "little")
        offset += _LENGTH.size
        entry = block[offset : offset + length]
        offset += length
        if offset > len(block):
            raise InputError("recording-damaged", "an entry is longer than its block")
        try:
            yield _decoder.decode(entry)
        except MALFORMED as error:
            raise InputError("recording-damaged", f"an entry cannot be read: {error}") from None


def _damaged(number: int, offset: int, why: str) -> InputError:
    return InputError("recording-damaged", f"block {number}, at byte {offset}: {why}")
