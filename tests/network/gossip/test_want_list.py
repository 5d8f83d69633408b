"""Tests that announced statements are requested until they arrive, even if a neighbour is lost."""

from meshd.cluster.local_health import LocalHealth
from meshd.network.gossip.want_list import WantList
from protocols.types import SECOND, NodeId
from tests.routing.late_timers import overload

T0 = 1_000 * SECOND
"""Mission time at which each test starts."""

A = NodeId("A")
B = NodeId("B")
TAG = 7
"""An arbitrary tag for the missing statement."""


def test_a_request_to_a_lost_neighbour_moves_to_one_with_a_newer_statement() -> None:
    wants = WantList()
    wants.add_peer(A, 0)
    wants.add_peer(B, 0)
    wants.announced(TAG, 1, A)
    assert wants.ask(T0) == {A: [TAG]}
    wants.announced(TAG, 2, B)
    assert wants.ask(T0) == {}, "it is on its way"
    wants.remove_peer(A)
    assert wants.ask(T0) == {B: [TAG]}


def test_an_overloaded_node_waits_longer_before_it_retries() -> None:
    wants = WantList(overload(LocalHealth(), 10, T0))
    wants.add_peer(A, 0)
    wants.announced(TAG, 1, A)
    wants.ask(T0)
    assert wants.next_deadline() == T0 + 3 * SECOND
