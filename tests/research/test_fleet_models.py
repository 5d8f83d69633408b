"""The models behind `meshsim fleet`, each against an independent computation."""

import csv
import math
import warnings
from dataclasses import replace
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
from scipy.spatial.distance import cdist

from meshd.orbits.contacts import build_plan
from meshd.orbits.contacts.link_policy import policy_for
from meshd.orbits.geometry import PlanGeometry
from meshd.orbits.sky import (
    WALKER_EPOCH,
    GroundStation,
    Shell,
    parse_time,
    shells_of,
    sky_from_shells,
)
from meshd.orbits.sky.places import point_of
from meshd.orbits.sky.propagate import EARTH_RADIUS_KM, sun_synchronous_deg
from meshd.orbits.sky.secular import propagator_of_shells
from meshd.orbits.sky.sun import sun_direction, sunlight_margin_km
from meshd.orbits.sky.timescale import DAY, FloatArray
from meshd.orbits.sunlight import SimulatedSun
from meshd.scheduler.jobs.coordinator.verification import majority_output, rule_of
from meshd.scheduler.power.energy_model import PowerLoad, PowerState, worst_case
from meshd.scheduler.power.radiation import upset_rate_factor
from meshd.scheduler.power.solar_supply import SolarSupply
from meshd.scheduler.power.spacecraft import Spacecraft
from protocols.types import MINUTE, SECOND
from sim.research.fleet import crowding, heat, lifetime, night_sky, power
from sim.research.fleet.assumptions import DEFAULTS, AssumptionReader, with_value
from sim.research.fleet.shells import YEAR, Eclipses, StudiedFleet, eclipses_of, is_ring
from tests import outside_data

DATA = outside_data.path("data")
"""The folder of reference data, which is not part of the repository."""

CRAFT = power.power_model(AssumptionReader(DEFAULTS))
"""The spacecraft of the default assumptions."""


def assuming(changes: dict[str, Any]) -> AssumptionReader:
    assumptions = DEFAULTS
    for key, value in changes.items():
        assumptions = with_value(assumptions, key, value, "test")
    return AssumptionReader(assumptions)


def reference_rows(name: str) -> list[dict[str, str]]:
    if reason := outside_data.reason_to_skip(f"data/{name}"):
        pytest.skip(reason)
    return list(csv.DictReader((DATA / name).read_text(encoding="utf-8").splitlines()))


def skyfield_ephemeris() -> tuple[Any, Any]:
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        folder = pytest.importorskip("skyfield_data").get_skyfield_data_path()
    from skyfield.api import load, load_file

    return load.timescale(builtin=True), load_file(str(Path(folder) / "de421.bsp"))


# --- power --------------------------------------------------------------------------------------


@pytest.mark.long
def test_the_filed_fleet_is_sunlit_as_published():
    answer = power.answer_power(StudiedFleet.from_name("spacex-odc"), assuming({}))
    numbers = answer.numbers
    assert numbers["sunlit_share_rings"] == pytest.approx(0.97, abs=0.01)
    assert numbers["sunlit_share_others"] == pytest.approx(0.67, abs=0.01)
    assert numbers["sunlit_share"] == pytest.approx(0.82, abs=0.01)
    assert 0.79 * 120 < numbers["least_gw"] < numbers["mean_gw"] < numbers["installed_gw"] < 120
    assert "97.2°" in answer.text and "drift 47° a year" in answer.notes[-1]
    assert [claim.verdict for claim in answer.claims] == ["holds in part", *["does not hold"] * 2]


