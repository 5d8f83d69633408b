"""Tests that the Hypatia presets reproduce its TLE text and link rules, including its errors."""

import numpy as np
import pytest

from meshd.orbits.contacts import ContactPlan, build_plan, policy_for
from meshd.orbits.sky import find_city, sky_from_preset
from meshd.orbits.sky.hypatia_presets import (
    HYPATIA_EPOCH,
    HYPATIA_PRESETS,
    HYPATIA_SHELLS,
    hypatia_stations,
    shell_tle,
)
from meshd.orbits.sky.places import first_instant, place_in
from meshd.orbits.sky.sky import Sky
from protocols.errors import NotFound
from protocols.types import MILLISECOND, SECOND, SPEED_OF_LIGHT_KM_S
from tests import outside_data


def plan_of(sky: Sky, length_ns: int = SECOND) -> ContactPlan:
    return build_plan(sky, policy_for(sky), HYPATIA_EPOCH, HYPATIA_EPOCH + length_ns)


def test_elements_are_satgenpys_text() -> None:
    # These lines are from Hypatia's documentation. A TLE line's last digit is its checksum.
    lines = shell_tle(HYPATIA_SHELLS["kuiper_630"]).splitlines()
    assert lines[3 * 183 : 3 * 184] == [
        "Kuiper-630 183",
        "1 00184U 00000ABC 00001.00000000  .00000000  00000-0  00000+0 0    06",
        "2 00184  51.9000  52.9412 0000001   0.0000 142.9412 14.80000000    00",
    ]


def test_the_digest_of_a_sky_is_that_of_release_0_1_0() -> None:
    """The digest must be stable, because nodes of different releases and plan files compare it."""
    digest = sky_from_preset("hypatia:kuiper_630").digest
    assert digest == "c0de86704307aef80c1b47b1c1c9109bdd13b134103e487574fa45b0dc4a9792"


@outside_data.needs("reference/cities100.csv")
def test_the_cities_are_hypatias() -> None:
    lines = outside_data.path("reference/cities100.csv").read_text().splitlines()
    rows = [
        f"{g},{s.name},{s.latitude_deg!r},{s.longitude_deg!r},0"
        for g, s in enumerate(hypatia_stations())
    ]
    assert rows == lines


@pytest.mark.parametrize(
    ("name", "ground_km", "isl_km"),
    [
        ("kuiper_630", 1_260.000, 5_442.958),
        ("starlink_550", 1_089.686, 5_016.591),
        ("telesat_1015", 5_845.152, 7_197.482),
    ],
)
def test_ranges_are_those_of_its_scripts(name: str, ground_km: float, isl_km: float) -> None:
    shell = HYPATIA_SHELLS[name]
    assert shell.ground_range_max_km == pytest.approx(ground_km, abs=5e-4)
    assert shell.isl_range_max_km == pytest.approx(isl_km, abs=5e-4)


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "low_km", "high_km"),
    [
        ("kuiper_630", 151.7, 1_764.9),
        ("starlink_550", 619.5, 1_961.4),
        ("telesat_1015", 267.8, 3_541.2),
    ],
)
def test_lasers_reach_as_far_as_in_hypatia(name: str, low_km: float, high_km: float) -> None:
    sky = sky_from_preset(f"hypatia:{name}")
    plan = plan_of(sky, 200 * SECOND)
    laser = plan.b < sky.n_satellites
    assert plan.trajectory is not None
    ranges = [
        np.linalg.norm(at[plan.a[laser]] - at[plan.b[laser]], axis=1)
        for at in map(plan.trajectory.positions_km, range(plan.start, plan.end, 2 * SECOND))
    ]
    # No laser link is ever interrupted: each pair has one contact over the whole window.
    shell = HYPATIA_SHELLS[name]
    assert int(laser.sum()) == 2 * shell.total
    assert min(map(np.min, ranges)) == pytest.approx(low_km, abs=0.1)
    assert max(map(np.max, ranges)) == pytest.approx(high_km, abs=0.1)


def elevations_deg(sky: Sky, plan: ContactPlan) -> np.ndarray:
    """Return the elevation above the true horizon of every ground link at the epoch."""
    rows = plan.open_rows(plan.start)
    rows = rows[plan.b[rows] >= sky.n_satellites]
    positions, _ = sky.states(plan.start)
    up = sky.zeniths(np.array([plan.start]))[0][plan.b[rows] - sky.n_satellites]
    away = positions[plan.a[rows]] - positions[plan.b[rows]]
    sine = np.sum(away * up, axis=1) / np.linalg.norm(away, axis=1)
    return np.degrees(np.arcsin(sine))


