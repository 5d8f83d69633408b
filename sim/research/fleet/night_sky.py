"""Answers "What does the night sky look like?" by computing the magnitude of every satellite.

Without darkening, a satellite is a Lambertian sphere (Boley, Lawler and Rein, arXiv 2608.02757).
With darkening, it follows the measured phase function of Starlink's V2 Mini (Mallama and others,
arXiv 2306.06657), scaled by area. The Earth is a sphere, as in the first paper, and
times are local apparent solar time.
"""

import math
from collections.abc import Iterator
from functools import partial
from typing import Any, NamedTuple

import numpy as np
from matplotlib.patches import Circle

from meshd.orbits.sky import GroundStation, format_time, gmst, parse_time
from meshd.orbits.sky.places import point_of
from meshd.orbits.sky.propagate import EARTH_RADIUS_KM
from meshd.orbits.sky.secular import propagator_of_shells
from meshd.orbits.sky.stations import to_fixed, zenith
from meshd.orbits.sky.sun import sun_direction, sunlight_margin_km
from meshd.orbits.sky.timescale import DAY, FloatArray
from protocols.types import HOUR, SECOND, Instant
from sim.report.plotting import BLUE, GREY, INK, MUTED, ORANGE, Axes, FigureSize, Plot, legend
from sim.research.fleet.answer import Answer, AnswerTable, Claim, counted, rounded, verdict_of
from sim.research.fleet.assumptions import AssumptionReader
from sim.research.fleet.shells import StudiedFleet

MINI_PHASE_FUNCTION = (-0.0005167, 0.1065, 2.630)
"""Polynomial in the phase angle (degrees) for the magnitude of a darkened V2 Mini at 1,000 km.

The coefficients are those of figure 5 of arXiv 2306.06657, which we know second hand.
"""

MINI_AREA_M2 = 116.0
"""Area of a Starlink V2 Mini, from arXiv 2306.06657."""

THRESHOLDS = (0, 2, 4, 5, 6, 7)
"""The magnitudes for which brighter satellites are counted."""

TWILIGHT_LIMITS = ((-18.0, math.inf), (-12.0, 5.0), (-6.0, 2.0))
"""The Sun's elevation at the ends of the three twilights, and the faintest magnitude then visible.

The limits are our estimates. Nothing counts as visible while the Sun is higher than the last.
"""

CASES = {"undarkened": "Without darkening", "darkened": "With darkening"}
"""The two models of brightness, with their headings."""

INPUTS = ("spacecraft.area_m2", "sky.")
"""Prefixes of the keys of the assumptions that the counts depend on."""


class SkyView(NamedTuple):
    """The sunlit satellites above an observer's horizon at one instant."""

    sun_elevation_deg: float
    elevation_deg: FloatArray
    azimuth_rad: FloatArray
    range_km: FloatArray
    phase_rad: FloatArray
    """The angle at each satellite between the Sun and the observer."""
    altitude_km: FloatArray


def view_from(place: GroundStation, positions_km: FloatArray, sun: FloatArray) -> SkyView:
    """Return the view from a place, given Earth-fixed positions and the direction of the Sun."""
    up = zenith([place])[0]
    observer = (EARTH_RADIUS_KM + place.altitude_km) * up
    longitude = math.radians(place.longitude_deg)
    east = np.array([-math.sin(longitude), math.cos(longitude), 0.0])
    above = positions_km[positions_km @ up > observer @ up]
    sunlit = above[sunlight_margin_km(above, sun) > 0]
    range_km = np.linalg.norm(sunlit - observer, axis=1)
    towards = (sunlit - observer) / range_km[:, None]
    return SkyView(
        math.degrees(math.asin(np.clip(sun @ up, -1, 1))),
        np.degrees(np.arcsin(np.minimum(towards @ up, 1))),
        np.arctan2(towards @ east, towards @ np.cross(up, east)),
        range_km,
        np.arccos(np.clip(-(towards @ sun), -1, 1)),
        np.linalg.norm(sunlit, axis=1) - EARTH_RADIUS_KM,
    )


