"""Packs a folder into one reproducible tar archive, and unpacks such archives within limits.

An archive holds regular files and folders with any name that the file system allows. It keeps each
file's executable bit, but no owner, time or other mode, so equal folders give equal bytes. Special
files are refused by name, and so are symbolic links, unless the caller asks for copies of what they
lead to inside the folder.
"""

import os
import stat
import tarfile
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import BinaryIO, NamedTuple

from protocols.errors import MeshError

ENTRIES_MAX = 100_000
"""Maximum number of files and folders in one archive."""

PATH_BYTES_MAX = 1_000
"""Maximum length of a path inside an archive, in bytes. macOS allows 1,024 for a whole path."""

_EXTENDED_HEADER_BYTES_MAX = 8 * PATH_BYTES_MAX
"""Maximum size of the PAX header that carries a long or non-ASCII name."""


class ArchiveError(MeshError):
    """A folder cannot be packed, or an archive cannot be unpacked.

    The code is "folder-limit" if a limit is exceeded, and otherwise "bad-folder".
    """


class Entry(NamedTuple):
    """A file or folder in an archive."""

    path: str
    """The path relative to the archive's root, with "/" between its parts."""
    size: int = 0
    is_folder: bool = False
    is_executable: bool = False

    def header(self) -> bytes:
        """Return the tar header that precedes this entry's data."""
        member = tarfile.TarInfo(os.fsencode(self.path).decode("utf-8", "surrogateescape"))
        member.size = self.size
        member.type = tarfile.DIRTYPE if self.is_folder else tarfile.REGTYPE
        member.mode = 0o755 if self.is_folder or self.is_executable else 0o644
        return member.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")


def list_entries(
    root: Path,
    names: Iterable[str] | None = None,
    *,
    skip: Callable[[str], bool] | None = None,
    follows_links: bool = False,
) -> list[Entry]:
    """List the named files and folders of `root` with everything below them, sorted by path.

    Args:
        names: Normalised paths relative to `root`. By default, all of `root` is listed.
        skip: Says of each path whether it is left out, with everything below it.
        follows_links: Whether a symbolic link counts as what it leads to, if `check_link` allows
            that. Use it only for a folder that no untrusted program can change meanwhile.

    Raises:
        ArchiveError: If an entry is unreadable or neither a file nor a folder, or there are more
            than `ENTRIES_MAX`.
    """
    entries: dict[str, Entry] = {}
    path = "."
    try:
        waiting = [child.name for child in root.iterdir()] if names is None else list(names)
        while waiting:
            path = waiting.pop()
            if path in entries or (skip and skip(path)):
                continue
            entries[path] = _entry(root, path, follows_links=follows_links)
            if entries[path].is_folder:
                waiting += (f"{path}/{child.name}" for child in (root / path).iterdir())
            _check_count(len(entries))
    except OSError as error:
        raise ArchiveError("bad-folder", f"cannot read {path!r}: {error.strerror}") from None
    return sorted(entries.values(), key=lambda entry: os.fsencode(entry.path))


def check_link(root: Path, path: str) -> None:
    """Raise an `ArchiveError` unless what a symbolic link leads to may be packed in its place.

    The target must be inside `root` and not hidden, so that a link cannot leak a file like `.env`.
    """
    link = root / path
    try:
        target = Path(os.path.realpath(link, strict=True))
    except OSError as error:
        message = f"{path!r} is a symbolic link that leads nowhere ({error.strerror}); remove it"
        raise ArchiveError("bad-folder", message) from None
    above = [(root / parent).resolve() for parent in Path(path).parents]
    steps = target.relative_to(os.path.commonpath([above[0], target])).parts
    if not target.is_relative_to(above[-1]):
        fault = f"{target}, outside {above[-1]}; put a copy there if it is to be sent"
    elif any(step.startswith(".") for step in steps):
        fault = f"{target}, which is hidden; put a copy there if it is to be sent"
    elif any(folder.is_relative_to(target) for folder in above):
        fault = "a folder that contains it; remove it"
    else:
        return
    raise ArchiveError("bad-folder", f"{path!r} is a symbolic link to {fault}")


def archive_pieces(root: Path, entries: Iterable[Entry]) -> Iterator[bytes | tuple[Path, int]]:
    """Yield an archive in order without reading any file: literal bytes, or a file and its size."""
    for entry in entries:
        yield entry.header()
        if entry.size:
            yield root / entry.path, entry.size
            yield bytes(-entry.size % tarfile.BLOCKSIZE)
    yield bytes(2 * tarfile.BLOCKSIZE)


def pack(root: Path, entries: Iterable[Entry], target: BinaryIO) -> None:
    """Write the archive of `entries`, as returned by `list_entries`, to `target`.

    Raises:
        ArchiveError: If a file cannot be opened or has become shorter.
    """
    for piece in archive_pieces(root, entries):
        if isinstance(piece, bytes):
            target.write(piece)
            continue
        path, size = piece
        name = str(path.relative_to(root))
        try:
            descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        except OSError as error:
            raise ArchiveError("bad-folder", f"cannot read {name!r}: {error.strerror}") from None
        with os.fdopen(descriptor, "rb") as file:
            while size and (data := file.read(min(size, 1 << 20))):
                target.write(data)
                size -= len(data)
        if size:
            raise ArchiveError("bad-folder", f"{name!r} became shorter while it was read")


