"""Plots a run's sampled metrics over time.

`mesh_plots` draws dedicated plots for links, queues and gossip. `metric_plots` gives every other
metric a generic plot, so a new metric appears in reports without any change here.
"""

import textwrap
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from itertools import accumulate
from math import isnan, nan
from typing import Any, TypeAlias

import numpy as np
from matplotlib.collections import LineCollection
from matplotlib.ticker import MaxNLocator

from meshd.orbits.sky import format_time
from protocols.types import SECOND, Instant
from sim.outcomes.outcome import DIRECTION_UTILISATION, Outcome, Sample, TimelineEvent
from sim.report.plotting import (
    BLUE,
    GREEN,
    GREY,
    LABEL_CHARACTERS,
    ORANGE,
    PURPLE,
    Axes,
    FigureSize,
    Plot,
    TimeAxis,
    blue_colormap,
    cap_note,
    fit_scale,
    height_for_rows,
    legend,
    sentences,
    use_count_scale,
)
from sim.report.run_states import Outages
from sim.report.units import format_number, metric_title, unit_of

SampleSeries: TypeAlias = Mapping[str, Mapping[str, Sequence[Sample]]]
"""Samples in time order, keyed by metric and then by subject. Subject "" is the whole mesh."""

HEATMAPS = {"held": "Packets in custody, by node", "shards_held": "Shards held, by node"}
"""Per-node metrics that are drawn as heat maps, with their plot titles.

These metrics have no sample for a node while its value is 0.
"""

PLOTTED_ELSEWHERE = (
    *("held_max", "known_share", "alive", "links_planned", "links_up", "link_bytes"),
    *(DIRECTION_UTILISATION, "link_utilisation_mean", "link_utilisation_worst", "traffic_bytes_s"),
)
"""Metrics for which `metric_plots` draws no generic plot, since other plots cover them."""

LINES_MAX = 6
"""Maximum number of subjects drawn as separate lines. More are drawn as percentile bands."""

NODES_MAX = 40
"""Maximum number of nodes in a heat map, busiest first."""

EVENTS_MAX = 12
"""Maximum number of instants of actions that get a dashed line. With more, all get ticks."""

LINKS_MAX = 12
"""Maximum number of links in the charts of the busiest and of the fullest links."""


def series_of(samples: Iterable[Sample]) -> SampleSeries:
    """Group samples by metric and then by subject, keeping their order."""
    series: dict[str, dict[str, list[Sample]]] = {}
    for sample in samples:
        series.setdefault(sample.metric, {}).setdefault(sample.subject, []).append(sample)
    return series


def actions_of(outcome: Outcome) -> list[TimelineEvent]:
    """Return the run's timeline without its letters, which would crowd out the faults."""
    return [event for event in outcome.happened if event.what != "post"]


def label_time_axis(axes: Axes, clock: TimeAxis, finish: Instant) -> None:
    """Make the x axis span the run, and name its unit and its origin."""
    axes.set_xlim(0, clock.after(finish) or 1)
    axes.set_xlabel(f"{clock.unit} after {format_time(clock.start)[:19].replace('T', ' ')} UTC")


def draw_timeline(
    axes: Axes,
    clock: TimeAxis,
    outcome: Outcome,
    y_label: str = "",
    span: tuple[float, float] | None = None,
) -> None:
    """Label the axes, and mark the scenario's timeline actions at their exact times.

    Args:
        span: The part of the run to show, in the unit of `clock`. By default it is all of it.
    """
    if y_label:
        axes.set_ylabel(y_label)
    label_time_axis(axes, clock, outcome.finish)
    left, right = axes.set_xlim(span)
    names: dict[float, dict[str, None]] = {}
    for event in actions_of(outcome):
        if left <= clock.after(event.at) <= right:
            names.setdefault(clock.after(event.at), {})[event.what] = None
    if not names:
        return
    is_few = len(names) <= EVENTS_MAX
    segments = [((x, 0 if is_few else 0.96), (x, 1)) for x in names]
    marks = LineCollection(segments, transform=axes.get_xaxis_transform(), color=ORANGE, lw=1)
    marks.set_linestyle((0, (4, 3)) if is_few else "solid")
    axes.add_collection(marks, autolim=False)
    labels: dict[float, list[str]] = {}
    for x, actions in names.items() if len(names) <= 4 else ():
        near = (other for other in labels if x - other < 0.15 * (right - left))
        labels.setdefault(next(near, x), []).extend(actions)  # Close labels would overlap.
    for x, words in labels.items():
        where = ("data", "axes fraction")
        text = textwrap.fill(", ".join(words), LABEL_CHARACTERS)
        axes.annotate(text, (x, 1.01), xycoords=where, color=ORANGE, fontsize=8, ha="center")


