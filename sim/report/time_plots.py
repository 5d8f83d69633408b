"""Plots a run's sampled metrics over time.

`mesh_plots` draws dedicated plots for links, queues and gossip. `metric_plots` gives every other
metric a generic plot, so a new metric appears in reports without any change here.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import TypeAlias

import numpy as np

from meshd.orbits.sky import format_time
from sim.outcomes.outcome import Outcome, Sample
from sim.report.plotting import (
    BLUE,
    GREEN,
    GREY,
    ORANGE,
    PURPLE,
    Axes,
    FigureSize,
    Plot,
    TimeAxis,
    blue_colormap,
    height_for_rows,
    legend,
    use_log_scale,
)
from sim.report.units import metric_title, unit_of

SampleSeries: TypeAlias = Mapping[str, Mapping[str, Sequence[Sample]]]
"""Samples in time order, keyed by metric and then by subject. Subject "" is the whole mesh."""

HEATMAPS = {"held": "Packets held, by node", "shards_held": "Shards held, by node"}
"""Per-node metrics that are drawn as heat maps, with their plot titles.

These metrics have no sample for a node while its value is 0.
"""

PLOTTED_ELSEWHERE = (
    *("held_max", "known_share", "alive", "links_planned", "links_up", "link_bytes"),
    *("link_utilisation_mean", "link_utilisation_worst", "traffic_bytes_s"),
)
"""Metrics for which `metric_plots` draws no generic plot, since `mesh_plots` covers them."""

LINES_MAX = 6
"""Maximum number of subjects drawn as separate lines. More are drawn as percentile bands."""

NODES_MAX = 40
"""Maximum number of nodes in a heat map, busiest first."""

EVENTS_MAX = 12
"""Maximum number of timeline actions marked on a time axis."""

LINKS_MAX = 12
"""Maximum number of links in the chart of the busiest links."""


def series_of(samples: Iterable[Sample]) -> SampleSeries:
    """Group samples by metric and then by subject, keeping their order."""
    series: dict[str, dict[str, list[Sample]]] = {}
    for sample in samples:
        series.setdefault(sample.metric, {}).setdefault(sample.subject, []).append(sample)
    return series


def draw_timeline(axes: Axes, clock: TimeAxis, outcome: Outcome, y_label: str = "") -> None:
    """Label the axes, and mark the scenario's timeline actions with dashed lines."""
    if y_label:
        axes.set_ylabel(y_label)
    axes.set_xlim(0, clock.after(outcome.finish))
    axes.set_xlabel(f"{clock.unit} after {format_time(clock.start)[:19].replace('T', ' ')} UTC")
    events = outcome.happened[:EVENTS_MAX]
    for event in events:
        axes.axvline(clock.after(event.at), color=ORANGE, linewidth=1, linestyle=(0, (4, 3)))
    for event in events if len(events) <= 4 else ():
        place = (clock.after(event.at), 1.01)
        where = ("data", "axes fraction")
        axes.annotate(event.what, place, xycoords=where, color=ORANGE, fontsize=8, ha="center")


def _steps(
    axes: Axes,
    clock: TimeAxis,
    samples: Sequence[Sample],
    colour: str,
    label: str = "",
    scale: float = 1.0,
) -> None:
    """Draw samples as a step function, without interpolating between them."""
    x = [clock.after(sample.at) for sample in samples]
    y = [scale * sample.value for sample in samples]
    axes.plot(x, y, color=colour, label=label, drawstyle="steps-post")


# --- the mesh as a whole ------------------------------------------------------------------------


def mesh_plots(outcome: Outcome, series: SampleSeries, clock: TimeAxis) -> list[Plot]:
    """Return the plots of gossip, utilisation, busiest links, queues and link counts.

    A plot is omitted if the run has no samples for it.
    """
    plots = (
        make_plot(outcome, series, clock)
        for make_plot in (_gossip, _utilisation, _busiest_links, _queue, _links)
    )
    return [plot for plot in plots if plot is not None]


