"""Lattices whose nodes become whole only when they are reached, against runs of whole nodes."""

from pathlib import Path
from typing import Any

import pytest

from meshd.routing.lattice_router import NEIGHBOURHOOD_HOPS
from meshd.scheduler.zones.layout import ROUND_NS, layout_of
from protocols.types import MICROSECOND, MINUTE, SECOND
from sim import lazy_world
from sim.drivers.heap.discrete_event import build_world
from sim.engine.modelled_shards import expected_outputs
from sim.experiment import open_scenario, run_experiment
from sim.lazy_world import RELAY_IDLE_NS, LazyWorld
from sim.outcomes.outcome import Outcome
from sim.outcomes.result import result_rows, summarize_run
from sim.scenario.actions import Submit
from sim.scenario.errors import ScenarioError
from sim.scenario.files import ScenarioFile, parse_scenario, scenario_from_mapping, to_toml
from sim.scenario.node_selection import select_nodes
from sim.scenario.overrides import with_overrides
from sim.scenario.schema import Scenario
from sim.scenario.topology import build_topology
from sim.world import SEARCH_NS, submit_job

pytestmark = pytest.mark.long

SMALL = "D:1200:55:168/12/1"


def scenario_of(constellation: str = SMALL, whole: str = "reached", **keys: Any) -> Scenario:
    text = {"name": "lazy", "question": "?", "method": ".", "expectation": ".", "duration": "20s"}
    node = {"whole": whole, **keys.pop("node", {})}
    mesh = {"constellation": constellation, "stations": ["London", "Sydney"], "node": node}
    return scenario_from_mapping(text | mesh | {"link": {"isl": "lattice"}} | keys)


def world_of(scenario: Scenario) -> LazyWorld:
    world = build_world(scenario, build_topology(scenario, Path()), 1)
    assert isinstance(world, LazyWorld)
    return world


def outcome_of(scenario: Scenario, driver: Any = "heap") -> Outcome:
    return run_experiment(ScenarioFile(Path("lazy.toml"), " ", scenario), driver, 1)


def path_taken(world: LazyWorld, source: str, destination: str) -> tuple[str, ...]:
    sent = world.recorder.sent[world.send(source, destination)]
    world.run_for(3 * SECOND)
    assert sent.arrived_at, sent
    return sent.path


@pytest.mark.extended
def test_results_agree_with_a_run_of_whole_nodes() -> None:
    probe = world_of(scenario_of())
    relay = path_taken(probe, "London", "Sydney")[3]
    names = probe.lattice.sky.names
    pairs = [("London", "Sydney"), *((names[n], names[n + 77]) for n in range(0, 90, 10))]
    keys = {
        "packets": [{"count": 20, "rate_hz": 2.0, "at": "3s", "pairs": pairs}],
        "letters": [{"count": 2, "pairs": [("Sydney", names[5])]}],
        "jobs": [{"from": names[20], "to": "Sydney", "shards": 12, "estimate_s": 1.0, "at": "4s"}],
        "timeline": [{"do": "kill", "nodes": relay, "at": "7.9s"}],
    }
    whole = outcome_of(scenario_of(whole="all", invariants=False, **keys))
    lazy = outcome_of(scenario_of(**keys))
    assert len(lazy.nodes) < len(whole.nodes) == len(lazy.nodes) + lazy.dormant
    assert relay in whole.packets[0].path and relay not in whole.packets[10].path
    for ours, theirs in zip(lazy.packets, whole.packets, strict=True):
        assert ours.latency_ns and theirs.latency_ns
        assert ours.path == theirs.path or len(theirs.path) <= NEIGHBOURHOOD_HOPS + 1
        # A node that knows its whole neighbourhood needs no search for a target in it.
        apart_ns = ours.latency_ns - theirs.latency_ns
        assert min(abs(apart_ns), abs(apart_ns - SEARCH_NS)) < 10 * MICROSECOND
    for outcome in (lazy, whole):
        assert [letter.state for letter in outcome.letters] == ["ok", "ok"]
        assert [shard.phase for shard in outcome.jobs[0].shards] == ["delivered"] * 12
    assert abs((lazy.jobs[0].ended_at or 0) - (whole.jobs[0].ended_at or 0)) < SECOND // 2