def magnitudes(view: SkyView, assumed: AssumptionReader) -> dict[str, FloatArray]:
    """Return the apparent magnitude of each satellite in a view, for each of the `CASES`."""
    area_m2 = assumed["spacecraft.area_m2"]
    phase = view.phase_rad
    lambert = 2 / (3 * math.pi**2) * ((math.pi - phase) * np.cos(phase) + np.sin(phase))
    reflected = np.maximum(assumed["sky.albedo"] * area_m2 * lambert, 1e-30) / 1e6**2
    at_1000_km = {
        "undarkened": assumed["sky.sun_magnitude"] - 2.5 * np.log10(reflected),
        "darkened": np.polyval(MINI_PHASE_FUNCTION, np.degrees(phase))
        - 2.5 * math.log10(area_m2 / MINI_AREA_M2),
    }
    # The airmass is that of Kasten and Young (1989).
    elevation = view.elevation_deg
    airmass = 1 / (np.sin(np.radians(elevation)) + 0.50572 * (elevation + 6.07995) ** -1.6364)
    dimming = 5 * np.log10(view.range_km / 1e3) + assumed["sky.extinction"] * airmass
    return {case: values + dimming for case, values in at_1000_km.items()}


def faintest_visible(sun_elevation_deg: float, dark_limit: float) -> float:
    """Return the limiting magnitude at an elevation of the Sun, or minus infinity if too bright."""
    elevations, limits = zip(*TWILIGHT_LIMITS, strict=True)
    capped = np.minimum(limits, dark_limit)
    return float(np.interp(sun_elevation_deg, elevations, capped, right=-math.inf))


def stars_visible(assumed: AssumptionReader) -> float:
    """Return the rough number of stars in a dark sky: 2,500 to magnitude 6, tripling with each."""
    return float(2_500 * 3 ** (assumed["sky.limiting_magnitude"] - 6))


def solar_noon(place: GroundStation, day: str) -> Instant:
    """Return the instant, to the second, at which the Sun is highest on a local date."""
    longitude_deg = (place.longitude_deg + 180) % 360 - 180
    mean = parse_time(day) + round((180 - longitude_deg) / 15 * HOUR)
    x, y, _ = sun_direction(np.array([mean]))[0]
    turns = (gmst(mean) + math.radians(longitude_deg) - math.atan2(y, x)) / math.tau
    return (mean - round(((turns + 0.5) % 1 - 0.5) * DAY)) // SECOND * SECOND


