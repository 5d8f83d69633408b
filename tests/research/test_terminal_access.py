"""Tests of user terminals against brute force, networkx and the contact plan, and of
track files.
"""

from collections.abc import Callable
from itertools import pairwise
from pathlib import Path
from typing import Any

import networkx as nx
import numpy as np
import pytest

from meshd.orbits.sky import GroundStation, find_city, great_circle_km, parse_time
from meshd.orbits.sky.stations import ecef_km, geodetic
from protocols.errors import InputError
from protocols.types import HOUR, MILLISECOND, SECOND
from sim.research.access import AccessModel, slot_edges, slots_of
from sim.research.rain import Rain
from sim.research.selection import LIGHT_KM_MS, NONE, POLICIES, SelectionPolicy, TerminalView
from sim.research.study import Study
from sim.research.terminals import Histogram, Usage, study_terminals
from sim.research.track_files import read_tracks
from sim.research.tracks import FLIGHT, fleet_of, resting_at, track_through
from tests.research.conftest import CITIES, IRIDIUM


def sines(study: Study, where: Any, at: int) -> np.ndarray:
    lines = study.fixed_positions_km(at)[: study.sky.n_satellites] - where.position_km[:, None]
    return np.einsum("tsx,tx->ts", lines, where.up) / np.linalg.norm(lines, axis=2)


@pytest.mark.long
def test_each_takes_the_highest_of_all_that_last_the_slot(kuiper: Study) -> None:
    fleet = fleet_of([], 1_200, 300, kuiper.start, seed=3)
    _, state, _ = slots_of(kuiper, fleet, AccessModel(POLICIES["highest"], slot_ns=60 * SECOND))
    now, then = (sines(kuiper, fleet.at(at), at) for at in (state.begin, state.finish))
    usable = np.minimum(now, then) >= np.sin(np.radians(kuiper.policy.min_elevation_deg))
    expected = np.where(usable.any(axis=1), np.where(usable, now, -1).argmax(axis=1), NONE)
    assert (state.satellite == expected).all()
    assert (expected == NONE).any() and (expected != now.argmax(axis=1))[expected != NONE].any()


def test_the_path_to_the_quickest_gateway_is_that_of_networkx(iridium: Study) -> None:
    fleet = fleet_of([], 40, 0, iridium.start, seed=1)
    state = next(slots_of(iridium, fleet, AccessModel(POLICIES["random"])))
    graph = iridium.plan.snapshot(iridium.start)
    delay_ns, paths = nx.multi_source_dijkstra(graph, CITIES, weight="delay_ns")
    positions = iridium.fixed_positions_km(iridium.start)
    for row in np.flatnonzero(state.satellite != NONE):
        satellite = iridium.sky.names[state.satellite[row]]
        range_km = np.linalg.norm(positions[state.satellite[row]] - state.where.position_km[row])
        one_way_ms = delay_ns[satellite] / MILLISECOND + range_km / LIGHT_KM_MS
        assert state.rtt_ms[row] == pytest.approx(2 * one_way_ms)
        assert iridium.sky.names[state.gateway[row]] == paths[satellite][0]
    assert (state.satellite != NONE).sum() > 30


def test_remaining_time_is_that_of_the_contact_plan(iridium: Study) -> None:
    remaining: dict[int, float] = {}

    def score(view: TerminalView) -> np.ndarray:
        remaining.update(zip(view.satellites.tolist(), view.remaining_s[0], strict=True))
        return view.elevation_deg

    fleet = fleet_of([resting_at(find_city("Tokyo"))], 0, 0, iridium.start, 1)
    state = next(slots_of(iridium, fleet, AccessModel(SelectionPolicy(score))))
    satellite = int(state.satellite[0])
    contact = iridium.plan.open_contact(iridium.site_of("Tokyo"), satellite, iridium.start)
    assert contact is not None and contact.finish < iridium.end
    assert remaining[satellite] == pytest.approx((contact.finish - iridium.start) / SECOND, abs=4)


