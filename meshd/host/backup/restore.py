"""Restores a home from a backup, and declares the rollback to the node that lives there.

The new files are verified and prepared in a folder inside the home, which may be a mount point.
They then replace the old ones by renaming. A marker keeps a daemon from starting meanwhile, in
case the power fails between two renames.
"""

import itertools
import shutil
import signal
import sqlite3
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path

import msgspec
import trio

from meshd.base.intake.documents import (
    edit_toml,
)
from meshd.host.adapters.atomic_file import fsync_path, write_atomically
from meshd.host.adapters.clock import system_time_text
from meshd.host.adapters.home_folder import RESIDENT_DATA
from meshd.host.adapters.home_lock import HomeLock
from meshd.host.adapters.identity import load
from meshd.host.adapters.lost_store import (
    RESTORE_MARKER,
    STORE,
    STORE_APPLICATION,
    USED_MARKER,
    check_not_backup,
    check_store_exists,
)
from meshd.host.adapters.owner_files import folder_owners
from meshd.host.adapters.personal_operator import FOLDER
from meshd.host.adapters.store import Store
from meshd.host.adapters.user_files import read_user_settings
from meshd.host.backup.copying import (
    FileCopier,
    OnProgress,
    explaining_errors,
    handling_stop_signals,
)
from meshd.host.backup.home_files import (
    BLOBS,
    KEY,
    LEFT_ALONE,
    REPLACED,
    RESTORED,
    ROLLED_BACK,
    STAGING,
    TOMBSTONES,
    matches,
)
from meshd.host.backup.manifest import (
    SNAPSHOT,
    BackupManifest,
    CheckedBackup,
    damaged_backup,
    read_manifest,
)
from meshd.host.backup.operator_keys import (
    certifying_operator,
    holds_key,
    protect_operators,
    settle_operator,
)
from meshd.host.backup.program_folders import rebuild_folders, summarise_folders
from meshd.host.backup.revocations import keep_revocations
from meshd.host.backup.row_damage import check_store
from meshd.host.config import FILE, read_settings
from meshd.host.moved_home import moved_settings
from meshd.node.restore import Restoration, declare_restored
from protocols.errors import MALFORMED, MeshError
from protocols.types import Instant


@dataclass(frozen=True)
class RestoredHome:
    """The outcome of a restore."""

    backup: CheckedBackup
    restoration: Restoration
    replaced: Path | None
    """The folder with the files that the home had before, or None if it had none."""
    kept: list[str]
    """The user's entries that were not restored, because the home still has them."""
    revocation_doubt: str
    """The reason why revocations since the backup may be lost, or "" if the home's were kept."""
    operator: Path | None
    """The folder that now has the key of the node's operator, or None if none is known."""


def verify_backup(folder: Path, on_progress: OnProgress) -> CheckedBackup:
    """Check every file of a backup against its manifest, verify its rows, and write nothing.

    Raises:
        MeshError: "bad-backup" or "copy-failed".
    """
    with explaining_errors(f"read {folder}", folder):
        manifest = _read_whole_manifest(folder)
        total = manifest.size
        copier = FileCopier(folder, lambda done, _: on_progress(done, total))
        for name, expected in manifest.files.items():
            with (folder / name).open("rb") as file:
                if copier.measure(file).cid != expected.cid:
                    raise damaged_backup(folder / name, "has been altered")
        return _checked(folder, manifest, folder / SNAPSHOT)


def _checked(folder: Path, manifest: BackupManifest, store: Path) -> CheckedBackup:
    rows = check_store(store)
    summary = summarise_folders(folder, manifest, rows.usable)
    operator = certifying_operator(folder)
    has_key = holds_key(folder, manifest, operator)
    return CheckedBackup(manifest, rows.set_aside, summary, operator, has_key)


