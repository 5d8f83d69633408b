"""Answers "What is left after five years without repairs?" for constant failure rates.

It also computes the rate of radiation upsets, and the runs that `verify` spends to catch them.
"""

import math
from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np
from scipy.integrate import simpson

from meshd.orbits.contacts.coverage import region_margin
from meshd.orbits.sky import WALKER_EPOCH, Shell, shells_of
from meshd.orbits.sky.propagate import EARTH_RADIUS_KM, TROPICAL_YEAR_S
from meshd.orbits.sky.secular import propagator_of_shells
from meshd.orbits.sky.timescale import DAY, FloatArray
from meshd.scheduler.jobs.coordinator.verification import rule_of
from meshd.scheduler.power.radiation import ANOMALY, ANOMALY_STRENGTH, BELT_KM, upset_probability
from protocols.types import SECOND
from sim.report.plotting import BLUE, GREY, Axes, Plot, legend
from sim.research.fleet.answer import Answer, AnswerTable, format_power, rounded
from sim.research.fleet.assumptions import AssumptionReader
from sim.research.fleet.power import mean_power_w, power_model
from sim.research.fleet.shells import StudiedFleet

STEPS_PER_YEAR = 4
"""Number of ages in each year at which the capacity is computed. Simpson's rule needs it even."""

VERIFY_MODES = {
    "none": "run once",
    "spot:0.1": "repeat a tenth",
    "dup": "run twice",
    "vote:3": "run three times",
}
"""The settings of a job's `verify` whose costs are compared, with their meanings."""


def capacity_w(fleet: StudiedFleet, assumed: AssumptionReader, age_years: float) -> float:
    """Return the mean computing power of a fleet in which every satellite has the given age."""
    new = power_model(assumed)
    aged = replace(
        new,
        work_w=new.work_w * math.exp(-assumed["lifetime.chip_failures_per_year"] * age_years),
        array_w=new.array_w * math.exp(-assumed["lifetime.array_loss_per_year"] * age_years),
    )
    alive = math.exp(-assumed["lifetime.failures_per_year"] * age_years)
    return alive * float(mean_power_w(fleet, aged).sum())


