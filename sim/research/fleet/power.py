"""Answers "How much power is delivered?" from the eclipses of every plane over a year.

A satellite computes in sunlight, and then on its battery until that reaches its floor. This is the
steady state of the daemons' admission control (`meshd.scheduler.power.solar_supply`), solved in
closed form.
"""

from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

import numpy as np

from meshd.orbits.sky.propagate import sun_synchronous_deg
from meshd.orbits.sky.timescale import DAY, FloatArray
from meshd.scheduler.power.spacecraft import Spacecraft
from sim.report.plotting import BLUE, GREY, ORANGE, RED, Axes, Plot, legend
from sim.research.fleet.answer import (
    Answer,
    AnswerTable,
    Claim,
    Claimant,
    format_power,
    rounded,
    verdict_of,
)
from sim.research.fleet.assumptions import AssumptionReader
from sim.research.fleet.heat import THERMAL_INPUTS, sustained_speed, thermal_model
from sim.research.fleet.shells import (
    RING_DRIFT_DEG,
    YEAR,
    Eclipses,
    StudiedFleet,
    drift_deg_per_year,
    eclipses_of,
    is_ring,
)

MONTHS = YEAR.astype("datetime64[ns]").astype("datetime64[M]").astype(int) % 12
"""The month of each day of `YEAR`, with January as 0."""

SEASONS = ("dec_feb", "mar_may", "jun_aug", "sep_nov")
"""The meteorological seasons, named by their months because the hemispheres disagree."""

ORBIT_SAMPLES = 32
"""Number of instants in one orbit of each day at which the fleet's power is summed."""

FILED_TILT_DEG = 97.2
"""The inclination that is filed for the rings at 707 to 744 km, which is not sun-synchronous."""

MILLION = 990_000
"""Number of satellites from which a fleet is compared with the power claimed for a million."""

NOTES = (
    "The computers run in sunlight, and in eclipse until the battery reaches its floor. The "
    "array always faces the Sun, the shadow is a cylinder, and every satellite is new.",
    "SpaceX's filed mass and reported load may describe different satellites. For its first "
    "design, AI1, it is reported to have quoted 70 kW a tonne.",
)
"""The method and limits of the answer."""


class Duty(NamedTuple):
    """The work that a satellite does in one orbit, for each instant and plane of an `Eclipses`."""

    work_w: FloatArray
    """The computing load while the computers run."""
    bridged: FloatArray
    """The fraction of the orbit for which they run on the battery, from the start of eclipse."""
    mean_w: FloatArray
    """The computing load averaged over the orbit."""


def power_model(assumed: AssumptionReader) -> Spacecraft:
    """Return a spacecraft with the assumed loads, radiator, array and battery."""
    return replace(
        thermal_model(assumed),
        array_w=assumed["spacecraft.array_kw"] * 1e3,
        battery_wh=assumed["battery.capacity_kwh"] * 1e3,
        floor=assumed["battery.floor"],
        efficiency=assumed["battery.efficiency"],
    )


def duty_of(craft: Spacecraft, speed: float, eclipses: Eclipses) -> Duty:
    """Balance the energy of one orbit, in which the bus is supplied before the computers.

    As in a daemon, no work is admitted if the bus alone takes the battery below its floor.

    Args:
        speed: The spacecraft's `sustained_speed`.
    """
    dark = eclipses.share
    recharge = (1 - dark) * craft.efficiency**2
    usable_w = (craft.battery_j - craft.floor_j) * craft.efficiency / eclipses.period_s
    work_w = np.clip(craft.array_w - craft.bus_w * (1 + dark / recharge), 0, craft.work_w * speed)
    work_w[craft.bus_w * dark > usable_w] = 0
    stored_w = np.minimum(usable_w, (craft.array_w - craft.bus_w - work_w) * recharge)
    bridged = np.clip((stored_w - craft.bus_w * dark) / np.maximum(work_w, 1e-9), 0, dark)
    return Duty(work_w, bridged, work_w * (1 - dark + bridged))


def mean_power_w(fleet: StudiedFleet, craft: Spacecraft) -> FloatArray:
    """Return the computing power that each shell delivers, averaged over the year."""
    speed = sustained_speed(craft)
    means_w = [duty_of(craft, speed, eclipses).mean_w.mean() for eclipses in fleet.eclipses]
    return np.asarray(fleet.sizes * means_w)


