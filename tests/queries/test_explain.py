"""Tests of route explanations: the second-best path, and reasons checked against the geometry."""

import re
from itertools import islice, pairwise

import networkx
import pytest

from meshd.orbits.contacts import (
    ContactPlan,
    LinkPolicy,
    build_plan,
    plan_from_contacts,
    policy_for,
)
from meshd.orbits.contacts.explain import LinkGeometry, why_ended, why_unlinked
from meshd.orbits.sky import Sky, find_city, format_time, parse_time, sky_from_preset
from meshd.queries.answer import Json
from meshd.queries.plan_predictor import PlanPredictor
from meshd.queries.query import RouteQuery
from meshd.routing.shortest_path import snapshot_route
from protocols.types import MILLISECOND, MINUTE, SECOND, Instant

T0 = parse_time("2026-06-28T12:00:00Z")
"""Start of the contact plans under test."""

CITIES = [find_city(name) for name in ("London", "Sydney")]
"""The ground stations at the two ends of the explained routes."""


def explained(plan: ContactPlan, sky: Sky, policy: LinkPolicy, at: Instant) -> Json:
    """Return the explained route between the two cities."""
    predictor = PlanPredictor(plan, sky, policy)
    ends = predictor.sites_of("London", "Sydney")
    return predictor.route(ends, (at, plan.end), RouteQuery(explain=True)).answer


@pytest.fixture(scope="module")
def iridium() -> tuple[Sky, LinkPolicy, ContactPlan]:
    sky = sky_from_preset("iridium", CITIES)
    policy = policy_for(sky)
    return sky, policy, build_plan(sky, policy, T0, T0 + 20 * MINUTE)


@pytest.mark.long
def test_the_next_best_path_is_networkxs_second_path(
    iridium: tuple[Sky, LinkPolicy, ContactPlan],
) -> None:
    sky, policy, plan = iridium
    ends = plan.index_of("London"), plan.index_of("Sydney")
    for at in range(T0, T0 + 15 * MINUTE, 150 * SECOND):
        graph = networkx.Graph()
        for a, b in plan.open_at(at):
            if all(plan.kinds[s] == "satellite" or s in ends for s in (a, b)):
                graph.add_edge(a, b, light=plan.light_time_ns(a, b, at))
        first, second = islice(networkx.shortest_simple_paths(graph, *ends, "light"), 2)
        answer = explained(plan, sky, policy, at)
        assert list(map(plan.index_of, answer["path"])) == first
        rtt_ns = 2 * networkx.path_weight(graph, second, "light")
        assert round(answer["explain"]["next_best"]["rtt_ms"] * MILLISECOND) == rtt_ns


def test_the_contacts_of_a_route_are_listed_and_the_first_to_end_has_a_reason(
    iridium: tuple[Sky, LinkPolicy, ContactPlan],
) -> None:
    sky, policy, plan = iridium
    answer = explained(plan, sky, policy, T0)
    explanation = answer["explain"]
    finishes = []
    for (a, b), row in zip(pairwise(answer["path"]), explanation["contacts"], strict=True):
        contact = plan.open_contact(plan.index_of(a), plan.index_of(b), T0)
        assert contact is not None
        assert (row["begin"], row["finish"]) == tuple(map(format_time, contact[1:3]))
        finishes.append(contact.finish)
    assert explanation["ends"]["finish"] == format_time(min(finishes))
    assert "too low: 8.20 degrees" in explanation["ends"]["why"]
    assert all(hop["wait_s"] == 0 for hop in explanation["rides"])


def test_every_shortcut_is_closed_and_would_save_as_much_as_stated(
    iridium: tuple[Sky, LinkPolicy, ContactPlan],
) -> None:
    sky, policy, plan = iridium
    ends = plan.index_of("London"), plan.index_of("Sydney")
    answer = explained(plan, sky, policy, T0)
    assert len(answer["explain"]["shortcuts"]) > 2
    for cut in answer["explain"]["shortcuts"]:
        link = plan.index_of(cut["from"]), plan.index_of(cut["to"])
        assert plan.open_contact(*link, T0) is None
        contacts = [(a, b, T0, T0 + SECOND) for a, b in (*plan.open_at(T0), link)]
        more = plan_from_contacts(plan.kinds, contacts, plan.light_time_ns)
        with_it = snapshot_route(more, *ends, T0)
        assert with_it is not None
        # Another path over the new link may save a little more still.
        promised_ns = (answer["one_way_ms"] - cut["saves_ms"] / 2) * MILLISECOND
        assert with_it.one_way_ns <= promised_ns + 2 * len(plan.kinds)


