"""Plots of everything that is sampled, over time.

`mesh_plots` are those of links, queues and gossip. `metric_plots` gives any other metric a plot of
its own, so that a new metric is drawn without a change here.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import TypeAlias

import numpy as np

from meshd.sky import format_time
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
"""Metric, subject ("" is the whole mesh), samples in time order."""

HEATMAPS = {"held": "Packets held, by node", "shards_held": "Shards held, by node"}
"""Metrics of nodes, with titles. A node has no sample while its value is 0."""

PLOTTED_ELSEWHERE = (
    *("held_max", "known_share", "alive", "links_planned", "links_up", "link_bytes"),
    *("link_utilisation_mean", "link_utilisation_worst", "traffic_bytes_s"),
)
"""Metrics of `mesh_plots`, which `metric_plots` leaves out."""

LINES_MAX = 6
NODES_MAX = 40
EVENTS_MAX = 12
LINKS_MAX = 12


def series_of(samples: Iterable[Sample]) -> SampleSeries:
    """Samples by metric and subject."""
    series: dict[str, dict[str, list[Sample]]] = {}
    for sample in samples:
        series.setdefault(sample.metric, {}).setdefault(sample.subject, []).append(sample)
    return series


def draw_timeline(axes: Axes, clock: TimeAxis, outcome: Outcome) -> None:
    """The time axis, with the actions of the timeline as marks."""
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
    """Samples as steps: nothing is interpolated between two of them."""
    x = [clock.after(sample.at) for sample in samples]
    y = [scale * sample.value for sample in samples]
    axes.plot(x, y, color=colour, label=label, drawstyle="steps-post")


# --- the mesh as a whole ------------------------------------------------------------------------


def mesh_plots(outcome: Outcome, series: SampleSeries, clock: TimeAxis) -> list[Plot]:
    """Gossip, utilisation, busiest links, queues and links, where there are samples."""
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
            _steps(axes, clock, alive, GREY, "alive", 100 / len(outcome.nodes))
        axes.set_ylim(-3, 104)
        axes.set_ylabel("%")
        draw_timeline(axes, clock, outcome)
        legend(axes)

    caption = (
        "Known: of all pairs of living nodes, those where the first has a record of the second. "
        "Alive: of all nodes, those that run."
    )
    return Plot("gossip", "Gossip convergence", caption, paint)


def _utilisation(outcome: Outcome, series: SampleSeries, clock: TimeAxis) -> Plot | None:
    worst = series.get("link_utilisation_worst", {}).get("")
    mean = series.get("link_utilisation_mean", {}).get("", ())
    if not worst:
        return None

    def paint(axes: Axes) -> None:
        for samples, colour, label in (
            (worst, ORANGE, "fullest link"),
            (mean, BLUE, "mean of links"),
        ):
            x = [clock.after(sample.at) for sample in samples]
            y = [max(100 * sample.value, 1e-7) for sample in samples]  # 0 has no logarithm
            axes.plot(x, y, color=colour, drawstyle="steps-pre", label=label)
        use_log_scale(axes)
        axes.set_ylabel("% of capacity")
        draw_timeline(axes, clock, outcome)
        legend(axes)

    caption = (
        "Bytes sent between two samples, as a share of what the link could carry; of each link the "
        "fuller direction. The axis is logarithmic."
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
        axes.set_ylabel("packets in custody")
        draw_timeline(axes, clock, outcome)
        legend(axes)

    caption = "Packets that nodes hold until the next hop accepts them, or a contact begins."
    return Plot("queue", "Queue depth", caption, paint)


def _links(outcome: Outcome, series: SampleSeries, clock: TimeAxis) -> Plot | None:
    planned, up = (series.get(metric, {}).get("", ()) for metric in ("links_planned", "links_up"))
    if not any(sample.value for sample in planned):
        return None

    def paint(axes: Axes) -> None:
        _steps(axes, clock, planned, GREY, "planned between living nodes")
        _steps(axes, clock, up, PURPLE, "of those, up at both ends")
        axes.set_ylabel("links")
        draw_timeline(axes, clock, outcome)
        legend(axes, 2)

    return Plot("links", "Links, planned and up", "As sampled.", paint)


# --- any other metric ---------------------------------------------------------------------------


def metric_plots(outcome: Outcome, series: SampleSeries, clock: TimeAxis) -> list[Plot]:
    """A plot for each metric that has none yet: of the mesh, of its subjects, or both."""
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
        axes.set_ylabel(_axis_label(metric))
        draw_timeline(axes, clock, outcome)

    return Plot(metric, metric_title(metric), "Of the whole mesh, as sampled.", paint)


def _lines(
    outcome: Outcome, metric: str, named: Mapping[str, Sequence[Sample]], clock: TimeAxis
) -> Plot:
    def paint(axes: Axes) -> None:
        for subject, samples in named.items():
            x = [clock.after(sample.at) for sample in samples]
            axes.plot(x, [sample.value for sample in samples], label=subject)
        axes.set_ylabel(_axis_label(metric))
        draw_timeline(axes, clock, outcome)
        legend(axes)

    return Plot(f"{metric}-each", f"{metric_title(metric)}, each", "As sampled.", paint)


def _spread(
    outcome: Outcome, metric: str, named: Mapping[str, Sequence[Sample]], clock: TimeAxis
) -> Plot:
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
        axes.fill_between(x, low, high, color=BLUE, alpha=0.15, linewidth=0, label="all")
        axes.fill_between(x, lower, upper, color=BLUE, alpha=0.3, linewidth=0, label="half")
        axes.plot(x, median, color=BLUE, label="median")
        axes.set_ylabel(_axis_label(metric))
        draw_timeline(axes, clock, outcome)
        legend(axes)

    caption = f"Of {len(named)}: the median, the middle half, and the range."
    return Plot(f"{metric}-each", f"{metric_title(metric)}, spread", caption, paint)


def _heatmap(
    outcome: Outcome, metric: str, named: Mapping[str, Sequence[Sample]], clock: TimeAxis
) -> Plot:
    """The NODES_MAX busiest nodes down, time across, darker for more."""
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

    more = f" The {NODES_MAX} busiest of {len(named)} nodes." if len(named) > NODES_MAX else ""
    caption = f"As sampled, darker for more; empty is none.{more}"
    size = FigureSize(height_in=height_for_rows(len(busiest)))
    return Plot(f"{metric}-each", HEATMAPS[metric], caption, paint, size)
