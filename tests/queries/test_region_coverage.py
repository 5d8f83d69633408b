"""Tests of region coverage, against distances that are computed directly for each second."""

import numpy as np
import pytest

from meshd.orbits.contacts.link_policy import policy_for
from meshd.orbits.contacts.plan_builder import build_plan
from meshd.orbits.sky import format_time, parse_time, sky_from_preset
from meshd.orbits.sky.cities import find_city
from meshd.orbits.sky.places import point_of
from meshd.orbits.sky.stations import GroundStation, ecef_km, to_inertial
from meshd.queries.region import RegionQuery, region_coverage
from protocols.errors import InputError, MeshError, NotFound
from protocols.types import HOUR, SECOND

NOON = parse_time("2026-03-20T12:00:00Z")
"""Start of the predictions under test."""

IRIDIUM = sky_from_preset("iridium")
"""The Iridium constellation, without ground stations."""


def test_the_nearest_satellite_is_listed_with_its_interval() -> None:
    sky = sky_from_preset("starlink-1")
    query = RegionQuery("48.0N,11.0E", 2_500.0, span="2m")
    answer = region_coverage(sky, policy_for(sky), query, NOON)
    instants = np.arange(NOON, NOON + 120 * SECOND, SECOND)
    ground = to_inertial(ecef_km([GroundStation("", 48.0, 11.0)]), instants)
    positions, _ = sky.states_at(instants)
    truth = np.linalg.norm(positions - ground, axis=2)
    rows_by_second = [
        row
        for row in answer["nearest"]
        for at in instants
        if row["begin"] <= format_time(int(at)) < row["finish"]
    ]
    assert [row["satellite"] for row in rows_by_second] == [
        sky.names[s] for s in truth.argmin(axis=1)
    ]
    assert answer["nearest"][0]["range_km"] == pytest.approx(truth[0].min(), abs=1e-3)
    assert len(answer["nearest"]) > 2


def test_present_and_coming_satellites_are_listed_in_order() -> None:
    answer = region_coverage(
        IRIDIUM, policy_for(IRIDIUM), RegionQuery("London", 1_500.0, span="30m"), NOON
    )
    assert all(row["begin"] is None for row in answer["now"])
    assert all(answer["from"] < row["begin"] < answer["until"] for row in answer["next"])
    assert [row["begin"] for row in answer["next"]] == sorted(r["begin"] for r in answer["next"])
    assert answer["nearest"][-1]["finish"] == answer["until"]


def test_satellites_in_view_are_listed_while_none_is_over_the_region() -> None:
    """Each listed satellite must have a planned contact with a station at the region's centre."""
    sky = IRIDIUM.with_stations((find_city("London"),))
    plan = build_plan(sky, policy_for(sky), NOON, NOON + HOUR)
    answer = region_coverage(sky, policy_for(sky), RegionQuery("London"), NOON)
    outside = [row for row in answer["nearest"] if not row["inside"]]
    assert outside and len(outside) < len(answer["nearest"])
    over = {row["satellite"] for row in (*answer["now"], *answer["next"])}
    assert {row["satellite"] for row in answer["nearest"] if row["inside"]} <= over
    for row in outside:
        middle = (parse_time(row["begin"]) + parse_time(row["finish"])) // 2
        ends = plan.index_of("London"), plan.index_of(row["satellite"])
        assert plan.open_contact(*ends, middle)


@pytest.mark.parametrize(
    ("text", "coordinates"),
    [("33.9S,18.4E", (-33.9, 18.4)), ("50.1,-20.3", (50.1, -20.3)), ("1N, 2W", (1.0, -2.0))],
)
def test_points_are_parsed_from_text(text: str, coordinates: tuple[float, float]) -> None:
    point = point_of(text)
    assert (point.latitude_deg, point.longitude_deg) == coordinates


@pytest.mark.parametrize(
    ("query", "error", "code"),
    [
        (RegionQuery("Londn"), NotFound, "unknown-city"),
        (RegionQuery("91,0"), InputError, "bad-station"),
        (RegionQuery("London", radius_km=0), InputError, "bad-region"),
        (RegionQuery("London", span="32d"), InputError, "bad-duration"),
    ],
)
def test_invalid_regions_are_refused(query: RegionQuery, error: type[MeshError], code: str) -> None:
    with pytest.raises(error) as refused:
        region_coverage(IRIDIUM, policy_for(IRIDIUM), query, NOON)
    assert refused.value.code == code
    assert "GroundStation" not in refused.value.message
