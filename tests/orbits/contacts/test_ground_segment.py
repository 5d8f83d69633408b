"""Terrestrial links between stations, and different rates up and down, in plans and searches."""

from dataclasses import replace
from functools import cache
from itertools import permutations

import networkx as nx
import numpy as np
import pytest

from meshd.node.recording import plans as recorded
from meshd.orbits.contacts import ContactPlan, build_plan, plan_file, policy_with, rules_of
from meshd.orbits.contacts.interruptions import Interruption, interrupted
from meshd.orbits.kernels.earliest_arrival import NOBODY, ArrivalQuery
from meshd.orbits.lattice import Lattice
from meshd.orbits.sky import WALKER_EPOCH, find_city, sky_from_preset
from meshd.queries.disjoint import disjoint_routes
from meshd.queries.plan_predictor import transfer_json
from meshd.queries.timeline import timeline_of
from meshd.routing.earliest_arrival import earliest_arrival, earliest_arrival_at, reference_search
from meshd.routing.overlay import EMPTY
from meshd.routing.shortest_path import HOPS, snapshot_route
from protocols.errors import InputError
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND

T0 = WALKER_EPOCH
CITIES = ("London", "New York", "Paris", "Sydney")
SKY = sky_from_preset("iridium", [find_city(name) for name in CITIES])
LONDON, NEW_YORK, PARIS, SYDNEY = map(SKY.index_of, CITIES)
RULES = ("terrestrial_rate_bps=1e9", "uplink_rate_bps=2e6", "downlink_rate_bps=2e8")


@cache
def _plan(isl: str = "none", start: int = T0) -> ContactPlan:
    return build_plan(SKY, policy_with(SKY, rules_of([*RULES, f"isl={isl}"])), start, start + HOUR)


def test_every_two_stations_are_always_in_contact() -> None:
    for a, b in permutations((LONDON, NEW_YORK, PARIS, SYDNEY), 2):
        assert _plan().contacts_between(a, b) == ((b, T0, T0 + HOUR, 1e9),)


def test_the_delay_is_that_of_fibre_in_every_window() -> None:
    expected_ms = 5_570 * 1.5 * 1.47 / 299.792458 + 0.1  # 5,570 km along the great circle
    delay_ns = _plan().light_time_ns(NEW_YORK, LONDON, T0)
    assert delay_ns / MILLISECOND == pytest.approx(expected_ms, rel=0.005)
    assert _plan(start=T0 + 7 * HOUR).light_time_ns(LONDON, NEW_YORK, T0 + 7 * HOUR) == delay_ns


def test_data_comes_down_at_the_first_station_and_goes_on_by_fibre() -> None:
    plan = _plan()
    landed = set()
    for satellite in range(SKY.n_satellites):
        path = earliest_arrival(plan, satellite, T0, target=SYDNEY).path(SYDNEY)
        if passes := plan.contacts_of(satellite):
            assert path[-1].arrive - passes[0].begin < 150 * MILLISECOND
            landed.add(path[0].node)
    assert landed == {LONDON, NEW_YORK, PARIS, SYDNEY}


@pytest.mark.parametrize("isl", ["none", "plus-grid"])
@pytest.mark.parametrize("size_bytes", [0, 5_000])
def test_compiled_searches_agree_with_the_plain_one(isl: str, size_bytes: int) -> None:
    plan = _plan(isl)
    for source in (0, LONDON):
        query = ArrivalQuery(source, T0 + MINUTE, size_bytes, NOBODY)
        expected = reference_search(plan, EMPTY, query, plan.n_sites)[1].when
        tree = earliest_arrival(plan, source, query.start, size_bytes=size_bytes)
        assert tree.arrivals().tolist() == expected.tolist()
        for target in range(1, plan.n_sites, 4):
            guided = earliest_arrival_at(plan, source, query.start, EMPTY, target, size_bytes)
            assert guided.path(target) == tree.path(target)


