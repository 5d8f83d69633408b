"""The emulator's routes agree with `meshsim path`, share their queues, and go round faults."""

from itertools import pairwise, permutations
from pathlib import Path
from typing import Any

import msgspec
import numpy as np
import pytest

from meshd.host.adapters.access_files import read_access
from meshd.host.offline import OfflineSource
from meshd.orbits.lattice import PathFinder
from protocols.errors import InputError
from protocols.types import HOUR, MILLISECOND, SECOND
from sim.emulator import routes_search
from sim.emulator.routes import RoutePlanner
from sim.emulator.schedule import ANY_SITE, NO_TRACE, Route
from sim.research.path_trace import PathModel, trace_path
from sim.research.rain import parse_rain
from sim.research.study import open_study
from sim.scenario.topology import build_topology
from tests.emulator.sample_planners import (
    CITIES,
    DIAMOND,
    IRIDIUM,
    LATTICE,
    planner_of,
    route_at,
    scenario_of,
)

STEP = 100 * MILLISECOND

DETOUR = """
def detour(view, here, destination):
    best = view.shortest_path(here, destination)
    return best and view.shortest_path(here, destination, avoid=best[3:4])
"""


def path_at(planner: RoutePlanner, at_s: float) -> str:
    return "".join(planner.names[site] for site in route_at(planner, "a", "d", at_s).sites)


def loss_of(route: Route) -> float:
    return 1 - float(np.prod([1 - hop.loss for hop in route.hops])) if route.hops else 1.0


def follow(planner: RoutePlanner, seconds: int, window: int = 700 * MILLISECOND) -> list[Route]:
    """Ask for the routes between the two cities in short windows, as the emulator does."""
    pair = planner.index_of(CITIES[0]), planner.index_of(CITIES[1])
    edges = [*range(0, seconds * SECOND, window), seconds * SECOND]
    routes = [route for span in pairwise(edges) for route in planner.routes([pair], *span)]
    assert [route.begin for route in routes] == [0, *(route.finish for route in routes[:-1])]
    assert routes[-1].finish == seconds * SECOND
    return routes


def rows_of(routes: list[Route]) -> tuple[list[Route], Any]:
    """Return the route at the start of each step of a trace, and the mean loss in each step."""
    edges = np.arange(0, routes[-1].finish + 1, STEP)
    begins = [route.begin for route in routes]
    lost = sum(loss_of(r) * np.diff(np.clip(edges, r.begin, r.finish)) / STEP for r in routes)
    return [routes[row - 1] for row in np.searchsorted(begins, edges[:-1], "right")], lost


@pytest.mark.long
def test_handovers_loss_rate_and_rain_are_those_of_meshsim_path() -> None:
    study = open_study(OfflineSource("starlink-1"), CITIES, None, "90s")
    model = PathModel(40e6, 0.01, 1_500 * MILLISECOND, parse_rain(["20"]))
    trace, timeline = trace_path(study, model, STEP)
    rules = {"rate": "40Mbps", "loss": 0.01, "switch": "1500ms", "rain": ["20"]}
    planner = planner_of(IRIDIUM, constellation="starlink-1", emulator=rules)
    rows, lost = rows_of(follow(planner, 90))
    assert (trace.loss == 1).any()
    assert trace.rate_mbps.max() < 40
    assert [row.sites for row in rows] == [timeline.at(at).path for at in study.instants(STEP, 900)]
    assert [row.delay_ns / MILLISECOND for row in rows] == pytest.approx(trace.delay_ms, abs=0.05)
    rates_mbps = [min(hop.rate_bps for hop in row.hops) / 1e6 for row in rows]
    assert rates_mbps == pytest.approx(trace.rate_mbps, rel=0.02)
    assert lost == pytest.approx(trace.loss, abs=0.011)  # a handover is timed to 1 ms of 100


def test_a_flow_that_begins_during_a_handover_waits_for_its_end() -> None:
    contacts = [{"between": ["a", "d"], "from": "2050ms", "to": "1h"}]
    planner = planner_of(DIAMOND, contacts=contacts, contact_light="1ms", emulator={"switch": "2s"})
    losses = [loss_of(route_at(planner, "a", "d", at)) for at in (2.049, 2.051, 4.049, 4.051)]
    assert losses == [0, 1, 1, 0]


