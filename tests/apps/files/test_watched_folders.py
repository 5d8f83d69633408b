"""Watched folders and full disks, on a daemon in the test's process."""

import errno
import json
import os
import sys
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from meshd.apps.files import originals, watcher
from meshd.apps.files.publisher import make_room, publish
from meshd.apps.files.routes import FilesApi
from meshd.apps.files.schema import FolderRequest, PatternRequest, WatchFolderRequest
from meshd.daemon.daemon import Daemon
from meshd.host.adapters import blob_store, watched_folder
from meshd.host.adapters.watched_folder import FileVersion, read_complete
from meshd.host.config import Config
from meshd.network.files import published
from protocols.cid import cid_of
from protocols.errors import MeshError
from protocols.types import SECOND
from tests.daemon.conftest import group, until  # noqa: F401 - `group` is a fixture


@pytest.fixture
async def daemon(group, monkeypatch) -> Daemon:  # noqa: F811
    monkeypatch.setattr(watcher, "RETRY_S", 0.1)
    return await group.up("sat", Config(name="sat", blobs_max_mb=1))


@pytest.fixture
def camera(tmp_path_factory) -> Path:
    return tmp_path_factory.mktemp("camera")


def api(daemon: Daemon) -> FilesApi:
    return daemon.api.applications.get(FilesApi)


def watch(daemon: Daemon, folder: Path, prefix: str = "", **settings: bool) -> None:
    api(daemon).watch(WatchFolderRequest(str(folder), prefix, settle_s=0.1, **settings))


def contents(daemon: Daemon) -> dict[str, bytes | None]:
    return {file.name: daemon.blobs.get(file.cid) for file in daemon.node.files.view()}


def pending(daemon: Daemon) -> dict[str, str]:
    return {each.path: each.code for each in api(daemon).watched()[0].pending}


def take(folder: Path, name: str, data: bytes) -> None:
    """Rename a new file into a folder, with the date of a camera whose clock stands still."""
    (folder / ".new").write_bytes(data)
    os.utime(folder / ".new", (1_700_000_000, 1_700_000_000))
    (folder / ".new").replace(folder / name)


async def after_scans(daemon: Daemon, folder: Path) -> dict[str, bytes | None]:
    """Return the published files once the watch has dealt with all that is in the folder now."""
    (folder / "marker").write_bytes(os.urandom(8))
    await until(lambda: "marker" in contents(daemon) and not pending(daemon))
    await api(daemon).remove(PatternRequest("marker"))
    return contents(daemon)


async def damage(daemon: Daemon, data: bytes) -> None:
    """Overwrite the stored copy of some content, and make the store notice."""
    (daemon.blobs.folder / cid_of(data)).write_bytes(bytes(len(data)))
    count = daemon.node.blobs.pins.damaged_count
    assert not await trio.to_thread.run_sync(daemon.blobs.verify, cid_of(data))
    await until(lambda: daemon.node.blobs.pins.damaged_count > count)


def is_stored(daemon: Daemon, data: bytes) -> bool:
    return cid_of(data) in daemon.node.blobs.pins and daemon.blobs.get(cid_of(data)) == data


async def stream(data: bytes) -> AsyncIterator[bytes]:
    yield data


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells whether a file is open")
async def test_a_file_is_not_taken_while_a_slow_writer_has_it_open(daemon, camera):
    watch(daemon, camera)
    with (camera / "slow").open("wb", buffering=0) as file:
        file.write(b"first half, ")
        await until(lambda: "open for writing" in str(api(daemon).watched()))
        assert contents(daemon) == {}
        file.write(b"second half")
    await until(lambda: contents(daemon) == {"slow": b"first half, second half"})


def test_a_file_that_changes_while_it_is_read_is_refused(tmp_path):
    path = tmp_path / "picture"
    path.write_bytes(b"before")
    chunks = read_complete(path, FileVersion.of(path.stat()))
    next(chunks)
    path.write_bytes(b"and afterwards")
    with pytest.raises(MeshError, match="changed while it was read"):
        list(chunks)


@pytest.mark.long
async def test_every_entry_is_published_or_pending_with_a_reason(daemon, camera):
    (camera / "day").mkdir()
    for name in ("day/12:00 é.raw", "a.part", ".hidden", "back\\slash"):
        (camera / name).write_bytes(b"picture")
    (camera / "empty").touch()
    (camera / "link").symlink_to("empty")
    os.mkfifo(camera / "pipe")
    with (camera / "huge").open("wb") as file:
        file.truncate((1 << 30) + 1)
    watch(daemon, camera)
    await until(lambda: len(contents(daemon)) == 2 and "being-written" not in str(pending(daemon)))
    assert contents(daemon) == {"day/12:00 é.raw": b"picture", "empty": b""}
    assert pending(daemon) == {
        **dict.fromkeys(("a.part", ".hidden"), "temporary-name"),
        **dict.fromkeys(("link", "pipe"), "unreadable-file"),
        "back\\slash": "bad-file-name",
        "huge": "blob-too-large",
    }
    (camera / "a.part").rename(camera / "a")
    await until(lambda: "a" in contents(daemon))


