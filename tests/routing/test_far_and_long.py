"""Tests of multi-day plans, high orbits and long light times, against Skyfield and networkx."""

import json
from dataclasses import replace
from pathlib import Path
from random import Random

import networkx
import pytest
from skyfield.api import EarthSatellite, load, wgs84

from meshd.orbits.contacts import build_plan, plan_from_contacts, policy_for, policy_with
from meshd.orbits.sky import Elements, find_city, parse_time, sky_from_preset
from meshd.orbits.sky.timescale import DAY
from meshd.queries import answer
from meshd.queries.interchange.czml import write_czml
from meshd.queries.plan_predictor import PlanPredictor
from meshd.queries.query import RouteQuery
from protocols.errors import MeshError
from protocols.types import HOUR, MINUTE, SECOND
from sim.experiment import run_experiment
from sim.outcomes.result import summarize_run
from sim.scenario.files import ScenarioFile, scenario_from_mapping
from tests.cli.conftest import meshd
from tests.orbits.sky.orbit_tables import LOW, OEM, T0, omm
from tests.orbits.sky.sample_catalog import LINES, TLE, loaded

START = "2025-09-23T07:00:00Z"
"""Start of the predictions, close to the epoch of the test catalogue."""


@pytest.mark.long
def test_a_week_of_passes_over_an_own_antenna_is_skyfields(tmp_path: Path) -> None:
    (tmp_path / "one.tle").write_text("".join(LINES[:3]))
    sky = "--catalog", str(tmp_path / "one.tle"), "--link", "age_margin=false"
    run = meshd("links", "-72.01,2.53,1270", *sky, "--at", START, "--for", "7d", "--json")
    ours = [
        parse_time(row[edge]) / SECOND for row in run.json["links"] for edge in ("begin", "finish")
    ]
    scale = load.timescale(builtin=True)
    times, events = EarthSatellite(*LINES[1:3]).find_events(
        wgs84.latlon(-72.01, 2.53, 1270), scale.utc(2025, 9, 23, 7), scale.utc(2025, 9, 30, 7), 25
    )
    theirs = [time.timestamp() for time in times[events != 1].utc_datetime()]
    assert len(ours) > 80 and ours == pytest.approx(theirs, abs=1, rel=0)


@pytest.mark.long
def test_contacts_are_the_same_in_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(answer, "CHUNK_SITE_HOURS", 100)
    sky = loaded(TLE).sky.with_stations([find_city("Oslo")])
    span = parse_time(START), parse_time(START) + 14 * HOUR
    whole = build_plan(sky, policy_for(sky), *span)
    for name in ("Oslo", sky.names[0]):
        pieces = answer.predict_links(sky, policy_for(sky), name, span, lambda share: None)
        assert pieces == answer.plan_links(whole, name, *span) != []


@pytest.mark.extended
@pytest.mark.long
def test_a_route_over_three_days_is_that_of_networkx() -> None:
    sky = sky_from_preset("iridium", [find_city("London"), find_city("Sydney")])
    plan = build_plan(sky, policy_for(sky), T0, T0 + 3 * DAY)
    found = PlanPredictor(plan).timeline((66, 67), (T0, plan.end), RouteQuery())
    for interval in Random(1).sample(found.shown.intervals, 300):
        graph = plan.snapshot((interval.begin + interval.finish) // 2)
        best = networkx.shortest_path_length(graph, "London", weight="delay_ns").get("Sydney", 0)
        path = [plan.names[site] for site in interval.path]
        assert networkx.path_weight(graph, path, "delay_ns") == pytest.approx(best, abs=10)


def ring(count: int, turns_a_day: float) -> list[Elements]:
    return [
        Elements(f"R{n}", 10 + n, T0, 0.1, 0.0, 0.0, 0.0, 360 * n / count, turns_a_day)
        for n in range(count)
    ]


@pytest.mark.long
@pytest.mark.parametrize("isl", ["fitted", "nearest"])
@pytest.mark.parametrize(
    "satellites",
    [ring(12, 5.0), ring(3, 1.0027), [LOW, *ring(3, 1.0027)]],
    ids=["MEO", "GEO", "relay"],
)
def test_lasers_reach_as_far_as_sight_or_the_setting(satellites: list[Elements], isl: str) -> None:
    sky = loaded(omm(*satellites)).sky
    policy = policy_with(sky, {"isl": isl})
    assert networkx.is_connected(build_plan(sky, policy, T0, T0 + HOUR).snapshot(T0 + 7 * MINUTE))
    for short in (replace(policy, isl_range_max_km=7_000), replace(policy, rules=1)):
        assert build_plan(sky, short, T0, T0 + HOUR).n_contacts == 0


def test_an_ephemeris_has_positions_in_czml_while_it_lasts() -> None:
    sky = loaded(OEM).sky
    packet = json.loads("".join(write_czml(build_plan(sky, policy_for(sky), T0, T0 + HOUR), sky)))[
        1
    ]
    assert list(map(parse_time, packet["availability"].split("/"))) == [T0, T0 + 5 * MINUTE]
    assert packet["position"]["cartesian"][::4] == list(range(0, 301, 30))


@pytest.mark.extended
@pytest.mark.long
def test_a_contact_that_closes_while_light_is_under_way_is_not_taken() -> None:
    def route(*later: tuple[int, int, int, int]) -> dict:
        contacts = [(0, 1, 0, HOUR), (1, 2, 0, 30 * SECOND), *later]
        plan = plan_from_contacts(["satellite"] * 3, contacts, MINUTE)
        return PlanPredictor(plan).route((0, 2), (0, plan.end), RouteQuery()).answer

    assert route((1, 2, 10 * MINUTE, HOUR))["one_way_ms"] == 11 * 60_000
    with pytest.raises(MeshError, match="n1 - n2 has closed when light gets there"):
        route()


FERRY = [("a", "b", "1m", "2m"), ("b", "c", "9m", "10m"), ("a", "b", "17m", "18m")]
"""Contacts by which b carries data from a to c and later brings the reply back to a."""


@pytest.mark.extended
@pytest.mark.long
@pytest.mark.parametrize(
    ("contacts", "light", "lifetime"),
    [(FERRY, "5ms", "35m"), (FERRY, "5ms", "12m"), ([("a", "c", "0s", "1h")], "20s", "35m")],
    ids=["ferry", "receipt after the expiry", "far"],
)
def test_receipts_and_pongs_have_as_long_as_the_plan_needs(
    contacts: list, light: str, lifetime: str
) -> None:
    flow = {"count": 1, "pairs": [["a", "c"]], "lifetime": lifetime}
    scenario = scenario_from_mapping(
        dict.fromkeys(("name", "question", "method", "expectation"), "ferry")
        | {
            "members": ["a", "b", "c"],
            "duration": "40m",
            "node": {"roster": "all"},
            "contact_light": light,
            "contacts": [{"between": row[:2], "from": row[2], "to": row[3]} for row in contacts],
            "letters": [flow],
            "packets": [flow | {"ping": True}],
            "expect": {"letters_delivered": 1, "packets_delivered": 1},
        }
    )
    outcome = run_experiment(ScenarioFile(Path("ferry.toml"), " ", scenario), "heap", 1)
    assert [each.measured for each in summarize_run(scenario, outcome, 1).expectations] == [1, 1]