def test_a_shortcut_is_listed_once() -> None:
    """The satellite that bypasses the first relay is also London's highest unlinked one."""
    sky = sky_from_preset("oneweb", CITIES)
    policy = policy_for(sky)
    at = parse_time("2026-01-01T00:00:00Z")
    plan = build_plan(sky, policy, at, at + SECOND)
    shortcuts = explained(plan, sky, policy, at)["explain"]["shortcuts"]
    cuts = [{cut["from"], cut["to"]} for cut in shortcuts]
    assert len(cuts) > 2 and all(cuts.count(cut) == 1 for cut in cuts)


def test_geometry_gives_a_reason_exactly_where_there_is_no_contact(
    iridium: tuple[Sky, LinkPolicy, ContactPlan],
) -> None:
    sky, policy, plan = iridium
    for at in (T0, T0 + 7 * MINUTE):
        geometry = LinkGeometry.of(sky, policy, at)
        for station in (66, 67):
            for satellite in range(66):
                linked = plan.open_contact(satellite, station, at) is not None
                assert linked == (geometry.why_apart(satellite, station) is None)


@pytest.mark.parametrize(
    ("policy", "why"),
    [
        (LinkPolicy(isl_range_max_km=3_000), r"out of range: 4\d\d\d km, at most 3000"),
        (LinkPolicy(grazing_altitude_km=600), r"the beam would pass \d+ km over the ground"),
        (LinkPolicy(slew_max_deg_s=0.001), r"the beam turns 0\.\d+ degrees a second"),
        (LinkPolicy(sun_exclusion_deg=179), r"the Sun is \d+\.\d degrees from the beam"),
    ],
)
def test_lasers_that_geometry_forbids(policy: LinkPolicy, why: str) -> None:
    geometry = LinkGeometry.of(sky_from_preset("iridium", CITIES), policy, T0)
    reason = geometry.why_apart(0, 1)
    assert reason is not None and re.match(why, reason), reason


@pytest.mark.long
def test_reasons_of_the_policy() -> None:
    sky = sky_from_preset("starlink-1", CITIES)
    grid = policy_for(sky)
    plan = build_plan(sky, grid, T0, T0 + MINUTE)
    geometry = LinkGeometry.of(sky, grid, T0)
    assert "not neighbours in the grid" in str(why_unlinked(plan, geometry, 0, 2, T0))
    assert "Earth is between" in str(why_unlinked(plan, geometry, 0, 11, T0))
    assert why_unlinked(plan, geometry, 0, 1, T0) is None
    near = LinkPolicy(isl="nearest", terminals=2)
    few = build_plan(sky, near, T0, T0 + MINUTE)
    reasons = [why_unlinked(few, LinkGeometry.of(sky, near, T0), 0, b, T0) for b in range(1, 60)]
    assert any(
        "no free terminal: all 2 of starlink-1-1-1 are in use" in str(why) for why in reasons
    )


def test_other_contacts_end_by_the_choice_of_a_peer_or_by_old_elements() -> None:
    sky = sky_from_preset("iridium", CITIES)
    chosen = LinkGeometry.of(sky, LinkPolicy(isl="nearest"), T0)
    assert why_ended(chosen, 0, 1) == "another peer was chosen"
    assert why_ended(LinkGeometry.of(sky, LinkPolicy(), T0), 0, 1) is None
    joining = LinkGeometry.of(sky, LinkPolicy(isl="fitted", age_margin=True), T0 + 30 * SECOND)
    assert why_ended(joining, 0, 1) == "another peer was chosen"
    aged = LinkGeometry.of(sky, LinkPolicy(isl="fitted", age_margin=True), T0 + 7 * SECOND)
    assert why_ended(aged, 0, 1) == "it was shortened because the orbital elements are old"
    plan = build_plan(sky, policy_for(sky), T0, T0 + SECOND)
    above = next(contact.peer for contact in plan.contacts_of(66))
    held = LinkGeometry.of(sky, LinkPolicy(ground="highest", min_elevation_deg=8.2), T0)
    assert why_ended(held, above, 66) == "the station turned to another satellite"


def test_a_later_contact_is_announced_and_unconnected_sites_have_no_route() -> None:
    plan = plan_from_contacts(
        ("satellite",) * 3, [(0, 1, 0, 100), (1, 2, 2 * SECOND, 3 * SECOND)], 5
    )
    assert why_unlinked(plan, None, 1, 2, 0) == "its contact begins in 2.0 s"
    assert why_unlinked(plan, None, 0, 2, 0) == "the plan has no contact between them"
    answer = PlanPredictor(plan).route((0, 2), (0, plan.end), RouteQuery(explain=True)).answer
    assert answer["path"] == [] == answer["explain"]["shortcuts"]
    assert answer["explain"]["rides"] == [
        {"to": plan.names[1], "wait_s": 0.0, "light_ms": 5 / MILLISECOND},
        {"to": plan.names[2], "wait_s": 2.0, "light_ms": 5 / MILLISECOND},
    ]
