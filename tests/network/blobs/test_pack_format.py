"""Tests the making and unpacking of packs on stores, with seeded changes and invalid packs."""

import random
import tracemalloc
from compression import zstd

import msgspec
import pytest

from meshd.core import BlobRejected, BlobStored, FindBases, KeepAsBase, PackBlob, UnpackBlob
from meshd.core.base_index import RECORDS_KEPT
from meshd.host.adapters.base_log import BASES_FILE
from meshd.host.adapters.blob_store import BlobStore
from meshd.network.blobs.packs.work import perform_pack_effect
from protocols.cid import cid_of
from protocols.pack import SEGMENT_BYTES, BaseRange, Packing, PackSegment, base_tag
from sim.engine.blob_store import MemoryBlobStore
from tests.network.blobs.pack_inputs import edited, noise, table

MIB = 1 << 20

RESYNC = 5_000
"""Bytes that the fastest level may skip in random data before it finds a match again."""


def packed_size(data, bases=(), rate_bps=8_000_000, offered_by="peer") -> int | None:
    """Return the size of a blob's pack, which must unpack in another store, or None for no pack."""
    source, receiver = MemoryBlobStore(), MemoryBlobStore()
    tags = tuple(base_tag(offered_by, source.put(base)) for base in bases)
    for base in bases:
        receiver.put(base)
    request = PackBlob(source.put(data), len(data), "peer", tags, rate_bps)
    outcome = perform_pack_effect(request, source)[-1]
    if outcome.pack is None:
        return None
    pack = source.get(outcome.pack)
    events = perform_pack_effect(UnpackBlob(receiver.put(pack), outcome.packing), receiver)
    assert events == [BlobStored(cid_of(data), len(data))]
    return len(pack)


@pytest.mark.parametrize("seed", range(12))
def test_a_pack_is_hardly_larger_than_the_inserted_bytes(seed):
    rng = random.Random(seed)
    data = old = noise(rng.choice([20_000, 300_000, 5 * MIB]) + rng.randrange(5_000), seed)
    inserted = [rng.randbytes(rng.randrange(2_000)) for _ in range(rng.randint(1, 3))]
    for each in inserted:
        data = edited(data, rng.randrange(len(data)), each, rng.randrange(1_000))
    assert packed_size(data, [noise(len(old), 99), old]) < sum(
        len(each) + RESYNC for each in inserted
    )


def test_blocks_are_found_wherever_they_have_moved():
    blocks = [noise(700_000, seed) for seed in range(12)]
    assert packed_size(b"".join(reversed(blocks)), [b"".join(blocks)]) < len(blocks) * RESYNC


@pytest.mark.parametrize("growth", [-300_000, -40, 40, 300_000])
def test_a_part_is_found_in_the_neighbours_of_its_predecessor(growth):
    old = noise(9 * MIB)
    parts = [old[3 * MIB : 6 * MIB], old[: 3 * MIB], old[6 * MIB :]]
    assert packed_size(old[3 * MIB - growth :][: 3 * MIB], parts) < 2 * RESYNC


def test_nothing_is_packed_that_would_not_repay_the_time():
    slightly_redundant = bytes(each & 0x3F for each in noise(200_000))
    assert packed_size(noise(200_000), [noise(200_000, 1)]) is None
    assert packed_size(slightly_redundant, rate_bps=100_000_000) is None
    assert packed_size(slightly_redundant, rate_bps=1_000_000) < 160_000


def test_a_thinner_route_gets_a_smaller_pack():
    data = table(200_000)
    assert packed_size(data, rate_bps=16_000) < 0.9 * packed_size(data, rate_bps=50_000_000)


def test_a_tag_is_of_no_use_to_another_requester():
    old = noise(100_000)
    assert packed_size(edited(old, 9), [old], offered_by="other") is None


BASE = noise(100_000)
INVALID = {
    "a bomb": PackSegment((), zstd.compress(bytes(64 * MIB))),
    "too short": PackSegment((), zstd.compress(b"x")),
    "a wrong hash": PackSegment((), zstd.compress(bytes(1_000))),
    "no frame": PackSegment((), b"no frame"),
    "an unnamed base": PackSegment((BaseRange(1, 0, 1_000),), b""),
    "beyond the base": PackSegment((BaseRange(0, 200_000, 1_000),), b""),
    "a tiny prefix": PackSegment((BaseRange(0, 0, 1),), zstd.compress(bytes(1_000))),
    "a huge prefix": PackSegment((BaseRange(0, 0, 1 << 30),), b""),
    "no segment": "text",
}


@pytest.mark.parametrize("size", [1_000, 1 << 28])
@pytest.mark.parametrize("name", INVALID)
def test_an_invalid_pack_is_refused_in_bounded_memory(name, size, tmp_path):
    store = BlobStore(tmp_path, 1 << 30)
    encoded = msgspec.msgpack.encode(INVALID[name])
    pack = store.put(len(encoded).to_bytes(4) + encoded)
    request = UnpackBlob(pack, Packing(cid_of(b"other"), size, (store.put(BASE),)))
    tracemalloc.start()
    (event,) = perform_pack_effect(request, store)
    peak_bytes = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert isinstance(event, BlobRejected) and event.cid == pack
    assert peak_bytes < 4 * SEGMENT_BYTES
    assert len(store.cids()) == 2 and not list((tmp_path / "partial").iterdir())


def found(store, position=0, size=None, tenant="alice"):
    return store.bases.find(FindBases(cid_of(b""), tenant, position, size)).bases


def test_the_same_part_and_its_neighbours_in_the_latest_version_come_first():
    store = MemoryBlobStore()
    versions = [[store.put(noise(20_000, 100 * v + n)) for n in range(30)] for v in range(3)]
    for parts in versions:
        for position, cid in enumerate(parts):
            store.bases.add(KeepAsBase(cid, "alice", position))
    same, *neighbours = found(store, 20, 20_000)[:3]
    assert same == versions[2][20] and set(neighbours) == {versions[2][19], versions[2][21]}


def test_bases_outlast_a_restart_a_torn_line_and_many_smaller_blobs(tmp_path):
    store = BlobStore(tmp_path, 1 << 30)
    large, small = store.put(noise(200_000)), store.put(noise(20_000))
    (tmp_path / BASES_FILE).write_bytes(b'{"cid":"torn')
    store.bases.add(KeepAsBase(large, "alice", 0))
    for tenant in range(5 * RECORDS_KEPT):
        store.bases.add(KeepAsBase(small, str(tenant), 0))
    restarted = BlobStore(tmp_path, 1 << 30)
    restarted.open()
    assert found(restarted) == (large,) and found(restarted, tenant=str(tenant)) == (small,)
    assert len((tmp_path / BASES_FILE).read_bytes().splitlines()) <= 4 * RECORDS_KEPT
