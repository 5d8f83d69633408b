"""Tests of `[laser_failures]`, and of a script's view of its links and its sky."""

from collections import defaultdict
from contextlib import nullcontext
from itertools import pairwise
from math import exp, sqrt
from pathlib import Path
from statistics import mean
from typing import Any

import pytest
from scipy.stats import kstest

from protocols.types import SECOND
from sim import Simulation
from sim.cli import progress
from sim.emulator.routes_faults import faults_over_time
from sim.experiment import open_scenario, run_experiment
from sim.scenario import laser_failures
from sim.scenario.errors import ScenarioError
from sim.scenario.files import ScenarioFile, scenario_from_mapping
from sim.scenario.laser_failures import laser_cuts
from sim.scenario.modes import mode_of
from sim.scenario.overrides import with_overrides
from sim.scenario.schedule import schedule_of
from sim.scenario.times import span_ns
from sim.scenario.topology import build_topology, torus_cables

TORUS: dict[str, Any] = {
    "members": [f"n{row}-{column}" for row in range(5) for column in range(10)],
    "cables": torus_cables(5, 10, "1ms"),
    "duration": "1000s",
}
"""Scenario keys for a mesh with 100 links."""

RING: dict[str, Any] = {
    "members": ["a", "b", "c"],
    "cables": [{"between": list(pair)} for pair in ("ab", "bc", "ca")],
    "duration": "8s",
}

SKY: dict[str, Any] = {
    "constellation": "D:4000:60:24/4/1",
    "stations": ["London", "Tokyo"],
    "duration": "2s",
}


def built(base, **keys):
    scenario = scenario_from_mapping({"name": "lasers", **base, **keys})
    return scenario, build_topology(scenario, Path())


def failed(run, seed):
    return {cut.between for _, cut in laser_cuts(*run, seed)}


def test_a_share_is_exact_and_contains_every_smaller_one():
    scenario, topology = built(TORUS)
    sets = [
        failed((with_overrides(scenario, [("laser_failures.share", share)]), topology), 1)
        for share in ("0", "0.05", "0.3", "1")
    ]
    assert [len(each) for each in sets] == [0, 5, 30, 100]
    assert all(smaller < larger for smaller, larger in pairwise(sets))


def test_every_link_is_equally_likely_to_be_in_the_share():
    run = built(TORUS, laser_failures={"share": 0.3})
    sets = [failed(run, seed) for seed in range(150)]
    counts = [sum(link in each for each in sets) for link in run[1].links_during(0, 1)]
    assert max(abs(count - 45) for count in counts) < 4 * sqrt(150 * 0.3 * 0.7)


def test_links_that_begin_later_fail_with_the_probability_of_the_share():
    contacts = [{"between": each["between"], "from": "9s"} for each in TORUS["cables"]]
    run = built(TORUS, cables=[], contacts=contacts, laser_failures={"share": 0.3})
    assert mean(len(failed(run, seed)) for seed in range(40)) == pytest.approx(30, abs=3)


def test_times_to_failure_and_repair_are_exponential_with_the_given_means():
    """The authority is SciPy's Kolmogorov-Smirnov test. First outages are never cut short."""
    run = built(TORUS, laser_failures={"mttf": "30s", "mttr": "10s"})
    outages = defaultdict(list)
    for at, cut in laser_cuts(*run, 1):
        outages[cut.between].append((at / SECOND, span_ns(cut.lasting) / SECOND))
    firsts = [own[:11] for own in outages.values()]
    repairs = [length for own in firsts for _, length in own]
    lives = [b - a - length for own in firsts for (a, length), (b, _) in pairwise(own)]
    assert kstest(repairs, "expon", args=(0, 10)).pvalue > 0.01
    assert kstest(lives, "expon", args=(0, 30)).pvalue > 0.01


@pytest.mark.parametrize(
    ("keys", "after_s", "share"),
    [
        ({"mttr": "10s"}, 0, 0.25),
        ({"mttr": "10s"}, 29, 0.25),
        ({}, 0, 0),
        ({}, 29, 1 - exp(-29 / 30)),
    ],
)
def test_the_share_that_is_down_follows_from_the_times(keys, after_s, share):
    run = built(TORUS, duration="35s", laser_failures={"mttf": "30s", "at": "5s", **keys})
    now = run[0].start + (5 + after_s) * SECOND
    cuts = (each for seed in range(20) for each in laser_cuts(*run, seed))
    down = sum(at <= now < at + span_ns(cut.lasting or "1d") for at, cut in cuts)
    assert down / 2000 == pytest.approx(share, abs=0.035)


@pytest.mark.long
def test_only_lasers_fail_and_the_same_ones_whatever_the_rule_and_the_traffic(tmp_path):
    (tmp_path / "rule.py").write_text("def wait(view, here, destination):\n    return None\n")
    run = built(SKY, laser_failures={"share": 0.5})
    keys = {"link": {"routing": "rule.py:wait"}, "packets": [{"count": 3, "at": "1s"}]}
    other = scenario_from_mapping({"name": "x", **SKY, **keys, "laser_failures": {"share": 0.5}})
    assert failed(run, 1) == failed((other, build_topology(other, tmp_path)), 1) != failed(run, 2)
    everything = failed(built(SKY, laser_failures={"share": 1}), 1)
    assert everything and not {"London", "Tokyo"} & {name for link in everything for name in link}


