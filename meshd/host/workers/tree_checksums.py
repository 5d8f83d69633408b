"""Records a CRC-32 of each file in a cached environment or image, and finds files that change.

The functions block on the disk, so they must run in a thread of trio's.
"""

import errno
import os
import zlib
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import msgspec
import trio

from meshd.host.adapters.atomic_file import write_atomically
from meshd.host.adapters.blob_check import READ_BYTES
from protocols.errors import MeshError

CHECKSUMS_FILE = "checksums"
"""Name of the file, in an entry of the cache, that maps the path of each file to its checksum."""

_NEVER_READABLE = (errno.EACCES, errno.ENAMETOOLONG)
"""The errors of the files that an image's modes or depth hide even from their owner."""


def record_checksums(entry: Path, skipped: str) -> None:
    """Save the checksums of an entry's regular files, except for the top-level one `skipped`."""
    root = os.fsencode(entry) + b"/"
    checksums = {}
    for path in _files(root):
        name = path.removeprefix(root)
        try:
            if os.fsdecode(name) not in (CHECKSUMS_FILE, skipped):
                checksums[name] = _checksum(path)
        except OSError as error:
            if error.errno not in _NEVER_READABLE:
                raise
    try:
        write_atomically(entry / CHECKSUMS_FILE, msgspec.msgpack.encode(checksums))
    except MeshError as error:
        raise OSError(errno.EIO, error.message) from error


def is_intact(entry: Path, skipped: str) -> bool:
    """Return whether all recorded files are unchanged. An entry without checksums gets them.

    Raises:
        OSError: A file cannot be read at present.
    """
    if not (entry / CHECKSUMS_FILE).exists():
        with suppress(OSError):  # The disk may be full, and the entry is usable without them.
            record_checksums(entry, skipped)
        return True
    root = os.fsencode(entry) + b"/"
    try:
        saved = (entry / CHECKSUMS_FILE).read_bytes()
        checksums = msgspec.msgpack.decode(saved, type=dict[bytes, int])
        return all(_checksum(root + name) == crc for name, crc in checksums.items())
    except (
        FileNotFoundError,
        NotADirectoryError,
        IsADirectoryError,
        ValueError,
        msgspec.DecodeError,
    ):
        return False


def _files(root: bytes) -> Iterator[bytes]:
    folders = [root]
    while folders:
        try:
            with os.scandir(folders.pop()) as listing:
                found = list(listing)
        except OSError as error:
            if error.errno not in _NEVER_READABLE:
                raise
            continue
        folders += [each.path for each in found if each.is_dir(follow_symlinks=False)]
        yield from (each.path for each in found if each.is_file(follow_symlinks=False))


def _checksum(path: bytes) -> int:
    trio.from_thread.check_cancelled()
    crc = 0
    file = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    try:
        while data := os.read(file, READ_BYTES):
            crc = zlib.crc32(data, crc)
    finally:
        os.close(file)
    return crc
