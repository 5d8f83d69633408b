"""Answers "How crowded is it?" with densities, spacings and the cost of avoidance manoeuvres."""

import math
from collections import defaultdict
from functools import partial
from typing import Any

import numpy as np
from scipy.spatial import cKDTree

from meshd.orbits.sky import WALKER_EPOCH, Shell
from meshd.orbits.sky.propagate import EARTH_RADIUS_KM, TROPICAL_YEAR_S
from meshd.orbits.sky.secular import propagator_of_shells
from meshd.orbits.sky.timescale import DAY
from meshd.orbits.sky.walker import closest_approach_km
from sim.report.plotting import BLUE, Axes, Plot
from sim.research.fleet.answer import Answer, AnswerTable, Claim, counted, format_distance, rounded
from sim.research.fleet.assumptions import AssumptionReader
from sim.research.fleet.shells import StudiedFleet, eccentricity_of

BAND_KM = 10
"""Thickness of the altitude bands in which satellites are counted."""

ACTIVE_SATELLITES = 14_683
"""Number of active satellites in CelesTrak's catalogue in March 2026, at all altitudes."""

NEIGHBOUR_SAMPLES = 20_000
"""Approximate number of satellites whose nearest neighbour is looked up."""


def density_by_altitude(fleet: StudiedFleet) -> list[dict[str, float]]:
    """Return the mean number of satellites in each occupied band, and their number density."""
    counts: defaultdict[int, float] = defaultdict(float)
    for shell in fleet.shells:
        for low_km, share in _time_in_bands(shell).items():
            counts[low_km] += shell.total * share
    rows = []
    for low_km, satellites in sorted(counts.items()):
        inner_km = EARTH_RADIUS_KM + low_km
        volume_km3 = 4 / 3 * math.pi * ((inner_km + BAND_KM) ** 3 - inner_km**3)
        rows.append(
            {
                "from_km": low_km,
                "to_km": low_km + BAND_KM,
                "satellites": satellites,
                "per_million_km3": satellites / volume_km3 * 1e6,
            }
        )
    return rows