@pytest.mark.long
def test_sampled_satellites_are_sunlit_as_skyfield_says():
    from sgp4.api import WGS72, Satrec
    from skyfield.api import EarthSatellite

    timescale, planets = skyfield_ephemeris()
    rng = Random(1)
    shells = StudiedFleet.from_name("spacex-odc").shells
    for shell, day in zip(
        rng.sample(shells, 16), [0, 170, 180, 350, 80, 120, 215, 20] * 2, strict=True
    ):
        plane = rng.randrange(shell.planes)
        states = propagator_of_shells([shell]).states(YEAR[day : day + 1])
        position, velocity = (each[0, plane * shell.slots] for each in states)
        normal = np.cross(position, velocity)
        eclipses = eclipses_of(shell, YEAR[day : day + 1])
        elements = Satrec()
        elements.sgp4init(
            *(WGS72, "i", 1, YEAR[day] / DAY + 7_306, 0, 0, 0, 0, 0),
            math.radians(shell.inclination_deg),
            0,
            math.sqrt(398_600.8 / (EARTH_RADIUS_KM + shell.altitude_km) ** 3) * 60,
            math.atan2(normal[0], -normal[1]),
        )
        days = (
            YEAR[day] / DAY
            + np.linspace(-0.5, 0.5, 360, endpoint=False) * eclipses.period_s / 86_400
        )
        satellite = EarthSatellite.from_satrec(elements, timescale)
        sunlit = satellite.at(timescale.utc(1970, 1, 1 + days)).is_sunlit(planets)
        assert 1 - eclipses.share[0, plane] == pytest.approx(sunlit.mean(), abs=0.01), shell.name


@pytest.mark.parametrize("code", ["D/20:550:53:21/3/1:40", "S:20000/600/270:63:14/2/1:10"])
def test_a_satellite_is_in_shadow_when_the_propagator_says(code: str):
    (shell,) = shells_of(code)
    eclipses = eclipses_of(shell, YEAR)
    since = (eclipses.entered[:, :, None] + np.arange(shell.slots) / shell.slots) % 1
    is_dark = (since < eclipses.share[:, :, None]).reshape(YEAR.size, -1)
    positions, _ = propagator_of_shells([shell]).states(YEAR)
    margin_km = sunlight_margin_km(positions, sun_direction(YEAR)[:, None])
    assert is_dark.mean() > 0.03
    assert (is_dark != (margin_km < 0)).mean() < (0.003 if shell.ellipse else 1e-9)


def test_a_formation_goes_dark_all_at_once_but_a_ring_does_not():
    formation = StudiedFleet("cluster", "", shells_of("suncatcher")[:9])
    ring = StudiedFleet("ring", "", (replace(formation.shells[0], slots=90),))
    assert is_ring(ring.shells[0])
    assert power.sampled_power_w(formation, CRAFT).min() == 0
    sampled_w = power.sampled_power_w(ring, CRAFT)
    assert sampled_w.min() > 0.8 * 90 * CRAFT.work_w
    assert sampled_w.mean() == pytest.approx(power.mean_power_w(ring, CRAFT)[0], rel=1e-3)


def test_a_sample_of_planes_stands_for_a_shell_of_very_many():
    (shell,) = shells_of("D:700:40:600/600/7")
    whole, sample = (eclipses_of(shell, YEAR[::9], most).share for most in (600, 24))
    assert sample.mean(axis=1) == pytest.approx(whole.mean(axis=1), abs=1e-3)


def daemon_power_w(craft: Spacecraft, night_s: int) -> float:
    """Return the computing power that a daemon's supply admits in its second orbit of 6,000 s."""
    light = SimulatedSun(6_000 * SECOND, night_s * SECOND)
    supply = SolarSupply(craft, 1, lambda: light)
    now = night_s * SECOND
    joules = 0.0
    while now < (12_000 + night_s) * SECOND:
        speed = supply.begin("run", 15 * SECOND, now)
        now += round(15 * SECOND / (speed or 1))
        usage = supply.end("run", now)
        if usage and now > (6_000 + night_s) * SECOND:
            joules += usage[0]
    return joules / 6_000


