"""Tests of scenarios with large files, unequal nodes and published outputs, and of their chart."""

from pathlib import Path
from typing import Any

import pytest

from protocols.cid import cid_of
from protocols.types import SECOND
from sim.engine import repeated_bytes
from sim.engine.blob_store import MemoryBlobStore
from sim.engine.repeated_bytes import HASHED_BYTES_MAX, RepeatedBytes, modelled_bytes
from sim.fuzz.cluster import CLUSTER_FIRST_SEED, UNPAIRED_DEADLINE_S
from sim.fuzz.generator import generate_scenario
from sim.outcomes import shard_runs
from sim.outcomes.outcome import Outcome, ShardRun
from sim.report.node_timeline import NODES_MAX, bars_of, node_timeline
from sim.report.plotting import TimeAxis, svg_of
from sim.scenario.driver_support import check_supported
from sim.scenario.errors import ScenarioError
from sim.scenario.files import parse_scenario, to_toml
from tests.sim.modes.drawn_traffic import run_in, scenario_with
from tests.sim.sample_workloads import DRIVERS, JOB, PAIR, THIN
from tests.sim.script_bodies import run


def seconds_of(runs: Any) -> list[float]:
    return [round((each.ended_at - each.started_at) / SECOND, 1) for each in runs]


def test_files_of_gigabytes_are_moved_without_being_hashed(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(repeated_bytes, "_cid_of_repeated", hash_only_small_files)
    sizes = {"model_bytes": 1_100_000_000, "output_bytes": 100_000_000, "guardians": 1}
    publish = {"do": "publish", "from": "b", "name": "x", "size_bytes": 1 << 30, "at": "1s"}
    keys = {"duration": "15s", "jobs": [JOB | sizes | {"on": "b"}], "timeline": [publish]}
    outcome = run_in("flows", PAIR | keys)
    assert outcome.jobs[0].status == "completed"
    assert 1.19e9 < outcome.counters["flow_bytes"] < 1.21e9


def hash_only_small_files(data: RepeatedBytes) -> str:
    assert len(data) < 1_000_000
    return cid_of(data[:])


@pytest.mark.long
def test_a_changed_piece_of_an_unhashed_file_is_detected():
    size = HASHED_BYTES_MAX + 8
    cid = MemoryBlobStore().put(modelled_bytes(b"abcdefgh", size, hashed_max=0))
    for pattern, code in ((b"abcdefgh", "stored"), (b"abcdefg!", "hash-mismatch")):
        assert MemoryBlobStore().write(cid, 0, RepeatedBytes(pattern, size), size) == code


@pytest.mark.long
@pytest.mark.parametrize("driver", DRIVERS)
def test_a_shard_goes_to_the_node_that_is_large_enough(tmp_path: Path, driver: Any):
    hardware = [{"nodes": "b", "slots": 2, "memory_mb": 900}, {"nodes": "*b", "speed": 0.25}]
    jobs = [JOB | {"cores": 2, "user": "ann"}, JOB | {"memory_mb": 800, "at": "7s"}]
    keys = {"node": {"memory_mb": 500}, "hardware": hardware, "jobs": jobs, "duration": "13s"}
    outcome = run(tmp_path, "pass", driver, **PAIR, **keys)
    assert [job.shards[0].holder for job in outcome.jobs] == ["b", "b"]
    assert all(job.ended_at - job.submitted_at >= 4 * SECOND for job in outcome.jobs)


def test_a_shard_may_be_longer_than_a_day():
    job = JOB | {"estimate_s": 200_000.0, "deadline_s": 900_000.0}
    keys = {"members": ["a"], "node": {"speed": 100_000.0}, "duration": "6s", "jobs": [job]}
    assert seconds_of(run_in("full", keys).runs) == [2.0]


@pytest.mark.long
def test_a_job_takes_the_files_that_another_has_published():
    first = JOB | {"shards": 2, "on": "b", "publish": "tiles", "output_bytes": 5_000_000}
    second = {"from": "a", "to": "a", "published": "tiles/**", "estimate_s": 1.0}
    jobs = [second | {"at": "1s"}, first, second | {"at": "8s"}]
    keys = THIN | {"duration": "15s", "jobs": jobs, "liveness": {"at": "1s", "within": "14s"}}
    outcome = run_in("flows", keys | {"hardware": [{"nodes": "a", "slots": 0}]})
    ends = [(job.status, job.code, job.size) for job in outcome.jobs]
    assert ends == [("failed", "no-such-files", 0), *[("completed", "", 2)] * 2]
    assert [each.value < 1e6 for each in outcome.samples if each.metric == "link_bytes"] == [True]
    with pytest.raises(ScenarioError, match="`published` files needs a modelled client"):
        check_supported(scenario_with(keys), "full")


@pytest.mark.parametrize(
    ("keys", "cause"),
    [
        ({"hardware": [{"nodes": "c", "slots": 2}]}, r"hardware\[0\].nodes"),
        ({"hardware": [{"nodes": "a"}]}, "give slots, memory_mb or speed"),
        ({"jobs": [JOB | {"publish_copies": 2}]}, "needs a prefix in 'publish'"),
        ({"jobs": [JOB | {"published": "x"}]}, "remove `shards`"),
        ({"jobs": [JOB | {"shards": 0}]}, "a number >= 1"),
    ],
)
def test_keys_that_cannot_take_effect_are_refused(keys: dict[str, Any], cause: str):
    with pytest.raises(ScenarioError, match=cause):
        run_in("full", PAIR | {"duration": "3s"} | keys)


@pytest.mark.long
def test_only_the_new_seeds_of_the_swarm_are_shared_clusters():
    for first, is_shared in ((0, False), (CLUSTER_FIRST_SEED, True)):
        scenarios = [generate_scenario(first + seed).scenario for seed in (1, 3, 5)]
        assert any(job.user for each in scenarios for job in each.jobs) == is_shared
        assert all(parse_scenario(to_toml(each)) == each for each in scenarios)


QUEUE = THIN | {
    "duration": "9s",
    "jobs": [JOB | {"on": "b", "shards": 2, "model_bytes": 1_000_000, "estimate_s": 2.0}],
}
"""Two shards of 2 s for one slot, whose model takes a second to arrive."""


def test_a_run_records_its_fetch_its_wait_and_its_end():
    first, second = run_in(
        "flows", QUEUE | {"timeline": [{"do": "kill", "nodes": "b", "at": "6s"}]}
    ).runs
    assert 1.0 < (first.ready_at - first.accepted_at) / SECOND < 1.3
    assert first.started_at == first.ready_at
    assert second.ready_at < second.started_at == first.ended_at
    assert (seconds_of([first]), first.code, second.code) == ([2.0], "ok", "node-killed")


def test_the_record_of_runs_is_bounded(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(shard_runs, "RUNS_MAX", 1)
    assert len(run_in("flows", QUEUE).runs) == 1


def outcome_of(*runs: ShardRun) -> Outcome:
    return Outcome("heap", 1, 0, 100 * SECOND, (), runs=runs)


def test_runs_that_overlap_get_lanes_of_their_own():
    wide = ShardRun("a", "wide", 0, 0, 1, 1, 5, "ok", slots=2)
    beside = ShardRun("a", "beside", 0, 0, 2, 2, 9, "ok")
    after = ShardRun("a", "after", 0, 3, 4, 5, 9, "ok")
    bars, _ = bars_of([[wide, beside, after]], outcome_of())
    lanes = [(bar.label, round(bar.top / bar.height)) for bar in bars[:4]]
    assert lanes == [("wide", 0), ("wide", 1), ("beside", 2), ("after", 0)]
    strips = [bar[:3] for bar in bars[4:]]
    assert strips == [("fetching", 0, 2), ("fetching", 3, 4), ("waiting", 4, 5)]


@pytest.mark.long
def test_the_chart_of_a_thousand_nodes_is_bounded():
    runs = (
        ShardRun(f"n{node}", f"job-{at}", 0, *[at * SECOND] * 3, at * SECOND + node * 10**6, "ok")
        for node in range(1, 1_001)
        for at in range(20)
    )
    (plot,) = node_timeline(outcome_of(*runs), TimeAxis.of(0, 100 * SECOND))
    svg = svg_of(plot.paint, plot.name, plot.size)
    assert f"busiest {NODES_MAX} of 1,000" in plot.note
    assert (">n1000<" in svg, ">n1<" in svg, len(svg) < 500_000) == (True, False, True)


@pytest.mark.long
@pytest.mark.parametrize(
    ("seed", "keeps_a_pair"), [(1_214_819, False), (1_814_273, False), (1_249_550, True)]
)
def test_two_copy_jobs_have_a_short_deadline_unless_an_operator_keeps_two_nodes(seed, keeps_a_pair):
    jobs = generate_scenario(seed).scenario.jobs
    deadlines = [job.deadline_s for job in jobs if job.publish_copies == 2]
    assert {each > UNPAIRED_DEADLINE_S for each in deadlines} == {keeps_a_pair}
