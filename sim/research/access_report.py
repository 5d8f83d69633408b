"""Percentiles and figures that compare measured round-trip times (RTTs) with predicted ones."""

from typing import NamedTuple

import numpy as np

from meshd.orbits.contacts.access_profile import (
    STARLINK_PHASE_NS,
    STARLINK_SLOT_NS,
    TICK_NS,
    AccessProfile,
    slot_number,
)
from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from protocols.errors import InputError
from protocols.types import SECOND
from sim.report.paper_figures import (
    GREY,
    PAGE_IN,
    Axes,
    PaperFigure,
    add_legend,
    draw_distributions,
    line_style,
)
from sim.report.study_folder import Findings
from sim.research.access_fit import above_slot_median, fit_access, group_medians, repeat_probes
from sim.research.round_trips import RoundTrips

PERCENTILES = (5, 25, 50, 75, 95, 99)
"""The percentiles of the RTT that are reported."""

_EXCERPT_NS = 300 * SECOND
"""Length of the excerpt in which a figure shows single probes."""

_LABEL = "Round trip (ms)"
"""Label of an axis of RTTs."""


class Prediction(NamedTuple):
    """The answered probes that have a path, and what the model predicts at their times."""

    at: IntArray
    measured_ms: FloatArray
    geometry_ms: FloatArray
    model_ms: FloatArray | None
    """Geometry plus the access profile, with a row for each repetition; None without a profile."""
    percentiles: dict[str, dict[str, float]]
    """The measured and predicted value and the relative error of each percentile, such as "p95"."""


def compare_percentiles(
    measured: RoundTrips, geometry_ms: FloatArray, profile: AccessProfile | None, seed: int
) -> Prediction:
    """Compare the percentiles of all answered probes with those of the prediction.

    Args:
        geometry_ms: The light time of each probe's round trip, or NaN if it has no path. At least
            one answered probe must have a path.
    """
    usable = ~np.isnan(measured.rtt_ms + geometry_ms)
    at = measured.sent_at[usable]
    geometry_ms = geometry_ms[usable]
    model_ms = None
    if profile is not None:
        model_ms = repeat_probes(at, geometry_ms, seed).rtt_ms(profile).reshape(-1, at.size)
    actual = np.nanpercentile(measured.rtt_ms, PERCENTILES).tolist()
    predicted = np.percentile(geometry_ms if model_ms is None else model_ms, PERCENTILES).tolist()
    percentiles = {
        f"p{p}": {"measured_ms": real, "predicted_ms": ours, "error": _change(real, ours)}
        for p, real, ours in zip(PERCENTILES, actual, predicted, strict=True)
    }
    return Prediction(at, measured.rtt_ms[usable], geometry_ms, model_ms, percentiles)


def _change(before: float, after: float) -> float:
    return after / before - 1 if before else np.nan