@pytest.mark.long
@pytest.mark.parametrize(
    ("changes", "night_s"),
    [
        ({}, 2_100),
        ({"battery_wh": 150e3}, 2_100),
        ({"battery_wh": 300e3, "array_w": 220e3}, 2_100),
        ({"battery_wh": 5e3}, 2_100),
        ({"work_w": 175e3, "array_w": 200e3}, 1),
        ({"work_w": 300e3, "array_w": 400e3}, 1),
        ({"radiator_m2": 50}, 1),
    ],
)
def test_delivered_power_is_what_a_daemon_admits(changes: dict[str, Any], night_s: int):
    craft = replace(CRAFT, **changes)
    eclipses = Eclipses(np.array([[night_s / 6_000]]), np.zeros((1, 1)), 6_000.0)
    mean_w = power.duty_of(craft, heat.sustained_speed(craft), eclipses).mean_w.item()
    assert mean_w == pytest.approx(daemon_power_w(craft, night_s), rel=0.03)


def test_the_bridging_battery_just_reaches_its_floor():
    numbers = power.answer_power(StudiedFleet.from_name("D:550:30:20/2/1"), assuming({})).numbers
    craft = replace(CRAFT, battery_wh=numbers["bridging_battery_kwh"] * 1e3)
    night_ns = round(numbers["longest_eclipse_min"] * MINUTE)
    assert night_ns / MINUTE == pytest.approx(35.6, abs=0.2)
    loads = [PowerLoad(craft.work_w, night_ns)]
    full = PowerState(0, craft.battery_j, 300.0)
    worst = worst_case(craft, full, loads, SimulatedSun(96 * MINUTE, night_ns))
    assert worst.charge_j == pytest.approx(craft.floor_j)


# --- heat ---------------------------------------------------------------------------------------


def test_temperature_and_area_follow_stefan_boltzmann():
    numbers = heat.answer_heat(StudiedFleet.from_name("iridium"), assuming({})).numbers
    earth_w_m2 = 0.9 * 237 * 0.25
    for case, watts in zip(numbers["cases"], (125e3, 180e3, 305e3, 125e3), strict=True):
        kelvin = ((watts / case["radiator_m2"] + earth_w_m2) / (0.9 * 5.670374e-8)) ** 0.25
        assert case["temperature_c"] == pytest.approx(kelvin - 273.15, abs=1e-3)
        area_m2 = watts / (0.9 * 5.670374e-8 * 333**4 - earth_w_m2)
        assert case["radiator_needed_m2"] == pytest.approx(area_m2)
    assert [case["speed"] == 1 for case in numbers["cases"]] == [True, False, False, False]


# --- lifetime -----------------------------------------------------------------------------------


def test_the_needed_radiator_suffices_if_the_limit_is_close_to_the_throttle():
    craft = replace(CRAFT, work_w=300e3, hot_k=CRAFT.warm_k + 0.1)
    grown = replace(craft, radiator_m2=1.0001 * heat.radiator_needed_m2(craft))
    assert heat.sustained_speed(grown) == 1


def test_capacity_and_launches_follow_the_closed_forms():
    fleet = StudiedFleet("ring", "", (replace(shells_of("suncatcher")[0], slots=10_000),))
    changes = {
        "lifetime.failures_per_year": 0.1,
        "lifetime.chip_failures_per_year": 0.05,
        "battery.capacity_kwh": 1_000,
        "spacecraft.array_kw": 500,
    }
    numbers = lifetime.answer_lifetime(fleet, assuming(changes)).numbers
    assert [row["year"] for row in numbers["years"]] == [0, 1, 2, 3, 4, 5]
    for row in numbers["years"]:
        assert row["mean_gw"] == pytest.approx(1.2 * math.exp(-0.15 * row["year"]))
        assert row["satellites"] == round(10_000 * math.exp(-0.1 * row["year"]))
    replaced = 10_000 * 0.15 / (1 - math.exp(-0.15 * 5))
    assert numbers["satellites_per_year"] == pytest.approx(replaced)
    assert numbers["launches_per_year"] == pytest.approx(replaced / 33)
    assert numbers["silent_errors_per_chip_year"] == pytest.approx(150 / 17)
    assert numbers["memory_errors_per_chip_year"] == pytest.approx(150 / 44)
    corrupted = 1 - math.exp(-150 / 17 / 8_765.8)
    unchecked, spot, duplicated, _ = numbers["verify"]
    assert unchecked["wrong_share"] == pytest.approx(corrupted, rel=1e-4)
    assert spot["wrong_share"] == pytest.approx(0.9 * corrupted, rel=1e-4)
    assert duplicated["runs"] == pytest.approx(2 / (1 - corrupted))


