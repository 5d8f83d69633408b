"""Tests that the `flows` mode gives jobs the outcomes of the `full` mode, within a tolerance.

A job's status, error code and number of replaced shards must be the same.
"""

from pathlib import Path
from random import Random
from typing import Any

import pytest

from meshd.core import BlobWanted
from protocols.bounds import CHUNK_BYTES_MAX
from protocols.cid import cid_of
from protocols.types import HOUR, SECOND
from sim.drivers.heap.discrete_event import build_world
from sim.engine.blob_store import MemoryBlobStore
from sim.engine.flow_arcs import Subflow
from sim.engine.flow_rates import share_fairly
from sim.engine.repeated_bytes import RepeatedBytes
from sim.outcomes.outcome import Outcome
from sim.outcomes.result import result_rows, summarize_run
from sim.scenario.errors import ScenarioError
from sim.scenario.modes import mode_of
from sim.scenario.topology import build_topology
from tests.sim.modes.drawn_traffic import run_in, scenario_with

TIME_SHARE = 0.05
"""The relative tolerance for a job's time."""

TIME_NS = SECOND // 4
"""The absolute part of the tolerance for a job's time."""

BYTES_SHARE = 0.10
"""The tolerance for the total bytes that all links have carried."""


def job(size_bytes: int, shards: int, **keys: Any) -> dict[str, Any]:
    """Return a job that node `a` submits at 3 s, whose time is nearly all spent on its inputs."""
    ends = {"from": "a", "to": "a", "at": "3s", "estimate_s": 0.1}
    return {**ends, "input_bytes": size_bytes, "shards": shards, "guardians": 1, **keys}


def uplink(size_bytes: int, shards: int, **keys: Any) -> dict[str, Any]:
    """Return a scenario in which a station's only link, at 8 Mb/s, leads to a ring of workers."""
    return {
        "constellation": "D:8000:0:4/1/0",
        "stations": ["a=0,0"],
        "link": {"ground_rate_bps": 8e6, "antennas": 1},
        "duration": "60s",
        "jobs": [job(size_bytes, shards)],
        **keys,
    }


def fault(do: str, nodes: str, **keys: Any) -> dict[str, Any]:
    """Return the timeline of a fault that lasts for 4 s from the middle of a transfer."""
    return {"timeline": [{"at": "6.5s", "do": do, "nodes": nodes, "for": "4s", **keys}]}