def restore_home(
    folder: Path, home: Path, now: Instant, on_progress: OnProgress, *, force: bool
) -> RestoredHome:
    """Restore the backup in `folder` into `home`, which changes only if no file is altered.

    Rows that were already damaged at the backup are set aside, since there may be no better one.

    Args:
        force: Whether a home that has been used may be replaced.

    Raises:
        MeshError: "bad-backup", "target-exists", "home-in-use", "disk-full" or "copy-failed".
    """
    staging = home / STAGING
    with explaining_errors(f"restore {folder} into {home}", home):
        manifest = _read_whole_manifest(folder)
        _check_target(home, force=force)
        with HomeLock(home):
            try:
                shutil.rmtree(staging, ignore_errors=True)
                staging.mkdir(mode=0o700)
                copier = FileCopier(staging, on_progress)
                _stage(folder, manifest, copier)
                backup = _checked(staging, manifest, staging / STORE)
                rebuild_folders(staging, manifest)
                _move_settings(staging, manifest.homes, home)
                is_other = _is_another_node(home, manifest.node)
                operators = protect_operators(home, staging)
                kept = operators if is_other else _keep_newer(home, staging)
                restoration = _declare(staging, now, manifest.made_at, None if is_other else home)
                doubt = keep_revocations(home, staging)
                if is_other:
                    doubt = f"{home} was another node's home"
                copier.sync()
                with handling_stop_signals(signal.SIG_IGN):
                    replaced = _install(staging, home, kept)
                    operator = settle_operator(home, backup.operator)
                return RestoredHome(backup, restoration, replaced, kept, doubt, operator)
            finally:
                shutil.rmtree(staging, ignore_errors=True)


def declare_rollback(home: Path, now: Instant) -> Restoration:
    """Tell a stopped node that its home was rolled back by other means than `restore_home`.

    The write-ahead log stays, because in a snapshot of a disk it belongs to the store.

    Raises:
        MeshError: If the home has no usable store, or a daemon is running there.
    """
    check_store_exists(home, may_be_older=True)
    for name in (STORE, KEY):
        if not (home / name).exists():
            message = f"{home} has no {name}, so it is not a restored home"
            raise MeshError("bad-home", f"{message}; put back all of it, or omit --restored")
    with explaining_errors(f"declare {home} restored", home), HomeLock(home):
        restoration = _declare(home, now, None, None)
        write_atomically(home / USED_MARKER, b"")
        return restoration


def _declare(home: Path, now: Instant, backup_at: str | None, replaced: Path | None) -> Restoration:
    """Make a rolled-back store safe in one commit, and record that for `meshd status`.

    Args:
        replaced: The node's present home, whose resident programs' folders will stay, if any.
    """
    folders = folder_owners(home) | (folder_owners(replaced) if replaced else {})
    owners = [owner for owner in folders.values() if owner]
    with closing(Store(home / STORE)) as store:
        restoration = declare_restored(dict(store.load()), now, load(home / KEY).node_id, owners)
        trio.run(store.commit, list(restoration.changes.items()))
    record = {"at": system_time_text(), "backup_at": backup_at}
    write_atomically(home / RESTORED, msgspec.json.encode(record))
    return restoration


def _read_whole_manifest(folder: Path) -> BackupManifest:
    """Read a manifest, and check the files' sizes, so that a truncated backup fails at once."""
    manifest = read_manifest(folder)
    for name, expected in manifest.files.items():
        path = folder / name
        if not path.is_file():
            raise damaged_backup(path, "is missing")
        if (size := path.stat().st_size) != expected.size:
            raise damaged_backup(path, f"has {size:,} bytes instead of {expected.size:,}")
    return manifest


def _check_target(home: Path, *, force: bool) -> None:
    check_not_backup(home)
    names = {path.name for path in home.iterdir()} if home.exists() else set()
    if all(matches(name, (*LEFT_ALONE, FOLDER)) for name in names):
        return
    if not names & {KEY, STORE, BLOBS, FILE, "lock"}:
        message = f"{home} is not empty, and is no daemon's home; name a new folder with --home"
        raise MeshError("target-exists", message)
    if not force:
        message = f"{home} already holds a node's data; replace it with --force"
        raise MeshError("target-exists", f"{message}, or name a new folder with --home")