def sample_times(series: SampleSeries) -> list[Instant]:
    """Return the instants at which the run was sampled, in order."""
    every_time = series.get("alive") or series.get("late_ms") or {}
    return [sample.at for sample in every_time.get("", ())]


def _sampling(series: SampleSeries) -> str:
    """Return a sentence that says how often the run was sampled."""
    times = sample_times(series)
    if len(times) < 2:
        return ""
    interval = format_number((times[1] - times[0]) / SECOND)
    return f"Samples are {interval} s apart, and a change shows only at the next one."


def _filled(
    samples: Iterable[Sample], series: SampleSeries, missing: float = nan
) -> dict[Instant, float]:
    """Return the values in time order, with `missing` at each sampling time that has none.

    A line is interrupted at NaN, so nothing is drawn across a gap in the data.
    """
    values = dict.fromkeys(sample_times(series), missing) | {s.at: s.value for s in samples}
    return dict(sorted(values.items()))


def _steps(axes: Axes, clock: TimeAxis, values: Mapping[Instant, float], **style: Any) -> None:
    """Draw each value until the next one, without interpolating between them."""
    axes.plot(list(map(clock.after, values)), [*values.values()], drawstyle="steps-post", **style)


def draw_intervals(
    axes: Axes,
    clock: TimeAxis,
    samples: Iterable[Sample],
    series: SampleSeries,
    missing: float = nan,
    **style: Any,
) -> None:
    """Draw each sample across the interval that it measures, which ends at the sample's time.

    Args:
        missing: The value of an interval that has no sample. NaN leaves a gap.
    """
    values = _filled(samples, series, missing)
    values.pop(clock.start, None)
    heights = list(values.values())
    edges = [0.0, *map(clock.after, values)][: 2 * len(heights)]
    axes.plot(edges, heights[:1] + heights, drawstyle="steps-pre", **style)


def _is_blank(*series: Iterable[Sample]) -> bool:
    """Return whether every sample is zero or was not measured."""
    return all(not each.value or isnan(each.value) for samples in series for each in samples)


def _percent(samples: Iterable[Sample], whole: float = 1.0) -> list[Sample]:
    return [Sample(s.at, s.metric, s.subject, 100 * s.value / whole) for s in samples]


UNDER: dict[str, Any] = {"linewidth": 3.2, "alpha": 0.6, "solid_capstyle": "butt"}
"""Style of a line that must stay visible where the next one is drawn exactly on top of it."""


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
    exact = _exactly_alive(outcome, alive)

    def paint(axes: Axes) -> None:
        running = _percent(exact or alive, len(outcome.nodes) + outcome.dormant)
        _steps(axes, clock, {s.at: s.value for s in running}, color=GREY, label="alive", **UNDER)
        _steps(axes, clock, _filled(_percent(known), series), color=GREEN, label="known")
        axes.set_ylim(-3, 104)
        draw_timeline(axes, clock, outcome, "%")
        legend(axes)

    caption = sentences(
        "Known: the percentage of ordered pairs of running nodes in which the first node has a "
        "record of the second.",
        _sampling(series),
        f"Alive: the percentage of nodes that are running, {'exactly' if exact else 'as sampled'}.",
    )
    note = "Known is not measured in a lattice." if isnan(known[0].value) else ""
    is_steady = len({sample.value for sample in exact or alive}) == 1
    is_blank = is_steady and (len(outcome.nodes) == 1 or _is_blank(known))
    return Plot("gossip", "Gossip convergence", caption, paint, note=note, is_blank=is_blank)


def _exactly_alive(outcome: Outcome, sampled: Sequence[Sample]) -> list[Sample]:
    """Return the number of running nodes at the start, after each action, and at the end.

    The result is empty if a sample contradicts it, because a node has stopped or started without
    an action of the timeline.
    """
    if not sampled:
        return []
    actions = actions_of(outcome)
    asleep = frozenset(node for each in actions if each.what == "start" for node in each.nodes)
    states = accumulate(actions, Outages.after, initial=Outages(asleep, asleep=asleep))
    counts = [sampled[0].value + len(asleep) - len(state.down) for state in states]
    times = [each.at for each in actions]
    for sample in sampled:  # A sample may precede or follow the actions of its own instant.
        first = bisect_left(times, sample.at)
        if sample.value not in counts[first : bisect_right(times, sample.at) + 1]:
            return []
    steps = zip((outcome.start, *times, outcome.finish), (*counts, counts[-1]), strict=True)
    return [Sample(at, "alive", "", count) for at, count in steps]