def test_a_handover_loses_what_is_in_flight_and_the_time_without_a_satellite(kuiper: Study) -> None:
    dark = []

    def score(view: TerminalView) -> np.ndarray:
        return view.random - (np.inf if dark else 0)

    fleet = fleet_of([resting_at(find_city("Lagos"))], 0, 0, kuiper.start, 1)
    slots = slots_of(kuiper, fleet, AccessModel(SelectionPolicy(score), switch_ns=30 * MILLISECOND))
    first = next(slots)
    dark.append(True)
    second = next(slots)
    dark.clear()
    handovers = next(slots).handovers
    assert (second.satellite[0], second.handovers.terminal.size) == (NONE, 0)
    assert (handovers.before[0], handovers.gap_ms[0]) == (first.satellite[0], 15_030)
    old_ms = handovers.rtt_before_ms[0] / 2
    new_ms = handovers.rtt_after_ms[0] / 2
    assert handovers.lost_ms[0] == pytest.approx(15_030 + old_ms - new_ms)
    assert 0 < abs(2 * old_ms - first.rtt_ms[0]) < 2 * 12 * 7.6 / LIGHT_KM_MS


def test_slots_begin_at_seconds_12_27_42_and_57(kuiper: Study) -> None:
    edges = [(edge - kuiper.start) // SECOND for edge in slot_edges(kuiper, 15 * SECOND)]
    assert edges == [0, 12, 27, 42, 57, 72, 87, 102, 117, 120]


@pytest.mark.long
def test_policies_that_keep_a_satellite_hand_over_less(kuiper: Study) -> None:
    fleet = fleet_of([], 150, 0, kuiper.start, 1)
    counts = [
        sum(s.handovers.terminal.size for s in slots_of(kuiper, fleet, AccessModel(POLICIES[name])))
        for name in ("longest", "sticky", "highest", "random")
    ]
    assert all(fewer < more for fewer, more in pairwise(counts))


@pytest.mark.long
def test_loads_add_up_and_rain_takes_more_of_a_beam(kuiper: Study) -> None:
    tracks = [resting_at(GroundStation(f"t{n}", 6.5, 3.4 + n // 3)) for n in range(4)]
    fleet = fleet_of(tracks, 0, 0, kuiper.start, 1)
    usage = Usage(1e8, 1e9)
    dry, wet = (
        study_terminals(kuiper, fleet, AccessModel(POLICIES["highest"], rain=rain), usage, 4)
        for rain in (None, Rain(5))
    )
    assert set(dry.tables["slots"]["beams"]) == {2}
    assert dry.tables["gateways"]["terminals"].sum() == 4 * dry.summary["slots"]
    assert dry.summary["measures"]["beam_load_percent"]["max"] == 30
    assert dry.summary["handovers"] == len(dry.tables["handovers"]["gap_ms"]) > 0
    least_share = wet.tables["terminals"]["rate_share"][::4].min()
    assert wet.summary["measures"]["beam_load_percent"]["max"] == pytest.approx(30 / least_share)


def test_quantiles_of_a_histogram_are_numpys() -> None:
    values = np.random.default_rng(1).lognormal(0, 5, 10_000)
    histogram = Histogram()
    for part in np.split(values, 4):
        histogram.add(part)
    exact = np.quantile(values, (0, 0.5, 0.99, 1), method="inverted_cdf")
    assert histogram.quantiles((0, 0.5, 0.99, 1)) == pytest.approx(exact, rel=5e-4)


def test_a_flight_goes_along_the_great_circle_and_rests_at_its_end() -> None:
    tokyo = find_city("Tokyo")
    lima = find_city("Lima")
    fleet = fleet_of([track_through([tokyo, lima], FLIGHT, 0)], 0, 0, 0, 1)
    there = GroundStation("", *geodetic(fleet.at(8 * HOUR).position_km[0]))
    assert great_circle_km(tokyo, there) == pytest.approx(7_200)
    assert great_circle_km(there, lima) == pytest.approx(great_circle_km(tokyo, lima) - 7_200)
    above = GroundStation("", lima.latitude_deg, lima.longitude_deg, 11)
    assert fleet.at(30 * HOUR).position_km == pytest.approx(ecef_km([above]))


GPX = """<?xml version="1.0"?><gpx xmlns="http://www.topografix.com/GPX/1/1"><trk><trkseg>
<trkpt lat="0" lon="179"><ele>0</ele><time>2026-01-01T12:00:00Z</time></trkpt></trkseg><trkseg>
<trkpt lat="0" lon="-179"><ele>3048</ele><time>2026-01-01T14:00:00+01:00</time></trkpt>
</trkseg></trk></gpx>"""
"""A one-hour track that crosses the date line on the equator and climbs to 3,048 m."""


@pytest.mark.parametrize(
    "text",
    [
        GPX,
        "time,lat,lon,altitude_m\n2026-01-01 13:00:00,0,-179,3048\n2026-01-01T12:00:00Z,0,179,\n",
        "Timestamp;Latitude;Longitude;Alt (ft)\n1767268800;0,0N;179E;0\n1767272400000;0;179W;10000",
    ],
)
def test_a_track_crosses_the_date_line_the_short_way(text: str, tmp_path: Path) -> None:
    (tmp_path / "ship.x").write_text(text)
    up, altitude_km = read_tracks(tmp_path / "ship.x")[0].at(parse_time("2026-01-01T12:30:00Z"))
    assert [*up, altitude_km] == pytest.approx([-1, 0, 0, 1.524])


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (GPX.replace("<time>2026-01-01T12:00:00Z</time>", ""), "point 1: it has no time"),
        (GPX[:-9], "not GPX"),
        ("time,lat,lon\n1767268800,95,0\n", "line 2: '95' and '0' are not a latitude"),
        ("time;lat;lon;alt\n1767268800;5,5;0;11.000\n", "omit thousands separators"),
        ("time,lat,lon\n01/02/2026,5,0\n", "line 2: not a time"),
        ("lat,lon\n5,0\n", "expected columns: time, latitude"),
    ],
)
def test_a_wrong_track_is_refused_with_its_cause(text: str, expected: str, tmp_path: Path) -> None:
    (tmp_path / "ship.x").write_text(text)
    with pytest.raises(InputError, match=expected):
        read_tracks(tmp_path / "ship.x")


def test_the_obstruction_map_of_a_terminal_is_not_ignored(meshsim: Callable[..., Any]) -> None:
    Path("wall.json").write_text(f'{{"numRows": 3, "numCols": 3, "snr": {[0] * 9}}}')
    words = "terminals", *IRIDIUM, "--terminal", "Roof=48,11@wall.json", "--for", "1m"
    assert "cannot have an obstruction map" in meshsim(*words, code=2)


@pytest.mark.long
def test_the_command_takes_a_track_and_a_policy_of_the_users(meshsim: Callable[..., Any]) -> None:
    Path("ship.gpx").write_text(GPX.replace("2026-01-01", "2026-03-01"))
    Path("mine.py").write_text("near = lambda view: -view.range_km\nwrong = lambda view: 1\n")
    words = ("terminals", *IRIDIUM, "--track", "ship.gpx", "--stations", "Tokyo", "--for", "1m")
    answer = meshsim(*words, "--policy", "mine.py:near")
    assert (answer["terminals"], answer["gateways"], answer["served_share"]) == (1, 1, 1)
    assert "--at 2026-03-01T12:00:00.000Z" in Path("runs/terminals/CITATION.md").read_text()
    assert "[bad-function]" in meshsim(*words, "--policy", "mine.py:wrong", code=2)
    assert "[bad-count]" in meshsim(*words, "--fixed", "1000000", code=2)
    assert "[study-too-large]" in meshsim(
        *words, "--flying", "999", "--follow", "999", "--slot", "9ms", code=2
    )
