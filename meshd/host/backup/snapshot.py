"""Writes a crash-consistent backup of a home, whether or not a daemon is running in it.

The method is the iterative pre-copy of live migration. Blobs never change, so they are copied
first, in rounds, until few new ones remain. Then the store's write lock is held for a moment, in
which a read transaction begins and the remaining files are opened. The daemon cannot commit
meanwhile, so it still has every blob that those rows need, and an open file survives eviction.
SQLite's backup API then copies the rows of that transaction.

The daemon takes no part in this, so it may be of an earlier release.
"""

import io
import os
import re
import shutil
import signal
import sqlite3
import stat
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from meshd.base.names import some_names
from meshd.host.adapters.atomic_file import draft_of, fsync_path
from meshd.host.adapters.blob_scan import RELEASED_SUFFIX
from meshd.host.adapters.blob_store import SMALL_DATABASE
from meshd.host.adapters.clock import system_time_text
from meshd.host.adapters.home_folder import RESIDENT_DATA
from meshd.host.adapters.identity import load
from meshd.host.adapters.lost_store import (
    BACKUP_APPLICATION,
    BACKUP_MANIFEST,
    RESTORE_ADVICE,
    STORE,
    check_store_exists,
)
from meshd.host.adapters.personal_operator import carried_name
from meshd.host.adapters.processes import raise_file_limit
from meshd.host.adapters.store import error_name, is_corruption
from meshd.host.adapters.store_damage import check_undamaged
from meshd.host.backup.copying import (
    CHUNK_BYTES,
    FileCopier,
    OnProgress,
    explaining_errors,
    handling_stop_signals,
)
from meshd.host.backup.home_files import BLOBS, KEY, LEFT_ALONE, REBUILT, STATE_FILES, matches
from meshd.host.backup.manifest import (
    SNAPSHOT,
    BackupFile,
    BackupManifest,
    CheckedBackup,
    read_manifest,
)
from meshd.host.backup.operator_keys import certifying_operator, holds_key, outside_folder
from meshd.host.backup.program_folders import FolderCopies, summarise_folders
from meshd.host.backup.row_damage import DISCARD_ADVICE, check_store
from meshd.network.blobs.pins import KEPT_ROW
from meshd.network.files.published import FILE_ROW
from meshd.node.row_checks import CheckedRows
from meshd.scheduler.jobs.states import RESULT_ROW
from meshd.scheduler.standing.origin_rows import (
    COLLECTED_ROW,
    STANDING_JOB_ROW,
)
from protocols.errors import MALFORMED, InputError, MeshError

COPY_ROUNDS_MAX = 20
"""Maximum number of rounds in which a backup tries to catch up with a daemon's new blobs."""

LOCK_ATTEMPTS = 3_000
"""Number of attempts, of 10 ms each, to take the write lock between two commits of a daemon."""

_CID = re.compile(r"bafkrei[a-z2-7]{52}")
"""Pattern of a content id, as the name of a file or anywhere in stored data."""


def back_up(
    home: Path, folder: Path, on_progress: OnProgress, *, force: bool, operator: Path | None = None
) -> CheckedBackup:
    """Write a backup of `home` as `folder`, which appears only once it is complete and durable.

    Args:
        force: Whether an earlier backup of the same node in `folder` may be replaced. A backup
            that is not intact, or has lost the operator's key, never replaces one.
        operator: A further folder in which the node's personal operator may be.

    Raises:
        MeshError: "target-exists", "disk-full", "copy-failed", or an error about the home's store.
    """
    with explaining_errors(f"back up {home} to {folder}", folder):
        check_store_exists(home)
        if not (home / STORE).exists():
            raise MeshError("bad-home", f"no daemon has run in {home}; name its home with --home")
        check_undamaged(home)
        node = load(home / KEY).node_id
        folder = folder.resolve()
        if folder.is_relative_to(home.resolve()):
            raise InputError("usage", f"{folder} is inside the home; choose a folder outside it")
        replaces = _check_target(folder, node, force=force)
        draft = draft_of(folder)
        try:
            draft.mkdir(mode=0o700, parents=True)
            if stat.S_IMODE(draft.stat().st_mode) & 0o077:
                message = f"the disk of {folder} cannot keep the node's key private; choose another"
                raise MeshError("key-permissions", message)
            backup = _Snapshot(home, FileCopier(draft, on_progress)).take(node, operator)
            left_out = backup.folders.left_out
            gone = [each for each in left_out if (folder / RESIDENT_DATA / each).exists()]
            if replaces and (gone or not backup.is_intact):
                raise _not_replaced(home, folder, backup, gone)
            if replaces and not backup.has_operator_key:
                _check_no_key_lost(folder, backup)
            _publish(draft, folder, replaces=replaces)
        finally:
            shutil.rmtree(draft, ignore_errors=True)
    return backup


