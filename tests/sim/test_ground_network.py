"""Scenarios of a fleet without lasers, whose stations are joined by terrestrial links."""

from typing import Any

import pytest

from sim.outcomes.outcome import Outcome
from tests.sim.modes.drawn_traffic import run_in

pytestmark = pytest.mark.long

SATELLITE = "s-1-1"
FLEET = {"constellation": "D:20000:0:3/1/0", "duration": "40s"}
STATIONS = ["Below=0,80", "North=85,-100", "South=-85,-100"]
"""Ground stations, of which only the first sees a satellite."""
RATES = {"uplink_rate_bps": 1e6, "downlink_rate_bps": 1e8}
JOINED = {"isl": "none", "terrestrial_rate_bps": 1e9, **RATES}


def _run(mode: str, link: dict[str, Any], **more: Any) -> Outcome:
    return run_in(mode, {**FLEET, "stations": STATIONS, "link": link, **more})


def _latencies_s(outcome: Outcome) -> list[float | None]:
    return [each.latency_ns and each.latency_ns / 1e9 for each in outcome.packets]


def _send(source: str, target: str, at: str = "10s", size_bytes: int = 100) -> dict[str, Any]:
    return {"do": "send", "from": source, "to": target, "at": at, "size_bytes": size_bytes}


@pytest.mark.parametrize("mode", ["full", "paths"])
def test_data_that_comes_down_at_one_station_reaches_another(mode: str) -> None:
    timeline = [_send(SATELLITE, "North"), _send("South", SATELLITE)]
    assert all(_latencies_s(_run(mode, JOINED, timeline=timeline)))
    assert not any(_latencies_s(_run(mode, {"isl": "none"}, timeline=timeline)))


@pytest.mark.parametrize(
    ("mode", "isl"), [("full", "none"), ("paths", "none"), ("full", "lattice")]
)
def test_each_direction_of_a_ground_link_has_its_own_rate(mode: str, isl: str) -> None:
    timeline = [_send("Below", SATELLITE, "20s", 50_000), _send(SATELLITE, "Below", "30s", 50_000)]
    up, down = _latencies_s(_run(mode, {"isl": isl, **RATES}, timeline=timeline))
    light_s = 20_000 / 299_792
    assert up == pytest.approx(light_s + 0.4, abs=0.01)
    assert down == pytest.approx(light_s + 0.004, abs=0.002)


def test_stations_route_around_a_cut() -> None:
    cut = {"do": "cut", "between": ["Below", "North"], "at": "5s", "for": "30s"}
    outcome = _run("full", JOINED, timeline=[cut, _send(SATELLITE, "North", "20s")])
    assert outcome.packets[0].path == (SATELLITE, "Below", "South", "North")
    assert not outcome.counters.get("note.node-gone")


def test_the_mesh_recovers_when_one_station_restarts_and_another_is_lost() -> None:
    timeline = [
        {"do": "kill", "nodes": "North", "at": "5s", "for": "10s"},
        {"do": "destroy", "nodes": "South", "at": "8s"},
        _send(SATELLITE, "North", "35s"),
    ]
    recovery = {"liveness": {"at": "40s", "within": "60s"}, "duration": "110s"}
    outcome = _run("full", JOINED, timeline=timeline, **recovery)
    assert outcome.packets[0].path == (SATELLITE, "Below", "North") and not outcome.broken


def test_a_full_uplink_is_not_taken_for_a_silent_link() -> None:
    link = {"isl": "none", "uplink_rate_bps": 1e5, "downlink_rate_bps": 1e9}
    timeline = [_send("Below", SATELLITE, size_bytes=60_000) | {"lifetime": "60s"}] * 4
    outcome = _run("full", link, timeline=timeline, node={"beats": "frames"})
    assert all(_latencies_s(outcome)) and not outcome.counters.get("note.node-suspected")
