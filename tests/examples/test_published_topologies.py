"""The examples on motifs and temporary links agree with networkx and with a published figure."""

from itertools import combinations, product

import networkx as nx
import numpy as np
import pytest

from meshd.orbits.sky.stations import great_circle_km
from sim.examples.motifs import paths, possible_km
from sim.examples.temporary_links import gain_ms
from sim.research.motif_paths import stretch_and_hops
from sim.research.population import largest_cities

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


def test_a_motif_is_scored_only_if_it_connects_all_cities() -> None:
    cities = largest_cities(3)
    km = np.array([[great_circle_km(a.station, b.station) for a in cities] for b in cities])
    found = np.array([2 * km, np.full((3, 3), 5)])
    assert stretch_and_hops(found, cities) == pytest.approx((2, 5))
    found[:, 0, 2] = np.nan
    assert stretch_and_hops(found, cities) == (np.inf, np.inf)
