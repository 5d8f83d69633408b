"""Plots a run's packets: measured and predicted latency, their difference, and path changes."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import pairwise

from protocols.types import MICROSECOND, MILLISECOND
from sim.outcomes.outcome import Outcome, PacketOutcome
from sim.report.plotting import (
    BLUE,
    GREY,
    INK,
    RED,
    SERIES,
    Axes,
    FigureSize,
    Plot,
    TimeAxis,
    fits_as_vectors,
    height_for_rows,
    legend,
    use_log_scale,
)
from sim.report.time_plots import draw_timeline

PAIRS_MAX = 24
"""Maximum number of source and destination pairs in the plot of paths, busiest first."""


def packet_plots(outcome: Outcome, clock: TimeAxis) -> list[Plot]:
    """Return the plots of latency, excess latency and paths, omitting any without data."""
    plots = (_latency(outcome, clock), _excess(outcome, clock), _paths(outcome, clock))
    return [plot for plot in plots if plot is not None]


def _latency(outcome: Outcome, clock: TimeAxis) -> Plot | None:
    packets = outcome.packets
    arrived = [packet for packet in packets if packet.latency_ns is not None]
    if not packets:
        return None
    lost = [packet for packet in packets if packet.latency_ns is None and packet.lost]

    def paint(axes: Axes) -> None:
        style = {"linestyle": "none", "rasterized": not fits_as_vectors(len(packets))}
        predicted = [packet for packet in packets if packet.predicted_at is not None]
        y = [_ms((packet.predicted_at or 0) - packet.sent_at) for packet in predicted]
        ring = {"marker": "o", "markersize": 5.5, "markerfacecolor": "none", "color": GREY}
        axes.plot(
            _sent(predicted, clock), y, label="predicted", markeredgewidth=0.9, **ring, **style
        )
        y = [_ms(packet.latency_ns or 0) for packet in arrived]
        dot = {"marker": "o", "markersize": 2.8, "color": BLUE, "markeredgewidth": 0}
        axes.plot(_sent(arrived, clock), y, label="measured", **dot, **style)
        if _wide(y):
            use_log_scale(axes)
        if lost:
            floor = [0.02] * len(lost)
            cross = {"marker": "x", "markersize": 5, "color": RED}
            where = axes.get_xaxis_transform()
            axes.plot(_sent(lost, clock), floor, transform=where, label="lost", **cross, **style)
        draw_timeline(axes, clock, outcome, "latency, ms")
        legend(axes)

    caption = (
        f"{len(arrived)} of {len(packets)} packets arrived; they are plotted by send time. A "
        "dot inside its ring means that the packet arrived when the source's router predicted."
    )
    if any(packet.port == "ping" for packet in packets):
        caption += " The latency of a ping is its round trip."
    return Plot("latency", "Latency against prediction", caption, paint)


def _excess(outcome: Outcome, clock: TimeAxis) -> Plot | None:
    rows = [packet for packet in outcome.packets if packet.excess_ns is not None]
    if not rows:
        return None
    excess_us = [(packet.excess_ns or 0) / MICROSECOND for packet in rows]

    def paint(axes: Axes) -> None:
        axes.axhline(0, color=INK, linewidth=0.8)
        dot = {"marker": "o", "markersize": 2.8, "color": BLUE, "markeredgewidth": 0}
        raster = not fits_as_vectors(len(rows))
        axes.plot(_sent(rows, clock), excess_us, linestyle="none", rasterized=raster, **dot)
        if _wide([abs(value) for value in excess_us]):
            use_log_scale(axes, "symlog", linthresh=1)
        draw_timeline(axes, clock, outcome, "measured − predicted, µs")

    caption = (
        "Latency that the prediction does not include: transmission time, queueing, handshakes "
        "and failures. If the values span a wide range, the axis is logarithmic above 1 µs."
    )
    return Plot("excess", "Beyond prediction", caption, paint)


def _paths(outcome: Outcome, clock: TimeAxis) -> Plot | None:
    pairs: dict[tuple[str, str], list[PacketOutcome]] = {}
    for packet in outcome.packets:
        if packet.path:
            pairs.setdefault((packet.source, packet.destination), []).append(packet)
    if not pairs:
        return None
    shown = sorted(sorted(pairs, key=lambda pair: (-len(pairs[pair]), pair))[:PAIRS_MAX])
    changes = sum(len(_changes(rows)) for rows in pairs.values())

    def paint(axes: Axes) -> None:
        for row, pair in enumerate(shown):
            _pair(axes, clock, row, pairs[pair])
        names = [f"{a} – {b}" for a, b in shown]
        axes.set_yticks(range(len(shown)), names, fontsize=7.5)
        axes.set_ylim(len(shown) - 0.5, -0.5)
        axes.grid(visible=False, axis="y")
        draw_timeline(axes, clock, outcome)

    more = (
        f" Only the {PAIRS_MAX} busiest of {len(pairs)} pairs are shown."
        if len(pairs) > PAIRS_MAX
        else ""
    )
    caption = (
        f"Each dot is a packet, coloured by its path. Vertical ticks mark path changes ({changes} "
        f"in total).{more}"
    )
    return Plot(
        "paths",
        "Paths, and when they change",
        caption,
        paint,
        FigureSize(height_in=height_for_rows(len(shown))),
    )


def _pair(axes: Axes, clock: TimeAxis, row: int, packets: list[PacketOutcome]) -> None:
    """Draw one pair's row in the plot of paths. Paths get colours in order of first use."""
    colours: dict[tuple[str, ...], str] = {}
    for packet in packets:
        colours.setdefault(packet.path, SERIES[len(colours) % len(SERIES)])
    x = _sent(packets, clock)
    axes.plot(x[:1] + x[-1:], [row, row], color=GREY, linewidth=0.6, alpha=0.6)
    axes.scatter(
        x,
        [row] * len(x),
        c=[colours[packet.path] for packet in packets],
        s=13,
        linewidths=0,
        rasterized=not fits_as_vectors(len(x)),
    )
    stroke = {"linestyle": "none", "marker": "|", "markersize": 10, "color": INK}
    changes = _changes(packets)
    axes.plot(_sent(changes, clock), [row] * len(changes), markeredgewidth=1.1, **stroke)


def _changes(packets: list[PacketOutcome]) -> list[PacketOutcome]:
    """Return the packets that took a different path than the packet before them."""
    return [packet for before, packet in pairwise(packets) if packet.path != before.path]


def _sent(packets: Iterable[PacketOutcome], clock: TimeAxis) -> list[float]:
    return [clock.after(packet.sent_at) for packet in packets]


def _ms(ns: int) -> float:
    return ns / MILLISECOND


def _wide(values: list[float]) -> bool:
    """Return whether the positive values span more than a factor of 30, and need a log axis."""
    positive = [value for value in values if value > 0]
    return bool(positive) and max(positive) > 30 * min(positive)