def _not_replaced(home: Path, folder: Path, backup: CheckedBackup, gone: list[str]) -> MeshError:
    """Return the error for a damaged backup that would have replaced an earlier one."""
    damage = []
    advice = "back up to a new folder"
    if blobs := backup.manifest.damaged_blobs:
        damage.append(f"damaged blobs ({some_names(blobs, 3)})")
    if files := backup.manifest.lacking_files:
        damage.append(f"files that cannot be copied ({some_names(files, 3)})")
    if changed := backup.folders.changed:
        damage.append(f"files that keep changing ({some_names(changed, 3)})")
    if gone:
        damage.append(f"lost the folders of resident programs ({some_names(gone, 3)})")
    if rows := backup.damaged_rows:
        damage.append(f"damaged rows ({some_names(rows, 3)})")
        advice += f". Then restore the earlier backup, or give those rows up: {DISCARD_ADVICE}"
    message = f"{home} has {' and '.join(damage)}, which {folder} may still hold intact"
    return MeshError("target-exists", f"{message}; {advice}")


def _check_no_key_lost(folder: Path, backup: CheckedBackup) -> None:
    if holds_key(folder, read_manifest(folder), backup.operator):
        message = f"{folder} has the key of the node's operator, which is no longer found here"
        raise MeshError("target-exists", f"{message}; keep that backup, and name a new folder")


def _check_target(folder: Path, node: str, *, force: bool) -> bool:
    """Check that a backup may be written as `folder`, and return whether it replaces one."""
    if os.path.ismount(folder):
        raise InputError("usage", f"{folder} is a mount point; name a new folder inside it")
    if not folder.exists() or (folder.is_dir() and not any(folder.iterdir())):
        return False
    if not (folder / BACKUP_MANIFEST).is_file():
        raise MeshError("target-exists", f"{folder} exists and is no backup; name a new folder")
    earlier = read_manifest(folder)
    listed = {BACKUP_MANIFEST, BLOBS, *(name.partition("/")[0] for name in earlier.files)}
    if added := sorted({path.name for path in folder.iterdir()} - listed):
        message = f"{folder} holds {added[0]}, which is no part of its backup; name a new folder"
        raise MeshError("target-exists", message)
    if earlier.node != node:
        raise MeshError("target-exists", f"{folder} is another node's backup; name a new folder")
    if not force:
        message = f"{folder} holds an earlier backup; name a new folder, or replace it with --force"
        raise MeshError("target-exists", message)
    return True


def _publish(draft: Path, folder: Path, *, replaces: bool) -> None:
    """Give a finished backup its name, and only then delete the one that it replaces."""
    earlier = draft_of(folder, "old")
    with handling_stop_signals(signal.SIG_IGN):
        if replaces:
            folder.rename(earlier)
        try:
            draft.rename(folder)
        except OSError:
            if replaces:
                earlier.rename(folder)
            raise
        fsync_path(folder.parent)
        shutil.rmtree(earlier, ignore_errors=True)


