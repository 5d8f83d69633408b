"""Tests that backups notice damaged rows, and that an operator can give such rows up."""

import json
import shutil
from pathlib import Path

import pytest
import trio

from meshd.host.adapters.home_lock import HomeLock
from meshd.host.backup.restore import verify_backup
from meshd.host.backup.row_damage import check_store, discard_damaged_rows
from tests.host.backup.used_home import UsedHome, ignore, refused, tree
from tests.released.release_order import frozen_files

RELEASED_STORES = frozen_files("*home/store.db")
"""The stores that earlier releases have written, with and without checksums."""


def damage(home: UsedHome, kind: str) -> str:
    """Give a home one damaged row, and return the key under which it is reported."""
    key = "file/x" if kind == "undecodable" else "note/x"
    trio.run(home.store.commit, [(key, b"at 12:04")])
    home.close()
    path = home.store.path
    if kind == "key":
        path.write_bytes(path.read_bytes().replace(b"note/xat", b"note/yat"))
        return "note/y"
    if kind != "undecodable":
        path.write_bytes(path.read_bytes().replace(b"12:04", b"12:05"))
    if kind == "set aside":
        home.store.load()
    return key


@pytest.mark.parametrize("kind", ["value", "key", "set aside", "undecodable"])
def test_a_damaged_row_protects_the_earlier_backup_until_it_is_discarded(home: UsedHome, kind):
    home.back_up()
    before = tree(home.backup)
    key = damage(home, kind)
    with refused("target-exists", f"damaged rows .{key}.*--discard-damaged-rows"):
        home.back_up(force=True)
    assert tree(home.backup) == before
    assert discard_damaged_rows(home.path) == (key,)
    assert home.store.load() == ((f"blob/{home.cid}", b""),)
    home.back_up(force=True)
    assert verify_backup(home.backup, ignore).is_intact


@pytest.mark.parametrize("kind", ["value", "set aside"])
def test_a_check_and_a_restore_name_a_damaged_row(home: UsedHome, kind: str) -> None:
    key = damage(home, kind)
    home.back_up()
    before = tree(home.backup)
    assert verify_backup(home.backup, ignore).damaged_rows == (key,)
    assert home.restore(home.new).backup.damaged_rows == (key,)
    assert tree(home.backup) == before


def test_the_manifest_has_exactly_the_fields_that_release_0_6_hashes(home: UsedHome) -> None:
    damage(home, "value")
    fields = json.loads(home.back_up().encode())["backup"]
    assert set(fields) == {"node", "homes", "made_at", "files", "damaged", "skipped"}


def test_discarding_spares_a_rewritten_row_and_a_running_daemon(home: UsedHome) -> None:
    key = damage(home, "set aside")
    trio.run(home.store.commit, [(key, b"new")])
    with HomeLock(home.path), refused("home-in-use"):
        discard_damaged_rows(home.path)
    assert discard_damaged_rows(home.path) == (key,)
    assert dict(home.store.load())[key] == b"new"
    assert discard_damaged_rows(home.path) == ()


def test_the_stores_of_earlier_releases_count_as_sound(tmp_path: Path) -> None:
    assert RELEASED_STORES
    for store in RELEASED_STORES:
        checked = check_store(Path(shutil.copy(store, tmp_path)))
        assert checked.usable and not checked.set_aside, store
