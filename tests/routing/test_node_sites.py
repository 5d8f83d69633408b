"""The bounded tables of a node in a lattice, and the bound on a source-routed header."""

import pytest

from meshd.base.waits import REAL_TIME
from meshd.cluster import node_sites
from meshd.cluster.node_sites import NodeSites
from meshd.core import PathFound, Persist
from meshd.routing.path_cache import SEARCHES_MAX, PathCache, without_loops
from protocols import LINK
from protocols.bounds import ROUTED_HOP_LIMIT_MAX
from protocols.errors import ProtocolError
from protocols.forward import Glue, Hop, RoutedPacket, site_address
from protocols.tag import tag_of
from protocols.types import NodeId, PacketId

A, B, C = (NodeId("12D3KooW" + letter * 44) for letter in "ABC")


def test_only_a_node_itself_can_change_its_known_site() -> None:
    sites = NodeSites(100)
    for site, is_first_hand, expected in (
        (1, False, 1),
        (2, False, 1),
        (3, True, 3),
        (100, True, 3),
    ):
        sites.learn(tag_of(A), site, is_first_hand=is_first_hand)
        assert sites.get(A) == expected


def test_glue_names_the_known_third_parties_of_a_payload() -> None:
    sites = NodeSites(100)
    sites.learn(tag_of(A), 1, is_first_hand=True)
    sites.learn(tag_of(B), 2, is_first_hand=True)
    assert sites.glue_for(f"{A}{B}.{C}{B}".encode(), (A, A)) == (Glue(tag_of(B), 2),)


def test_the_least_recently_used_site_is_forgotten_and_its_row_deleted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(node_sites, "NODE_SITES_MAX", 2)
    sites = NodeSites(100)
    sites.restore([(f"site/{tag_of(A)}", b"1"), (f"site/{tag_of(B)}", b"2")])
    assert sites.store([tag_of(A)]) == []
    sites.learn(tag_of(C), 3, is_first_hand=True)
    assert [sites.get(node) for node in (A, B, C)] == [1, None, 3]
    assert sites.store([]) == [Persist(f"site/{tag_of(B)}", None)]


def test_a_search_is_requested_once_and_further_ones_wait_for_room() -> None:
    cache = PathCache(REAL_TIME)
    keys = [(site_address(site), ()) for site in range(SEARCHES_MAX + 1)]
    assert [cache.begin_search(key) for key in keys] == [*range(1, SEARCHES_MAX + 1), None]
    cache.end_search(PathFound(2, (7, 1), 0), 0)
    assert cache.begin_search(keys[0]) is None
    assert cache.begin_search(keys[-1]) is not None
    assert cache.get(keys[1], 0) == ("@7", "@1")


def test_a_return_path_leaves_out_the_dead_ends() -> None:
    assert "".join(without_loops([*map(NodeId, "abcdcbebf")])) == "abf"


def test_a_header_that_could_outgrow_a_frame_is_refused() -> None:
    def packet(node: NodeId) -> bytes:
        hops = (Hop(node, 1 << 61),) * ROUTED_HOP_LIMIT_MAX
        return LINK.encode(RoutedPacket(PacketId("p"), A, B, "app", b"", 0, 1, 255, hops))

    assert isinstance(LINK.decode(packet(A)), RoutedPacket)
    with pytest.raises(ProtocolError, match="header"):
        LINK.decode(packet(NodeId("\N{SATELLITE}" * 64)))