class _Snapshot:
    """One backup in progress."""

    def __init__(self, home: Path, copier: FileCopier) -> None:
        self._home = home
        self._copier = copier
        self._blobs = _BlobCopies(home / BLOBS, copier)
        self._files: dict[str, BackupFile] = {}
        self._skipped: list[str] = []
        self._lacking: list[str] = []
        self._made_at = ""
        self._rows: CheckedRows

    def take(self, node: str, operator_folder: Path | None) -> CheckedBackup:
        """Copy everything, write the manifest, and sync the folder."""
        (self._copier.folder / BLOBS).mkdir(mode=0o700)
        try:
            if not any(self._copy_round() for _ in range(COPY_ROUNDS_MAX)):
                message = f"{self._home} gains blobs faster than they can be copied"
                raise MeshError("copy-failed", f"{message}; use a faster disk, or run meshd drain")
        except (sqlite3.Error, UnicodeDecodeError) as error:
            if not is_corruption(error):
                raise
            raise self._damaged_store(str(error)) from error
        for path in sorted(self._home.iterdir()):
            if not matches(path.name, (*STATE_FILES, *REBUILT, *LEFT_ALONE)):
                self._copy_other(path, path.name)
        operator = certifying_operator(self._home)
        if operator and (outside := outside_folder(self._home, operator, operator_folder)):
            self._copy_other(outside, carried_name(operator))
        folders = FolderCopies(self._copier)
        folders.copy_all(self._home)
        manifest = BackupManifest(
            node=node,
            homes=[str(self._home), str(self._home.resolve())],
            made_at=self._made_at,
            files=self._files | self._blobs.files | folders.files,
            damaged=sorted(self._blobs.damaged) + self._lacking + folders.lacking,
            skipped=self._skipped + folders.skipped,
        )
        self._copier.copy(io.BytesIO(manifest.encode()), BACKUP_MANIFEST)
        self._copier.sync()
        summary = summarise_folders(self._copier.folder, manifest, self._rows.usable)
        has_key = holds_key(self._copier.folder, manifest, operator)
        return CheckedBackup(manifest, self._rows.set_aside, summary, operator, has_key)

    def _copy_round(self) -> bool:
        """Copy the new blobs, then take the snapshot. Return False if too many came meanwhile."""
        blobs = self._blobs
        blobs.copy(blobs.pinned() - blobs.copied)
        with ExitStack() as held:
            rows = held.enter_context(closing(_connect(self._home / STORE)))
            with _commits_paused(self._home / STORE):
                rows.execute("BEGIN")
                rows.execute("SELECT count(*) FROM sqlite_master").fetchall()
                paths = [path for path in self._home.iterdir() if matches(path.name, STATE_FILES)]
                state = {path.name: path.read_bytes() for path in paths}
                pinned = blobs.pinned()
                remaining = pinned - blobs.copied
                if len(remaining) > raise_file_limit() // 2:
                    return False
                blobs.hold(remaining, held)
            self._made_at = system_time_text()
            blobs.copy(remaining)
            named, required = self._copy_store(rows)
        for name, content in state.items():
            self._files[name] = self._copier.copy(io.BytesIO(content), name)
        blobs.finish(pinned, named | _cids_in(state.values()), required)
        return True

    def _copy_store(self, rows: sqlite3.Connection) -> tuple[set[str], set[str]]:
        """Copy the rows of a read transaction, and verify the copy.

        Returns:
            The content ids that occur in the rows, and those of the blobs that the node must keep.
        """
        copier = self._copier
        path = copier.folder / SNAPSHOT
        path.touch(mode=0o600)
        page_bytes = rows.execute("PRAGMA page_size").fetchone()[0]
        copier.expect(page_bytes * rows.execute("PRAGMA page_count").fetchone()[0])
        with closing(_connect(path)) as copy:
            rows.backup(
                copy, pages=CHUNK_BYTES // page_bytes, progress=lambda *_: copier.advance(0)
            )
            rows.rollback()
            copy.execute("PRAGMA journal_mode = DELETE")
            copy.execute(f"PRAGMA application_id = {BACKUP_APPLICATION}")
            if (verdict := copy.execute("PRAGMA quick_check(1)").fetchone()[0]) != "ok":
                raise self._damaged_store(verdict)
            query = "SELECT CAST(key AS BLOB), CAST(value AS BLOB) FROM rows"
            named = _cids_in(cell or b"" for row in copy.execute(query) for cell in row)
            required = {cid for row in copy.execute(query) for cid in _required_by(*row)}
            required.update(_required_by_standing_jobs(copy))
        self._rows = check_store(path)
        with path.open("rb") as file:
            self._files[SNAPSHOT] = copier.measure(file)
        return named, required

    def _damaged_store(self, reason: str) -> MeshError:
        message = f"cannot back up {self._home / STORE}: {reason}; {RESTORE_ADVICE}"
        return MeshError("store-failed", message)

    def _copy_other(self, path: Path, relative: str) -> None:
        """Copy a file or a folder of the user's to a relative path in the backup."""
        name = os.fsencode(relative).decode(errors="replace")  # The manifest is UTF-8.
        is_plain = name == relative and name != SNAPSHOT
        with suppress(FileNotFoundError):
            path.lstat()  # The tests below would take an inaccessible file for a special one.
        is_folder = path.is_dir() and not path.is_symlink() and not (path / KEY).exists()
        if is_plain and path.is_file():
            status = path.stat()
            self._copier.expect(status.st_size)
            with path.open("rb") as file:
                is_executable = bool(status.st_mode & stat.S_IXUSR)
                self._files[name] = self._copier.copy(file, name, is_executable=is_executable)
        elif is_plain and is_folder:
            for child in sorted(path.iterdir()):
                self._copy_other(child, f"{relative}/{child.name}")
        else:
            self._skipped.append(name)
            if is_folder or path.is_file():
                self._lacking.append(name)