def _utilisation(outcome: Outcome, series: SampleSeries, clock: TimeAxis) -> Plot | None:
    worst = _percent(series.get("link_utilisation_worst", {}).get("", ()))
    mean = _percent(series.get("link_utilisation_mean", {}).get("", ()))
    if not worst:
        return None

    def paint(axes: Axes) -> None:
        draw_intervals(axes, clock, worst, series, color=ORANGE, label="busiest link", **UNDER)
        draw_intervals(axes, clock, mean, series, color=BLUE, label="mean of links")
        fit_scale(axes, (0.0, *(sample.value for sample in (*worst, *mean))))
        axes.set_ylim(bottom=0)
        draw_timeline(axes, clock, outcome, "% of capacity")
        legend(axes)

    caption = (
        "Bytes sent between two samples, as a percentage of link capacity, in the busier "
        "direction of each link. The peak is link_utilisation_worst."
    )
    return Plot("utilisation", "Link utilisation", caption, paint, is_blank=_is_blank(worst))


def _busiest_links(outcome: Outcome, series: SampleSeries, clock: TimeAxis) -> Plot | None:
    links = [samples[-1] for samples in series.get("link_bytes", {}).values()]
    totals = sorted(links, key=lambda sample: -sample.value)[:LINKS_MAX]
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
        axes.locator_params(axis="x", nbins=5)

    size = FigureSize(height_in=height_for_rows(len(totals)))
    caption = "Bytes over the whole run, including headers and the daemons' own messages."
    note = cap_note(LINKS_MAX, len(links), "links", "busiest")
    return Plot(
        "busiest", "Busiest links", caption, paint, size, note=note, is_blank=_is_blank(totals)
    )


def _queue(outcome: Outcome, series: SampleSeries, clock: TimeAxis) -> Plot | None:
    held, fullest = (series.get(metric, {}).get("", ()) for metric in ("held", "held_max"))
    if not held:
        return None
    transit, untimed = _in_transit(outcome)

    def paint(axes: Axes) -> None:
        label = "in custody, all nodes"
        _steps(axes, clock, _filled(held, series), color=GREY, label=label, **UNDER)
        label = "in custody, fullest node"
        _steps(axes, clock, _filled(fullest, series), color=ORANGE, label=label, linewidth=1)
        _steps(axes, clock, transit, color=BLUE, label="applications' packets in transit")
        use_count_scale(axes)
        draw_timeline(axes, clock, outcome, "packets")
        legend(axes, 2)

    caption = sentences(
        "In transit: the applications' packets from sending to arrival or loss, exactly. This "
        f"curve ends at packets_held, which is {transit[outcome.finish]:,}. In custody: all "
        "packets that running nodes hold until the next hop accepts them, including copies, "
        "letters and the daemons' own packets. Its peak at one node is held_most.",
        _sampling(series),
    )
    note = (
        f"The curve in transit leaves out {untimed:,} lost packets, because the release that made "
        "this run did not record when they were lost."
    )
    is_blank = _is_blank(held) and not any(transit.values())
    return Plot(
        "queue", "Queue depth", caption, paint, note=note if untimed else "", is_blank=is_blank
    )


def _in_transit(outcome: Outcome) -> tuple[dict[Instant, int], int]:
    """Return the number of applications' packets in transit after each change, in time order.

    The second result counts the lost packets that are left out because their end has no time.
    """
    changes = Counter({outcome.start: 0, outcome.finish: 0})
    untimed = 0
    for packet in outcome.packets:
        end = packet.arrived_at
        if end is None and packet.lost:
            end = outcome.lost_at.get(packet.packet)
            if end is None:
                untimed += packet.lost != "source-down"
                continue
        changes[min(packet.sent_at, outcome.finish)] += 1
        if end is not None:
            changes[min(end, outcome.finish)] -= 1
    times = sorted(changes)
    return dict(zip(times, accumulate(changes[at] for at in times), strict=True)), untimed


def _links(outcome: Outcome, series: SampleSeries, clock: TimeAxis) -> Plot | None:
    planned, up = (series.get(metric, {}).get("", ()) for metric in ("links_planned", "links_up"))
    if not any(sample.value for sample in planned):
        return None

    def paint(axes: Axes) -> None:
        label = "planned between running nodes"
        _steps(axes, clock, _filled(planned, series), color=GREY, label=label, **UNDER)
        _steps(axes, clock, _filled(up, series), color=PURPLE, label="planned and up at both ends")
        use_count_scale(axes)
        draw_timeline(axes, clock, outcome, "links")
        legend(axes, 2)

    caption = sentences(
        "The final difference between the curves is links_missing.",
        "Only links with a whole node at either end count." if outcome.dormant else "",
        _sampling(series),
    )
    return Plot("links", "Links, planned and up", caption, paint)


# --- any other metric ---------------------------------------------------------------------------


