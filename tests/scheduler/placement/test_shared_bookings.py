"""Tests that coordinators plan behind each other's bookings, and allow for overruns."""

import math
from dataclasses import replace
from random import Random

import msgspec
import numpy as np
import pytest

from meshd.orbits.contacts import plan_from_contacts
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.placement.estimates import OVERRUN_MAX, RuntimeEstimates
from meshd.scheduler.placement.forecast import Booking
from meshd.scheduler.placement.shared_bookings import BOOKINGS_GAP_NS, SharedBookings
from protocols.bounds import BOOKED_RUNS_MAX, RECORD_BYTES_MAX
from protocols.jobspec import JobSpec, Limits, ShardSpec
from protocols.record import BookedRun, Bookings
from protocols.tag import tag_of
from protocols.types import HOUR, MILLISECOND, SECOND, NodeId
from sim.world import World
from sim.world_options import WorldOptions

ME = NodeId("me")
OTHER = NodeId("other")
SATELLITE = NodeId("satellite")
NOW = 1_767_268_800 * SECOND
BOOKING = Booking(NOW + HOUR, NOW + 2 * HOUR, NOW + 3 * HOUR)


def two_stations() -> World:
    """Return two joined stations without slots, and satellites that pass at 100 s and 200 s."""
    names = ["east", "west", "a", "b"]
    rows = [(0, 1, 0, HOUR)]
    for site, first_s in ((2, 100), (3, 200)):
        rows += [(0, site, s * SECOND, (s + 60) * SECOND) for s in range(first_s, 3_000, 600)]
    plan = plan_from_contacts(("satellite",) * 4, rows, MILLISECOND, (0, HOUR), names)
    plan = replace(plan, rate_bps=np.full(len(rows), 1e6))
    world = World(1, plan, physics=WorldOptions(roster="all"))
    for name in names:
        world.add(name, name, WorkPolicy(int(name in "ab")))
    world.start()
    world.run_for(5 * SECOND)
    return world


def spec_of(world: World, station: str, run_s: float) -> JobSpec:
    return JobSpec(
        "job",
        "onnx",
        (ShardSpec(world.store(station, station.encode())),),
        model=world.store(station, b"model"),
        estimate_s=run_s,
        deadline_s=3_000,
        guardians=1,
        limits=Limits(wall_s=3_000),
    )


@pytest.mark.long
def test_two_coordinators_do_not_both_count_on_the_same_pass() -> None:
    """Each pass of 60 s has room for one shard of 40 s."""
    world = two_stations()
    jobs = []
    for station in ("east", "west"):
        jobs.append(world.submit(station, spec_of(world, station, 40)))
        world.run_for(5 * SECOND)
    world.run_for(300 * SECOND)
    steps = (step for job in jobs for step in world.recorder.jobs[job].steps)
    assert [at // SECOND for at, report in steps if report.what == "completed"] == [140, 240]


def test_only_news_is_published_and_at_a_limited_rate() -> None:
    shared = SharedBookings(ME)
    assert shared.update(NOW) == []
    shared.add(SATELLITE, 1, BOOKING)
    (first,) = shared.update(NOW)
    assert first.body == Bookings((BookedRun(tag_of(SATELLITE), 5, *BOOKING[:2]),))
    shared.remove(SATELLITE, 1)
    assert shared.update(NOW + 1) == []
    assert shared.next_deadline() == NOW + BOOKINGS_GAP_NS
    assert [effect.body for effect in shared.update(NOW + BOOKINGS_GAP_NS)] == [Bookings(())]
    assert shared.next_deadline() is None


def test_the_bookings_of_a_large_fleet_fit_in_a_record() -> None:
    shared = SharedBookings(ME)
    for number in range(2 * BOOKED_RUNS_MAX):
        shared.add(NodeId(str(number)), 0, BOOKING)
    (effect,) = shared.update(NOW)
    assert isinstance(effect.body, Bookings) and len(effect.body.runs) == BOOKED_RUNS_MAX
    assert len(msgspec.msgpack.encode(effect.body)) < RECORD_BYTES_MAX - 256


def test_runs_that_are_over_impossible_or_of_lower_priority_do_not_count() -> None:
    tag = tag_of(SATELLITE)
    good = BookedRun(tag, 5, NOW, NOW + HOUR)
    others = [(5, 0, NOW - 1), (5, 1 << 62, NOW + 1), (5, NOW, 1 << 62), (4, NOW, NOW + HOUR)]
    shared = SharedBookings(ME)
    for author in (ME, OTHER):
        shared.on_statement(author, Bookings((good, *(BookedRun(tag, *run) for run in others))))
    assert shared.runs_on(SATELLITE, 5, NOW) == [good]
    shared.forget(OTHER)
    assert shared.runs_on(SATELLITE, 5, NOW) == []


@pytest.mark.parametrize("sigma", [0.0, 0.3, 3.0])
def test_the_overrun_is_the_ninetieth_percentile_of_lognormal_errors(sigma: float) -> None:
    rng = Random(1)
    estimates = RuntimeEstimates()
    overruns = []
    for _ in range(500):
        claimed_ns = rng.randrange(60, 600) * SECOND
        estimates.learn("sort", claimed_ns, round(claimed_ns * rng.lognormvariate(0, sigma)))
        overruns.append(estimates.overrun("sort"))
    expected = min(OVERRUN_MAX, math.expm1(1.28 * sigma))
    assert np.median(overruns) == pytest.approx(expected, abs=0.06)
