"""Tests that a catalogue's laser links are deterministic, connected, long-lived and feasible."""

import random
from dataclasses import replace
from itertools import pairwise

import networkx
import numpy as np
import pytest
from skies import NOON, irregular_elements, laser_possible, sky_of

from meshd.orbits.contacts import ContactPlan, LinkPolicy, build_plan, policy_for
from meshd.orbits.contacts.intervals import Intervals, after_acquisition
from meshd.orbits.contacts.plan_builder import update_plan
from meshd.orbits.contacts.policies.fitted import BLOCK_NS, JOIN_NS, select_pairs
from meshd.orbits.contacts.topology_metrics import topology_metrics
from meshd.orbits.sky import (
    Sky,
    find_city,
    parse_catalog,
    parse_time,
    sky_from_catalog,
    sky_from_preset,
)
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, Instant
from tests import outside_data


@pytest.fixture(scope="module")
def irregular() -> Sky:
    return sky_of(irregular_elements())


@pytest.fixture(scope="module")
def starlink() -> Sky:
    text = outside_data.path(outside_data.STARLINK).read_text()
    return sky_from_catalog(parse_catalog(text))


def random_instants(plan: ContactPlan, count: int, seed: int = 1) -> list[Instant]:
    rng = random.Random(seed)
    return [rng.randrange(plan.start, plan.end) for _ in range(count)]


@pytest.mark.long
@pytest.mark.parametrize("isl", ["fitted", "nearest"])
@pytest.mark.parametrize("terminals", [2, 3, 4])
def test_no_satellite_needs_more_terminals_than_it_has(
    irregular: Sky, isl: str, terminals: int
) -> None:
    """The terminal limit holds at the start of every contact, including across a block boundary."""
    policy = replace(policy_for(irregular), isl=isl, terminals=terminals, acquisition_ns=0)
    plan = build_plan(irregular, policy, NOON - 10 * MINUTE, NOON + 50 * MINUTE)
    most = 0
    for at in np.unique(plan.begin).tolist():
        degrees = networkx.Graph(plan.open_at(at)).degree
        most = max(most, *(degree for _, degree in degrees))
    assert most == terminals


@pytest.mark.long
def test_every_window_gives_the_same_links(irregular: Sky) -> None:
    """Plans agree where they overlap, wherever their windows start."""
    policy = policy_for(irregular)
    whole = build_plan(irregular, policy, NOON - HOUR, NOON + 2 * HOUR)
    rng = random.Random(3)
    for _ in range(4):
        start = NOON + rng.randrange(-55 * MINUTE, HOUR)
        part = build_plan(irregular, policy, start, start + 40 * MINUTE)
        for at in random_instants(part, 30):
            assert part.open_at(at) == whole.open_at(at)


@pytest.mark.long
def test_a_plan_extended_from_the_last_equals_one_built_alone(irregular: Sky) -> None:
    policy = policy_for(irregular)
    last = build_plan(irregular, policy, NOON, NOON + 40 * MINUTE)
    window = (NOON + 10 * MINUTE, NOON + 50 * MINUTE)
    alone = build_plan(irregular, policy, *window)
    extended = build_plan(irregular, policy, *window, last)
    for column in ("a", "b", "begin", "finish", "rate_bps"):
        assert (getattr(alone, column) == getattr(extended, column)).all()
    assert extended.digest == alone.digest


@pytest.mark.long
def test_links_exist_exactly_where_the_policy_allows(irregular: Sky) -> None:
    """Clearance, slew and Sun limits match a reference check inside and just outside contacts."""
    policy = replace(
        policy_for(irregular),
        sun_exclusion_deg=20.0,
        slew_max_deg_s=0.3,
        acquisition_ns=0,
        age_margin=False,
    )
    plan = build_plan(irregular, policy, NOON, NOON + 40 * MINUTE)
    rng = random.Random(5)
    checked = 0
    rows = rng.sample(range(plan.n_contacts), 300)
    for row in rows:
        a = int(plan.a[row])
        b = int(plan.b[row])
        begin = int(plan.begin[row])
        finish = int(plan.finish[row])
        assert laser_possible(irregular, policy, a, b, rng.randrange(begin, finish))
        # Slew rates change slowly near their peak, so test 5 ms to either side of the boundary.
        for edge, offset in ((begin, 5 * MILLISECOND), (finish, -5 * MILLISECOND)):
            # Boundaries on multiples of 30 s come from pair selection, all others from geometry.
            if edge % (30 * SECOND) and begin < edge + offset < finish:
                checked += 1
                assert laser_possible(irregular, policy, a, b, edge + offset)
                assert not laser_possible(irregular, policy, a, b, edge - offset)
    assert checked > 30