@pytest.mark.long
async def test_a_full_node_leaves_a_file_in_its_folder_until_there_is_room(daemon, camera):
    pictures = {name: name.encode() * 600_000 for name in "ab"}
    for age, (name, data) in enumerate(pictures.items()):
        (camera / name).write_bytes(data)
        os.utime(camera / name, (age, age))
    watch(daemon, camera, move=True)
    await until(lambda: pending(daemon) == {"b": "files-full"})
    assert contents(daemon) == {"a": pictures["a"]} and [*camera.iterdir()] == [camera / "b"]
    await until(
        lambda: [each.code for each in daemon.context.restore_failures] == ["files-skipped"]
    )
    await api(daemon).remove(PatternRequest("a"))
    await until(lambda: not any(camera.iterdir()) and not list(daemon.context.restore_failures))
    assert contents(daemon) == {"b": pictures["b"]}


@pytest.mark.long
async def test_a_moved_file_is_not_replaced_by_a_namesake(daemon, camera):
    watch(daemon, camera, move=True)
    (camera / "picture").write_bytes(b"first")
    await until(lambda: not any(camera.iterdir()))
    (camera / "picture").write_bytes(b"second")
    await until(lambda: pending(daemon) == {"picture": "name-taken"})
    assert contents(daemon) == {"picture": b"first"}


async def test_a_full_disk_refuses_a_file_and_evicts_none_that_is_published(daemon, monkeypatch):
    cid = daemon.blobs.put(b"cached" * 9_000)
    daemon.blobs.release(cid)
    await publish(daemon.context, "kept", stream(b"cached" * 9_000))
    monkeypatch.setattr(blob_store, "free_bytes", lambda folder: blob_store.BLOBS_RESERVE_BYTES - 9)
    with pytest.raises(MeshError, match="free some space") as refusal:
        await publish(daemon.context, "refused", stream(b"new"))
    assert refusal.value.code == "store-full"
    assert contents(daemon) == {"kept": b"cached" * 9_000}


async def test_watches_may_not_overlap_or_be_too_many(daemon, camera, monkeypatch):
    for name in ("a/b", "c"):
        (camera / name).mkdir(parents=True)
    watch(daemon, camera / "a", "a")
    for folder, prefix in (("a/b", "b"), ("c", "a/c"), ("absent", "d"), ("x" * 300, "e")):
        with pytest.raises(MeshError) as refusal:
            watch(daemon, camera / folder, prefix)
        assert refusal.value.code == "bad-folder"
    monkeypatch.setattr(watcher, "WATCHES_MAX", 1)
    with pytest.raises(MeshError, match="stop one first"):
        watch(daemon, camera / "c", "c")


# --- each version exactly once --------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.parametrize("is_renamed", [True, False])
async def test_a_file_with_the_size_and_date_of_its_predecessor_is_new(daemon, camera, is_renamed):
    take(camera, "picture", b"first")
    watch(daemon, camera)
    await until(lambda: contents(daemon) == {"picture": b"first"})
    if is_renamed:
        take(camera, "picture", b"other")
    else:
        (camera / "picture").write_bytes(b"other")
        os.utime(camera / "picture", (1_700_000_000, 1_700_000_000))
    await until(lambda: contents(daemon) == {"picture": b"other"})


@pytest.mark.long
async def test_a_folder_that_was_empty_over_a_restart_repeats_nothing(daemon, group, camera):  # noqa: F811
    take(camera, "picture", b"first")
    watch(daemon, camera)
    await until(lambda: "picture" in contents(daemon))
    await api(daemon).remove(PatternRequest("picture"))
    (camera / "picture").unlink()
    assert await after_scans(daemon, camera) == {}
    saved = daemon.context.home / "watches.json"
    before = saved.read_bytes()
    await group.kill("sat")
    saved.write_bytes(before)  # A daemon that loses power writes nothing at its end.
    daemon = await group.up("sat")
    assert await after_scans(daemon, camera) == {}
    take(camera, "picture", b"first")  # It has another inode and ctime, as after a remount.
    assert await after_scans(daemon, camera) == {}


@pytest.mark.long
async def test_the_records_of_release_0_4_0_are_read(daemon, group, camera):  # noqa: F811
    take(camera, "old", b"first")
    take(camera, "new", b"other")
    saved = daemon.context.home / "watches.json"
    await group.kill("sat")
    settings = {"folder": str(camera), "prefix": "", "settle_s": 0.1}
    version = [5, 1_700_000_000 * SECOND]
    saved.write_text(json.dumps([{"settings": settings, "taken": {"old": version}}]))
    daemon = await group.up("sat")
    await until(lambda: "new" in contents(daemon) and not pending(daemon))
    assert contents(daemon) == {"new": b"other"}


