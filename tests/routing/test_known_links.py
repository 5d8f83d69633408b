"""Lazy links and trees of a neighbourhood agree with `Lattice.peers_of` and with networkx."""

from dataclasses import replace
from random import Random

import networkx as nx
import pytest

from meshd.cluster.directory import Occupants
from meshd.orbits.lattice import Lattice
from meshd.orbits.lattice.lattice import light_times_ns
from meshd.routing import known_links
from meshd.routing.known_links import KnownLinks
from meshd.routing.neighbourhood import LazyTree
from protocols.forward import site_address
from protocols.types import NodeId
from tests.orbits.lattice.whole_graph import START, lattice_of

ME = site_address(1)
WIRED = NodeId("wired")


@pytest.fixture
def links() -> KnownLinks:
    """The links of a node that knows six in seven sites, and a node that has no site."""
    lattice = lattice_of("D:1200:55:168/12/1")
    nodes = {site: site_address(site) for site in range(lattice.n_sites) if site % 7}
    sites = {node: site for site, node in nodes.items()}
    stations = tuple(node for site, node in nodes.items() if lattice.is_station(site))
    return KnownLinks(
        lattice,
        START,
        Occupants(nodes, sites, stations),
        down={(nodes[3], nodes[4])},
        standing={WIRED: {nodes[50]: 7}},
        gone={nodes[9]},
        me=ME,
        ready=sites.keys() - {nodes[2]},
        own_standing={WIRED: 5},
    )


def graph_of(links: KnownLinks) -> nx.DiGraph[NodeId]:
    nodes = links.occupants.nodes
    graph: nx.DiGraph[NodeId] = nx.DiGraph()
    graph.add_weighted_edges_from([(ME, WIRED, 5), (WIRED, nodes[50], 7)])
    for a in nodes:
        for b in links.lattice.peers_of(a, START):
            if b in nodes and b != 9 and (a, b) not in ((3, 4), (4, 3), (1, 2)):
                [delay_ns] = light_times_ns(links.lattice.hop_lengths_km((a, b), START))
                assert links.lattice.light_time_ns(a, b, START) == delay_ns
                graph.add_edge(nodes[a], nodes[b], weight=delay_ns)
    return graph


@pytest.mark.parametrize("sites_max", [64, known_links.PLANNED_SITES_MAX])
def test_answers_depend_on_neither_the_cache_nor_the_order_of_questions(
    links: KnownLinks, sites_max: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(known_links, "PLANNED_SITES_MAX", sites_max)
    graph = graph_of(links)
    expected = nx.single_source_dijkstra_path_length(graph, ME)
    tree = LazyTree(links, ME, set(), set())
    for node in Random(1).sample(sorted(graph), len(graph)):
        assert links.leaving(node) == {peer: edge["weight"] for peer, edge in graph[node].items()}
        assert set(links.senders_to(node)) == set(graph.predecessors(node))
        assert (tree[node].delay_ns if node in tree else None) == expected.get(node)
    assert tree.delays() == expected
    assert len(known_links._planned_at(links.lattice, START)._links) <= sites_max


def test_a_search_stops_at_its_target(links: KnownLinks) -> None:
    assert LazyTree(links, ME, set(), set()).path_to(WIRED) == [ME, WIRED]
    assert links._listed.keys() == {ME, WIRED}


def test_a_change_of_links_computes_no_position_again(
    links: KnownLinks, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = LazyTree(links, ME, set(), set()).delays()
    monkeypatch.delattr(Lattice, "positions")
    after = LazyTree(replace(links, down=set()), ME, set(), set()).delays()
    assert after.keys() >= before.keys()