def _stage(folder: Path, manifest: BackupManifest, copier: FileCopier) -> None:
    """Copy and verify the files of a backup, and turn its snapshot into a store."""
    copier.expect(manifest.size)
    (copier.folder / BLOBS).mkdir(mode=0o700)
    for name, expected in manifest.files.items():
        with (folder / name).open("rb") as file:
            if copier.copy(file, name, is_executable=expected.is_executable) != expected:
                raise damaged_backup(folder / name, "has been altered")
    store = (copier.folder / SNAPSHOT).rename(copier.folder / STORE)
    with closing(sqlite3.connect(store, isolation_level=None)) as database:
        database.execute(f"PRAGMA application_id = {STORE_APPLICATION}")


def _move_settings(staging: Path, old_homes: list[str], home: Path) -> None:
    """Point the settings that name a file in the original home at the restored copy."""
    try:
        settings = read_settings(staging)
    except MeshError:  # A typo must not block the restore. `meshd up` reports it.
        return
    if changes := moved_settings(settings, old_homes, home):
        text = edit_toml(read_user_settings(staging / FILE), changes)
        (staging / FILE).write_bytes(text.encode())


def _is_another_node(home: Path, node: str) -> bool:
    try:
        return load(home / KEY).node_id != node
    except OSError, MeshError:
        return False


def _keep_newer(home: Path, staging: Path) -> list[str]:
    """Carry over what the home knows to have ended, and list the user's entries that it has."""
    tombstones: list[bytes] = []
    for folder in (staging, home):
        with suppress(OSError, *MALFORMED):
            content = (folder / TOMBSTONES).read_bytes()
            tombstones += map(bytes, msgspec.json.decode(content, type=list[msgspec.Raw]))
    if tombstones:
        write_atomically(staging / TOMBSTONES, b"[%b]" % b",".join(dict.fromkeys(tombstones)))
    names = (path.name for path in staging.iterdir() if (home / path.name).exists())
    return sorted(name for name in names if not matches(name, (*ROLLED_BACK, RESIDENT_DATA)))


def _install(staging: Path, home: Path, kept: list[str]) -> Path | None:
    """Move the staged files into the home, and return the folder that has the old ones."""
    new = {path.name for path in staging.iterdir()}.difference(kept)
    names = (path.name for path in home.iterdir())
    old = [name for name in names if name in new or matches(name, ROLLED_BACK)]
    if RESIDENT_DATA in old:  # The folders that the backup lacks stay where they are.
        _check_one_disk(home)
        programs = {f"{RESIDENT_DATA}/{each.name}" for each in (staging / RESIDENT_DATA).iterdir()}
        new = new - {RESIDENT_DATA} | programs
        old.remove(RESIDENT_DATA)
        old += [name for name in programs if (home / name).exists()]
    folders = (home / f"{REPLACED}{number}" for number in itertools.count(1))
    aside = next(folder for folder in folders if not folder.exists())
    if old:
        aside.mkdir(mode=0o700)
    write_atomically(home / RESTORE_MARKER, b"")
    for name in sorted(old):
        (aside / name).parent.mkdir(mode=0o700, exist_ok=True)
        (home / name).rename(aside / name)
    for name in sorted(new):
        (staging / name).rename(home / name)
    for folder in (aside / RESIDENT_DATA, aside, home / RESIDENT_DATA, home):
        if folder.exists():
            fsync_path(folder)
    (home / RESTORE_MARKER).unlink()
    fsync_path(home)
    return aside if old else None


def _check_one_disk(home: Path) -> None:
    """Refuse to restore programs' folders onto another disk, where renaming cannot put them."""
    folder = home / RESIDENT_DATA
    if folder.stat().st_dev != home.stat().st_dev:
        message = f"{folder} is on another disk than its home; move it aside, and restore again"
        raise MeshError("copy-failed", message)
