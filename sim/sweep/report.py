"""Builds a sweep's HTML report: medians and confidence intervals for each metric and setting."""

from collections.abc import Sequence
from html import escape
from math import isinf

from sim.outcomes.flows import meaning_of
from sim.outcomes.metrics import METRICS
from sim.report import html
from sim.report.confidence import (
    SEEDS_LEGEND,
    SEEDS_NEEDED,
    TOO_FEW_SEEDS,
    ConfidenceInterval,
    format_end,
    median_interval,
)
from sim.report.paper_figures import draw_medians
from sim.report.plotting import BLUE, SERIES, Axes, Plot, legend
from sim.report.units import metric_title, unit_of
from sim.sweep.comparison import RunGroup, is_counter
from sim.sweep.summary import Changes, SavedSweep

PLOTS_MAX = 40
"""Maximum number of plots in a sweep's report."""

LINES_MAX = 9
"""Maximum number of lines in one plot of a sweep's report."""

_FAILURES_SHOWN = 20
"""Number of crashed runs that a report lists. `summary.json` has all of them."""

_INTERVALS = (
    "Values are medians over the seeds. Brackets and bars show 95 % confidence intervals between "
    f"order statistics, which need {SEEDS_NEEDED} seeds. Among many intervals, up to one in twenty "
    "misses the true median by chance. Use `meshsim compare` to test whether settings differ."
)
"""The explanation above the table of medians."""


