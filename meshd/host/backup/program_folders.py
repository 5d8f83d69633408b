"""Copies the folders of resident programs into a backup, and rebuilds them in a restore.

Their files are listed in the manifest like any others, so earlier releases verify and restore them.
What the manifest cannot express is in an index beside each folder: links, empty folders, modes,
times, and names that are not UTF-8.
"""

import errno
import io
import os
import stat
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO
from urllib.parse import quote, unquote_to_bytes

import msgspec

from meshd.host.adapters.home_folder import RESIDENT_DATA
from meshd.host.adapters.owner_files import OwnerRecord, folder_owners, owner_path
from meshd.host.backup.copying import FileCopier
from meshd.host.backup.live_files import copy_live_file, is_database
from meshd.host.backup.manifest import BackupFile, BackupManifest, FolderSummary, damaged_backup
from meshd.scheduler.residents.copy_rows import COPY_ROW
from protocols.cid import cid_of
from protocols.errors import MALFORMED

FOLDER_DEPTH_MAX = 100
"""Maximum depth of subfolders that a backup copies. It names deeper ones as left out."""

INDEX = ".index"
"""The ending of the name of a folder's index."""


class _Entry(msgspec.Struct, omit_defaults=True):
    """A file, folder or link in an index, whose keys are percent-encoded paths."""

    mode: int
    modified_ns: int
    link: str = ""
    """The percent-encoded target of a symbolic link."""
    has_changed: bool = False
    """Whether the file changed during every attempt to copy it."""


class FolderCopies:
    """Copies the folders of a home's resident programs, which may be running."""

    def __init__(self, copier: FileCopier) -> None:
        self.files: dict[str, BackupFile] = {}
        self.skipped: list[str] = []
        self.lacking: list[str] = []
        """The skipped entries that have content, unlike a socket or a pipe."""
        self._copier = copier
        self._index: dict[str, _Entry] = {}
        self._companions: set[Path] = set()
        """The journals and logs that are copied only together with their databases."""

    def copy_all(self, home: Path) -> None:
        """Copy every folder with its owner file, and write its index."""
        # This raises for an inaccessible folder, which `folder_owners` would pass over.
        with suppress(FileNotFoundError, NotADirectoryError):
            for path in (home / RESIDENT_DATA).iterdir():
                with suppress(FileNotFoundError):
                    path.stat()
        for folder, owner in folder_owners(home).items():
            top = Path(RESIDENT_DATA, folder.name)
            self._index = {}
            descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
            try:
                self._copy_children(descriptor, top)
            finally:
                os.close(descriptor)
            self._write(f"{top}{INDEX}", self._index)
            if owner:
                self._write(str(owner_path(top)), OwnerRecord.from_owner(owner))
            elif os.path.lexists(owner_path(folder)):
                self._lack(owner_path(top))

    def _lack(self, path: Path) -> None:
        self.skipped.append(_shown(path))
        self.lacking.append(_shown(path))

    def _write(self, name: str, value: object) -> None:
        self.files[name] = self._copier.copy(io.BytesIO(msgspec.json.encode(value)), name)

    def _copy_children(self, folder: int, path: Path) -> None:
        for name in sorted(os.listdir(folder)):
            if path / name in self._companions:
                continue
            try:
                self._copy_entry(folder, path / name)
            except FileNotFoundError:  # The program has deleted it.
                continue
            except OSError as error:
                if error.errno not in (errno.EACCES, errno.ELOOP, errno.ENOTDIR):
                    raise
                self._lack(path / name)

    def _copy_entry(self, folder: int, path: Path) -> None:
        status = os.stat(path.name, dir_fd=folder, follow_symlinks=False)
        entry = _Entry(status.st_mode, status.st_mtime_ns)
        if stat.S_ISREG(status.st_mode):
            self._copy_file(folder, path)
        elif stat.S_ISLNK(status.st_mode):
            entry.link = _quoted(os.readlink(path.name, dir_fd=folder))
            self._index[_quoted(path)] = entry
        elif stat.S_ISDIR(status.st_mode) and len(path.parents) - 2 <= FOLDER_DEPTH_MAX:
            child = os.open(path.name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=folder)
            self._index[_quoted(path)] = entry
            try:
                self._copy_children(child, path)
            finally:
                os.close(child)
        elif stat.S_ISDIR(status.st_mode):
            self._lack(path)
        else:
            self.skipped.append(_shown(path))

    def _copy_file(self, folder: int, path: Path) -> None:
        def copy(name: str, file: BinaryIO) -> None:
            if name == path.name and is_database(file):
                self._reset_companions(path)
            status = os.fstat(file.fileno())
            stored = _stored_name(path.with_name(name))
            self._copier.expect(status.st_size)
            self.files[stored] = self._copier.copy(
                file,
                stored,
                is_executable=bool(status.st_mode & stat.S_IXUSR),
                size_max=status.st_size,
            )
            self._index[_quoted(path.with_name(name))] = _Entry(status.st_mode, status.st_mtime_ns)

        has_changed = not copy_live_file(folder, path.name, copy)
        self._index[_quoted(path)].has_changed = has_changed

    def _reset_companions(self, database: Path) -> None:
        """Drop the logs that an earlier attempt has copied, which would corrupt a newer copy."""
        for ending in ("-wal", "-shm", "-journal"):
            path = Path(f"{database}{ending}")
            self._companions.add(path)
            if self._index.pop(_quoted(path), None):
                del self.files[_stored_name(path)]
                (self._copier.folder / _stored_name(path)).unlink()