def test_an_access_profile_adds_the_delay_and_loss_of_meshsim_path() -> None:
    profile = msgspec.structs.replace(read_access("starlink"), edge_ms=200.0)
    study = open_study(OfflineSource("iridium"), CITIES, None, "20s")
    trace, _ = trace_path(study, PathModel(access=profile), STEP)
    link = {"access": msgspec.to_builtins(profile), "dishes": "London"}
    planner = planner_of(IRIDIUM, link=link)
    rows, lost = rows_of(follow(planner, 20))
    assert np.ptp(trace.delay_ms) > 5
    assert [row.delay_ns / MILLISECOND for row in rows] == pytest.approx(trace.delay_ms, abs=0.05)
    assert lost == pytest.approx(trace.loss)
    assert trace.rate_mbps.min() < 10 < 60 < np.median(trace.rate_mbps) < 90
    rates_mbps = [min(hop.rate_bps for hop in row.hops) / 1e6 for row in rows]
    assert rates_mbps == pytest.approx(trace.rate_mbps)
    there, back = (route_at(planner, *ends, 3) for ends in permutations(CITIES))
    assert (back.delay_ns, loss_of(back)) == pytest.approx((there.delay_ns, loss_of(there)))


def test_packets_follow_a_users_rule_also_beyond_the_first_plan(tmp_path: Path) -> None:
    (tmp_path / "mine.py").write_text(DETOUR)
    source = OfflineSource("iridium", link=[f"routing={tmp_path}/mine.py:detour"])
    planner = planner_of(IRIDIUM, tmp_path, link={"routing": "mine.py:detour"})
    for at, at_s in (("2026-01-01T12:00:00Z", 0), ("2026-01-01T15:00:00Z", 3 * 3600)):
        _, timeline = trace_path(open_study(source, CITIES, at, "1s"), PathModel(), STEP)
        sites = route_at(planner, *CITIES, at_s).sites
        assert sites == timeline.intervals[0].path
        assert sites != route_at(planner_of(IRIDIUM), *CITIES, at_s).sites