@pytest.mark.long
def test_the_sun_interrupts_links() -> None:
    sky = sky_of(irregular_elements())
    dark = replace(policy_for(sky), age_margin=False, sun_exclusion_deg=None)
    blind = replace(dark, sun_exclusion_deg=3.0)
    end = NOON + 2 * HOUR
    without = build_plan(sky, dark, NOON, end)
    with_sun = build_plan(sky, blind, NOON, end)
    assert with_sun.n_contacts > without.n_contacts
    total = [int((plan.finish - plan.begin).sum()) for plan in (without, with_sun)]
    assert 0.9 < total[1] / total[0] < 1


def test_acquisition_shortens_a_contact_and_less_so_after_a_short_gap() -> None:
    times = np.array([0, 100, 300, 0]) * SECOND
    linked = Intervals(np.array([0, 0, 0, 1]), times, times + 60 * SECOND)
    usable = after_acquisition(linked, 15 * SECOND)
    assert (usable.begin - times).tolist() == [15 * SECOND, 5 * SECOND, 15 * SECOND, 15 * SECOND]
    assert (usable.finish == linked.finish).all()
    assert after_acquisition(linked, 60 * SECOND).pair.tolist() == [0]


@pytest.mark.long
def test_contacts_shrink_as_elements_age(irregular: Sky) -> None:
    policy = replace(policy_for(irregular), sun_exclusion_deg=None, acquisition_ns=0)
    day = NOON + 24 * HOUR
    fresh = build_plan(irregular, replace(policy, age_margin=False), day, day + HOUR)
    aged = build_plan(irregular, policy, day, day + HOUR)
    # The elements are 30 hours old at the start, so 20 s per day trims 25 s from each end.
    moved = [
        finish - aged_finish
        for (a, b, finish), aged_finish in _last_edges(fresh, aged)
        if finish % (30 * SECOND)
    ]
    assert len(moved) > 20
    assert all(24.9 * SECOND < m < 26.1 * SECOND for m in moved)


def _last_edges(fresh: ContactPlan, aged: ContactPlan) -> list[tuple[tuple[int, int, int], int]]:
    """Return the end times in both plans of each pair that has exactly one contact in each.

    Each entry is ((a, b, end in `fresh`), end in `aged`).
    """
    edges = []
    for row in range(fresh.n_contacts):
        a = int(fresh.a[row])
        b = int(fresh.b[row])
        fresh_contacts = fresh.contacts_between(a, b)
        aged_contacts = aged.contacts_between(a, b)
        if len(fresh_contacts) == len(aged_contacts) == 1:
            edges.append(((a, b, fresh_contacts[0].finish), aged_contacts[0].finish))
    return edges


def test_tiny_noise_changes_no_link(irregular: Sky) -> None:
    policy = policy_for(irregular)
    block = NOON // BLOCK_NS
    nudged = sky_of(irregular_elements(nudge=1e-9))
    assert (
        select_pairs(irregular, policy, block).pairs == select_pairs(nudged, policy, block).pairs
    ).all()


