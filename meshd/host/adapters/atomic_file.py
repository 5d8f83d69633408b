"""Writes files atomically: after a crash a file has its old or its new content."""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from meshd.host.adapters.scratch_folder import removed_on_signal
from protocols.errors import MeshError

_DRAFT_STEM_BYTES_MAX = 100
"""Maximum part of a name that its draft repeats. Some file systems allow only 143 bytes."""


def draft_of(path: Path, kind: str = "part") -> Path:
    """Return a hidden, unique path beside `path`, where its replacement can be prepared.

    The name is random because machines or containers that share a disk can share a process id.
    """
    stem = os.fsencode(path.name)[:_DRAFT_STEM_BYTES_MAX].decode(errors="ignore")
    return path.with_name(f".{stem}.{kind}-{os.urandom(6).hex()}")


@contextmanager
def replacing_file(path: Path, mode: int = 0o666, draft: Path | None = None) -> Iterator[BinaryIO]:
    """Open a temporary file that replaces `path` if the block ends without an exception.

    Args:
        path: The file to create or replace.
        mode: Permissions of the new file, before the umask is applied.
        draft: Path of the temporary file. By default it has a unique name beside `path`.

    Raises:
        OSError: The file cannot be written. `path` is then unchanged.
    """
    draft = draft or draft_of(path)
    try:
        with removed_on_signal(draft):
            descriptor = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, mode)
            with os.fdopen(descriptor, "wb") as file:
                yield file
            draft.replace(path)
    except BaseException:
        with suppress(OSError):
            draft.unlink()
        raise


def write_atomically(path: Path, data: bytes, mode: int = 0o600) -> None:
    """Replace a file and sync it to disk, so that the new content survives a loss of power.

    Raises:
        MeshError: "unwritable-file" if the file cannot be written.
    """
    # The temporary file has a fixed name, so repeated crashes leave at most one behind.
    draft = path.parent / f".{path.name}.new"
    try:
        with replacing_file(path, mode, draft) as file:
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        fsync_path(path.parent)
    except OSError as error:
        raise unwritable_error(path, error) from None


def fsync_path(path: Path) -> None:
    """Flush a file's content, or a folder's directory entries, to disk with fsync."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def unwritable_error(path: Path, error: OSError) -> MeshError:
    """Return an "unwritable-file" error that gives the path and the operating system's reason."""
    return MeshError("unwritable-file", f"cannot write {path}: {error.strerror}")
