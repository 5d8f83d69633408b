"""matplotlib in one style. `svg_of` makes SVG that follows the light or dark colours of a page."""

from __future__ import annotations

import io
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple, TypeAlias

import matplotlib as mpl
from matplotlib.colors import ListedColormap, to_rgb
from matplotlib.figure import Figure
from matplotlib.ticker import LogFormatter

from protocols.errors import InputError
from protocols.types import HOUR, MINUTE, SECOND, Duration, Instant

Axes: TypeAlias = Any
"""matplotlib's Axes, which has no types."""

INK, MUTED, GRID, PAPER, LAND = "#1b2430", "#68727f", "#dde2e8", "#fefefe", "#e6ebe4"
BLUE, ORANGE, GREEN = "#3a7fd0", "#dd8420", "#23967b"
RED, PURPLE, GREY = "#d1435b", "#8a6bd1", "#8b95a1"
SERIES = (BLUE, ORANGE, GREEN, PURPLE, RED, "#b39127", "#3aa3b8", "#c45fa6", GREY)
"""Readable on white and on black."""

_PAGE = {INK: "ink", MUTED: "muted", GRID: "grid", PAPER: "paper", LAND: "land"}
"""Colours that become variables of the page."""

WIDTH_IN = 5.4
HEIGHT_IN = 3.0
POINTS_MAX = 4_000
"""Plots with more marks than this are pixels within the SVG: browsers draw 10,000 shapes slowly."""
PIXELS_PER_INCH = 220

_STYLE: Any = {
    "text.parse_math": False,  # names may have dollar signs
    "font.family": "sans-serif",
    "font.size": 9,
    "axes.edgecolor": GRID,
    "axes.labelcolor": MUTED,
    "axes.labelsize": 8.5,
    "axes.grid": True,
    "axes.axisbelow": True,
    "axes.spines.top": False,
    "axes.spines.right": False,
    "axes.prop_cycle": f"cycler(color={list(SERIES)})",
    "grid.color": GRID,
    "grid.linewidth": 0.7,
    "xtick.color": GRID,
    "ytick.color": GRID,
    "xtick.labelcolor": INK,
    "ytick.labelcolor": INK,
    "text.color": INK,
    "legend.frameon": False,
    "legend.fontsize": 8,
    "lines.linewidth": 1.5,
    "lines.solid_capstyle": "round",
    "svg.fonttype": "none",
    "figure.facecolor": PAPER,
    "axes.facecolor": "none",
}

PaintAxes: TypeAlias = Callable[[Axes], None]


class FigureSize(NamedTuple):
    width_in: float = WIDTH_IN
    height_in: float = HEIGHT_IN


class Plot(NamedTuple):
    """A figure. `name` selects it on the command line; `paint` draws it into matplotlib's axes."""

    name: str
    title: str
    caption: str
    paint: PaintAxes
    size: FigureSize = FigureSize()
    wide: bool = False


def svg_of(paint: PaintAxes, name: str, size: FigureSize = FigureSize()) -> str:  # noqa: B008
    """An <svg> for a page, with ids of its own, the page's colours, and text as text."""
    with mpl.rc_context({**_STYLE, "svg.hashsalt": name}):
        figure = Figure(figsize=size, layout="constrained", facecolor="none")
        paint(figure.add_subplot())
        out = io.StringIO()
        none = dict.fromkeys(("Creator", "Date", "Format", "Type"))
        figure.savefig(out, format="svg", metadata=none, dpi=PIXELS_PER_INCH)
    text = out.getvalue()
    text = text[text.index("<svg") :]
    text = re.sub(r"<metadata>.*?</metadata>", "", text, flags=re.DOTALL)
    text = re.sub(r'(\bid="|xlink:href="#|url\(#)', rf"\g<1>{name}-", text)
    text = re.sub(r"<!--.*?-->\s*", "", text, flags=re.DOTALL)
    text = re.sub(r'(<svg[^>]*?) width="[^"]*"', r"\1", text, count=1)
    text = re.sub(r'(<svg[^>]*?) height="[^"]*"', r"\1", text, count=1)
    for colour, variable in _PAGE.items():
        text = text.replace(colour, f"var(--{variable})")
    return text


def use_log_scale(axes: Axes, scale: str = "log", **options: float) -> None:
    """For y. matplotlib's own labels are formulas, which are not read here."""
    axes.set_yscale(scale, **options)
    axes.yaxis.set_major_formatter("{x:,.12g}")
    if scale == "log":
        axes.yaxis.set_minor_formatter(LogFormatter())


SUFFIXES = (".svg", ".png", ".pdf")


def save_plot(plot: Plot, path: Path | None) -> Path:
    """Write a figure in the format of the path's suffix. Raises InputError "bad-suffix"."""
    path = path or Path(f"{plot.name}.svg")
    if path.suffix not in SUFFIXES:
        raise InputError("bad-suffix", f"{path}: a figure is one of {', '.join(SUFFIXES)}")
    with mpl.rc_context({**_STYLE, "svg.hashsalt": plot.name}):
        figure = Figure(figsize=plot.size, layout="constrained")
        plot.paint(figure.add_subplot())
        figure.savefig(path, dpi=PIXELS_PER_INCH)
    return path


class TimeAxis(NamedTuple):
    """Time after the start, in seconds, minutes or hours, by the length of the run."""

    start: Instant
    unit_ns: Duration
    unit: str

    @classmethod
    def of(cls, start: Instant, finish: Instant) -> TimeAxis:
        for unit_ns, unit in ((HOUR, "h"), (MINUTE, "min")):
            if finish - start > 10 * unit_ns:
                return cls(start, unit_ns, unit)
        return cls(start, SECOND, "s")

    def after(self, at: Instant) -> float:
        return (at - self.start) / self.unit_ns


def fits_as_vectors(count: int) -> bool:
    """Whether so many marks are drawn as shapes, not as pixels."""
    return count <= POINTS_MAX


def height_for_rows(count: int) -> float:
    """The height of a figure with so many rows, in inches."""
    return min(11.0, max(HEIGHT_IN, 0.9 + 0.19 * count))


def legend(axes: Axes, columns: int = 3) -> None:
    """Put the legend above the axes, where it hides nothing."""
    handles, labels = axes.get_legend_handles_labels()
    axes.figure.legend(
        handles,
        labels,
        loc="outside upper left",
        ncols=columns,
        handlelength=1.4,
        columnspacing=1.2,
        handletextpad=0.5,
        borderaxespad=0.0,
    )


def blue_colormap(count: int = 256) -> Any:
    """From nearly transparent to BLUE, for white and black pages."""
    colour = to_rgb(BLUE)
    steps = [(*colour, 0.12 + 0.88 * step / (count - 1)) for step in range(count)]
    return ListedColormap(steps)
