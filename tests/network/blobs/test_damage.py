"""Tests that the references to a blob survive its damage, and that other holders repair it."""

import pytest

from meshd.core import (
    BlobDamaged,
    BlobFailed,
    BlobKept,
    BlobRejected,
    BlobStored,
    BlobUnwanted,
    BlobWanted,
    CloseBlob,
    HoldsChanged,
    Note,
    ReleaseBlob,
    Started,
    TimerFired,
)
from meshd.network.blobs.blobs import Blobs
from meshd.network.blobs.pins import IDLE_NS, REPAIR_AGAIN_NS
from meshd.network.context import new_context
from protocols.cid import cid_of
from protocols.types import SECOND
from tests.network.blobs.small_blobs import CID, DATA, ME, T0, hold, new_blobs, want
from tests.routing.new_routers import router_and_cluster

NOTE = Note("blob-damaged", {"cid": CID})
"""The report of damage to the test blob."""


def owners(blobs: Blobs) -> dict[str, int]:
    return {cid: sum(map(len, blobs.holds.owners[cid].values())) for cid in blobs.pins}


def damaged(references: int) -> Blobs:
    blobs = new_blobs(DATA)
    for owner in range(references):
        hold(blobs, owner, CID)
    assert blobs.handle(BlobDamaged(CID), T0) == [NOTE]
    assert CID not in blobs.pins
    return blobs


def test_damage_is_reported_and_counted_once() -> None:
    blobs = damaged(1)
    assert blobs.handle(BlobDamaged(CID), T0) == []
    assert blobs.pins.damaged_count == 1
    assert want(blobs, ME) == [BlobFailed(CID, "blob-missing")]


def test_references_pin_a_damaged_blob_that_is_stored_anew() -> None:
    blobs = damaged(3)
    assert hold(blobs, 0) == []
    blobs.handle(BlobStored(CID, len(DATA)), T0)
    assert (owners(blobs), blobs.pins.lost) == ({CID: 2}, set())


def test_the_last_reference_to_a_damaged_blob_leaves_nothing_behind() -> None:
    blobs = damaged(1)
    assert hold(blobs, 0) == [ReleaseBlob(CID)]
    assert blobs.pins.lost == set()


@pytest.mark.parametrize("dropped", [0, 1, 2])
def test_a_new_fetch_adds_its_reference_to_those_of_the_damaged_blob(dropped: int) -> None:
    blobs = damaged(2)
    want(blobs)
    for owner in range(dropped):
        assert hold(blobs, owner) == []
    blobs.handle(BlobStored(CID, len(DATA)), T0)
    assert owners(blobs) == {CID: 3 - dropped}


def test_a_new_fetch_ends_with_the_last_reference() -> None:
    blobs = damaged(1)
    want(blobs)
    blobs.handle(BlobUnwanted(CID), T0)
    assert hold(blobs, 0) == [CloseBlob(CID, keep=True), ReleaseBlob(CID)]
    assert (blobs.pins.lost, blobs.view()) == (set(), ())


def test_a_failed_fetch_keeps_the_references_of_the_damaged_blob() -> None:
    blobs = damaged(2)
    want(blobs)
    assert BlobFailed(CID, "store-full") in blobs.handle(BlobRejected(CID, "store-full"), T0)
    assert blobs.pins.lost == {CID}


def test_a_kept_blob_has_one_pin_after_its_repair() -> None:
    blobs = new_blobs(DATA)
    blobs.handle(BlobKept(CID, kept=True), T0)
    blobs.handle(BlobDamaged(CID), T0)
    assert blobs.pins.lost == {CID}
    blobs.handle(BlobStored(CID, len(DATA)), T0)
    assert owners(blobs) == {CID: 1}
    blobs.handle(BlobDamaged(CID), T0)
    assert ReleaseBlob(CID) in blobs.handle(BlobKept(CID, kept=False), T0)


def test_repairs_of_one_blob_are_an_hour_apart() -> None:
    pins = damaged(1).pins
    times = (T0, T0 + REPAIR_AGAIN_NS - 1, T0 + REPAIR_AGAIN_NS)
    assert [pins.begin_repair(CID, now) for now in times] == [True, False, True]


def test_sizes_are_known_after_a_restart() -> None:
    blobs = Blobs(new_context(*router_and_cluster(ME)))
    blobs.handle(Started(blobs=(CID,), blob_sizes=(5,)), T0)
    assert blobs.pins.sizes == {CID: 5}


def test_idle_blobs_are_released_in_the_order_of_their_arrival() -> None:
    blobs = new_blobs(DATA)
    later = cid_of(b"later")
    blobs.handle(BlobStored(later, 5), T0 + SECOND)
    assert blobs.handle(TimerFired(), T0 + IDLE_NS) == [ReleaseBlob(CID)]
    assert blobs.next_deadline() == T0 + SECOND + IDLE_NS
    blobs.handle(BlobWanted(later, ME, SECOND), T0 + IDLE_NS)
    blobs.handle(HoldsChanged(), T0 + IDLE_NS)
    assert blobs.next_deadline() is None
