"""Draws the causes of missed deadlines over time, above the use of each resource."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

import numpy as np
from matplotlib.ticker import MaxNLocator

from meshd.scheduler.jobs.lateness import LateCause
from protocols.types import Instant
from sim.outcomes.deadlines import NO_REPLICA, ON_TIME, QUEUE, UNDECIDED, Verdicts, timed_verdicts
from sim.outcomes.outcome import DIRECTION_UTILISATION, Outcome
from sim.outcomes.traffic import RECORDED_SHARE_MIN
from sim.report.map_data import MapData
from sim.report.plotting import GRID, INK, SERIES, Axes, FigureSize, Plot, TimeAxis
from sim.report.time_plots import SampleSeries, draw_timeline, sample_times

LATE = "late"
"""The name of the figure."""

BINS = 48
"""Number of intervals into which the run is divided."""

COLOURS: Mapping[str, str] = {
    ON_TIME: GRID,
    LateCause.NO_CONTACT: SERIES[3],
    LateCause.UPLINK: SERIES[0],
    LateCause.LASERS: SERIES[7],
    LateCause.SLOTS: SERIES[1],
    LateCause.GPUS: SERIES[2],
    LateCause.POWER: SERIES[5],
    LateCause.HEAT: SERIES[4],
    LateCause.DOWNLINK: SERIES[6],
    LateCause.TOO_LONG: INK,
    LateCause.OTHER: SERIES[8],
    QUEUE: SERIES[1],
    NO_REPLICA: SERIES[7],
}
"""The colour of each verdict. A resource has the colour of the cause that names it."""


class Use(NamedTuple):
    """The use of one resource over time, with the cause that names its shortage."""

    cause: LateCause
    label: str
    times: Sequence[Instant]
    values: Sequence[float]


def late_plot(
    outcome: Outcome, series: SampleSeries, chart: MapData, clock: TimeAxis
) -> list[Plot]:
    """Return the figure `late`, or no figure if no job has missed its deadline."""
    if not Verdicts.of(outcome).late or outcome.finish <= outcome.start:
        return []
    edges = [outcome.start + (outcome.finish - outcome.start) * n // BINS for n in range(BINS + 1)]
    panels = {
        title: uses for title, uses in use_panels(outcome, series, chart, edges).items() if uses
    }
    heights = [2.0, *(1.0 for _ in panels)]

    def paint(whole: Axes) -> None:
        whole.set_axis_off()
        grid = whole.get_subplotspec().subgridspec(len(heights), 1, height_ratios=heights)
        stack = grid.subplots(sharex=True, squeeze=False)[:, 0]
        _draw_verdicts(stack[0], outcome, edges, clock)
        for axes, (title, uses) in zip(stack[1:], panels.items(), strict=True):
            _draw_uses(axes, uses, clock, is_share=title.endswith("%"))
        for axes, title in zip(stack, ("Jobs, by the time of submission", *panels), strict=True):
            axes.grid(visible=False, axis="x")
            _draw_heading(axes, title)
        draw_timeline(stack[-1], clock, outcome)

    caption = (
        "Each late job has one cause, and the resource behind it has the same colour. Slots and "
        "GPUs are those of the nodes that ran a shard. Each kind of link shows its fullest "
        f"direction, and 0 where that is below {RECORDED_SHARE_MIN:.0%}."
    )
    size = FigureSize(9.6, 1.3 * sum(heights) + 0.5)
    return [Plot(LATE, "Why jobs were late", caption, paint, size, wide=True)]


def use_panels(
    outcome: Outcome, series: SampleSeries, chart: MapData, edges: Sequence[Instant]
) -> dict[str, list[Use]]:
    """Return the curves of each panel by its title. A resource that was not measured has none."""

    def sampled(metric: str, cause: LateCause, label: str, scale: float = 1) -> list[Use]:
        samples = series.get(metric, {}).get("", ())
        values = [scale * each.value for each in samples]
        return [Use(cause, label, [each.at for each in samples], values)] if samples else []

    return {
        "Slots in use, %": _room_use(outcome, edges, LateCause.SLOTS),
        "GPUs in use, %": _room_use(outcome, edges, LateCause.GPUS),
        "Utilisation of links, %": _link_use(outcome, series, chart),
        "Battery charge, %": sampled("charge_share_least", LateCause.POWER, "emptiest", 100),
        "Temperature, °C": sampled("temperature_c_most", LateCause.HEAT, "hottest"),
    }


def _room_use(outcome: Outcome, edges: Sequence[Instant], cause: LateCause) -> list[Use]:
    """Return the share of the slots or of the GPUs that shards have used."""
    is_gpus = cause is LateCause.GPUS
    sizes = {run.node: run.node_gpus if is_gpus else run.node_slots for run in outcome.runs}
    total = sum(sizes.values())
    if not total:
        return []
    begins = np.array([run.started_at - outcome.start for run in outcome.runs], float)
    ends = np.array([(run.ended_at or outcome.finish) - outcome.start for run in outcome.runs])
    widths = np.array([run.gpus if is_gpus else run.slots for run in outcome.runs])
    offsets = [edge - outcome.start for edge in edges]
    worked = [widths @ (np.clip(at, begins, ends) - begins) for at in offsets]
    shares = 100 * np.diff(worked, prepend=0) / np.maximum(1, np.diff(offsets, prepend=0)) / total
    return [Use(cause, f"of {total:,} {'GPUs' if is_gpus else 'slots'}", edges, shares.tolist())]


def _link_use(outcome: Outcome, series: SampleSeries, chart: MapData) -> list[Use]:
    """Return the peak utilisation of each kind of link that has carried a load."""
    ground = {place.name for place in chart.places if place.kind == "ground"}
    if not chart.has_orbits:  # The nodes that submit jobs stand for the stations.
        ground |= {job.node for job in outcome.jobs}
    kinds = {
        (True, False): LateCause.UPLINK,
        (False, False): LateCause.LASERS,
        (False, True): LateCause.DOWNLINK,
    }
    peaks: dict[LateCause, dict[Instant, float]] = {}
    for direction, samples in series.get(DIRECTION_UTILISATION, {}).items():
        source, _, target = direction.partition(">")
        if kind := kinds.get((source in ground, target in ground)):
            peak = peaks.setdefault(kind, {})
            for each in samples:
                peak[each.at] = max(each.value, peak.get(each.at, 0))
    times = sorted({outcome.start, *sample_times(series)})
    return [
        Use(kind, kind.value, times, [100 * peaks[kind].get(at, 0) for at in times])
        for kind in kinds.values()
        if kind in peaks
    ]


def _draw_heading(axes: Axes, title: str) -> None:
    """Put a panel's title and legend above its left half, which is all that a phone shows."""
    axes.legend(
        title=title,
        title_fontproperties={"size": 9, "weight": "bold"},
        alignment="left",
        loc="lower left",
        bbox_to_anchor=(0, 1),
        ncols=3,
        borderaxespad=0,
        handlelength=1.4,
        columnspacing=1.2,
    )


