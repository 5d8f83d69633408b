"""Tests the counts, forecasts and pass searches of regions against slower, direct computations."""

import numpy as np
import pytest

from meshd.orbits.contacts.coverage import coverage_along, region_margin
from meshd.orbits.contacts.trajectory import make_trajectory
from meshd.orbits.sky import find_city, parse_time, sky_from_preset
from meshd.orbits.sky.regions import find_region
from meshd.queries.region import RegionQuery
from meshd.queries.region_capacity import (
    Fleet,
    FleetPositions,
    light_round_trips_ms,
    region_forecast,
)
from meshd.queries.region_windows import SEARCH_NS_MAX, Need, first_window
from protocols.types import HOUR, SECOND

START = parse_time("2026-01-01T00:00:07Z")
"""The start of every query, which lies between two samples of a trajectory."""

SKY = sky_from_preset("S:780:86.4:12/3/1", [find_city("London")])
"""Twelve satellites in Iridium's orbits, and a ground station."""


@pytest.mark.parametrize(
    ("name", "radius_km"),
    [("fiji", 1_000.0), ("antarctica", 0.0), ("sunlit", 1_000.0), ("London", 2_000.0)],
)
def test_counting_by_grid_cells_finds_the_same_satellites(name: str, radius_km: float) -> None:
    positions = np.random.default_rng(0).normal(size=(9_000, 3))
    positions *= 7_000 / np.linalg.norm(positions, axis=1, keepdims=True)
    positions[5] = np.nan
    region = find_region(name, radius_km)
    expected = np.flatnonzero(region_margin(region, positions, np.array([START])) >= 0)
    assert FleetPositions(positions, START).inside(region).tolist() == expected.tolist() != []


@pytest.mark.long
@pytest.mark.parametrize("run_s", [0, 200, 290])
def test_search_in_parts_finds_the_first_fitting_pass_of_one_trajectory(run_s: int) -> None:
    region = find_region("Nairobi")
    stays = coverage_along(make_trajectory(SKY, START, START + SEARCH_NS_MAX), region).stays()
    first = next(s for s in stays if s.finish - max(s.begin, START) > run_s * SECOND)
    window = first_window(SKY, [region], dict.fromkeys(range(12), Need(run_s * SECOND)), START)
    assert (window.start, window.site) == (max(first.begin, START), first.site)


def test_work_that_fits_no_pass_gets_the_length_of_the_longest() -> None:
    region = find_region("Nairobi")
    stays = coverage_along(make_trajectory(SKY, START, START + SEARCH_NS_MAX), region).stays()
    window = first_window(SKY, [region], dict.fromkeys(range(12), Need(HOUR)), START)
    assert window.start is None
    assert window.longest_ns == max(stay.finish - stay.begin for stay in stays)
    assert window.searched_until == START + SEARCH_NS_MAX


def test_a_ground_station_inside_the_region_fits_work_of_any_length() -> None:
    assert first_window(SKY, [find_region("Paris")], {12: Need(99 * HOUR)}, START).start == START


@pytest.mark.long
def test_forecast_agrees_with_the_time_that_satellites_spend_in_the_region() -> None:
    answer = region_forecast(Fleet.idle(SKY, 3), RegionQuery("asia", span="3h"), START)
    end = START + 3 * HOUR
    stays = coverage_along(make_trajectory(SKY, START, end), find_region("asia")).stays()
    spent_ns = sum(max(0, min(stay.finish, end) - max(stay.begin, START)) for stay in stays)
    mean = np.mean([period.slots for period in answer.forecast])
    assert mean == pytest.approx(3 * spent_ns / (3 * HOUR), rel=0.02)
    assert set(answer.overhead) == {SKY.names[s.site] for s in stays if s.begin <= START < s.finish}


def test_light_goes_round_the_earth_to_a_hidden_satellite() -> None:
    position = SKY.states(START)[0][0]
    below = position * 6_371 / np.linalg.norm(position)
    assert light_round_trips_ms(SKY, below, START)[0] == pytest.approx(2 * 787 / 299.79, rel=0.01)
    assert 133 < light_round_trips_ms(SKY, -below, START)[0] < 137
