"""Tests of demand, paths and flows against networkx, textbook cases and max-min fairness."""

import shlex
from collections.abc import Callable
from pathlib import Path
from typing import Any

import networkx as nx
import numpy as np
import pytest

from meshd.routing import snapshot_tree
from protocols.errors import InputError
from sim.report.study_folder import read_study
from sim.research.congestion import compare_with_packets
from sim.research.demand import demand_of, gravity_demand, read_demand
from sim.research.flows import max_min_fair, optimum_by_pair, optimum_over_links, optimum_over_paths
from sim.research.network import Network, candidate_paths, network_at
from sim.research.population import largest_cities
from sim.research.study import Study
from sim.research.traffic import TrafficModel, share_at
from tests.research.conftest import CITIES, IRIDIUM


def network_of(graph: nx.Graph, stations: int = 0) -> Network:
    """Convert a networkx graph to a `Network` whose last `stations` sites are ground stations."""
    arcs = sorted(graph.to_directed().edges(data=True))
    tail, head = np.array([arc[:2] for arc in arcs]).T
    delay, capacity = (np.array([arc[2][key] for arc in arcs]) for key in ("delay", "capacity"))
    return Network(
        tail, head, delay, capacity * 1.0, np.arange(len(graph)) >= len(graph) - stations
    )


def random_problem(seed: int) -> tuple[nx.Graph, np.ndarray, np.ndarray, np.ndarray]:
    """Generate a 4-regular graph of 16 sites, and the sources, targets and demands of 30 pairs."""
    generator = np.random.default_rng(seed)
    graph = nx.random_regular_graph(4, 16, seed)
    for _, _, link in graph.edges(data=True):
        link.update(delay=int(generator.integers(1e6, 1e7)), capacity=int(generator.integers(1, 9)))
    sources, targets = np.array([generator.choice(16, 2, replace=False) for _ in range(30)]).T
    return graph, sources, targets, generator.uniform(0.1, 8, 30)


def test_on_a_line_fairness_costs_the_sum_a_quarter() -> None:
    """One long flow and two short flows share two links, as in Bertsekas and Gallager, 6.5.2."""
    line = nx.path_graph(3)
    nx.set_edge_attributes(line, {link: {"delay": 1000, "capacity": 1} for link in line.edges})
    network = network_of(line)
    demand = np.full(3, 9.0)
    paths = candidate_paths(network, np.array([0, 0, 1]), np.array([2, 1, 2]), 1)
    assert max_min_fair(network, paths, demand).tolist() == [0.5, 0.5, 0.5]
    assert optimum_over_paths(network, paths, demand) == pytest.approx([0, 1, 1], abs=1e-6)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(8))
def test_every_path_has_a_full_link_or_demand_on_which_none_gets_more(seed: int) -> None:
    graph, sources, targets, demand = random_problem(seed)
    network = network_of(graph)
    paths = candidate_paths(network, sources, targets, 1 + seed % 3)
    rate = max_min_fair(network, paths, demand)
    uses = np.hstack([paths.arcs.toarray(), np.eye(30)[paths.pair]]) > 0
    left = np.concatenate([network.capacity_bps, demand]) - rate @ uses
    is_largest = rate[:, None] >= (uses * rate[:, None]).max(axis=0) - 1e-9
    assert left.min() > -1e-9
    assert (uses & (left < 1e-9) & is_largest).any(axis=1).all()
    best = optimum_over_paths(network, paths, demand)
    assert (best @ uses <= np.concatenate([network.capacity_bps, demand]) + 1e-5).all()
    anywhere = optimum_over_links(network, sources, targets, demand).sum()
    assert rate.sum() - 1e-5 <= best.sum() <= anywhere + 1e-5


@pytest.mark.parametrize("seed", range(4))
def test_the_optimum_of_one_pair_is_the_maximum_flow_of_networkx(seed: int) -> None:
    graph = random_problem(seed)[0]
    best = optimum_over_links(
        network_of(graph, 3), np.array([14]), np.array([15]), np.array([99.0])
    )
    graph.remove_node(13)  # ground stations do not forward traffic
    assert best == pytest.approx([nx.maximum_flow_value(graph, 14, 15)])


