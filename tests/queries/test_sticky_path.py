"""Tests of sticky paths: how many changes they save, and that the bound on extra delay holds."""

from itertools import pairwise

import numpy as np
import pytest

from meshd.orbits.contacts import build_plan, plan_from_contacts, policy_for
from meshd.orbits.sky import find_city, parse_time, sky_from_preset
from meshd.queries.sticky_path import longest_lived, open_until, stickiness_cost, sticky_timeline
from meshd.queries.timeline import Timeline, samples_of, timeline_of
from protocols.errors import InputError
from protocols.types import MINUTE, SECOND

T0 = parse_time("2026-06-28T12:00:00Z")
"""Start of the contact plan under test."""


@pytest.fixture(scope="module")
def best() -> Timeline:
    sky = sky_from_preset("starlink-1", [find_city("London"), find_city("New York")])
    plan = build_plan(sky, policy_for(sky), T0, T0 + 15 * MINUTE)
    ends = plan.index_of("London"), plan.index_of("New York")
    return timeline_of(plan, ends, (T0, T0 + 15 * MINUTE))


@pytest.mark.long
@pytest.mark.parametrize("bound", [0.0, 0.05, 0.2])
def test_a_sticky_path_is_open_and_never_longer_than_the_bound(
    best: Timeline, bound: float
) -> None:
    sticky = sticky_timeline(best, bound)
    assert (sticky.start, sticky.end) == (best.start, best.end)
    for interval in sticky.intervals:
        for at in (interval.begin, interval.finish - 1):
            assert all(best.plan.open_contact(a, b, at) for a, b in pairwise(interval.path))
    ratio = samples_of(sticky).rtt_ns / samples_of(best).rtt_ns
    assert ratio.min() >= 1 - 1e-9
    # The crossing of the bound is found to 1 ms, in which light time changes by 5e-5 ms.
    assert ratio.max() <= 1 + bound + 1e-6


@pytest.mark.long
def test_a_wider_bound_means_fewer_changes(best: Timeline) -> None:
    costs = [stickiness_cost(sticky_timeline(best, bound), best) for bound in (0.0, 0.1, 0.3)]
    assert [cost.changes for cost in costs] == sorted((c.changes for c in costs), reverse=True)
    assert costs[1].changes < costs[1].changes_best / 3
    assert costs[0].most_extra_ms < 1e-3
    assert 0 < costs[1].mean_extra_ms < costs[1].most_extra_ms < 0.1 * 50


def test_the_longest_lived_path_within_the_bound_is_chosen() -> None:
    light = {(0, 1): 10, (1, 3): 10, (0, 2): 11, (2, 3): 10, (0, 3): 40}
    contacts = [(0, 1, 0, 50), (1, 3, 0, 90), (0, 2, 0, 80), (2, 3, 0, 70), (0, 3, 0, 100)]

    def light_time_ns(a: int, b: int, at: int) -> int:
        return light[min(a, b), max(a, b)]

    plan = plan_from_contacts(("satellite",) * 4, contacts, light_time_ns, (0, 100))
    best = timeline_of(plan, (0, 3), (0, 100))
    assert longest_lived(best, 0, 0.0) == (0, 1, 3)
    assert longest_lived(best, 0, 0.1) == (0, 2, 3)
    assert longest_lived(best, 0, 1.0) == (0, 3)
    assert open_until(plan, (0, 2, 3), 0) == 70
    sticky = sticky_timeline(best, 0.1)
    assert [(s.begin, s.path) for s in sticky.intervals] == [(0, (0, 2, 3)), (70, (0, 3))]
    assert [(s.begin, s.path) for s in best.intervals] == [
        (0, (0, 1, 3)),
        (50, (0, 2, 3)),
        (70, (0, 3)),
    ]


def test_intervals_without_a_path_stay_without_one() -> None:
    plan = plan_from_contacts(
        ("satellite",) * 2, [(0, 1, 3 * SECOND, 5 * SECOND)], 5, (0, 9 * SECOND)
    )
    best = timeline_of(plan, (0, 1), (0, 9 * SECOND))
    assert sticky_timeline(best).intervals == best.intervals
    samples = samples_of(best, SECOND)
    assert np.isnan(samples.rtt_ns).sum() == 7
    assert (samples.least_ms, samples.most_ms) == (1e-5, 1e-5)


def test_a_senseless_bound_or_step_is_refused(best: Timeline) -> None:
    for bound in (-0.1, 11.0):
        with pytest.raises(InputError):
            sticky_timeline(best, bound)
    for step in (0, 1):
        with pytest.raises(InputError):
            samples_of(best, step)
