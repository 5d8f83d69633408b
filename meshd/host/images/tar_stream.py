"""Reads untrusted tar archives in one pass and in bounded memory, with gzip, zstd or neither.

The reader of `tarfile` does not suit this. It keeps every member in memory, loads extended headers
of any size, and takes a damaged header for the end of the archive. It also decodes headers too
slowly to refuse an image with too many files within seconds.
"""

import gzip
import io
import os
import re
import struct
import tarfile
import zlib
from collections.abc import Callable, Iterator
from compression import zstd
from contextlib import contextmanager
from typing import Any

from meshd.host.jobfiles.content import READ_BYTES, Content, Extent
from protocols.errors import InputError

HEADER_BYTES_MAX = 1 << 16
"""Maximum total size of the extended headers (long names and attributes) of one entry."""

_COMPRESSIONS: dict[bytes, Callable[[Any], Any]] = {
    rb"\x1f\x8b\x08": gzip.open,
    rb"\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18": zstd.open,  # A frame, or a skippable frame.
}
"""The function that opens each compressed format, by the pattern of its first bytes."""

_HEADER = struct.Struct("100s 8s 16x 12s 12s 8s c 100s 6s 82x 155s 12x")
"""A ustar header's name, mode, size, time, checksum, type, link, magic and name prefix."""

_LONG_NAMES = {tarfile.GNUTYPE_LONGNAME: b"path", tarfile.GNUTYPE_LONGLINK: b"linkpath"}
"""The PAX keyword that corresponds to each of GNU tar's extended headers."""


def is_compressed(content: Content) -> bool:
    """Return whether content begins like gzip or zstd data."""
    return _decompressor(content) is not None


def decompressed(content: Content) -> io.BufferedIOBase:
    """Open content for reading, and decompress it if necessary."""
    file = io.BufferedReader(_ContentFile(content))
    decompressor = _decompressor(content)
    return decompressor(file) if decompressor else file


class DecompressedRanges:
    """Reads ranges of decompressed content without storing it. Ascending ranges take one pass."""

    def __init__(self, content: Content) -> None:
        self._content = content
        self._idle: dict[int, io.BufferedIOBase] = {}
        """The decompressor of the last range, by the offset at which it has stopped."""

    def first(self, size: int) -> Content:
        """Return the first `size` bytes as lazy content."""
        return Content((Extent(self, 0, size),))

    def read(self, offset: int, size: int) -> Iterator[bytes]:
        start = next((at for at in self._idle if at <= offset), 0)
        file = self._idle.pop(start, None) or decompressed(self._content)
        with reporting_damage("a file of the image has changed, or"):
            for _ in read_data(file.read, offset - start):
                pass
            yield from read_data(file.read, size)
        self._idle = {offset + size: file}


@contextmanager
def reporting_damage(what: str) -> Iterator[None]:
    """Turn the errors of parsing and decompression into "bad-image" errors that name `what`."""
    damage = (gzip.BadGzipFile, zlib.error, zstd.ZstdError, EOFError)
    try:
        yield
    except (*damage, ValueError, OverflowError) as error:
        raise InputError("bad-image", f"{what} is damaged: {error}") from None


def read_entries(read: Callable[[int], bytes]) -> Iterator[tarfile.TarInfo]:
    """Yield the entries of an archive. The caller consumes `size` bytes after each of them.

    As in Go's `archive/tar`, which defines what images contain in practice, the archive may end
    without padding or an end marker, and only regular files have data.

    Raises:
        ValueError: If the archive is malformed or has a sparse file.
    """
    fields: dict[bytes, bytes] = {}
    room = HEADER_BYTES_MAX
    while (block := read(tarfile.BLOCKSIZE)).strip(b"\0"):
        entry = _decoded(block)
        if entry.type in (tarfile.XHDTYPE, tarfile.XGLTYPE, *_LONG_NAMES):
            room -= tarfile.BLOCKSIZE + entry.size
            if room < 0 or entry.size < 0:
                raise ValueError(f"an entry has more than {HEADER_BYTES_MAX:,} bytes of headers")
            data = read(entry.size)
            if entry.type in _LONG_NAMES:
                fields[_LONG_NAMES[entry.type]] = data.partition(b"\0")[0]
            elif entry.type == tarfile.XHDTYPE:
                fields.update(_pax_records(data))
        else:
            yield _extended(entry, fields)
            fields = {}
            room = HEADER_BYTES_MAX
        if padding := -entry.size % tarfile.BLOCKSIZE:
            read(padding)


