"""Lazy byte sequences for a job's files, which are read only while they are hashed or sent."""

import os
import socket
import tempfile
import weakref
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NamedTuple, Protocol

from protocols.bounds import BLOB_BYTES_MAX, FILE_BYTES_MAX, FILE_PART_BYTES
from protocols.cid import Hasher
from protocols.errors import InputError
from protocols.manifest import FilePart, encode_manifest
from protocols.types import Cid

READ_BYTES = 1 << 20
"""Size of the chunks in which files are read."""

SEND_BYTES = 4 << 20
"""Amount of a file that is given to `sendfile` between two reports of progress."""

_SHORTER = "it became shorter while it was read"
"""The reason why a file that ends too early cannot be read."""


class ComputedSource(Protocol):
    """Bytes that are neither in a named file nor in memory."""

    def read(self, offset: int, size: int) -> Iterator[bytes]: ...


class Extent(NamedTuple):
    """A range of `size` bytes at `offset` in a file, a byte string or a computed source."""

    source: Path | bytes | ComputedSource
    offset: int
    size: int


@dataclass(frozen=True, slots=True)
class Content:
    """A lazy byte sequence made of ranges of files or byte strings.

    It can be sliced and concatenated without reading any file.
    """

    extents: tuple[Extent, ...] = ()
    file_sizes: tuple[tuple[Path, int], ...] = field(default=(), compare=False)
    """The whole files from which the content was made, each with the size that it had then."""
    cids: tuple[Cid, ...] = field(default=(), compare=False)
    """The CID of the content, or of each of its parts, if it is known without hashing."""

    @classmethod
    def of(cls, source: Path | bytes) -> Content:
        """Return the whole of a file or byte string as content, without reading the file.

        Raises:
            InputError: "missing-file" if the file's size cannot be determined.
        """
        try:
            size = len(source) if isinstance(source, bytes) else source.stat().st_size
        except OSError as error:
            raise InputError("missing-file", f"cannot read {source!s}: {error.strerror}") from None
        return cls(
            (Extent(source, 0, size),), () if isinstance(source, bytes) else ((source, size),)
        )

    @property
    def size(self) -> int:
        return sum(extent.size for extent in self.extents)

    def __add__(self, other: Content) -> Content:
        return Content(self.extents + other.extents, self.file_sizes + other.file_sizes)

    def __bytes__(self) -> bytes:
        return b"".join(self.chunks())

    def between(self, begin: int, end: int) -> Content:
        """Return the slice from byte `begin` up to but excluding `end`, clamped to the content."""
        extents = []
        for source, offset, size in self.extents:
            low = max(begin, 0)
            high = min(end, size)
            if low < high:
                extents.append(Extent(source, offset + low, high - low))
            begin = begin - size
            end = end - size
        sources = {source for source, _, _ in extents if isinstance(source, Path)}
        return Content(
            tuple(extents), tuple(each for each in self.file_sizes if each[0] in sources)
        )

    def parts(self) -> list[Content]:
        """Return the slices in which a multi-part file is stored.

        Raises:
            InputError: "file-too-large" if the content exceeds `FILE_BYTES_MAX`.
        """
        if self.size > FILE_BYTES_MAX:
            message = f"the file has {self.size:,} bytes; the limit is {FILE_BYTES_MAX:,}"
            raise InputError("file-too-large", message)
        offsets = range(0, self.size, FILE_PART_BYTES)
        parts = [self.between(offset, offset + FILE_PART_BYTES) for offset in offsets]
        if len(self.cids) == len(parts):
            known = zip(parts, self.cids, strict=True)
            return [replace(part, file_sizes=self.file_sizes, cids=(cid,)) for part, cid in known]
        return parts

    def chunks(self) -> Iterator[bytes]:
        """Yield the bytes in order, reading files in chunks of at most `READ_BYTES`.

        Raises:
            InputError: "unreadable-file" if a file cannot be read or has changed its size.
        """
        for source, offset, size in self.extents:
            if isinstance(source, bytes):
                yield source[offset : offset + size]
            elif isinstance(source, Path):
                yield from _read(source, offset, size)
            else:
                yield from source.read(offset, size)
        self.check_sizes()

    def check_sizes(self) -> None:
        """Raise "unreadable-file" if a file has grown, so that the content is only a part of it."""
        for path, size in self.file_sizes:
            with suppress(FileNotFoundError):  # Whoever has read all of it may have removed it.
                if path.stat().st_size > size:
                    raise _unreadable(path, "it grew while it was read; finish writing it first")

    def joined_chunks(self) -> Iterator[bytes]:
        """Yield the same bytes as `chunks`, but at least `READ_BYTES` at a time except at the end.

        Uploads use this, because the daemon does work for each piece of a request, however small.
        """
        pieces: list[bytes] = []
        size = 0
        for piece in self.chunks():
            pieces.append(piece)
            size += len(piece)
            if size >= READ_BYTES:
                yield b"".join(pieces)
                pieces = []
                size = 0
        if size:
            yield b"".join(pieces)


