"""Tests backups and restores of a home on a real disk, without a daemon."""

import errno
import itertools
import os
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
import trio
from msgspec import msgpack
from msgspec.structs import replace

from meshd.host.adapters.blob_store import BlobStore
from meshd.host.adapters.home_lock import HomeLock
from meshd.host.adapters.lost_store import check_store_exists, mark_store_used, set_store_aside
from meshd.host.adapters.personal_operator import ensure_operator, personal_folder
from meshd.host.adapters.store import Store
from meshd.host.backup import copying, snapshot
from meshd.host.backup.home_files import LEFT_ALONE, ROLLED_BACK, STATE_FILES, matches
from meshd.host.backup.restore import declare_rollback, verify_backup
from meshd.host.config import read_settings
from meshd.scheduler.jobs.states import ResultRow
from protocols.cid import cid_of
from protocols.errors import MeshError
from protocols.files import PublishedFile
from tests.host.backup.listed_files import LISTED_FILES
from tests.host.backup.used_home import UsedHome, ignore, refused, tree
from tests.scheduler.standing import standing_worlds


def kept_contents(home: Path) -> set[bytes]:
    """Return the content of every blob that a row of the home refers to."""
    with closing(Store(home / "store.db")) as store:
        cids = [key.removeprefix("blob/") for key, _ in store.load() if key.startswith("blob/")]
    return {(home / "blobs" / cid).read_bytes() for cid in cids}


def test_a_backup_is_private_and_has_the_files_that_the_manual_lists(home: UsedHome) -> None:
    expected = {"meshd-backup.json", "store.snapshot"}
    for pattern, verdict in LISTED_FILES.items():
        name = pattern.replace("-*", "-12345678").replace("*", "-3")
        assert matches(name, (*ROLLED_BACK, *LEFT_ALONE)), name
        if not (home.path / name).exists():
            (home.path / name).write_text("content")
        if verdict.startswith("yes"):
            expected.add(name)
    home.back_up()
    assert {path.name for path in home.backup.iterdir()} == expected
    assert all(matches(name, LISTED_FILES) for name in STATE_FILES)
    assert not any(path.stat().st_mode & 0o077 for path in (home.backup, *tree(home.backup)))


def test_a_backup_names_the_missing_program_and_results_of_a_standing_job(home: UsedHome) -> None:
    world = standing_worlds.passes()
    standing_worlds.start(world)
    standing_worlds.until(world, 11)
    standing_worlds.publish(world, "images/released", "images/kept")
    standing_worlds.until(world, 13)
    job = standing_worlds.job(world).row
    first, second = standing_worlds.results(world)
    rows = [(each.key, msgpack.encode(each)) for each in (first, second)]
    rows.append(("standing-job/filter", msgpack.encode(replace(job, released=1))))
    trio.run(home.store.commit, [*rows, ("standing-result/filter/3", b"unreadable")])
    assert home.back_up().damaged == sorted([job.order.spec.model, second.outcome.output])


def test_a_blob_that_is_evicted_just_after_the_snapshot_is_in_it(home: UsedHome, monkeypatch):
    pause = snapshot._commits_paused

    @contextmanager
    def racing(store: Path) -> Iterator[None]:
        cid = home.keep(b"brief")
        with pause(store):
            yield
            with (
                closing(sqlite3.connect(store, timeout=0)) as writer,
                pytest.raises(sqlite3.OperationalError, match="locked"),
            ):
                writer.execute("BEGIN IMMEDIATE")
        trio.run(home.store.commit, [(f"blob/{cid}", None)])
        (home.blobs.folder / cid).unlink()
        home.keep(b"too late")

    monkeypatch.setattr(snapshot, "_commits_paused", racing)
    home.back_up()
    home.restore(home.new)
    assert kept_contents(home.new) == {b"precious", b"brief"}


def test_cache_is_left_out_unless_a_row_or_a_model_names_it(home: UsedHome) -> None:
    model = home.blobs.put(b"model")
    (home.path / "models.json").write_text(f'["{model}"]')
    for cid in (home.cid, model, home.blobs.put(b"cache")):
        home.blobs.release(cid)
    home.back_up()
    home.restore(home.new)
    assert set(BlobStore(home.new / "blobs", 1 << 24).cids()) == {home.cid, model}


def test_small_blobs_come_from_their_second_copies_after_a_power_cut(home: UsedHome) -> None:
    lost = home.blobs.hold(b"lost")
    torn = home.blobs.hold(b"torn")
    home.blobs.flush()
    (home.blobs.folder / lost).unlink()
    (home.blobs.folder / torn).write_bytes(b"")
    assert not home.back_up().damaged
    assert set(tree(home.backup / "blobs").values()) == {b"precious", b"lost", b"torn"}