def read_data(read: Callable[[int], bytes], size: int) -> Iterator[bytes]:
    """Yield the next `size` bytes in chunks, or raise `EOFError` if there are fewer."""
    while size:
        chunk = read(min(size, READ_BYTES))
        if not chunk:
            raise EOFError("it ends in the middle of a file")
        size -= len(chunk)
        yield chunk


def _decoded(block: bytes) -> tarfile.TarInfo:
    """Verify a header block, and decode those of its fields that an image needs."""
    if len(block) < _HEADER.size:
        raise ValueError("it ends in the middle of a header")
    name, mode, size, mtime, checksum, kind, link, magic, prefix = _HEADER.unpack(block)
    if _number(checksum) != sum(block.translate(None, b"\0")) - sum(checksum) + 8 * ord(" "):
        raise ValueError("a header has a wrong checksum")
    name = name.partition(b"\0")[0]
    if magic == b"ustar\0" and prefix[0]:
        name = prefix.partition(b"\0")[0] + b"/" + name
    entry = tarfile.TarInfo(os.fsdecode(name))
    entry.type = tarfile.DIRTYPE if kind == tarfile.AREGTYPE and name.endswith(b"/") else kind
    entry.linkname = os.fsdecode(link.partition(b"\0")[0])
    entry.mode = _number(mode)
    entry.size = _number(size)
    entry.mtime = _number(mtime)
    return entry


def _number(field: bytes) -> int:
    """Decode a number in octal, or in GNU tar's base 256, which begins with 0x80 or 0xff."""
    if field[0] in (0x80, 0xFF):
        return int.from_bytes(field.removeprefix(b"\x80"), signed=field[0] == 0xFF)
    try:
        return int(field.strip(b" \0") or b"0", 8)
    except ValueError:
        raise ValueError("a header is invalid") from None


def _pax_records(data: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the keyword and value of each record, which has the form `LENGTH KEYWORD=VALUE`."""
    while data:
        length = int(data[:20].partition(b" ")[0])
        keyword, equals, value = data[:length].partition(b" ")[2].partition(b"=")
        if not (0 < length <= len(data) and equals and value.endswith(b"\n")):
            raise ValueError("an extended header is invalid")
        yield keyword, value[:-1]
        data = data[length:]


def _extended(entry: tarfile.TarInfo, fields: dict[bytes, bytes]) -> tarfile.TarInfo:
    """Apply the fields of extended headers to an entry, and check its type, size and time."""
    if fields:
        entry.name = os.fsdecode(fields.get(b"path") or entry.name)
        entry.linkname = os.fsdecode(fields.get(b"linkpath") or entry.linkname)
        entry.mtime = float(fields.get(b"mtime") or entry.mtime)
        entry.size = int(fields.get(b"size") or entry.size)
    if not entry.isreg():
        entry.size = 0
    if entry.type == tarfile.GNUTYPE_SPARSE or b"GNU.sparse." in b"".join(fields):
        raise ValueError(f"{entry.name[:200]!r} is a sparse file; archive it without --sparse")
    if entry.type not in tarfile.SUPPORTED_TYPES or entry.size < 0 or not abs(entry.mtime) < 1e18:
        raise ValueError(f"{entry.name[:200]!r} has an invalid type, size or time")
    return entry


def _decompressor(content: Content) -> Callable[[Any], Any] | None:
    start = bytes(content.between(0, 4))
    return next((opener for magic, opener in _COMPRESSIONS.items() if re.match(magic, start)), None)


class _ContentFile(io.RawIOBase):
    """Presents lazy content as a file that can be read once, from start to end."""

    def __init__(self, content: Content) -> None:
        self._chunks = filter(None, content.chunks())
        self._chunk = io.BytesIO()

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        if count := self._chunk.readinto(buffer):
            return count
        self._chunk = io.BytesIO(next(self._chunks, b""))
        return self._chunk.readinto(buffer)
