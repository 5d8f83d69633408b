"""Small inputs and outputs travel in batches, and are fetched as usual if a batch fails."""

from collections import Counter

import pytest
from msgspec.structs import replace

import protocols
from meshd.network.blobs import disk_effects, server
from meshd.network.blobs.blobs import Blobs
from meshd.network.blobs.push_batches import pack
from protocols.blob import BATCH_CHUNKS_MAX, Chunk, ChunkBatch, Want
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.cid import cid_of
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import SECOND
from tests.node.call_counts import settled_mesh

INPUTS = [number.to_bytes(8) for number in range(24)]


def run_job(monkeypatch, **keys) -> Counter[type]:
    """Complete a job with one shard for each input, and count the blob messages by type."""
    seen = Counter()
    on_payload = Blobs._on_payload

    def counted(blobs, event, now):
        seen[type(protocols.BLOB.decode(event.payload))] += 1
        return on_payload(blobs, event, now)

    monkeypatch.setattr(Blobs, "_on_payload", counted)
    world = settled_mesh()
    shards = tuple(ShardSpec(input=cid_of(data)) for data in INPUTS)
    spec = JobSpec(name="tiny", kind="onnx", shards=shards, estimate_s=0.02, **keys)
    job = world.submit("a", spec, INPUTS)
    world.run_for(SECOND // 10)
    for name in "bc" if "guardians" not in keys else "":
        assert [world.hosts[name].blobs.read(cid_of(d), 0, len(d)) for d in INPUTS] == INPUTS
    world.run_for(SECOND)
    assert "completed" in world.recorder.jobs[job].endings
    return seen


@pytest.mark.parametrize("keys", [{}, {"guardians": 1}])
def test_guardians_holders_and_the_sink_request_nothing(monkeypatch, keys):
    seen = run_job(monkeypatch, **keys)
    assert seen[ChunkBatch] and not seen[Want]
    assert seen.total() < len(INPUTS) / 2


@pytest.mark.parametrize("kept", [0, len(INPUTS)], ids=["lost", "altered"])
def test_the_blobs_of_a_faulty_batch_are_fetched(monkeypatch, kept):
    def faulty(chunks):
        return ChunkBatch(tuple(replace(chunk, data=b"12345678") for chunk in chunks[:kept]))

    monkeypatch.setattr(disk_effects, "ChunkBatch", faulty)
    assert run_job(monkeypatch)[Want] == 2 * len(INPUTS)


@pytest.mark.parametrize(
    ("limit", "value"), [("BATCHED_MAX", 4), ("BATCHED_BYTES_MAX", 7), ("BATCH_BUDGET_BYTES", 200)]
)
def test_the_blobs_beyond_a_limit_are_fetched(monkeypatch, limit, value):
    monkeypatch.setattr(server, limit, value)
    assert run_job(monkeypatch)[Want]


@pytest.mark.parametrize("size", [0, 300, PUSHED_BYTES_MAX])
def test_a_batch_is_no_larger_than_the_largest_pushed_blob(size):
    sizes = {cid_of(number.to_bytes(2)): size for number in range(BATCH_CHUNKS_MAX + 1)}
    batches = list(pack(sizes))
    assert [cid for batch in batches for cid in batch] == list(sizes)
    message = ChunkBatch(tuple(Chunk(cid, 0, size, bytes(size)) for cid in batches[0]))
    encoded = protocols.BLOB.encode(message)
    assert protocols.BLOB.decode(encoded) == message
    assert len(encoded) <= PUSHED_BYTES_MAX + 100
