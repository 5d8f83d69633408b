"""Tests that placement uses the speeds that nodes declare, and learns those that they do not."""

from random import Random
from statistics import median

import pytest

from meshd.cluster.cluster import Cluster
from meshd.host.config import load_config
from meshd.routing.plan_router import PlanRouter
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.placement import speed_fit
from meshd.scheduler.placement.node_loads import LoadTable
from meshd.scheduler.placement.speeds import NodeSpeeds
from meshd.scheduler.power.solar_supply import AMPLE_POWER
from protocols.errors import InputError
from protocols.job import Bid
from protocols.jobspec import JobSpec, ShardSpec
from protocols.record import Beacon
from protocols.types import MILLISECOND, SECOND
from sim.world import World


def run_jobs(speeds, truth, jobs, sigma=0.0):
    """Report jobs that each ran one shard on every node of `truth`, which has the true speeds."""
    rng = Random(1)
    for job in jobs:
        for node, speed in truth.items():
            took_ns = round(10 * SECOND / speed * rng.lognormvariate(0, sigma))
            speeds.on_finished("work", 10 * SECOND, node, took_ns, 0, f"job-{job}")


def test_speeds_are_learned_from_noisy_runs():
    speeds = NodeSpeeds()
    truth = {f"n{number}": (0.6, 1, 2)[number % 3] for number in range(18)}
    run_jobs(speeds, truth, range(8), sigma=0.3)
    for speed in (0.6, 1, 2):
        learned = [1 / speeds.slowness(node, 0) for node in truth if truth[node] == speed]
        assert median(learned) == pytest.approx(speed, rel=0.15)


def test_a_fast_node_that_slows_down_loses_its_advantage_after_two_runs():
    speeds = NodeSpeeds()
    run_jobs(speeds, {"a": 1, "b": 1, "c": 4}, range(3))
    assert [speeds.slowness(node, 0) for node in "abc"] == [1, 1, 0.25]
    run_jobs(speeds, {"a": 1, "b": 1, "c": 1}, range(3, 5))
    assert [speeds.slowness(node, 0) for node in "abc"] == [1, 1, 1]


def test_nodes_that_ran_only_the_shorter_job_are_not_taken_for_fast():
    speeds = NodeSpeeds()
    run_jobs(speeds, {"a": 1, "b": 1}, [0] * 8)
    run_jobs(speeds, {"c": 4, "d": 4}, [1] * 8)
    assert not speeds.fit.factors


def test_one_short_shard_does_not_make_its_node_fast():
    speeds = NodeSpeeds()
    run_jobs(speeds, {"a": 1, "b": 1}, [0] * 8)
    run_jobs(speeds, {"c": 4}, [0])
    assert not speeds.fit.factors


def test_a_node_that_gets_the_exaggerated_claims_is_not_taken_for_fast():
    speeds = NodeSpeeds()
    for job in range(8):
        for node, claimed_s in (("a", 10), ("b", 11), ("c", 40 + job)):
            speeds.on_finished("work", claimed_s * SECOND, node, 10 * SECOND, 0, f"job-{job}")
    assert not speeds.fit.factors


def test_the_fit_bounds_its_nodes_and_its_factors(monkeypatch):
    monkeypatch.setattr(speed_fit, "FITTED_NODES_MAX", 2)
    fit = speed_fit.SpeedFit()
    for node in "aaabbbccc":
        fit.add(node, "job", SECOND, SECOND if node == "c" else 1_000 * SECOND)
    assert fit.factors == {"b": 1, "c": round(1 / speed_fit.FACTOR_MAX, 2)}


@pytest.mark.parametrize(("power", "wait_s"), [(None, 2), (AMPLE_POWER, 8)])
def test_a_fast_node_is_free_sooner_than_it_bids_unless_it_may_wait_for_power(power, wait_s):
    loads = LoadTable("a", PlanRouter(Cluster("a")), Cluster("a"))
    loads.on_beacon("c", Beacon(1, 0, 0, 0, 1.0, ("onnx",), power), 0)
    run_jobs(loads.speeds, {"a": 1, "b": 1, "c": 4}, range(3))
    bid = loads.corrected("c", Bid(1, "ok", (8 * SECOND,), 1.0), 0)
    assert (bid.free_ns, bid.speed) == ((wait_s * SECOND,), 4)


def test_a_shard_that_was_just_sent_delays_a_node_by_its_run_time_there():
    world = station_and_two_nodes(4.0, 4.0)
    loads = world.node("station").scheduler.loads
    far = world.host("far").id
    loads.on_sent(far, "shard", 20 * SECOND, world.now)
    assert loads.candidate(far, "onnx", far, world.now).wait_ns == 5 * SECOND


@pytest.mark.parametrize("value", ["0", "1001", "nan", "fast"])
def test_an_impossible_speed_is_refused(tmp_path, value):
    with pytest.raises(InputError, match="compute_speed"):
        load_config(tmp_path, {}, {"MESHD_COMPUTE_SPEED": value})


def station_and_two_nodes(declared, true):
    """Return a station with a node of speed 1, and a node that is 1 ms farther away."""
    world = World(1, start=1_000 * SECOND)
    world.add("station", work=WorkPolicy(0))
    world.add("near", work=WorkPolicy(1))
    world.add("far", work=WorkPolicy(1, speed=declared), speed=true)
    world.start()
    world.connect("station", "near", 5 * MILLISECOND)
    world.connect("station", "far", 6 * MILLISECOND)
    world.run_for(3 * SECOND)
    return world


def job_seconds(world, shards):
    """Run a job with shards of 20 s, and return how long it took."""
    own = tuple(ShardSpec(command=(str(world.now), str(number))) for number in range(shards))
    job = world.submit("station", JobSpec("work", "onnx", own, estimate_s=20.0, guardians=1))
    world.run_for((40 * shards + 5) * SECOND)
    row = world.node("station").scheduler.find(job).row
    return round((row.ended_at - row.submitted_at) / SECOND)


def test_a_node_that_is_declared_fast_gets_the_shards():
    assert job_seconds(station_and_two_nodes(4.0, 4.0), 3) == 15


@pytest.mark.long
@pytest.mark.parametrize(
    ("declared", "true", "shards", "before", "after"),
    [(1.0, 4.0, 2, 20, 5), (1.0, 4.0, 8, 20, 5), (1.0, 1.4, 2, 20, 14), (2.0, 0.8, 4, 25, 20)],
)
def test_run_times_correct_a_missing_or_wrong_declaration(declared, true, shards, before, after):
    world = station_and_two_nodes(declared, true)
    assert job_seconds(world, 1) == before
    for _ in range(3):
        job_seconds(world, shards)
    assert job_seconds(world, 1) == after