def test_a_degraded_array_limits_the_capacity():
    fleet = StudiedFleet("ring", "", (Shell("s", 1, 1, 1_600, 102.5, "delta", 0, 25, "", 11),))
    assumed = assuming({"lifetime.array_loss_per_year": 0.2, "lifetime.failures_per_year": 0})
    assert lifetime.capacity_w(fleet, assumed, 5) == pytest.approx(150e3 / math.e - 5e3)


@pytest.mark.parametrize("verify", ["dup", "vote:3"])
def test_the_cost_of_verify_is_that_of_the_daemons_vote(verify: str):
    rng = Random(1)
    rule = rule_of(verify)
    runs = 0
    for _ in range(1_500):
        made: list[Any] = []
        while len(made) < rule.copies or not majority_output(made, rule.agree):
            output = str(len(made)) if rng.random() < 0.3 else "right"
            made.append(SimpleNamespace(holder=len(made), output=output, out_files=()))
        runs += len(made)
    assert lifetime.verification_cost(verify, 0.3)["runs"] == pytest.approx(runs / 1_500, rel=0.03)


@pytest.mark.long
def test_the_mean_upset_rate_is_that_of_the_daemons():
    sky = sky_from_shells(shells_of("D:700:30:12/12/1"))
    plan = build_plan(sky, policy_for(sky), WALKER_EPOCH, WALKER_EPOCH + 200 * MINUTE)
    instants = range(plan.start, plan.end, 2 * MINUTE)
    factors = [
        upset_rate_factor(PlanGeometry(plan), site, at) for site in range(12) for at in instants
    ]
    (shell,) = shells_of("D:700:30:12/12/1")
    assert lifetime.mean_upset_factor(shell) == pytest.approx(np.mean(factors), rel=0.05)
    assert lifetime.mean_upset_factor(replace(shell, altitude_km=1_100)) == 10


# --- crowding -----------------------------------------------------------------------------------


def test_spacing_equals_brute_force_on_one_shell():
    fleet = StudiedFleet.from_name("D:700:53:96/8/3")
    (shell,) = fleet.shells
    numbers = crowding.answer_crowding(fleet, assuming({})).numbers
    # The pattern repeats when each satellite has reached the place of the one ahead.
    instants = WALKER_EPOCH + np.arange(0, 500 * SECOND, SECOND)
    positions, _ = propagator_of_shells([shell]).states(instants)
    least_km = np.min([cdist(each, each) for each in positions], axis=0)
    np.fill_diagonal(least_km, np.inf)
    plane = np.arange(shell.total) // shell.slots
    same = plane[:, None] == plane
    assert numbers["shells"][0]["in_plane_km"] == pytest.approx(least_km[same].min())
    assert numbers["shells"][0]["crossing_km"] == pytest.approx(least_km[~same].min(), abs=0.5)
    (later,), _ = propagator_of_shells([shell]).states(np.array([WALKER_EPOCH + 30 * DAY]))
    nearest_km = np.sort(cdist(later, later), axis=1)[:, 1]
    assert numbers["nearest_neighbour_km"] == pytest.approx(np.median(nearest_km))
    assert numbers["manoeuvre_capacity_share"] == pytest.approx(41 * 600 / 31_556_925)


def test_density_counts_an_ellipse_where_it_spends_its_time():
    fleet = StudiedFleet.from_name("D:1500/500/0:53:3600/1/0+D:700:30:100/2/0")
    bands = crowding.density_by_altitude(fleet)
    (positions,), _ = propagator_of_shells(fleet.shells).states(YEAR[:1])
    altitudes_km = np.linalg.norm(positions, axis=1) - EARTH_RADIUS_KM
    below = sum(band["satellites"] for band in bands if band["to_km"] <= 1_000)
    assert below == pytest.approx((altitudes_km < 1_000).sum(), abs=20)
    assert sum(band["satellites"] for band in bands) == pytest.approx(3_700)
    volume_km3 = 4 * math.pi * (EARTH_RADIUS_KM + 505) ** 2 * 10
    assert bands[0]["per_million_km3"] == pytest.approx(bands[0]["satellites"] / volume_km3 * 1e6)


