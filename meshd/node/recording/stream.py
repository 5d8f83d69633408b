"""The file format of a recording: a magic line, followed by compressed blocks of entries.

A block starts with three little-endian u32 values: the length of its body, the CRC-32 of the body,
and the CRC-32 of those two values. The bodies together form one zlib stream, which is flushed at
the end of each block so that a truncated file can be read up to its last complete block. Inside a
block, each entry is preceded by its length as a u32.
"""

import struct
import zlib
from collections.abc import Iterator

import msgspec

from meshd.node.recording.entries import Entry, RecordingHeader
from protocols.errors import MALFORMED, InputError

FORMAT = 1
"""The version number of the recording file format."""

MAGIC = b"meshd recording %d\n" % FORMAT
"""The first line of a recording, which identifies the file type and the format version."""

BLOCK_BYTES_MAX = 1 << 30
"""Maximum size of a block after decompression, which guards against decompression bombs."""

LEVEL = 1
"""The zlib compression level. Level 6 takes 50% longer and saves 5% on recordings of the demo."""

_LENGTH = struct.Struct("<I")
"""Layout of the length prefix of an entry."""

_BLOCK = struct.Struct("<II")
"""Layout of the start of a block header: the length and the CRC-32 of the body."""

_CHECK = struct.Struct("<I")
"""Layout of the end of a block header: the CRC-32 of the header's other fields."""

_HEADER_BYTES = _BLOCK.size + _CHECK.size
"""Total size of a block header."""

_FAMILY = b"meshd recording "
"""The start of the magic line, which all format versions share."""

_encode = msgspec.msgpack.Encoder().encode
_decoder: msgspec.msgpack.Decoder[Entry] = msgspec.msgpack.Decoder(Entry)


class BlockWriter:
    """A compressor of recording entries. Its blocks must be written in the order produced."""

    def __init__(self) -> None:
        self._zlib = zlib.compressobj(LEVEL)

    def block(self, entries: bytes) -> bytes:
        """Compress concatenated results of `frame_entry` into one block, including its header."""
        body = self._zlib.compress(entries) + self._zlib.flush(zlib.Z_SYNC_FLUSH)
        header = _BLOCK.pack(len(body), zlib.crc32(body))
        return header + _CHECK.pack(zlib.crc32(header)) + body


def frame_entry(entry: Entry) -> bytes:
    """Encode an entry as msgpack, preceded by its length."""
    data = _encode(entry)
    return _LENGTH.pack(len(data)) + data


def read(data: bytes) -> Iterator[Entry]:
    """Yield the entries of a recording file, starting with its header.

    A truncated file yields the entries of its complete blocks and raises no error.

    Raises:
        InputError: "not-a-recording", "recording-version" or "recording-empty" before the first
            entry, or "recording-damaged" when iteration reaches the damage.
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
    """Verify the checksums of each complete block, and yield its decompressed body."""
    stream = zlib.decompressobj()
    offset = len(MAGIC)
    number = 1
    while offset + _HEADER_BYTES <= len(data):
        header = data[offset : offset + _BLOCK.size]
        (check,) = _CHECK.unpack_from(data, offset + _BLOCK.size)
        if zlib.crc32(header) != check:
            raise _damaged(number, offset, "its header does not match its checksum")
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