def setting(satellites: int, shards: int, epoch: str, duration: str) -> dict[str, Any]:
    """Return a scenario in which a satellite sets 13 s after `epoch`, before its input is whole."""
    return {
        "constellation": f"D:1500:0:{satellites}/1/0",
        "stations": ["a=0,0"],
        "link": {"ground_rate_bps": 8e6, "min_elevation_deg": 10},
        "epoch": f"2026-01-01T{epoch}Z",
        "duration": duration,
        "sample_every": "30s",
        "jobs": [job(16_000_000 // min(2, shards), shards, deadline_s=8_000)],
    }


CASES = {
    "one flow": uplink(8_000_000, 1),
    "shared bottleneck": uplink(3_000_001, 4),
    "source crashes": uplink(8_000_000, 1, **fault("kill", "a")),
    "worker crashes": uplink(8_000_000, 1, **fault("kill", "holder")),
    "outage": uplink(8_000_000, 1, **fault("outage", "a")),
    "pause": uplink(8_000_000, 1, **fault("pause", "a")),
    "slower link": uplink(8_000_000, 1, **fault("disturb", "a", rate=0.25)),
    "full disk": uplink(8_000_000, 1, **fault("fill-disk", "s-*")),
    "contact ends before a gap": setting(1, 1, "13:47:35", "110m"),
    "contact ends in a handover": setting(8, 4, "12:13:10", "60s"),
    "long and fast": uplink(20_000_000, 2, link={"ground_rate_bps": 1e9, "antennas": 2}),
}
"""Scenario keys by the name of what happens to the transfers."""


def job_ns(outcome: Outcome) -> int:
    (ended,) = outcome.jobs
    assert ended.ended_at is not None
    return ended.ended_at - ended.submitted_at


def ending(outcome: Outcome) -> tuple[str, str, int]:
    (ended,) = outcome.jobs
    return ended.status, ended.code, ended.replaced


def link_bytes(outcome: Outcome) -> float:
    return sum(sample.value for sample in outcome.samples if sample.metric == "link_bytes")


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("case", CASES)
def test_job_ends_as_it_does_piece_by_piece(case: str) -> None:
    full = run_in("full", CASES[case])
    flows = run_in("flows", CASES[case])
    assert abs(job_ns(flows) - job_ns(full)) <= TIME_SHARE * job_ns(full) + TIME_NS
    assert ending(flows) == ending(full)
    if case == "contact ends before a gap":  # A share of the gap would hide a loss of progress.
        assert job_ns(full) > HOUR
        assert abs(job_ns(flows) - job_ns(full)) <= SECOND
    assert flows.jobs[0].status == "completed"
    assert link_bytes(flows) == pytest.approx(link_bytes(full), rel=BYTES_SHARE)
    assert flows.counters["flow_bytes"] > CASES[case]["jobs"][0]["input_bytes"] / 3


@pytest.mark.long
def test_link_on_which_a_piece_delays_control_messages_for_seconds_keeps_its_packets() -> None:
    keys = uplink(1_000_000, 1, link={"ground_rate_bps": 200e3})
    assert run_in("flows", keys).trace_hash == run_in("full", keys).trace_hash


@pytest.mark.long
@pytest.mark.extended
def test_job_that_competes_with_its_guardians_on_several_paths_is_within_a_fifth() -> None:
    keys = {
        "constellation": "D:4000:60:24/4/1",
        "stations": ["a=51,0", "b=35,139", "c=-33,151"],
        "link": {"min_elevation_deg": 5.0, "ground_rate_bps": 20e6, "isl_rate_bps": 1e9},
        "node": {"roster": "all"},
        "duration": "20s",
        "jobs": [job(18_000_000, 1, guardians=3)],
    }
    assert job_ns(run_in("flows", keys)) == pytest.approx(job_ns(run_in("full", keys)), rel=0.2)


CABLES = {
    "members": ["a", "b", "c"],
    "cables": [{"between": ["a", "b"]}, {"between": ["b", "c"]}],
    "duration": "5s",
}
"""Scenario keys for three nodes in a line."""


def test_flow_ends_when_a_bit_of_its_blob_flips() -> None:
    scenario = scenario_with(CABLES)
    world = build_world(scenario, build_topology(scenario, Path()), 1, "flows")
    cid = world.store("a", RepeatedBytes(b"abcdefgh", 20_000_000))
    world.run_for(3 * SECOND)
    world.inject(world.host("c"), BlobWanted(cid, world.host("a").id, 10 * SECOND))
    assert world.flows is not None
    while not world.flows.moved_bytes:
        world.run_for(SECOND // 1_000)
        world.flows.settle()
    world.injector.damage(world.host("a"), cid)
    world.run_for(2 * SECOND)
    assert world.host("c").blobs.size(cid) is None and world.node("c").blobs.progress(cid) is None
    assert world.node("a").blobs.pins.damaged_count == 1


def test_flow_is_counted_for_the_ledger_and_in_the_traffic_of_each_link() -> None:
    scenario = scenario_with(CABLES)
    world = build_world(scenario, build_topology(scenario, Path()), 1, "flows")
    data = Random(1).randbytes(1_000_000)
    cid = world.store("a", data)
    world.run_for(3 * SECOND)
    world.inject(world.host("c"), BlobWanted(cid, world.host("a").id, 10 * SECOND))
    world.run_for(SECOND)
    assert world.host("c").blobs.get(cid) == data
    assert world.flows is not None
    assert world.flows.moved_bytes == len(data) - CHUNK_BYTES_MAX
    assert world.node("c").blobs.pins.take_byte_hops(cid) == pytest.approx(2 * len(data), abs=100)
    sent = [link.sent_bytes(0, world.now) for link in world.links.all_links]
    assert sent == pytest.approx([len(data)] * 2, rel=0.02)


@pytest.mark.long
def test_report_says_that_flows_were_used_and_a_seed_gives_one_trace() -> None:
    keys = {**CABLES, "jobs": [job(1_000_000, 3)]}
    outcome = run_in("flows", keys)
    result = summarize_run(scenario_with(keys), outcome, 1.0)
    assert result.mode == "flows"
    assert result.metrics["flow_bytes"] > 0
    assert "MB moved as flows" in dict(result_rows(result, outcome))["mode"]
    assert run_in("flows", keys).trace_hash == outcome.trace_hash
    assert "flow_bytes" not in run_in("auto", keys).counters


@pytest.mark.parametrize(
    ("keys", "driver", "message"),
    [({"link": {"loss": 0.1}}, "heap", "cannot model link.loss"), ({}, "real", "whole daemons")],
)
def test_what_flows_cannot_model_is_refused(
    keys: dict[str, Any], driver: str, message: str
) -> None:
    with pytest.raises(ScenarioError, match=message):
        mode_of(scenario_with({**CABLES, **keys, "mode": "flows"}), Path(), driver)


@pytest.mark.parametrize("seed", range(20))
def test_every_subflow_is_at_its_limit_or_the_fastest_on_a_full_arc(seed: int) -> None:
    """This is the bottleneck condition for max-min fairness (Bertsekas and Gallager, 6.5.2)."""
    rng = Random(seed)
    capacities: dict[Any, float] = {arc: rng.uniform(1, 10) for arc in range(6)}
    subflows = [Subflow(rng.sample(list(capacities), 2), 1, rng.uniform(0.1, 3)) for _ in range(12)]
    share_fairly(subflows, capacities.items())
    rates = {arc: [each.rate for each in subflows if arc in each.arcs] for arc in capacities}
    assert all(sum(rates[arc]) <= capacities[arc] + 1e-9 for arc in capacities)
    for each in subflows:
        full = [arc for arc in each.arcs if sum(rates[arc]) > capacities[arc] - 1e-9]
        assert each.rate == each.limit or any(each.rate > max(rates[arc]) - 1e-9 for arc in full)


@pytest.mark.parametrize(
    ("last", "code"), [(b"12345678", "stored"), (b"12345679", "hash-mismatch")]
)
def test_blob_of_compact_pieces_is_still_verified(last: bytes, code: str) -> None:
    size = 600_003
    cid = cid_of(RepeatedBytes(b"12345678", size)[:])
    store = MemoryBlobStore()
    assert store.write(cid, 0, RepeatedBytes(b"12345678", 4_096), size) == "partial"
    assert store.write(cid, 4_096, RepeatedBytes(last, size - 4_096), size) == code