def test_the_density_of_a_long_ellipse_has_no_gaps_and_peaks_at_its_ends():
    fleet = StudiedFleet.from_name("D:39700/600/270:63.4:100000/1/0")
    bands = crowding.density_by_altitude(fleet)
    assert [band["from_km"] for band in bands] == list(range(600, 39_700, 10))
    (positions,), _ = propagator_of_shells(fleet.shells).states(YEAR[:1])
    altitudes_km = np.linalg.norm(positions, axis=1) - EARTH_RADIUS_KM
    expected, _ = np.histogram(altitudes_km.clip(600, 39_700), np.arange(600, 39_701, 10))
    assert [band["satellites"] for band in bands] == pytest.approx(expected.tolist(), abs=2.1)
    assert max(bands, key=lambda band: band["per_million_km3"])["from_km"] == 600


# --- night sky ----------------------------------------------------------------------------------


def overhead(range_km: float, phase_deg: float) -> night_sky.SkyView:
    values = (90.0, 0.0, range_km, math.radians(phase_deg), range_km)
    return night_sky.SkyView(-20.0, *(np.array([value]) for value in values))


def test_magnitudes_match_the_published_figures():
    airless = assuming({"sky.extinction": 0})
    full_phase = night_sky.magnitudes(overhead(700, 0), airless)["undarkened"]
    assert full_phase == pytest.approx([-1.372], abs=1e-3)
    mini = assuming({"sky.extinction": 0, "spacecraft.area_m2": 116})
    side_lit = night_sky.magnitudes(overhead(1_000, 80), mini)["darkened"]
    assert side_lit == pytest.approx([7.87], abs=0.09)  # the mean of arXiv 2306.06657


def test_nothing_is_visible_in_bright_twilight():
    limits = [night_sky.faintest_visible(sun_deg, 6.0) for sun_deg in (0, -5.9, -6, -15, -40)]
    assert limits == [-math.inf, -math.inf, 2.0, 5.5, 6.0]
    assert night_sky.faintest_visible(-12, 3.0) == 3.0


@pytest.mark.parametrize("place", ["Sydney", "21.3,-157.9"])
def test_solar_noon_is_when_skyfield_has_the_sun_on_the_meridian(place: str):
    from skyfield.api import wgs84

    timescale, planets = skyfield_ephemeris()
    station = point_of(place)
    noon = night_sky.solar_noon(station, "2026-11-03")
    observer = planets["earth"] + wgs84.latlon(station.latitude_deg, station.longitude_deg)
    seen = observer.at(timescale.utc(1970, 1, 1 + noon / DAY)).observe(planets["sun"]).apparent()
    assert seen.hadec()[0].hours * 3_600 == pytest.approx(0, abs=5)
    local_days = noon / DAY + station.longitude_deg / 360
    assert int(local_days) * DAY == parse_time("2026-11-03")


def scattered(
    rng: np.random.Generator, altitude_km: float, tilt_deg: float, nodes_deg: FloatArray
) -> FloatArray:
    """Return one satellite at a random phase on each plane. The Sun is at longitude 0."""
    node = np.radians(nodes_deg)
    phase = rng.uniform(0, math.tau, node.size)
    across = np.sin(phase) * math.cos(math.radians(tilt_deg))
    x = np.cos(phase) * np.cos(node) - across * np.sin(node)
    y = np.cos(phase) * np.sin(node) + across * np.cos(node)
    z = np.sin(phase) * math.sin(math.radians(tilt_deg))
    return (EARTH_RADIUS_KM + altitude_km) * np.column_stack([x, y, z])


