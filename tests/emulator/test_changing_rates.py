"""Every source of changing rates acts on a packet when a link transmits it, not when it is sent.

The planner feeds the network as in a run, three seconds ahead. Most tests queue 800 packets of
10,000 bits at a link of 1 Mb/s, so the last one leaves after 8 s unless the rate changes.
"""

from pathlib import Path
from typing import Any

import msgspec
import numpy as np
import pytest

from meshd.orbits.contacts.access_profile import AccessLink, AccessProfile
from protocols.types import MILLISECOND, SECOND
from tests.emulator.packet_flows import FAST, PACKET_BITS, Flow, about, cable, line, over_contacts
from tests.emulator.sample_planners import (
    CITIES,
    DIAMOND,
    IRIDIUM,
    LATTICE,
    planner_of,
    route_at,
    scenario_of,
)

NUMBERS = np.arange(1, 801)
THIN = {"emulator": {"rate": "1Mbps"}}
FAULT = {"at": "4505ms", "for": "1s"}
"""It begins beyond the routes that are known at the start, and in the middle of a packet."""


STOPPED_S = NUMBERS / 100 + (NUMBERS > 450)
"""The departures if the link stops for 1 s, when 450.5 packets have left."""


@pytest.mark.parametrize(
    "fault",
    [
        {"do": "outage", "nodes": "b"},
        {"do": "outage", "nodes": "c"},
        {"do": "kill", "nodes": "b"},
        {"do": "cut", "between": ["c", "b"]},
        {"do": "partition", "nodes": ["a", "b"]},
        {"do": "disturb", "nodes": "c", "rate": 0},
    ],
    ids=str,
)
def test_a_fault_stops_the_queue_of_a_relay_for_as_long_as_it_lasts(fault: dict[str, Any]) -> None:
    flow = Flow(planner_of(line(rate_bps=1e6) | FAST, timeline=[fault | FAULT]))
    assert flow.arrived_s == about(STOPPED_S)


@pytest.mark.parametrize("site", "ad")
def test_an_outage_stops_the_own_link_of_a_site(site: str, tmp_path: Path) -> None:
    """The link replays a trace, so that the queue is at this end alone."""
    (tmp_path / "trace.csv").write_text("time_s,delay_ms,rate_mbps,loss\n0,0,1,0\n1,0,1,0\n")
    keys = {"traces": [{"site": site, "file": "trace.csv"}]}
    timeline = [{"do": "outage", "nodes": site} | FAULT]
    flow = Flow(planner_of(line() | FAST | keys, tmp_path, timeline=timeline))
    assert flow.arrived_s == about(STOPPED_S)


def test_packets_that_leave_an_earlier_queue_wait_at_a_relay_that_is_down() -> None:
    cables = [cable("ab", rate_bps=1e6), cable("bc"), cable("cd")]
    timeline = [{"do": "outage", "nodes": "c"} | FAULT]
    flow = Flow(planner_of(line() | FAST, cables=cables, timeline=timeline))
    held = (NUMBERS > 450) & (NUMBERS <= 550)
    assert flow.arrived_s == about(np.where(held, 5.505, NUMBERS / 100), 2e-4)


@pytest.mark.parametrize(("keys", "site"), [(line(rate_bps=1e6) | FAST, "b"), (line() | THIN, "a")])
def test_a_fade_slows_the_packets_that_are_transmitted_during_it(
    keys: dict[str, Any], site: str
) -> None:
    fade = {"do": "disturb", "nodes": site, "rate": 0.25} | FAULT
    flow = Flow(planner_of(keys, timeline=[fade]))
    left_s = np.interp(NUMBERS, (0, 450.5, 475.5, 800), (0, 4.505, 5.505, 8.75))
    assert flow.arrived_s == about(left_s + (0.01 if site == "a" else 0))  # d has 1 Mb/s too


def test_packets_that_are_sent_in_a_fade_leave_at_the_full_rate_after_it() -> None:
    fade = {"do": "disturb", "nodes": "b", "rate": 0.01, "for": "1s"}
    flow = Flow(planner_of(line(rate_bps=1e6) | FAST, timeline=[fade]))
    assert flow.arrived_s == about(0.99 + NUMBERS / 100, 2e-4)
    [sample], _ = flow.network.sample(12 * SECOND)
    assert sample.queue_ns / SECOND == about(8.98, 0.09)  # less up to 80 ms in the link before