def sampled_power_w(fleet: StudiedFleet, craft: Spacecraft) -> FloatArray:
    """Return the fleet's computing power at `ORBIT_SAMPLES` instants of each day.

    Satellites in shadow are counted and not averaged, because a formation goes dark all at once.
    """
    speed = sustained_speed(craft)
    total_w = np.zeros((YEAR.size, ORBIT_SAMPLES))
    step_s = max(eclipses.period_s for eclipses in fleet.eclipses) / ORBIT_SAMPLES
    for shell, eclipses in zip(fleet.shells, fleet.eclipses, strict=True):
        duty = duty_of(craft, speed, eclipses)
        if eclipses.share.shape[1] < shell.planes:  # A sample of planes gives only the mean.
            total_w += shell.total * duty.mean_w.mean(axis=1, keepdims=True)
            continue
        for sample in range(ORBIT_SAMPLES):
            first = eclipses.entered + sample * step_s / eclipses.period_s
            idle = np.ceil((eclipses.share - first) * shell.slots)
            idle -= np.ceil((duty.bridged - first) * shell.slots)
            total_w[:, sample] += (duty.work_w * (shell.slots - idle)).sum(axis=1)
    return total_w


def answer_power(fleet: StudiedFleet, assumed: AssumptionReader) -> Answer:
    """Compute sunlit shares, the delivered power, and the battery that would bridge eclipse."""
    craft = power_model(assumed)
    sunlit = np.array([1 - eclipses.share.mean(axis=1) for eclipses in fleet.eclipses])
    sampled_w = sampled_power_w(fleet, craft)
    numbers = _numbers(fleet, craft, sunlit, sampled_w)
    numbers["bridging_battery_kg"] = (
        numbers["bridging_battery_kwh"] * 1e3 / assumed["battery.wh_per_kg"]
    )
    numbers["kw_per_tonne"] = craft.work_w / assumed["spacecraft.mass_kg"]
    mean = format_power(numbers["mean_gw"] * 1e9)
    text = (
        f"Of {format_power(numbers['installed_gw'] * 1e9)} installed, {mean} is delivered on "
        f"average and {format_power(numbers['least_gw'] * 1e9)} at the worst moment of the year. "
        f"{_sunlight_sentence(numbers)} {_battery_sentence(craft, numbers)}"
    )
    if fleet.is_filed:
        text += f" The rings are sun-synchronous here; at the filed {FILED_TILT_DEG}° they drift."
    plots = [
        Plot(
            "sunlit",
            "Share of time in sunlight",
            "Mean over the satellites, on each day of 2026.",
            partial(_paint_sunlit, fleet, sunlit),
        ),
        Plot(
            "power",
            "Computing power delivered",
            "The band spans the lowest and highest total within one orbit.",
            partial(_paint_power, sampled_w, numbers["installed_gw"] * 1e9),
        ),
    ]
    notes = [*NOTES, *_drift_notes(fleet)]
    claims = _claims(fleet, assumed, numbers)
    tables = [_table(fleet, numbers["shells"])]
    return Answer(
        "How much power is delivered?",
        mean,
        f"of computing on average, with {assumed.whose('battery.capacity_kwh')} battery",
        text,
        numbers,
        claims,
        tables,
        plots,
        notes,
    )


