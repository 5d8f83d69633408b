"""Tests that a fetch goes on from another source when one fails, and ends when none is left."""

from dataclasses import replace

import pytest

import protocols
from meshd.core import (
    BlobFailed,
    BlobOpened,
    BlobRejected,
    BlobStored,
    BlobWanted,
    CloseBlob,
    Effect,
    OpenBlob,
    PayloadOffered,
    ReadBlob,
    RoutesChanged,
    TimerFired,
)
from meshd.network.blobs import choice, waiters
from meshd.network.blobs.blobs import Blobs
from meshd.routing.plan_router import PlanRouter
from meshd.routing.router import PredictedHop, Prediction
from protocols.blob import REFERRALS_MAX, BlobMessage, FetchState, Missing, Pending, Referral, Want
from protocols.cid import cid_of
from protocols.types import SECOND, NodeId
from tests.network.blobs.piece_fetches import (
    CID,
    ME,
    OTHER,
    SIZE,
    SOURCE,
    T0,
    deliver,
    new_blobs,
    piece,
    requested,
    wrote,
)

WANTED = BlobWanted(CID, SOURCE, 60 * SECOND, others=(OTHER,))
"""A request that names one source and one hint."""


@pytest.fixture(autouse=True)
def equal_routes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give every node a direct route, so that the named source is the first choice."""

    def predict(_: PlanRouter, source: NodeId, to: NodeId, at: int, *rest: object) -> Prediction:
        return Prediction(at, source, (PredictedHop(to, at, at),))

    monkeypatch.setattr(PlanRouter, "predict", predict)


def fetching(wanted: BlobWanted = WANTED) -> Blobs:
    blobs = new_blobs()
    blobs.handle(wanted, T0)
    assert requested(blobs.handle(BlobOpened(CID, None), T0)) == [0]
    return blobs


def sent(effects: list[Effect]) -> list[tuple[NodeId, BlobMessage]]:
    offers = (effect for effect in effects if isinstance(effect, PayloadOffered))
    return [(offer.destination, protocols.BLOB.decode(offer.payload)) for offer in offers]


def test_the_next_source_is_asked_only_for_the_missing_pieces() -> None:
    blobs = fetching()
    deliver(blobs, piece(0))
    wrote(blobs, 0)
    deliver(blobs, piece(2))
    wrote(blobs, 2)
    assert requested(deliver(blobs, Missing(CID)), OTHER) == [1, 3]
    assert deliver(blobs, Missing(CID), OTHER)[-1] == BlobFailed(CID, "blob-missing")


def test_a_silent_source_is_left_after_12_s_and_the_fetch_ends_with_its_last_source() -> None:
    blobs = fetching()
    first_asked: dict[NodeId, int] = {}
    while (at := blobs.next_deadline()) is not None:
        assert at <= T0 + 132 * SECOND  # 12 s, and then the idle timeout of each source
        effects = blobs.handle(TimerFired(), at)
        first_asked = {node: at for node, _ in sent(effects)} | first_asked
    assert first_asked[OTHER] == T0 + 12 * SECOND
    assert effects[-1] == BlobFailed(CID, "fetch-timeout")


def test_a_source_that_is_declared_gone_is_left_at_once() -> None:
    blobs = fetching()
    blobs._cluster.directory.verdicts[SOURCE] = "gone"
    assert requested(blobs.handle(RoutesChanged(), T0), OTHER) == [0]


@pytest.mark.parametrize("code", ["hash-mismatch", "blob-too-large"])
def test_wrong_data_of_a_peer_is_replaced_from_the_origin(code: str) -> None:
    blobs = fetching()
    deliver(blobs, Referral(CID, OTHER))
    deliver(blobs, piece(0), OTHER)
    assert blobs.handle(BlobRejected(CID, code), T0) == [CloseBlob(CID, False), OpenBlob(CID)]
    assert blobs.handle(BlobRejected(CID, code), T0) == []  # for a second piece of that peer
    ((node, want),) = sent(blobs.handle(BlobOpened(CID, None), T0))
    assert node == SOURCE and isinstance(want, Want)
    assert want.state == FetchState(5, None, (OTHER,))


def test_a_source_is_blamed_for_a_wrong_hash_only_if_all_pieces_were_its_own() -> None:
    blobs = fetching()
    deliver(blobs, piece(0))
    deliver(blobs, Missing(CID))
    deliver(blobs, piece(1), OTHER)
    assert blobs.handle(BlobRejected(CID, "hash-mismatch"), T0) == [OpenBlob(CID)]
    assert requested(blobs.handle(BlobOpened(CID, None), T0), OTHER) == [0]


def test_a_full_disk_fails_the_fetch_without_trying_other_sources() -> None:
    blobs = fetching()
    deliver(blobs, piece(0))
    assert blobs.handle(BlobRejected(CID, "store-full"), T0)[-1] == BlobFailed(CID, "store-full")


def test_a_requester_insists_after_some_referrals() -> None:
    blobs = fetching(replace(WANTED, others=()))
    for number in range(REFERRALS_MAX):
        holder = NodeId(f"holder-{number}")
        assert requested(deliver(blobs, Referral(CID, holder)), holder) == [0]
        ((node, want),) = sent(deliver(blobs, Missing(CID), holder))
    assert node == SOURCE and isinstance(want, Want) and want.state == FetchState(5, None, None)
    assert deliver(blobs, Referral(CID, OTHER)) == []


def test_a_stalled_source_is_left_for_another() -> None:
    blobs = fetching()
    assert deliver(blobs, Pending(CID, 1)) == []
    assert requested(deliver(blobs, Pending(CID, 1, is_stalled=True)), OTHER) == [0]


def test_a_request_for_a_blob_that_is_being_fetched_is_served_when_it_arrives() -> None:
    blobs = fetching()
    want = Want(CID, 0, 1_000, None, FetchState(5, None, ()))
    assert sent(deliver(blobs, want, OTHER)) == [(OTHER, Pending(CID, 0, (SOURCE,)))]
    (read,) = blobs.handle(BlobStored(CID, SIZE), T0)
    assert isinstance(read, ReadBlob) and (read.destination, read.length) == (OTHER, 1_000)


def test_a_fetch_that_has_made_way_for_another_is_not_stalled() -> None:
    blobs = fetching()
    late = cid_of(b"late")
    blobs.handle(BlobWanted(cid_of(b"urgent"), SOURCE, 60 * SECOND, 9), T0)
    blobs.handle(BlobWanted(late, SOURCE, 60 * SECOND), T0)
    for cid, is_stalled in ((CID, False), (late, True)):
        want = Want(cid, 0, 1_000, None, FetchState(5, None, ()))
        assert sent(deliver(blobs, want, OTHER)) == [
            (OTHER, Pending(cid, 0, (SOURCE,), is_stalled))
        ]


def test_a_requester_of_an_earlier_release_gets_no_new_message() -> None:
    (read,) = deliver(fetching(), Want(CID, 0, 1_000), OTHER)
    assert isinstance(read, ReadBlob)


def test_held_requests_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(waiters, "WAITERS_MAX", 1)
    blobs = fetching()
    for peer in (OTHER, NodeId("third")):
        assert sent(deliver(blobs, Want(CID, 0, 1_000, None, FetchState(5, None, ())), peer))
    assert len(blobs.handle(BlobStored(CID, SIZE), T0)) == 1


def test_candidates_are_bounded() -> None:
    hints = tuple(NodeId(f"hint-{number}") for number in range(100))
    (fetch,) = fetching(replace(WANTED, others=(ME, *hints))).fetches()
    assert list(fetch.choice.handicaps) == [SOURCE, *hints[: choice.CANDIDATES_MAX - 1]]
