"""Tests that overload costs whole nodes only the excess, and that their waits are a queue's."""

import heapq
import math
from itertools import accumulate
from random import Random
from statistics import fmean

import pytest

from sim import Simulation
from tests.bench.goodput import Request, bursty_requests, on_time_in_mesh, on_time_in_queue

pytestmark = pytest.mark.long


def star(satellites, slots=1):
    names = [f"s{number}" for number in range(satellites)]
    return {
        "members": ["g", *names],
        "cables": [{"between": ["g", name]} for name in names],
        "node": {"slots": slots},
        "hardware": [{"nodes": "g", "slots": 0}],
    }


def poisson_requests(count, rate, mean_s, seed=1):
    rng = Random(seed)
    times = accumulate(rng.expovariate(rate) for _ in range(count))
    return [Request(at_s, max(0.01, rng.expovariate(1 / mean_s))) for at_s in list(times)]


def test_one_slot_serves_four_jobs_of_five_at_a_load_of_five_quarters():
    requests = [Request(8 * number, 10) for number in range(60)]
    assert on_time_in_mesh(star(1), "g", requests, 30) >= 48


def test_late_runs_in_idle_slots_do_not_make_the_next_jobs_late():
    requests = [Request(4 * number, 10) for number in range(60)]
    assert on_time_in_mesh(star(1, slots=2), "g", requests, 12) >= 40


@pytest.mark.extended
def test_bursts_are_served_nearly_as_by_an_ideal_queue():
    requests = bursty_requests(300)
    ideal = on_time_in_queue(requests, 6, 10, skips=True)
    assert on_time_in_queue(requests, 6, 10, skips=False) < 0.7 * ideal
    assert on_time_in_mesh(star(3, slots=2), "g", requests, 10) >= 0.95 * ideal


def completed_behind_a_link(rate_bps, priorities, gap_s, mode="full"):
    """Send a job of each priority, whose input takes 4 s, and return which were completed."""
    scenario = star(1) | {"members": ["g", "s0", "s1", "s2"], "duration": "10m", "mode": mode}
    scenario["cables"] = [
        {"between": ["g", "s0"], "rate_bps": rate_bps},
        {"between": ["s0", "s1"]},
        {"between": ["s0", "s2"]},
    ]
    terms = {"shards": 1, "guardians": 1, "estimate_s": 3, "deadline_s": 25, "model_bytes": 10}
    with Simulation(scenario) as mesh:
        mesh.run_for(20)
        jobs = []
        for priority in priorities:
            jobs.append(
                mesh.submit("g", "g", input_bytes=rate_bps // 2, priority=priority, **terms)
            )
            mesh.run_for(gap_s)
        mesh.run_for(30)
        return [mesh.job(job).status == "completed" for job in jobs]


@pytest.mark.parametrize("rate_bps", [600_000, 8_000_000])
def test_a_link_at_twice_its_capacity_still_carries_inputs_in_time(rate_bps):
    completed = completed_behind_a_link(rate_bps, [5] * 60, gap_s=2)
    assert sum(completed[20:]) >= 0.8 * 20


def test_a_link_that_has_time_turns_no_job_away():
    assert all(completed_behind_a_link(8_000_000, [5] * 30, gap_s=4.5))


def test_flows_count_towards_the_load_of_a_link_as_pieces_do():
    completed = completed_behind_a_link(80_000_000, [5] * 40, gap_s=2, mode="flows")
    assert sum(completed[20:]) >= 0.8 * 10


def test_a_job_that_meets_a_briefly_stalled_link_is_not_put_off_for_long():
    scenario = star(3) | {"duration": "10m"}
    scenario["cables"] = [
        {"between": ["g", "s0"], "rate_bps": 80_000_000},
        *({"between": ["s0", name]} for name in ("s1", "s2")),
    ]
    terms = {"shards": 1, "guardians": 1, "estimate_s": 1, "input_bytes": 20_000_000}
    with Simulation(scenario) as mesh:
        mesh.run_for(20)
        for name in ("s1", "s2"):
            mesh.submit("g", "g", on=[name], **terms)
        mesh.run_for(0.1)
        mesh.do({"do": "pause", "nodes": ["s1", "s2"], "for": "1.7s"})
        mesh.run_for(1.5)
        job = mesh.submit("g", "g", on=["s0"], deadline_s=30, **terms)
        mesh.run_for(30)
        assert mesh.job(job).status == "completed"


def test_a_higher_priority_gets_onto_a_full_link():
    assert all(completed_behind_a_link(8_000_000, [5, 5, 5, 5, 8] * 12, gap_s=2)[4::5])


def erlang_wait_s(slots, rate, mean_s):
    """Return the mean wait of an M/M/c queue by Erlang's C formula."""
    load = rate * mean_s
    queued = load**slots / math.factorial(slots) * slots / (slots - load)
    chance = queued / (queued + sum(load**k / math.factorial(k) for k in range(slots)))
    return chance * mean_s / (slots - load)


def central_wait_s(requests, slots):
    """Return the mean wait in one queue without delays."""
    free_at = [0.0] * slots
    waits = []
    for at_s, run_s in requests:
        waits.append(max(0, free_at[0] - at_s))
        heapq.heapreplace(free_at, at_s + waits[-1] + run_s)
    return fmean(waits)


@pytest.mark.extended
def test_the_mean_wait_with_distant_deadlines_is_that_of_erlangs_formula():
    """A short sample strays far from the formula, so a central queue stands between the two."""
    many = poisson_requests(400_000, rate=0.32, mean_s=10)
    assert central_wait_s(many, 4) == pytest.approx(erlang_wait_s(4, 0.32, 10), rel=0.05)
    requests = many[:300]
    with Simulation(star(4) | {"duration": "1h", "invariants": False}) as mesh:
        jobs = []
        for at_s, run_s in requests:
            mesh.run_for(max(1e-6, 10 + at_s - mesh.now_s))
            jobs.append(mesh.submit("g", "g", shards=1, guardians=1, estimate_s=run_s))
        mesh.run_for(300)
        times_s = [(mesh.job(job).steps[-1].at - mesh.job(job).steps[0].at) / 1e9 for job in jobs]
    wait_s = fmean(times_s) - fmean(run_s for _, run_s in requests)
    assert wait_s == pytest.approx(central_wait_s(requests, 4), rel=0.1)


@pytest.mark.extended
def test_near_deadlines_need_at_most_one_slot_more_than_in_an_ideal_queue():
    requests = poisson_requests(200, rate=1, mean_s=4)
    wanted = 0.95 * len(requests)
    ideal = next(n for n in range(1, 20) if on_time_in_queue(requests, n, 15, skips=True) >= wanted)
    assert on_time_in_mesh(star(ideal + 1), "g", requests, 15) >= wanted
    assert on_time_in_mesh(star(ideal - 2), "g", requests, 15) < wanted
