"""Tests that a release spares a blob that is stored again before the node can know of it."""

import contextlib
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from meshd.core import BlobsHeld, BlobStored, OwnerKind, ReleaseBlob, ShardFinished, WriteBlob
from meshd.daemon.api.schema.blobs import PrepareBlobsRequest
from meshd.daemon.handlers.blobs import BlobsApi
from meshd.host.adapters.blob_store import BlobStore
from meshd.host.workers.pool import WorkerPool
from protocols.cid import cid_of
from tests.daemon.stub_ports import Stub, new_driver, ports_of

DATA = b"a model"
"""The content of the blob that is released and stored again."""

CID = cid_of(DATA)
"""The content id of `DATA`."""


class Race:
    """A driver with a real blob store, whose disk thread waits while `disk` is locked."""

    def __init__(self, folder) -> None:
        self.blobs = BlobStore(folder, 1 << 20)
        self.driver = new_driver()
        self.disk = trio.Lock()

    async def run_on_disk(self, function, *arguments):
        async with self.disk:
            return function(*arguments)

    async def release(self) -> None:
        self.driver.effects.perform([ReleaseBlob(CID)])
        await wait_all_tasks_blocked()

    async def check_kept_until_released(self) -> None:
        await wait_all_tasks_blocked()
        assert self.blobs.get(CID) == DATA
        assert self.blobs.is_pinned(CID)
        self.driver.set_paused(still=False)
        self.driver.post(BlobsHeld(OwnerKind.DOWNLOAD, ("a",), (CID,)))
        self.driver.post(BlobsHeld(OwnerKind.DOWNLOAD, ("a",), ()))
        await wait_all_tasks_blocked()
        assert not self.blobs.is_pinned(CID)


@pytest.fixture
async def race(tmp_path, monkeypatch, nursery) -> Race:
    """Return a paused driver whose store has `DATA` in its buffer."""
    race = Race(tmp_path)
    monkeypatch.setattr("meshd.daemon.commit_queue.run_in_thread", race.run_on_disk)
    monkeypatch.setattr("meshd.daemon.blob_disk.run_in_thread", race.run_on_disk)
    stub = Stub()
    stub.gate.set()
    await nursery.start(race.driver.run, replace(ports_of(stub), blobs=race.blobs))
    await wait_all_tasks_blocked()
    race.driver.set_paused(still=True)
    race.blobs.hold(DATA)
    return race


async def test_a_release_deletes_a_buffered_blob_without_writing_it(race) -> None:
    await race.release()
    assert not race.blobs.has(CID)
    assert not race.blobs.has_unflushed


async def test_a_release_yields_to_an_upload_in_the_inbox(race) -> None:
    race.driver.post(BlobStored(CID, len(DATA)))
    await race.release()
    await race.check_kept_until_released()


@pytest.mark.parametrize("store", [BlobStore.hold, BlobStore.put])
@pytest.mark.parametrize("was_deleted", [False, True])
async def test_a_release_yields_to_an_upload_during_its_batch(race, store, was_deleted) -> None:
    if was_deleted:
        await race.release()
    async with race.disk:
        await race.release()
        race.driver.post(BlobStored(store(race.blobs, DATA), len(DATA)))
    await race.check_kept_until_released()


async def test_a_release_yields_to_a_write_in_its_batch(race) -> None:
    race.driver.effects.perform([WriteBlob(CID, 0, DATA, len(DATA)), ReleaseBlob(CID)])
    await race.check_kept_until_released()


async def test_a_release_yields_to_an_output_that_is_not_posted_yet(race) -> None:
    async def store_output(finished):
        await trio.to_thread.run_sync(race.blobs.put, DATA)
        race.driver.effects.perform([ReleaseBlob(other)])
        await race.release()
        assert not race.blobs.is_pinned(other)
        return replace(finished, output=CID)

    other = race.blobs.hold(b"no output of this run")
    run = Mock(blobs=race.blobs, store_output=store_output, finish=race.driver.post)
    await WorkerPool._end(Mock(), run, ShardFinished("run", "ok"), contextlib.ExitStack())
    await race.check_kept_until_released()


async def test_a_release_yields_to_a_blob_that_a_client_need_not_upload(race, monkeypatch) -> None:
    def prepare_and_release(sizes):
        missing = BlobStore.prepare(race.blobs, sizes)
        trio.from_thread.run(race.release)
        return missing

    monkeypatch.setattr(race.blobs, "prepare", prepare_and_release)
    api = BlobsApi(SimpleNamespace(driver=race.driver, blobs=race.blobs))
    assert not (await api.prepare(PrepareBlobsRequest({CID: len(DATA)}))).missing
    await race.check_kept_until_released()