@pytest.mark.long
async def test_a_file_whose_deletion_failed_is_not_published_again(daemon, camera, monkeypatch):
    take(camera, "picture", b"first")
    with monkeypatch.context() as patch:
        patch.setattr(watched_folder.os, "access", lambda path, mode: False)
        watch(daemon, camera, move=True)
        await until(lambda: pending(daemon) == {"picture": "unwritable-file"})
        await api(daemon).remove(PatternRequest("picture"))
    await until(lambda: not any(camera.iterdir()) and not daemon.node.files.originals)
    assert contents(daemon) == {}


@pytest.mark.long
async def test_a_watch_forgets_files_that_have_left_but_only_for_new_ones(
    daemon, camera, monkeypatch
):
    monkeypatch.setattr(originals, "ABSENT_MAX", 2)
    monkeypatch.setattr(originals, "ABSENT_S", 0)
    records = daemon.node.files.originals
    watch(daemon, camera)
    for batch in range(4):
        names = [f"{batch}-{number}" for number in range(5)]
        for name in names:
            take(camera, name, name.encode())
        await until(lambda names=names: all(name in records for name in names))
        for name in names:
            (camera / name).unlink()
        await trio.sleep(0.3)
        assert set(names) <= set(records) and len(records) <= 7
    api(daemon).unwatch(FolderRequest(str(camera)))
    await until(lambda: not records)


# --- files that wait ------------------------------------------------------------------------------


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has leases")
def test_a_refused_lease_on_nfs_is_not_taken_for_a_writer(tmp_path, monkeypatch):
    def refuse(*arguments):
        raise BlockingIOError(errno.EAGAIN, "no delegation")

    monkeypatch.setattr(watched_folder.fcntl, "fcntl", refuse)
    monkeypatch.setattr(watched_folder, "_file_system_type", lambda file: 0x6969)
    path = tmp_path / "picture"
    path.write_bytes(b"whole")
    version = FileVersion.of(path.stat())
    assert list(read_complete(path, version)) == [b"whole"]
    with path.open("ab"), pytest.raises(MeshError, match="open for writing"):
        list(read_complete(path, version))


@pytest.mark.long
async def test_a_file_that_stays_unpublished_is_a_problem(daemon, camera, monkeypatch):
    monkeypatch.setattr(watcher, "LATE_S", 0.3)
    (camera / "a.part").write_bytes(b"abandoned")
    watch(daemon, camera)
    await until(lambda: "a.part is pending" in str(list(daemon.context.restore_failures)))
    assert api(daemon).watched()[0].pending[0].waited_s >= 0.3
    (camera / "a.part").unlink()
    await until(lambda: not list(daemon.context.restore_failures))


@pytest.mark.long
async def test_a_retention_makes_room_in_a_store_that_holds_only_one_file(group, camera):  # noqa: F811
    daemon = await group.up("sat", Config(name="sat", blobs_max_mb=1, files_max_mb=1))
    await publish(daemon.context, "a", stream(b"a" * 600_000))
    await publish(daemon.context, "b", stream(b"b" * 600_000))
    assert list(contents(daemon)) == ["b"]
    with pytest.raises(MeshError, match="all published files may take"):
        await publish(daemon.context, "huge", stream(b"h" * 1_000_000))
    assert list(contents(daemon)) == ["b"]
    take(camera, "c", b"c" * 600_000)
    watch(daemon, camera)
    await until(lambda: list(contents(daemon)) == ["c"])


@pytest.mark.long
async def test_a_file_that_a_standing_job_cannot_take_stays_and_holds_up_no_other(daemon, camera):
    full = {"image"}
    daemon.node.files.backlog_fault = lambda name, size: "it is full" if name in full else ""
    take(camera, "image", b"small")
    take(camera, "log", b"larger, and later in the queue")
    with pytest.raises(MeshError, match="no room for image: it is full"):
        await publish(daemon.context, "image", stream(b"small"))
    watch(daemon, camera, move=True)
    await until(lambda: pending(daemon) == {"image": "standing-full"})
    assert list(contents(daemon)) == ["log"] and (camera / "image").exists()
    full.clear()
    await until(lambda: not pending(daemon))
    assert contents(daemon)["image"] == b"small" and not (camera / "image").exists()


async def test_a_watch_leaves_room_for_the_results_of_waiting_files(daemon):
    duty = SimpleNamespace(waiting=1)
    member = SimpleNamespace(view=lambda: (duty,))
    node = SimpleNamespace(files=daemon.node.files, standing_member=member)
    context = replace(daemon.context, node=node)
    daemon.blobs.put(b"input whose name is gone" * 30_000)
    with pytest.raises(MeshError, match="kept for the results"):
        await make_room(context, "next", 250_000, can_wait=True)
    await make_room(context, "next", 250_000, can_wait=False)
    duty.waiting = 0
    await make_room(context, "next", 250_000, can_wait=True)


