"""Writes a file that a user has named, as `cp` or a shell's redirection would.

Unlike those, it first writes a draft, so a failed or interrupted command leaves the old content.
"""

import errno
import os
import re
import shutil
import stat
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from meshd.host.adapters.atomic_file import draft_of, replacing_file, unwritable_error
from meshd.host.adapters.scratch_folder import removed_on_signal
from protocols.errors import MeshError

_DESCRIPTOR = re.compile(r"/(?:dev|proc/self|proc/(?P<pid>\d+))/fd/(?P<number>\d{1,9})")
"""The name of an open file, such as the one that a shell passes for `>(command)`."""

_STDOUT = 1
"""The descriptor of standard output."""

_LINKS_MAX = 40
"""Maximum number of symbolic links that a path may lead through, as on Linux."""


def file_path(name: str | Path) -> Path:
    """Return the path of a file to write, from the name that a user gave.

    Raises:
        MeshError: "unwritable-file" if the name ends as only a folder's can, such as `results/`.
            `Path` would drop the slash, so a file of that name would be created or replaced.
    """
    text = os.fspath(name)
    if text.endswith(("/", "/.")):
        example = Path(text, "FILE")
        message = f"cannot write {text}: it names a folder; name a file, such as {example}"
        raise MeshError("unwritable-file", message)
    return Path(text)


def write_file(path: Path, chunks: Iterable[bytes]) -> int:
    """Write chunks as `output_file` describes, and return the number of bytes written.

    Raises:
        MeshError: "unwritable-file" if the file cannot be written.
    """
    try:
        with output_file(path) as file:
            return sum(file.write(chunk) for chunk in chunks)
    except OSError as error:
        raise unwritable_error(path.expanduser(), error) from None


@contextmanager
def output_file(path: Path) -> Iterator[BinaryIO]:
    """Open a user's file for writing. It changes only if the block ends without an exception.

    An existing file keeps its permissions, owner and links. A pipe, a device or an open file such
    as /dev/stdout is written to directly, and the last keeps its position.

    Raises:
        OSError: The file cannot be written.
    """
    path = path.expanduser()
    if (number := _descriptor_of(path)) is not None:
        with os.fdopen(number, "wb", closefd=False) as file:
            yield file
    elif not path.exists():
        with replacing_file(Path(os.path.realpath(path))) as file:
            yield file
    elif not path.is_file():
        with path.open("wb") as file:
            yield file
    else:
        with _rewriting(path.resolve()) as file:
            yield file


def is_stream(path: Path) -> bool:
    """Return whether a path names a pipe, a device or an open file, which take data as it comes."""
    with suppress(OSError):
        path = path.expanduser()
        is_special = path.exists() and not path.is_file() and not path.is_dir()
        return is_special or _descriptor_of(path) is not None
    return False


def names_stdout(path: Path) -> bool:
    """Return whether a path names the standard output of this process, as /dev/stdout does."""
    with suppress(OSError):
        return _descriptor_of(path.expanduser()) == _STDOUT
    return False


def check_writable(path: Path) -> None:
    """Refuse an existing file that its mode protects, although a rename could replace it.

    Raises:
        PermissionError: This user may not write the file.
    """
    if not os.access(path, os.W_OK):
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(path))


def overwrite(draft: Path, path: Path) -> None:
    """Give an existing file the content of a draft, which is renamed if nothing else changes.

    Otherwise the content is copied, as for a file that has hard links, another user as its owner,
    an access control list, or a mount of its own.
    """
    old = path.stat()
    with suppress(OSError):
        if old.st_nlink == 1 and _attributes(draft) == _attributes(path):
            new = draft.stat()
            if (new.st_uid, new.st_gid) != (old.st_uid, old.st_gid):
                os.chown(draft, old.st_uid, old.st_gid)
            draft.chmod(stat.S_IMODE(old.st_mode) & ~(stat.S_ISUID | stat.S_ISGID))
            draft.replace(path)
            return
    shutil.copyfile(draft, path)


@contextmanager
def _rewriting(path: Path) -> Iterator[BinaryIO]:
    """Open a private draft of an existing file. It is in TMPDIR if the file's folder is closed."""
    check_writable(path)
    folder = path.parent if os.access(path.parent, os.W_OK) else Path(tempfile.gettempdir())
    with removed_on_signal(draft_of(folder / path.name)) as draft:
        try:
            with os.fdopen(
                os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb"
            ) as file:
                yield file
            overwrite(draft, path)
        finally:
            with suppress(OSError):
                draft.unlink()


def _descriptor_of(path: Path) -> int | None:
    """Return the descriptor of this process that a path names, or None if it names none.

    Raises:
        OSError: The path leads through a loop of symbolic links.
    """
    for _ in range(_LINKS_MAX):
        named = _DESCRIPTOR.fullmatch(str(Path(os.path.realpath(path.parent), path.name)))
        if named and named["pid"] in (None, str(os.getpid())):
            return int(named["number"])
        if not path.is_symlink():
            return None
        path = path.parent / path.readlink()
    raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), str(path))


def _attributes(path: Path) -> dict[str, bytes]:
    """Return a file's extended attributes, which hold its access control list on Linux."""
    with suppress(AttributeError, OSError):  # macOS and some file systems have none of these.
        return {name: os.getxattr(path, name) for name in os.listxattr(path)}
    return {}
