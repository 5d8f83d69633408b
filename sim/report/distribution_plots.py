"""Plots the cumulative distributions of the times of packets, letters, requests and jobs.

The curves are the ones from which the percentiles among the metrics are read, so they count the
items that failed or did not finish.
"""

import numpy as np

from sim.outcomes.durations import Durations
from sim.outcomes.metrics import RANKS, TIMES, durations_of
from sim.outcomes.outcome import Outcome
from sim.report.plotting import BLUE, ORANGE, Axes, Plot, fit_scale, fits_as_vectors, legend
from sim.report.units import format_number, unit_of

DISTRIBUTIONS = {
    "latency_ms": ("packet", "latency"),
    "letter_ms": ("letter", "time to receipt"),
    "request_ms": ("request", "time to answer"),
    "job_s": ("job", "time to completion"),
    "client_letter_ms": ("client letter", "time to receipt"),
    "client_job_s": ("client job", "time to completion"),
}
"""The kind of item and the axis label of each of the `TIMES` whose distribution is plotted."""


def distribution_plots(outcome: Outcome) -> list[Plot]:
    """Return a plot for each kind of item that the run has, named like `job-times`."""
    found = {time: durations_of(outcome, time) for time in DISTRIBUTIONS}
    return [_distribution(time, durations) for time, durations in found.items() if len(durations)]


def _distribution(time: str, durations: Durations) -> Plot:
    item, label = DISTRIBUTIONS[time]
    unit = unit_of(time)

    def paint(axes: Axes) -> None:
        _draw_curve(axes, durations)
        axes.set(xlabel=f"{label}, {unit}", ylabel=f"% of all {item}s", ylim=(-3, 104))

    percentiles = []
    for rank, percent in RANKS.items():
        value, is_lower_bound = durations.percentile(percent)
        text = f"{rank} {'≥ ' if is_lower_bound else ''}{format_number(value)}"
        percentiles.append(f"{text} {unit}" if np.isfinite(value) else text)
    caption = f"The {TIMES[time].meaning}: {', '.join(percentiles)}."
    note = ""
    if len(durations.finished) < len(durations):
        caption += (
            " The curve is the Kaplan-Meier estimate: an item that failed never finishes, and an "
            "unfinished one is taken to end like those that lasted longer than its age."
        )
        note = (
            f"Of {len(durations):,} {item}s, {durations.failed:,} failed and "
            f"{len(durations.unfinished):,} did not finish."
        )
    title = f"Distribution of {item} times"
    is_blank = len(durations) == 1 or durations.failed == len(durations)
    name = f"{item}-times".replace(" ", "-")
    return Plot(name, title, caption, paint, note=note, is_blank=is_blank)


def _draw_curve(axes: Axes, durations: Durations) -> None:
    """Draw the curve up to the longest time observed, with a mark for each unfinished item."""
    times, fractions = durations.curve()
    ages = durations.unfinished
    observed = np.concatenate((times, ages))
    if not len(observed):
        axes.axhline(0, color=BLUE)
        axes.set_xticks([])
        return
    heights = np.concatenate(([0.0], 100 * fractions))
    x = [observed.min(), *times, observed.max()]
    axes.plot(x, [*heights, heights[-1]], color=BLUE, drawstyle="steps-post", label="finished")
    if len(ages):
        y = heights[np.searchsorted(times, ages, side="right")]
        style = {"linestyle": "none", "marker": ">", "markersize": 4.5, "color": ORANGE}
        raster = not fits_as_vectors(len(ages))
        axes.plot(ages, y, label="unfinished, at its age", rasterized=raster, **style)
    fit_scale(axes, observed.tolist(), "x")
    if axes.get_xscale() != "log":
        axes.set_xlim(0, 1.05 * observed.max() or 1)
    legend(axes)
