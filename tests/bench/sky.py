"""Measures orbit propagation and catalogue parsing against the sgp4 package and NumPy."""

from __future__ import annotations

import io
import math

import numpy as np
from sgp4 import omm
from sgp4.api import WGS72, Satrec, SatrecArray

from meshd.orbits.sky import (
    WALKER_EPOCH,
    CircularJ2,
    format_time,
    parse_catalog,
    shells_of,
    sky_from_catalog,
    sky_from_preset,
)
from meshd.orbits.sky.propagate import EARTH_RADIUS_KM, j2_rates_rad_s, mean_motion_rad_s
from meshd.orbits.sky.timescale import julian_dates
from tests.bench.measure import Row, median_s

READ = 8_325
"""Number of element sets to parse: the size of Starlink's catalogue in September 2025."""


def rows() -> list[Row]:
    """Time the propagation of 100,000 and a million satellites, and the parsing of a catalogue."""
    hundred = CircularJ2.of(shells_of("odc-100k"))
    million = CircularJ2.of(shells_of("odc-1m"))
    at = np.array([WALKER_EPOCH + 10**15])
    baselines = {"numpy, J2": plain_seconds(at), "sgp4 SatrecArray": sgp4_seconds(at)}
    ours = median_s(lambda: hundred.states(at))
    results = [
        Row(f"propagate {hundred.count:,} satellites", ours, name, took)
        for name, took in baselines.items()
    ]
    took = median_s(lambda: million.states(at))
    results.append(Row(f"propagate {million.count:,} satellites", took))
    results.append(
        Row("build the preset odc-1m, with names", median_s(lambda: sky_from_preset("odc-1m")))
    )
    return [*results, *reading()]


def plain_seconds(at: np.ndarray[tuple[int], np.dtype[np.int64]]) -> float:
    """Time the propagation of the preset odc-100k by a straightforward NumPy implementation."""
    columns = []
    for shell in shells_of("odc-100k"):
        rates = j2_rates_rad_s(shell.altitude_km, shell.inclination_deg)
        plane, slot = np.divmod(np.arange(shell.total), shell.slots)
        lead = slot / shell.slots + plane * shell.phasing / shell.total
        constants = (EARTH_RADIUS_KM + shell.altitude_km, math.radians(shell.inclination_deg))
        fixed = [np.full(shell.total, value) for value in (*constants, rates.node, rates.latitude)]
        columns.append([*fixed, 2 * math.pi * plane / shell.planes, 2 * math.pi * lead])
    r, i, node_rate, rate, node, latitude = (np.concatenate(c) for c in zip(*columns, strict=True))
    ci = np.cos(i)
    si = np.sin(i)

    def states() -> tuple[object, object]:
        t = (at[0] - WALKER_EPOCH) / 1e9
        n = node + node_rate * t
        u = latitude + rate * t
        cn = np.cos(n)
        sn = np.sin(n)
        cu = np.cos(u)
        su = np.sin(u)
        x = r * (cn * cu - sn * su * ci)
        y = r * (sn * cu + cn * su * ci)
        vx = r * rate * (-cn * su - sn * cu * ci) - node_rate * y
        vy = r * rate * (-sn * su + cn * cu * ci) + node_rate * x
        return np.stack([x, y, r * su * si], axis=1), np.stack([vx, vy, r * rate * cu * si], axis=1)

    return median_s(states)


def sgp4_seconds(at: np.ndarray[tuple[int], np.dtype[np.int64]]) -> float:
    """Time the propagation of as many orbits as odc-100k has by the sgp4 package."""
    records = []
    for shell in shells_of("odc-100k"):
        turns = mean_motion_rad_s(shell.altitude_km) * 60
        for number in range(shell.total):
            record = Satrec()
            angles = (0.0, math.radians(shell.inclination_deg), number * 0.1 % 6.28, turns, 0.0)
            record.sgp4init(WGS72, "i", 1, 27_000.0, 0.0, 0.0, 0.0, 1e-6, *angles)
            records.append(record)
    array = SatrecArray(records)
    (jd, fraction) = julian_dates(at)
    return median_s(lambda: array.sgp4(jd, fraction), runs_max=5)


def reading() -> list[Row]:
    """Time the conversion of an OMM catalogue in CSV to a `Sky`, against sgp4's own reader."""
    head = (
        "OBJECT_NAME,OBJECT_ID,EPOCH,MEAN_MOTION,ECCENTRICITY,INCLINATION,RA_OF_ASC_NODE,"
        "ARG_OF_PERICENTER,MEAN_ANOMALY,EPHEMERIS_TYPE,CLASSIFICATION_TYPE,NORAD_CAT_ID,"
        "ELEMENT_SET_NO,REV_AT_EPOCH,BSTAR,MEAN_MOTION_DOT,MEAN_MOTION_DDOT\n"
    )
    epoch = format_time(WALKER_EPOCH)[:-1]
    text = head + "".join(
        f"SAT-{k},2026-001A,{epoch},15.05,.0001,53.0,{k % 360},0,{k % 359},0,U,{k + 1},1,1,0,0,0\n"
        for k in range(READ)
    )

    def theirs() -> None:
        for fields in omm.parse_csv(io.StringIO(text)):
            omm.initialize(Satrec(), fields, WGS72)

    took = median_s(lambda: sky_from_catalog(parse_catalog(text)), runs_max=5)
    baseline_s = median_s(theirs, runs_max=5)
    return [Row(f"read and validate {READ:,} OMM rows", took, "sgp4.omm, no checks", baseline_s)]
