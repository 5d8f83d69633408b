"""Draws publication figures: one column wide, legible in greyscale, with embedded fonts.

A `PaperFigure` can be saved as PDF, SVG or PNG. `draw_distributions` and `draw_series` draw the
CDFs and time series that most papers need. matplotlib takes a second to import, so it is imported
only when a figure is saved.
"""

from __future__ import annotations

import base64
import html
import io
import math
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeAlias

import numpy as np

from meshd.host.adapters.atomic_file import write_atomically
from meshd.orbits.contacts.trajectory import FloatArray
from protocols.errors import InputError
from sim.report.units import format_number

Axes: TypeAlias = Any
"""A matplotlib `Axes` object, typed as `Any` because matplotlib is not type-checked here."""

COLUMN_IN = 3.33
"""Width of one column in ACM's two-column format, in inches. It also fits IEEE's."""

PAGE_IN = 7.0
"""Width of both columns in ACM's two-column format, in inches. It also fits IEEE's."""

COLOURS = ("#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9", "#000000")
"""Line colours from the Okabe-Ito palette, which colour-blind readers can distinguish."""
DASHES = ("-", "--", "-.", ":")
"""Dash patterns that keep lines distinguishable in greyscale."""

GREY = "#777777"
"""Colour of annotations and reference lines."""

FONT = "STIXGeneral"
"""Font of all text in a figure. It resembles Times and ships with matplotlib."""

CONFIDENCE = 0.95
"""Confidence level of the bands around a CDF."""

CURVE_POINTS = 600
"""Number of quantiles at which a CDF is drawn."""

OUTLIER_SHARE_MAX = 0.05
"""Largest fraction of the values that may be cut off an axis as outliers."""

_UNITS = {unit: unit for unit in ("s", "ms", "ns", "km", "bytes")} | {
    "us": "µs",
    "mbps": "Mb/s",
    "gbps": "Gb/s",
    "deg": "°",
}
"""Unit symbol for each unit word that can occur in a column name."""

_STYLE: Any = {
    "text.parse_math": False,  # names may have dollar signs
    "font.family": FONT,
    "font.size": 9,
    "axes.titlesize": 9,
    "axes.linewidth": 0.6,
    "axes.grid": True,
    "axes.axisbelow": True,
    "axes.spines.top": False,
    "axes.spines.right": False,
    "axes.formatter.useoffset": False,
    "axes.formatter.limits": (-5, 9),
    "grid.color": "#e4e4e4",
    "grid.linewidth": 0.5,
    "xtick.labelsize": 8,
    "ytick.labelsize": 8,
    "legend.fontsize": 8,
    "legend.frameon": False,
    "lines.linewidth": 1.2,
    "pdf.fonttype": 42,  # TrueType: publishers refuse the default, Type 3
    "svg.fonttype": "none",
    "svg.hashsalt": "meshd",
}
"""The matplotlib settings (rcParams) for publication figures."""

_NO_DATE: dict[str, Any] = {".pdf": {"CreationDate": None}, ".svg": {"Date": None}, ".png": {}}
"""Metadata for each supported file suffix. It omits the date, to make files reproducible."""


@dataclass(frozen=True, slots=True)
class PaperFigure:
    """A publication figure, defined by a function `paint` that draws on matplotlib axes.

    Its size is in inches. The same data always produces byte-identical files.
    """

    paint: Callable[[Axes], None]
    width_in: float = COLUMN_IN
    height_in: float = 2.1

    def save(self, *paths: str | Path) -> None:
        """Write the figure to each path, as PDF, SVG or PNG according to its suffix.

        Raises:
            MeshError: "bad-suffix" for any other suffix; "unwritable-file" if writing fails.
        """
        import matplotlib as mpl
        from matplotlib.figure import Figure

        with mpl.rc_context(_STYLE):
            figure = Figure(figsize=(self.width_in, self.height_in), layout="constrained")
            self.paint(figure.add_subplot())
            for path in map(Path, paths):
                suffix = path.suffix.lower()
                out = io.BytesIO()
                if suffix not in _NO_DATE:
                    message = f"{path}: the file name must end in one of {', '.join(_NO_DATE)}"
                    raise InputError("bad-suffix", message)
                figure.savefig(out, format=suffix[1:], dpi=300, metadata=_NO_DATE[suffix])
                data = _with_font(out.getvalue()) if suffix == ".svg" else out.getvalue()
                write_atomically(path, data, 0o644)