def _night(
    fleet: StudiedFleet, place: GroundStation, day: str
) -> Iterator[tuple[str, Instant, SkyView]]:
    """Yield the solar time, the instant and the view of each half hour from sunset to sunrise."""
    propagator = propagator_of_shells(fleet.shells)
    noon = solar_noon(place, day)
    for step in range(48):
        at = np.array([noon + step * HOUR // 2])
        sun = to_fixed(sun_direction(at)[None], at)[0, 0]
        if sun @ zenith([place])[0] < math.sin(math.radians(1)):
            positions_km = to_fixed(propagator.states(at)[0], at)[0]
            solar_time = f"{(12 + step // 2) % 24:02}:{step % 2 * 30:02}"
            yield solar_time, int(at[0]), view_from(place, positions_km, sun)


def _counts(view: SkyView, assumed: AssumptionReader) -> dict[str, Any]:
    limit = faintest_visible(view.sun_elevation_deg, assumed["sky.limiting_magnitude"])
    iau_limit = 7 + 2.5 * np.log10(np.maximum(view.altitude_km, 550) / 550)
    row = {"sun_elevation_deg": view.sun_elevation_deg, "sunlit": view.range_km.size}
    for case, values in magnitudes(view, assumed).items():
        row[f"{case}_visible"] = int((values < limit).sum())
        row[f"{case}_above_iau_limit"] = int((values < iau_limit).sum())
        row |= {f"{case}_brighter_than_{m}": int((values < m).sum()) for m in THRESHOLDS}
    return row


def answer_night_sky(fleet: StudiedFleet, assumed: AssumptionReader) -> Answer:
    """Count satellites by magnitude through one night, and draw the sky at its fullest."""
    place = point_of(assumed.text("sky.place"))
    day = assumed.text("sky.date")
    where = f"{place.name} on the night of {day}"
    hours = []
    fullest: tuple[dict[str, Any], SkyView] | None = None
    for solar_time, at, view in _night(fleet, place, day):
        hours.append({"solar_time": solar_time, "utc": format_time(at), **_counts(view, assumed)})
        if hours[-1]["undarkened_visible"] > (fullest[0]["undarkened_visible"] if fullest else 0):
            fullest = (hours[-1], view)
    most = {case: max((row[f"{case}_visible"] for row in hours), default=0) for case in CASES}
    is_dark = any(row["sun_elevation_deg"] <= TWILIGHT_LIMITS[-1][0] for row in hours)
    statement = f"Satellites will outnumber the stars over {place.name} on {day}"
    reason = f"The sky over {where} never gets dark enough to see satellites."
    claim = Claim(statement, "undecided", reason, "its critics", _condition(assumed), INPUTS)
    if is_dark:
        stars = stars_visible(assumed)
        reason = (
            f"From {where}, the most that can be seen at once is "
            f"{counted(most['undarkened'], 'satellite')} without darkening, and "
            f"{rounded(most['darkened'])} with it. A dark sky shows about "
            f"{rounded(stars, 2)} stars."
        )
        verdict = verdict_of(min(most.values()) > stars, max(most.values()) > stars)
        claim = claim._replace(verdict=verdict, reason=reason)
    numbers = {
        "place": place.name,
        "latitude_deg": place.latitude_deg,
        "date": day,
        **{f"{case}_visible_most": count for case, count in most.items()},
        "hours": hours,
    }
    return Answer(
        "What does the night sky look like?",
        rounded(most["undarkened"]),
        f"visible at once from {place.name} without darkening, {rounded(most['darkened'])} with it",
        reason + (_details(hours, fullest[0]) if fullest else ""),
        numbers,
        [claim],
        [_table(hours)],
        _plots(where, hours, fullest, assumed) if any(most.values()) else [],
        _notes(fleet),
    )


def _condition(assumed: AssumptionReader) -> str:
    key = "sky.limiting_magnitude"
    return (
        f"in two simple models of brightness, at {assumed.whose(key)} threshold of magnitude "
        f"{assumed[key]:g}"
    )


def _details(hours: list[dict[str, Any]], row: dict[str, Any]) -> str:
    """Return sentences on the length of the display, and on the IAU's limit at the time `row`."""
    dark = [each for each in hours if each["sun_elevation_deg"] <= TWILIGHT_LIMITS[-1][0]]
    occupied = sum(each["undarkened_visible"] > 0 for each in dark)
    undarkened, darkened = (row[f"{case}_above_iau_limit"] / row["sunlit"] for case in CASES)
    return (
        f" Satellites are visible for {occupied / 2:g} of the {len(dark) / 2:g} dark hours."
        f" At {row['solar_time']} solar time, {undarkened:.0%} of the sunlit satellites in view "
        f"are brighter than the IAU recommends, or {darkened:.0%} with darkening."
    )


def _notes(fleet: StudiedFleet) -> list[str]:
    notes = [
        "Without darkening, a satellite is a matt sphere (arXiv 2608.02757). This is a reference "
        "and not a forecast: it misses measured Starlink magnitudes by about 1.2.",
        "With darkening, a satellite is as bright for its area as a darkened Starlink V2 Mini "
        "(arXiv 2306.06657). That is optimistic if its array must face the Sun.",
        "Nothing counts as visible until the Sun is 6° below the horizon. We take the limit as "
        "magnitude 2 then, 5 at 12°, and that of a dark sky at 18°. The Moon, city lights and "
        "glints are left out, and satellites too close to tell apart count separately.",
        "The counts are snapshots half an hour apart, which can miss the pass of a formation.",
        "The IAU recommends fainter than magnitude 7 + 2.5 log10(altitude / 550 km).",
    ]
    if fleet.is_filed:
        notes.append(
            "The published 98,000 brighter than magnitude 5 are for all 1,198,120 filed "
            "satellites, at 30° N at 18:00 in December. This fleet is scaled to the cap of a "
            "million."
        )
    return notes


def _table(hours: list[dict[str, Any]]) -> AnswerTable:
    keys = [
        f"{case}_{count}"
        for case in CASES
        for count in ("visible", "brighter_than_0", "brighter_than_2", "brighter_than_5")
    ]
    rows = [
        (row["solar_time"], f"{round(row['sun_elevation_deg'])}°", *(f"{row[k]:,}" for k in keys))
        for row in hours
        if row["solar_time"].endswith(":00")
    ]
    magnitude_classes = ("Mag. < 0", "< 2", "< 5")
    header = (
        "Solar time",
        "Sun",
        "Visible",
        *magnitude_classes,
        "Darkened: visible",
        *magnitude_classes,
    )
    return AnswerTable("Satellites by hour and magnitude (lower is brighter)", header, rows)


def _plots(
    where: str,
    hours: list[dict[str, Any]],
    fullest: tuple[dict[str, Any], SkyView] | None,
    assumed: AssumptionReader,
) -> list[Plot]:
    plots = []
    if fullest:
        row, view = fullest
        limit = faintest_visible(view.sun_elevation_deg, assumed["sky.limiting_magnitude"])
        caption = (
            f"The whole sky at {row['solar_time']} solar time, when most are visible, with the "
            f"Sun {-view.sun_elevation_deg:.0f}° below the horizon. The zenith is in the middle. "
            f"Each dot is a satellite brighter than magnitude {limit:.2g}; stars are not drawn. "
            "The fine pattern comes from the assumed phasing."
        )
        by_case = magnitudes(view, assumed)
        paint = partial(_paint_sky, view, by_case, limit)
        plots.append(Plot("sky", f"Over {where}", caption, paint, FigureSize(9.6, 4.9), True))
        title = f"Satellites by magnitude at {row['solar_time']}"
        caption = "Sunlit satellites above the horizon, in bins of half a magnitude."
        plots.append(Plot("magnitudes", title, caption, partial(_paint_magnitudes, by_case, limit)))
    caption = "Twilight hides the satellites at either end, and the Earth's shadow in between."
    paint = partial(_paint_hours, hours, stars_visible(assumed))
    return [*plots, Plot("hours", "Satellites visible through the night", caption, paint)]


def _paint_sky(view: SkyView, by_case: dict[str, FloatArray], limit: float, axes: Axes) -> None:
    """Draw one azimuthal equidistant sky chart for each case, with east on the left."""
    for centre, (case, values) in zip((-1.13, 1.13), by_case.items(), strict=True):
        axes.add_patch(Circle((centre, 0), 1.0, facecolor="#070b18", edgecolor=GREY, lw=0.6))
        seen = values < limit
        radius = 1 - view.elevation_deg[seen] / 90
        above_limit = np.minimum(limit - values[seen], 7)
        # Dots shrink in a crowded sky, so that its structure still shows.
        scale = np.clip(3_000 / max(1, int((by_case["undarkened"] < limit).sum())), 0.1, 1.6)
        axes.scatter(
            centre - radius * np.sin(view.azimuth_rad[seen]),
            radius * np.cos(view.azimuth_rad[seen]),
            s=scale * (2.2 + 0.25 * above_limit**2),
            alpha=0.55 + 0.06 * above_limit if seen.any() else None,
            color="#fff3d6",
            linewidths=0,
            rasterized=True,
        )
        for letter, x, y in (("N", 0, 1), ("E", -1, 0), ("S", 0, -1), ("W", 1, 0)):
            axes.text(centre + 1.06 * x, 1.06 * y, letter, color=MUTED, ha="center", va="center")
        title = f"{CASES[case]}: {int(seen.sum()):,} visible"
        axes.text(centre, -1.2, title, color=INK, ha="center", va="center", fontsize=10)
    axes.set(xlim=(-2.26, 2.26), ylim=(-1.28, 1.12), aspect="equal")
    axes.set_axis_off()


def _paint_magnitudes(by_case: dict[str, FloatArray], limit: float, axes: Axes) -> None:
    brightest = math.floor(min(values.min() for values in by_case.values()))
    edges = np.arange(brightest, limit + 8, 0.5)
    for (case, title), colour in zip(CASES.items(), (ORANGE, BLUE), strict=True):
        axes.hist(by_case[case], edges, histtype="step", color=colour, lw=1.5, label=title.lower())
    axes.axvline(limit, color=GREY, linewidth=0.9, linestyle="--", label="limit of the eye")
    axes.set(xlabel="magnitude (lower is brighter)", ylabel="satellites")
    axes.yaxis.set_major_formatter("{x:,.12g}")
    legend(axes)


def _paint_hours(hours: list[dict[str, Any]], stars: float, axes: Axes) -> None:
    for (case, title), colour in zip(CASES.items(), (ORANGE, BLUE), strict=True):
        axes.plot([row[f"{case}_visible"] for row in hours], color=colour, label=title.lower())
    if max(row["undarkened_visible"] for row in hours) > stars / 5:
        axes.axhline(stars, color=GREY, linewidth=0.9, linestyle="--", label="stars in a dark sky")
    ticks = {n: row["solar_time"] for n, row in enumerate(hours)}
    ticks = {n: time for n, time in ticks.items() if time[3:] == "00" and int(time[:2]) % 3 == 0}
    axes.set_xticks(list(ticks), list(ticks.values()))
    axes.set(xlabel="local solar time", ylabel="satellites", ylim=(0, None))
    axes.yaxis.set_major_formatter("{x:,.12g}")
    legend(axes)