def _time_in_bands(shell: Shell) -> dict[int, float]:
    """Return the share of an orbit that is spent in each band, keyed by the band's lower edge."""
    if not shell.ellipse or not (e := eccentricity_of(shell)):
        return {int(round(shell.altitude_km, 6) // BAND_KM) * BAND_KM: 1.0}
    apogee_km, perigee_km, _ = shell.ellipse
    edges_km = BAND_KM * np.arange(int(perigee_km // BAND_KM), math.ceil(apogee_km / BAND_KM) + 1)
    climbed = np.clip((edges_km - perigee_km) / (apogee_km - perigee_km), 0, 1)
    eccentric = np.arccos(1 - 2 * climbed)
    below = (eccentric - e * np.sin(eccentric)) / math.pi  # This is Kepler's equation.
    return dict(zip(edges_km[:-1].tolist(), np.diff(below).tolist(), strict=True))


def spacing_of(shell: Shell) -> dict[str, Any]:
    """Return the distances within a circular shell. One that does not apply is None."""
    is_circular = shell.ellipse is None
    chord_km = 2 * (EARTH_RADIUS_KM + shell.altitude_km) * math.sin(math.pi / shell.slots)
    return {
        "shell": shell.name,
        "altitude_km": shell.altitude_km,
        "in_plane_km": chord_km if is_circular and shell.slots > 1 else None,
        "crossing_km": closest_approach_km(shell) if is_circular and shell.planes > 1 else None,
    }


def median_neighbour_km(fleet: StudiedFleet) -> float | None:
    """Return the median distance to the nearest satellite of any shell, at one instant."""
    if fleet.satellites < 2:
        return None
    # At the epoch the shells of a preset are lined up, and a month later they have dispersed.
    positions = propagator_of_shells(fleet.shells).states(np.array([WALKER_EPOCH + 30 * DAY]))[0][0]
    sample = positions[:: max(1, len(positions) // NEIGHBOUR_SAMPLES)]
    distances, _ = cKDTree(positions, balanced_tree=False).query(sample, k=2)
    return float(np.median(distances[:, 1]))


def answer_crowding(fleet: StudiedFleet, assumed: AssumptionReader) -> Answer:
    """Compute density by altitude, spacing within shells, and the capacity lost to manoeuvres."""
    bands = density_by_altitude(fleet)
    rate = assumed["manoeuvres.per_year"]
    pause_s = assumed["manoeuvres.pause_s"]
    numbers: dict[str, Any] = {
        "nearest_neighbour_km": median_neighbour_km(fleet),
        "manoeuvres_per_year": rate * fleet.satellites,
        "manoeuvre_capacity_share": min(1.0, rate * pause_s / TROPICAL_YEAR_S),
        "bands": bands,
        "shells": [spacing_of(shell) for shell in fleet.shells],
    }
    unknown = "Close approaches depend on the phases of the satellites, which are assumed here."
    reason = (
        f"The fleet adds {fleet.satellites:,} satellites to the {ACTIVE_SATELLITES:,} that were "
        "active in March 2026."
    )
    notes = [
        "The distances at crossings hold only for the phasing that is assumed here, with "
        "every satellite exactly in its slot. Debris and other fleets are left out. The "
        "spacing between shells is that within one row, whose altitudes may overlap another's.",
        "The rate of manoeuvres is that of today's traffic, and a denser sky would raise it. We "
        "found no source which says that computers or lasers pause for a manoeuvre.",
    ]
    if pause_s:
        notes[1] += (
            f" They would cost 1% of the capacity at {rounded(TROPICAL_YEAR_S / 100 / pause_s, 2)} "
            "a year for each satellite."
        )
    caption = f"Satellites in each band of {BAND_KM} km."
    return Answer(
        "How crowded is it?",
        format_distance(numbers["nearest_neighbour_km"]),
        "to the nearest satellite at the median, with assumed phases",
        f"{_text(numbers, rate)} {unknown}",
        numbers,
        [
            Claim(
                "Collisions and debris will follow",
                "undecided",
                f"{reason} {unknown}",
                "its critics",
                "because the filing does not give the satellites' phases",
            )
        ],
        [_table(fleet, numbers["shells"])],
        [Plot("density", "Satellites by altitude", caption, partial(_paint, bands))],
        notes,
    )


def _text(numbers: dict[str, Any], rate: float) -> str:
    peak = max(numbers["bands"], key=lambda band: band["per_million_km3"])
    nearest_km = numbers["nearest_neighbour_km"]
    nearest = f"The nearest satellite is typically {format_distance(nearest_km)} away. "
    return (
        f"The densest band, {peak['from_km']:,} to {peak['to_km']:,} km, holds "
        f"{counted(peak['satellites'], 'satellite')}, or {rounded(peak['per_million_km3'], 2)} per "
        f"million km³. {'' if nearest_km is None else nearest}At "
        f"{counted(rate, 'manoeuvre', digits=7)} a year each, "
        f"the fleet makes {rounded(numbers['manoeuvres_per_year'], 2)} a year and loses "
        f"{rounded(100 * numbers['manoeuvre_capacity_share'], 2)}% of its capacity."
    )


def _table(fleet: StudiedFleet, shells: list[dict[str, Any]]) -> AnswerTable:
    rows = []
    for group in fleet.groups:
        own = [shells[index] for index in group.indices]
        gaps_km = np.diff(sorted({row["altitude_km"] for row in own})).tolist()
        least = (
            min((row[key] for row in own if row[key] is not None), default=None)
            for key in ("in_plane_km", "crossing_km")
        )
        distances = map(format_distance, (*least, min(gaps_km, default=None)))
        rows.append((group.label, str(len(own)), *distances))
    header = ("Shells", "Number", "Along a plane", "At crossings", "Between shells")
    return AnswerTable("Least spacing", header, rows)


def _paint(bands: list[dict[str, float]], axes: Axes) -> None:
    lows_km = [band["from_km"] for band in bands]
    by_low = {band["from_km"]: band["satellites"] for band in bands}
    edges_km = np.arange(lows_km[0], lows_km[-1] + 2 * BAND_KM, BAND_KM)
    counts = [by_low.get(low_km, 0) for low_km in edges_km[:-1]]
    # The outline keeps a band visible on an axis that spans thousands of them.
    axes.stairs(counts, edges_km, orientation="horizontal", fill=True, color=BLUE, linewidth=0.8)
    axes.set(xlabel="satellites", ylabel="altitude (km)", ylim=(lows_km[0] - 50, lows_km[-1] + 60))
    axes.xaxis.set_major_formatter("{x:,.12g}")
