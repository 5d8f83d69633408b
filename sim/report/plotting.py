"""Shared matplotlib style and helpers for the plots in HTML reports.

`svg_of` renders a plot as inline SVG that follows the page's light or dark theme.
"""

import io
import math
import re
import textwrap
import warnings
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, NamedTuple, TypeAlias

import matplotlib as mpl
from matplotlib.colors import ListedColormap, to_rgb
from matplotlib.figure import Figure
from matplotlib.ticker import FixedLocator, LogFormatter, MaxNLocator

from meshd.host.adapters.output_file import is_stream, output_file
from meshd.orbits.sky.timescale import DAY
from protocols.errors import InputError
from protocols.types import HOUR, MINUTE, SECOND, Duration, Instant

Axes: TypeAlias = Any
"""A matplotlib `Axes` object, typed as `Any` because matplotlib is not type-checked here."""

INK = "#1b2430"
"""Colour of text and reference lines. In a report, the page's theme replaces it."""

MUTED = "#68727f"
"""Colour of axis labels. In a report, the page's theme replaces it."""

GRID = "#dde2e8"
"""Colour of grid lines and axis edges. In a report, the page's theme replaces it."""

PAPER = "#fefefe"
"""Background colour of a figure. In a report, the page's theme replaces it."""

LAND = "#e6ebe4"
"""Colour of land on maps. In a report, the page's theme replaces it."""

BLUE = "#3a7fd0"
"""Colour of the main data series, and of satellites and their links."""

ORANGE = "#dd8420"
"""Colour of worst-case series, ground links and timeline markers."""

GREEN = "#23967b"
"""Colour of successful outcomes, and of ground stations."""

RED = "#d1435b"
"""Colour of failures and losses, and of a highlighted path."""

PURPLE = "#8a6bd1"
"""Colour of an additional data series, such as the links that are up."""

GREY = "#8b95a1"
"""Colour of predictions and other secondary data."""

SERIES = (BLUE, ORANGE, GREEN, PURPLE, RED, "#b39127", "#3aa3b8", "#c45fa6", GREY)
"""Colours for successive data series, all legible on both light and dark backgrounds."""

_PAGE = {INK: "ink", MUTED: "muted", GRID: "grid", PAPER: "paper", LAND: "land"}
"""CSS variable that replaces each theme-dependent colour in inline SVG."""

WIDTH_IN = 5.4
"""Default width of a plot, in inches."""

HEIGHT_IN = 3.0
"""Default height of a plot, in inches."""

LABEL_CHARACTERS = 48
"""Length to which the label of a row is shortened, so that it leaves room for the axes."""

POINTS_MAX = 4_000
"""Maximum number of marks that are drawn as vector shapes.

Larger plots are rasterized inside the SVG, because browsers draw 10,000 shapes slowly.
"""
PIXELS_PER_INCH = 220
"""Resolution of PNG files and of the rasterized parts of a plot."""

