"""Screening is compared with brute force, and with CelesTrak's SOCRATES where its data is there."""

import csv
import lzma
import random
from itertools import combinations

import numpy as np
import pytest
from scipy.optimize import minimize_scalar

from meshd.host.offline_conjunctions import screen_files
from meshd.orbits.sky import Elements, Sgp4, parse_catalog, parse_time
from meshd.queries.conjunctions.screening import join_screenings, screen, split_period
from protocols.errors import InputError
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND
from tests import outside_data

DATA = outside_data.path("data")
START = parse_time("2026-03-10T12:00:00Z")


def crowd(seed, count):
    """Return objects at about 550 km in all directions, some with elliptic or nearby orbits."""
    rng = random.Random(seed)
    made = []
    for number in range(1, count + 1):
        angles = [rng.uniform(0, 180), rng.uniform(0, 360), rng.uniform(0, 360)]
        eccentricity = 0.7 if number % 10 == 0 else rng.uniform(0, 0.002)
        anomaly = 359 if number % 10 == 0 else rng.uniform(0, 360)
        if number % 10 == 2:  # drifts slowly past the previous object
            last = made[-1]
            angles = [last.inclination_deg + 0.5, last.raan_deg, last.argp_deg]
            anomaly = last.mean_anomaly_deg
        motion = 15.05 * (1 - eccentricity) ** 1.5 if number % 10 == 0 else 15.05
        inclination, node, perigee = angles
        orbit = (min(inclination, 180), node, eccentricity, perigee, anomaly, motion)
        made.append(Elements(f"object {number}", number, START, *orbit))
    return made


def brute_force(objects, length, distance_km):
    """Find the minima of every pair's distance, sampled each 2 s and refined with SGP4 itself."""
    instants = np.arange(START - 2 * SECOND, START + length + 4 * SECOND, 2 * SECOND)
    paths = objects.states(instants)[0].swapaxes(0, 1).copy()
    found = []
    for first, second in combinations(range(objects.count), 2):
        offsets = paths[first] - paths[second]
        squares = np.einsum("ij,ij->i", offsets, offsets)
        middle = squares[1:-1]
        is_dip = (middle <= squares[:-2]) & (middle < squares[2:])
        for sample in instants[1:-1][is_dip & (middle < (distance_km + 40) ** 2)].tolist():

            def distance(seconds, sample=sample, pair=(first, second)):
                at = np.array([sample + round(seconds * SECOND)])
                return np.linalg.norm(np.subtract(*(objects.orbit(i, at)[0] for i in pair)))

            best = minimize_scalar(distance, bounds=(-2, 2), options={"xatol": 1e-7})
            at = sample + round(best.x * SECOND)
            drift = np.subtract(*(objects.orbit(i, np.array([at]))[1] for i in (first, second)))
            is_listed = best.fun <= distance_km and np.linalg.norm(drift) >= 0.01
            if is_listed and START <= at < START + length:
                found.append((first, second, at, best.fun))
    return sorted(found)


def assert_same_as_brute_force(elements, length, distance_km, at_least):
    objects = Sgp4.of(elements)
    everything = np.ones(objects.count, dtype=bool)
    hours = split_period(START, START + length)
    screening = join_screenings(screen(objects, everything, *hour, distance_km) for hour in hours)
    found = sorted((a.first, a.second, a.at, a.miss_km) for a in screening.approaches)
    expected = brute_force(objects, length, distance_km)
    assert len(expected) >= at_least
    assert [each[:2] for each in found] == [each[:2] for each in expected]
    for ours, theirs in zip(found, expected, strict=True):
        assert abs(ours[2] - theirs[2]) < 50 * MILLISECOND  # the minima of slow pairs are flat
        assert ours[3] == pytest.approx(theirs[3], abs=1e-4)


@pytest.mark.long
def test_screening_finds_what_brute_force_finds():
    assert_same_as_brute_force(crowd(1, 100), 70 * MINUTE + 30 * SECOND, 100.0, at_least=30)


@outside_data.needs("data/catalogue/active-2026-03-10.csv.xz")
@pytest.mark.long
@pytest.mark.extended
def test_screening_misses_nothing_among_real_satellites():
    text = lzma.decompress((DATA / "catalogue" / "active-2026-03-10.csv.xz").read_bytes()).decode()
    subset = random.Random(1).sample(parse_catalog(text).elements, 400)
    assert_same_as_brute_force(subset, 2 * HOUR, 50.0, at_least=50)


@pytest.mark.long
def test_only_pairs_with_a_primary_object_are_screened():
    objects = Sgp4.of(crowd(2, 80))
    is_primary = np.arange(80) >= 60
    every = screen(objects, np.ones(80, dtype=bool), START, START + HOUR, 100.0).approaches
    some = screen(objects, is_primary, START, START + HOUR, 100.0).approaches
    assert some == [each for each in every if each.second >= 60]
    assert 0 < len(some) < len(every)


def test_docked_and_decayed_objects_are_named_instead_of_listed():
    orbit = (START, 51.6, 10, 0.0005, 0, 0, 15.5)
    decayed = Elements("decayed", 3, START - 200 * HOUR, 51.6, 10, 0.0005, 0, 0, 16.3, bstar=0.5)
    objects = Sgp4.of([Elements("station", 1, *orbit), Elements("capsule", 2, *orbit), decayed])
    screening = screen(objects, np.ones(3, dtype=bool), START, START + HOUR, 5.0)
    assert (screening.approaches, screening.companions, screening.unscreened) == ([], {(0, 1)}, {2})


@outside_data.needs("data/socrates/pairs.omm.json", "data/socrates/expected.csv")
@pytest.mark.long
@pytest.mark.extended
def test_the_twenty_socrates_events_are_reproduced():
    pairs = [str(DATA / "socrates" / "pairs.omm.json")]
    report = screen_files(pairs, [], "2026-03-09T18:00:00Z", 174 * HOUR, 1.0)
    with (DATA / "socrates" / "expected.csv").open() as file:
        events = list(csv.DictReader(file))
    assert len(events) == 20
    for event in events:
        (ours,) = [
            each
            for each in report.conjunctions
            if {each.first.norad_id, each.second.norad_id}
            == {int(event["norad_1"]), int(event["norad_2"])}
            and abs(parse_time(each.tca) - parse_time(event["tca"])) <= 5 * MILLISECOND
        ]
        assert ours.miss_km == pytest.approx(float(event["miss_km"]), abs=0.001)
        speed = float(event["relative_speed_km_s"])
        assert ours.relative_speed_km_s == pytest.approx(speed, abs=0.001)


@outside_data.needs("data/socrates/iridium33-cosmos2251.tle")
def test_the_collision_of_iridium_33_is_found():
    elements = [str(DATA / "socrates" / "iridium33-cosmos2251.tle")]
    (event,) = screen_files(elements, [], "2009-02-10T16:00:00Z", HOUR, 5.0).conjunctions
    assert event.tca == "2009-02-10T16:55:59.796Z"
    assert (round(event.miss_km, 3), round(event.relative_speed_km_s, 3)) == (0.698, 11.647)
    assert event.probability is None


def test_a_period_beyond_the_limit_is_refused_before_files_are_read():
    with pytest.raises(InputError, match="at most 30d"):
        screen_files(["missing.tle"], [], None, 31 * 24 * HOUR, 5.0)
