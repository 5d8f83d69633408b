"""Tests that small blobs are pushed to the nodes that will need them, ahead of any request."""

import pytest

import protocols
from meshd.core import (
    BlobFailed,
    BlobOpened,
    BlobPushed,
    BlobRejected,
    BlobStored,
    Effect,
    OpenBlob,
    OwnerKind,
    PayloadArrived,
    PayloadOffered,
    ReadBlob,
    ReleaseBlob,
    TimerFired,
    WriteBlob,
)
from meshd.network.blobs import blobs as limits
from meshd.network.blobs import server
from meshd.network.blobs.blobs import Blobs
from meshd.network.blobs.disk_effects import perform_disk_effects
from meshd.network.blobs.pins import IDLE_NS
from protocols.blob import Chunk, Want
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.cid import cid_of
from protocols.types import SECOND, Cid, Instant, NodeId, PacketId
from sim.engine.blob_store import MemoryBlobStore
from tests.network.blobs.small_blobs import CID, DATA, ME, SOURCE, T0, new_blobs, want

OTHER = NodeId("other")
"""Id of a third node."""


WRITTEN = WriteBlob(CID, 0, DATA, len(DATA))
"""The effect that writes the whole test blob to disk."""


def push(
    blobs: Blobs, data: bytes = DATA, source: NodeId = SOURCE, now: Instant = T0, name: str = ""
) -> list[Effect]:
    chunk = protocols.BLOB.encode(Chunk(Cid(name) or cid_of(data), 0, len(data), data))
    arrived = PayloadArrived(PacketId("p"), source, "blob", chunk, T0, (source, ME), (T0, T0))
    return blobs.handle(arrived, now)


def queue_fetch(blobs: Blobs) -> bytes:
    """Start the maximum number of fetches from `SOURCE`, queue one more, and return its data."""
    others = [str(number).encode() for number in range(limits.FROM_ONE_MAX + 1)]
    begun = [want(blobs, data=data) for data in others]
    assert begun[-1] == []
    return others[-1]


def test_a_blob_that_is_pushed_before_it_is_wanted_is_there_then() -> None:
    blobs = new_blobs()
    assert push(blobs) == [WRITTEN]
    blobs.handle(BlobStored(CID, len(DATA)), T0)
    assert want(blobs) == [BlobStored(CID, 0)]
    assert blobs.pins.take_byte_hops(CID) == len(DATA)


def test_a_blob_that_is_being_written_is_not_requested() -> None:
    blobs = new_blobs()
    assert push(blobs) == [WRITTEN]
    assert want(blobs) == []
    blobs.handle(BlobStored(CID, len(DATA)), T0)
    assert blobs.handle(TimerFired(), T0 + 2 * IDLE_NS) == []  # the blob is pinned


def test_a_blob_that_is_pushed_while_the_disk_is_read_is_accepted() -> None:
    blobs = new_blobs()
    assert want(blobs) == [OpenBlob(CID)]
    assert push(blobs, source=OTHER) == [WRITTEN]
    assert blobs.handle(BlobOpened(CID, None), T0) == []


def test_a_pushed_blob_that_is_never_wanted_is_released() -> None:
    blobs = new_blobs()
    push(blobs)
    blobs.handle(BlobStored(CID, len(DATA)), T0)
    assert blobs.handle(TimerFired(), T0 + IDLE_NS) == [ReleaseBlob(CID)]


def test_false_bytes_are_replaced_from_the_named_source() -> None:
    blobs = new_blobs()
    push(blobs, source=OTHER)
    want(blobs)
    assert blobs.handle(BlobRejected(CID, "hash-mismatch"), T0) == [OpenBlob(CID)]
    (request,) = blobs.handle(BlobOpened(CID, None), T0)
    assert isinstance(request, PayloadOffered) and request.destination == SOURCE
    assert isinstance(protocols.BLOB.decode(request.payload), Want)


@pytest.mark.parametrize("code", ["hash-mismatch", "bad-piece"])
def test_false_bytes_do_no_harm_to_a_queued_fetch(code: str) -> None:
    """A bogus push restarts the fetch, whether it fails on its hash or on its length.

    The length can mismatch if part of the genuine blob is already on disk.
    """
    blobs = new_blobs()
    data = queue_fetch(blobs)
    assert len(push(blobs, b"??", OTHER, name=cid_of(data))) == 1
    assert blobs.handle(BlobRejected(cid_of(data), code), T0) == [OpenBlob(cid_of(data))]