@pytest.mark.parametrize("isl", ["none", "plus-grid"])
def test_routes_and_timelines_agree_with_networkx(isl: str) -> None:
    plan = _plan(isl)
    timeline = timeline_of(plan, (PARIS, NEW_YORK), (T0, T0 + 10 * MINUTE))
    for at in range(T0 + SECOND, timeline.end, 67 * SECOND):
        best_ns = nx.shortest_path_length(plan.snapshot(at), "Paris", "New York", "delay_ns")
        route = snapshot_route(plan, PARIS, NEW_YORK, at)
        assert route is not None and route.one_way_ns == best_ns
        assert timeline.light_ns(timeline.at(at).path, np.array([at]))[0] == best_ns


def test_stations_relay_in_other_queries_too() -> None:
    fewest = snapshot_route(_plan(), LONDON, SYDNEY, T0, HOPS)
    assert fewest is not None and fewest.path == (LONDON, SYDNEY)
    assert len(disjoint_routes(_plan(), (LONDON, SYDNEY), T0, 5)) == 3


def test_a_file_goes_up_more_slowly_than_it_comes_down() -> None:
    plan = _plan()
    satellite = max(
        plan.contacts_of(SYDNEY), key=lambda c: (c.peer < LONDON, -c.begin, c.finish)
    ).peer
    up = transfer_json(plan, (SYDNEY, satellite), T0, 10**6)["hops"]
    down = transfer_json(plan, (satellite, SYDNEY), T0, 10**6)["hops"]
    assert [(hop["rate_bps"], hop["sending_s"]) for hop in up + down] == [(2e6, 4.0), (2e8, 0.04)]


def test_copies_of_a_plan_keep_its_rates_and_its_fibre() -> None:
    plan = _plan()
    copies = (
        plan_file.decode_plan(plan_file.encode_plan(plan), SKY),
        recorded.decode_plan(recorded.encode_plan(plan)),
        interrupted(plan, (Interruption(LONDON, T0, T0 + MINUTE, lasers_only=True),)),
    )
    for copy in copies:
        assert copy.contacts_of(LONDON) == plan.contacts_of(LONDON) and all(copy.relays)
        assert copy.light_time_ns(LONDON, SYDNEY, T0) == plan.light_time_ns(LONDON, SYDNEY, T0)


def test_the_outage_of_a_station_interrupts_its_fibre() -> None:
    plan = interrupted(_plan(), (Interruption(PARIS, T0, T0 + MINUTE, lasers_only=False),))
    assert plan.contacts_between(LONDON, PARIS) == ((PARIS, T0 + MINUTE, T0 + HOUR, 1e9),)


def test_the_code_differs_exactly_if_the_links_do() -> None:
    usual = policy_with(SKY, {"ground_rate_bps": 2e6})
    assert (
        replace(usual, ground_rate_bps=1.0, uplink_rate_bps=2e6, downlink_rate_bps=2e6).code
        == usual.code
    )
    codes = {policy_with(SKY, rules_of([rule, "ground_rate_bps=5e6"])).code for rule in RULES}
    assert len(codes | {replace(usual, ground_rate_bps=5e6).code}) == 4


def test_a_lattice_has_both_rates_and_refuses_fibre() -> None:
    lattice = Lattice.from_sky(SKY, policy_with(SKY, rules_of([*RULES[1:], "isl=lattice"])))
    assert (lattice.rate_bps(LONDON, 0), lattice.rate_bps(0, LONDON)) == (2e6, 2e8)
    with pytest.raises(InputError, match="lattice does not support terrestrial_rate_bps"):
        policy_with(SKY, rules_of([RULES[0], "isl=lattice"]))


@pytest.mark.parametrize(
    ("rule", "reason"),
    [
        ("uplink_rate_bps=0", "daemons need both directions"),
        ("downlink_rate_bps=-1", "greater than 0"),
        ("terrestrial_rate_bps=0", "greater than 0"),
        ("uplink_rate_bps=nan", "not finite"),
    ],
)
def test_an_impossible_rate_is_refused(rule: str, reason: str) -> None:
    with pytest.raises(InputError, match=reason):
        policy_with(SKY, rules_of([rule]))


def test_too_many_stations_for_fibre_are_refused() -> None:
    stations = [replace(SKY.stations[0], name=f"s{number}") for number in range(129)]
    with pytest.raises(InputError, match="at most 128 stations"):
        policy_with(SKY.with_stations(stations), rules_of(RULES))