def unpack(source: BinaryIO, target: Path, bytes_max: int, *copies: Path) -> list[Entry]:
    """Unpack an untrusted archive into `target`, and return its entries.

    No existing file is replaced and no symbolic link below `target` is followed.

    Args:
        source: The archive, in a file that supports seeking.
        bytes_max: Maximum total size of the files.
        copies: Further folders that get the same files, for which the archive is read only once.

    Raises:
        ArchiveError: If the archive is malformed, exceeds a limit or cannot be written.
    """
    entries: list[Entry] = []
    targets = {folder: {""} for folder in (target, *copies)}
    total = 0
    path = "."
    try:
        for folder in targets:
            folder.mkdir(parents=True, exist_ok=True)
        with tarfile.open(fileobj=source, mode="r:", tarinfo=_Member, encoding="utf-8") as archive:
            for member in archive:
                entry = _checked(member)
                entries.append(entry)
                _check_count(len(entries))
                total += entry.size
                if total > bytes_max:
                    message = f"the files have more than the limit of {bytes_max:,} bytes"
                    raise ArchiveError("folder-limit", message)
                path = entry.path
                parent = path if entry.is_folder else path.rpartition("/")[0]
                for folder, known in targets.items():
                    _make_folders(folder, parent, known)
                    if not entry.is_folder:
                        _write(source, member, f"{folder}/{path}")
            source.seek(archive.offset)
            if source.read(tarfile.BLOCKSIZE) != bytes(tarfile.BLOCKSIZE):
                raise tarfile.ReadError("it ends early")  # `tarfile` would stop in silence
    except (tarfile.TarError, ValueError, OverflowError, RecursionError) as error:
        raise ArchiveError("bad-folder", f"the archive is damaged: {error}") from None
    except OSError as error:
        raise ArchiveError("bad-folder", f"cannot write {path!r}: {error.strerror}") from None
    return entries


class _Member(tarfile.TarInfo):
    """A tar header that is checked before `tarfile` reads any extension of it into memory."""

    @classmethod
    def frombuf(cls, buf: bytes | bytearray, encoding: str, errors: str) -> _Member:
        member = super().frombuf(buf, encoding, errors)
        is_name = member.type == tarfile.XHDTYPE and 0 <= member.size <= _EXTENDED_HEADER_BYTES_MAX
        if not is_name and member.type not in (tarfile.REGTYPE, tarfile.DIRTYPE):
            raise ArchiveError("bad-folder", f"{member.name!r} is neither a file nor a folder")
        return member


def _entry(root: Path, path: str, *, follows_links: bool) -> Entry:
    _check_length(path)
    status = os.lstat(f"{root}/{path}")  # A `Path` would cost more than the system call.
    if follows_links and stat.S_ISLNK(status.st_mode):
        check_link(root, path)
        status = (root / path).stat()
    if stat.S_ISDIR(status.st_mode):
        return Entry(path, is_folder=True)
    if stat.S_ISLNK(status.st_mode):
        raise ArchiveError("bad-folder", f"{path!r} is a symbolic link; put the file itself there")
    if not stat.S_ISREG(status.st_mode):
        raise ArchiveError("bad-folder", f"{path!r} is not a regular file")
    return Entry(path, status.st_size, is_executable=bool(status.st_mode & stat.S_IXUSR))


def _checked(member: tarfile.TarInfo) -> Entry:
    """Return the entry that a member describes, if its path stays inside the folder."""
    path = os.fsdecode(member.name.encode("utf-8", "surrogateescape"))
    _check_length(path)
    if "\0" in path or {"", ".", ".."} & set(path.split("/")):
        raise ArchiveError("bad-folder", f"{path!r} is not a path inside the folder")
    if member.isdir():
        return Entry(path, is_folder=True)
    if not member.isreg() or member.issparse() or member.size < 0:
        raise ArchiveError("bad-folder", f"{path!r} is not a regular file")
    return Entry(path, member.size, is_executable=bool(member.mode & stat.S_IXUSR))


def _check_length(path: str) -> None:
    if len(os.fsencode(path)) > PATH_BYTES_MAX:
        message = f"the path {path[:80]!r}... is longer than {PATH_BYTES_MAX:,} bytes"
        raise ArchiveError("folder-limit", message)


def _check_count(count: int) -> None:
    if count > ENTRIES_MAX:
        raise ArchiveError("folder-limit", f"there are more than {ENTRIES_MAX:,} files and folders")


def _make_folders(target: Path, path: str, known: set[str]) -> None:
    """Create the folder `path` and its parents below `target`, and add them to `known`."""
    missing = []
    while path not in known:
        missing.append(path)
        path = path.rpartition("/")[0]
    for name in reversed(missing):
        if (target / name).is_symlink():
            raise ArchiveError("bad-folder", f"cannot write {name!r}: it is a symbolic link")
        (target / name).mkdir(exist_ok=True)
        known.add(name)
        _check_count(len(known) - 1)


def _write(source: BinaryIO, member: tarfile.TarInfo, path: str) -> None:
    mode = 0o777 if member.mode & stat.S_IXUSR else 0o666
    source.seek(member.offset_data)
    left = member.size
    file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    try:
        while left:
            if not (data := memoryview(source.read(min(left, 1 << 20)))):
                raise tarfile.ReadError("it ends early")
            left -= len(data)
            while data:
                data = data[os.write(file, data) :]
    finally:
        os.close(file)