def _numbers(
    fleet: StudiedFleet, craft: Spacecraft, sunlit: FloatArray, sampled_w: FloatArray
) -> dict[str, Any]:
    mean_w = mean_power_w(fleet, craft)
    load_w = craft.bus_w + craft.work_w
    shells: list[dict[str, Any]] = []
    for shell, eclipses, days, watts in zip(
        fleet.shells, fleet.eclipses, sunlit, mean_w, strict=True
    ):
        dark = float(eclipses.share.max())
        eclipse_wh = load_w * dark * eclipses.period_s / 3_600
        seasons = [float(days[n == (MONTHS + 1) % 12 // 3].mean()) for n in range(4)]
        shells.append(
            {
                "shell": shell.name,
                "altitude_km": shell.altitude_km,
                "inclination_deg": shell.inclination_deg,
                "satellites": shell.total,
                "sunlit_share": float(days.mean()),
                **{f"sunlit_{name}": value for name, value in zip(SEASONS, seasons, strict=True)},
                "mean_gw": float(watts) / 1e9,
                "longest_eclipse_min": dark * eclipses.period_s / 60,
                "bridging_battery_kwh": eclipse_wh / craft.efficiency / (1 - craft.floor) / 1e3,
                "bridging_array_kw": load_w * (1 + dark / (1 - dark) / craft.efficiency**2) / 1e3,
            }
        )
    rings = np.array([is_ring(shell) for shell in fleet.shells])
    yearly = sunlit.mean(axis=1)
    worst = ("longest_eclipse_min", "bridging_battery_kwh", "bridging_array_kw")
    return {
        "installed_gw": fleet.satellites * craft.work_w / 1e9,
        "mean_gw": float(mean_w.sum()) / 1e9,
        "least_gw": float(sampled_w.min()) / 1e9,
        "sunlit_share": float(np.average(yearly, weights=fleet.sizes)),
        **{
            key: float(np.average(yearly[own], weights=fleet.sizes[own])) if own.any() else None
            for key, own in (("sunlit_share_rings", rings), ("sunlit_share_others", ~rings))
        },
        **{key: max(row[key] for row in shells) for key in worst},
        "shells": shells,
    }


def _sunlight_sentence(numbers: dict[str, Any]) -> str:
    whole = f"Satellites are in sunlight {numbers['sunlit_share']:.1%} of the year"
    if None in (numbers["sunlit_share_rings"], numbers["sunlit_share_others"]):
        return f"{whole}."
    return (
        f"{whole}: {numbers['sunlit_share_rings']:.1%} in the dawn-dusk rings and "
        f"{numbers['sunlit_share_others']:.1%} in the other shells."
    )


def _battery_sentence(craft: Spacecraft, numbers: dict[str, Any]) -> str:
    if not numbers["longest_eclipse_min"]:
        return "No battery is needed to bridge an eclipse."
    shortfall = ""
    usable_j = (craft.battery_j - craft.floor_j) * craft.efficiency
    if craft.bus_w * numbers["longest_eclipse_min"] * 60 > usable_j:
        shortfall = (
            " The assumed battery cannot even supply the bus through that eclipse, and in such "
            "orbits the computers stay off in sunlight too."
        )
    return (
        f"Computing through the longest eclipse, of {numbers['longest_eclipse_min']:.0f} min, "
        f"takes a battery of {rounded(numbers['bridging_battery_kwh'])} kWh "
        f"({rounded(numbers['bridging_battery_kg'])} kg) and an array of "
        f"{rounded(numbers['bridging_array_kw'])} kW; {rounded(craft.battery_wh / 1e3)} kWh and "
        f"{rounded(craft.array_w / 1e3)} kW are assumed. Both batteries are discharged by at most "
        f"{100 * (1 - craft.floor):.3g}%.{shortfall}"
    )


def _claimant(assumed: AssumptionReader, key: str) -> Claimant:
    """Return the author of a claimed figure, which is not the filing once it has been changed."""
    return "the user" if assumed.is_changed(key) else "the filing"


def _claim_per_tonne(assumed: AssumptionReader) -> Claim:
    """Judge the power per tonne, which holds in full only if array and radiator can sustain it."""
    craft = power_model(assumed)
    claimed = assumed["claims.kw_per_tonne"]
    mass_kg = assumed["spacecraft.mass_kg"]
    installed = craft.work_w / mass_kg
    highest = assumed["spacecraft.compute_high_kw"] * 1e3 / mass_kg
    supplied_w = max(0.0, craft.array_w - craft.bus_w)
    sustained = min(craft.work_w * sustained_speed(craft), supplied_w) / mass_kg
    reason = (
        f"A satellite of {mass_kg:,.12g} kg has {rounded(installed)} kW a tonne, or "
        f"{rounded(highest)} at the highest reported load."
    )
    if sustained < installed:
        reason += f" Its array and radiator sustain only {rounded(sustained)}, even in sunlight."
    verdict = verdict_of(sustained >= claimed, max(installed, highest) >= claimed)
    condition = "for a mass and a load that may belong to different designs"
    if verdict != "does not hold":
        condition += f", at {assumed.whose('radiator.throttle_k')} throttling threshold"
    return Claim(
        f"{claimed:g} kW of computing per tonne",
        verdict,
        reason,
        _claimant(assumed, "claims.kw_per_tonne"),
        condition,
        ("claims.kw_per_tonne", "spacecraft.", "radiator."),
    )


def _claims(fleet: StudiedFleet, assumed: AssumptionReader, numbers: dict[str, Any]) -> list[Claim]:
    mass_kg = assumed["spacecraft.mass_kg"]
    share = assumed["claims.sunlit_share"]
    claims = [
        _claim_per_tonne(assumed),
        Claim(
            f"Constant sunlight, {100 * share:g}% of the time",
            verdict_of(
                # The filing promises this for its sun-synchronous satellites only.
                (numbers["sunlit_share_rings"] or numbers["sunlit_share"]) >= share,
                any(row["sunlit_share"] >= share for row in numbers["shells"]),
            ),
            f"{_sunlight_sentence(numbers)} The best shell reaches "
            f"{max(row['sunlit_share'] for row in numbers['shells']):.1%}.",
            _claimant(assumed, "claims.sunlit_share"),
            "for the sun-synchronous shells, as we place them at dawn and dusk",
            ("claims.sunlit_share",),
        ),
    ]
    if fleet.satellites < MILLION:
        return claims
    claimed_gw = assumed["claims.fleet_gw"]
    total = Claim(
        f"{claimed_gw:g} GW of computing",
        verdict_of(numbers["least_gw"] >= claimed_gw, numbers["mean_gw"] >= claimed_gw),
        f"A new fleet delivers {rounded(numbers['mean_gw'])} GW on average and "
        f"{rounded(numbers['least_gw'])} GW at least. It weighs "
        f"{rounded(fleet.satellites * mass_kg / 1e9, 2)} million tonnes, whereas the filing "
        "expects this power from each million tonnes that it launches in a year.",
        _claimant(assumed, "claims.fleet_gw"),
        "by our test of the whole fleet at its worst moment, with "
        f"{assumed.whose('battery.capacity_kwh')} battery of "
        f"{rounded(assumed['battery.capacity_kwh'])} kWh",
        (
            *("claims.fleet_gw", "spacecraft.array_kw", *THERMAL_INPUTS),
            *("battery.capacity_kwh", "battery.floor", "battery.efficiency"),
        ),
    )
    return [total, *claims]


def _drift_notes(fleet: StudiedFleet) -> list[str]:
    """Warn of planes that look sun-synchronous, but turn away from the Sun."""
    if fleet.is_filed:
        ring = min(filter(is_ring, fleet.shells), key=lambda shell: abs(shell.altitude_km - 725))
        filed = replace(ring, inclination_deg=FILED_TILT_DEG)
        second_year = 1 - eclipses_of(filed, YEAR + 365 * DAY).share.mean()
        return [
            f"The rings are taken as truly sun-synchronous. The filed {FILED_TILT_DEG}° at 707 to "
            f"744 km is not, since that takes {ring.inclination_deg:.1f}°. As filed, those rings "
            f"would drift {abs(drift_deg_per_year(filed)):.0f}° a year away from dawn and dusk, "
            f"and be sunlit for {second_year:.0%} of their second year."
        ]
    return [
        f"Shell {shell.name} is not quite sun-synchronous, which takes "
        f"{sun_synchronous_deg(shell.altitude_km):.1f}°. It drifts {drift:.0f}° a year against the "
        "Sun, so later years differ from this one."
        for shell in fleet.shells
        if shell.planes <= 2
        and shell.altitude_km < 5_000
        and RING_DRIFT_DEG < (drift := abs(drift_deg_per_year(shell))) < 90
    ][:3]


def _table(fleet: StudiedFleet, shells: list[dict[str, Any]]) -> AnswerTable:
    rows = []
    for group in fleet.groups:
        own = [shells[index] for index in group.indices]
        shares = (np.mean([row[f"sunlit_{name}"] for row in own]) for name in ("share", *SEASONS))
        rows.append(
            (
                group.label,
                f"{group.satellites:,}",
                *(f"{share:.1%}" for share in shares),
                format_power(sum(row["mean_gw"] for row in own) * 1e9),
                f"{max(row['longest_eclipse_min'] for row in own):.0f} min",
                f"{rounded(max(row['bridging_battery_kwh'] for row in own))} kWh",
            )
        )
    header = (
        *("Shells", "Satellites", "Sunlit, year", "Dec-Feb", "Mar-May", "Jun-Aug", "Sep-Nov"),
        *("Mean power", "Longest eclipse", "Battery to bridge it"),
    )
    return AnswerTable("Sunlight by shell and season", header, rows)


def _label_months(axes: Axes) -> None:
    names = ["Jan", "Mar", "May", "Jul", "Sep", "Nov"]
    axes.set_xticks(np.searchsorted(MONTHS, range(0, 12, 2)), names)
    axes.set_xlim(0, YEAR.size - 1)


def _paint_sunlit(fleet: StudiedFleet, sunlit: FloatArray, axes: Axes) -> None:
    rings = np.array([is_ring(shell) for shell in fleet.shells])
    lines = [(rings | ~rings, "whole fleet", BLUE)]
    if rings.any() and not rings.all():
        lines += [(rings, "dawn-dusk rings", ORANGE), (~rings, "other shells", GREY)]
    for own, label, colour in lines:
        percent = 100 * np.average(sunlit[own], axis=0, weights=fleet.sizes[own])
        axes.plot(percent, color=colour, label=label)
    axes.set(ylim=(0, 104), ylabel="% of the time")
    _label_months(axes)
    legend(axes)


def _paint_power(sampled_w: FloatArray, installed_w: float, axes: Axes) -> None:
    number, unit = format_power(installed_w).split()
    scale = {"W": 1.0, "kW": 1e3, "MW": 1e6, "GW": 1e9}[unit]
    power = sampled_w / scale
    days = np.arange(YEAR.size)
    axes.fill_between(days, power.min(axis=1), power.max(axis=1), color=BLUE, alpha=0.2, lw=0)
    axes.plot(power.mean(axis=1), color=BLUE, label="delivered")
    label = f"installed: {number} {unit}"
    axes.axhline(installed_w / scale, color=RED, linewidth=0.9, linestyle="--", label=label)
    axes.set(ylim=(0, 1.04 * installed_w / scale), ylabel=unit)
    _label_months(axes)
    legend(axes)
