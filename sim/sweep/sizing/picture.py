"""Draws each candidate of a search as a bar of its jobs: those on time, and the late by cause."""

from collections.abc import Sequence
from functools import partial

from sim.outcomes.deadlines import ON_TIME
from sim.report import plotting
from sim.report.late_plot import COLOURS
from sim.report.plotting import Axes, FigureSize, Plot
from sim.sweep.sizing.verdicts import FleetResult, SizingResult, percent

ROWS_MAX = 48
"""Maximum number of candidates in the picture."""

WIDTH_IN = 7.0
"""Width of the picture, in inches."""


def sizing_plot(result: SizingResult, noun: str) -> Plot:
    """Return the picture of a search. Of too many candidates, it shows those around the best.

    Args:
        noun: The word for what the shares count, which is "jobs" or "requests".
    """
    total = len(result.candidates)
    first = max(0, min(result.candidates.index(result.best) - ROWS_MAX // 2, total - ROWS_MAX))
    fleets = result.candidates[first : first + ROWS_MAX]
    caption = "Each bar shows a fleet at the worst of the start times that it ran."
    labels = [fleet.name for fleet in fleets]
    if max(map(len, labels)) > plotting.LABEL_CHARACTERS:  # Shortening would hide some values.
        labels = [", ".join(fleet.texts) for fleet in fleets]
        caption += f" Its label has the values of {', '.join(result.best.values)}."
    note = plotting.sentences(caption, plotting.cap_note(len(fleets), total, "fleets", "nearest"))
    size = FigureSize(WIDTH_IN, 1.5 + 0.22 * len(fleets))
    paint = partial(_paint, result, fleets, labels, noun)
    return Plot("size", f"{noun.capitalize()} on time, by fleet", caption, paint, size, note=note)


def _paint(
    result: SizingResult,
    fleets: Sequence[FleetResult],
    labels: Sequence[str],
    noun: str,
    axes: Axes,
) -> None:
    labelled: set[str] = set()

    def bar(row: int, left: float, share: float, label: str, **style: object) -> None:
        shown = None if label in labelled else label
        axes.barh(row, 100 * share, 0.72, 100 * left, label=shown, **style)
        labelled.add(label)

    for row, fleet in enumerate(fleets):
        left = fleet.on_time or 0.0
        if fleet.status == "ruled-out":
            hatched = {"fill": False, "hatch": "////", "edgecolor": plotting.GREY, "linewidth": 0.5}
            bar(row, 0, left, "ruled out by a bound", **hatched)
            continue
        bar(row, 0, left, "on time", color=COLOURS[ON_TIME])
        each = (1 - left) / max(1, sum(fleet.late.values()))
        for cause, count in fleet.late.items():
            bar(row, left, each * count, cause.replace("_", " "), color=COLOURS[cause])
            left += each * count
    for row, fleet in enumerate(fleets):
        is_chosen = fleet.values == result.smallest
        text = fleet.share_text + (", smallest" if is_chosen else "")
        if fleet.status == "ruled-out":
            text += f": {fleet.causes_text}"
        axes.text(101.5, row, text, va="center", size=8, weight="bold" if is_chosen else "normal")
    target = f"target, {percent(result.on_time_min)}"
    axes.axvline(100 * result.on_time_min, color=plotting.MUTED, ls="--", lw=1, label=target)
    axes.set_yticks(range(len(fleets)), labels)
    axes.set(xlim=(0, 100), ylim=(len(fleets) - 0.4, -0.6), xlabel=f"share of {noun}, %")
    axes.grid(axis="y", visible=False)
    plotting.legend(axes, 5)
