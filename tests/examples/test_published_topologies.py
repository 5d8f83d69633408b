"""The examples on motifs and temporary links agree with networkx and with a published figure."""

from __future__ import annotations

from itertools import combinations, product

import networkx as nx
import pytest

from sim.examples.motifs import paths, possible_km
from sim.examples.temporary_links import gain_ms

pytestmark = [pytest.mark.long, pytest.mark.extended]


def test_the_paths_of_a_motif_are_those_of_networkx_without_relaying_cities() -> None:
    def site(plane: int, slot: int) -> int:
        return plane % 40 * 40 + (slot - plane % 40 // 2) % 40

    motif = (1, 0), (1, -2)
    possible = possible_km(["London", "Paris", "Cairo", "Tokyo", "Sydney"])
    graph = nx.Graph()
    for plane, slot, (planes, slots) in product(range(40), range(40), motif):
        ends = site(plane, slot), site(plane + planes, slot + slots)
        graph.add_edge(*ends, weight=possible[ends])
    ground = possible[1600:].tocoo()
    graph.add_weighted_edges_from(zip(ground.row + 1600, ground.col, ground.data, strict=True))
    found = paths(possible, motif)
    for a, b in combinations(range(5), 2):
        ends = 1600 + a, 1600 + b
        km, path = nx.bidirectional_dijkstra(graph.subgraph([*range(1600), *ends]), *ends)
        assert found[:, a, b] == pytest.approx([km, len(path) - 1], abs=0.05)


def test_temporary_links_gain_about_as_much_as_was_published() -> None:
    assert gain_ms("Sydney", "Sao Paulo", 1500) == pytest.approx(16.83, abs=1)