def test_telesats_stations_see_through_the_earth_only_under_hypatias_rule() -> None:
    sky = sky_from_preset("hypatia:telesat_1015")
    elevations = elevations_deg(sky, plan_of(sky))
    assert elevations.size == 5_605
    # A spherical Earth gives 65.4% and 82.3%. The ellipsoid changes only the last digit.
    assert np.mean(elevations < 0) == pytest.approx(0.654, abs=1e-3)
    assert np.mean(elevations < 10) == pytest.approx(0.823, abs=1e-3)
    assert elevations.min() == pytest.approx(-15.8, abs=0.1)
    honest = sky_from_preset("honest:telesat_1015")
    plan = plan_of(honest)
    assert elevations_deg(honest, plan).min() >= 10
    ground = plan.open_rows(plan.start)
    ground = ground[plan.b[ground] >= honest.n_satellites]
    longest_ns = max(
        plan.light_time_ns(int(plan.a[row]), int(plan.b[row]), plan.start) for row in ground
    )
    # The slant range at 10 degrees from 1,015 km is 2,791.7 km over the equator; satellites
    # stand up to 25 km higher over an ellipsoid's poles.
    assert longest_ns / SECOND * SPEED_OF_LIGHT_KM_S < 2_791.7 + 45


@pytest.mark.long
@pytest.mark.parametrize(("name", "lowest"), [("kuiper_630", 25.24), ("starlink_550", 23.65)])
def test_elevations_of_the_other_two_are_off_by_some_degrees(name: str, lowest: float) -> None:
    sky = sky_from_preset(f"hypatia:{name}")
    elevations = elevations_deg(sky, plan_of(sky))
    assert elevations.min() == pytest.approx(lowest, abs=0.5)
    assert (elevations < HYPATIA_SHELLS[name].min_elevation_deg).any()


def test_ground_links_open_and_close_at_the_range() -> None:
    sky = sky_from_preset("hypatia:kuiper_630")
    plan = plan_of(sky, 200 * SECOND)
    edges = [
        (int(plan.a[row]), int(plan.b[row]), int(at))
        for row in np.flatnonzero(plan.b >= sky.n_satellites).tolist()
        for at in (plan.begin[row], plan.finish[row])
        if plan.start < at < plan.end
    ]
    assert len(edges) > 500
    for a, b, at in edges[::7]:
        inside, outside = sorted(
            plan.light_time_ns(a, b, at + shift) for shift in (-MILLISECOND, MILLISECOND)
        )
        limit = 1_260.0 / SPEED_OF_LIGHT_KM_S * SECOND
        assert inside <= limit + 30 and outside >= limit - 30  # 7.6 km/s x 1 ms is 25 ns


def test_places_are_found_by_hypatias_numbers_and_by_either_name() -> None:
    sky = sky_from_preset("hypatia:kuiper_630")
    assert [place_in(sky, name) for name in ("Manila", "1241", "dalian", "Kuiper-630 7")] == [
        1_173,
        1_241,
        1_241,
        7,
    ]
    assert sky.names[1_229] == "Sankt-Peterburg-(Saint-Petersburg)"
    assert place_in(sky, "St Petersburg") == 1_229
    assert place_in(sky, "New York") == 1_156 + 9
    assert place_in(sky, "Reykjavik") == find_city("Reykjavik")
    with pytest.raises(NotFound):
        place_in(sky, "1256")
    # Node numbers are accepted as names only in Hypatia's constellations.
    with pytest.raises(NotFound):
        place_in(sky_from_preset("iridium"), "12")


def test_a_station_of_the_same_name_is_hypatias_own() -> None:
    sky = sky_from_preset("hypatia:telesat_1015", [find_city("Tokyo"), find_city("Oslo")])
    assert sky.names[sky.n_satellites :].count("Tokyo") == 1
    assert sky.names[-1] == "Oslo"
    assert sky.n_sites == 351 + 101


def test_queries_without_a_time_use_the_epoch() -> None:
    assert first_instant(sky_from_preset("hypatia:telesat_1015"), 5) == HYPATIA_EPOCH
    assert first_instant(sky_from_preset("iridium"), 5) == 5


def test_every_preset_has_its_own_digest_and_unknown_ones_are_corrected() -> None:
    skies = [sky_from_preset(name) for name in HYPATIA_PRESETS]
    assert len({sky.digest for sky in skies}) == len(skies) == 6
    with pytest.raises(NotFound, match="hypatia:kuiper_630"):
        sky_from_preset("hypatia:kuiper_63")