@pytest.mark.parametrize("seed", range(4))
def test_each_path_is_networkxs_shortest_without_the_links_before(seed: int) -> None:
    graph = random_problem(seed)[0]
    network = network_of(graph)
    paths = candidate_paths(network, np.array([9, 2]), np.array([3, 7]), 9)
    for pair, ends in enumerate([(9, 3), (2, 7)]):
        left = graph.copy()
        for row in paths.arcs.toarray()[paths.pair == pair] > 0:
            links = list(nx.utils.pairwise(nx.shortest_path(left, *ends, weight="delay")))
            assert sorted(links) == list(zip(network.tail[row], network.head[row], strict=True))
            left.remove_edges_from(links)
        assert not nx.has_path(left, *ends)


@pytest.mark.parametrize("seed", range(4))
def test_an_even_demand_has_the_same_optimum_by_half_the_program(seed: int) -> None:
    graph, *pairs = random_problem(seed)
    rows = [(f"n{a}", f"n{b}", round(rate) + 1.0) for a, b, rate in zip(*pairs, strict=True)]
    assert demand_of(rows).mirror() is None
    demand = demand_of([*rows, *((b, a, rate) for a, b, rate in rows)])
    network = network_of(graph)
    paths = candidate_paths(network, demand.source, demand.target, 3)
    mirror = demand.mirror()
    whole, half = (optimum_by_pair(network, paths, demand.rate_bps, m) for m in (None, mirror))
    assert mirror is not None and half.sum() == pytest.approx(whole.sum())


def test_a_station_with_one_link_shares_it_among_its_paths() -> None:
    ring = nx.Graph([(0, 1), (1, 2), (2, 3), (3, 0), (4, 0), (5, 1)])
    nx.set_edge_attributes(ring, {link: {"delay": 1000, "capacity": 1} for link in ring.edges})
    paths = candidate_paths(network_of(ring, 2), np.array([4]), np.array([5]), 4)
    assert paths.arcs.sum(axis=1).tolist() == [3, 5]


def test_gravity_is_by_population_and_a_sample_keeps_what_each_city_sends() -> None:
    cities = largest_cities(200)
    whole, sample = (gravity_demand(cities, 1e12, 1.0, pairs) for pairs in (39_800, 3_000))
    assert (whole.source.size, sample.source.size) == (39_800, 3_000)
    assert sample.rate_bps.sum() == pytest.approx(1e12) == whole.rate_bps.sum()
    sent = [np.bincount(each.source, each.rate_bps, 200) for each in (whole, sample)]
    assert np.abs(sent[0] - sent[1]).max() <= sample.rate_bps.min()
    first, second = gravity_demand(cities[:3], 1.0).rate_bps[:2]
    assert first / second == pytest.approx(cities[1].population / cities[2].population)


@pytest.mark.parametrize(
    "text",
    [
        "source,target,gbps\nLondon,New York,1.5\nnew york,London,2\n",
        "Demand\n\nFrom;To;Rate (Mb/s)\nLondon;New York;999,5\nLondon;New York;500,5\n"
        "New York;London;2000",
        "Gbps,London,New York\nLondon,,1.5\nNew York,2,0\n",
    ],
)
def test_a_table_of_pairs_or_a_matrix_is_read(text: str, tmp_path: Path) -> None:
    (tmp_path / "d.csv").write_text(text)
    demand = read_demand(tmp_path / "d.csv")
    assert (demand.names, demand.source.tolist()) == (("London", "New York"), [0, 1])
    assert demand.rate_bps.tolist() == [1.5e9, 2e9]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("source,target,rate\na,b,1\n", "source, target and gbps"),
        ("source,target,gbps\na,b,1\na,c,much\n", "d.csv: line 3: the rate is 'much'"),
        ("source,target,gbps\na,b,-1\n", "less than 0"),
        ("source,target,gbps\na,A,1\n", "sends to itself"),
        ("source,target,gbps\n", "0 pairs"),
    ],
)
def test_a_wrong_table_is_refused_with_its_cause(text: str, expected: str, tmp_path: Path) -> None:
    (tmp_path / "d.csv").write_text(text)
    with pytest.raises(InputError, match=expected):
        read_demand(tmp_path / "d.csv")


def test_the_optimum_over_all_links_refuses_a_large_sky(kuiper: Study) -> None:
    sources = np.arange(100)
    with pytest.raises(InputError, match="100 sources"):
        optimum_over_links(network_at(kuiper, kuiper.start), sources, sources + 1, np.ones(100))


