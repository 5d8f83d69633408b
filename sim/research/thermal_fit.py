"""Fits a spacecraft's thermal model to telemetry, and validates it by leaving out whole runs.

Every prediction is open loop: it takes a run's first temperature and its loads, and no later
temperature. The fit is nonlinear least squares on that same prediction (output-error estimation).
"""

import math
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np
from scipy.optimize import least_squares

from meshd.orbits.contacts.trajectory import FloatArray
from meshd.scheduler.power.energy_model import PowerState, heat_after
from meshd.scheduler.power.spacecraft import ZERO_CELSIUS_K, Spacecraft
from sim.report.paper_figures import COLOURS, DASHES, GREY, Axes, PaperFigure
from sim.report.study_folder import Findings, joined
from sim.research.telemetry_tables import TelemetryRun

STEP_S = 30.0
"""Longest step, in seconds, into which the search merges the rows of a run to save time."""

STEPS = 300
"""Smallest number of steps into which the search merges the rows of a run."""

LEVEL_S = 600.0
"""Time over which the load is averaged to find its idle and its full level, in seconds."""

SEARCH_RANGE = math.log(1e3)
"""Logarithm of the factor by which a fitted value may differ from its first guess."""

MODELS = {
    "craft": "as described",
    "two_bodies": "two bodies",
    "one_body": "one body",
    "fitted": "fit to all",
}
"""The label of each prediction, by its key in the results."""


def predict_k(craft: Spacecraft, run: TelemetryRun) -> FloatArray:
    """Return the temperature at each row of a run by the model that nodes use.

    The computer and the structure both start at the run's first temperature.
    """
    state = PowerState(0, 0.0, float(run.temperature_k[0]))
    found = [state.temperature_k]
    totals_w = run.load_w[:-1] + craft.bus_w - craft.idle_w
    for seconds, load_w in zip(np.diff(run.seconds).tolist(), totals_w.tolist(), strict=True):
        state = PowerState(0, 0.0, *heat_after(craft, state, load_w, seconds))
        found.append(state.temperature_k)
    return np.array(found)


def fit_thermal(base: Spacecraft, runs: Sequence[TelemetryRun], bodies: int) -> Spacecraft:
    """Return `base` with the thermal values of one or two bodies that predict the runs best.

    The fit sets the radiator's area, the heat capacity and `other_heat_w`, and for two bodies also
    `computer_k_w` and `computer_lag_s`. It does not start from those values of `base`.
    """
    merged = [_merged(run) for run in runs]
    mean_w = float(np.mean([run.load_w.mean() for run in merged]))
    mean_k = float(np.mean([run.temperature_k.mean() for run in merged]))
    span_s = max(float(run.seconds[-1]) for run in runs)

    def craft_of(logarithms: FloatArray) -> Spacecraft:
        radiator, capacity, background, *computer = np.exp(logarithms).tolist()
        radiance_w_k4 = radiator * 2 * mean_w / mean_k**4
        craft = replace(
            base,
            radiator_m2=base.radiator_m2 * radiance_w_k4 / base.radiance_w_k4,
            heat_capacity_j_k=capacity * 2 * span_s * mean_w / mean_k,
            computer_k_w=computer[0] * 10 / mean_w if computer else 0.0,
        )
        # The computer stays the faster body, which `SpacecraftTable` requires.
        share = computer[1] / (computer[1] + 10) if computer else 0.0
        return replace(
            craft,
            other_heat_w=background * mean_w - (craft.bus_w - craft.idle_w + craft.infrared_w),
            computer_lag_s=share * craft.time_constant_s(craft.hot_k),
        )

    def residuals_k(logarithms: FloatArray) -> FloatArray:
        craft = craft_of(logarithms)
        return np.concatenate([_quick_k(craft, run) - run.temperature_k for run in merged])

    guess = np.zeros(3 if bodies == 1 else 5)
    bounds = (-SEARCH_RANGE, SEARCH_RANGE)
    return craft_of(least_squares(residuals_k, guess, bounds=bounds, ftol=1e-6).x)


def with_load_levels(craft: Spacecraft, runs: Sequence[TelemetryRun]) -> Spacecraft:
    """Return a spacecraft whose computer idles at the runs' lowest load and works at their highest.

    The idle load is added to the bus. If the load never varies, all of it counts as work.
    """
    levels_w = []
    for run in runs:
        edges = np.linspace(0, run.seconds[-1], max(10, round(run.seconds[-1] / LEVEL_S)) + 1)
        levels_w += (np.diff(np.interp(edges, run.seconds, _energy_j(run))) / edges[1]).tolist()
    full_w = round(max(levels_w), 3)
    idle_w = round(min(levels_w), 3) if min(levels_w) < 0.99 * full_w else 0.0
    return replace(craft, idle_w=idle_w, bus_w=craft.bus_w + idle_w, work_w=full_w - idle_w)


