"""Tests that pieces are served round-robin, and no faster than the first hop acknowledges them."""

import pytest

import protocols
from meshd.core import Effect, PayloadAccepted, PayloadArrived, PayloadLost, ReadBlob, RoutesChanged
from meshd.network.blobs import server
from meshd.network.blobs.blobs import Blobs
from meshd.network.context import new_context
from meshd.routing.plan_router import PlanRouter
from meshd.routing.router import PredictedHop, Prediction
from protocols.blob import Want
from protocols.bounds import CHUNK_BYTES_MAX
from protocols.cid import cid_of
from protocols.transfer_budget import DEFAULT_BUDGET
from protocols.types import SECOND, Cid, NodeId, PacketId
from tests.routing.new_routers import router_and_cluster

T0 = 1_000 * SECOND
"""Mission time at which each test starts."""

ME = NodeId("me")
"""Id of the serving node under test."""

FIRST = NodeId("one")
"""Id of the first node that requests pieces."""

OTHER = NodeId("other")
"""Id of the second node that requests pieces."""

CID = cid_of(b"1")
"""Content id of the first requested blob."""

CID_2 = cid_of(b"2")
"""Content id of the second requested blob."""


def machine() -> Blobs:
    return Blobs(new_context(*router_and_cluster(ME)))


def request(
    blobs: Blobs, pieces: int, client: NodeId = FIRST, cid: Cid = CID, first: int = 0
) -> list[ReadBlob]:
    want = Want(cid, first * CHUNK_BYTES_MAX, pieces * CHUNK_BYTES_MAX)
    data = protocols.BLOB.encode(want)
    arrived = PayloadArrived(PacketId("p"), client, "blob", data, T0, (client, ME), (T0, T0))
    return read(blobs.handle(arrived, T0))


def read(effects: list[Effect]) -> list[ReadBlob]:
    reads = [effect for effect in effects if isinstance(effect, ReadBlob)]
    assert len(reads) == len(effects)
    return reads


def test_a_request_is_answered_piece_by_piece() -> None:
    effects = request(machine(), 3)
    assert [effect.offset // CHUNK_BYTES_MAX for effect in effects] == [0, 1, 2]
    assert {(e.cid, e.length, e.destination) for e in effects} == {(CID, CHUNK_BYTES_MAX, FIRST)}
    assert len({effect.packet for effect in effects}) == 3


def test_part_of_a_piece_may_be_requested() -> None:
    data = protocols.BLOB.encode(Want(CID, 7, CHUNK_BYTES_MAX + 9))
    arrived = PayloadArrived(PacketId("p"), FIRST, "blob", data, T0, (), ())
    effects = read(machine().handle(arrived, T0))
    assert [(e.offset, e.length) for e in effects] == [
        (7, CHUNK_BYTES_MAX),
        (7 + CHUNK_BYTES_MAX, 9),
    ]


def test_reads_wait_until_the_mesh_has_accepted_earlier_pieces(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(vars(DEFAULT_BUDGET), "server_pieces", 3)
    blobs = machine()
    first = request(blobs, 5)
    assert len(first) == 3
    assert read(blobs.handle(PayloadAccepted(PacketId("of somebody else")), T0)) == []
    (fourth,) = read(blobs.handle(PayloadAccepted(first[0].packet), T0))
    assert fourth.offset == 3 * CHUNK_BYTES_MAX
    lost = PayloadLost(first[1].packet, "blob", FIRST, "no-route", ME)
    (fifth,) = read(blobs.handle(lost, T0))
    assert fifth.offset == 4 * CHUNK_BYTES_MAX
    assert blobs.handle(PayloadAccepted(first[2].packet), T0) == []


@pytest.mark.parametrize(
    ("code", "offsets"), [("no-route", [0]), ("expires-before-arrival", [0]), ("hop-limit", [])]
)
def test_a_piece_that_lacked_a_route_is_sent_when_the_route_returns(
    code: str, offsets: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """With a long plan, a link that is down leaves a route over a pass that is hours away."""
    blobs = machine()
    (piece,) = request(blobs, 1)
    assert blobs.handle(PayloadLost(piece.packet, "blob", FIRST, code, ME), T0) == []
    route = Prediction(T0, ME, (PredictedHop(FIRST, T0, T0),))
    monkeypatch.setattr(PlanRouter, "predict", lambda *_, **__: route)
    assert [each.offset for each in read(blobs.handle(RoutesChanged(), T0 + SECOND))] == offsets


def test_clients_take_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(vars(DEFAULT_BUDGET), "server_pieces", 1)
    blobs = machine()
    (piece,) = request(blobs, 4)
    assert request(blobs, 2, OTHER, CID_2) == []
    order = []
    for _ in range(5):
        (piece,) = read(blobs.handle(PayloadAccepted(piece.packet), T0))
        order.append(piece.destination)
    assert order == [FIRST, OTHER, FIRST, OTHER, FIRST]


def test_a_client_behind_a_slow_link_does_not_delay_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(vars(DEFAULT_BUDGET), "server_peer_pieces", 2)
    blobs = machine()
    assert len(request(blobs, 8)) == 2
    assert len(request(blobs, 2, OTHER)) == 2


def test_a_piece_that_waits_is_not_queued_twice_and_queues_are_bounded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(vars(DEFAULT_BUDGET), "server_pieces", 1)
    monkeypatch.setitem(vars(DEFAULT_BUDGET), "receiver_pieces", 3)
    monkeypatch.setattr(server, "PEERS_MAX", 2)
    blobs = machine()
    request(blobs, 3)
    request(blobs, 3)
    assert len(blobs._server._queues[FIRST]) == 3  # piece 0 again, then pieces 1 and 2
    request(blobs, 8, first=10)
    assert len(blobs._server._queues[FIRST]) == 3
    request(blobs, 1, OTHER)
    request(blobs, 1, NodeId("third"))
    assert sorted(blobs._server._queues) == [FIRST, OTHER]


@pytest.mark.parametrize(("rate_bps", "checks"), [(1e8, [False, False]), (1e5, [True, False])])
def test_only_a_thin_route_has_a_large_blob_checked_before_its_first_piece(
    monkeypatch: pytest.MonkeyPatch, rate_bps: float, checks: list[bool]
) -> None:
    monkeypatch.setattr(server.RouteRates, "to_bps", lambda *_: rate_bps)
    assert [each.is_thin is True for each in request(machine(), 2)] == checks