def summarise_folders(
    folder: Path, manifest: BackupManifest, rows: Iterable[tuple[str, bytes]]
) -> FolderSummary:
    """Return which programs' folders the verified backup in `folder` has, and which it lacks."""
    indexes = _read_indexes(folder, manifest)
    programs = {row.program for _, row in COPY_ROW.read(rows) if row.program}
    entries = [each for index in indexes.values() for each in index.items()]
    return FolderSummary(
        included=tuple(indexes),
        left_out=tuple(sorted(programs - indexes.keys())),
        changed=tuple(_shown(_unquoted(path)) for path, entry in entries if entry.has_changed),
    )


def rebuild_folders(staging: Path, manifest: BackupManifest) -> None:
    """Turn the staged files of each program into its folder. Their owner can always read them."""
    for program, index in _read_indexes(staging, manifest).items():
        top = staging / RESIDENT_DATA / program
        top.mkdir(mode=0o700, exist_ok=True)
        for quoted, entry in index.items():
            path = staging / _unquoted(quoted)
            if path.name == ".." or not path.parent.resolve().is_relative_to(top.resolve()):
                raise damaged_backup(Path(f"{top}{INDEX}"), f"lists {quoted}, which is outside it")
            if entry.link:
                path.symlink_to(_unquoted(entry.link))
            elif stat.S_ISDIR(entry.mode):
                path.mkdir(exist_ok=True)
                path.chmod(entry.mode & 0o777 | 0o700)
            else:
                (staging / _stored_name(path.relative_to(staging))).rename(path)
                path.chmod(entry.mode & 0o777 | 0o400)
                os.utime(path, ns=(entry.modified_ns, entry.modified_ns))
        Path(f"{top}{INDEX}").unlink()


def _read_indexes(folder: Path, manifest: BackupManifest) -> dict[str, dict[str, _Entry]]:
    indexes = {}
    for name in sorted(manifest.files):
        path = folder / name
        if name.endswith(INDEX) and name.rpartition("/")[0] == RESIDENT_DATA:
            try:
                with path.open("rb") as file:
                    indexes[path.stem] = msgspec.json.decode(file.read(), type=dict[str, _Entry])
            except MALFORMED as error:
                raise damaged_backup(path, f"cannot be parsed ({error})") from None
    return indexes


def _stored_name(path: Path) -> str:
    """Return a file's name in the manifest, which is a hash if its path is not UTF-8."""
    if _shown(path) == str(path):
        return str(path)
    return f"{RESIDENT_DATA}/{path.parts[1]}.{cid_of(os.fsencode(path))}"


def _quoted(path: Path | str) -> str:
    return quote(os.fsencode(path))


def _unquoted(text: str) -> str:
    return os.fsdecode(unquote_to_bytes(text))


def _shown(path: Path | str) -> str:
    return os.fsencode(path).decode(errors="replace")