def held_out(base: Spacecraft, runs: Sequence[TelemetryRun], bodies: int) -> list[FloatArray]:
    """Predict each run by a model that is fitted to all the others."""
    return [
        predict_k(fit_thermal(base, [other for other in runs if other is not run], bodies), run)
        for run in runs
    ]


def compare(runs: Sequence[TelemetryRun], predictions: dict[str, list[FloatArray]]) -> Findings:
    """Return the errors, a table and a figure for each run, given predictions keyed as `MODELS`."""
    rows: list[dict[str, Any]] = []
    tables = []
    figures = {}
    for index, run in enumerate(runs):
        own = {model: each[index] for model, each in predictions.items()}
        rows.append(
            {
                "file": run.name,
                "rows": run.seconds.size,
                "hours": float(run.seconds[-1]) / 3_600,
                "mean_load_w": float(_energy_j(run)[-1] / run.seconds[-1]),
                "peak_c": float(run.temperature_k.max()) - ZERO_CELSIUS_K,
                "errors": {model: _errors(run, kelvin) for model, kelvin in own.items()},
                "notes": run.notes,
            }
        )
        curves = {"measured": run.temperature_k, **own}
        celsius = {f"{name}_c": kelvin - ZERO_CELSIUS_K for name, kelvin in curves.items()}
        tables.append({"file": run.name, "time_s": run.seconds, "load_w": run.load_w, **celsius})
        figures[f"run-{index + 1}"] = PaperFigure(partial(_paint, run, own))
    return Findings({"runs": rows}, {"temperatures": joined(tables)}, figures)


def _errors(run: TelemetryRun, predicted_k: FloatArray) -> dict[str, float]:
    errors_k = predicted_k - run.temperature_k
    return {
        "rms_k": float(np.sqrt(np.mean(errors_k**2))),
        "worst_k": float(errors_k[np.argmax(np.abs(errors_k))]),
        "peak_k": float(predicted_k.max() - run.temperature_k.max()),
    }


def _paint(run: TelemetryRun, predictions: dict[str, FloatArray], axes: Axes) -> None:
    hours = run.seconds / 3_600
    axes.plot(hours, run.temperature_k - ZERO_CELSIUS_K, color=GREY, label="measured")
    for (model, kelvin), colour, dash in zip(predictions.items(), COLOURS, DASHES, strict=False):
        axes.plot(hours, kelvin - ZERO_CELSIUS_K, color=colour, linestyle=dash, label=MODELS[model])
    axes.set(xlabel="Time (h)", ylabel="Temperature (°C)")
    axes.legend()


def _energy_j(run: TelemetryRun) -> FloatArray:
    """Return the energy that the computer has used up to each row."""
    return np.concatenate([[0.0], np.cumsum(run.load_w[:-1] * np.diff(run.seconds))])


def _merged(run: TelemetryRun) -> TelemetryRun:
    """Return a run with fewer rows and the same energy between them."""
    step_s = min(STEP_S, run.seconds[-1] / STEPS)
    kept = np.unique(run.seconds // step_s, return_index=True)[1]
    load_w = np.diff(_energy_j(run)[kept]) / np.diff(run.seconds[kept])
    loads_w = np.append(load_w, run.load_w[-1])
    return TelemetryRun(run.name, run.seconds[kept], loads_w, run.temperature_k[kept])


def _quick_k(craft: Spacecraft, run: TelemetryRun) -> FloatArray:
    """Approximate `predict_k` for the search, with the radiation linearised in each step.

    This is the exponential Euler method. It needs no bisection, and its result is smooth in the
    parameters because it is not rounded.
    """
    structure_k = float(run.temperature_k[0])
    rise_k = 0.0
    found = [structure_k]
    background_w = craft.bus_w - craft.idle_w + craft.ambient_w
    radiance = craft.radiance_w_k4
    for seconds, load_w in zip(np.diff(run.seconds).tolist(), run.load_w.tolist(), strict=False):
        conductance_w_k = 4 * radiance * structure_k**3
        change_k = (load_w + background_w - radiance * structure_k**4) / conductance_w_k
        structure_k -= change_k * math.expm1(-seconds * conductance_w_k / craft.heat_capacity_j_k)
        if craft.computer_k_w:
            rise_k -= (craft.computer_k_w * load_w - rise_k) * math.expm1(
                -seconds / craft.computer_lag_s
            )
        found.append(structure_k + rise_k)
    return np.array(found)
