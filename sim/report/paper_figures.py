"""Figures for a paper: as wide as a column, legible in grey, with their TrueType fonts embedded.

A `PaperFigure` is saved as PDF, SVG or PNG. `draw_distributions` and `draw_series` draw what most
papers show. matplotlib takes a second to import, so that waits until a figure is saved.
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

from meshd.adapters.atomic_file import write_atomically
from meshd.contacts.trajectory import FloatArray
from protocols.errors import InputError
from sim.report.units import format_number

Axes: TypeAlias = Any
"""matplotlib's Axes, which has no types."""

COLUMN_IN = 3.33
PAGE_IN = 7.0
"""The widths of ACM's two-column format. They fit IEEE's too."""

COLOURS = ("#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9", "#000000")
"""Of Okabe and Ito, which colour-blind readers tell apart."""
DASHES = ("-", "--", "-.", ":")
GREY = "#777777"

FONT = "STIXGeneral"
"""It looks like Times, and comes with matplotlib."""

CONFIDENCE = 0.95
CURVE_POINTS = 600
OUTLIER_SHARE_MAX = 0.05
"""An axis leaves out at most this share of the values."""

_UNITS = {unit: unit for unit in ("s", "ms", "ns", "km", "bytes")} | {
    "us": "µs",
    "mbps": "Mb/s",
    "gbps": "Gb/s",
    "deg": "°",
}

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
_NO_DATE: dict[str, Any] = {".pdf": {"CreationDate": None}, ".svg": {"Date": None}, ".png": {}}


@dataclass(frozen=True, slots=True)
class PaperFigure:
    """A figure that `paint` draws into matplotlib's axes. Equal data give equal files."""

    paint: Callable[[Axes], None]
    width_in: float = COLUMN_IN
    height_in: float = 2.1

    def save(self, *paths: str | Path) -> None:
        """Write it in the format of each suffix. Raises "bad-suffix" or "unwritable-file"."""
        import matplotlib as mpl
        from matplotlib.figure import Figure

        with mpl.rc_context(_STYLE):
            figure = Figure(figsize=(self.width_in, self.height_in), layout="constrained")
            self.paint(figure.add_subplot())
            for path in map(Path, paths):
                suffix = path.suffix.lower()
                out = io.BytesIO()
                if suffix not in _NO_DATE:
                    message = f"{path}: a figure is one of {', '.join(_NO_DATE)}"
                    raise InputError("bad-suffix", message)
                figure.savefig(out, format=suffix[1:], dpi=300, metadata=_NO_DATE[suffix])
                data = _with_font(out.getvalue()) if suffix == ".svg" else out.getvalue()
                write_atomically(path, data, 0o644)


def _with_font(svg: bytes) -> bytes:
    """matplotlib only names the font of an SVG: add the glyphs that its texts use."""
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
    """The colour and dashes of the n-th line of a figure."""
    return {"color": COLOURS[number % len(COLOURS)], "linestyle": DASHES[number % len(DASHES)]}


def add_legend(axes: Axes) -> None:
    """Above the axes, where it hides nothing, in as many columns as fit."""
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
    """The cumulative distribution of each named set of runs, with its 95 % band.

    Without `bands` the values are all that there are, not a sample. With `whole` the axis shows
    outliers too. NaN is no value.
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
    """The share of sorted values at or below each x, and the ends of its 95 % interval.

    Of several runs it is their mean with Student's interval, since values of one run depend on each
    other. One run has the band of Dvoretzky, Kiefer and Wolfowitz, which assumes that they do not.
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
    """The largest value to show: all, unless a few would squeeze the rest into a third of the axis.

    Such are the first packets of a run, which wait for links to come up.
    """
    least = values.min()
    bulk = np.quantile(values, 1 - OUTLIER_SHARE_MAX, method="higher")
    reach = 3 * (bulk - least) or abs(bulk) or np.inf
    return float(values[values <= least + reach].max())


def _note_outliers(axes: Axes, sets: Sequence[FloatArray]) -> float:
    """Say above the axes what they leave out; returns where they end."""
    limit = max(map(axis_limit, sets))
    values = np.concatenate(sets)
    if beyond := int((values > limit).sum()):
        percent = 100 * beyond / values.size
        most = format_number(float(values.max()))
        note = f"{percent:.2g}% beyond the axis, up to {most}"
        axes.set_title(note, loc="right", fontsize=7, color=GREY, pad=2)
    return limit


def draw_intervals(axes: Axes, lines: Mapping[str, Mapping[Any, Any]]) -> None:
    """Named lines, each with a `median` and its interval from `low` to `high` at each x."""
    for number, (name, points) in enumerate(lines.items()):
        rows = [(each.median, each.low, each.high) for each in points.values()]
        median, low, high = np.array(rows, dtype=np.float64).T
        style = {**line_style(number), "marker": "osD^v"[number % 5], "ms": 3, "capsize": 2}
        axes.errorbar(list(points), median, (median - low, high - median), label=name, **style)
    add_legend(axes)


def axis_label(column: str) -> str:
    """`Latency p50 (ms)` of `latency_ms_p50`."""
    words = column.split("_")
    units = [_UNITS[word] for word in words[1:] if word in _UNITS]
    text = " ".join("RTT" if word == "rtt" else word for word in words if word not in _UNITS)
    return text[:1].upper() + text[1:] + "".join(f" ({unit})" for unit in units)


# --- over time ------------------------------------------------------------------------------------


def draw_series(
    axes: Axes, series: Mapping[str, tuple[FloatArray, FloatArray]], label: str, **style: Any
) -> None:
    """Named lines of (seconds, values); NaN is a gap. The axis spares outliers."""
    last_s = max(float(seconds.max(initial=0)) for seconds, _ in series.values())
    unit_s, unit = (3600, "h") if last_s > 36_000 else (60, "min") if last_s > 600 else (1, "s")
    for number, (name, (seconds, values)) in enumerate(series.items()):
        if style.get("drawstyle") == "steps-post" and seconds.size > 1:  # the last step is as long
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
    """The continents, on axes of longitude and latitude."""
    from matplotlib.collections import PolyCollection

    from sim.report.map_plot import land

    axes.add_collection(PolyCollection(land(), facecolors="#e6e6e6", edgecolors="none", zorder=0))
    axes.set(xlim=(-180, 180), ylim=(-90, 90), aspect="equal", xticks=[], yticks=[])
    axes.spines[:].set(visible=True, color=GREY)


def draw_links(axes: Axes, a: FloatArray, b: FloatArray, **style: Any) -> Any:
    """Lines between rows of (longitude, latitude), the short way round; returns the collection."""
    from matplotlib.collections import LineCollection

    turn = np.zeros_like(a)
    turn[:, 0] = 360 * np.round((b[:, 0] - a[:, 0]) / 360)
    across = turn[:, 0] != 0  # drawn twice, once at each edge of the map
    lines = np.concatenate([np.stack([a, b - turn], 1), np.stack([a + turn, b], 1)[across]])
    for name, values in style.items():
        if isinstance(values, np.ndarray):  # one for each line
            style[name] = np.concatenate([values, values[across]])
    return axes.add_collection(LineCollection(list(lines), **style), autolim=False)
