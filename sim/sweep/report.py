"""Builds a sweep's HTML report: medians and confidence intervals for each metric and setting."""

from __future__ import annotations

from collections.abc import Sequence
from html import escape

from sim.outcomes.flows import meaning_of
from sim.outcomes.metrics import METRICS
from sim.report import html
from sim.report.plotting import BLUE, SERIES, Axes, Plot, legend
from sim.report.units import format_number, metric_title, unit_of
from sim.sweep.bootstrap import ConfidenceInterval, median_interval
from sim.sweep.comparison import RunGroup, is_counter
from sim.sweep.summary import Changes, SavedSweep

PLOTS_MAX = 40
"""Maximum number of plots in a sweep's report."""

LINES_MAX = 9
"""Maximum number of lines in one plot of a sweep's report."""


def sweep_report_of(sweep: SavedSweep) -> str:
    """Return a sweep's report as a self-contained HTML page."""
    plan = sweep.plan
    records = sweep.records
    met = sum(record.met for record in records)
    facts = f"{plan.driver} driver · {len(sweep.groups)} settings · {len(plan.seeds)} seeds"
    runs = f"{met} of {len(records)} runs as expected"
    verdict = html.verdict(met == len(records), runs, runs)
    return html.page(
        f"{plan.scenario}, sweep",
        f'<header><h1>{escape(plan.scenario)}, sweep</h1><p class="facts">{escape(facts)}</p>'
        f'<p class="verdict">{verdict}</p></header>',
        html.question_block(plan.asked.question, plan.asked.method, plan.asked.expectation),
        html.section("Settings", _settings(sweep), *map(_warning, sweep.warnings)),
        html.section("Figures", html.figures(sweep_plots(sweep))),
        html.section("Medians", _medians(sweep)),
        html.section(
            "Run it again",
            f"<pre>{escape(plan.command)}</pre>",
            html.paragraph(
                "This command skips runs that have already finished. Intervals are 95 % "
                "confidence intervals of the median, from 10,000 bootstrap resamples with a fixed "
                "seed; they are coarse with fewer than eight seeds. This folder also contains "
                "sweep.csv (one row per run and metric), summary.json, and a folder for each run. "
                "Use `meshsim plot` on a run's folder to create its own report."
            ),
        ),
        "<footer>Times are UTC.</footer>",
    )


def sweep_plots(sweep: SavedSweep) -> list[Plot]:
    """Return a plot for each metric whose value varies between runs, except internal counters."""
    groups = list(sweep.groups.values())
    names = dict.fromkeys(name for record in sweep.records for name in record.metrics)
    plots = []
    for name in names:
        values = {v for g in groups for v in g.values(name).values() if v == v}
        if len(values) > 1 and not is_counter(name, groups):
            plots.append(_plot(sweep, name))
    return plots[:PLOTS_MAX]


def _plot(sweep: SavedSweep, metric: str) -> Plot:
    def paint(axes: Axes) -> None:
        (_by_value if sweep.plan.axes else _by_seed)(axes, sweep, metric)
        axes.set_ylabel(unit_of(metric) or "count")

    meaning = METRICS[metric][0] if metric in METRICS else meaning_of(metric)
    meaning = meaning or "measured by the script"
    return Plot(metric, metric_title(metric), f"{meaning[:1].upper()}{meaning[1:]}.", paint)


def _by_value(axes: Axes, sweep: SavedSweep, metric: str) -> None:
    """Plot a metric against the first swept key, with a line per combination of the other keys."""
    path, values = sweep.plan.axes[0]
    try:
        places = [float(value) for value in values]
    except ValueError:
        places = [float(index) for index in range(len(values))]
        axes.set_xticks(places, [value[:18] for value in values])
    x_of = dict(zip(values, places, strict=True))
    lines: dict[Changes, list[tuple[float, RunGroup]]] = {}
    for changes, group in sweep.groups.items():
        if changes and changes[0][0] == path:  # other settings appear only in the tables
            lines.setdefault(changes[1:], []).append((x_of[changes[0][1]], group))
    for number, (others, points) in enumerate(list(lines.items())[:LINES_MAX]):
        _line(axes, metric, points, SERIES[number % len(SERIES)], _label(others))
    axes.set_xlabel(path)
    if len(lines) > 1:
        legend(axes, 2)


def _line(
    axes: Axes, metric: str, points: Sequence[tuple[float, RunGroup]], colour: str, label: str
) -> None:
    """Draw one line of medians with error bars, and a faint dot for each run."""
    x = []
    y = []
    below = []
    above = []
    for place, group in points:
        values = list(group.values(metric).values())
        axes.plot([place] * len(values), values, ".", color=colour, alpha=0.3, markersize=4)
        interval = median_interval(values)
        if (median := interval.median) is not None:
            x.append(place)
            y.append(median)
            below.append(0.0 if interval.low is None else median - interval.low)
            above.append(0.0 if interval.high is None else interval.high - median)
    style = {"capsize": 3, "markersize": 5, "color": colour, "label": label}
    axes.errorbar(x, y, yerr=[below, above], fmt="o-", **style)


def _by_seed(axes: Axes, sweep: SavedSweep, metric: str) -> None:
    """Plot a metric against the seed, for a sweep that varies no scenario key."""
    for group in sweep.groups.values():
        values = group.values(metric)
        axes.plot(list(values), list(values.values()), "o", color=BLUE, markersize=4)
        interval = median_interval(list(values.values()))
        if interval.median is not None:
            axes.axhline(interval.median, color=BLUE, linewidth=1)
        if interval.low is not None and interval.high is not None:
            axes.axhspan(interval.low, interval.high, color=BLUE, alpha=0.14, linewidth=0)
    axes.set_xlabel("seed (line: median; band: 95 % confidence interval)")


def _warning(text: str) -> str:
    return html.paragraph(f"{text[:1].upper()}{text[1:]}.")


def _settings(sweep: SavedSweep) -> str:
    rows = []
    for changes, group in sweep.groups.items():
        met = sum(record.met for record in group.records)
        runs = f"{met} of {len(group.records)}"
        verdict = html.verdict(met == len(group.records), runs, runs)
        rows.append((_label(changes) or "as written", verdict))
    return html.table(("set", "runs as expected"), rows)


def _medians(sweep: SavedSweep) -> str:
    groups = list(sweep.groups.values())
    names = dict.fromkeys(name for record in sweep.records for name in record.metrics)
    header = ("metric", "unit", *(_label(changes) or "as written" for changes in sweep.groups))
    rows = []
    for name in names:
        if is_counter(name, groups):
            continue
        intervals = [median_interval(list(group.values(name).values())) for group in groups]
        if any(interval.n for interval in intervals):
            rows.append((html.code(name), unit_of(name), *map(_interval, intervals)))
    return html.table(header, rows)


def _interval(interval: ConfidenceInterval) -> str:
    if interval.median is None:
        return "none"
    median = format_number(interval.median)
    low = interval.low
    high = interval.high
    if low is None or high is None or low == high:
        return median
    return f"{median} ({format_number(low)} to {format_number(high)})"


def _label(changes: Changes) -> str:
    return ", ".join(f"{path} = {value}" for path, value in changes)
