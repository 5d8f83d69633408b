"""Answers "Does it stay cool?" with the radiator model and throttling rule of the daemons."""

from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np

from meshd.scheduler.power.energy_model import HALVINGS, temperature_after
from meshd.scheduler.power.solar_supply import HEAT_RESERVE_K
from meshd.scheduler.power.spacecraft import SPACECRAFT, ZERO_CELSIUS_K, Spacecraft
from sim.report.plotting import BLUE, INK, MUTED, ORANGE, RED, Axes, Plot, legend
from sim.research.fleet.answer import Answer, AnswerTable, Claim, format_power, rounded, verdict_of
from sim.research.fleet.assumptions import AssumptionReader
from sim.research.fleet.shells import StudiedFleet

SETTLED_S = 1e15
"""A time after which any spacecraft has reached its equilibrium temperature, in seconds."""

THERMAL_INPUTS = ("spacecraft.bus_kw", "spacecraft.compute_kw", "radiator.")
"""Prefixes of the keys of the assumptions that `thermal_model` reads."""


def thermal_model(assumed: AssumptionReader) -> Spacecraft:
    """Return a spacecraft with the assumed loads and radiator."""
    return replace(
        SPACECRAFT["ai1"],
        bus_w=assumed["spacecraft.bus_kw"] * 1e3,
        work_w=assumed["spacecraft.compute_kw"] * 1e3,
        radiator_m2=assumed["radiator.area_m2"],
        emissivity=assumed["radiator.emissivity"],
        warm_k=assumed["radiator.throttle_k"],
        hot_k=assumed["radiator.limit_k"],
    )


def equilibrium_k(craft: Spacecraft, work_w: float) -> float:
    """Return the temperature at which the radiator sheds the bus load plus `work_w`."""
    return temperature_after(craft, craft.warm_k, craft.bus_w + work_w, SETTLED_S)


def sustained_speed(craft: Spacecraft) -> float:
    """Return the mean speed, from 0 to 1, at which the computers can run indefinitely.

    This is the highest speed that the throttle allows at the temperature which that speed causes.
    Below the slowest step of the throttle, it is reached by pausing.
    """

    def is_allowed(speed: float) -> bool:
        kelvin = equilibrium_k(craft, craft.work_w * speed)
        return speed <= craft.speed(kelvin) and kelvin <= craft.hot_k - HEAT_RESERVE_K

    if is_allowed(1.0):
        return 1.0
    low = 0.0
    high = 1.0
    for _ in range(HALVINGS):
        middle = (low + high) / 2
        if is_allowed(middle):
            low = middle
        else:
            high = middle
    return low


def radiator_needed_m2(craft: Spacecraft) -> float:
    """Return the emitting area that keeps the full load below the throttling temperature."""
    kelvin = min(craft.warm_k, craft.hot_k - HEAT_RESERVE_K)
    net_w = craft.radiance_w_k4 * kelvin**4 - craft.infrared_w
    return craft.radiator_m2 * (craft.bus_w + craft.work_w) / net_w


def answer_heat(fleet: StudiedFleet, assumed: AssumptionReader) -> Answer:
    """Compute temperature and throttling at the assumed, the highest and the claimed load."""
    craft = thermal_model(assumed)
    per_tonne = assumed["claims.kw_per_tonne"]
    claimed_w = per_tonne * assumed["spacecraft.mass_kg"]
    high_w = assumed["spacecraft.compute_high_kw"] * 1e3
    cases = [
        _case("assumed load", craft),
        _case("highest reported load", replace(craft, work_w=high_w)),
        _case(f"{per_tonne:g} kW a tonne", replace(craft, work_w=claimed_w)),
        _case("half the radiator", replace(craft, radiator_m2=craft.radiator_m2 / 2)),
    ]
    own, _, claimed, _ = cases
    whose = "the user's" if assumed.is_changed("claims.kw_per_tonne") else "SpaceX's claimed"
    reason = (
        f"At {format_power(craft.work_w)}, {_outcome(own)}. At {whose} {per_tonne:g} kW a "
        f"tonne, or {format_power(claimed_w)}, {_outcome(claimed)}."
    )
    throttle = f"{craft.warm_k - ZERO_CELSIUS_K:.0f} °C"
    claim = Claim(
        "Passive cooling is enough",
        verdict_of(own["speed"] == claimed["speed"] == 1, own["speed"] == 1),
        reason,
        condition=f"at {assumed.whose('radiator.throttle_k')} throttling threshold of {throttle}, "
        f"with {assumed.whose('radiator.area_m2')} figure of {rounded(craft.radiator_m2)} m² "
        "for the radiator",
        inputs=("claims.kw_per_tonne", "spacecraft.mass_kg", *THERMAL_INPUTS),
    )
    caption = "Equilibrium temperature without throttling. The dots are the cases of the table."
    paint = partial(_paint, craft, cases)
    return Answer(
        "Does it stay cool?",
        f"{own['temperature_c']:.0f} °C",
        f"at full load, for an assumed radiator of {rounded(craft.radiator_m2)} m²",
        f"{reason} Throttling is assumed to begin at {throttle}.",
        {**{key: own[key] for key in own if key != "case"}, "cases": cases},
        [claim],
        [_table(cases)],
        [Plot("heat", "Radiator temperature by computing load", caption, paint)],
        _notes(craft),
    )


