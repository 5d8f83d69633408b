"""Reads untrusted tar archives in one pass and in bounded memory, with gzip, zstd or neither.

`tarfile` decodes each header block, but does not walk the archive. Its reader keeps every member
in memory, loads extended headers of any size, parses them in quadratic time before Python 3.11.10
(CVE-2024-6232), and takes a damaged header for the end of the archive.
"""

from __future__ import annotations

import gzip
import io
import os
import re
import sys
import tarfile
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from backports import zstd

from meshd.host.jobfiles.content import READ_BYTES, Content
from protocols.errors import InputError

HEADER_BYTES_MAX = 1 << 16
"""Maximum total size of the extended headers (long names and attributes) of one entry."""

_COMPRESSIONS: dict[bytes, Callable[[Any], Any]] = {
    rb"\x1f\x8b\x08": gzip.open,
    rb"\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18": zstd.open,  # A frame, or a skippable frame.
}
"""The function that opens each compressed format, by the pattern of its first bytes."""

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


@contextmanager
def reporting_damage(what: str) -> Iterator[None]:
    """Turn the errors of parsing and decompression into "bad-image" errors that name `what`."""
    damage = (tarfile.TarError, gzip.BadGzipFile, zlib.error, zstd.ZstdError, EOFError)
    try:
        yield
    except (*damage, ValueError, OverflowError) as error:
        raise InputError("bad-image", f"{what} is damaged: {error}") from None


def read_entries(read: Callable[[int], bytes]) -> Iterator[tarfile.TarInfo]:
    """Yield the entries of an archive. The caller consumes `size` bytes after each of them.

    As in Go's `archive/tar`, which defines what images contain in practice, the archive may end
    without padding or an end marker, and only regular files have data.

    Raises:
        tarfile.TarError, ValueError: If the archive is malformed or has a sparse file.
    """
    fields: dict[bytes, bytes] = {}
    room = HEADER_BYTES_MAX
    while (block := read(tarfile.BLOCKSIZE)).strip(b"\0"):
        entry = tarfile.TarInfo.frombuf(block, sys.getfilesystemencoding(), "surrogateescape")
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
        read(-entry.size % tarfile.BLOCKSIZE)


def read_data(read: Callable[[int], bytes], size: int) -> Iterator[bytes]:
    """Yield the next `size` bytes in chunks, or raise `EOFError` if there are fewer."""
    while size:
        chunk = read(min(size, READ_BYTES))
        if not chunk:
            raise EOFError("it ends in the middle of a file")
        size -= len(chunk)
        yield chunk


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
    texts = {key: os.fsdecode(value) for key, value in fields.items()}
    entry.name = texts.get(b"path") or entry.name
    entry.linkname = texts.get(b"linkpath") or entry.linkname
    entry.mtime = float(texts.get(b"mtime") or entry.mtime)
    entry.size = int(texts.get(b"size") or entry.size) if entry.isreg() else 0
    if entry.type == tarfile.GNUTYPE_SPARSE or any(b"GNU.sparse." in key for key in fields):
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
