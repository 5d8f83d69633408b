"""Tests of the bounds and timers of the lookups that precede encryption."""

import pytest

from meshd.cluster.cluster import Cluster
from meshd.core import PayloadOffered
from meshd.network.forwarding import presence_lookups as limits
from meshd.network.forwarding.presence_lookups import REPLY_WAIT_NS, PresenceLookups
from meshd.routing.peer_lookups import LOOKUP_LIFETIME_NS
from protocols.types import MINUTE, NodeId, PacketId

ME = NodeId("me")
SITE = NodeId("@7")


def offer(number: int, size: int = 1) -> PayloadOffered:
    return PayloadOffered(PacketId(f"p{number}"), SITE, "app", bytes(size), MINUTE)


@pytest.fixture
def lookups() -> PresenceLookups:
    return PresenceLookups(ME, Cluster(ME))


def test_a_site_is_pinged_once_a_second_and_each_payload_waits_its_own_time(
    lookups: PresenceLookups,
) -> None:
    times = (0, 1, REPLY_WAIT_NS)
    sent = [lookups.hold(offer(number), at) for number, at in enumerate(times)]
    pings = [[(each.destination, each.port, each.payload) for each in one or ()] for one in sent]
    assert pings == [[(SITE, "ping", b"")], [], [(SITE, "ping", b"")]]
    for number, at in enumerate(times):
        assert lookups.next_deadline() == at + LOOKUP_LIFETIME_NS
        assert lookups.abandon(at + LOOKUP_LIFETIME_NS) == [offer(number)]
    assert lookups.next_deadline() is None


@pytest.mark.parametrize("limit", ["WAITING_MAX", "WAITING_BYTES_MAX"])
def test_waiting_payloads_are_bounded(
    lookups: PresenceLookups, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    monkeypatch.setattr(limits, limit, 2)
    assert [lookups.hold(offer(number), 0) is None for number in range(3)] == [False, False, True]


def test_pending_lookups_of_unknown_nodes_are_bounded(lookups: PresenceLookups) -> None:
    for number in range(limits.UNKNOWN_NODES_MAX + 1):
        lookups.expect(NodeId(f"n{number}"), 0)
    assert lookups.pings_due(REPLY_WAIT_NS - 1) == []
    assert len(lookups.pings_due(REPLY_WAIT_NS)) == limits.UNKNOWN_NODES_MAX
    assert lookups.next_deadline() is None