def _gossip(outcome: Outcome, series: SampleSeries, clock: TimeAxis) -> Plot | None:
    known, alive = (series.get(metric, {}).get("", ()) for metric in ("known_share", "alive"))
    if not known:
        return None

    def paint(axes: Axes) -> None:
        _steps(axes, clock, known, GREEN, "known", 100)
        if alive:
            _steps(axes, clock, alive, GREY, "alive", 100 / (len(outcome.nodes) + outcome.dormant))
        axes.set_ylim(-3, 104)
        draw_timeline(axes, clock, outcome, "%")
        legend(axes)

    caption = (
        "Known: the percentage of ordered pairs of running nodes in which the first node has a "
        "record of the second. Alive: the percentage of nodes that are running."
    )
    return Plot("gossip", "Gossip convergence", caption, paint)


def _utilisation(outcome: Outcome, series: SampleSeries, clock: TimeAxis) -> Plot | None:
    worst = series.get("link_utilisation_worst", {}).get("")
    mean = series.get("link_utilisation_mean", {}).get("", ())
    if not worst:
        return None

    def paint(axes: Axes) -> None:
        for samples, colour, label in (
            (worst, ORANGE, "busiest link"),
            (mean, BLUE, "mean of links"),
        ):
            x = [clock.after(sample.at) for sample in samples]
            y = [max(100 * sample.value, 1e-7) for sample in samples]  # 0 has no logarithm
            axes.plot(x, y, color=colour, drawstyle="steps-pre", label=label)
        use_log_scale(axes)
        draw_timeline(axes, clock, outcome, "% of capacity")
        legend(axes)

    caption = (
        "Bytes sent between two samples, as a percentage of link capacity, in the busier "
        "direction of each link. The axis is logarithmic."
    )
    return Plot("utilisation", "Link utilisation", caption, paint)


def _busiest_links(outcome: Outcome, series: SampleSeries, clock: TimeAxis) -> Plot | None:
    totals = [samples[-1] for samples in series.get("link_bytes", {}).values()][:LINKS_MAX]
    if not totals:
        return None

    def paint(axes: Axes) -> None:
        names = [sample.subject.replace("|", " – ") for sample in totals]
        megabytes = [sample.value / 1e6 for sample in totals]
        axes.barh(range(len(totals)), megabytes, color=BLUE, height=0.62)
        axes.set_yticks(range(len(totals)), names, fontsize=8)
        axes.invert_yaxis()
        axes.grid(visible=False, axis="y")
        axes.set_xlabel("both directions, MB")

    size = FigureSize(height_in=height_for_rows(len(totals)))
    return Plot("busiest", "Busiest links", "Bytes over the whole run.", paint, size)


def _queue(outcome: Outcome, series: SampleSeries, clock: TimeAxis) -> Plot | None:
    held, fullest = (series.get(metric, {}).get("", ()) for metric in ("held", "held_max"))
    if not held:
        return None

    def paint(axes: Axes) -> None:
        _steps(axes, clock, held, BLUE, "all nodes")
        _steps(axes, clock, fullest, ORANGE, "the fullest node")
        axes.set_ylim(bottom=0)
        draw_timeline(axes, clock, outcome, "packets in custody")
        legend(axes)

    caption = "Packets that nodes hold until the next hop accepts them, or a contact begins."
    return Plot("queue", "Queue depth", caption, paint)


def _links(outcome: Outcome, series: SampleSeries, clock: TimeAxis) -> Plot | None:
    planned, up = (series.get(metric, {}).get("", ()) for metric in ("links_planned", "links_up"))
    if not any(sample.value for sample in planned):
        return None

    def paint(axes: Axes) -> None:
        _steps(axes, clock, planned, GREY, "planned between running nodes")
        _steps(axes, clock, up, PURPLE, "planned and up at both ends")
        draw_timeline(axes, clock, outcome, "links")
        legend(axes, 2)

    return Plot("links", "Links, planned and up", "Number of links at each sample.", paint)


# --- any other metric ---------------------------------------------------------------------------


def metric_plots(outcome: Outcome, series: SampleSeries, clock: TimeAxis) -> list[Plot]:
    """Return generic plots for the metrics that `mesh_plots` does not cover.

    A metric gets one plot for its mesh-wide samples and one for its per-subject samples, if it has
    them.
    """
    plots = []
    for metric, subjects in series.items():
        named = {subject: samples for subject, samples in subjects.items() if subject}
        if metric in HEATMAPS:
            plots += [_heatmap(outcome, metric, named, clock)] if named else []
        elif metric not in PLOTTED_ELSEWHERE:
            if subjects.get(""):
                plots.append(_mesh_metric(outcome, metric, subjects[""], clock))
            if named:
                make_plot = _lines if len(named) <= LINES_MAX else _spread
                plots.append(make_plot(outcome, metric, named, clock))
    return plots


