"""Shows a run's load: the offered load and the goodput over time, and the fullest links."""

from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from itertools import pairwise
from math import isnan, nan

import numpy as np

from protocols.types import Instant
from sim.outcomes.load import FULL_SHARE, Congestion, LinkUse, megabits_per_s, offered_mbps
from sim.outcomes.outcome import Outcome, PacketOutcome
from sim.outcomes.traffic import RECORDED_SHARE_MIN
from sim.report import html
from sim.report.plotting import (
    GREEN,
    GREY,
    PAPER,
    RED,
    Axes,
    FigureSize,
    Plot,
    TimeAxis,
    blue_colormap,
    cap_note,
    legend,
    sentences,
)
from sim.report.time_plots import LINKS_MAX, UNDER, SampleSeries, draw_timeline, sample_times
from sim.report.units import format_number

LOAD_MIN_MBPS = 1.0
"""Offered load from which a report shows the rates even if no link comes near its capacity."""


def has_load(outcome: Outcome, congestion: Congestion) -> bool:
    """Return whether a run's packets are a load worth showing, and not just a few probes."""
    if not outcome.packets:
        return False
    return bool(
        congestion.effect or congestion.links or offered_mbps(outcome.packets) >= LOAD_MIN_MBPS
    )


def congestion_html(congestion: Congestion, metrics: Mapping[str, float]) -> str:
    """Return a box that names a run's congestion and its fullest links, or "" if it had none."""
    items = []
    if effect := congestion.effect:
        items.append(f"{effect.capitalize()}.")
        if not isnan(metrics["offered_mbps"]):
            offered = format_number(metrics["offered_mbps"])
            goodput = format_number(metrics["goodput_mbps"])
            items.append(f"The offered load was {offered} Mb/s, and the goodput {goodput} Mb/s.")
    if congestion.bottlenecks:
        items.append(f"Fullest links: {congestion.bottlenecks}.")
    return html.notice("warned", "Congestion" if effect else "Full links", items) if items else ""


def load_plots(outcome: Outcome, series: SampleSeries, clock: TimeAxis) -> list[Plot]:
    """Return the plots `load` and `fullest`, omitting any for which the run has too little load."""
    congestion = Congestion.of(outcome)
    edges = sorted({outcome.start, *sample_times(series), outcome.finish})
    plots = []
    if has_load(outcome, congestion) and len(edges) > 1:
        plots.append(_load(outcome, edges, clock))
    if congestion.links:
        plots.append(_fullest(outcome, congestion.links, edges, clock))
    return plots


def _load(outcome: Outcome, edges: Sequence[Instant], clock: TimeAxis) -> Plot:
    packets = outcome.packets

    def paint(axes: Axes) -> None:
        def draw(timed: Iterable[tuple[Instant | None, PacketOutcome]], **style: object) -> None:
            rates = _rates_mbps(timed, edges)
            x = list(map(clock.after, edges))
            axes.plot(x, [*rates, rates[-1]], drawstyle="steps-post", **style)

        draw(((each.sent_at, each) for each in packets), color=GREY, label="offered", **UNDER)
        if lost := [(each.sent_at, each) for each in packets if each.is_congested]:
            draw(lost, color=RED, label="lost to congestion", linewidth=1)
        draw(((each.arrived_at, each) for each in packets), color=GREEN, label="goodput")
        axes.set_ylim(bottom=-0.03 * axes.get_ylim()[1])
        draw_timeline(axes, clock, outcome, "payload, Mb/s")
        legend(axes)

    caption = (
        "The payload of the applications' packets in each sampling interval. Offered and lost "
        "packets count when they are sent, and goodput when it arrives. Headers, jobs, letters "
        "and streams are not included."
    )
    return Plot("load", "Offered load and goodput", caption, paint)


def _rates_mbps(
    timed: Iterable[tuple[Instant | None, PacketOutcome]], edges: Sequence[Instant]
) -> list[float]:
    """Return the payload rate between each two edges, of packets that each have a time or None."""
    sizes = [0] * (len(edges) - 1)
    for at, packet in timed:
        if at is not None:
            sizes[min(bisect_right(edges, at), len(sizes)) - 1] += packet.size_bytes
    intervals = zip(sizes, pairwise(edges), strict=True)
    return [megabits_per_s(size, end - begin) for size, (begin, end) in intervals]


def _fullest(
    outcome: Outcome, links: Sequence[LinkUse], edges: Sequence[Instant], clock: TimeAxis
) -> Plot:
    shown = links[:LINKS_MAX]

    def paint(axes: Axes) -> None:
        cells = np.array([[link.shares.get(end, nan) for end in edges[1:]] for link in shown])
        mesh = axes.pcolormesh(
            list(map(clock.after, edges)),
            range(len(shown) + 1),
            100 * cells,
            cmap=blue_colormap(),
            rasterized=True,
            vmin=0,
            vmax=100,
        )
        rows = [row + 0.5 for row in range(len(shown))]
        axes.set_yticks(rows, [link.name for link in shown], fontsize=8)
        axes.hlines(range(1, len(shown)), 0, clock.after(outcome.finish), color=PAPER, lw=1.5)
        axes.invert_yaxis()
        axes.grid(visible=False)
        bar = axes.figure.colorbar(mesh, ax=axes, pad=0.01, aspect=20, label="% of capacity")
        bar.outline.set_visible(False)
        draw_timeline(axes, clock, outcome)

    caption = sentences(
        "The utilisation of each direction of a link, with all traffic and headers. The links that "
        f"were full (at least {FULL_SHARE:.0%}) for the longest time are at the top.",
        f"A blank cell means less than {RECORDED_SHARE_MIN:.0%}.",
    )
    size = FigureSize(height_in=1.4 + 0.19 * len(shown))
    note = cap_note(LINKS_MAX, len(links), "directions", "fullest")
    return Plot("fullest", "Fullest links", caption, paint, size, note=note)
