"""Checks that a download is synced while it arrives, and that no failed sync goes unnoticed."""

import errno
import os
import threading
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

from meshd.host.adapters import write_back
from meshd.host.adapters.blob_store import BlobStore
from protocols.cid import cid_of
from tests import patience

PIECE_BYTES = 1_000
"""Size of a piece in these tests. A sync is due after two, and the writer waits after six."""

DATA = Random(1).randbytes(10 * PIECE_BYTES)
"""The content of the blob that is downloaded."""

CID = cid_of(DATA)
"""The content id of `DATA`."""


class SlowDisk:
    """An fsync whose calls from background threads hang until `release`."""

    def __init__(self) -> None:
        self.sizes: list[int] = []
        """The size of the file at the start of each background sync."""
        self.begun = threading.Event()
        self.released = threading.Event()
        self.fails = False

    def fsync(self, file: int) -> None:
        if threading.current_thread().name == "sync":
            self.sizes.append(os.fstat(file).st_size)
            self.begun.set()
            assert self.released.wait(patience.HUNG_S)
            if self.fails:
                raise OSError(errno.EIO, os.strerror(errno.EIO))

    def release(self) -> None:
        self.released.set()
        for thread in threading.enumerate():
            if thread.name == "sync":
                thread.join()


@pytest.fixture
def disk(monkeypatch: pytest.MonkeyPatch) -> Iterator[SlowDisk]:
    disk = SlowDisk()
    monkeypatch.setattr(write_back, "SYNC_STEP_BYTES", 2 * PIECE_BYTES)
    monkeypatch.setattr(write_back, "UNSYNCED_BYTES_MAX", 6 * PIECE_BYTES)
    monkeypatch.setattr(os, "fsync", disk.fsync)
    yield disk
    disk.release()


@pytest.fixture
def store(tmp_path: Path, disk: SlowDisk) -> BlobStore:
    """Return a store that has two pieces, whose sync hangs."""
    store = BlobStore(tmp_path / "blobs", 1 << 20)
    assert write(store, 0, 2) == "partial"
    assert disk.begun.wait(patience.HUNG_S)
    return store


def write(store: BlobStore, first: int, end: int) -> str:
    return store.write(
        CID, first * PIECE_BYTES, DATA[first * PIECE_BYTES : end * PIECE_BYTES], len(DATA)
    )


def test_pieces_are_written_during_a_sync_until_the_disk_is_too_far_behind(
    store: BlobStore, disk: SlowDisk
) -> None:
    assert write(store, 2, 5) == "partial"
    assert disk.sizes == [2 * PIECE_BYTES]
    writer = threading.Thread(target=write, args=(store, 5, 6))
    writer.start()
    writer.join(0.05)
    assert writer.is_alive()
    disk.released.set()
    writer.join()
    disk.release()
    assert disk.sizes == [2 * PIECE_BYTES, 6 * PIECE_BYTES]
    assert write(store, 6, 10) == "stored"
    assert store.get(CID) == DATA


@pytest.mark.parametrize("end", [3, 10])
def test_a_failed_background_sync_discards_the_download(
    store: BlobStore, disk: SlowDisk, end: int
) -> None:
    disk.fails = True
    disk.release()
    assert write(store, 2, end) == "store-failed"
    assert store.resume(CID) == (None, ()) and not store.has(CID)
    assert write(store, 0, 10) == "stored"


def test_a_sync_that_fails_after_a_pause_leaves_nothing_to_resume(
    store: BlobStore, disk: SlowDisk
) -> None:
    store.close(CID, keep=True)
    disk.fails = True
    disk.release()
    assert store.resume(CID) == (None, ())


@pytest.mark.parametrize(
    ("owner", "name", "error"), [(os, "dup", OSError), (threading.Thread, "start", RuntimeError)]
)
def test_a_download_needs_no_spare_descriptor_or_thread(
    store: BlobStore, disk: SlowDisk, owner: object, name: str, error: type[Exception]
) -> None:
    def refuse(*arguments: object) -> None:
        raise error

    disk.release()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, name, refuse)
        assert write(store, 2, 5) == "partial"
        assert write(store, 5, 10) == "stored"
