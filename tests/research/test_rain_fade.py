"""Tests of the rain model, with reference values from the independent package itur 0.4.0."""

import numpy as np
import pytest

from meshd.orbits.sky import find_city
from protocols.errors import InputError
from sim.research.network import network_at
from sim.research.rain import Rain, SlantPath, parse_rain, rain_height_km
from sim.research.study import Study

ITUR = (
    (51.5, 0.031, 2.452733, 14.25, 31.077, 0, 0.01, 26.48, 6.79868),
    (41.9, 0.046, 3.047493, 29, 40.232, 0, 1, 33.94, 2.82380),
    (22.9, 0, 4.158779, 29, 22.278, 0, 0.1, 50.64, 29.31992),
    (3.133, 0.051, 4.957974, 20, 85.805, 90, 0.001, 99.15, 53.41570),
    (1.29, 0, 4.973044, 12, 90, 45, 0.01, 120, 18.29337),
    (-33.9, 0.1, 3.417680, 40, 3, 45, 0.5, 42, 45.17626),
    (9.05, 2.54, 4.783907, 55, 10, 45, 5, 42.9, 4.93136),
)
"""Reference cases, each with the attenuation in dB that itur computes as its last value.

The inputs are latitude, station altitude in km, rain height in km, frequency in GHz, elevation,
polarisation tilt, percentage of a year, and rain rate in mm/h.
"""


@pytest.mark.parametrize("case", ITUR)
def test_fade_is_that_of_itur(case: tuple[float, ...]) -> None:
    latitude, altitude, height, ghz, elevation, tilt, percent, rate, fade_db = case
    rain = Rain(percent=percent, tilt_deg=tilt, height_km=height)
    fade = rain.fade_db(SlantPath(latitude, altitude, elevation), rate, ghz)
    assert fade == pytest.approx(fade_db, rel=1e-5)


def test_nothing_fades_without_rain_or_above_it() -> None:
    links = SlantPath(np.array([50.0, 50.0, -80.0]), np.array([0.0, 11.0, 0.0]), 30.0)
    assert Rain().fade_db(links, np.array([0, 100, 100]), 20).tolist() == [0, 0, 0]
    assert rain_height_km(np.array([63, 0, -41, -80])).tolist() == [2, 5, 3, 0]


def test_a_link_keeps_shannons_share_until_it_is_lost() -> None:
    rain = Rain(snr_db=10 * np.log10(15), snr_min_db=-1)  # a capacity of 4 bit/s per Hz
    fades = 10 * np.log10([1, 5, 15, 30])
    assert rain.rate_share(fades) == pytest.approx([1, 2 / 4, 1 / 4, 0])


def test_rain_at_one_station_takes_from_its_links_by_elevation(kuiper: Study) -> None:
    rain = parse_rain(["london=20"])
    london = kuiper.site_of("London")
    assert rain is not None
    dry = network_at(kuiper, kuiper.start)
    wet = network_at(kuiper, kuiper.start, rain)
    arcs = np.flatnonzero(dry.tail == london)
    assert (wet.capacity_bps < dry.capacity_bps).sum() == 2 * arcs.size > 0
    positions = kuiper.sky.states(kuiper.start)[0]
    at = np.array([kuiper.start])
    lines = positions[dry.head[arcs]] - positions[london]
    sin = lines @ kuiper.sky.zeniths(at)[0, 0] / np.linalg.norm(lines, axis=1)
    link = SlantPath(find_city("London").latitude_deg, 0.0, np.degrees(np.arcsin(sin)))
    assert wet.capacity_bps[arcs] == pytest.approx(
        1e10 * rain.rate_share(rain.fade_db(link, 20, 20))
    )


def test_settings_are_read() -> None:
    assert parse_rain(None) is None
    assert parse_rain(["k", "Lima=2", "percent=0.1"]) == Rain(42, {"Lima": 2}, 0.1)


@pytest.mark.parametrize(
    ("texts", "expected"),
    [
        (["wet"], "not a number"),
        (["42", "percent=50"], "more than 5"),
        (["percent=1"], "give the rain rate"),
        (["42", "frequency=20"], "frequency_ghz"),
    ],
)
def test_wrong_settings_are_named(texts: list[str], expected: str) -> None:
    with pytest.raises(InputError, match=expected):
        parse_rain(texts).rates_at([find_city("Lima")])