def test_a_queued_blob_that_is_pushed_has_time_to_be_written_and_frees_its_place() -> None:
    blobs = new_blobs()
    data = queue_fetch(blobs)
    later = T0 + 59 * SECOND
    assert len(push(blobs, data, now=later)) == 1
    effects = blobs.handle(TimerFired(), later + 2 * SECOND)
    assert BlobFailed(cid_of(data), "fetch-timeout") not in effects
    blobs.handle(BlobStored(cid_of(data), len(data)), later)
    assert want(blobs, OTHER) == [OpenBlob(CID)]


def test_false_bytes_take_no_place_of_a_wanted_blob(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "FETCHES_MAX", 64)
    blobs = new_blobs()
    for number in range(limits.FETCHES_MAX + 1):
        push(blobs, b"?", OTHER, name=cid_of(str(number).encode()))
    assert want(blobs) == [OpenBlob(CID)]


def test_false_bytes_of_an_unwanted_blob_are_dropped() -> None:
    blobs = new_blobs()
    push(blobs)
    assert blobs.handle(BlobRejected(CID, "hash-mismatch"), T0) == []
    assert blobs.view() == ()


def test_pushed_blobs_are_bounded_in_size_and_number(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    blobs = new_blobs()
    assert push(blobs, bytes(PUSHED_BYTES_MAX + 1)) == []
    monkeypatch.setattr(limits, "UNWANTED_MAX", 2)
    for data in (b"1", b"2"):
        assert len(push(blobs, data)) == 1
        blobs.handle(BlobStored(cid_of(data), 1), T0)
    assert push(blobs, b"3") == []


def test_a_blob_is_pushed_again_only_after_an_interval(monkeypatch: pytest.MonkeyPatch) -> None:
    blobs = new_blobs(DATA)
    pushed = BlobPushed(CID, OTHER)
    assert len(blobs.handle(pushed, T0)) == 1
    assert blobs.handle(pushed, T0 + server.PUSH_AGAIN_NS - 1) == []
    assert len(blobs.handle(pushed, T0 + server.PUSH_AGAIN_NS)) == 1
    monkeypatch.setattr(server, "PUSHES_MAX", 1)
    assert len(blobs.handle(BlobPushed(CID, SOURCE), T0 + server.PUSH_AGAIN_NS)) == 1
    assert len(blobs.handle(pushed, T0 + server.PUSH_AGAIN_NS)) == 1  # may be pushed again
    assert new_blobs().handle(pushed, T0) == []  # this node does not have the blob


def test_pushes_are_bounded_in_a_second() -> None:
    many = [str(number).encode() for number in range(20)]
    blobs = new_blobs(*many)
    sent = [len(blobs.handle(BlobPushed(cid_of(data), OTHER), T0)) for data in many]
    assert sum(sent) == server.PUSHES_PER_SECOND
    later = T0 + SECOND
    assert len(blobs.handle(BlobPushed(cid_of(many[-1]), OTHER), later)) == 1


@pytest.mark.parametrize(("rate_bps", "count"), [(1e8, 20), (1e5, server.PUSHES_PER_SECOND)])
def test_pushes_of_states_are_bounded_only_on_a_thin_route(monkeypatch, rate_bps, count) -> None:
    monkeypatch.setattr(server.RouteRates, "to_bps", lambda *_: rate_bps)
    states = [str(number).encode() for number in range(20)]
    blobs = new_blobs(*states)
    cids = [cid_of(state) for state in states]
    blobs.holds.declare(OwnerKind.GUARDED_SERVICE, "bank", cids)
    blobs.holds.mark_states("bank", cids)
    assert sum(len(blobs.handle(BlobPushed(cid, OTHER), T0)) for cid in cids) == count


def test_a_large_blob_is_not_pushed() -> None:
    store = MemoryBlobStore()
    small = store.put(DATA)
    large = store.put(bytes(PUSHED_BYTES_MAX + 1))
    reads = [
        ReadBlob(PacketId("p"), cid, 0, PUSHED_BYTES_MAX, OTHER, SECOND, whole=True)
        for cid in (large, small, cid_of(b"gone"))
    ]
    (sent,) = perform_disk_effects(reads, store)
    assert isinstance(sent, PayloadOffered)
    assert protocols.BLOB.decode(sent.payload) == Chunk(CID, 0, len(DATA), DATA)