def _draw_verdicts(axes: Axes, outcome: Outcome, edges: Sequence[Instant], clock: TimeAxis) -> None:
    """Stack the late jobs of each interval by their causes, below those that were on time."""
    times: dict[str, list[float]] = {}
    for at, verdict in timed_verdicts(outcome):
        times.setdefault(verdict, []).append(clock.after(at))
    times.pop(UNDECIDED, None)
    order = sorted(times, key=lambda verdict: (verdict == ON_TIME, -len(times[verdict])))
    axes.hist(
        [times[verdict] for verdict in order],
        bins=list(map(clock.after, edges)),
        stacked=True,
        rwidth=0.9,
        color=[COLOURS.get(verdict, COLOURS[LateCause.OTHER]) for verdict in order],
        label=[f"{verdict.replace('_', ' ')} ({len(times[verdict]):,})" for verdict in order],
    )
    axes.yaxis.set_major_locator(MaxNLocator(5, integer=True))


def _draw_uses(axes: Axes, uses: Sequence[Use], clock: TimeAxis, *, is_share: bool) -> None:
    for use in uses:
        times = list(map(clock.after, use.times))
        style = "default" if use.cause in (LateCause.POWER, LateCause.HEAT) else "steps-pre"
        axes.plot(times, use.values, drawstyle=style, color=COLOURS[use.cause], label=use.label)
    if is_share:
        axes.set_ylim(-4, 104)
        axes.set_yticks((0, 50, 100))