def _notes(craft: Spacecraft) -> list[str]:
    return [
        "The satellite is one body at one temperature. It radiates by the Stefan-Boltzmann "
        "law, and flies its radiator edge-on to the Sun. The heat of the bus counts too. Real "
        "chips are hotter than their radiator.",
        f"The radiator absorbs {rounded(craft.infrared_w / craft.radiator_m2, 2)} W/m² of the "
        "Earth's infrared. That is our figure for a low orbit, and is used at any altitude.",
        "Reports do not say whether the radiator's area counts one side or both. "
        '"Half the radiator" is the less favourable reading.',
    ]


def _case(name: str, craft: Spacecraft) -> dict[str, Any]:
    return {
        "case": name,
        "compute_kw": craft.work_w / 1e3,
        "radiator_m2": craft.radiator_m2,
        "temperature_c": equilibrium_k(craft, craft.work_w) - ZERO_CELSIUS_K,
        "speed": sustained_speed(craft),
        "radiator_needed_m2": radiator_needed_m2(craft),
    }


def _outcome(case: dict[str, Any]) -> str:
    area = f"{rounded(case['radiator_m2'])} m²"
    if case["speed"] == 1:
        return f"a radiator of {area} settles at {case['temperature_c']:.0f} °C"
    return (
        f"the computers are throttled to {case['speed']:.0%}, unless the radiator grows "
        f"from {area} to {rounded(case['radiator_needed_m2'])} m²"
    )


def _table(cases: list[dict[str, Any]]) -> AnswerTable:
    rows = [
        (
            case["case"],
            format_power(case["compute_kw"] * 1e3),
            f"{case['temperature_c']:.0f} °C",
            f"{case['speed']:.0%}",
            f"{rounded(case['radiator_needed_m2'])} m²",
        )
        for case in cases
    ]
    header = ("Case", "Load", "Unthrottled", "Sustained speed", "Radiator needed")
    return AnswerTable("Four cases", header, rows)


def _paint(craft: Spacecraft, cases: list[dict[str, Any]], axes: Axes) -> None:
    loads_kw = np.linspace(0, 1.08 * max(case["compute_kw"] for case in cases), 60)
    for area_m2, colour in ((craft.radiator_m2, BLUE), (craft.radiator_m2 / 2, ORANGE)):
        variant = replace(craft, radiator_m2=area_m2)
        celsius = [equilibrium_k(variant, kw * 1e3) - ZERO_CELSIUS_K for kw in loads_kw]
        axes.plot(loads_kw, celsius, color=colour, label=f"{rounded(area_m2)} m² of radiator")
    for kelvin, text, colour in ((craft.warm_k, "throttling", MUTED), (craft.hot_k, "limit", RED)):
        axes.axhline(kelvin - ZERO_CELSIUS_K, color=colour, linewidth=0.8, linestyle="--")
        side = "bottom" if kelvin == craft.hot_k else "top"
        axes.text(loads_kw[-1], kelvin - ZERO_CELSIUS_K, text, color=colour, ha="right", va=side)
    for case in cases:
        axes.plot(case["compute_kw"], case["temperature_c"], "o", color=INK, markersize=4)
    axes.set(xlabel="computing load (kW)", ylabel="°C", xlim=(0, loads_kw[-1]))
    legend(axes)
