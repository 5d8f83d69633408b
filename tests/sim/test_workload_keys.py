"""Tests of Poisson arrivals, of jobs with priorities, outputs and fixed nodes, and of transfers."""

import math
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from protocols.types import SECOND
from sim.scenario.draws import do_seeds_matter
from sim.scenario.errors import ScenarioError
from sim.scenario.files import parse_scenario, to_toml
from sim.scenario.overrides import with_overrides
from sim.scenario.schedule import schedule_of
from sim.scenario.topology import build_topology
from tests.sim.modes.drawn_traffic import run_in, scenario_with
from tests.sim.sample_workloads import DRIVERS, JOB, PAIR, THIN
from tests.sim.script_bodies import run

POISSON = {"count": 2_000, "rate_hz": 4.0, "arrivals": "poisson", "at": "0s"}
BOTH_WAYS = {"pairs": [["a", "b"], ["b", "a"]]}


def times_s(keys: dict[str, Any], seed: int = 1, warn: Any = print) -> list[float]:
    """Return the times of all actions of the node `a`."""
    scenario = scenario_with(PAIR | {"duration": "1h"} | keys)
    steps = schedule_of(scenario, build_topology(scenario, Path()), seed, warn)
    return [(step.at - scenario.start) / SECOND for step in steps if step.action.source == "a"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("table", "keys", "rate_hz"),
    [
        ("packets", BOTH_WAYS, 2.0),
        ("letters", BOTH_WAYS, 2.0),
        ("jobs", JOB, 4.0),
        ("timeline", JOB | {"do": "submit"}, 4.0),
    ],
)
def test_the_gaps_of_poisson_arrivals_are_exponential(table: str, keys: Any, rate_hz: float):
    flow = {table: [keys | POISSON]}
    times = times_s(flow)
    gaps = sorted(b - a for a, b in pairwise([0.0, *times]))
    distances = [abs(1 - math.exp(-rate_hz * gap) - n / len(gaps)) for n, gap in enumerate(gaps)]
    assert max(distances) < 1.63 / math.sqrt(len(gaps))  # Kolmogorov-Smirnov at the 1% level
    assert times == times_s(flow) != times_s(flow, seed=2)
    scenario = scenario_with(PAIR | {"duration": "1h"} | flow)
    assert do_seeds_matter(scenario) and parse_scenario(to_toml(scenario)) == scenario


def test_periodic_jobs_stop_at_the_end_with_a_warning():
    warnings: list[str] = []
    jobs = {"duration": "7s", "jobs": [JOB | {"count": 9, "rate_hz": 0.5}]}
    assert times_s(jobs, warn=warnings.append) == [2, 4, 6]
    assert [line.partition(" are")[0] for line in warnings] == ["jobs[0]: only 3 of 9"]


def test_poisson_packets_are_the_same_in_every_mode():
    keys = PAIR | {"duration": "6s", "packets": [BOTH_WAYS | POISSON | {"at": "2s"}]}
    outcomes = [run_in(mode, keys) for mode in ("paths", "packets", "full", "flows")]
    sent = {tuple((each.source, each.sent_at) for each in run.packets) for run in outcomes}
    assert len(sent) == 1
    assert f"only {len(sent.pop())} of 2,000" in "".join(outcomes[0].warnings)


@pytest.mark.parametrize(
    ("keys", "cause"),
    [
        ({"count": 2}, "add `rate_hz`"),
        ({"rate_hz": 2}, "add `count`"),
        ({"arrivals": "poisson"}, "need `count` and `rate_hz`"),
        (POISSON | {"arrivals": "poison"}, "did you mean"),
        (POISSON | {"id": "x"}, "one job"),
        ({"on": []}, "at least one node"),
        ({"on": "c"}, r"jobs\[0\].on"),
        ({"priority": 10}, "<= 9"),
        ({"output_bytes": 100, "varying": True}, "not both"),
    ],
)
def test_a_job_with_keys_that_do_not_fit_is_refused(keys: dict[str, Any], cause: str):
    with pytest.raises(ScenarioError, match=cause):
        times_s({"jobs": [JOB | keys]})


@pytest.mark.parametrize("driver", DRIVERS)
def test_on_a_fixed_node_the_job_of_higher_priority_overtakes(tmp_path: Path, driver: Any):
    body = """
        await mesh.run_until(3)
        for priority in (0, 9):
            await mesh.submit("a", "a", shards=1, estimate_s=1, on="b", priority=priority)
    """
    first = JOB | {"on": ["b"], "estimate_s": 3.0}
    jobs = run(tmp_path, body, driver, **PAIR, duration="10s", jobs=[first]).jobs
    assert [job.shards[0].holder for job in jobs] == ["b"] * 3
    assert [job.job for job in sorted(jobs, key=lambda job: job.ended_at)] == [
        "job-1",
        "job-3",
        "job-2",
    ]