def test_all_pairs_together_get_the_routes_of_each_alone_from_one_search_per_source(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    planner = planner_of(IRIDIUM, stations=[*CITIES, "Tokyo", "Lima", "Nairobi"])
    pairs = list(permutations([0, 40, *planner.stations], 2))
    window = HOUR, HOUR + SECOND
    alone = [route for pair in pairs for route in planner.routes([pair], *window)]
    sources = []
    search = routes_search.bucket_search

    def counted(snapshot: Any, source: int) -> Any:
        sources.append(source)
        return search(snapshot, source)

    monkeypatch.setattr(routes_search, "bucket_search", counted)
    assert planner.routes(pairs, *window) == alone
    assert len(sources) == 6 * 10


@pytest.mark.long
@pytest.mark.parametrize("whole", ["all", "reached"])
def test_a_lattice_is_searched_as_its_nodes_do_and_faults_are_avoided(whole: str) -> None:
    scenario = scenario_of(LATTICE | {"node": {"whole": whole}})
    topology = build_topology(scenario, Path())
    assert topology.lattice is not None
    lattice = topology.lattice.lattice
    best = PathFinder(lattice).find(*map(lattice.index_of, CITIES), scenario.start)
    names = [lattice.name_of(site) for site in best.sites]
    timeline = [
        {"do": "kill", "nodes": names[3], "at": "100ms", "for": "100ms"},
        {"do": "cut", "between": names[:2], "at": "200ms", "for": "100ms"},
        {"do": "partition", "nodes": names, "at": "300ms", "for": "100ms"},
        {"do": "outage", "nodes": "Sydney", "at": "400ms", "for": "100ms"},
    ]
    faulty = scenario_of(LATTICE | {"timeline": timeline, "emulator": {"rain": ["20"]}})
    routes = follow(RoutePlanner.from_scenario(faulty, topology, 1), 1, SECOND)
    first, killed, cut, parted, dark, last = (route.sites for route in routes)
    assert first == parted == last == best.sites
    assert killed
    assert best.sites[3] not in killed
    assert cut[1] != best.sites[1]
    assert dark == ()
    assert routes[0].delay_ns == pytest.approx(best.delay_ns, abs=50_000)
    assert routes[0].hops[0].rate_bps < 100e6


def test_flows_of_different_pairs_meet_in_the_queue_of_a_link() -> None:
    planner = planner_of(DIAMOND, link={"isl_rate_bps": 5e6}, emulator={"rate": "20Mbps"})
    far = route_at(planner, "a", "d")
    assert [(hop.link, hop.node, hop.rate_bps) for hop in far.hops] == [
        ((0, ANY_SITE), 0, 20e6),
        ((0, 1), 1, 5e6),
        ((1, 3), 3, 5e6),
        ((ANY_SITE, 3), 3, 20e6),
    ]
    assert far.delay_ns == 3 * MILLISECOND
    assert route_at(planner, "B", "d").hops[1:] == far.hops[2:]
    assert route_at(planner, "d", "a").hops[1].link == (3, 1)


def test_rain_leaves_a_path_between_satellites_alone() -> None:
    planner = planner_of(IRIDIUM, emulator={"rain": ["100"]})
    assert planner.routes([(0, 1)], 0, 1) == planner_of(IRIDIUM).routes([(0, 1)], 0, 1)


def test_stations_relay_over_terrestrial_links() -> None:
    planner = planner_of(IRIDIUM, stations=["London", "Paris"], link={"terrestrial_rate_bps": 1e9})
    route = route_at(planner, "London", "Paris")
    assert [hop.rate_bps for hop in route.hops] == [100e6, 1e9, 100e6]
    assert route.delay_ns == pytest.approx(2.6 * MILLISECOND, rel=0.05)  # 344 km, at 0.45 c


def test_a_cable_may_have_no_delay() -> None:
    planner = planner_of(
        {"members": ["a", "d"], "cables": [{"between": ["a", "d"], "light": "0ms"}]}
    )
    assert path_at(planner, 0) == "ad"
    assert path_at(planner_of({"members": ["a", "d"]}), 0) == ""


@pytest.mark.parametrize(("ground_bps", "queues"), [(1e9, 0), (1e6, 2)])
def test_a_ground_link_has_a_queue_of_its_own_only_if_it_is_slower_than_the_endpoint(
    ground_bps: float, queues: int
) -> None:
    route = route_at(planner_of(IRIDIUM, link={"ground_rate_bps": ground_bps}), *CITIES)
    assert len(route.hops) == len(route.sites) - 1 + queues
    assert route.hops[0].link == (route.source, ANY_SITE)
    assert route.hops[-1].link == (ANY_SITE, route.target)
    assert min(hop.rate_bps for hop in route.hops[:2]) == min(ground_bps, 100e6)


def test_a_contact_carries_packets_only_while_it_is_open_and_cables_never_end() -> None:
    contacts = [{"between": ["a", "d"], "from": "2s", "to": "3s"}]
    planner = planner_of(DIAMOND, contacts=contacts, contact_light="1ms")
    assert [path_at(planner, at) for at in (1.9, 2, 3, 1e6)] == ["abd", "ad", "abd", "abd"]


@pytest.mark.parametrize(
    ("fault", "during"),
    [
        ({"do": "outage", "nodes": "b"}, "acd"),
        ({"do": "kill", "nodes": "b"}, "acd"),
        ({"do": "kill", "nodes": "a"}, ""),
        ({"do": "cut", "between": ["d", "b"]}, "acd"),
        ({"do": "partition", "nodes": ["a", "c", "d"]}, "acd"),
        ({"do": "partition", "nodes": ["a", "b"]}, ""),
    ],
)
def test_routes_go_round_a_fault_for_exactly_as_long_as_it_lasts(
    fault: dict[str, Any], during: str
) -> None:
    planner = planner_of(DIAMOND, timeline=[fault | {"at": "1250ms", "for": "1s"}])
    paths = [path_at(planner, at) for at in (1.249, 1.25, 2.249, 2.25)]
    assert paths == ["abd", during, during, "abd"]


def test_recovery_does_not_bring_back_a_destroyed_site() -> None:
    timeline = [
        {"do": "destroy", "nodes": "b"},
        {"do": "kill", "nodes": "c"},
        {"do": "heal", "at": "1s"},
        {"do": "recover", "at": "2s"},
    ]
    planner = planner_of(DIAMOND, timeline=timeline)
    assert [path_at(planner, at) for at in range(3)] == ["", "", "acd"]


def test_satellites_outside_the_subset_carry_nothing() -> None:
    planner = planner_of(IRIDIUM, subset={"count_max": 1})
    assert route_at(planner, *CITIES).hops == ()


def test_disturb_impairs_each_link_of_a_site_until_it_ends() -> None:
    disturb = {"do": "disturb", "nodes": "b", "loss": 0.5, "delay": "1ms", "rate": 0.1, "for": "1s"}
    planner = planner_of(DIAMOND, timeline=[disturb], link={"isl_rate_bps": 10e6})
    for at_s, expected in ((0, (5 * MILLISECOND, 0.75, 1e6)), (1, (3 * MILLISECOND, 0, 10e6))):
        route = route_at(planner, "a", "d", at_s)
        assert (route.delay_ns, loss_of(route), route.hops[1].rate_bps) == expected


def test_disturb_with_between_impairs_one_link_both_ways_until_it_ends() -> None:
    disturb = {"do": "disturb", "between": ["d", "b"], "delay": "1ms", "rate_bps": 1e6, "for": "1s"}
    planner = planner_of(DIAMOND, timeline=[disturb], link={"isl_rate_bps": 10e6})
    cases = (("ad", 0, 4, 1e6), ("da", 0, 4, 1e6), ("ab", 0, 1, 10e6), ("ad", 1, 3, 10e6))
    for ends, at_s, delay_ms, rate_bps in cases:
        route = route_at(planner, ends[0], ends[1], at_s)
        assert route.delay_ns == delay_ms * MILLISECOND
        assert min(hop.rate_bps for hop in route.hops) == rate_bps


def test_a_trace_replaces_the_link_of_a_station_in_its_direction(tmp_path: Path) -> None:
    (tmp_path / "up.trace").write_text("1\n")
    traces = [{"site": "london", "file": "up.trace", "direction": "up"}]
    planner = planner_of(IRIDIUM, tmp_path, traces=traces)
    first = route_at(planner, *CITIES).hops[0]
    assert planner.traces[first.trace].rates_bps == (12e6,)
    assert first.delay_ns == 0
    assert {hop.trace for hop in route_at(planner, *CITIES[::-1]).hops} == {NO_TRACE}


TRACED = {"site": "a", "file": "up.trace"}
SLOW_LINK = {"do": "disturb", "between": ["b", "a"], "rate_bps": 1e6}


@pytest.mark.parametrize(
    ("keys", "said"),
    [
        ({"timeline": [{"do": "pause", "nodes": "a"}]}, r"only these actions.*timeline\[0\].do"),
        ({"timeline": [{"do": "kill", "nodes": "holder"}]}, "name the nodes"),
        ({"timeline": [{"do": "disturb", "nodes": "a", "corrupt": 0.1}]}, "not model corrupt"),
        ({"timeline": [{"do": "cut", "between": ["a", "b"], "one_way": True}]}, "one_way"),
        ({"timeline": [{"do": "disturb", "nodes": "a", "rate": 0.5}], "traces": [TRACED]}, "sets"),
        ({"timeline": [SLOW_LINK], "traces": [TRACED]}, "sets"),
        ({"emulator": {"rain": ["20"]}}, "rain needs a constellation"),
        ({"emulator": {"rate": "fast"}}, "not a rate.*emulator.rate"),
        ({"traces": [TRACED | {"site": "z"}]}, r"traces\[0\].site"),
        ({"traces": [TRACED | {"file": "absent"}]}, r"cannot read.*traces\[0\].file"),
        ({"traces": [TRACED, TRACED]}, "has a trace already"),
    ],
)
def test_what_the_emulator_cannot_model_is_refused(
    keys: dict[str, Any], said: str, tmp_path: Path
) -> None:
    (tmp_path / "up.trace").write_text("1\n")
    with pytest.raises(InputError, match=said):
        planner_of(DIAMOND, tmp_path, **keys)