# --- damage ---------------------------------------------------------------------------------------

PICTURE = bytes(range(256)) * 800


@pytest.mark.long
async def test_a_damaged_copy_is_replaced_from_the_folder_but_not_for_ever(
    daemon, camera, monkeypatch
):
    monkeypatch.setattr(originals, "REPAIRS_MAX", 2)
    take(camera, "picture", PICTURE)
    watch(daemon, camera)
    await until(lambda: "picture" in contents(daemon))
    file = daemon.node.files.get("picture")
    for repairs in (1, 2):
        await damage(daemon, PICTURE)
        await until(lambda n=repairs: daemon.node.files.originals["picture"].repairs == n)
        assert is_stored(daemon, PICTURE) and daemon.node.files.get("picture") is file
    monkeypatch.setattr(published, "REPAIR_WAIT_NS", SECOND // 4)
    await damage(daemon, PICTURE)
    await until(lambda: pending(daemon) == {"picture": "blob-damaged"})
    assert contents(daemon) == {}


@pytest.mark.long
async def test_a_file_that_was_lost_while_its_folder_was_away_is_published_again(
    daemon, camera, monkeypatch
):
    monkeypatch.setattr(published, "REPAIR_WAIT_NS", SECOND // 10)
    take(camera, "picture", PICTURE)
    watch(daemon, camera)
    await until(lambda: "picture" in contents(daemon))
    away = camera.rename(camera.with_suffix(".away"))
    await damage(daemon, PICTURE)
    await until(lambda: not contents(daemon))
    away.rename(camera)
    await until(lambda: contents(daemon) == {"picture": PICTURE})


@pytest.mark.long
async def test_a_moved_file_is_deleted_only_after_its_copy_is_verified(daemon, camera):
    take(camera, "picture", PICTURE)
    watch(daemon, camera)
    await until(lambda: "picture" in contents(daemon))
    (daemon.blobs.folder / cid_of(PICTURE)).write_bytes(bytes(len(PICTURE)))
    watch(daemon, camera, move=True)
    await until(lambda: not any(camera.iterdir()))
    assert is_stored(daemon, PICTURE)


@pytest.mark.long
@pytest.mark.parametrize("move", [False, True])
async def test_small_files_are_stored_in_batches_and_keep_their_order(
    daemon, camera, monkeypatch, move
):
    sizes = {"f": 1, "e": 2, "d": 3, "large": 70_000, "c": 4, "b": 5, "back\\slash": 6, "a": 7}
    for age, (name, size) in enumerate(sizes.items()):
        (camera / name).write_bytes(bytes(size))
        os.utime(camera / name, (age, age))
    batches = []
    put_batch = daemon.blobs.put_batch
    monkeypatch.setattr(daemon.blobs, "put_batch", lambda it: batches.append(it) or put_batch(it))
    watch(daemon, camera, move=move)
    await until(lambda: pending(daemon) == {"back\\slash": "bad-file-name"})
    del sizes["back\\slash"]
    assert list(contents(daemon).items()) == [(name, bytes(size)) for name, size in sizes.items()]
    assert [list(map(len, batch)) for batch in batches] == [[1, 2, 3], [4, 5]]
    assert len(list(camera.iterdir())) == (1 if move else 8)


@pytest.mark.long
async def test_a_file_that_the_node_refuses_within_a_batch_stays_and_says_why(daemon, camera):
    files = daemon.node.files
    files.backlog_fault = lambda name, size: "its backlog is full" if files.count >= 2 else ""
    for name in "abcd":
        take(camera, name, name.encode())
    watch(daemon, camera, move=True)
    await until(lambda: pending(daemon) == dict.fromkeys("cd", "standing-full"))
    assert contents(daemon) == {"a": b"a", "b": b"b"}
    assert sorted(path.name for path in camera.iterdir()) == ["c", "d"]


@pytest.mark.long
async def test_a_batch_is_moved_only_after_its_commit(daemon, camera, monkeypatch):
    may_commit = trio.Event()
    commit = daemon.driver.ports.store.commit

    async def held_commit(rows):
        await may_commit.wait()
        await commit(rows)

    monkeypatch.setattr(daemon.driver.ports.store, "commit", held_commit)
    for name in "ab":
        take(camera, name, name.encode())
    watch(daemon, camera, move=True)
    await until(lambda: len(contents(daemon)) == 2)
    await trio.sleep(0.1)
    assert len(list(camera.iterdir())) == len(pending(daemon)) == 2
    may_commit.set()
    await until(lambda: not any(camera.iterdir()))