@pytest.mark.parametrize("node", [{}, {"beats": "frames", "operators": 1, "commit": "2ms"}])
def test_only_packets_make_nodes_whole_and_idle_relays_become_dormant(node: dict[str, Any]) -> None:
    world = world_of(scenario_of(node=node))
    path = path_taken(world, "London", "Sydney")
    world.run_for(3 * RELAY_IDLE_NS)
    assert set(world.whole_names) == set(path)
    assert {name for name, host in world.hosts.items() if host.node} == {"London", "Sydney"}
    assert not world.recorder.notes
    path_taken(world, "Sydney", "London")
    world.check_liveness()


def test_a_packet_to_a_dead_satellite_backs_off_and_arrives_after_its_restart() -> None:
    world = world_of(scenario_of(duration="1m"))
    target = path_taken(world, "London", "Sydney")[-2]
    world.kill(target)
    sent = world.recorder.sent[world.send("London", target, lifetime_ns=MINUTE)]
    world.run_for(15 * SECOND)
    world.restart(target)
    world.run_for(10 * SECOND)
    assert sent.arrived_at
    assert len(sent.path) < 50  # Without backoff, it tours the neighbours once a second.


def test_a_station_keeps_links_to_the_dormant_satellites_that_rise() -> None:
    world = world_of(scenario_of(duration="15m"))
    london = world.node("London")
    site = world.lattice.index_of("London")
    seen: set[int | None] = set()
    for _ in range(10):
        world.run_for(MINUTE + SECOND // 2)
        linked = {
            london.router.cluster.directory.site(each.node)
            for each in london.neighbours.view()
            if each.ready
        }
        assert linked == set(world.lattice.peers_of(site, world.now))
        seen |= linked
    assert len(seen) > len(linked) and world.whole_names == ("London",)


def test_a_satellite_that_becomes_whole_has_nights_and_upsets() -> None:
    world = world_of(scenario_of(node={"craft": "odc", "upsets_per_h": 1e6}))
    geometry = world.geometry
    dark = next(n for n in range(168) if not geometry.sunlight(n).share(world.now + 5 * SECOND))
    name = geometry.names[dark]
    job = submit_job(world, Submit(source=name, sink=name, shards=2, estimate_s=1.0))
    world.run_for(5 * SECOND)
    assert not world.node(name).scheduler.runner.supply.light().share(world.now)
    view = world.job(job)
    assert view.row.status == "completed"
    assert not {row.output for row in view.rows} & set(expected_outputs(view.row.spec))


def test_faults_reach_dormant_and_whole_satellites_and_recovery_ends_them() -> None:
    world = world_of(scenario_of())
    first = path_taken(world, "London", "Sydney")
    world.kill(first[3])
    second = path_taken(world, "London", "Sydney")
    assert first[3] not in second
    world.kill_sites([n for n in range(168) if world.lattice.name_of(n) not in second])
    world.fail_links(1.0)
    lost = world.recorder.sent[world.send("London", "Sydney", lifetime_ns=5 * SECOND)]
    world.run_for(10 * SECOND)
    assert lost.lost and not lost.arrived_at
    world.recover()
    world.run_for(25 * SECOND)
    assert world.fleet.alive.all() and world.node(first[3]).neighbours.view()
    path_taken(world, "London", "Sydney")


@pytest.mark.extended
def test_aggregators_get_the_same_tallies_from_arrays_as_from_real_roll_calls() -> None:
    tallies = []
    for whole in ("all", "reached"):
        scenario = scenario_of("D:1200:55:90/1/0", whole, duration="2m", invariants=False)
        setting = build_topology(scenario, Path())
        assert setting.lattice is not None
        lattice = setting.lattice.lattice
        world = build_world(scenario, setting, 1)
        world.run_for(SECOND)
        site = layout_of(lattice.shells).aggregators(0, world.now)[0]
        world.kill(lattice.name_of((site + 20) % 90))
        node = world.node(lattice.name_of(site))
        world.run_for(2 * ROUND_NS + SECOND)
        assert node.roll_calls is not None and node.roll_calls.aggregator is not None
        tallies.append(node.roll_calls.aggregator.tallies(world.now).tallies)
    assert tallies[0] == tallies[1] and sum(tally.free for tally in tallies[0]) == 89


@pytest.mark.extended
def test_a_small_version_of_the_filing_experiment_does_as_it_says() -> None:
    document = open_scenario("filing-1m")
    changes = [
        ("stations", '["London", "Sydney"]'),
        ("parameters.packets", "3"),
        ("parameters.shards", "1100"),
    ]
    scenario = with_overrides(document.scenario, changes)
    outcome = run_experiment(document.with_scenario(scenario), "heap", 1)
    result = summarize_run(scenario, outcome, 1.0)
    assert result.met, result.expectations
    assert result.metrics["packets_delivered"] == 12 and result.metrics["shards_delivered"] == 1_100
    assert len(outcome.nodes) < 2_000


def test_a_million_satellites_carry_a_packet_and_the_report_counts_whole_nodes() -> None:
    flow = {"count": 1, "at": "0s", "pairs": [("spacex-odc-3-1-7-17", "spacex-odc-6-2-1-10??")]}
    kill = {"do": "kill", "nodes": "starlink-1-47-*", "at": "0s"}
    scenario = scenario_of("spacex-odc", duration="1s", link={}, packets=[flow], timeline=[kill])
    outcome = outcome_of(scenario)
    whole = len(set(outcome.packets[0].path))
    assert outcome.packets[0].path[-1] == "spacex-odc-6-2-1-1000" and len(outcome.nodes) == whole
    result = summarize_run(scenario, outcome, 1.0)
    assert result.metrics["nodes_whole"] == whole and result.metrics["alive"] == result.nodes - 22
    rows = dict(result_rows(result, outcome))
    assert rows["nodes"] == f"1000260, of which {whole} were whole ({whole} at once)"
    assert outcome_of(scenario).trace_hash == outcome.trace_hash


@pytest.mark.parametrize("pattern", ["*", "lon*", "LONDON", "*-3-1?", "?*-1-1", "w*-12-14"])
def test_names_in_a_constellation_are_selected_as_in_a_list(pattern: str) -> None:
    sky = build_topology(scenario_of(), Path()).sky
    assert sky is not None
    pattern = pattern.replace("w*", f"{sky.shells[0].name}*")
    assert select_nodes(sky, pattern, "") == select_nodes(sky.names, pattern, "")


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"constellation": "spacex-odc", "whole": "all"}, "at most 5,000 can all be whole"),
        ({"link": {}}, "needs the link policy lattice"),
        ({"subset": {"every": 2}}, "subset needs a whole node at every site"),
        ({"node": {"roster": "all"}}, "roster needs a whole node"),
        ({"timeline": [{"do": "kill", "nodes": "Londn"}]}, "London"),
        ({"parameters": {"packets": 1}}, "only a script reads parameters"),
    ],
)
def test_what_cannot_work_is_refused(keys: dict[str, Any], message: str) -> None:
    with pytest.raises(ScenarioError, match=message):
        outcome_of(scenario_of(**keys))