def _with_font(svg: bytes) -> bytes:
    """Embed the glyphs that an SVG's text uses, because matplotlib only names the font."""
    from fontTools import subset, ttLib  # type: ignore[import-untyped]
    from matplotlib.font_manager import findfont

    text = svg.decode()
    font = ttLib.TTFont(str(findfont(FONT)), recalcTimestamp=False)
    options = subset.Options(name_IDs=["*"], layout_features=["kern"])  # names hold the licence
    options.drop_tables.append("FFTM")
    subsetter = subset.Subsetter(options)
    out = io.BytesIO()
    subsetter.populate(text=html.unescape("".join(re.findall(r">([^<]*)</text>", text))))
    subsetter.subset(font)
    font.save(out)
    source = f"url(data:font/ttf;base64,{base64.b64encode(out.getvalue()).decode()})"
    face = f"<defs><style>@font-face {{font-family: '{FONT}'; src: {source}}}</style>"
    return text.replace("<defs>", face, 1).encode()


def line_style(number: int) -> dict[str, str]:
    """Return the colour and dash pattern for the n-th line of a figure, counting from 0."""
    return {"color": COLOURS[number % len(COLOURS)], "linestyle": DASHES[number % len(DASHES)]}


def add_legend(axes: Axes) -> None:
    """Add a legend above the axes, where it hides no data, in as many columns as fit."""
    handles, labels = axes.get_legend_handles_labels()
    if labels:
        entry_in = 0.42 + 0.052 * max(map(len, labels))
        columns = max(1, int(axes.figure.get_figwidth() / entry_in))
        spacing = {"handlelength": 1.9, "columnspacing": 1.0, "handletextpad": 0.4}
        axes.figure.legend(
            handles, labels, loc="outside upper center", ncols=columns, borderpad=0, **spacing
        )


# --- distributions --------------------------------------------------------------------------------


def draw_distributions(
    axes: Axes,
    runs: Mapping[str, Sequence[FloatArray]],
    label: str,
    *,
    bands: bool = True,
    whole: bool = False,
) -> None:
    """Draw one CDF per named set of runs, with a 95 % confidence band.

    Args:
        runs: The arrays of values for each curve, one array per run. NaN values are ignored.
        label: Label of the x axis.
        bands: Draw confidence bands. Pass False if the values are a whole population, not a sample.
        whole: Extend the x axis to the largest value, instead of cutting off outliers.
    """
    known = {
        name: kept
        for name, each in runs.items()
        if (kept := [np.sort(run[~np.isnan(run)]) for run in each if not np.isnan(run).all()])
    }
    axes.set(xlabel=label, ylabel="CDF", ylim=(0, 1.02))
    if not known:
        return
    pooled = [np.concatenate(each) for each in known.values()]
    least = min(float(values.min()) for values in pooled)
    limit = max(map(np.max, pooled)) if whole else _note_outliers(axes, pooled)
    for number, (name, each) in enumerate(known.items()):
        steps = np.quantile(pooled[number], np.linspace(0, 1, CURVE_POINTS), method="inverted_cdf")
        x = np.unique([np.nextafter(steps[0], -np.inf), *steps[steps <= limit], limit])
        share, low, high = cdf_with_band(each, x)
        style = line_style(number)
        axes.step(x, share, where="post", label=name, **style)
        if bands:
            axes.fill_between(x, low, high, step="post", color=style["color"], alpha=0.2, lw=0)
    margin = 0.02 * (limit - least) or 0.5
    axes.set_xlim(least - margin, limit + margin)
    if all((values == values.round()).all() for values in pooled):
        axes.locator_params("x", integer=True)
    add_legend(axes)


def cdf_with_band(runs: Sequence[FloatArray], x: FloatArray) -> tuple[FloatArray, ...]:
    """Return the empirical CDF at each `x`, and the lower and upper 95 % confidence bounds.

    Each run's values must be sorted. With several runs, the result is the mean of their CDFs with a
    Student's t interval, because values within a run are correlated. A single run gets the
    Dvoretzky-Kiefer-Wolfowitz band, which assumes independent values.
    """
    from scipy.special import stdtrit

    shares = np.array([np.searchsorted(run, x, side="right") / run.size for run in runs])
    mean = shares.mean(axis=0)
    count = len(runs)
    if count == 1:
        half = math.sqrt(math.log(2 / (1 - CONFIDENCE)) / (2 * runs[0].size))
    else:
        quantile = stdtrit(count - 1, (1 + CONFIDENCE) / 2)
        half = quantile * shares.std(axis=0, ddof=1) / math.sqrt(count)
    return mean, np.maximum(mean - half, 0), np.minimum(mean + half, 1)


def axis_limit(values: FloatArray) -> float:
    """Return the largest value that an axis should show, excluding extreme outliers.

    Up to 5 % of the values are excluded if they would squeeze the rest into a third of the axis.
    Typical outliers are the first packets of a run, which wait for links to come up.
    """
    least = values.min()
    bulk = np.quantile(values, 1 - OUTLIER_SHARE_MAX, method="higher")
    reach = 3 * (bulk - least) or abs(bulk) or np.inf
    return float(values[values <= least + reach].max())