def test_the_loss_and_delay_of_disturb_meet_the_packets_that_leave_during_it() -> None:
    timeline = [
        {"do": "disturb", "nodes": "d", "loss": 1, "at": "2005ms", "for": "1s"},
        {"do": "disturb", "nodes": "d", "delay": "7ms"} | FAULT,
    ]
    flow = Flow(planner_of(line(rate_bps=1e6) | FAST, timeline=timeline))
    delayed_s = NUMBERS / 100 + 0.007 * ((NUMBERS > 450) & (NUMBERS <= 550))
    assert flow.arrived_s == about(delayed_s[(NUMBERS <= 200) | (NUMBERS > 300)])


@pytest.mark.long
@pytest.mark.extended
def test_a_packet_meets_the_state_that_a_distant_relay_has_when_it_arrives() -> None:
    cables = [cable("ab", light="6s"), cable("bc"), cable("cd")]
    timeline = [{"do": "disturb", "nodes": "d", "loss": 1, "for": "5s"}]
    flow = Flow(planner_of(line() | FAST, cables=cables, timeline=timeline), sent_s=[0])
    assert flow.arrived_s == about([6])


def test_packets_wait_out_a_cut_on_a_path_that_new_packets_avoid() -> None:
    cables = [cable("ab"), cable("bd", rate_bps=1e6), *DIAMOND["cables"][2:]]
    timeline = [{"do": "cut", "between": ["b", "d"]} | FAULT]
    flow = Flow(planner_of(DIAMOND | FAST, cables=cables, timeline=timeline), "ad", [0] * 800 + [5])
    assert flow.arrived_s == about(sorted([*STOPPED_S, 5.01]))
    assert [list(paths) for paths in flow.followed.values()] == [[(0, 1, 3)]]


def test_a_queue_drains_at_the_rate_of_each_contact_in_turn() -> None:
    planner = over_contacts({"to": "4505ms"}, {"from": "4505ms", "rate_bps": 2e6})
    expected_s = np.interp(NUMBERS, (0, 450.5, 800), (0, 4.505, 4.505 + 349.5 / 200))
    assert Flow(planner).arrived_s == about(expected_s)


@pytest.mark.parametrize(
    ("contacts", "timeline"),
    [
        ([{"to": "4505ms"}], []),
        ([{"to": "4505ms"}, {"from": "4555ms"}], []),
        ([{}], [{"do": "destroy", "nodes": "c", "at": "4505ms"}]),
    ],
)
def test_a_link_that_ends_loses_its_queue(contacts: Any, timeline: Any) -> None:
    flow = Flow(over_contacts(*contacts, timeline=timeline))
    assert flow.arrived_s == about(NUMBERS[:450] / 100)
    assert flow.drops == {"loss": 350}


def test_each_direction_of_a_cable_has_its_own_rate() -> None:
    keys = line(rate_bps=1e6, back_rate_bps=4e3) | FAST
    assert Flow(planner_of(keys), "ad", [0, 0]).arrived_s == about([0.01, 0.02])
    assert Flow(planner_of(keys), "da", [0] * 4).arrived_s == about([2.5, 5, 7.5, 10])


@pytest.mark.parametrize(("thin", "shortcut"), [("ab", "ac"), ("cd", "bd")])
def test_a_handover_loses_the_packets_that_leave_the_queue_during_it(
    thin: str, shortcut: str
) -> None:
    """A shortcut opens, so one end changes its neighbour while its old link has a queue."""
    cables = [cable(ends, light="1ms") for ends in ("ab", "bc", "cd")]
    cables = [
        each | {"rate_bps": 1e6} if each["between"] == list(thin) else each for each in cables
    ]
    keys = {
        "cables": cables,
        "contacts": [{"between": list(shortcut), "from": "4505ms"}],
        "contact_light": "1ms",
        "emulator": {"rate": "10Gbps", "switch": "1s"},
    }
    flow = Flow(planner_of(line() | keys))
    assert flow.arrived_s == about(NUMBERS[(NUMBERS <= 450) | (NUMBERS > 550)] / 100 + 0.003)


def test_a_trace_holds_packets_in_a_gap_that_outlasts_the_known_routes(tmp_path: Path) -> None:
    """A packet of 1,500 bytes may leave in each of the first 100 ms, and then at 8 s."""
    (tmp_path / "a.trace").write_text("".join(f"{ms}\n" for ms in (*range(1, 101), 8000)))
    planner = planner_of(line() | FAST, tmp_path, traces=[{"site": "a", "file": "a.trace"}])
    bits = (0, 100 * 12_000, 100 * 12_000, 201 * 12_000)
    left_s = np.interp(PACKET_BITS * NUMBERS[:200] - 1, bits, (0, 0.1, 7.999, 8.1))
    assert Flow(planner, sent_s=[0] * 200).arrived_s == about(left_s)