def reference_fleet(sky: str, rng: np.random.Generator) -> FloatArray:
    """Return the positions of a fleet of `expected.csv`, with random phases as in its sources."""
    if sky == "shells-65k":
        return np.concatenate(
            [
                scattered(rng, altitude, tilt, rng.uniform(0, 360, int(count)))
                for row in reference_rows("brightness/shells-65k.csv")
                for count, tilt, altitude in [map(float, row.values())]
            ]
        )
    is_rings = "rings" in sky
    parts = []
    for row in reference_rows("filing/groups-2026-05-29.csv"):
        shells = int(row["shells"])
        count = int(row["satellites_at_most"]) // shells
        altitudes = np.linspace(float(row["lowest_km"]), float(row["highest_km"]), shells)
        tilts = [float(each) for each in row["inclination_deg"].split("-")]
        for altitude, tilt in zip(altitudes, np.linspace(tilts[0], tilts[-1], shells), strict=True):
            if row["sun_synchronous"] == "yes":
                nodes = rng.choice([90.0, 270.0], round(count * (500 / 598.72 if is_rings else 1)))
                nodes += is_rings * rng.uniform(-10, 10, nodes.size)
                parts.append(scattered(rng, altitude, sun_synchronous_deg(altitude), nodes))
            elif not is_rings:
                parts.append(scattered(rng, altitude, tilt, rng.uniform(0, 360, count)))
    return np.concatenate(parts)


@pytest.mark.long
@pytest.mark.parametrize("number", range(13))
def test_each_published_count_of_bright_satellites_is_reproduced(number: int):
    rows = reference_rows("brightness/expected.csv")
    assert len(rows) == 13
    row = rows[number]
    latitude = float(row["latitude_deg"])
    declination = math.radians(float(row["sun_declination_deg"]))
    if row["solar_time"] == "sun 12 degrees down":
        cosine = math.sin(math.radians(-12)) / math.cos(math.radians(latitude))
        longitude = math.degrees(math.acos(cosine))
    else:
        longitude = (int(row["solar_time"][:2]) + int(row["solar_time"][3:]) / 60 - 12) * 15
    place = GroundStation("observer", latitude, longitude)
    sun = np.array([math.cos(declination), 0, math.sin(declination)])
    is_small = row["sky"] == "shells-65k"
    older = {"sky.sun_magnitude": -26.47, "spacecraft.area_m2": 4, "sky.extinction": 0}
    rng = np.random.default_rng(1)
    counts = []
    for _ in range(20 if is_small else 1):
        view = night_sky.view_from(place, reference_fleet(row["sky"], rng), sun)
        values = night_sky.magnitudes(view, assuming(older if is_small else {}))["undarkened"]
        values += is_small * rng.normal(0, 0.5, values.size)
        counts.append((values < float(row["brighter_than"])).sum())
    assert np.mean(counts) == pytest.approx(int(row["published"]), rel=0.2 if is_small else 0.05)


@pytest.mark.long
@pytest.mark.extended
def test_the_report_counts_the_published_98000_for_all_filed_rows():
    """The whole path from shells, a place and a date, which the rows above do not take."""
    preset = StudiedFleet.from_name("spacex-odc")
    shells = []
    for row in reference_rows("filing/groups-2026-05-29.csv"):
        own = [each for each in preset.shells if each.name.startswith(f"spacex-odc-{row['group']}")]
        count = int(row["shells"])
        shells += [own[round(n * (len(own) - 1) / (count - 1))] for n in range(count)]
    fleet = StudiedFleet("all rows", "", tuple(shells))
    assert fleet.satellites == 1_198_120
    hours = night_sky.answer_night_sky(fleet, assuming({"sky.place": "30,0"})).numbers["hours"]
    (dusk,) = (row for row in hours if row["solar_time"] == "18:00")
    assert dusk["undarkened_brighter_than_5"] == pytest.approx(98_000, rel=0.05)
    assert dusk["undarkened_brighter_than_0"] == pytest.approx(5_100, rel=0.05)
    assert hours[0]["sunlit"] > 10_000 and hours[0]["undarkened_visible"] == 0
