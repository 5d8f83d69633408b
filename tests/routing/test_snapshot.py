"""Tests of the best path at one instant, how long it holds, and the answers built from it."""

import random
import statistics

import networkx
import pytest

from meshd.orbits.contacts import ContactPlan, build_plan, plan_from_contacts, policy_for
from meshd.orbits.sky import (
    find_city,
    great_circle_km,
    parse_catalog,
    parse_time,
    sky_from_catalog,
    sky_from_preset,
)
from meshd.queries.answer import plan_links
from meshd.queries.timeline import valid_until
from meshd.routing import snapshot_route
from protocols.errors import NotFound
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, SPEED_OF_LIGHT_KM_S
from tests import outside_data
from tests.routing.named_routes import plan_route

T0 = parse_time("2026-06-28T12:00:00Z")
"""Start of the contact plans under test."""

NAMES = ("London", "New York", "Sydney", "Tokyo", "Sao Paulo", "Johannesburg")
"""Names of the cities that have ground stations."""

CITIES = [find_city(name) for name in NAMES]
"""The ground stations of the cities in `NAMES`."""


@pytest.fixture(scope="module")
def iridium() -> ContactPlan:
    sky = sky_from_preset("iridium", CITIES)
    return build_plan(sky, policy_for(sky), T0, T0 + HOUR)


@pytest.fixture(scope="module")
def starlink() -> ContactPlan:
    sky = sky_from_preset("starlink-1", CITIES)
    return build_plan(sky, policy_for(sky), T0, T0 + 5 * MINUTE)


@pytest.mark.long
@pytest.mark.parametrize("name", ["iridium", "starlink"])
def test_against_networkx(name: str, request: pytest.FixtureRequest) -> None:
    plan: ContactPlan = request.getfixturevalue(name)
    rng = random.Random(5)
    for _ in range(6):
        at = rng.randrange(plan.start, plan.end)
        a, b = rng.sample(range(plan.n_sites), 2)
        graph = plan.snapshot(at)
        relays = [
            site
            for site, data in graph.nodes.items()
            if data["kind"] == "satellite" or data["site"] in (a, b)
        ]
        expected = networkx.dijkstra_path_length(
            graph.subgraph(relays), plan.names[a], plan.names[b], weight="delay_ns"
        )
        route = snapshot_route(plan, a, b, at)
        assert route is not None and route.one_way_ns == expected
        legs = zip(route.path, route.path[1:], strict=False)
        assert sum(plan.light_time_ns(x, y, at) for x, y in legs) == expected
        assert (route.path[0], route.path[-1]) == (a, b)


def test_no_route_is_none() -> None:
    kinds = ("satellite", "ground", "satellite")
    plan = plan_from_contacts(kinds, [(0, 1, 0, 9), (1, 2, 0, 9)], 5)
    assert snapshot_route(plan, 0, 2, 0) is None
    assert snapshot_route(plan, 0, 1, 9) is None
    route = snapshot_route(plan, 0, 1, 8)
    assert route is not None and (route.path, route.one_way_ns) == ((0, 1), 5)


@pytest.mark.long
def test_valid_until_against_dense_sampling(iridium: ContactPlan) -> None:
    rng = random.Random(6)
    step = SECOND // 5
    for _ in range(12):
        a, b = rng.sample(range(66, iridium.n_sites), 2)
        at = T0 + rng.randrange(50 * MINUTE)
        until = valid_until(iridium, (a, b), at, at + 2 * MINUTE)
        first = snapshot_route(iridium, a, b, at)
        path = first.path if first else ()
        sample_at = at
        while sample_at < at + 2 * MINUTE:
            route = snapshot_route(iridium, a, b, sample_at)
            if (route.path if route else ()) != path:
                break
            sample_at += step
        sample_at = min(sample_at, at + 2 * MINUTE)
        assert sample_at - step - MILLISECOND <= until <= sample_at


def test_valid_until_is_the_instant_of_the_change(starlink: ContactPlan) -> None:
    a = starlink.index_of("London")
    b = starlink.index_of("Tokyo")
    at = T0
    for _ in range(4):
        until = valid_until(starlink, (a, b), at, at + 4 * MINUTE)
        before = snapshot_route(starlink, a, b, until - MILLISECOND - 1)
        after = snapshot_route(starlink, a, b, until)
        first = snapshot_route(starlink, a, b, at)
        assert first is not None and before is not None and after is not None
        assert before.path == first.path
        assert after.path != first.path
        at = until