def _axis_label(metric: str) -> str:
    unit = unit_of(metric)
    return f"{metric_title(metric)}, {unit}" if unit else metric_title(metric)


def _mesh_metric(outcome: Outcome, metric: str, samples: Sequence[Sample], clock: TimeAxis) -> Plot:
    def paint(axes: Axes) -> None:
        _steps(axes, clock, samples, BLUE)
        draw_timeline(axes, clock, outcome, _axis_label(metric))

    return Plot(metric, metric_title(metric), "Sampled value for the whole mesh.", paint)


def _lines(
    outcome: Outcome, metric: str, named: Mapping[str, Sequence[Sample]], clock: TimeAxis
) -> Plot:
    def paint(axes: Axes) -> None:
        for subject, samples in named.items():
            x = [clock.after(sample.at) for sample in samples]
            axes.plot(x, [sample.value for sample in samples], label=subject)
        draw_timeline(axes, clock, outcome, _axis_label(metric))
        legend(axes)

    caption = "Sampled values, with one line per subject (such as a node)."
    return Plot(f"{metric}-each", f"{metric_title(metric)}, each", caption, paint)


def _spread(
    outcome: Outcome, metric: str, named: Mapping[str, Sequence[Sample]], clock: TimeAxis
) -> Plot:
    """Plot a metric of many subjects as its median, interquartile range and full range."""

    def paint(axes: Axes) -> None:
        values: dict[int, list[float]] = {}
        for samples in named.values():
            for sample in samples:
                values.setdefault(sample.at, []).append(sample.value)
        instants = sorted(values)
        x = [clock.after(instant) for instant in instants]
        low, lower, median, upper, high = np.array(
            [np.nanpercentile(values[instant], (0, 25, 50, 75, 100)) for instant in instants]
        ).T
        axes.fill_between(x, low, high, color=BLUE, alpha=0.15, linewidth=0, label="range")
        axes.fill_between(x, lower, upper, color=BLUE, alpha=0.3, linewidth=0, label="middle 50 %")
        axes.plot(x, median, color=BLUE, label="median")
        draw_timeline(axes, clock, outcome, _axis_label(metric))
        legend(axes)

    caption = f"Median, interquartile range and full range of {len(named)} sampled series."
    return Plot(f"{metric}-each", f"{metric_title(metric)}, spread", caption, paint)


def _heatmap(
    outcome: Outcome, metric: str, named: Mapping[str, Sequence[Sample]], clock: TimeAxis
) -> Plot:
    """Plot a per-node metric as a heat map, with a row for each of the busiest nodes over time."""
    total = {node: sum(sample.value for sample in samples) for node, samples in named.items()}
    busiest = sorted(sorted(total, key=lambda node: (-total[node], node))[:NODES_MAX])
    instants = sorted({sample.at for sample in outcome.samples})
    column = {at: number for number, at in enumerate(instants)}

    def paint(axes: Axes) -> None:
        cells = np.full((len(busiest), len(instants)), np.nan)
        for row, node in enumerate(busiest):
            for sample in named[node]:
                cells[row, column[sample.at]] = sample.value
        edges = [clock.after(at) for at in (*instants, outcome.finish)]
        edges[-1] = max(edges[-1], edges[-2] + 1e-9)
        mesh = axes.pcolormesh(
            edges, range(len(busiest) + 1), cells, cmap=blue_colormap(), rasterized=True, vmin=0
        )
        axes.set_yticks([row + 0.5 for row in range(len(busiest))], busiest, fontsize=7.5)
        axes.invert_yaxis()
        axes.grid(visible=False)
        if np.nanmax(cells) > 1:
            bar = axes.figure.colorbar(mesh, ax=axes, pad=0.01, aspect=30)
            bar.outline.set_visible(False)
        draw_timeline(axes, clock, outcome)

    more = (
        f" Only the {NODES_MAX} busiest of {len(named)} nodes are shown."
        if len(named) > NODES_MAX
        else ""
    )
    caption = f"Stronger colour means a higher sampled value; a blank cell means zero.{more}"
    size = FigureSize(height_in=height_for_rows(len(busiest)))
    return Plot(f"{metric}-each", HEATMAPS[metric], caption, paint, size)
