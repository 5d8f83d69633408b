"""The search of a lattice against SciPy's Dijkstra on the whole graph."""

from dataclasses import replace
from itertools import pairwise

import numpy as np
import pytest

from meshd.orbits.lattice import Avoid, PathFinder
from meshd.orbits.lattice.search import HOP_KM
from meshd.orbits.sky import GroundStation
from meshd.queries.lattice_predictor import FEWEST_HOPS_KM
from protocols.types import MINUTE
from tests.orbits.lattice.whole_graph import START, WholeGraph, lattice_of


@pytest.mark.parametrize(
    ("name", "hop_km", "rules"),
    [
        ("iridium", HOP_KM, {}),
        ("iridium", HOP_KM, {"isl_range_max_km": 3_000.0}),  # which leaves it in pieces
        ("telesat", FEWEST_HOPS_KM, {"isl_range_max_km": 20_000.0}),
        ("D:725:98.3:5565/1/0", HOP_KM, {}),
        pytest.param("spacex-odc", HOP_KM, {}, marks=pytest.mark.long),
    ],
)
def test_paths_cost_what_dijkstra_finds(name: str, hop_km: float, rules: dict) -> None:
    lattice = lattice_of(name, **rules)
    graph = WholeGraph(lattice, START, hop_km=hop_km)
    finder = PathFinder(lattice, hop_km)
    rng = np.random.default_rng(2)
    stations = range(lattice.n_satellites, lattice.n_sites)
    for source in (int(rng.integers(lattice.n_satellites)), stations[2]):
        costs = graph.costs_from(source)
        for target in (*rng.integers(lattice.n_satellites, size=20).tolist(), *stations):
            path = finder.find(source, target, START, lookahead_ns=0)
            assert graph.cost_of(path) == pytest.approx(costs[target], abs=1e-3)
            assert not path.sites or (path.sites[0], path.sites[-1]) == (source, target)


@pytest.mark.long
def test_paths_around_dead_sites_and_links_cost_what_dijkstra_finds() -> None:
    lattice = lattice_of("kuiper")
    finder = PathFinder(lattice)
    rng = np.random.default_rng(3)
    london = lattice.index_of("London")
    is_alive = rng.random(lattice.n_satellites) > 0.15
    dead = np.flatnonzero(~is_alive).tolist()
    some = (london, *range(0, lattice.n_satellites, 40))
    links = [(peer, site) for site in some for peer in lattice.peers_of(site, START)[::2]]
    graph = WholeGraph(lattice, START, Avoid(dead, links))
    costs = graph.costs_from(london)
    by_bitmap = Avoid(links=links, alive=np.packbits(is_alive, bitorder="little"))
    for target in (*rng.choice(np.flatnonzero(is_alive), 15).tolist(), london + 1):
        path = finder.find(london, target, START, Avoid(dead, links))
        assert graph.cost_of(path) == pytest.approx(costs[target], abs=1e-3)
        assert finder.find(london, target, START, by_bitmap) == path


def test_the_ends_of_a_path_count_as_alive_and_may_limit_their_own_hops() -> None:
    lattice = lattice_of("kuiper")
    finder = PathFinder(lattice)
    best = finder.find(5, 900, START)
    assert finder.find(5, 900, START, Avoid(sites=[5, 900, -1, 1 << 40])) == best
    for source, target in ((5, lattice.index_of("Lima")), (lattice.index_of("Lima"), 5)):
        for peer in lattice.peers_of(source, START)[:3]:
            assert finder.find(source, target, START, Avoid(source_peers=[peer])).sites[1] == peer
            assert finder.find(target, source, START, Avoid(target_peers=[peer])).sites[-2] == peer
        assert not finder.find(source, target, START, Avoid(source_peers=())).sites


def test_a_path_lasts_until_its_first_link_ends() -> None:
    lattice = lattice_of("telesat")
    path = PathFinder(lattice).find(lattice.n_satellites, 70, START, lookahead_ns=30 * MINUTE)

    def is_whole(at: int) -> bool:
        return all(b in lattice.peers_of(a, at) for a, b in pairwise(path.sites))

    assert is_whole(path.until - 1) and not is_whole(path.until)
    assert path.delay_ns == sum(
        lattice.light_time_ns(*link, START) for link in pairwise(path.sites)
    )


def test_work_is_counted_alike_after_any_earlier_search_and_can_be_limited() -> None:
    lattice = lattice_of("kuiper")
    finder = PathFinder(lattice)
    first = finder.find(0, 2_000, START)
    finder.find(17, 3_000, START + 90 * MINUTE)
    assert finder.find(0, 2_000, START, settled_max=first.settled) == first
    cut = finder.find(0, 2_000, START, settled_max=first.settled - 1)
    assert cut == replace(cut, sites=(), settled=first.settled - 1)


def test_a_dense_ring_is_crossed_in_few_hops() -> None:
    poles = [GroundStation("north", 84, 170), GroundStation("south", -84, -10)]
    lattice = lattice_of("D:725:98.3:5565/1/0", poles)
    finder = PathFinder(lattice)
    assert max(finder.find(0, site, START).hops for site in range(1, 5_565, 199)) <= 25
