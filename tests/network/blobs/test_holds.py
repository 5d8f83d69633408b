"""Tests that a blob stays for exactly as long as some owner holds it."""

from meshd.core import (
    BlobDamaged,
    BlobFailed,
    BlobRejected,
    BlobStored,
    BlobWanted,
    HoldsChanged,
    OwnerKind,
    ReleaseBlob,
    TimerFired,
)
from meshd.network.blobs.pins import IDLE_NS
from protocols.types import MINUTE
from tests.network.blobs.small_blobs import CID, DATA, SOURCE, T0, hold, new_blobs

WANTED = BlobWanted(CID, SOURCE, MINUTE, owner=OwnerKind.DOWNLOAD)
"""A request of the owners that `hold` declares."""


def test_repeated_declarations_and_releases_do_not_touch_another_owner() -> None:
    blobs = new_blobs(DATA)
    assert hold(blobs, "a", CID, CID) == hold(blobs, "a", CID) == hold(blobs, "b", CID) == []
    assert hold(blobs, "b") == hold(blobs, "b") == hold(blobs, "stranger") == []
    assert hold(blobs, "a") == [ReleaseBlob(CID)]
    assert not blobs.holds.owners and not blobs.holds.of_kind(OwnerKind.DOWNLOAD)


def test_an_owner_may_let_go_before_the_next_takes_over_in_the_same_event() -> None:
    blobs = new_blobs(DATA)
    hold(blobs, "a", CID)
    blobs.holds.release(OwnerKind.DOWNLOAD, ("a",))
    blobs.holds.declare(OwnerKind.FILE, "b", [CID])
    assert blobs.handle(HoldsChanged(), T0) == []


def test_a_blob_that_is_held_as_its_grace_period_ends_stays() -> None:
    blobs = new_blobs(DATA)
    blobs.holds.declare(OwnerKind.FILE, "a", [CID])
    assert blobs.handle(TimerFired(), T0 + IDLE_NS) == []


def test_a_hold_outlasts_a_failed_fetch() -> None:
    blobs = new_blobs()
    hold(blobs, "a", CID)
    blobs.handle(WANTED, T0)
    assert BlobFailed(CID, "store-full") in blobs.handle(BlobRejected(CID, "store-full"), T0)
    blobs.handle(BlobStored(CID, len(DATA)), T0)
    assert blobs.next_deadline() is None
    assert hold(blobs, "a") == [ReleaseBlob(CID)]


def test_a_request_that_its_owners_release_has_overtaken_fetches_nothing() -> None:
    blobs = new_blobs()
    assert blobs.handle(WANTED, T0) == [] and blobs.view() == ()


def test_an_owner_that_leaves_during_anothers_failing_fetch_leaves_nothing_behind() -> None:
    blobs = new_blobs(DATA)
    hold(blobs, "guardian", CID)
    blobs.handle(BlobDamaged(CID), T0)
    hold(blobs, "shard", CID)
    blobs.handle(WANTED, T0)
    hold(blobs, "guardian")
    blobs.handle(BlobRejected(CID, "store-full"), T0)
    hold(blobs, "shard")
    assert not blobs.holds.owners and not blobs.holds.lost