@pytest.mark.long
@pytest.mark.parametrize(
    ("driver", "mode"),
    [("heap", "paths"), ("heap", "packets"), ("heap", "flows"), ("heap", "full"), ("full", "full")],
)
def test_every_mode_and_driver_loses_the_packets_of_failed_links(driver, mode):
    flows = [{"count": 1, "at": at, "pairs": [["a", "b"]], "lifetime": "2s"} for at in ("2s", "4s")]
    scenario, _ = built(RING, mode=mode, packets=flows, laser_failures={"share": 1, "at": "3s"})
    outcome = run_experiment(ScenarioFile(Path("ring.toml"), "", scenario), driver, 1)
    assert [packet.arrived_at is not None for packet in outcome.packets] == [True, False]
    assert [event.what for event in outcome.happened] == ["cut"] * 3


def test_the_emulator_has_the_same_failures():
    run = built(RING, laser_failures={"share": 0.34})
    (faults,) = faults_over_time(*run, 1, "abc".index).values()
    assert {("abc"[a], "abc"[b]) for a, b in faults.cuts} == failed(run, 1) != set()


def test_no_laser_fails_after_the_recovery():
    liveness = {"at": "4s", "within": "4s"}
    run = built(RING, liveness=liveness, laser_failures={"mttf": "0.1s", "mttr": "0.1s"})
    last = max(step.at for step in schedule_of(*run, 1) if step.is_random)
    assert 3 * SECOND < last - run[0].start < 4 * SECOND


def test_failures_between_contacts_get_no_warning():
    contacts = [{"between": ["a", "b"], "from": "7s"}]
    failures = {"mttf": "1s", "mttr": "1s"}
    scenario, _ = built(RING, cables=[], contacts=contacts, laser_failures=failures)
    outcome = run_experiment(ScenarioFile(Path("ring.toml"), "", scenario), "heap", 1)
    assert outcome.happened and not outcome.warnings


@pytest.mark.long
def test_a_script_that_outruns_the_failures_is_warned():
    with Simulation(RING | {"laser_failures": {"mttf": "1h"}, "sample_every": "1h"}) as mesh:
        mesh.run_for("11m")
        mesh.finish()
        assert any("no laser has failed after 608 s" in each for each in mesh.warnings)


@pytest.mark.parametrize(
    ("failures", "message"),
    [
        ({}, "give either share"),
        ({"share": 0, "mttf": "1s"}, "give either share"),
        ({"share": 0.1, "mttr": "1s"}, "never repaired"),
        ({"share": 15}, "<= 1"),
        ({"mttf": "0s"}, "above 0"),
        ({"mttf": "1s", "mttr": ""}, "mttr"),
        ({"share": 0.1, "at": "8s"}, "must begin before the end"),
    ],
)
def test_keys_that_describe_no_model_are_refused(failures, message):
    with pytest.raises(ScenarioError, match=message):
        built(RING, laser_failures=failures)


def test_a_mesh_without_links_and_too_many_failures_are_refused(monkeypatch):
    with pytest.raises(ScenarioError, match="no two satellites have a link"):
        failed(built(RING, cables=[], laser_failures={"share": 0.5}), 1)
    monkeypatch.setattr(laser_failures, "LASER_FAILURES_MAX", 10)
    with pytest.raises(ScenarioError, match="more than 10 times"):
        failed(built(RING, laser_failures={"mttf": "1ms", "mttr": "1ms"}), 1)


@pytest.mark.long
def test_a_lattice_of_dormant_nodes_is_refused():
    lattice = {"link": {"isl": "lattice"}, "node": {"whole": "reached"}}
    run = built(SKY, constellation="starlink-1", **lattice, laser_failures={"share": 0.1})
    with pytest.raises(ScenarioError, match="laser_failures needs"):
        failed(run, 1)


@pytest.mark.long
def test_a_script_reads_its_links_and_its_sky_in_the_fastest_mode(tmp_path):
    script = tmp_path / "reader.py"
    script.write_text(f"""
SCENARIO = {SKY!r}

async def experiment(mesh):
    await mesh.run_for(1)
    edges = sorted(tuple(sorted(edge)) for edge in mesh.sky.graph().edges)
    mesh.claim(mesh.links() == edges, "the links are those of the sky")
    lasers = [edge for edge in edges if not set(edge) & set(mesh.stations)]
    mesh.claim(mesh.links(lasers_only=True) == lasers != edges, "stations can be left out")
""")
    document = open_scenario(str(script))
    assert mode_of(document.scenario, tmp_path, "heap") == "paths"
    outcome = run_experiment(document, "heap", 1)
    assert (outcome.claims, outcome.broken) == (2, ())


@pytest.mark.parametrize(
    ("keys", "has_estimate"),
    [
        ({"packets": [{"count": 3}]}, True),
        ({"script": "mine.py"}, False),
        ({"jobs": [{"from": "a", "to": "a", "shards": 1, "at": "7s"}]}, False),
    ],
)
def test_the_progress_line_estimates_only_work_that_it_knows(monkeypatch, keys, has_estimate):
    lines = []
    monkeypatch.setattr(progress, "live_progress", lambda show: nullcontext(lines.append(show())))
    with progress.run_progress(*built(RING, **keys), "full"):
        assert "0 of 8 s" in lines[0] and ("left" in lines[0]) == has_estimate
