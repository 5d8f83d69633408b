"""Tests that an update of the sky leaves laser links where they are."""

from dataclasses import replace

import networkx
import numpy as np
import pytest

from meshd.orbits.contacts import ContactPlan, LinkPolicy, build_plan, policy_for, policy_with
from meshd.orbits.contacts.kept_lasers import kept_lasers, laser_changes
from meshd.orbits.contacts.plan_builder import update_plan
from meshd.orbits.contacts.policies.fitted import BLOCK_NS, PHASES, select_pairs
from meshd.orbits.sky import Elements, Sky, find_city, sky_from_preset
from meshd.orbits.sky.changes import NewElements, Retirement, SkyChange
from meshd.orbits.sky.versions import SkyVersion, sky_with_versions
from protocols.types import HOUR, MINUTE, SECOND, Instant
from tests import outside_data
from tests.bench.sky_updates import measure
from tests.orbits.contacts.skies import NOON, irregular_elements, laser_possible, sky_of

WEEK = outside_data.path("data/week")
"""The folder of the outside data that holds catalogues of consecutive days."""

BASE = sky_of(irregular_elements())
"""A catalogue of about 250 satellites."""


def next_day(seed: int = 1) -> list[SkyChange]:
    """Return new elements that move each satellite by some tens of kilometres along its orbit."""
    shifts = np.random.default_rng(seed).normal(0, 0.5, BASE.n_satellites).tolist()
    return [
        NewElements(replace(e, mean_anomaly_deg=(e.mean_anomaly_deg + shift) % 360))
        for e, shift in zip(BASE.elements, shifts, strict=True)
    ]


def applied(sky: Sky, changes: list[SkyChange], at: Instant) -> Sky:
    return sky_with_versions(sky, [SkyVersion(at, at, "", 1, tuple(changes))], at)


def published(sky: Sky, changes: list[SkyChange], policy: LinkPolicy, at: Instant) -> Sky:
    kept = kept_lasers(sky, applied(sky, changes, at), policy, at)
    return applied(sky, [*changes, *kept], at)


def without_kept(sky: Sky) -> Sky:
    return sky.with_links(sky.booked, ())


def graph_at(plan: ContactPlan, at: Instant) -> networkx.Graph:
    graph = networkx.Graph((plan.names[a], plan.names[b]) for a, b in plan.open_at(at))
    graph.add_nodes_from(plan.names)
    return graph


def links_at(sky: Sky, policy: LinkPolicy, at: Instant) -> set[frozenset[str]]:
    return set(map(frozenset, graph_at(build_plan(sky, policy, at, at + SECOND), at).edges))


@pytest.mark.long
def test_removing_a_satellite_moves_few_links_since_rules_4() -> None:
    elements = irregular_elements()
    lost = {}
    for rules in (3, 4):
        policy = policy_with(BASE, {"rules": rules})
        before = links_at(BASE, policy, NOON + HOUR)
        lost[rules] = len(before - links_at(sky_of(elements[1:]), policy, NOON + HOUR))
    assert lost[4] < 0.05 * len(before) < lost[3]


@pytest.mark.parametrize("isl", ["fitted", "nearest"])
def test_rules_4_change_the_policy_code_of_catalogues_only(isl: str) -> None:
    for sky, is_same in ((BASE, False), (sky_from_preset("iridium"), True)):
        codes = {policy_with(sky, {"isl": isl, "rules": rules}).code for rules in (3, 4)}
        assert (len(codes) == 1) == is_same


@pytest.mark.long
@pytest.mark.parametrize(
    ("isl", "minutes"),
    [("fitted", 0), ("fitted", 10), ("fitted", 30), ("fitted", 100), ("nearest", 10)],
)
def test_feasible_links_stay_wherever_in_a_block_the_version_begins(isl: str, minutes: int) -> None:
    at = NOON + minutes * MINUTE
    policy = policy_with(BASE, {"isl": isl})
    after = published(BASE, next_day(), policy, at)
    changes = laser_changes(BASE, after, policy, at)
    assert changes.lost <= 0.01 * changes.before
    assert laser_changes(BASE, without_kept(after), policy, at).lost > 0.03 * changes.before


@pytest.mark.long
def test_the_counts_agree_with_the_plans_and_with_plain_geometry() -> None:
    policy = replace(policy_for(BASE), age_margin=False, acquisition_ns=0)
    turned = NewElements(replace(BASE.elements[5], raan_deg=200.0))
    after = applied(BASE, [*next_day(), turned, Retirement("sat-9")], NOON)
    old = links_at(BASE, policy, NOON)
    new = links_at(after, policy, NOON)
    lost = sum(
        laser_possible(after, policy, *map(after.index_of, link), NOON)
        for link in old - new
        if "sat-9" not in link
    )
    expected = len(old), len(new), len(old & new), lost, len(old - new) - lost, len(new - old)
    assert laser_changes(BASE, after, policy, NOON) == expected
    assert min(expected) > 0


