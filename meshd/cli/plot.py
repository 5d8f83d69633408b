"""Draws the figure of `meshd route --plot`: round-trip time, lower bounds and path changes.

Drawing needs matplotlib, which is slow to load, so this module is imported only for `--plot`.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Any, TypeAlias

import numpy as np

from meshd.host.adapters.output_file import output_file
from meshd.orbits.contacts.terrestrial import FIBRE_INDEX
from meshd.orbits.sky import format_time
from meshd.queries.answer import ground_rtt_ms
from meshd.queries.timeline import PathHistory, samples_of
from protocols.errors import InputError
from protocols.types import MILLISECOND, MINUTE, SECOND, Duration, Instant

# These colours are chosen so that colour-blind readers can tell them apart.
INK = "#1b2a3a"
"""Colour of text and tick marks."""

PAPER = "#ffffff"
"""Background colour of the figure."""

FAINT = "#8a97a6"
"""Colour of the axes and the subtitle."""

ROUTE = "#d1495b"
"""Colour of the round-trip time of the selected path."""

BEST = "#9db4c0"
"""Colour of the best path, when it is drawn for comparison with a stable path."""

FIBRE = "#edae49"
"""Colour of the reference line for optical fibre along the great circle."""

LIGHT = "#2e8b7f"
"""Colour of the reference line for light in vacuum along the great circle."""

GAP = "#1b2a3a"
"""Colour that shades the periods without a path."""

_SERIES = ("#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9", "#000000")
"""Colours for several curves in one figure, from the colour-blind-safe Okabe-Ito palette."""

_DASHES = ("solid", (0, (4, 1.5)), (0, (1, 1.2)), (0, (5, 1.5, 1, 1.5)))
"""Matplotlib line styles that distinguish curves of the same colour."""

Curve: TypeAlias = tuple[str, PathHistory, PathHistory | None]
"""One curve to plot: the constellation's name, the path timeline, and a timeline to compare.

