"""Tests the links of a formation, rates that follow distance, and counts of usable links."""

import numpy as np
import pytest

from meshd.base.intake.functions import UserFunction
from meshd.orbits.contacts import ContactPlan, build_plan, policy_with
from meshd.orbits.contacts.plan_builder import laser_counts
from meshd.orbits.contacts.topology_metrics import topology_metrics
from meshd.orbits.sky import WALKER_EPOCH, sky_from_preset
from protocols.types import MINUTE, SECOND, SPEED_OF_LIGHT_KM_S
from sim.engine.medium import _channel_of


def plan_of(preset: str, minutes: int = 1, start: int = WALKER_EPOCH, **rules) -> ContactPlan:
    sky = sky_from_preset(preset)
    return build_plan(sky, policy_with(sky, rules), start, start + minutes * MINUTE)


def lengths_km(plan: ContactPlan, at: int) -> np.ndarray:
    rows = plan.open_rows(at)
    ends = zip(plan.a[rows].tolist(), plan.b[rows].tolist(), strict=True)
    return np.array([plan.light_time_ns(a, b, at) for a, b in ends]) / SECOND * SPEED_OF_LIGHT_KM_S


@pytest.mark.long
def test_formation_links_its_nearest_satellites_and_stays_connected() -> None:
    plan = plan_of("suncatcher", 100)
    assert np.median(lengths_km(plan, WALKER_EPOCH)) < 0.2
    assert topology_metrics(plan, 81).largest_component == 1
    released = plan_of("suncatcher", rules=2)
    assert np.median(lengths_km(released, WALKER_EPOCH)) > 0.4
    assert released.policy_code != plan.policy_code


def test_rules_3_keep_the_code_of_policies_that_they_do_not_change() -> None:
    sky = sky_from_preset("iridium")
    assert (
        policy_with(sky, {"isl": "fitted"}).code
        == policy_with(sky, {"isl": "fitted", "rules": 2}).code
    )


def test_rate_falls_with_the_square_of_the_distance_in_any_window() -> None:
    fixed = plan_of("iridium", 40)
    plan = plan_of("iridium", 40, isl_full_rate_km=3_000.0)
    later = plan_of("iridium", 40, WALKER_EPOCH + 7 * SECOND, isl_full_rate_km=3_000.0)
    for at in range(later.start, plan.end, 97 * SECOND):
        assert plan.open_at(at) == fixed.open_at(at)
        rates = plan.rate_bps[plan.open_rows(at)]
        friis = 100e9 * np.minimum(1, (3_000 / lengths_km(plan, at)) ** 2)
        assert (rates <= friis * 1.001).all() and (rates > 0.7 * friis).all()
        assert sorted(rates) == sorted(later.rate_bps[later.open_rows(at)])
    assert plan.rate_bps.max() == 100e9 and plan.n_contacts > fixed.n_contacts


def test_simulated_link_stays_up_while_its_rate_changes() -> None:
    plan = plan_of("iridium", 40, isl_full_rate_km=2_000.0)
    steps = next(own for peer in range(11, 22) if (own := plan.contacts_between(0, peer)))
    channel = _channel_of(plan, 0, steps[0])
    within = [step for step in steps if step.finish <= channel.finish]
    assert len(within) > 2
    assert [channel.rate_at(step.begin) for step in within] == [step.rate_bps for step in within]


def test_links_through_the_earth_count_as_requested_but_not_usable(
    capsys: pytest.CaptureFixture[str],
) -> None:
    source = "def links(sky, at):\n    print('asked')\n    return [(0, 1), (0, 5), (1, 2)]"
    plan = plan_of("iridium", isl=UserFunction("mine.py", "links", source))
    assert laser_counts(plan, [plan.start, plan.start + 20 * SECOND]) == (3, 2)
    printed = capsys.readouterr()
    assert not printed.out and "asked" in printed.err