def test_nothing_is_kept_if_no_orbit_changes_or_no_pairs_are_selected() -> None:
    policy = policy_for(BASE)
    assert kept_lasers(BASE, BASE.with_stations([find_city("Oslo")]), policy, NOON) == []
    after = applied(BASE, next_day(), NOON)
    none = replace(policy, isl="none")
    assert kept_lasers(BASE, after, none, NOON) == []
    assert not any(laser_changes(BASE, after, none, NOON))
    assert [each.site for each in kept_lasers(BASE, after, policy, NOON)] == list(after.names)


def test_one_new_orbit_that_moves_no_link_lists_no_pairs() -> None:
    one = replace(BASE.elements[5], bstar=1e-9)
    assert kept_lasers(BASE, applied(BASE, [NewElements(one)], NOON), policy_for(BASE), NOON) == []


@pytest.mark.parametrize("isl", ["fitted", "nearest"])
def test_a_launched_satellite_gets_links_although_all_terminals_are_in_use(isl: str) -> None:
    def satellite(number: int, anomaly_deg: float) -> Elements:
        return Elements(f"ring-{number}", number, NOON, 53.0, 0.0, 1e-4, 0.0, anomaly_deg, 15.0)

    ring = sky_of([satellite(1 + slot, 18.0 * slot) for slot in range(20)])
    policy = LinkPolicy(isl=isl, terminals=2, isl_range_max_km=3_000.0)
    at = NOON + HOUR
    assert len(links_at(ring, policy, at)) == 20
    after = published(ring, [NewElements(satellite(21, 9.0))], policy, at)
    assert networkx.is_connected(graph_at(build_plan(after, policy, at, at + SECOND), at))


@pytest.mark.long
@pytest.mark.parametrize("isl", ["fitted", "nearest"])
def test_plans_with_kept_pairs_agree_and_keep_the_terminal_limit(isl: str) -> None:
    at = NOON + 10 * MINUTE
    policy = policy_with(BASE, {"isl": isl, "terminals": 3})
    sky = published(BASE, next_day(), policy, at)
    whole = build_plan(sky, policy, NOON - 10 * MINUTE, NOON + HOUR)
    for begin in np.unique(whole.begin):
        rows = whole.open_rows(int(begin))
        assert np.bincount(np.concatenate([whole.a[rows], whole.b[rows]])).max() <= 3
    for instant in (at, at + 7 * MINUTE, at + 31 * MINUTE):
        assert links_at(sky, policy, instant) == set(map(frozenset, graph_at(whole, instant).edges))
    moved = replace(sky.elements[7], mean_anomaly_deg=33.0)
    rebuilt = build_plan(sky.with_elements(7, moved), policy, whole.start, whole.end)
    assert list(update_plan(whole, 7, moved).all_contacts()) == list(rebuilt.all_contacts())


@pytest.mark.long
def test_kept_pairs_give_way_gradually_and_are_gone_after_a_day() -> None:
    policy = policy_for(BASE)
    sky = published(BASE, next_day(), policy, NOON + HOUR)
    blocks = range(NOON // BLOCK_NS, NOON // BLOCK_NS + PHASES + 1)
    kept = [select_pairs(sky, policy, block).pairs for block in blocks]
    fresh = [select_pairs(without_kept(sky), policy, block).pairs for block in blocks]
    differing = [np.setdiff1d(*two).size for two in zip(kept, fresh, strict=True)]
    assert differing[0] > differing[PHASES // 2] > differing[PHASES] == 0
    for step in range(PHASES):
        ended, anyway = (np.setdiff1d(*each[step : step + 2]).size for each in (kept, fresh))
        assert ended < anyway + differing[0] / 2


@pytest.mark.long
@pytest.mark.extended
@outside_data.needs(*(f"data/week/starlink-2026-05-{day}.tle.gz" for day in (26, 27, 28)))
def test_starlinks_daily_catalogues_keep_their_links_and_their_routes() -> None:
    files = sorted(map(str, WEEK.glob("starlink-*.tle.gz")))
    assert len(files) > 2
    for day in measure(files):
        links = day["kept"]
        assert links["lost"] < 0.05 * (links["kept"] + links["lost"]) < day["fresh"]["lost"]
        assert np.max(day["stretch"]) <= 1.03
