"""Plots a run's packets: measured and predicted latency, their difference, and path changes."""

from collections.abc import Iterable
from itertools import pairwise

from protocols.types import MICROSECOND, MILLISECOND
from sim.outcomes.durations import Ending, PacketTime, packet_timing
from sim.outcomes.outcome import Outcome, PacketOutcome
from sim.report.plotting import (
    BLUE,
    GREY,
    INK,
    ORANGE,
    RED,
    SERIES,
    Axes,
    FigureSize,
    Plot,
    TimeAxis,
    cap_note,
    fit_scale,
    fits_as_vectors,
    height_for_rows,
    legend,
    sentences,
)
from sim.report.time_plots import draw_timeline

PAIRS_MAX = 24
"""Maximum number of source and destination pairs in the plot of paths, busiest first."""

_MARKS: dict[Ending, dict[str, str | float]] = {
    "finished": {"label": "measured", "marker": "o", "ms": 2.8, "mew": 0, "color": BLUE},
    "unfinished": {"label": "held: at least", "marker": "^", "ms": 4.5, "mew": 0, "color": ORANGE},
    "failed": {"label": "lost: never", "marker": "x", "ms": 5, "color": RED},
}
"""The legend text and the marker of the packets that ended in each way."""


def packet_plots(outcome: Outcome, clock: TimeAxis) -> list[Plot]:
    """Return the plots of latency, excess latency and paths, omitting any without data."""
    plots = (_latency(outcome, clock), _excess(outcome, clock), _paths(outcome, clock))
    return [plot for plot in plots if plot is not None]


def _latency(outcome: Outcome, clock: TimeAxis) -> Plot | None:
    packets = outcome.packets
    if not packets:
        return None

    def paint(axes: Axes) -> None:
        predicted = [packet for packet in packets if packet.predicted_at is not None]
        y = [((packet.predicted_at or 0) - packet.sent_at) / MILLISECOND for packet in predicted]
        ring = {"marker": "o", "ms": 5.5, "mew": 0.9, "markerfacecolor": "none", "color": GREY}
        axes.plot(_sent(predicted, clock), y, label="predicted", **ring, **_dots(len(packets)))
        _draw_times(axes, clock, outcome, "latency_ns", MILLISECOND, y)
        draw_timeline(axes, clock, outcome, "latency, ms")

    arrived = sum(packet.arrived_at is not None for packet in packets)
    lost = sum(packet.arrived_at is None and packet.lost != "" for packet in packets)
    caption = (
        f"Of {len(packets):,} packets, {arrived:,} arrived, {lost:,} were lost and "
        f"{len(packets) - arrived - lost:,} are held at the end. They are plotted by send time: a "
        "held packet at its age, and a lost one above all others. A dot inside its ring means "
        "that the packet arrived when the source's router predicted."
    )
    if any(packet.port == "ping" for packet in packets):
        caption += " The latency of a ping is its round trip."
    return Plot("latency", "Latency against prediction", caption, paint)


def _excess(outcome: Outcome, clock: TimeAxis) -> Plot | None:
    if all(packet.predicted_at is None for packet in outcome.packets):
        return None

    def paint(axes: Axes) -> None:
        axes.axhline(0, color=INK, linewidth=0.8)
        _draw_times(axes, clock, outcome, "excess_ns", MICROSECOND, [0.0])
        draw_timeline(axes, clock, outcome, "measured − predicted, µs")

    caption = (
        "Latency that the prediction does not include: transmission time, queueing, handshakes "
        "and failures. A held packet is plotted at the time by which it is overdue, or at 0."
    )
    others = sum(packet_timing(p, outcome.finish, "excess_ns") is None for p in outcome.packets)
    note = f"{others:,} packets are left out, which arrived without a prediction."
    return Plot("excess", "Beyond prediction", caption, paint, note=note if others else "")


def _draw_times(
    axes: Axes,
    clock: TimeAxis,
    outcome: Outcome,
    part: PacketTime,
    unit_ns: int,
    others: list[float],
) -> None:
    """Mark one of the durations of each packet over its send time, and fit the axis and legend.

    Args:
        others: The values that are already drawn, for which the axis must also have room.
    """
    points: dict[Ending, tuple[list[float], list[float]]] = {each: ([], []) for each in _MARKS}
    for packet in outcome.packets:
        if timing := packet_timing(packet, outcome.finish, part):
            points[timing.ending][0].append(clock.after(packet.sent_at))
            points[timing.ending][1].append(timing.time_ns / unit_ns)
    values = [*others, *points["finished"][1], *points["unfinished"][1]]
    style = _dots(len(outcome.packets))
    for ending, (x, y) in points.items():
        if ending == "failed" and x:
            top = axes.get_xaxis_transform()
            axes.plot(x, [0.97] * len(x), transform=top, **_MARKS[ending], **style)
        elif x:
            axes.plot(x, y, **_MARKS[ending], **style)
    fit_scale(axes, values)
    if values:  # The axis spans at least 5 %, or a few microseconds would fill it.
        axes.update_datalim([(0, 0.95 * max(values))])
    axes.margins(y=0.1)
    if not values:
        axes.set_yticks([])
    elif min(values) >= 0 > axes.get_ylim()[0]:
        axes.set_ylim(bottom=0)
    legend(axes, 4)


def _dots(count: int) -> dict[str, str | bool]:
    """Return the style of `count` markers, which stay whole at the edge of the axes."""
    raster = not fits_as_vectors(count)
    return {"linestyle": "none", "clip_on": False, "in_layout": False, "rasterized": raster}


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
        names = [f"{a} → {b}" for a, b in shown]
        axes.set_yticks(range(len(shown)), names, fontsize=7.5)
        axes.set_ylim(len(shown) - 0.5, -0.5)
        draw_timeline(axes, clock, outcome)

    caption = (
        "Each dot is a packet that arrived, at its send time and coloured by its path. Colours "
        f"repeat after {len(SERIES)} paths of a pair. Vertical ticks mark path changes "
        f"({changes:,} in total)."
    )
    pathless = sum(not packet.path for packet in outcome.packets)
    note = sentences(
        cap_note(PAIRS_MAX, len(pairs), "pairs", "busiest"),
        f"{pathless:,} packets did not arrive, and have no path." if pathless else "",
    )
    size = FigureSize(height_in=height_for_rows(len(shown)))
    title = "Paths, and when they change"
    return Plot("paths", title, caption, paint, size, note=note, is_blank=not changes)


def _pair(axes: Axes, clock: TimeAxis, row: int, packets: list[PacketOutcome]) -> None:
    """Draw one pair's row in the plot of paths. Paths get colours in order of first use."""
    colours: dict[tuple[str, ...], str] = {}
    for packet in packets:
        colours.setdefault(packet.path, SERIES[len(colours) % len(SERIES)])
    x = _sent(packets, clock)
    axes.scatter(
        x,
        [row] * len(x),
        c=[colours[packet.path] for packet in packets],
        s=13,
        linewidths=0,
        clip_on=False,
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