def held_out(measured: RoundTrips, geometry_ms: FloatArray, seed: int) -> Findings:
    """Run a holdout test: fit a profile to the first half of the probes, and predict the second.

    The drift, which is the change of each percentile from the first half to the second, shows how
    much of the error no fit could have avoided. The summary's `held_out` is None if a half has too
    few probes.
    """
    middle = int(measured.sent_at[measured.sent_at.size // 2])
    first = measured.during(int(measured.sent_at[0]), middle)
    second = measured.during(middle, int(measured.sent_at[-1]) + 1)
    first_ms, second_ms = np.split(geometry_ms, [first.sent_at.size])
    if np.isnan(second.rtt_ms + second_ms).all():
        return Findings({"held_out": None})
    try:
        profile = fit_access(first, first_ms, seed)
    except InputError:
        return Findings({"held_out": None})
    prediction = compare_percentiles(second, second_ms, profile, seed)
    earlier = np.nanpercentile(first.rtt_ms, PERCENTILES).tolist()
    rows = {
        name: {
            "first_half_ms": before,
            "second_half_ms": row["measured_ms"],
            "drift": _change(before, row["measured_ms"]),
            "predicted_ms": row["predicted_ms"],
            "error": row["error"],
        }
        for before, (name, row) in zip(earlier, prediction.percentiles.items(), strict=True)
    }
    figure = PaperFigure(lambda axes: _draw_held_out(axes, prediction, first), PAGE_IN, 4.0)
    return Findings({"held_out": rows}, figures={"held-out": figure})


def distribution_figure(prediction: Prediction) -> PaperFigure:
    """Return a figure with the CDFs of the measured and the predicted RTTs."""
    runs = _curves(prediction, "Measured")
    return PaperFigure(lambda axes: draw_distributions(axes, runs, _LABEL, bands=False))


def rhythm_figure(prediction: Prediction) -> PaperFigure:
    """Return a figure of how measured and predicted RTTs vary within the 15 s slot."""

    def paint(axes: Axes) -> None:
        _draw_rhythm(axes, prediction)
        add_legend(axes)

    return PaperFigure(paint)


def _curves(prediction: Prediction, measured: str) -> dict[str, list[FloatArray]]:
    curves = {measured: [prediction.measured_ms]}
    if prediction.model_ms is not None:
        curves["Geometry and access model"] = [prediction.model_ms.ravel()]
    return curves | {"Geometry alone": [prediction.geometry_ms]}


def _draw_rhythm(axes: Axes, prediction: Prediction) -> None:
    """Draw the median excess over the slot's median, by the time since the start of a slot."""
    assert prediction.model_ms is not None
    half_ns = STARLINK_SLOT_NS // 2
    count = STARLINK_SLOT_NS // TICK_NS
    phase = (prediction.at - STARLINK_PHASE_NS + half_ns) % STARLINK_SLOT_NS // TICK_NS
    edges_s = (np.arange(count + 1) * TICK_NS - half_ns) / SECOND
    lines = {"Measured": prediction.measured_ms[None], "Model": prediction.model_ms}
    for number, (name, rows) in enumerate(lines.items()):
        above_ms = np.concatenate([above_slot_median(prediction.at, row) for row in rows])
        medians_ms = group_medians(above_ms, np.tile(phase, len(rows)), count)
        axes.stairs(medians_ms, edges_s, baseline=None, label=name, lw=1.2, **line_style(number))
    axes.set(xlabel="Time from the start of a slot (s)", ylabel="Above slot median (ms)")
    axes.margins(x=0)


def _draw_held_out(axes: Axes, prediction: Prediction, first: RoundTrips) -> None:
    """Replace `axes` by four panels: CDFs, the rhythm, and measured and simulated probes."""
    assert prediction.model_ms is not None
    figure = axes.figure
    axes.remove()
    (distribution, rhythm), excerpts = figure.subplots(2, 2)
    curves = _curves(prediction, "Measured, second half") | {"Measured, first half": [first.rtt_ms]}
    draw_distributions(distribution, curves, _LABEL, bands=False)
    distribution.set_title("(a) Distribution", loc="left")
    _draw_rhythm(rhythm, prediction)
    rhythm.set_title("(b) Median over all slots", loc="left")
    at = prediction.at
    shown = at < at[0] + _EXCERPT_NS
    slots = np.unique(slot_number(at[shown]))[1:]
    panels = {
        "(c) Measured probes, with the starts of slots": prediction.measured_ms[shown],
        "(d) One sample of the model, at the same times": prediction.model_ms[0, shown],
    }
    excerpts[1].sharey(excerpts[0])
    for number, (title, rtt_ms) in enumerate(panels.items()):
        panel = excerpts[number]
        colour = line_style(number)["color"]
        panel.plot((at[shown] - at[0]) / SECOND, rtt_ms, ".", ms=1.2, color=colour, rasterized=True)
        for begin in slots * STARLINK_SLOT_NS + STARLINK_PHASE_NS:
            panel.axvline((begin - at[0]) / SECOND, color=GREY, lw=0.5, ls=":")
        panel.set(xlabel="Time in the second half (s)", ylabel=_LABEL)
        panel.set_title(title, loc="left")
        panel.xaxis.grid(visible=False)
        panel.margins(x=0)
    excerpts[0].set_ylim(bottom=0)