_STYLE: Any = {
    "text.parse_math": False,  # names may have dollar signs
    "font.family": "sans-serif",
    "font.size": 9,
    "axes.edgecolor": GRID,
    "axes.labelcolor": MUTED,
    "axes.labelsize": 8.5,
    "axes.formatter.useoffset": False,  # an offset in the corner is easily overlooked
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
"""The matplotlib settings (rcParams) for report plots."""

PaintAxes: TypeAlias = Callable[[Axes], None]


class FigureSize(NamedTuple):
    """The width and height of a plot, in inches."""

    width_in: float = WIDTH_IN
    height_in: float = HEIGHT_IN


class Plot(NamedTuple):
    """A plot that can be embedded in a report or saved to a file."""

    name: str
    """Identifier of the plot, which `meshsim plot --figure` takes."""
    title: str
    caption: str
    paint: PaintAxes
    """Function that draws the plot on matplotlib axes."""
    size: FigureSize = FigureSize()
    wide: bool = False
    """Whether the plot spans the full width of the report instead of one column."""
    note: str = ""
    """A remark on what the plot leaves out, for the caption and the foot of a saved file."""
    is_blank: bool = False
    """Whether the plot has nothing to show, so that it is drawn only when asked for by name."""


def svg_of(paint: PaintAxes, name: str, size: FigureSize = FigureSize()) -> str:  # noqa: B008
    """Render a plot as an `<svg>` element for embedding in a report.

    Element ids are prefixed with `name` so that plots do not collide. Theme colours become CSS
    variables, and text remains selectable text.
    """
    with mpl.rc_context({**_STYLE, "svg.hashsalt": name}), warnings.catch_warnings():
        # The browser draws the text with its own fonts, so matplotlib's may lack a script.
        warnings.filterwarnings("ignore", "Glyph .* missing from|Matplotlib currently does not")
        figure = Figure(figsize=size, layout="constrained", facecolor="none")
        _paint_figure(figure, paint)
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


def _paint_figure(figure: Figure, paint: PaintAxes) -> None:
    """Draw a plot on an empty figure, and shorten the labels of its rows where necessary."""
    axes: Axes = figure.add_subplot()
    paint(axes)
    if isinstance(axes.yaxis.get_major_locator(), FixedLocator):
        axes.set_yticklabels([_shortened(each.get_text()) for each in axes.get_yticklabels()])


def _shortened(label: str) -> str:
    half = LABEL_CHARACTERS // 2
    return label if len(label) <= LABEL_CHARACTERS else f"{label[: half - 1]}…{label[-half:]}"


def use_log_scale(axes: Axes, scale: str = "log", which: str = "y", **options: float) -> None:
    """Give the axis `which` a logarithmic scale with plain numbers as tick labels.

    matplotlib's default labels are math text, which this module's style does not parse.
    """
    getattr(axes, f"set_{which}scale")(scale, **options)
    axis = getattr(axes, f"{which}axis")
    axis.set_major_formatter("{x:,.12g}")
    if scale == "log":
        axis.set_minor_formatter(LogFormatter())


def fit_scale(axes: Axes, values: Iterable[float], which: str = "y") -> None:
    """Make an axis logarithmic if the sizes of `values` span more than a factor of 30.

    If some values are zero or negative, the axis is linear around zero, so that none is hidden.
    """
    values = [value for value in values if math.isfinite(value)]
    sizes = [abs(value) for value in values if value]
    if not sizes or max(sizes) <= 30 * min(sizes):
        return
    if min(values) > 0:
        use_log_scale(axes, "log", which)
    else:
        use_log_scale(axes, "symlog", which, linthresh=10 ** math.floor(math.log10(min(sizes))))


def use_count_scale(axes: Axes) -> None:
    """Give the y axis whole numbers from 0, with a margin that keeps a line at 0 visible."""
    top = max(1.0, axes.dataLim.y1)
    axes.set_ylim(-0.03 * top, 1.05 * top)
    axes.yaxis.set_major_locator(MaxNLocator("auto", integer=True, steps=[1, 2, 5, 10]))


def cap_note(shown: int, total: int, items: str, which: str = "first") -> str:
    """Return a sentence that says that only some items are shown, or "" if all are."""
    return f"Only the {which} {shown:,} of {total:,} {items} are shown." if total > shown else ""


def sentences(*parts: str) -> str:
    """Join the parts that are not empty with spaces."""
    return " ".join(filter(None, parts))


SUFFIXES = (".svg", ".png", ".pdf")
"""File name suffixes of the formats in which a plot can be saved."""


def save_plot(plot: Plot, path: Path | None) -> Path:
    """Save a plot in the format given by the path's suffix, and return the path.

    If `path` is None, the plot is saved as `NAME.svg` in the working directory. A pipe or device
    without a suffix gets SVG.

    Raises:
        InputError: "bad-suffix" unless the suffix is .svg, .png or .pdf.
    """
    path = path or Path(f"{plot.name}.svg")
    suffix = path.suffix or (".svg" if is_stream(path) else "")
    if suffix not in SUFFIXES:
        raise InputError(
            "bad-suffix", f"{path}: the file name must end in one of {', '.join(SUFFIXES)}"
        )
    with mpl.rc_context({**_STYLE, "svg.hashsalt": plot.name}):
        figure = Figure(figsize=plot.size, layout="constrained")
        _paint_figure(figure, plot.paint)
        if plot.note:
            note = textwrap.fill(plot.note, int(17 * plot.size.width_in))
            figure.supxlabel(note, fontsize=7, color=MUTED)
        with output_file(path) as file:
            figure.savefig(file, format=suffix[1:], dpi=PIXELS_PER_INCH)
    return path


class TimeAxis(NamedTuple):
    """A plot's time axis, which counts seconds, minutes, hours or days since the run began."""

    start: Instant
    unit_ns: Duration
    unit: str

    @classmethod
    def of(cls, start: Instant, finish: Instant) -> TimeAxis:
        """Return an axis whose unit suits a run from `start` to `finish`."""
        if finish - start > 4 * DAY:
            return cls(start, DAY, "days")
        for unit_ns, unit in ((HOUR, "h"), (MINUTE, "min")):
            if finish - start > 10 * unit_ns:
                return cls(start, unit_ns, unit)
        return cls(start, SECOND, "s")

    def after(self, at: Instant) -> float:
        """Convert an instant to the time since the start, in this axis's unit."""
        return (at - self.start) / self.unit_ns


def fits_as_vectors(count: int) -> bool:
    """Return whether `count` marks are few enough to draw as vectors instead of rasterizing."""
    return count <= POINTS_MAX


def height_for_rows(count: int) -> float:
    """Return a suitable height in inches for a plot with `count` rows."""
    return min(11.0, max(HEIGHT_IN, 0.9 + 0.19 * count))


def legend(axes: Axes, columns: int = 3) -> None:
    """Add a legend above the axes, where it hides no data."""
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
    """Return a colour map from nearly transparent to solid blue, for light and dark pages."""
    colour = to_rgb(BLUE)
    steps = [(*colour, 0.12 + 0.88 * step / (count - 1)) for step in range(count)]
    return ListedColormap(steps)