class _BlobCopies:
    """Copies and verifies the blobs of a store that a daemon may be changing."""

    def __init__(self, folder: Path, copier: FileCopier) -> None:
        self.files: dict[str, BackupFile] = {}
        self.copied: set[str] = set()
        self.damaged: set[str] = set()
        self._folder = folder
        self._copier = copier
        self._held: dict[str, BinaryIO] = {}

    def pinned(self) -> set[str]:
        """List the blobs that are not released, with small ones whose files a power cut lost."""
        with os.scandir(self._folder) as listing:
            names = {entry.name for entry in listing}
        small = self._ask_small("SELECT CAST(key AS BLOB) FROM blobs")
        names.update(key.decode(errors="replace") for key in small)
        return {cid for cid in names if _CID.fullmatch(cid) and cid + RELEASED_SUFFIX not in names}

    def hold(self, cids: Iterable[str], held: ExitStack) -> None:
        """Open blobs, so that `copy` can read them even if they are evicted before then."""
        for cid in cids:
            with suppress(FileNotFoundError):
                self._held[cid] = held.enter_context((self._folder / cid).open("rb"))

    def copy(self, cids: set[str]) -> None:
        """Copy those of these blobs that are intact, from their files or their second copies."""
        self._copier.expect(sum(map(self._size_of, cids)))
        query = "SELECT CAST(value AS BLOB) FROM blobs WHERE key = ?"
        for cid in sorted(cids):
            if (file := self._open(cid)) is not None:
                self._copy_if_intact(cid, file)
            for content in () if cid in self.copied else self._ask_small(query, cid):
                self._copy_if_intact(cid, io.BytesIO(content))

    def finish(self, pinned: set[str], named: set[str], required: set[str]) -> None:
        """Keep the blobs that were pinned at the snapshot, and the released ones that it names.

        A pin may reach the disk after the row that needs it. As in a conservative garbage
        collector, anything that looks like a reference therefore counts as one. A `required` blob
        that could not be copied counts as damaged, even if its file has vanished.
        """
        self.copy({cid for cid in named - self.copied - pinned if (self._folder / cid).exists()})
        self.damaged &= pinned - self.copied
        self.damaged |= required - self.copied
        for cid in sorted(self.copied - pinned):
            name = f"{BLOBS}/{cid}"
            if cid in named:
                marker = name + RELEASED_SUFFIX
                self.files[marker] = self._copier.copy(io.BytesIO(), marker)
            else:
                (self._copier.folder / name).unlink()
                del self.files[name]

    def _open(self, cid: str) -> BinaryIO | None:
        try:
            return self._held.pop(cid, None) or (self._folder / cid).open("rb")
        except FileNotFoundError:
            return None

    def _size_of(self, cid: str) -> int:
        try:
            return (self._folder / cid).stat().st_size
        except FileNotFoundError:
            return 0

    def _copy_if_intact(self, cid: str, source: BinaryIO) -> None:
        name = f"{BLOBS}/{cid}"
        with source:
            file = self._copier.copy(source, name)
        if file.cid == cid:
            self.files[name] = file
            self.copied.add(cid)
        else:
            (self._copier.folder / name).unlink()
            self.damaged.add(cid)

    def _ask_small(self, query: str, *values: str) -> list[bytes]:
        """Query the second copies of small blobs. A damaged database has none, as for a daemon."""
        if not (self._folder / SMALL_DATABASE).exists():
            return []
        try:
            with closing(_connect(self._folder / SMALL_DATABASE)) as database:
                return [cell or b"" for (cell,) in database.execute(query, values)]
        except (sqlite3.Error, UnicodeDecodeError) as error:
            if is_corruption(error) or error_name(error) == "SQLITE_ERROR":
                return []
            raise