def mean_upset_factor(shell: Shell) -> float:
    """Return a shell's upset rate relative to a quiet low orbit, averaged over a day.

    This is the mean of the daemons' `upset_rate_factor` along one plane.
    """
    instants = WALKER_EPOCH + np.arange(96, dtype=np.int64) * (DAY // 96)
    plane = replace(shell, planes=1, slots=61, phasing=0)
    positions, _ = propagator_of_shells([plane]).states(instants)
    is_exposed = np.linalg.norm(positions, axis=-1) > EARTH_RADIUS_KM + BELT_KM
    for circle in ANOMALY:
        is_exposed |= region_margin(circle, positions, instants[:, None]) >= 0
    return 1 + (ANOMALY_STRENGTH - 1) * float(is_exposed.mean())


def verification_cost(verify: str, corrupted: float) -> dict[str, Any]:
    """Return the expected runs of a shard, and the share of results that are wrong.

    Runs are added one at a time until enough agree, and two corrupted runs never agree.

    Args:
        corrupted: The probability that one run is corrupted.
    """
    rule = rule_of(verify)
    kind, _, value = verify.partition(":")
    checked = {"none": 0.0, "spot": float(value or 0)}.get(kind, 1.0)
    runs = rule.copies + sum(
        math.comb(made, right) * (1 - corrupted) ** right * corrupted ** (made - right)
        for made in range(rule.copies, rule.most)
        for right in range(rule.agree)
    )
    return {
        "verify": verify,
        "runs": 1 + checked * (runs - 1),
        "wrong_share": (1 - checked) * corrupted,
    }


def answer_lifetime(fleet: StudiedFleet, assumed: AssumptionReader) -> Answer:
    """Compute the capacity by year, the launches that sustain it, and the cost of upsets."""
    years = int(assumed["lifetime.years"])
    ages = np.arange(years * STEPS_PER_YEAR + 1) / STEPS_PER_YEAR
    power_w = np.array([capacity_w(fleet, assumed, age) for age in ages])
    shares = power_w / (power_w[0] or 1.0)
    alive = np.exp(-assumed["lifetime.failures_per_year"] * ages)
    # In a steady state, each satellite that is launched contributes the area under its curve.
    satellites = fleet.satellites / float(simpson(shares if power_w[0] else alive, x=ages))
    mass_kg = assumed["spacecraft.mass_kg"]
    per_launch = assumed["lifetime.launch_kg"] / mass_kg
    numbers = {
        "capacity_share": float(shares[-1]),
        "satellites_per_year": satellites,
        "tonnes_per_year": satellites * mass_kg / 1e3,
        "launches_per_year": satellites / (math.floor(per_launch) or per_launch),
        "years": [
            {
                "year": round(ages[step]),
                "satellites": round(fleet.satellites * alive[step]),
                "mean_gw": float(power_w[step]) / 1e9,
                "capacity_share": float(shares[step]),
            }
            for step in range(0, ages.size, STEPS_PER_YEAR)
        ],
        **_upsets(fleet, assumed),
    }
    span = {1: "one year", 5: "five years"}.get(years, f"{years} years")
    caption = "Chips fail and arrays degrade on the satellites that are still working."
    return Answer(
        f"What is left after {span} without repairs?",
        f"{shares[-1]:.0%}",
        "of the computing power, at assumed failure rates",
        _text(span, numbers),
        numbers,
        tables=_tables(numbers),
        plots=[Plot("ageing", "Capacity by year", caption, partial(_paint, ages, shares, alive))],
        notes=[
            "No failure rates are published for such a fleet, so the capacity that is left rests "
            "on our rates. They are constant, and leave out solar storms and common faults.",
            "Launches are those of a steady state, which replaces both losses and retirements.",
            "The dose is scaled to each shell by the daemons' radiation model, in which upsets are "
            f"{ANOMALY_STRENGTH:g} times as frequent in the South Atlantic Anomaly and above "
            f"{BELT_KM:,g} km.",
        ],
    )


def _upsets(fleet: StudiedFleet, assumed: AssumptionReader) -> dict[str, Any]:
    factors = np.array([mean_upset_factor(shell) for shell in fleet.shells])
    reference = mean_upset_factor(shells_of("suncatcher")[0])
    doses = assumed["radiation.rad_per_year"] * factors / reference
    dose = float(np.average(doses, weights=fleet.sizes))
    rad_per_error = assumed["radiation.rad_per_silent_error"]
    chips = fleet.satellites * assumed["spacecraft.compute_kw"] / assumed["radiation.chip_kw"]
    shard_ns = round(assumed["radiation.shard_s"] * SECOND)
    per_hour = doses / rad_per_error * 3_600 / TROPICAL_YEAR_S
    chances = [upset_probability(rate, shard_ns) for rate in per_hour]
    corrupted = float(np.average(chances, weights=fleet.sizes))
    return {
        "silent_errors_per_chip_year": dose / rad_per_error,
        "memory_errors_per_chip_year": dose / assumed["radiation.rad_per_memory_error"],
        "silent_errors_per_day": chips * dose / rad_per_error * 86_400 / TROPICAL_YEAR_S,
        "verify": [verification_cost(mode, corrupted) for mode in VERIFY_MODES],
    }


def _text(span: str, numbers: dict[str, Any]) -> str:
    unchecked, _, duplicated, _ = numbers["verify"]
    return (
        f"After {span}, {numbers['capacity_share']:.0%} of the capacity is left, and the "
        f"satellites retire. Keeping the capacity takes {rounded(numbers['satellites_per_year'])} "
        f"new satellites a year, in {rounded(numbers['launches_per_year'], 2)} launches "
        f"({rounded(numbers['tonnes_per_year'], 2)} tonnes). Radiation gives each chip "
        f"{rounded(numbers['silent_errors_per_chip_year'], 2)} silent errors a year, which corrupt "
        f"{rounded(100 * unchecked['wrong_share'], 2)}% of the results. Catching them by running "
        f"everything twice (verify) costs {1 - 1 / duplicated['runs']:.0%} of the capacity."
    )


def _tables(numbers: dict[str, Any]) -> list[AnswerTable]:
    years = [
        (
            str(row["year"]),
            f"{row['satellites']:,}",
            format_power(row["mean_gw"] * 1e9),
            f"{row['capacity_share']:.1%}",
        )
        for row in numbers["years"]
    ]
    modes = [
        (
            f"{row['verify']}: {VERIFY_MODES[row['verify']]}",
            f"{row['runs']:.3f}",
            f"{1 / row['runs']:.1%}",
            f"1 in {rounded(1 / row['wrong_share'])}" if row["wrong_share"] else "none",
        )
        for row in numbers["verify"]
    ]
    return [
        AnswerTable("Without repairs", ("Year", "Satellites", "Mean power", "Capacity"), years),
        AnswerTable(
            "The cost of verifying results",
            ("verify", "Runs", "Useful capacity", "Wrong results"),
            modes,
        ),
    ]


def _paint(ages: FloatArray, shares: FloatArray, alive: FloatArray, axes: Axes) -> None:
    axes.plot(ages, 100 * shares, color=BLUE, label="computing power")
    axes.plot(ages, 100 * alive, color=GREY, label="satellites working")
    axes.set(xlabel="years in orbit", ylabel="% of a new fleet", xlim=(0, ages[-1]), ylim=(0, 104))
    legend(axes)
