"""The overview figure, which a script composes with `mesh.plot` and `mesh.mark`.

Its panels share one time axis, and each mark crosses all of them, so that a reader sees what
happened during a fault.
"""

import textwrap
from collections.abc import Sequence
from itertools import cycle
from typing import Any

from matplotlib.ticker import MaxNLocator

from sim.outcomes.outcome import Curve, CurveStyle, Mark, Outcome
from sim.report.plotting import (
    BLUE,
    GREEN,
    GREY,
    INK,
    ORANGE,
    PURPLE,
    RED,
    Axes,
    FigureSize,
    Plot,
    TimeAxis,
    cap_note,
    fits_as_vectors,
    sentences,
)
from sim.report.time_plots import label_time_axis

OVERVIEW = "overview"
"""The name of the figure, which a report shows before all others."""

PANELS_MAX = 12
"""Maximum number of panels in the figure."""

MARKS_MAX = 40
"""Maximum number of marks in the figure."""

WIDTH_IN = 9.6
"""Width of the figure, in inches."""

PANEL_IN = 1.25
"""Height of a panel with its title, in inches."""

LABEL_ROW_IN = 0.2
"""Height of one row of the marks' labels, in inches."""

LABEL_CHARACTERS = 115
"""Number of characters of the marks' labels that fit side by side along the time axis."""

_LOOKS = ((BLUE, "o"), (GREEN, "D"), (PURPLE, "s"), (GREY, "^"))
"""The colours of a panel's lines and dots, with the dots' shapes. Marks are orange, losses red."""

_STYLES: dict[CurveStyle, dict[str, Any]] = {
    "line": {},
    "dots": {"linestyle": "", "markersize": 3.4, "markeredgewidth": 0},
    "losses": {"linestyle": "", "marker": "x", "markersize": 4, "color": RED},
    "bound": {"linestyle": (0, (4, 3)), "linewidth": 1, "color": INK},
}
"""The arguments of matplotlib's `plot` for each style of curve."""


def overview_plot(outcome: Outcome) -> list[Plot]:
    """Return the overview figure of a run, or no figure if its script has plotted nothing."""
    panels: dict[str, list[Curve]] = {}
    for curve in outcome.curves:
        panels.setdefault(curve.panel, []).append(curve)
    if not panels:
        return []
    titles = list(panels)[:PANELS_MAX]
    clock = TimeAxis.of(outcome.start, outcome.finish)
    marks = sorted(outcome.marks, key=lambda mark: mark.begin)[:MARKS_MAX]
    rows = _label_rows(marks, outcome)
    heights = [LABEL_ROW_IN * (max(rows, default=0) + 1), *(PANEL_IN for _ in titles)]

    def paint(whole: Axes) -> None:
        whole.set_axis_off()
        grid = whole.get_subplotspec().subgridspec(len(heights), 1, height_ratios=heights)
        header, *stack = grid.subplots(sharex=True)
        _label_marks(header, marks, rows, clock)
        for axes, title in zip(stack, titles, strict=True):
            _draw_marks(axes, marks, clock)
            _draw_panel(axes, title, panels[title], clock)
        label_time_axis(stack[-1], clock, outcome.finish)

    caption = "All panels share the time axis. Orange lines and bands mark what happened then."
    note = sentences(
        cap_note(PANELS_MAX, len(panels), "panels"),
        cap_note(MARKS_MAX, len(outcome.marks), "marks"),
    )
    size = FigureSize(WIDTH_IN, sum(heights) + 0.5)
    return [Plot(OVERVIEW, "Overview", caption, paint, size, wide=True, note=note)]


def _label_rows(marks: Sequence[Mark], outcome: Outcome) -> list[int]:
    """Return the row of each mark's label, which passes above the lines of the later marks."""
    character_ns = (outcome.finish - outcome.start) // LABEL_CHARACTERS
    rows = [0] * len(marks)
    for index, mark in reversed(list(enumerate(marks))):
        end = mark.begin + (len(mark.label) + 1) * character_ns
        covered = (later for later in range(index + 1, len(marks)) if marks[later].begin < end)
        rows[index] = max((rows[later] + 1 for later in covered), default=0)
    return rows


def _label_marks(axes: Axes, marks: Sequence[Mark], rows: Sequence[int], clock: TimeAxis) -> None:
    """Write each label beside a short line at the start of its mark."""
    axes.set_axis_off()
    axes.set_ylim(0, max(rows, default=0) + 1)
    for mark, row in zip(marks, rows, strict=True):
        begin = clock.after(mark.begin)
        axes.plot((begin, begin), (0, row + 1), color=ORANGE, linewidth=1)
        where = (begin, row + 0.5)
        axes.annotate(mark.label, where, (3, 0), textcoords="offset points", va="center", size=8.5)


def _draw_marks(axes: Axes, marks: Sequence[Mark], clock: TimeAxis) -> None:
    for mark in marks:
        begin = clock.after(mark.begin)
        axes.axvline(begin, color=ORANGE, linewidth=1, zorder=1)
        if mark.finish > mark.begin:
            axes.axvspan(begin, clock.after(mark.finish), color=ORANGE, alpha=0.14, linewidth=0)


def _draw_panel(axes: Axes, title: str, curves: Sequence[Curve], clock: TimeAxis) -> None:
    """Draw the curves of one panel on a scale that includes 0, with the legend on the right."""
    looks = cycle(_LOOKS)
    for curve in curves:
        style = _STYLES[curve.style]
        if "color" not in style:
            colour, shape = next(looks)
            style = {**style, "color": colour, "marker": shape if curve.style == "dots" else ""}
        axes.plot(
            [clock.after(at) for at, _ in curve.points],
            [value for _, value in curve.points],
            label=textwrap.fill(curve.label, 26),
            rasterized=not fits_as_vectors(len(curve.points)),
            **style,
        )
    axes.update_datalim([(0, 0)])
    axes.margins(y=0.08)
    axes.yaxis.set_major_locator(MaxNLocator(5, steps=[1, 2, 5, 10]))
    axes.grid(visible=False, axis="x")
    axes.set_title(title, loc="left", fontsize=9, fontweight="bold", pad=4)
    axes.legend(loc="center left", bbox_to_anchor=(1, 0.5), handlelength=1.6, handletextpad=0.5)