def test_a_moved_satellite_changes_its_own_links_and_few_others(irregular: Sky) -> None:
    policy = policy_for(irregular)
    block = NOON // BLOCK_NS
    before = select_pairs(irregular, policy, block).pairs
    for satellite in (3, 77, 150):
        elements = irregular_elements()
        moved = elements[satellite]
        elements[satellite] = replace(moved, mean_anomaly_deg=moved.mean_anomaly_deg + 0.06)
        after = select_pairs(sky_of(elements), policy, block).pairs
        assert np.setxor1d(before, after).size <= 12  # 0.06 degrees are 7 km


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("isl", ["fitted", "nearest"])
@pytest.mark.parametrize("ground", ["all", "longest"])
def test_an_updated_plan_equals_one_built_anew(isl: str, ground: str) -> None:
    """A patched plan equals a rebuilt one, in a window that spans two selection blocks.

    The changed satellites move slightly, move far, move out of range or fail to propagate.
    """
    elements = irregular_elements()
    sky = sky_of(elements, (find_city("London"), find_city("Quito")))
    policy = replace(policy_for(sky), isl=isl, ground=ground)
    plan = build_plan(sky, policy, NOON - 20 * MINUTE, NOON + HOUR)
    for satellite, change in (
        (3, {"mean_anomaly_deg": elements[3].mean_anomaly_deg + 0.06}),
        (77, {"raan_deg": 200.0, "mean_anomaly_deg": 10.0}),
        (len(elements) - 1, {"inclination_deg": 20.0}),
        (150, {"bstar": 0.9, "ndot": 0.0}),
    ):
        moved = replace(elements[satellite], epoch=elements[satellite].epoch + SECOND, **change)
        updated = update_plan(plan, satellite, moved)
        rebuilt = build_plan(sky.with_elements(satellite, moved), policy, plan.start, plan.end)
        for column in ("a", "b", "begin", "finish", "rate_bps"):
            assert (getattr(updated, column) == getattr(rebuilt, column)).all()
        assert (updated.digest, updated.sites_failed) == (rebuilt.digest, rebuilt.sites_failed)
        assert updated.digest != plan.digest
        assert updated.trajectory is not None and rebuilt.trajectory is not None
        at = plan.start + 7 * SECOND
        assert updated.light_time_ns(0, 3, at) == rebuilt.light_time_ns(0, 3, at)
        if satellite != 77:  # so that updates start from both merged and overlaid states
            updated_path = updated.trajectory
            rebuilt_path = rebuilt.trajectory
            assert np.array_equal(updated_path.positions, rebuilt_path.positions, equal_nan=True)
            assert np.array_equal(updated_path.velocities, rebuilt_path.velocities, equal_nan=True)
        plan = updated
        sky = sky.with_elements(satellite, moved)


def test_changed_elements_give_the_digest_of_the_changed_catalogue() -> None:
    elements = irregular_elements()
    moved = replace(elements[5], raan_deg=1.0)
    sky = sky_of(elements, (find_city("London"),))
    changed = [*elements[:5], moved, *elements[6:]]
    assert sky.with_elements(5, moved).digest == sky_of(changed, (find_city("London"),)).digest


@pytest.mark.parametrize("preset", ["oneweb", "starlink-3", "telesat-1"])
def test_shells_without_slots_become_one_mesh(preset: str) -> None:
    """Long-lived links connect a shell, even a Walker star with its counter-rotating seam."""
    sky = sky_from_preset(preset)
    policy = LinkPolicy(isl="fitted", acquisition_ns=15 * SECOND)
    plan = build_plan(sky, policy, NOON + JOIN_NS, NOON + JOIN_NS + HOUR)
    figures = topology_metrics(plan, sky.n_satellites)
    assert figures.largest_component >= 0.99
    assert figures.degree > 3.9
    assert figures.acquisitions_per_satellite_hour < 0.4


@pytest.mark.extended
@outside_data.needs(outside_data.STARLINK)
@pytest.mark.long
def test_starlink_meets_the_goals_of_topology(starlink: Sky) -> None:
    """Starlink stays connected across a block boundary, with few idle terminals and low churn."""
    start = parse_time("2025-09-23T11:30:00Z")
    # With three terminals, a batch of 25 climbing satellites has only one link to the rest, and is
    # cut off for minutes during the block transition.
    for terminals, degree, largest in ((4, 3.95, 0.999), (3, 2.95, 0.996)):
        policy = replace(policy_for(starlink), terminals=terminals)
        plan = build_plan(starlink, policy, start, start + 2 * HOUR)
        figures = topology_metrics(plan, starlink.n_satellites)
        assert figures.largest_component >= largest
        assert figures.degree >= degree
        # The goal concerns new peers, not the return to one that the Sun has hidden briefly.
        resumed = sum(
            later[0] - earlier[1] < 2 * MINUTE
            for spans in plan.intervals_by_pair().values()
            for earlier, later in pairwise(spans)
        )
        resumed_per_satellite_hour = 2 * resumed / starlink.n_satellites / 2
        assert figures.acquisitions_per_satellite_hour - resumed_per_satellite_hour <= 0.4


@outside_data.needs(outside_data.STARLINK)
@pytest.mark.long
@pytest.mark.extended
def test_tiny_noise_changes_no_link_of_starlink(starlink: Sky) -> None:
    policy = policy_for(starlink)
    block = NOON // BLOCK_NS
    text = outside_data.path(outside_data.STARLINK).read_text()
    nudged = [
        replace(e, line1="", line2="", raan_deg=e.raan_deg + 1e-9, bstar=e.bstar)
        for e in parse_catalog(text).elements
    ]
    before = select_pairs(starlink, policy, block)
    after = select_pairs(sky_of(nudged), policy, block)
    assert (before.pairs == after.pairs).all()