def departures_s(rates_bps: Any, step_s: float, packets: int) -> Any:
    """Return when each packet of a backlog leaves a link whose rate changes in equal steps."""
    bits = np.cumsum([0, *rates_bps]) * step_s
    return np.interp(PACKET_BITS * NUMBERS[:packets], bits, np.arange(len(bits)) * step_s)


def test_a_dish_sends_its_backlog_at_the_rate_of_each_tick_and_none_in_an_outage() -> None:
    profile = AccessProfile(rate_drop=0.5, rate_tick_sigma=1, outages_per_h=1800, outage_mean_s=0.5)
    keys = IRIDIUM | THIN | {"link": {"access": msgspec.to_builtins(profile), "dishes": "London"}}
    planner = planner_of(keys)
    ticks = scenario_of(keys).start + np.arange(120) * 100 * MILLISECOND + 50 * MILLISECOND
    dish = AccessLink(profile, 1, "London")
    left_s = departures_s(1e6 * dish.rate_shares(ticks), 0.1, 400)
    kept_s = left_s[dish.losses(ticks)[(left_s * 10).astype(int)] == 0]
    assert 100 < len(kept_s) < 390
    light_s = route_at(planner, *CITIES).delay_ns / SECOND
    assert Flow(planner, CITIES, [0] * 400).arrived_s == about(kept_s + light_s + 0.01, 1e-3)


@pytest.mark.long
def test_a_backlog_drains_at_the_rate_that_rain_leaves_in_each_second() -> None:
    rules = {"rate": "200kbps", "rain": ["London=20"]}
    planner = planner_of(IRIDIUM, constellation="starlink-1", emulator=rules)
    ends = "London", planner.names[route_at(planner, *CITIES).sites[1]]
    routes = planner.routes(
        [(planner.index_of(ends[0]), planner.index_of(ends[1]))], 0, 20 * SECOND
    )
    rates_bps = [route.hops[0].rate_bps for route in routes]
    left_s = departures_s(rates_bps, 1, 150)
    assert abs(left_s[-1] - 150 * PACKET_BITS / rates_bps[0]) > 0.02
    flow = Flow(planner, ends, [0] * 150, 20)
    assert flow.arrived_s == about(left_s + routes[0].delay_ns / SECOND + 0.05, 1e-3)


@pytest.mark.long
def test_the_queue_of_a_station_outlives_its_satellite_but_not_its_own_outage() -> None:
    """With one satellite in the path, no link but the stations' own carries the packets."""
    ends = ("London", "Paris")
    keys = IRIDIUM | THIN | {"constellation": "starlink-1", "stations": ends}
    planner = planner_of(keys)
    route = route_at(planner, *ends)
    [satellite] = route.sites[1:-1]
    timeline = [
        {"do": "kill", "nodes": planner.names[satellite], "at": "2s", "for": "1s"},
        {"do": "outage", "nodes": "London"} | FAULT,
    ]
    flow = Flow(planner_of(keys, timeline=timeline), ends)
    assert flow.arrived_s == about(STOPPED_S + route.delay_ns / SECOND + 0.01, 1e-3)


@pytest.mark.parametrize("sky", [IRIDIUM, pytest.param(LATTICE, marks=pytest.mark.long)])
def test_the_links_of_a_former_path_last_until_their_satellite_sets(sky: dict[str, Any]) -> None:
    keys = sky | {"link": sky.get("link", {}) | {"ground_rate_bps": 1e6}}
    planner = planner_of(keys)
    route = route_at(planner, *CITIES)
    cut = {"do": "cut", "between": [planner.names[site] for site in route.sites[2:4]]}
    planner = planner_of(keys, timeline=[cut])
    pair = route.source, route.target

    def rates_at(at: int) -> list[float]:
        routes = planner.routes([pair], at, at + 1, {pair: {route.sites: 0}})
        [former] = [each for each in routes if each.is_former]
        return [hop.rate_bps for hop in former.hops]

    usual = [hop.rate_bps for hop in route.hops]
    assert rates_at(0) == [*usual[:3], 0, *usual[4:]]
    later = rates_at(20 * 60 * SECOND)
    assert [*later[:2], *later[-2:]] == [100e6, np.inf, np.inf, 100e6]