@contextmanager
def _commits_paused(store: Path) -> Iterator[None]:
    """Hold the write lock of a store, which the kernel frees if this process dies.

    Raises:
        MeshError: "store-locked" if another program keeps the lock.
    """
    with closing(_connect(store, timeout_s=0.01)) as connection:
        for _ in range(LOCK_ATTEMPTS):  # SQLite's own backoff polls too rarely, and defers Ctrl-C.
            try:
                connection.execute("BEGIN IMMEDIATE")
                break
            except sqlite3.OperationalError as error:
                if not error_name(error).startswith("SQLITE_BUSY"):
                    raise
        else:
            message = f"another program holds a lock on {store}; let it finish, or end it"
            raise MeshError("store-locked", message)
        yield


def _connect(path: Path, timeout_s: float = 5.0) -> sqlite3.Connection:
    uri = f"{path.absolute().as_uri()}?mode=rw"
    return sqlite3.connect(uri, uri=True, isolation_level=None, timeout=timeout_s)


def _required_by(key: bytes | None, value: bytes | None) -> Iterable[str]:
    """Return the blobs of a row if it records a kept blob, a published file or a job's result."""
    name = (key or b"").decode(errors="replace")
    if name.startswith(KEPT_ROW.prefix):
        return _CID.findall(name)
    with suppress(*MALFORMED):  # The node sets an unreadable row aside.
        if name.startswith(FILE_ROW.prefix):
            return [FILE_ROW.decode(value or b"").cid]
        if name.startswith(RESULT_ROW.prefix):
            return RESULT_ROW.decode(value or b"").cids
    return []


def _required_by_standing_jobs(store: sqlite3.Connection) -> Iterator[str]:
    """Yield the blobs of the programs and the unreleased results of this node's standing jobs."""
    query = "SELECT CAST(key AS BLOB), CAST(value AS BLOB) FROM rows WHERE key GLOB ?"
    released: dict[str, int] = {}
    for key, value in store.execute(query, (f"{STANDING_JOB_ROW.prefix}*",)):
        with suppress(*MALFORMED):
            job = STANDING_JOB_ROW.decode(value or b"")
            released[key.decode().removeprefix(STANDING_JOB_ROW.prefix)] = job.released
            yield from job.order.spec.cids
    for _, value in store.execute(query, (f"{COLLECTED_ROW.prefix}*",)):
        with suppress(*MALFORMED):
            result = COLLECTED_ROW.decode(value or b"")
            if result.job in released and result.number > released[result.job]:
                yield from result.outcome.cids


def _cids_in(contents: Iterable[bytes]) -> set[str]:
    return {cid for content in contents for cid in _CID.findall(content.decode("latin-1"))}