def test_a_damaged_blob_is_named_and_never_costs_its_good_backup(home: UsedHome) -> None:
    home.back_up()
    (home.blobs.folder / home.cid).write_bytes(b"previous")
    with refused("target-exists", "damaged blobs"):
        home.back_up(force=True)
    shutil.rmtree(home.backup)
    assert home.back_up().damaged == [home.cid]


def test_a_vanished_blob_is_named_if_the_node_must_keep_it(home: UsedHome) -> None:
    kept, file, result, elsewhere = (cid_of(bytes(size)) for size in range(1, 5))
    rows = {
        f"blob/{kept}": b"",
        "file/a": msgpack.encode(PublishedFile("a", file, 2, 1)),
        "file/unreadable": b"?",
        "result/job/0": msgpack.encode(ResultRow(result, "job", 1, "node")),
        "listed/node/b": msgpack.encode(PublishedFile("b", elsewhere, 4, 1)),
    }
    trio.run(home.store.commit, list(rows.items()))
    assert home.back_up().damaged == sorted([kept, file, result])


def test_a_backup_that_cannot_catch_up_fails(home: UsedHome, monkeypatch) -> None:
    monkeypatch.setattr(snapshot, "raise_file_limit", lambda: 0)
    monkeypatch.setattr(snapshot, "COPY_ROUNDS_MAX", 3)
    with refused("copy-failed", "faster"):
        home.back_up(lambda done, total: home.blobs.put(b"%d" % done))


def test_nothing_is_overwritten_unless_asked(home: UsedHome) -> None:
    home.back_up()
    with refused("target-exists", "--force"):
        home.back_up()
    home.keep(b"newer")
    home.back_up(force=True)
    (home.backup / "notes").touch()
    with refused("target-exists", "notes"):
        home.back_up(force=True)
    with refused("target-exists", "--force"):
        home.restore(home.path, force=False)
    with HomeLock(home.path), refused("home-in-use"):
        home.restore(home.path)
    with refused("target-exists", "no daemon's home"):
        home.restore(home.path.parent)
    with refused("target-exists", "no backup"):
        snapshot.back_up(home.path, home.path.parent, ignore, force=True)
    with refused("bad-home", "is a backup"):
        home.restore(home.backup)
    home.restore(home.new, force=False)
    assert kept_contents(home.new) == {b"precious", b"newer"}


@pytest.mark.parametrize("damage", ["delete", "truncate", "flip"])
def test_damage_to_any_file_of_a_backup_leaves_the_home_alone(home: UsedHome, damage: str) -> None:
    home.back_up()
    home.close()
    before = tree(home.path)
    for path in filter(Path.is_file, tree(home.backup)):
        content = path.read_bytes()
        half = len(content) // 2
        rest = bytes([content[half] ^ 1]) + content[half + 1 :] if damage == "flip" else b""
        path.write_bytes(content[:half] + rest)
        if damage == "delete":
            path.unlink()
        with refused("bad-backup", path.name):
            verify_backup(home.backup, ignore)
        with refused("bad-backup", path.name):
            home.restore(home.path)
        path.write_bytes(content)
    assert tree(home.path) == before


def test_a_manifest_cannot_name_a_file_outside_the_home(home: UsedHome) -> None:
    manifest = home.back_up()
    files = {**manifest.files, "../home/identity.key": manifest.files["identity.key"]}
    (home.backup / "meshd-backup.json").write_bytes(replace(manifest, files=files).encode())
    with refused("bad-backup", "outside"):
        home.restore(home.new)


@pytest.mark.long
@pytest.mark.parametrize("error", [KeyboardInterrupt(), OSError(errno.ENOSPC, "full")])
@pytest.mark.parametrize("is_restore", [False, True])
def test_ctrl_c_or_a_full_disk_at_any_step_changes_nothing(home: UsedHome, error, is_restore):
    home.back_up()
    home.close()
    before = tree(home.path.parent)
    for steps in itertools.count():
        left = itertools.count(steps, -1)

        def fail(done: int, total: int, left=left) -> None:
            if next(left) == 0:
                raise error

        try:
            home.restore(home.path, fail) if is_restore else home.back_up(fail, force=True)
            break
        except (KeyboardInterrupt, MeshError) as caught:
            code = getattr(caught, "code", None)
        assert code == ("disk-full" if isinstance(error, OSError) else None)
        assert tree(home.path.parent) == before
    assert steps > 5


def test_a_backup_leaves_a_daemon_its_reserve_of_disk(home: UsedHome, monkeypatch) -> None:
    monkeypatch.setattr(copying, "free_bytes", lambda folder: 1 << 20)
    with refused("disk-full", "needed"):
        home.back_up()


