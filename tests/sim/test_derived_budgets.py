"""A node without a setting derives its transfer budget from its planned links and its memory."""

from pathlib import Path
from typing import Any

import pytest

from meshd.host.offline import OfflineSource
from meshd.orbits.contacts.planned_links import links_in_plan
from protocols.transfer_budget import PlannedLink, derive_memory_mb
from protocols.types import MILLISECOND
from sim.benchmarks.layout import layout_of
from sim.benchmarks.whole_nodes import WholeNodeRun
from sim.benchmarks.workloads import PlacementWorkload
from sim.drivers.heap.discrete_event import build_world
from sim.research.study import open_study
from sim.scenario.files import scenario_from_mapping
from sim.scenario.topology import build_topology
from sim.scenario.unused_keys import unused_key_warnings

LASER = PlannedLink(100e9, 10 * MILLISECOND)
RADIO = PlannedLink(2e6, 20 * MILLISECOND)
SKY = {"constellation": "D:3000:53:24/4/1", "stations": ["London", "Sydney"], "duration": "10s"}
CONTACTS = {
    "members": ["a", "b", "c", "d"],
    "duration": "10s",
    "contacts": [
        {"between": ["a", "b"], "from": "0s", "to": "9s", "rate_bps": 1e6, "back_rate_bps": 2e10},
        {"between": ["b", "c"], "from": "0s", "to": "9s", "rate_bps": 1e6},
    ],
}


def budgets_of(keys: dict[str, Any]) -> dict[str, int]:
    scenario = scenario_from_mapping(keys)
    world = build_world(scenario, build_topology(scenario, Path()), 1)
    return {name: host.config.transfer_memory_mb for name, host in world.hosts.items()}


@pytest.mark.parametrize(
    ("links", "throughput_bps", "memory_mb", "budget_mb"),
    [
        ([], None, 0, 64),
        ([RADIO], None, 0, 64),
        ([RADIO, LASER], None, 0, 2_048),  # 16 times 125 MB is 1,907 MiB.
        ([PlannedLink(1e15, 10**15)], None, 0, 2_048),
        ([LASER], 4e9, 0, 128),  # 16 times 5 MB is 76 MiB.
        ([PlannedLink(8 << 23, 1_000 * MILLISECOND)], None, 0, 128),
        ([LASER], None, 8_000, 500),
        ([LASER], None, 16, 64),
    ],
)
def test_the_budget_follows_the_largest_product_within_its_limits(
    links, throughput_bps, memory_mb, budget_mb
):
    assert derive_memory_mb(links, throughput_bps, memory_mb) == budget_mb


def test_both_ends_of_a_fast_contact_get_more_than_other_members():
    assert budgets_of(CONTACTS) == {"a": 512, "b": 512, "c": 64, "d": 64}


@pytest.mark.parametrize(
    ("keys", "budgets"),
    [
        ({"node": {"transfer_memory_mb": 64}}, (64, 64)),
        ({"node": {"throughput_bps": "4Gb/s"}}, (128, 128)),
        ({"node": {"memory_mb": 4_096}}, (256, 256)),
        ({"hardware": [{"nodes": "a", "throughput_bps": "4Gb/s"}]}, (128, 512)),
        ({"hardware": [{"nodes": "a", "memory_mb": 16, "transfer_memory_mb": 999}]}, (999, 512)),
    ],
)
def test_the_keys_of_a_scenario_limit_or_replace_the_derived_budget(keys, budgets):
    found = budgets_of(CONTACTS | keys)
    assert (found["a"], found["b"]) == budgets


@pytest.mark.parametrize(
    "keys",
    [
        CONTACTS | {"node": {"throughput_bps": 1e9, "transfer_memory_mb": 64}},
        {"members": ["a", "b"], "node": {"throughput_bps": 1e9}},
    ],
)
def test_a_throughput_that_sizes_nothing_gets_a_warning(keys):
    warnings = unused_key_warnings(scenario_from_mapping(keys), Path(), "heap")
    assert any(each.startswith("node.throughput_bps has no effect") for each in warnings)


@pytest.mark.long
@pytest.mark.parametrize(
    "link",
    [{}, {"isl": "none"}, {"isl_range_max_km": 9_000}, {"terrestrial_rate_bps": 1e11}],
)
def test_the_links_of_a_sky_bound_those_of_its_plan_closely(link):
    topology = build_topology(scenario_from_mapping(SKY | {"link": link}), Path())

    def largest_product(links_of, kind):
        nodes = zip(topology.names, topology.kinds, strict=True)
        links = (each for name, own in nodes if own == kind for each in links_of(name))
        return max(each.rate_bps * each.rtt_ns for each in links)

    for kind in ("satellite", "ground"):
        planned = largest_product(links_in_plan(topology.plan), kind)
        assert 0.99 * planned <= largest_product(topology.planned_links, kind) < 1.5 * planned


@pytest.mark.long
@pytest.mark.parametrize("whole", ["all", "reached"])
def test_a_lattice_derives_its_budgets_whether_or_not_its_nodes_are_whole(whole):
    sky = {"constellation": "D:1500:53:66/6/1", "link": {"isl": "lattice"}, "stations": ["London"]}
    scenario = scenario_from_mapping(sky | {"duration": "10s", "node": {"whole": whole}})
    topology = build_topology(scenario, Path())
    hosts = build_world(scenario, topology, 1).hosts
    sites = topology.sky.names[0], "London"
    assert [hosts[name].config.transfer_memory_mb for name in sites] == [2_048, 512]


@pytest.mark.long
@pytest.mark.parametrize(("given_mb", "budget_mb"), [(None, 2_048), (64, 64)])
def test_the_judge_derives_the_budget_of_whole_nodes(given_mb, budget_mb):
    study = open_study(OfflineSource(SKY["constellation"], None, None, []))
    layout = layout_of(study.sky, study.policy, study.start)
    world = WholeNodeRun(PlacementWorkload("80%", transfer_memory_mb=given_mb), 1, layout).world
    site = world.plan.names[0]
    assert world.add(site, site).config.transfer_memory_mb == budget_mb