def _note_outliers(axes: Axes, sets: Sequence[FloatArray]) -> float:
    """Return the upper limit for an axis, and note above the plot how many values exceed it."""
    limit = max(map(axis_limit, sets))
    values = np.concatenate(sets)
    if beyond := int((values > limit).sum()):
        percent = 100 * beyond / values.size
        most = format_number(float(values.max()))
        note = f"{percent:.2g}% beyond the axis, up to {most}"
        axes.set_title(note, loc="right", fontsize=7, color=GREY, pad=2)
    return limit


def draw_intervals(axes: Axes, lines: Mapping[str, Mapping[Any, Any]]) -> None:
    """Draw named lines of medians with error bars.

    Args:
        lines: The points of each line, as a mapping from x to an object with `median`, `low` and
            `high`.
    """
    for number, (name, points) in enumerate(lines.items()):
        rows = [(each.median, each.low, each.high) for each in points.values()]
        median, low, high = np.array(rows, dtype=np.float64).T
        style = {**line_style(number), "marker": "osD^v"[number % 5], "ms": 3, "capsize": 2}
        axes.errorbar(list(points), median, (median - low, high - median), label=name, **style)
    add_legend(axes)


def axis_label(column: str) -> str:
    """Turn a column name into an axis label: `latency_ms_p50` becomes `Latency p50 (ms)`."""
    words = column.split("_")
    units = [_UNITS[word] for word in words[1:] if word in _UNITS]
    text = " ".join("RTT" if word == "rtt" else word for word in words if word not in _UNITS)
    return text[:1].upper() + text[1:] + "".join(f" ({unit})" for unit in units)


# --- over time ------------------------------------------------------------------------------------


def draw_series(
    axes: Axes, series: Mapping[str, tuple[FloatArray, FloatArray]], label: str, **style: Any
) -> None:
    """Draw named time series, with extreme outliers cut off the y axis.

    Args:
        series: The (seconds, values) arrays of each line. A NaN value leaves a gap.
        label: Label of the y axis.
        style: Extra arguments for matplotlib's `plot`.
    """
    last_s = max(float(seconds.max(initial=0)) for seconds, _ in series.values())
    unit_s, unit = (3600, "h") if last_s > 36_000 else (60, "min") if last_s > 600 else (1, "s")
    for number, (name, (seconds, values)) in enumerate(series.items()):
        if style.get("drawstyle") == "steps-post" and seconds.size > 1:  # draw the last step too
            seconds = np.append(seconds, 2 * seconds[-1] - seconds[-2])
            values = np.append(values, values[-1])
        if not np.isnan(values).all():
            axes.plot(seconds / unit_s, values, label=name, **line_style(number), **style)
    known = [values[~np.isnan(values)] for _, values in series.values()]
    if known := [values for values in known if values.size]:
        least = min(map(np.min, known))
        limit = _note_outliers(axes, known)
        margin = max(0.06 * (limit - least), 0.01 * abs(limit)) or 1
        axes.set_ylim(least - margin, limit + margin)
    axes.set(xlabel=f"Time ({unit})", ylabel=label)
    axes.margins(x=0)
    add_legend(axes)


# --- maps -----------------------------------------------------------------------------------------


def draw_land(axes: Axes) -> None:
    """Draw the continents, and set the axes to longitude and latitude in degrees."""
    from matplotlib.collections import PolyCollection

    from sim.report.map_plot import land

    axes.add_collection(PolyCollection(land(), facecolors="#e6e6e6", edgecolors="none", zorder=0))
    axes.set(xlim=(-180, 180), ylim=(-90, 90), aspect="equal", xticks=[], yticks=[])
    axes.spines[:].set(visible=True, color=GREY)


def draw_links(axes: Axes, a: FloatArray, b: FloatArray, **style: Any) -> Any:
    """Draw a line from each row of `a` to the same row of `b`, and return the collection.

    Rows are (longitude, latitude) in degrees. Each line takes the shorter way around the Earth.
    """
    from matplotlib.collections import LineCollection

    turn = np.zeros_like(a)
    turn[:, 0] = 360 * np.round((b[:, 0] - a[:, 0]) / 360)
    across = turn[:, 0] != 0  # drawn twice, once at each edge of the map
    lines = np.concatenate([np.stack([a, b - turn], 1), np.stack([a + turn, b], 1)[across]])
    for name, values in style.items():
        if isinstance(values, np.ndarray):  # a value per line, so repeat it for lines drawn twice
            style[name] = np.concatenate([values, values[across]])
    return axes.add_collection(LineCollection(list(lines), **style), autolim=False)