def sweep_report_of(sweep: SavedSweep) -> str:
    """Return a sweep's report as a self-contained HTML page."""
    plan = sweep.plan
    facts = f"{plan.driver} driver · {len(sweep.groups)} settings · {len(plan.seeds)} seeds"
    verdict = _verdict(list(sweep.groups.values()))
    return html.page(
        f"{plan.scenario}, sweep",
        f'<header><h1>{escape(plan.scenario)}, sweep</h1><p class="facts">{escape(facts)}</p>'
        f'<p class="verdict">{verdict}</p></header>',
        html.question_block(plan.asked.question, plan.asked.method, plan.asked.expectation),
        html.section(
            "Settings", _settings(sweep), _failures(sweep), *map(_warning, sweep.warnings)
        ),
        html.section("Figures", html.figures(sweep_plots(sweep))),
        html.section("Medians", *map(html.paragraph, (_INTERVALS, SEEDS_LEGEND)), _medians(sweep)),
        html.section(
            "Run it again",
            f"<pre>{escape(plan.command)}</pre>",
            html.paragraph(
                "This command skips runs that have already finished. This folder also contains "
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
        values = {v for group in groups for v in group.values(name).ranges().values()}
        if len(values) > 1 and not is_counter(name, groups):
            plots.append(_plot(sweep, name))
    return plots[:PLOTS_MAX]


def _plot(sweep: SavedSweep, metric: str) -> Plot:
    def paint(axes: Axes) -> None:
        (_by_value if sweep.plan.axes else _by_seed)(axes, sweep, metric)
        axes.set_ylabel(unit_of(metric) or ("count" if metric in METRICS else "value"))

    meaning = METRICS[metric][0] if metric in METRICS else meaning_of(metric)
    meaning = meaning or "measured by the script"
    caption = _sentence(meaning)
    if any(median_interval(g.values(metric)).seeds_needed for g in sweep.groups.values()):
        caption += f" A median without a bar or band has {TOO_FEW_SEEDS}."
    return Plot(metric, metric_title(metric), caption, paint)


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
    if len(lines) > LINES_MAX:
        axes.set_xlabel(f"{path} ({LINES_MAX} of {len(lines)} lines; the table has all)")
    if len(lines) > 1:
        legend(axes, 2)


def _line(
    axes: Axes, metric: str, points: Sequence[tuple[float, RunGroup]], colour: str, label: str
) -> None:
    """Draw one line of medians with error bars, and a faint dot for each run."""
    medians = {}
    for place, group in sorted(points, key=lambda point: point[0]):
        seeds = group.values(metric)
        values = list(seeds.values.values())
        axes.plot([place] * len(values), values, ".", color=colour, alpha=0.3, markersize=4)
        medians[place] = median_interval(seeds)
    draw_medians(axes, medians, color=colour, label=label, marker="o", markersize=5)


def _by_seed(axes: Axes, sweep: SavedSweep, metric: str) -> None:
    """Plot a metric against the seed, for a sweep that varies no scenario key."""
    for group in sweep.groups.values():
        seeds = group.values(metric)
        for seed, value in seeds.values.items():
            marker = "^" if seed in seeds.censored else "o"
            if isinf(value):
                top = {"transform": axes.get_xaxis_transform(), "clip_on": False}
                axes.plot(seed, float(value > 0), "x", color=BLUE, markersize=5, **top)
            else:
                axes.plot(seed, value, marker, color=BLUE, markersize=4)
        interval = median_interval(seeds)
        if interval.infinite:
            axes.set_ymargin(0.25)
        if interval.median is not None and not isinf(interval.median):
            axes.axhline(interval.median, color=BLUE, linewidth=1)
        if interval.low is not None and interval.high is not None:
            bottom, top_value = axes.set_ylim(axes.get_ylim())
            ends = (min(max(end, bottom), top_value) for end in (interval.low, interval.high))
            axes.axhspan(*ends, color=BLUE, alpha=0.14, linewidth=0)
        if counts := interval.seeds_text():
            axes.set_title(f"{counts} (×: never; ▲: at least)", loc="right", fontsize=8)
        axes.update_datalim([(seed, 0) for seed in seeds.values], updatey=False)
    axes.autoscale(axis="x")
    axes.locator_params("x", integer=True)
    axes.set_xlabel("seed (line: median; band: 95 % confidence interval)")


def _sentence(text: str) -> str:
    return f"{text[:1].upper()}{text[1:]}."


def _warning(text: str) -> str:
    return html.paragraph(_sentence(text))


def _verdict(groups: Sequence[RunGroup]) -> html.Markup:
    """Count the runs that met their expectations. A run that crashed has not met them."""
    met = sum(record.met for group in groups for record in group.records)
    crashed = sum(len(group.crashed) for group in groups)
    runs = sum(len(group.records) for group in groups) + crashed
    if not any(group.has_checks for group in groups):
        text = f"{crashed} of {runs} runs crashed"
        return (
            html.verdict(False, text, text)
            if crashed
            else html.Markup(f"{runs} runs without expectations")
        )
    text = f"{met} of {runs} runs as expected" + (f", {crashed} crashed" if crashed else "")
    return html.verdict(met == runs, text, text)


def _settings(sweep: SavedSweep) -> str:
    rows = ((_label(each) or "as written", _verdict([g])) for each, g in sweep.groups.items())
    return html.table(("set", "runs"), rows)


def _failures(sweep: SavedSweep) -> str:
    rows = (
        (_label(each.changes) or "as written", str(each.seed), f"{each.code}: {each.message}")
        for each in sweep.failed[:_FAILURES_SHOWN]
    )
    return html.table(("crashed", "seed", "error"), rows)


def _medians(sweep: SavedSweep) -> str:
    groups = list(sweep.groups.values())
    names = dict.fromkeys(name for record in sweep.records for name in record.metrics)
    header = ("metric", "unit", *(_label(changes) or "as written" for changes in sweep.groups))
    rows = []
    for name in names:
        if is_counter(name, groups):
            continue
        intervals = [median_interval(group.values(name)) for group in groups]
        if any(interval.n for interval in intervals):
            rows.append((html.code(name), unit_of(name), *map(_interval, intervals)))
    return html.table(header, rows)


def _interval(interval: ConfidenceInterval) -> str:
    """Format a median with its interval, as in "93 [90 to 97] (1 never)"."""
    remarks = [interval.seeds_text() if interval.n else ""]
    if interval.seeds_needed:
        remarks.append("too few seeds")
    text = interval.median_text()
    if interval.low is not None and interval.high is not None:
        text += f" [{format_end(interval.low)} to {format_end(interval.high)}]"
    remark = ", ".join(filter(None, remarks))
    return f"{text} ({remark})" if remark else text


def _label(changes: Changes) -> str:
    return ", ".join(f"{path} = {value}" for path, value in changes)
