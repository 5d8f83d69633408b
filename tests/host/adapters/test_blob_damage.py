"""Checks that both blob stores find damage, keep to their limit, and survive passing errors."""

import errno
import os
import sqlite3
import zlib
from array import array
from collections.abc import AsyncIterator, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import pytest

import protocols
from meshd.core import BlobOpened, BlobRejected, OpenBlob, ReadBlob
from meshd.core.blob_ledger import LOST_MAX, SEGMENT_BYTES, SURPLUS_EVICTIONS_MAX, BlobLedger
from meshd.core.ports import BlobUnreadable, StoreBlocked
from meshd.host.adapters import blob_check, blob_files
from meshd.host.adapters.blob_store import BlobStore
from meshd.host.adapters.disk_space import allocated_bytes
from meshd.network.blobs import disk_effects
from meshd.network.blobs.disk_effects import perform_disk_effects
from protocols.blob import Missing, Pending
from protocols.bounds import RUN_BYTES_MAX
from protocols.cid import cid_of
from protocols.errors import MeshError
from protocols.types import SECOND, Cid
from sim.engine.blob_store import MemoryBlobStore
from tests.host.adapters.damaged_blobs import flip

LIMIT = 1 << 20
"""The limit of the stores in these tests."""

DATA = Random(1).randbytes(3 * SEGMENT_BYTES + 5)
"""The content of a blob of four segments."""

CID = cid_of(DATA)
"""The content id of `DATA`."""

PASSING = (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.EIO, errno.EINTR)
"""The errors that say nothing about a file."""


@pytest.fixture
def disk(tmp_path: Path) -> BlobStore:
    return BlobStore(tmp_path / "blobs", LIMIT)


@pytest.fixture(params=["disk", "memory"])
def store(request: pytest.FixtureRequest, disk: BlobStore) -> Any:
    return disk if request.param == "disk" else MemoryBlobStore(LIMIT)


def reports_of(store: Any) -> list[Cid]:
    reports: list[Cid] = []
    store.on_damage = reports.append
    return reports


def reply(store: Any, offset: int, **fields: Any) -> object:
    read = ReadBlob("packet", CID, offset, 1_000, "peer", SECOND, **fields)
    (offered,) = perform_disk_effects([read], store)
    return protocols.BLOB.decode(offered.payload)


@contextmanager
def failing(call: str, number: int) -> Iterator[None]:
    def fail(*arguments: object) -> None:
        raise OSError(number, os.strerror(number))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, call, fail)
        yield


@pytest.mark.parametrize("was_used", [False, True])
def test_damage_at_the_end_is_reported_once_before_the_first_piece_is_sent(
    store: Any, was_used: bool
) -> None:
    reports = reports_of(store)
    store.put(DATA)
    if not was_used:
        store.ledger.entries[CID].checksums = None  # as after a restart
    flip(store, CID, len(DATA) - 1)
    assert reply(store, 0) == reply(store, 0) == Missing(CID)
    assert reports == [CID] and store.is_lost(CID) and store.size(CID) is None


@pytest.mark.parametrize("damaged", [0, 3 * SEGMENT_BYTES])
def test_a_large_blob_is_sent_at_once_but_never_its_damaged_piece(
    store: Any, monkeypatch: pytest.MonkeyPatch, damaged: int
) -> None:
    monkeypatch.setattr(disk_effects, "STREAMED_BYTES_MIN", len(DATA))
    reports = reports_of(store)
    assert store.verify(store.put(DATA))
    flip(store, CID, damaged + 1)
    for offset in range(0, damaged, SEGMENT_BYTES):
        assert reply(store, offset).data == DATA[offset : offset + 1_000]
    assert reply(store, damaged) == Missing(CID)
    assert reports == [CID] and store.is_lost(CID)


def test_no_piece_of_a_large_damaged_blob_is_sent_on_a_thin_route(
    store: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(disk_effects, "STREAMED_BYTES_MIN", len(DATA))
    assert store.verify(store.put(DATA))
    flip(store, CID, len(DATA) - 1)
    assert reply(store, 0, is_thin=True) == Missing(CID)


def test_a_run_is_read_with_one_call_and_not_copied(tmp_path: Path) -> None:
    store = BlobStore(tmp_path, 2 * RUN_BYTES_MAX)
    cid = store.put(bytes(RUN_BYTES_MAX + 1))
    blocks: list[bytes] = []
    pread = os.pread

    def recorded(*arguments: int) -> bytes:
        blocks.append(pread(*arguments))
        return blocks[-1]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "pread", recorded)
        assert store.read(cid, 0, RUN_BYTES_MAX, whole=False) is blocks[0]
    assert len(blocks) == 1


