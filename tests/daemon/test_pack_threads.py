"""Tests that a daemon's packing of a large blob holds up neither its other work nor its stop."""

import threading
from types import SimpleNamespace

import trio

from meshd.core import BlobOpened, BlobPacked, OpenBlob, PackBlob
from meshd.daemon.blob_disk import BlobDisk
from meshd.host.adapters.blob_store import BlobStore
from protocols.cid import cid_of
from tests.network.blobs.pack_inputs import table


async def test_a_large_pack_that_hangs_delays_nothing_else(tmp_path, monkeypatch):
    store = BlobStore(tmp_path, 1 << 30)
    small, large, absent = store.put(table(50_000)), cid_of(b"large"), cid_of(b"absent")
    ended = threading.Event()
    size = store.size
    monkeypatch.setattr(store, "size", lambda cid: (cid == large and not ended.wait()) or size(cid))
    posted, events = trio.open_memory_channel(10)
    watch = SimpleNamespace(on_use=lambda: None)
    disk = BlobDisk(watch, posted.send_nowait, trio.lowlevel.checkpoint, lambda _: False)
    disk.add(PackBlob(large, 1 << 28, "peer", (), 1_000_000))
    disk.add(PackBlob(small, 50_000, "peer", (), 1_000_000))
    disk.add(OpenBlob(absent))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(disk.run, store)
        answers = {type(each): each for each in [await events.receive() for _ in range(3)]}
        nursery.cancel_scope.cancel()
    ended.set()
    assert answers[BlobOpened].cid == absent
    assert answers[BlobPacked].packing.cid == small
