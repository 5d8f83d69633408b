"""Tests that a restarted node and its store agree on which blobs may be evicted."""

from meshd.core import OwnerKind
from meshd.host.adapters.blob_store import BlobStore
from meshd.network.blobs.disk_effects import perform_disk_effects, started_with
from meshd.network.blobs.pins import IDLE_NS, PinSet
from protocols.types import HOUR


def test_a_released_blob_is_protected_again_or_forgotten(tmp_path):
    before = BlobStore(tmp_path, 1 << 20)
    needed, cached, uploaded = (before.put(bytes([each]) * 20_000) for each in range(3))
    before.release(needed)
    before.release(cached)
    store = BlobStore(tmp_path, 1 << 20)
    pins = PinSet()
    pins.restore(started_with((), store, ()), HOUR)
    pins.holds.declare(OwnerKind.FILE, "f", [needed])  # A restored row refers to it.
    assert pins.next_deadline() == HOUR
    perform_disk_effects(pins.wake(HOUR), store)
    assert set(pins) == {needed, uploaded}
    assert [store.is_pinned(each) for each in (needed, cached, uploaded)] == [True, False, True]
    assert pins.next_deadline() == HOUR + IDLE_NS