@pytest.mark.long
@pytest.mark.extended
def test_packets_through_nodes_get_what_the_flows_say(iridium: Study) -> None:
    demand = demand_of([("London", city, 8e9) for city in CITIES[1:3]] + [("Lima", "Lagos", 3e9)])
    shares = share_at(iridium, TrafficModel(lambda at: demand), iridium.start)
    assert shares.fair_bps.tolist() == [5e9, 5e9, 3e9]
    runs = compare_with_packets(iridium, shares, 400).summary["packets"]
    assert runs["paced"]["deviation"] < 0.05
    # London's second ground link carries the rest of its demand on detours.
    assert runs["greedy"]["goodput_gbps"] == pytest.approx(19, rel=0.05)


@pytest.mark.long
def test_the_command_in_a_folder_repeats_its_study(meshsim: Callable[..., Any]) -> None:
    Path("mine.py").write_text(
        "def both(cities, at):\n    yield cities[0], 'Beijing', at % 120 + 1\n"
    )
    first = meshsim("traffic", *IRIDIUM, "--demand", "mine.py:both", "--cities", "2", "--for", "2m")
    assert [row["demand_gbps"] for row in first["instants"]] == [1, 61]
    assert [row["fair_gbps"] for row in first["instants"]] == [1, 10]
    record = read_study(Path("runs/traffic"))
    assert list(record.inputs) == ["mine.py"]
    assert record.command in Path("runs/traffic/CITATION.md").read_text()
    assert meshsim(*shlex.split(record.command)[1:]) == {**first, "folder": "runs/traffic-2"}


@pytest.mark.long
@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (["--demand", "mine.py:broken"], "mine.py:2: ZeroDivisionError"),
        (["--demand", "mine.py:brokn"], "broken"),
        (["--total", "5TB"], "[bad-rate]"),
        (["--cities", "4001"], "[bad-count]"),
        (["--paths", "17"], "[bad-count]"),
        (["--for", "2d"], "[bad-step]"),
        (["--for", "10h"], "[study-too-large]"),
        (["--cities", "2", "--packets", "200001"], "[bad-count]"),
        (["--out", "."], "[folder-in-use]"),
    ],
)
def test_the_command_says_what_is_wrong(
    words: list[str], expected: str, meshsim: Callable[..., Any]
) -> None:
    Path("mine.py").write_text("def broken(cities, at):\n    return 1 / 0\n")
    assert expected in meshsim("traffic", *IRIDIUM, *words, code=2)


@pytest.mark.long
def test_flows_and_traces_follow_the_users_routing_rule(
    iridium: Study, meshsim: Callable[..., Any]
) -> None:
    tree = snapshot_tree(iridium.graph, iridium.site_of("London"), iridium.start)
    avoided = tree.path(iridium.site_of("Tokyo"))[1]  # London's satellite
    Path("mine.py").write_text(f"detour = lambda view, a, b: view.shortest_path(a, b, [{avoided}])")
    Path("d.csv").write_text("from,to,gbps\nLondon,Tokyo,1\n")
    rtts_ms = []
    for own in ((), ("--link", "routing=mine.py:detour")):
        meshsim("traffic", *IRIDIUM, *own, "--demand", "d.csv", "--out", "t")
        trace = meshsim("path", "London", "Tokyo", *IRIDIUM, *own, "--for", "200ms")
        rtts_ms.append(float(Path("t/pairs.csv").read_text().split(",")[-3]))
        assert trace["rtt_min_ms"] == pytest.approx(rtts_ms[-1], abs=0.01)
    assert rtts_ms[0] < rtts_ms[1]


def test_a_plan_of_ion_carries_flows_while_its_contacts_last(meshsim: Callable[..., Any]) -> None:
    contacts = ("+0 +600 1 2 100000", "+0 +600 2 1 100000", "+0 +30 2 3 50000", "+0 +30 3 2 50000")
    ranges = "a range +0 +600 1 2 0.013\na range +0 +600 2 3 0.02\n"
    Path("ion.txt").write_text("".join(f"a contact {each}\n" for each in contacts) + ranges)
    Path("d.csv").write_text("from,to,mbps\n1,3,5\n")
    answer = meshsim("traffic", "--plan", "ion.txt", "--demand", "d.csv", "--for", "2m")
    assert [row["fair_gbps"] * 1e9 for row in answer["instants"]] == [400_000, 0]
    assert [row["pairs_without_path"] for row in answer["instants"]] == [0, 1]