def test_a_restore_that_stops_between_renames_must_be_repeated(home: UsedHome, monkeypatch):
    home.back_up()
    rename = os.rename

    def failing(source, target) -> None:
        if Path(target) == home.path / "blobs":
            raise OSError(errno.EIO, "failed")
        rename(source, target)

    with monkeypatch.context() as patch, refused("copy-failed"):
        patch.setattr(os, "rename", failing)
        home.restore(home.path)
    with refused("bad-home", "did not finish"):
        check_store_exists(home.path)
    home.restore(home.path)
    check_store_exists(home.path)


def test_a_restore_drops_later_logs_and_state_but_keeps_what_has_ended(home: UsedHome) -> None:
    for name, text in {"streams.log": "a/1", "ended-models.json": "[1]", "mine": "old"}.items():
        (home.path / name).write_text(text)
    home.back_up()
    home.keep(b"later")
    log = (home.path / "store.db-wal").read_bytes()
    home.close()
    later = {"ended-models.json": b"[1,2]", "mine": b"new"}
    for name, content in {**later, "store.db-wal": log, "models.json": b"[]"}.items():
        (home.path / name).write_bytes(content)
    restored = home.restore(home.path)
    assert kept_contents(home.path) == {b"precious"}
    assert kept_contents(restored.replaced) == {b"precious", b"later"}
    assert {name: (home.path / name).read_bytes() for name in later} == later
    assert restored.kept == ["mine"] and not (home.path / "models.json").exists()


def test_a_restore_rolls_back_the_files_of_programs(home: UsedHome) -> None:
    state = home.path / "program-data/state"
    state.parent.mkdir()
    state.write_text("old")
    home.back_up()
    home.close()
    state.write_text("new")
    restored = home.restore(home.path)
    assert state.read_text() == "old"
    assert (restored.replaced / "program-data/state").read_text() == "new"


def test_settings_follow_a_home_to_another_path(home: UsedHome) -> None:
    (home.path / "trust").mkdir()
    (home.path / "trust/a.toml").write_text("mine")
    others = [f"{home.path}2/b.toml", f"/mnt{home.path}/c.toml"]
    paths = [f"{home.path}/trust/a.toml", *others]
    (home.path / "config.toml").write_text(f"# note\ntrust = {paths}\n")
    home.back_up()
    home.restore(home.new)
    assert list(read_settings(home.new)["trust"]) == [f"{home.new}/trust/a.toml", *others]
    assert (home.new / "trust/a.toml").read_text() == "mine"
    assert "# note" in (home.new / "config.toml").read_text()


def test_neither_a_backup_nor_its_snapshot_starts_without_a_restore(home: UsedHome) -> None:
    home.back_up()
    home.close()
    with refused("bad-home", "meshd restore"):
        declare_rollback(home.backup, 1)
    shutil.copy(home.backup / "store.snapshot", home.path / "store.db")
    with refused("store-lost", "out of a backup"):
        check_store_exists(home.path)


@pytest.mark.parametrize("is_renewed", [False, True])
def test_a_store_that_is_empty_without_its_log_is_refused(home: UsedHome, is_renewed: bool) -> None:
    if is_renewed:  # The file then has the table, and only the rows are in the log.
        mark_store_used(home.path)
        home.close()
        set_store_aside(home.path)
        home.store.open()
        home.close()
        check_store_exists(home.path)
        home.keep(b"again")
        mark_store_used(home.path)
    shutil.copytree(home.path, home.new)
    check_store_exists(home.new)
    (home.new / "store.db-wal").unlink()
    with refused("store-lost", "empty.*store.db-wal and store.db-shm"):
        check_store_exists(home.new)


def test_a_backup_brings_back_the_personal_operator_of_its_home(home: UsedHome) -> None:
    operator = tree(ensure_operator(home.path / "operator"))
    home.back_up()
    home.restore(home.new)
    assert personal_folder(home.new) == home.new / "operator"
    restored = tree(home.new / "operator")
    assert {path.name: each for path, each in restored.items()} == {
        path.name: each for path, each in operator.items()
    }


def test_the_message_about_a_damaged_schema_names_the_logs(home: UsedHome) -> None:
    home.close()
    home.store.path.write_bytes(home.store.path.read_bytes().replace(b"value BLOB", b"valud BLOB"))
    with refused("store-failed", "store.db-wal"):
        home.store.load()


def test_a_corrupt_store_is_not_backed_up(home: UsedHome) -> None:
    home.close()
    content = home.store.path.read_bytes()
    home.store.path.write_bytes(content[:4096].ljust(len(content), b"x"))
    with refused("store-failed", "store.db-wal"):
        home.back_up()