def test_a_route_without_rival_holds_to_the_horizon() -> None:
    plan = plan_from_contacts(("satellite",) * 2, [(0, 1, 0, 10**12)], 5)
    assert valid_until(plan, (0, 1), 0, 7 * SECOND) == 7 * SECOND
    assert valid_until(plan, (0, 1), 0, 10**13) == 10**12


def test_the_absence_of_a_route_ends_when_one_appears() -> None:
    plan = plan_from_contacts(("satellite",) * 2, [(0, 1, 5_000, 9_000)], 5, window=(0, 10_000))
    assert valid_until(plan, (0, 1), 0, SECOND) == 5_000
    assert valid_until(plan, (0, 1), 6_000, SECOND) == 9_000


def test_no_route_beats_light_round_the_globe(starlink: ContactPlan) -> None:
    ratios = []
    for i, a in enumerate(CITIES):
        for j, b in enumerate(CITIES[:i]):
            route = snapshot_route(starlink, 1584 + i, 1584 + j, T0)
            bound = great_circle_km(a, b) / SPEED_OF_LIGHT_KM_S * 1e9
            assert route is not None and route.one_way_ns > bound
            if bound > 1e7:
                ratios.append(route.one_way_ns / bound)
    # Beyond some 3,000 km the median beats fibre (n = 1.47) laid straight (Handley, HotNets 2018).
    # Not every pair does: north-south ones zigzag over a +Grid (Tokyo-Sydney makes 2.4 here).
    assert statistics.median(ratios) < 1.25


def test_plan_route_describes_the_whole_route() -> None:
    sky = sky_from_preset("iridium", CITIES)
    answer = plan_route(sky, policy_for(sky), "london", "SYDNEY", T0)
    assert answer is not None
    assert (answer.from_, answer.to, answer.at) == ("London", "Sydney", "2026-06-28T12:00:00.000Z")
    assert (answer.path[0], answer.path[-1]) == ("London", "Sydney")
    assert answer.hops == len(answer.legs) == len(answer.path) - 1
    assert answer.rtt_ms == pytest.approx(2 * sum(leg.light_ms for leg in answer.legs))
    assert answer.great_circle_rtt_ms == pytest.approx(113.4, abs=0.3)
    assert answer.rtt_ms > answer.great_circle_rtt_ms
    assert answer.valid_until is not None and parse_time(answer.valid_until) > T0
    with pytest.raises(NotFound):
        plan_route(sky, policy_for(sky), "London", "Atlantis", T0)


def test_plan_route_is_none_without_a_path() -> None:
    sky = sky_from_preset("D:550:10:8/2/1", CITIES)
    assert plan_route(sky, policy_for(sky), "London", "Sydney", T0) is None


def test_plan_links_of_one_site_and_of_all() -> None:
    sky = sky_from_preset("iridium", CITIES)
    plan = build_plan(sky, policy_for(sky), T0, T0 + HOUR)
    links = plan_links(plan, "Iridium-1-1", T0, T0 + HOUR)
    assert links and all("iridium-1-1" in (link.a, link.b) for link in links)
    assert [link.begin for link in links] == sorted(link.begin for link in links)
    ring = [link for link in links if link.b == "iridium-1-2"]
    assert [(link.duration_s, round(link.range_begin_km, 1)) for link in ring] == [(3600.0, 4033.4)]
    all_links = plan_links(plan, None, T0, T0 + MINUTE)
    assert len(all_links) > 100


@outside_data.needs(outside_data.STARLINK)
@pytest.mark.long
@pytest.mark.extended
def test_london_to_sydney_over_the_real_catalogue() -> None:
    catalog = parse_catalog(outside_data.path(outside_data.STARLINK).read_text())
    sky = sky_from_catalog(catalog, CITIES)
    at = parse_time("2025-09-23T12:00:00Z")
    answer = plan_route(sky, policy_for(sky), "London", "Sydney", at)
    assert answer is not None
    # Measured 136.8 ms; 1.47 x the great circle is fibre.
    assert answer.great_circle_rtt_ms < answer.rtt_ms < 1.3 * answer.great_circle_rtt_ms