def metric_plots(outcome: Outcome, series: SampleSeries, clock: TimeAxis) -> list[Plot]:
    """Return generic plots for the metrics that `mesh_plots` does not cover.

    A metric gets one plot for its mesh-wide samples and one for its per-subject samples, if it has
    them.
    """
    plots = []
    for metric, subjects in series.items():
        named = _named(subjects)
        if metric in HEATMAPS:
            plots += [_heatmap(outcome, series, metric, clock)] if named else []
        elif metric not in PLOTTED_ELSEWHERE:
            if subjects.get(""):
                plots.append(_mesh_metric(outcome, series, metric, clock))
            if named:
                make_plot = _lines if len(named) <= LINES_MAX else _spread
                plot = make_plot(outcome, series, metric, clock)
                plots.append(plot._replace(is_blank=_is_blank(*named.values())))
    return plots


def _axis_label(metric: str) -> str:
    unit = unit_of(metric)
    return f"{metric_title(metric)}, {unit}" if unit else metric_title(metric)


def _named(subjects: Mapping[str, Sequence[Sample]]) -> dict[str, Sequence[Sample]]:
    """Return the samples of each subject other than the whole mesh."""
    return {subject: samples for subject, samples in subjects.items() if subject}


def _mesh_metric(outcome: Outcome, series: SampleSeries, metric: str, clock: TimeAxis) -> Plot:
    def paint(axes: Axes) -> None:
        _steps(axes, clock, _filled(series[metric][""], series), color=BLUE)
        draw_timeline(axes, clock, outcome, _axis_label(metric))

    caption = sentences("The value for all running nodes.", _sampling(series))
    if metric in outcome.counters:
        exact = format_number(outcome.counters[metric])
        caption += f" The metric {metric}, which is {exact}, also covers the time between samples."
    is_blank = _is_blank(series[metric][""])
    return Plot(metric, metric_title(metric), caption, paint, is_blank=is_blank)


def _lines(outcome: Outcome, series: SampleSeries, metric: str, clock: TimeAxis) -> Plot:
    def paint(axes: Axes) -> None:
        for subject, samples in _named(series[metric]).items():
            _steps(axes, clock, _filled(samples, series), label=subject)
        draw_timeline(axes, clock, outcome, _axis_label(metric))
        legend(axes)

    caption = sentences(
        "One line per subject, such as a node. It is interrupted while the node is down.",
        _sampling(series),
    )
    return Plot(f"{metric}-each", f"{metric_title(metric)}, each", caption, paint)


def _spread(outcome: Outcome, series: SampleSeries, metric: str, clock: TimeAxis) -> Plot:
    """Plot a metric of many subjects as its median, interquartile range and full range."""
    named = _named(series[metric])

    def paint(axes: Axes) -> None:
        values: dict[Instant, list[float]] = {at: [] for at in sample_times(series)}
        for samples in named.values():
            for sample in samples:
                values.setdefault(sample.at, []).append(sample.value)
        instants = sorted(values)
        x = [clock.after(instant) for instant in instants]
        ranks = (0, 25, 50, 75, 100)
        low, lower, median, upper, high = np.array(
            [np.nanpercentile(values[at], ranks) if values[at] else [nan] * 5 for at in instants]
        ).T
        band = {"color": BLUE, "linewidth": 0, "step": "post"}
        axes.fill_between(x, low, high, alpha=0.15, label="range", **band)
        axes.fill_between(x, lower, upper, alpha=0.3, label="middle 50 %", **band)
        axes.plot(x, median, color=BLUE, label="median", drawstyle="steps-post")
        draw_timeline(axes, clock, outcome, _axis_label(metric))
        legend(axes)

    caption = sentences(
        f"Median, interquartile range and full range of {len(named):,} series. A node does not "
        "count while it is down.",
        _sampling(series),
    )
    return Plot(f"{metric}-each", f"{metric_title(metric)}, spread", caption, paint)


def _heatmap(outcome: Outcome, series: SampleSeries, metric: str, clock: TimeAxis) -> Plot:
    """Plot a per-node metric as a heat map, with a row for each of the busiest nodes over time."""
    named = _named(series[metric])
    total = {node: sum(sample.value for sample in samples) for node, samples in named.items()}
    busiest = sorted(sorted(total, key=lambda node: (-total[node], node))[:NODES_MAX])
    instants = list(_filled((sample for node in busiest for sample in named[node]), series))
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
        ticks = MaxNLocator(6, integer=True)
        bar = axes.figure.colorbar(mesh, ax=axes, pad=0.01, aspect=30, ticks=ticks)
        bar.outline.set_visible(False)
        draw_timeline(axes, clock, outcome)

    caption = sentences(
        "Packets of every kind, including the daemons' own." if metric == "held" else "",
        "A blank cell means none, or that the node is down.",
        _sampling(series),
    )
    size = FigureSize(height_in=height_for_rows(len(busiest)))
    note = cap_note(NODES_MAX, len(named), "nodes", "busiest")
    return Plot(f"{metric}-each", HEATMAPS[metric], caption, paint, size, note=note)