class ContentSpool:
    """An anonymous temporary file for computed content, which lasts while content refers to it."""

    def __init__(self, folder: Path | None = None) -> None:
        self._file = tempfile.TemporaryFile(dir=folder)  # noqa: SIM115
        weakref.finalize(self, self._file.close)

    def add(self, chunks: Iterable[bytes]) -> Content:
        """Append chunks to the file, and return them as content."""
        offset = self._file.tell()
        self._file.writelines(chunks)
        self._file.flush()
        return Content((Extent(self, offset, self._file.tell() - offset),))

    def read(self, offset: int, size: int) -> Iterator[bytes]:
        """Yield a range of the file in chunks."""
        for done in range(0, size, READ_BYTES):
            yield os.pread(self._file.fileno(), min(READ_BYTES, size - done), offset + done)


def send_range(channel: socket.socket, path: Path, offset: int, size: int) -> Iterator[int]:
    """Send a range of a file with `sendfile`, and yield the size of each part that has been sent.

    The bytes are not copied through this process.

    Raises:
        InputError: "unreadable-file" if the file cannot be read or has become shorter.
    """
    try:
        with path.open("rb") as file:
            for done in range(0, size, SEND_BYTES):
                count = min(SEND_BYTES, size - done)
                if channel.sendfile(file, offset + done, count) < count:
                    raise _unreadable(path, _SHORTER)
                yield count
    except ConnectionError, TimeoutError:
        raise
    except OSError as error:
        raise _unreadable(path, error.strerror) from None


def _read(path: Path, offset: int, size: int) -> Iterator[bytes]:
    try:
        with path.open("rb", buffering=0) as file:
            file.seek(offset)
            while size and (data := file.read(min(size, READ_BYTES))):
                size -= len(data)
                yield data
    except OSError as error:
        raise _unreadable(path, error.strerror) from None
    if size:
        raise _unreadable(path, _SHORTER)


def _hashed(content: Content) -> Cid:
    hasher = Hasher()
    for chunk in content.chunks():
        hasher.update(chunk)
    return hasher.cid()


def _unreadable(path: object, reason: str | None) -> InputError:
    return InputError("unreadable-file", f"cannot read {path}: {reason}")


class BlobSet:
    """Collects the blobs that a job must upload to the daemon, and computes their CIDs."""

    def __init__(self) -> None:
        self.blobs: dict[Cid, Content] = {}
        self.parts: dict[Cid, list[Cid]] = {}
        """The CIDs of the parts of each multi-part file, keyed by the CID of its manifest."""
        self._names: dict[Content, Cid] = {}

    @property
    def size(self) -> int:
        return sum(content.size for content in self.blobs.values())

    @property
    def sources(self) -> dict[Content, Cid]:
        """The CID of every content that was added. Several may have the same bytes."""
        return self._names

    def add(self, content: Content) -> Cid:
        """Add content as a blob and return its CID.

        Content that is too large for one blob is split into parts, and the CID of their manifest is
        returned.

        Raises:
            InputError: "file-too-large" if the content exceeds `FILE_BYTES_MAX`.
        """
        if content.size > BLOB_BYTES_MAX:
            return self.add_in_parts(content)
        if content not in self._names:
            cid = content.cids[0] if content.cids else _hashed(content)
            self._names[content] = cid
            self.blobs[cid] = content
        return self._names[content]

    def add_in_parts(self, content: Content) -> Cid:
        """Add content as several parts and a manifest, and return the manifest's CID.

        Raises:
            InputError: "file-too-large" if the content exceeds `FILE_BYTES_MAX`.
        """
        parts = [FilePart(self.add(piece), piece.size) for piece in content.parts()]
        manifest = self.add(Content.of(encode_manifest(parts)))
        self.parts[manifest] = [part.cid for part in parts]
        return manifest
