"""A backup can include the folders of resident programs, whatever those keep there."""

import errno
import os
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
import trio
from msgspec import msgpack

from meshd.host.backup import copying, program_folders, snapshot
from meshd.host.backup.program_folders import FOLDER_DEPTH_MAX
from meshd.host.backup.restore import verify_backup
from meshd.scheduler.residents.copy_rows import CopyRow
from tests.host.backup.used_home import UsedHome, ignore, refused
from tests.patience import HUNG_S

KEY = "fire-0123456789abcdef"
FOLDER = f"resident-data/{KEY}"

BANK = """
import sqlite3, sys
bank = sqlite3.connect(sys.argv[1], isolation_level=None, timeout=0)
bank.executescript(f'''
    PRAGMA journal_mode = {sys.argv[2]}; PRAGMA synchronous = OFF; PRAGMA wal_autocheckpoint = 1;
    CREATE TABLE accounts (balance, padding);
    WITH n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n WHERE i < 800)
    INSERT INTO accounts SELECT 0, zeroblob(3000) FROM n
''')
print(flush=True)
for line in sys.stdin:
    try:
        bank.execute("UPDATE accounts SET balance = balance + 1 WHERE rowid IN (1, 800)")
    except sqlite3.OperationalError:
        pass
    print(flush=True)
"""
"""A program that tries to change the first and the last page of a database for each line."""


@pytest.fixture
def folder(home: UsedHome) -> Path:
    row = CopyRow("origin", "fire", 5, program=KEY)
    trio.run(home.store.commit, [(row.key, msgpack.encode(row))])
    (home.path / FOLDER).mkdir(parents=True)
    (home.path / FOLDER / "data").write_text("old")
    return home.path / FOLDER


def back_up(home: UsedHome, on_progress=ignore):
    return snapshot.back_up(home.path, home.backup, on_progress, force=True)


def described(folder: Path) -> dict[Path, object]:
    def describe(path: Path) -> object:
        if path.is_symlink():
            return path.readlink()
        status = path.stat()
        return status.st_mode, path.is_file() and (path.read_bytes(), status.st_mtime_ns)

    return {path.relative_to(folder): describe(path) for path in folder.rglob("*")}


@pytest.mark.linux
def test_links_odd_names_modes_and_times_come_back(home: UsedHome, folder: Path) -> None:
    odd = folder / os.fsdecode(b"\xff")
    for each in (odd, folder / "empty"):
        each.mkdir()
    for path in (odd / "x", folder / "%FF", folder / "a\nb", folder / "x.index"):
        path.write_bytes(os.fsencode(path))
    (folder / "data").chmod(0o550)
    (folder / "key").symlink_to(home.path / "identity.key")
    (folder / "home").symlink_to("../..")
    (folder / "dangling").symlink_to("nowhere")
    expected = described(folder)
    os.mkfifo(folder / "pipe")
    checked = back_up(home)
    assert checked.manifest.skipped == [f"{FOLDER}/pipe"]
    assert not any(
        name.startswith((f"{FOLDER}/key", f"{FOLDER}/home")) for name in checked.manifest.files
    )
    assert (checked.folders.included, checked.folders.left_out) == ((KEY,), ())
    home.restore(home.new)
    assert described(home.new / FOLDER) == expected
    assert list((home.new / "resident-data").iterdir()) == [home.new / FOLDER]


def test_a_backup_without_folders_says_so_and_its_restore_keeps_them(home, folder, monkeypatch):
    monkeypatch.setattr(snapshot.FolderCopies, "copy_all", ignore)  # as in release 0.10.0
    home.back_up()
    assert verify_backup(home.backup, ignore).folders.left_out == (KEY,)
    assert home.restore(home.path).backup.folders.left_out == (KEY,)
    assert (folder / "data").read_text() == "old"


def test_a_restore_deletes_no_file_of_any_program(home: UsedHome, folder: Path) -> None:
    back_up(home)
    (folder / "data").write_text("new")
    later = folder.with_name("later-0123456789abcdef")
    later.mkdir()
    restored = home.restore(home.path)
    assert [(each / FOLDER / "data").read_text() for each in (home.path, restored.replaced)] == [
        "old",
        "new",
    ]
    assert later.is_dir() and restored.kept == []


def test_folders_are_not_lost_to_a_full_disk(home, folder, monkeypatch):
    back_up(home)
    os.truncate(folder / "data", 1 << 30)
    monkeypatch.setattr(copying, "free_bytes", lambda _: 1 << 29)
    with refused("disk-full"):
        back_up(home)
    assert (home.backup / FOLDER / "data").read_text() == "old"


def test_damage_to_a_copied_file_is_found(home: UsedHome, folder: Path) -> None:
    back_up(home)
    (home.backup / FOLDER / "data").write_text("odd")
    with refused("bad-backup", "data has been altered"):
        verify_backup(home.backup, ignore)


def test_a_file_that_keeps_growing_and_a_deep_folder_are_named(home: UsedHome, folder: Path):
    deep = folder.joinpath(*"d" * (FOLDER_DEPTH_MAX + 1))
    deep.mkdir(parents=True)
    with (folder / "data").open("ab", buffering=0) as log:
        checked = back_up(home, lambda *_: log.write(b"."))
    assert checked.manifest.skipped == [str(deep.relative_to(home.path))]
    assert verify_backup(home.backup, ignore).folders.changed == (f"{FOLDER}/data",)


@pytest.mark.parametrize("fault", ["cannot be copied", "keep changing", "lost the folders"])
def test_a_backup_that_lacks_a_file_replaces_no_complete_one(home, folder, monkeypatch, fault):
    def forbid(*_: object) -> bool:
        raise PermissionError(errno.EACCES, "Permission denied")

    assert back_up(home).is_intact
    with (folder / "data").open("ab", buffering=0) as log, refused("target-exists", fault):
        if fault == "cannot be copied":
            monkeypatch.setattr(program_folders, "copy_live_file", forbid)
        elif fault == "lost the folders":
            shutil.rmtree(folder)
        back_up(home, lambda *_: log.write(b"."))
    assert (home.backup / FOLDER / "data").read_text() == "old"


def test_the_check_of_a_backup_that_lacks_a_file_fails(home: UsedHome, folder: Path) -> None:
    os.mkfifo(folder / "pipe")
    assert back_up(home).is_intact
    shutil.rmtree(home.backup)
    (home.path / "store.snapshot").write_text("a user's file with a reserved name")
    back_up(home)
    checked = verify_backup(home.backup, ignore)
    assert not checked.is_intact
    assert (checked.manifest.lacking_files, checked.manifest.damaged_blobs) == (
        ["store.snapshot"],
        [],
    )


@pytest.mark.long
@pytest.mark.parametrize("mode", ["WAL", "DELETE"])
def test_a_busy_database_is_copied_as_of_one_instant(home: UsedHome, folder: Path, mode: str):
    command = [sys.executable, "-c", BANK, str(folder / "bank"), mode]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0
    ) as bank:

        def commit(done: int, total: int) -> None:
            bank.stdin.write(b"\n")
            assert bank.stdout.readline()

        bank.stdout.readline()
        assert back_up(home, commit).folders.changed == ()
        bank.communicate(timeout=HUNG_S)
    home.restore(home.new)
    with closing(sqlite3.connect(home.new / FOLDER / "bank")) as copy:
        assert copy.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        (first,), (last,) = copy.execute("SELECT balance FROM accounts WHERE rowid IN (1, 800)")
    assert first == last > 0
