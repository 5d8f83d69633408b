"""A satellite whose elements are weeks old keeps the passes in which it can fetch new ones."""

from dataclasses import replace
from pathlib import Path

import pytest

from meshd.orbits.contacts import LinkPolicy, build_plan
from meshd.orbits.sky import format_time
from meshd.orbits.sky.timescale import DAY
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND
from sim.drivers.heap.discrete_event import build_world
from sim.scenario.topology import build_topology
from tests.daemon.element_files import omm
from tests.network.sky.sky_worlds import numbers, publish, stored
from tests.orbits.contacts.polar_trains import T0, named, sky_with, train
from tests.sim.aged_sky import SKY
from tests.sim.modes.drawn_traffic import scenario_with

AGED = LinkPolicy(isl="none", age_margin=True)
"""A policy with the age margin of the latest rules."""


@pytest.mark.parametrize("days", [12, 30, 100])
def test_the_age_margin_leaves_the_middle_half_of_each_pass(days: int) -> None:
    window = T0 + days * DAY, T0 + (days + 1) * DAY
    whole = build_plan(SKY, replace(AGED, age_margin=False), *window)
    inner = (whole.begin > window[0]) & (whole.finish < window[1])
    kept = build_plan(SKY, AGED, *window)
    assert kept.n_contacts >= inner.sum() >= 14
    for begin, finish in zip(whole.begin[inner], whole.finish[inner], strict=True):
        (row,) = ((kept.begin > begin) & (kept.finish < finish)).nonzero()[0]
        assert kept.begin[row] - begin == finish - kept.finish[row]
        assert 0 <= kept.begin[row] - begin - (finish - begin) // 4 < MILLISECOND
    assert build_plan(SKY, replace(AGED, rules=3), *window).n_contacts == 0


def test_contacts_of_fresh_elements_are_those_of_the_earlier_rules() -> None:
    sky = sky_with(train("s", 6, 40.0, 16.0))
    policy = replace(AGED, min_elevation_deg=45.0)
    new, old = (build_plan(sky, replace(policy, rules=n), T0, T0 + 3 * DAY) for n in (4, 3))
    assert list(new.all_contacts()) == list(old.all_contacts()) != []


@pytest.mark.long
@pytest.mark.parametrize("ground", ["all", "highest", "longest"])
def test_the_limited_margin_does_not_depend_on_the_window(ground: str) -> None:
    sky = sky_with(train("s", 5, 9.0, 15.1))
    policy = replace(AGED, ground=ground, min_elevation_deg=10.0)
    first = T0 + 20 * DAY
    whole = build_plan(sky, policy, first, first + 3 * HOUR)
    for start in range(first, first + 2 * HOUR, 200 * SECOND):
        window = start, start + 2 * MINUTE
        assert named(build_plan(sky, policy, *window), *window) == named(whole, *window)


@pytest.mark.parametrize("isl", ["none", "fitted", "nearest"])
def test_policies_with_different_margins_have_different_codes(isl: str) -> None:
    assert replace(AGED, isl=isl).code != replace(AGED, isl=isl, rules=3).code


@pytest.mark.long
@pytest.mark.parametrize(
    ("days", "early_deg", "rules", "held"),
    [(12, 3.0, 3, []), (12, 3.0, 4, [1]), (30, -12.0, 4, [1]), (100, 15.0, 4, [1])],
)
def test_an_update_of_100_kb_reaches_a_satellite_that_is_minutes_off_its_orbit(
    days: int, early_deg: float, rules: int, held: list[int], tmp_path: Path
) -> None:
    """A degree takes 15.6 s, and the uplink carries the update in 25 s."""
    (old,) = SKY.elements
    (tmp_path / "old.json").write_text(omm((old,)))
    (tmp_path / "true.json").write_text(omm((replace(old, mean_anomaly_deg=early_deg % 360),)))
    keys = {
        "catalog": "old.json",
        "truth": {"catalog": "true.json"},
        "stations": ["Pole=88,15"],
        "epoch": format_time(T0 + days * DAY),
        "duration": "4h",
        "link": {"isl": "none", "rules": rules, "uplink_rate_bps": 32e3},
        "node": {"roster": "all"},
    }
    scenario = scenario_with(keys)
    world = build_world(scenario, build_topology(scenario, tmp_path), 1)
    world.run_for(SECOND)
    publish(world, "Pole", stored(world, "Pole", 1, 100_000))
    world.run_for(200 * MINUTE)
    assert numbers(world, "s0") == held
