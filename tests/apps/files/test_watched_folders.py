"""Watched folders and full disks, on a daemon in the test's process."""

from __future__ import annotations

import os
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from meshd.apps.files import watcher
from meshd.apps.files.publisher import publish
from meshd.apps.files.routes import FilesApi
from meshd.apps.files.schema import PatternRequest, WatchFolderRequest
from meshd.daemon.daemon import Daemon
from meshd.host.adapters import blob_store
from meshd.host.adapters.watched_folder import FileVersion, read_complete
from meshd.host.config import Config
from protocols.errors import MeshError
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


async def stream(data: bytes) -> AsyncIterator[bytes]:
    yield data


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