def test_drivers_of_daemons_and_too_many_whole_nodes_are_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with pytest.raises(ScenarioError, match="the full driver needs a whole node at every site"):
        outcome_of(scenario_of(), "full")
    monkeypatch.setattr(lazy_world, "WHOLE_NODES_MAX", 3)
    with pytest.raises(ScenarioError, match="more than 3 nodes would be whole"):
        outcome_of(scenario_of(packets=[{"count": 1}]))


def test_parameters_can_be_overridden_and_survive_in_toml() -> None:
    scenario = scenario_of(script="mine.py", parameters={"packets": 10})
    changed = with_overrides(scenario, [("parameters.packets", "3")])
    assert parse_scenario(to_toml(changed)).parameters == {"packets": 3}
    with pytest.raises(ScenarioError, match="unknown key 'packet'"):
        with_overrides(scenario, [("parameters.packet", "3")])


def test_a_job_can_name_a_node_beyond_its_origins_neighbourhood() -> None:
    world = world_of(scenario_of())
    far = path_taken(world, "Sydney", "London")[1]
    assert world.hosts[far].id not in world.node("London").cluster.directory.members
    job = submit_job(world, Submit(source="London", sink="London", shards=1, estimate_s=1, on=far))
    world.run_for(8 * SECOND)
    assert list(world.recorder.jobs[job].endings) == ["completed"], world.recorder.jobs[job]


def test_a_site_that_cannot_start_on_a_sick_disk_is_dead_until_the_disk_is_repaired() -> None:
    world = world_of(scenario_of())
    path_taken(world, "London", "Sydney")
    host = world.host("London")
    site = world.lattice.index_of("London")
    world.sick_disk(host).add("full")
    world.kill("London")
    world.start("London")
    world.run_for(3 * SECOND)
    assert (host.node, world.fleet.alive[site]) == (None, False)
    world.sick_disk(host).remove("full")
    world.run_for(3 * SECOND)
    assert host.node is not None
    assert world.fleet.alive[site]
