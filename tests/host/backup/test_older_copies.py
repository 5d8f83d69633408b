"""A copy of a running store without its log is refused, but no crash is taken for one."""

import shutil
import sqlite3
from contextlib import closing

import pytest

from meshd.host.adapters.lost_store import USED_MARKER, check_store_exists, set_store_aside
from meshd.host.adapters.store import Store
from meshd.host.backup.restore import declare_rollback
from tests.host.backup.used_home import UsedHome, refused


@pytest.fixture
def running(home: UsedHome) -> UsedHome:
    """Return a home with a daemon's store, whose file has rows, and whose log has a later one."""
    home.store.close()
    home.store = Store(home.store.path, keeps_reserve=True)
    home.keep(b"in the file")
    home.keep(b"in the log")
    return home


def without_log(home: UsedHome) -> None:
    shutil.copytree(home.path, home.new, ignore=shutil.ignore_patterns("store.db-*"))


def test_a_running_home_that_is_copied_without_the_log_is_refused(running: UsedHome) -> None:
    without_log(running)
    with refused("store-lost", "older copy.*store.db-wal"):
        check_store_exists(running.new)
    declare_rollback(running.new, 1)
    check_store_exists(running.new)


def test_a_copy_from_just_after_a_checkpoint_is_refused_after_the_stop(running: UsedHome) -> None:
    with closing(sqlite3.connect(running.store.path)) as other:
        other.execute("PRAGMA wal_checkpoint(FULL)")
    running.keep(b"later")
    without_log(running)
    running.close()
    check_store_exists(running.path)
    shutil.copy(running.new / "store.db", running.path)
    with refused("store-lost", "older copy"):
        check_store_exists(running.path)


@pytest.mark.parametrize("kept_share", [0, 0.5, 1])
def test_a_power_cut_is_not_refused_whatever_is_left_of_the_log(running, kept_share) -> None:
    shutil.copytree(running.path, running.new, ignore=shutil.ignore_patterns("store.db-[rs]*"))
    log = running.new / "store.db-wal"
    log.write_bytes(log.read_bytes()[: int(log.stat().st_size * kept_share)])
    check_store_exists(running.new)


def test_a_crashed_store_whose_log_another_program_has_applied_is_accepted(running) -> None:
    shutil.copytree(running.path, running.new)
    with closing(sqlite3.connect(running.new / "store.db")) as other:
        other.execute("SELECT * FROM rows").fetchall()
    assert not (running.new / "store.db-wal").exists()
    check_store_exists(running.new)


@pytest.mark.parametrize("mark", [b"", bytes(22), b"99", b"0000000099\n0000000009\n"])
def test_a_torn_or_damaged_mark_refuses_nothing(running: UsedHome, mark: bytes) -> None:
    running.close()
    (running.path / USED_MARKER).write_bytes(mark)
    check_store_exists(running.path)


def test_the_generation_that_release_0_11_records_still_refuses_a_copy(running: UsedHome) -> None:
    running.close()
    (running.path / USED_MARKER).write_bytes(b"0000000099\n" * 2)
    with refused("store-lost", "older copy"):
        check_store_exists(running.path)


def test_a_restored_or_new_store_is_not_compared_with_the_earlier_one(running: UsedHome) -> None:
    running.back_up()
    running.restore(running.path)
    check_store_exists(running.path)
    running.store.open()
    running.close()
    set_store_aside(running.path)
    with closing(Store(running.store.path)) as new:
        new.open()
    check_store_exists(running.path)
