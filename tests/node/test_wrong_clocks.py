"""Whole nodes whose clocks differ by the full tolerance lose no message, no work and no role."""

from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from meshd.core import Publish
from meshd.scheduler.placement.load_beacon import BEACON_TTL_NS
from protocols.types import SECOND
from sim.drivers.heap.discrete_event import build_world
from sim.outcomes.result import summarize_run
from sim.scenario.actions import Skew
from sim.scenario.topology import build_topology
from tests.sim.modes.drawn_traffic import run_in, scenario_with

LINE = {
    "members": ["a", "b", "c"],
    "cables": [{"between": ["a", "b"], "light": "10ms"}, {"between": ["b", "c"], "light": "10ms"}],
}
"""Three nodes in a line."""

EITHER_END_AHEAD = pytest.mark.parametrize("ahead", ["a", "c"])


def skew(nodes: str | list[str], by: str, at: str) -> dict[str, Any]:
    return {"do": "skew", "nodes": nodes, "by": by, "at": at}


def metrics_of(duration: str, *timeline: dict[str, Any], **more: Any) -> dict[str, float]:
    keys = {**LINE, "duration": duration, "timeline": list(timeline), **more}
    return dict(summarize_run(scenario_with(keys), run_in("full", keys), 0).metrics)


def job(**keys: Any) -> dict[str, Any]:
    return {"do": "submit", "from": "a", "to": "a", "at": "5s", "shards": 3, **keys}


@pytest.mark.long
@pytest.mark.parametrize("by", ["60s", "-60s"])
@pytest.mark.parametrize("node", ["a", "b"])
def test_short_lived_packets_and_letters_arrive_while_a_clock_is_set(node: str, by: str) -> None:
    traffic = [
        {"do": word, "from": source, "to": destination, "at": f"{at_s}s", "lifetime": "2s"}
        for word in ("send", "post")
        for source, destination in ("ac", "ca")
        for at_s in (7, 40, 130)
    ]
    metrics = metrics_of("135s", skew(node, by, "5s"), *traffic)
    assert (metrics["packets_delivered"], metrics["letters_delivered"]) == (6, 6)


@pytest.mark.long
@EITHER_END_AHEAD
def test_a_job_whose_deadline_is_shorter_than_the_error_uses_every_node(ahead: str) -> None:
    """Three shards of 20 s meet a deadline of 35 s only if each node runs one."""
    metrics = metrics_of("45s", skew(ahead, "60s", "2s"), job(estimate_s=20, deadline_s=35))
    assert (metrics["shards_delivered"], metrics["shards_rerun"]) == (3, 0)


@pytest.mark.long
@pytest.mark.parametrize("by", ["5s", "60s", "-60s"])
@pytest.mark.parametrize("node", ["a", "c"])
def test_no_shard_runs_twice_because_a_clock_is_set(node: str, by: str) -> None:
    metrics = metrics_of("45s", job(estimate_s=30, guardians=3), skew(node, by, "14.5s"))
    assert (metrics["shards_delivered"], metrics["shards_rerun"]) == (3, 0)


@EITHER_END_AHEAD
def test_a_standing_job_takes_just_the_files_published_after_its_start(ahead: str) -> None:
    metrics = metrics_of(
        "30s",
        skew(ahead, "60s", "2s"),
        {"do": "publish", "from": "c", "name": "early", "at": "4s"},
        {"do": "standing", "from": "a", "on": ["c"], "at": "8s"},
        {"do": "publish", "from": "c", "name": "late-1", "at": "12s"},
        {"do": "publish", "from": "c", "name": "late-2", "at": "14s"},
    )
    assert metrics["note.standing-result"] == 2


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize(("nodes", "by"), [("c", "60s"), ("c", "-60s"), (["b", "c"], "60s")])
def test_an_announced_outage_costs_no_work_and_no_life(nodes: str | list[str], by: str) -> None:
    outage = {"do": "outage", "nodes": "c", "at": "200s", "warning": "190s", "for": "30s"}
    work = job(at="20s", shards=21, estimate_s=25, guardians=1)
    metrics = metrics_of("330s", skew(nodes, by, "2s"), outage, work)
    assert (metrics["shards_delivered"], metrics["shards_rerun"]) == (21, 0)
    assert "note.node-gone" not in metrics


@pytest.mark.long
@pytest.mark.parametrize("by", ["60s", "-60s"])
@pytest.mark.parametrize("node", ["ground", "sat"])
def test_a_job_crosses_passes_under_a_wrong_clock(node: str, by: str) -> None:
    passes = [(0, 5), (20, 25), (40, 45)]
    metrics = metrics_of(
        "50m",
        skew(node, by, "2s"),
        {"do": "drain", "nodes": "ground", "at": "10s"},
        job(
            at="130s", shards=2, estimate_s=700, deadline_s=7200, to="ground", **{"from": "ground"}
        ),
        members=["ground", "sat"],
        cables=[],
        contacts=[
            {"between": ["ground", "sat"], "from": f"{begin}m", "to": f"{end}m"}
            for begin, end in passes
        ],
    )
    assert (metrics["shards_delivered"], metrics["shards_rerun"]) == (2, 0)
    assert "note.node-gone" not in metrics


@pytest.mark.parametrize(
    ("skews", "is_waived"),
    [
        ([Skew(nodes=("a",), by="60s")], False),
        ([Skew(nodes=("a",), by="-60s")], False),
        ([Skew(nodes=("a",), by="31s"), Skew(nodes=("c",), by="-30s")], True),
        ([Skew(nodes=("a",), by="59.95s", drift_ppm=20_000)], True),
    ],
)
def test_invariants_excuse_clocks_only_beyond_the_tolerance(
    skews: list[Skew], is_waived: bool
) -> None:
    scenario = scenario_with({**LINE, "duration": "10s"})
    world = build_world(scenario, build_topology(scenario, Path()), 1)
    for each in skews:
        world.injector.table[Skew](each)
    world.run_for(5 * SECOND)
    assert {"clock" in host.waived for host in world.hosts.values()} == {is_waived}


@pytest.mark.parametrize("ahead", ["a", "b"])
def test_a_neighbours_beacon_has_its_true_age(ahead: str) -> None:
    scenario = scenario_with({**LINE, "duration": "30s"})
    world = build_world(scenario, build_topology(scenario, Path()), 1)
    world.run_for(2 * SECOND)
    world.injector.table[Skew](Skew(nodes=(ahead,), by="60s"))
    world.run_for(2 * SECOND)
    busy = replace(world.hosts["b"].config.work.idle, queued=3)
    world.inject(world.hosts["b"], Publish(busy, BEACON_TTL_NS))
    world.run_for(20 * SECOND)
    now = world.hosts["a"].local_time(world.now)
    beacon, issued_at = world.node("a").scheduler.loads.view(now)[world.hosts["b"].id]
    assert beacon.queued == 3 and now - issued_at == pytest.approx(20 * SECOND, abs=1_000_000)