@pytest.mark.parametrize("mode", ["full", "flows"])
def test_an_output_takes_the_time_of_its_size(mode: str):
    jobs = [JOB | {"on": "b", "output_bytes": 3_000_000}]
    (job,) = run_in(mode, THIN | {"duration": "10s", "jobs": jobs}).jobs
    # The model and the input take 0.11 s, the run 1 s and the output 3 s.
    assert 4.11 < (job.ended_at - job.submitted_at) / SECOND < 4.6


@pytest.mark.long
def test_each_call_of_a_script_draws_its_own_arrivals(tmp_path: Path):
    body = """
        await mesh.run_until(2)
        for _ in range(2):
            await mesh.submit("a", "a", shards=1, count=3, rate_hz=5, arrivals="poisson")
    """
    assert len({job.submitted_at for job in run(tmp_path, body, **PAIR, duration="6s").jobs}) == 6


@pytest.mark.long
@pytest.mark.parametrize("driver", DRIVERS)
def test_a_transfer_arrives_with_its_last_byte(tmp_path: Path, driver: Any):
    body = """
        await mesh.run_until(2)
        name = await mesh.transfer("a", "b", 3_000_000)
        await mesh.run_until(8)
        done = await mesh.letter(name)
        mesh.claim(done.state == "ok", "it is acknowledged")
        mesh.measure("took_s", (done.arrived_at - done.posted_at) / 1e9)
    """
    outcome = run(tmp_path, body, driver, **(PAIR if driver == "real" else THIN), duration="8s")
    assert driver == "real" or 3 < outcome.measured["took_s"] < 3.3


@pytest.mark.long
@pytest.mark.parametrize("rates_bps", [(2e6,), (100e6, 2e6)])
def test_a_transfer_that_queues_for_long_is_sent_once(tmp_path: Path, rates_bps: tuple[float, ...]):
    """10 MB take 40 s at 2 Mb/s, which is four times the wait for a letter's receipt."""
    members = list("abc"[: len(rates_bps) + 1])
    hops = zip(pairwise(members), rates_bps, strict=True)
    cables = [{"between": list(ends), "rate_bps": rate_bps} for ends, rate_bps in hops]
    body = f"""
        await mesh.run_until(4)
        name = await mesh.transfer("a", "{members[-1]}", 10_000_000)
        await mesh.run_for(42)
        mesh.claim((await mesh.letter(name)).state == "ok", "it takes at most 5% over the ideal")
    """
    run(tmp_path, body, members=members, contacts=[], cables=cables, duration="46s")


def test_a_transfer_fails_if_a_part_expires(tmp_path: Path):
    body = """
        await mesh.run_until(2)
        name = await mesh.transfer("a", "b", 3_000_000, lifetime=1)
        mesh.claim((await mesh.letter(name)).state == "sending", "it is under way")
        await mesh.run_until(30)
        done = await mesh.letter(name)
        mesh.claim(done.state not in ("ok", "sending") and not done.arrived_at, "it has failed")
    """
    run(tmp_path, body, **THIN, duration="30s")


@pytest.mark.parametrize("size", ["0", "10**15 + 1", "1e6"])
def test_a_transfer_of_an_impossible_size_is_refused(tmp_path: Path, size: str):
    with pytest.raises(ScenarioError, match="from 1 to 1,000,000,000,000,000,"):
        run(tmp_path, f'await mesh.transfer("a", "b", {size})')


def test_the_recovery_check_accepts_outputs_of_a_given_size():
    jobs = [JOB | {"output_bytes": 5_000, "stages": 2, "gather": True, "checkpoint_s": 0.4}]
    keys = {"duration": "20s", "jobs": jobs, "liveness": {"at": "3s", "within": "15s"}}
    outcome = run_in("full", PAIR | keys)
    assert (outcome.broken, outcome.jobs[0].status) == ((), "completed")


def test_every_optional_key_can_be_overridden():
    changes = [("node.start_charge", "0.75"), ("jobs[0].priority", "7")]
    given = scenario_with(PAIR | {"duration": "20s", "jobs": [JOB], "node": {"craft": "odc"}})
    changed = with_overrides(given, changes)
    assert (changed.node.start_charge, changed.jobs[0].priority) == (0.75, 7)