def test_a_large_blob_without_checksums_is_hashed_before_its_first_piece(
    store: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(disk_effects, "STREAMED_BYTES_MIN", len(DATA))
    store.put(DATA)
    store.ledger.entries[CID].checksums = None  # as after a restart
    flip(store, CID, len(DATA) - 1)
    assert reply(store, 0) == Missing(CID)


def test_damage_during_a_transfer_is_found_in_its_own_segment(store: Any) -> None:
    store.put(DATA)
    assert reply(store, 0).data == DATA[:1_000]
    flip(store, CID, 2 * SEGMENT_BYTES + 5_000)
    for offset in (SEGMENT_BYTES - 500, 3 * SEGMENT_BYTES, len(DATA)):
        assert reply(store, offset).data == DATA[offset : offset + 1_000]
    assert reply(store, 2 * SEGMENT_BYTES) == Missing(CID)


@pytest.mark.parametrize("was_used", [False, True])
@pytest.mark.parametrize("content", [DATA[:-1], DATA + b"\0", b"", None], ids=range(4))
def test_a_file_of_another_length_or_none_is_damage(
    disk: BlobStore, content: bytes | None, was_used: bool
) -> None:
    reports = reports_of(disk)
    path = disk.folder / disk.put(DATA)
    if not was_used:
        disk.ledger.entries[CID].checksums = None  # as after a restart
    path.unlink() if content is None else path.write_bytes(content)
    with pytest.raises(MeshError, match=CID) as refused:
        disk.check([CID])
    assert refused.value.code == "blob-damaged" and reports == [CID]


@pytest.mark.parametrize("size", [0, 1, SEGMENT_BYTES, 2 * SEGMENT_BYTES + 1])
def test_a_blob_has_the_same_checksums_however_it_was_hashed(disk: BlobStore, size: int) -> None:
    data = DATA[:size]
    cid = cid_of(data)
    for offset in reversed(range(0, max(1, size), 50_001)):
        disk.write(cid, offset, data[offset : offset + 50_001], size)
    reopened = BlobStore(disk.folder, LIMIT)
    for store in (disk, reopened, reopened):
        assert store.get(cid) == data and store.read(cid, size, 1) == b""
    assert disk.ledger.entries[cid].checksums == reopened.ledger.entries[cid].checksums


def test_storing_a_damaged_blob_again_repairs_it(store: Any) -> None:
    for data, keep in ((DATA, store.put), (b"small", store.hold)):
        flip(store, cid := store.put(data), 1)
        keep(data)
        store.flush()
        assert store.get(cid) == data
    assert store.ledger.damaged_count == 0


def test_holding_a_damaged_blob_again_repairs_its_second_copy(store: Any) -> None:
    data = b"a small result"
    cid = store.hold(data)
    store.flush()
    if isinstance(store, MemoryBlobStore):
        store.flip(cid, 0)
    else:
        flip(store, cid, 0)
        with closing(sqlite3.connect(store.folder / "small.sqlite")) as database, database:
            database.execute("UPDATE blobs SET value = x'00'")
    store.hold(data)
    store.flush()
    flip(store, cid, 1)
    assert store.get(cid) == data


def test_a_late_piece_verifies_only_its_own_segment(store: Any) -> None:
    reports = reports_of(store)
    assert store.verify(store.put(DATA))
    flip(store, CID, len(DATA) - 1)
    for offset in (SEGMENT_BYTES, 2 * SEGMENT_BYTES):
        assert store.write(CID, offset, DATA[offset:][:SEGMENT_BYTES], len(DATA)) == "stored"
    assert reports == []
    assert store.write(CID, 3 * SEGMENT_BYTES, DATA[3 * SEGMENT_BYTES :], len(DATA)) == "partial"
    assert reports == [CID]


def test_a_damaged_blob_is_fetched_or_uploaded_again(disk: BlobStore) -> None:
    flip(disk, disk.put(DATA), 1)
    assert perform_disk_effects([OpenBlob(CID)], disk) == [BlobOpened(CID, None, ())]
    flip(disk, disk.put(DATA), 1)
    assert not disk.is_lost(CID)
    assert disk.prepare({CID: len(DATA)}) == [CID]


def test_a_small_blob_is_repaired_from_its_second_copy(store: Any) -> None:
    reports = reports_of(store)
    cid = store.hold(b"a small result")
    store.flush()
    flip(store, cid, 3)
    assert store.get(cid) == store.get(cid) == b"a small result"
    assert (reports, store.ledger.repaired_count) == ([], 1)


@pytest.mark.parametrize("damaged", [b"a small result", b"SQLite format 3", b"CREATE TABLE"])
def test_damage_to_the_second_copies_costs_no_blob(disk: BlobStore, damaged: bytes) -> None:
    cid = disk.hold(b"a small result")
    disk.flush()
    disk.close_database()
    database = disk.folder / "small.sqlite"
    database.write_bytes(database.read_bytes().replace(damaged, b"#" + damaged[1:]))
    reopened = BlobStore(disk.folder, LIMIT)
    other = reopened.hold(b"another")
    reopened.flush()
    assert {each: reopened.get(each) for each in reopened.cids()} == {
        cid: b"a small result",
        other: b"another",
    }


@pytest.mark.parametrize("number", PASSING)
@pytest.mark.parametrize("call", ["open", "pread"])
def test_a_passing_error_loses_no_blob(disk: BlobStore, call: str, number: int) -> None:
    reports = reports_of(disk)
    disk.put(DATA)
    with failing(call, number):
        assert reply(disk, 0) == Pending(CID, 0, is_stalled=True)
        with pytest.raises(BlobUnreadable):
            disk.check([CID])
    assert disk.get(CID) == DATA and not reports


def test_a_folder_that_is_away_loses_no_blob(disk: BlobStore) -> None:
    disk.put(DATA)
    away = disk.folder.rename(disk.folder.with_name("away"))
    with pytest.raises(BlobUnreadable):
        disk.get(CID)
    away.rename(disk.folder)
    assert disk.get(CID) == DATA


@pytest.mark.parametrize("number", PASSING)
def test_a_passing_error_loses_no_piece(disk: BlobStore, number: int) -> None:
    assert disk.write(CID, 0, DATA[:1_000], len(DATA)) == "partial"
    with failing("pwrite", number):
        assert disk.write(CID, 1_000, DATA[1_000:], len(DATA)) == "store-failed"
    with failing("open", number):
        assert perform_disk_effects([OpenBlob(CID)], disk) == [BlobRejected(CID, "store-failed")]
    assert disk.resume(CID) == (len(DATA), ((0, 1_000),))
    assert disk.write(CID, 1_000, DATA[1_000:], len(DATA)) == "stored"


def test_a_flush_without_descriptors_is_no_full_disk_and_can_be_retried(disk: BlobStore) -> None:
    cid = disk.hold(b"small")
    with failing("open", errno.EMFILE), pytest.raises(StoreBlocked) as blocked:
        disk.flush()
    assert blocked.value.code == "store-unavailable"
    disk.flush()
    assert BlobStore(disk.folder, LIMIT).get(cid) == b"small"


def test_a_locked_database_is_kept_and_nobody_is_told_to_delete_it(
    disk: BlobStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    cid = disk.hold(b"small")
    disk.flush()
    disk.close_database()
    (disk.folder / cid).unlink()
    with closing(sqlite3.connect(disk.folder / "small.sqlite")) as other:
        other.executescript("PRAGMA locking_mode = EXCLUSIVE; BEGIN EXCLUSIVE")
        impatient = partial(sqlite3.connect, timeout=0)
        monkeypatch.setattr(sqlite3, "connect", impatient)
        with pytest.raises(MeshError, match="another program") as refused:
            BlobStore(disk.folder, LIMIT).open()
    assert "delete" not in refused.value.message
    assert BlobStore(disk.folder, LIMIT).get(cid) == b"small"


@pytest.mark.long
@pytest.mark.parametrize("size", [68, 2_100, 16_384])
def test_small_blobs_keep_the_folder_within_the_limit(disk: BlobStore, size: int) -> None:
    rng = Random(size)
    for _ in range(40):
        held = [disk.hold(rng.randbytes(size)) for _ in range(max(1, 8 - size // 2_100))]
        disk.flush()
        for cid in held:
            disk.release(cid)
        on_disk = sum(map(allocated_bytes, (disk.folder, *disk.folder.rglob("*"))))
        assert on_disk <= min(disk.bytes_used, 1.1 * LIMIT)
    assert on_disk > 0.7 * LIMIT
    disk.put(rng.randbytes(LIMIT * 3 // 4))
    disk.flush()
    assert BlobStore(disk.folder, LIMIT).cids() == disk.cids()


@pytest.mark.long
def test_both_stores_evict_the_same_blobs(disk: BlobStore) -> None:
    memory = MemoryBlobStore(LIMIT)
    rng = Random(2)
    for _ in range(60):
        data = rng.randbytes(100_000)
        for store in (disk, memory):
            store.release(store.put(data))
        used = rng.choice(memory.cids())
        assert disk.verify(used) and memory.verify(used)
        assert disk.cids() == memory.cids()
    assert len(memory.cids()) == 10


def test_the_cache_keeps_a_bounded_number_of_blobs_although_space_is_free(
    store: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meshd.core.blob_ledger.CACHED_BLOBS_MAX", 2)
    pinned = store.put(b"pinned")
    cached = []
    for number in range(6):
        cached.append(store.put(bytes([number])))
        store.release(cached[-1])
    newest = store.put(b"newest")
    assert set(store.cids()) == {pinned, newest, *cached[-2:]}


def test_a_large_surplus_of_cached_blobs_is_evicted_in_steps(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("meshd.core.blob_ledger.CACHED_BLOBS_MAX", 2)
    ledger = BlobLedger()
    cached = [Cid(str(number)) for number in range(2 * SURPLUS_EVICTIONS_MAX)]
    for cid in cached:
        ledger.add(cid, 1)
        ledger.set_released(cid, is_released=True)
    assert ledger.room_for(1) == ("", cached[:SURPLUS_EVICTIONS_MAX])


def test_the_memory_of_lost_blobs_is_bounded() -> None:
    ledger = BlobLedger()
    for number in range(LOST_MAX + 1):
        ledger.record_loss(Cid(str(number)))
    assert not ledger.is_lost(Cid("0")) and ledger.is_lost(Cid("1"))


def test_two_first_readers_of_a_blob_do_not_disturb_each_other(
    disk: BlobStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk.put(DATA)
    restarted = BlobStore(disk.folder, LIMIT)

    def overtaken(*arguments: Any) -> Any:
        monkeypatch.undo()
        assert restarted.verify(CID)
        return array(*arguments)

    monkeypatch.setattr(blob_check, "array", overtaken)
    assert restarted.get(CID) == DATA


def test_a_flipped_bit_in_the_schema_of_the_copies_does_not_prevent_a_start(
    disk: BlobStore,
) -> None:
    cid = disk.hold(b"small")
    disk.flush()
    disk.close_database()
    path = disk.folder / "small.sqlite"
    path.write_bytes(path.read_bytes().replace(b"value BLOB", b"walue BLOB"))
    restarted = BlobStore(disk.folder, LIMIT)
    restarted.hold(b"other")
    restarted.flush()
    assert restarted.get(cid) == b"small"


async def stream_of(data: bytes) -> AsyncIterator[bytes]:
    """Yield data in more chunks than one write takes."""
    step = len(data) // (blob_files.WRITE_CHUNKS_MAX + 9)
    for offset in range(0, len(data), step):
        yield data[offset : offset + step]


async def test_an_upload_is_stored_only_under_its_announced_cid(store: Any) -> None:
    with pytest.raises(MeshError, match="the data has the CID"):
        await store.receive(stream_of(DATA[1:]), CID)
    assert not store.cids()
    assert await store.receive(stream_of(DATA), CID) == (CID, len(DATA))
    assert store.get(CID) == DATA


def test_a_download_computes_one_checksum_for_each_segment(
    disk: BlobStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    sizes: list[int] = []
    crc32 = zlib.crc32

    def counted(data: bytes, value: int = 0) -> int:
        sizes.append(len(data))
        return crc32(data, value)

    monkeypatch.setattr(zlib, "crc32", counted)
    disk.write(CID, 0, DATA[: 2 * SEGMENT_BYTES], len(DATA))
    assert sizes == [SEGMENT_BYTES] * 2
    assert disk.resume(CID) == (len(DATA), ((0, 2 * SEGMENT_BYTES),))
