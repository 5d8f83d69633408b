"""Measures propagation and catalogue parsing against sgp4 and NumPy, and the sky's graphs."""

import io
import math
from collections.abc import Callable
from functools import partial
from statistics import median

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
from meshd.orbits.sky.timescale import IntArray, julian_dates
from meshd.orbits.sky.walker import Shell
from sim.examples import motifs
from sim.research.population import largest_cities
from tests.bench.measure import Row, compare, measure_process, median_s

READ = 8_325
"""Number of element sets to parse: the size of Starlink's catalogue in September 2025."""


def rows() -> list[Row]:
    """Time the propagation of 100,000 and a million satellites, and the parsing of a catalogue."""
    hundred = CircularJ2.of(shells_of("odc-100k"))
    million = CircularJ2.of(shells_of("odc-1m"))
    at = np.array([WALKER_EPOCH + 10**15])
    baselines = {"numpy, J2": numpy_states(at), "sgp4 SatrecArray": sgp4_states(at)}
    label = f"propagate {hundred.count:,} satellites"
    results = compare(label, lambda: hundred.states(at), baselines)
    took = median_s(lambda: million.states(at))
    results.append(Row(f"propagate {million.count:,} satellites", took))
    results.append(
        Row("build the preset odc-1m, with names", median_s(lambda: sky_from_preset("odc-1m")))
    )
    return [*results, *reading(), *graphs()]


def graphs() -> list[Row]:
    """Time the first graph in a new process, and the paths between all cities under one motif."""
    program = "import sim; print(sim.PredictedSky('starlink-1').graph().size())"
    first_s = median(measure_process("-c", program).cpu_s for _ in range(3))
    places = [f"{city.latitude_deg},{city.longitude_deg}" for city in largest_cities(1_000)]
    motif_s = median_s(partial(motifs.paths, motifs.possible_km(places), ((0, 1), (1, 0))))
    return [
        Row("first graph of starlink-1, with imports", first_s),
        Row("one motif: 1,600 satellites, 1,000 cities", motif_s),
    ]


def numpy_states(at: IntArray) -> Callable[[], object]:
    """Return a function that propagates the preset odc-100k with NumPy, a shell at a time."""
    shells = shells_of("odc-100k")
    seconds = (at[0] - WALKER_EPOCH) / 1e9
    return lambda: [_shell_states(shell, seconds) for shell in shells]


def _shell_states(shell: Shell, seconds: float) -> tuple[object, object]:
    """Return positions and velocities, with one sine for each plane and slot, as meshd has."""
    rates = j2_rates_rad_s(shell.altitude_km, shell.inclination_deg)
    r = EARTH_RADIUS_KM + shell.altitude_km
    ci = math.cos(math.radians(shell.inclination_deg))
    si = math.sin(math.radians(shell.inclination_deg))
    plane = 2 * math.pi * np.arange(shell.planes)[:, None]
    node = plane / shell.planes + rates.node * seconds
    lead = plane * shell.phasing / shell.total + rates.latitude * seconds
    turn = np.exp(1j * lead) * np.exp(2j * math.pi * np.arange(shell.slots) / shell.slots)
    cu = r * turn.real
    su = r * turn.imag
    cn = np.cos(node)
    sn = np.sin(node)
    x = cn * cu - sn * ci * su
    y = sn * cu + cn * ci * su
    vx = -rates.latitude * cn * su - rates.latitude * sn * ci * cu - rates.node * y
    vy = -rates.latitude * sn * su + rates.latitude * cn * ci * cu + rates.node * x
    return (x, y, si * su), (vx, vy, rates.latitude * si * cu)


def sgp4_states(at: IntArray) -> Callable[[], object]:
    """Return a function that propagates as many orbits as odc-100k has with the sgp4 package."""
    records = []
    for shell in shells_of("odc-100k"):
        turns = mean_motion_rad_s(shell.altitude_km) * 60
        for number in range(shell.total):
            record = Satrec()
            angles = (0.0, math.radians(shell.inclination_deg), number * 0.1 % 6.28, turns, 0.0)
            record.sgp4init(WGS72, "i", 1, 27_000.0, 0.0, 0.0, 0.0, 1e-6, *angles)
            records.append(record)
    return partial(SatrecArray(records).sgp4, *julian_dates(at))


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

    return compare(
        f"read and validate {READ:,} OMM rows",
        lambda: sky_from_catalog(parse_catalog(text)),
        {"sgp4.omm, no checks": theirs},
    )