The last item holds the best paths if the timeline shows stable paths, and is None otherwise.
"""

_SUFFIXES = (".png", ".svg", ".pdf")
"""File extensions of the supported image formats."""

_RULED_MAX = 40
"""Maximum number of path changes that get a vertical line. More lines would hide the curve."""


def draw_rtt(curves: Sequence[Curve], output: str) -> Path:
    """Plot round-trip time against time, save the figure to `output`, and return its path.

    A single curve is drawn with its great-circle bounds and path changes. Several curves share one
    set of axes.

    Raises:
        InputError: "bad-plot" if the extension is not .png, .svg or .pdf, or if the file cannot be
            written.
    """
    path = Path(output).expanduser()
    if path.suffix.lower() not in _SUFFIXES:
        raise InputError("bad-plot", f"{output}: the file name must end in {', '.join(_SUFFIXES)}")
    import matplotlib as mpl

    mpl.use("Agg")
    from matplotlib import pyplot

    with pyplot.rc_context(_LOOK):
        figure, axes = pyplot.subplots(figsize=(10, 5.2), layout="constrained")
        try:
            if len(curves) == 1:
                _draw(axes, *curves[0][1:])
            else:
                _draw_several(axes, curves)
            with output_file(path) as file:
                figure.savefig(file, format=path.suffix[1:], dpi=160)
        except OSError as error:
            raise InputError("bad-plot", f"cannot write {path}: {error.strerror}") from None
        finally:
            pyplot.close(figure)
    return path


_LOOK: Any = {
    "text.parse_math": False,  # Dollar signs in names must not start math mode.
    "font.family": "DejaVu Sans",
    "font.size": 10.5,
    "text.color": INK,
    "axes.labelcolor": INK,
    "axes.edgecolor": FAINT,
    "axes.facecolor": PAPER,
    "axes.spines.top": False,
    "axes.spines.right": False,
    "xtick.color": INK,
    "ytick.color": INK,
    "grid.color": "#e7ebef",
    "figure.facecolor": PAPER,
    "svg.hashsalt": "meshd",
}
"""Matplotlib style settings (rcParams) for the figure."""


def _draw(axes: Any, timeline: PathHistory, best: PathHistory | None) -> None:
    """Draw one timeline with its great-circle bounds, path changes and periods without a path."""
    span_ns = timeline.end - timeline.start
    unit, name = _unit(span_ns)
    axes.grid(axis="y", linewidth=0.8)
    axes.set_axisbelow(True)
    if best is not None:
        _line(axes, best, unit, {"color": BEST, "linewidth": 1.4, "label": "best path"})
    label = "best path" if best is None else "stable path"
    top = _line(axes, timeline, unit, {"color": ROUTE, "linewidth": 1.9, "label": label})
    light_ms = ground_rtt_ms(timeline.end_positions())
    if np.isfinite(light_ms):
        _bound(axes, light_ms * FIBRE_INDEX, FIBRE, f"great-circle fibre (n = {FIBRE_INDEX})")
        _bound(axes, light_ms, LIGHT, "great-circle light in vacuum")
        top = max(top, light_ms * FIBRE_INDEX)
    _changes(axes, timeline, unit)
    _gaps(axes, timeline, unit)
    axes.set_xlim(0, span_ns / unit)
    floor = light_ms if np.isfinite(light_ms) else 0.0
    axes.set_ylim(floor - 0.15 * (top - floor), top + 0.12 * (top - floor) if top else 1)
    axes.set_xlabel(f"{name} after {_utc(timeline.start)}")
    axes.set_ylabel("round trip, ms")
    axes.set_title(_pair(timeline), loc="left", fontsize=15, fontweight="bold", pad=24)
    subtitle = f"{_change_count(timeline)} in {span_ns / unit:g} {name}"
    axes.text(0, 1.025, subtitle, transform=axes.transAxes, color=FAINT, fontsize=10)
    axes.figure.legend(
        loc="outside lower center",
        ncols=5,
        frameon=False,
        fontsize=9.5,
        handlelength=1.6,
        columnspacing=1.6,
    )


def _draw_several(axes: Any, curves: Sequence[Curve]) -> None:
    """Draw several timelines on shared axes.

    If there are several endpoint pairs and several constellations, the colour identifies the pair
    and the line style identifies the constellation.
    """
    skies = list(dict.fromkeys(sky for sky, _, _ in curves))
    pair_count = len(curves) // len(skies)
    span_ns = max(timeline.end - timeline.start for _, timeline, _ in curves)
    unit, name = _unit(span_ns)
    first = curves[0][1]
    for number, (sky, timeline, _) in enumerate(curves):
        words = [_pair(timeline)] * (pair_count > 1) + [sky] * (len(skies) > 1)
        is_grid = pair_count > 1 and len(skies) > 1
        dash, colour = divmod(number, pair_count if is_grid else len(_SERIES))
        has_path = any(interval.path for interval in timeline.intervals)
        style = {
            "color": _SERIES[colour % len(_SERIES)],
            "linestyle": _DASHES[dash % len(_DASHES)],
            "linewidth": 1.7,
            "label": f"{', '.join(words)}: {_change_count(timeline) if has_path else 'no path'}",
        }
        _line(axes, timeline, unit, style)
    is_one_start = all(timeline.start == first.start for _, timeline, _ in curves)
    axes.grid(axis="y", linewidth=0.8)
    axes.set_axisbelow(True)
    axes.set_xlim(0, span_ns / unit)
    axes.set_xlabel(f"{name} after {_utc(first.start) if is_one_start else 'the start of each'}")
    axes.set_ylabel("round trip, ms")
    title = _pair(first) if pair_count == 1 else skies[0] if len(skies) == 1 else "Round trips"
    axes.set_title(title, loc="left", fontsize=15, fontweight="bold", pad=12)
    axes.figure.legend(loc="outside lower center", ncols=2, frameon=False, fontsize=9.5)


def _unit(span_ns: Duration) -> tuple[Duration, str]:
    return (SECOND, "seconds") if span_ns < 10 * MINUTE else (MINUTE, "minutes")


def _utc(at: Instant) -> str:
    return f"{format_time(at)[:19].replace('T', ' ')} UTC"


def _pair(timeline: PathHistory) -> str:
    return " to ".join(timeline.names[site] for site in (timeline.source, timeline.target))


def _change_count(timeline: PathHistory) -> str:
    changes = len(timeline.intervals) - 1
    return f"{changes} path change{'s' * (changes != 1)}"


def _line(axes: Any, timeline: PathHistory, unit: int, style: dict[str, Any]) -> float:
    """Draw the round-trip time with a break at each path change, and return its maximum in ms."""
    samples = samples_of(
        timeline, max(100 * MILLISECOND, (timeline.end - timeline.start) // 20_000)
    )
    rtt_ms = samples.rtt_ns / MILLISECOND
    begins = [interval.begin for interval in timeline.intervals[1:]]
    breaks = np.searchsorted(samples.instants, begins)
    x = np.insert((samples.instants - timeline.start) / unit, breaks, np.nan)
    axes.plot(x, np.insert(rtt_ms, breaks, np.nan), solid_capstyle="butt", **style)
    return float(np.nanmax(rtt_ms)) if np.isfinite(rtt_ms).any() else 0.0


def _bound(axes: Any, value_ms: float, colour: str, label: str) -> None:
    axes.axhline(value_ms, color=colour, linewidth=1.3, linestyle=(0, (5, 3)), label=label)


def _changes(axes: Any, timeline: PathHistory, unit: int) -> None:
    """Mark each path change with a tick at the top, and with a vertical line if there are few."""
    at = [(interval.begin - timeline.start) / unit for interval in timeline.intervals[1:]]
    frame = axes.get_xaxis_transform()
    if len(at) <= _RULED_MAX:
        axes.vlines(at, 0, 1, transform=frame, color="#e7ebef", linewidth=0.8, zorder=0)
    axes.vlines(at, 0.982, 1.0, transform=frame, color=INK, linewidth=0.9)


def _gaps(axes: Any, timeline: PathHistory, unit: int) -> None:
    """Shade the periods in which there is no path."""
    label: str | None = "no path"
    for interval in timeline.intervals:
        if not interval.path:
            ends = ((edge - timeline.start) / unit for edge in (interval.begin, interval.finish))
            axes.axvspan(*ends, color=GAP, alpha=0.14, linewidth=0, label=label)
            label = None
