"""The plot and the table of predicted and actual contacts, for a run with `[truth]`."""

from collections.abc import Mapping
from math import isnan, nan

from protocols.types import SECOND, Instant
from sim.outcomes.outcome import Outcome, PairContacts
from sim.report import html
from sim.report.plotting import (
    BLUE,
    GREY,
    Axes,
    FigureSize,
    Plot,
    TimeAxis,
    cap_note,
    height_for_rows,
    legend,
)
from sim.report.time_plots import draw_timeline
from sim.report.units import format_number

PAIRS_MAX = 40
"""Maximum number of pairs of nodes in the plot and in the table of contacts."""

_HEADER = ("pair", "predicted contacts", "actual contacts", "predicted, s", "actual, s", "both, s")
"""The columns of the table of contacts."""


def contact_plots(outcome: Outcome, clock: TimeAxis) -> list[Plot]:
    """Return a plot of each pair's predicted contacts above its actual ones, if there are any."""
    pairs, note = _shown(outcome)
    if not pairs:
        return []

    def paint(axes: Axes) -> None:
        for label, colour, above in (("predicted", GREY, 0.36), ("actual", BLUE, 0.0)):
            for row, pair in enumerate(pairs):
                windows = getattr(pair, label)
                bars = [(clock.after(a), (b - a) / clock.unit_ns) for a, b in windows]
                named = None if row else label
                axes.broken_barh(bars, (row - above, 0.32), color=colour, lw=0.3, label=named)
        axes.set_yticks(range(len(pairs)), [_name(pair) for pair in pairs], fontsize=7.5)
        axes.set_ylim(len(pairs) - 0.4, -0.6)
        axes.grid(visible=False, axis="y")
        draw_timeline(axes, clock, outcome)
        legend(axes)

    caption = "An actual contact is a time in which a link was possible, used or not."
    size = FigureSize(8.6, height_for_rows(len(pairs)))
    return [Plot("contacts", "Predicted and actual contacts", caption, paint, size, True, note)]


def contacts_html(outcome: Outcome, metrics: Mapping[str, float]) -> str:
    """Return a table that compares predicted with actual contacts, and the repeated work."""
    pairs, note = _shown(outcome)
    if not pairs:
        return ""
    totals = [sum(column) for column in zip(*map(_figures, outcome.contacts), strict=True)]
    rows: list[tuple[str | float, ...]] = [("all pairs", *totals)]
    rows += [(_name(pair), *_figures(pair)) for pair in pairs]
    text = f"{note} All contacts are in contacts.csv."
    if not isnan(rerun := metrics.get("shards_rerun", nan)):
        text += f" Repeated work: {format_number(rerun)} runs of shards that had run before."
    return html.table(_HEADER, rows) + html.paragraph(text)


def _shown(outcome: Outcome) -> tuple[list[PairContacts], str]:
    """Return the pairs to show, with those that differ from their prediction first, and a note."""
    pairs = sorted(outcome.contacts, key=lambda pair: pair.predicted == pair.actual)
    return pairs[:PAIRS_MAX], cap_note(PAIRS_MAX, len(pairs), "pairs")


def _name(pair: PairContacts) -> str:
    return f"{pair.a} and {pair.b}"


def _figures(pair: PairContacts) -> tuple[float, ...]:
    """Return the numbers in a pair's row of the table."""
    both = [(max(a, c), min(b, d)) for a, b in pair.predicted for c, d in pair.actual]
    counts = float(len(pair.predicted)), float(len(pair.actual))
    return *counts, _seconds(pair.predicted), _seconds(pair.actual), _seconds(both)


def _seconds(windows: list[tuple[Instant, Instant]]) -> float:
    return sum(max(0, finish - begin) for begin, finish in windows) / SECOND
