"""Draws publication figures: one column wide, legible in greyscale, with embedded fonts.

A `PaperFigure` can be saved as PDF, SVG or PNG. `draw_distributions` and `draw_series` draw the
CDFs and time series that most papers need. matplotlib takes a second to import, so it is imported
only when a figure is saved.
"""

import base64
import html
import io
import re
import textwrap
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from math import inf, isfinite
from pathlib import Path
from typing import Any, TypeAlias

import numpy as np

from meshd.host.adapters.output_file import is_stream, write_file
from meshd.orbits.contacts.trajectory import FloatArray
from protocols.errors import InputError, NotFound
from sim.outcomes.durations import Durations
from sim.report.confidence import SEEDS_NEEDED, TOO_FEW_SEEDS, ConfidenceInterval, mean_band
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

CHARACTER_IN = 0.06
"""Width that is allowed for each character of a user's label, in inches."""

MARGIN_IN = 0.6
"""The part of a figure's width or height that the label of an axis cannot use, in inches."""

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

    def labelled(
        self,
        *,
        xlabel: str | None = None,
        ylabel: str | None = None,
        title: str | None = None,
        series: Mapping[str, str] | None = None,
    ) -> PaperFigure:
        """Return a copy of the figure with other labels, which are plain text and not TeX.

        Args:
            xlabel: The label of the x axis. None keeps it, and "" removes it.
            ylabel: The same for the y axis.
            title: A title above the figure.
            series: New names for entries of the legend, by their present names. If there is no
                such entry, `save` raises `NotFound` with the code "no-figure".
        """

        def paint(axes: Axes) -> None:
            self.paint(axes)
            _rename_series(axes, series or {})
            if xlabel is not None:
                axes.set_xlabel(_wrapped(xlabel, axes.figure.get_figwidth() - MARGIN_IN))
            if ylabel is not None:
                axes.set_ylabel(_wrapped(ylabel, axes.figure.get_figheight() - MARGIN_IN))
            if title:
                _add_title(axes, title)

        return replace(self, paint=paint)

    def save(self, *paths: str | Path) -> None:
        """Write the figure to each path, as PDF, SVG or PNG according to its suffix.

        A pipe or device without a suffix gets SVG.

        Raises:
            MeshError: "bad-suffix" for any other suffix; "unwritable-file" if writing fails.
        """
        import matplotlib as mpl
        from matplotlib.figure import Figure

        with mpl.rc_context(_STYLE):
            figure = Figure(figsize=(self.width_in, self.height_in), layout="constrained")
            self.paint(figure.add_subplot())
            for path in map(Path, paths):
                suffix = path.suffix.lower() or (".svg" if is_stream(path) else "")
                out = io.BytesIO()
                if suffix not in _NO_DATE:
                    message = f"{path}: the file name must end in one of {', '.join(_NO_DATE)}"
                    raise InputError("bad-suffix", message)
                figure.savefig(out, format=suffix[1:], dpi=300, metadata=_NO_DATE[suffix])
                data = _with_font(out.getvalue()) if suffix == ".svg" else out.getvalue()
                write_file(path, [data])


def _rename_series(axes: Axes, names: Mapping[str, str]) -> None:
    """Rename entries of the legend, keeping their counts of failures, and lay it out again."""
    handles, labels = axes.get_legend_handles_labels()
    renamed = list(labels)
    for old, new in names.items():
        found = [n for n, label in enumerate(labels) if label == old] or [
            n for n, label in enumerate(labels) if label.startswith(f"{old} (")
        ]
        if not found:
            present = ", ".join(map(repr, labels)) or "none, since it has no legend"
            raise NotFound("no-figure", f"no series is called {old!r}; the figure has {present}")
        for number in found:
            renamed[number] = new + labels[number].removeprefix(old)
    if names:
        for legend in filter(None, (*axes.figure.legends, axes.get_legend())):
            legend.remove()
        _draw_legend(axes, handles, renamed)


def _wrapped(text: str, room_in: float) -> str:
    """Break a text into lines that fit. matplotlib's own wrapping takes dollar signs for TeX."""
    width = max(1, int(room_in / CHARACTER_IN))
    return "\n".join(textwrap.fill(line, width) for line in text.splitlines())


def _add_title(axes: Axes, title: str) -> None:
    """Put a title above the axes and the legend.

    matplotlib would draw a figure's title and its legend on top of each other.
    """
    figure = axes.figure
    title = _wrapped(title, figure.get_figwidth())
    if figure.legends:
        figure.legends[0].set_title(title)
        figure.legends[0].get_title().set_multialignment("center")
    else:
        figure.suptitle(title, fontsize="medium")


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
    _draw_legend(axes, *axes.get_legend_handles_labels())


def _draw_legend(axes: Axes, handles: Sequence[Any], labels: Sequence[str]) -> None:
    if labels:
        entry_in = 0.42 + 0.052 * max(map(len, labels))
        columns = max(1, int(axes.figure.get_figwidth() / entry_in))
        spacing = {"handlelength": 1.9, "columnspacing": 1.0, "handletextpad": 0.4}
        axes.figure.legend(
            handles, labels, loc="outside upper center", ncols=columns, borderpad=0, **spacing
        )


def add_note(axes: Axes, text: str) -> None:
    """Add a line to the small print above the axes."""
    lines = filter(None, (axes.get_title("right"), text))
    axes.set_title("\n".join(lines), loc="right", fontsize=7, color=GREY, pad=4)


# --- distributions --------------------------------------------------------------------------------


def draw_distributions(
    axes: Axes,
    runs: Mapping[str, Sequence[FloatArray | Durations]],
    label: str,
    *,
    bands: bool = True,
    whole: bool = False,
) -> None:
    """Draw one CDF per named set of runs: the mean of their CDFs, with a 95 % confidence band.

    A curve ends below 1 if items have failed or are unfinished, and the figure counts these.

    Args:
        runs: The values for each curve, run by run. In an array, NaN is ignored, and an infinite
            value counts as failed.
        label: Label of the x axis.
        bands: Draw confidence bands. Pass False if the values are a whole population, not a sample.
        whole: Extend the x axis to the largest value, instead of cutting off outliers.
    """
    known = {
        name: kept
        for name, each in runs.items()
        if (kept := list(filter(len, map(_durations, each))))
    }
    axes.set(xlabel=label, ylabel="CDF", ylim=(0, 1.02))
    if not known:
        return
    pooled = [np.concatenate([run.finished for run in each]) for each in known.values()]
    filled = [values for values in pooled if values.size] or [np.array([0.0, 1.0])]
    total = sum(len(run) for each in known.values() for run in each)
    least = min(float(values.min()) for values in filled)
    limit = max(map(np.max, filled)) if whole else _note_outliers(axes, filled, total)
    margin = 0.02 * (limit - least) or 0.5
    for number, (name, each) in enumerate(known.items()):
        x = _steps(pooled[number], least, limit, limit + margin)
        style = line_style(number)
        shortfall = _shortfall(each)
        title = f"{name} ({shortfall})" if name and shortfall else name
        axes.step(x, mean_cdf(each, x), where="post", label=title, **style)
        if bands and len(each) >= SEEDS_NEEDED:
            low, high = cdf_band(each, x)
            axes.fill_between(x, low, high, step="post", color=style["color"], alpha=0.2, lw=0)
        if shortfall and not name:
            add_note(axes, shortfall)
    if bands and min(map(len, known.values())) < SEEDS_NEEDED:
        add_note(axes, TOO_FEW_SEEDS)
    axes.set_xlim(least - margin, limit + margin)
    if all((values == values.round()).all() for values in filled):
        axes.locator_params("x", integer=True)
    add_legend(axes)


def _durations(run: FloatArray | Durations) -> Durations:
    if isinstance(run, Durations):
        return run
    return Durations(np.sort(run[run < inf]), np.empty(0), int((run == inf).sum()))


def _steps(values: FloatArray, least: float, limit: float, edge: float) -> FloatArray:
    """Return the places, up to `limit` and then `edge`, at which to evaluate the values' CDF."""
    if not values.size:
        return np.array([least, edge])
    steps = np.quantile(values, np.linspace(0, 1, CURVE_POINTS), method="inverted_cdf")
    return np.unique([np.nextafter(steps[0], -inf), *steps[steps <= limit], limit, edge])


def _shortfall(runs: Sequence[Durations]) -> str:
    """Count the items that did not finish, as in "3 failed, 1 unfinished of 20"; "" if none."""
    counts = {
        "failed": sum(run.failed for run in runs),
        "unfinished": sum(len(run.unfinished) for run in runs),
    }
    text = ", ".join(f"{count:,} {word}" for word, count in counts.items() if count)
    return text and f"{text} of {sum(map(len, runs)):,}"


def mean_cdf(runs: Sequence[Durations], x: FloatArray) -> FloatArray:
    """Return the mean over the runs of the share of items that finish within each `x`."""
    curves = (run.curve() for run in runs)
    shares = [np.append(0, share)[np.searchsorted(times, x, "right")] for times, share in curves]
    return np.asarray(np.mean(shares, axis=0))


def cdf_band(runs: Sequence[Durations], x: FloatArray) -> tuple[FloatArray, FloatArray]:
    """Return a pointwise 95 % confidence band for `mean_cdf`.

    Each run is one observation, because the values within a run are correlated. The band allows an
    unfinished item to finish at any time after its age, or never.
    """
    sizes = np.array([[len(run)] for run in runs])
    finished = np.array([np.searchsorted(run.finished, x, "right") for run in runs])
    possible = np.array([np.searchsorted(run.unfinished, x, "right") for run in runs])
    return mean_band(finished / sizes, (finished + possible) / sizes)


def axis_limit(values: FloatArray) -> float:
    """Return the largest value that an axis should show, excluding extreme outliers.

    Up to 5 % of the values are excluded if they would squeeze the rest into a third of the axis.
    Typical outliers are the first packets of a run, which wait for links to come up.
    """
    least = values.min()
    bulk = np.quantile(values, 1 - OUTLIER_SHARE_MAX, method="higher")
    reach = 3 * (bulk - least) or abs(bulk) or np.inf
    return float(values[values <= least + reach].max())


def _note_outliers(axes: Axes, sets: Sequence[FloatArray], total: int = 0) -> float:
    """Return the upper limit for an axis, and note above the plot how many values exceed it.

    Args:
        total: Number of all items, if some of them have no value.
    """
    limit = max(map(axis_limit, sets))
    values = np.concatenate(sets)
    if beyond := int((values > limit).sum()):
        percent = 100 * beyond / (total or values.size)
        add_note(axes, f"{percent:.2g}% beyond the axis, up to {format_number(values.max())}")
    return limit


# --- medians over seeds ---------------------------------------------------------------------------


def draw_intervals(axes: Axes, lines: Mapping[str, Mapping[Any, ConfidenceInterval]]) -> None:
    """Draw named lines of medians with error bars. Each line maps x to a median."""
    for number, (name, points) in enumerate(lines.items()):
        marker = "osD^v"[number % 5]
        draw_medians(axes, points, **line_style(number), label=name, marker=marker, markersize=3)
    if any(each.seeds_needed for points in lines.values() for each in points.values()):
        add_note(axes, TOO_FEW_SEEDS)
    add_legend(axes)


def draw_medians(axes: Axes, points: Mapping[Any, ConfidenceInterval], **style: Any) -> None:
    """Draw one line of medians with error bars.

    An infinite median is a cross on the upper edge, and an unbounded interval is an arrow to the
    edge. A label marks a median that is only a bound, and counts the seeds without an exact value.

    Args:
        style: Arguments for matplotlib's `plot`, which must include `color`.
    """
    colour = style["color"]
    edge = axes.get_xaxis_transform()
    medians = np.array([each.median for each in points.values()], dtype=np.float64)
    axes.plot(list(points), np.where(np.isfinite(medians), medians, np.nan), **style)
    for x, each, median in zip(
        axes.convert_xunits(list(points)), points.values(), medians, strict=True
    ):
        axes.update_datalim([(x, 0)], updatey=False)
        ends = [end for end in (each.low, median, each.high) if end is not None and isfinite(end)]
        if each.low is not None and ends:
            caps = [index for index, end in enumerate(ends) if end in (each.low, each.high)]
            axes.plot([x] * len(ends), ends, "_-", markevery=caps, color=colour, lw=1)
        for end in (each.low, each.high):
            if ends and end is not None and not isfinite(end):
                arrow = {"arrowstyle": "->", "color": colour, "shrinkA": 0, "shrinkB": 0}
                axes.annotate("", (x, end > 0), (x, ends[0]), edge, "data", arrowprops=arrow)
        if np.isinf(median):
            axes.plot(x, float(median > 0), "x", color=colour, transform=edge, clip_on=False)
        _label_median(axes, x, each, colour)
    if any(each.infinite for each in points.values()):
        axes.set_ymargin(0.25)  # so that the edge is not mistaken for the largest value
    axes.autoscale_view()


def _label_median(axes: Axes, x: float, interval: ConfidenceInterval, colour: str) -> None:
    """Write beside a median whether it is a bound, and how many seeds have no exact value."""
    median = -inf if interval.median is None else interval.median
    words = [f"median {interval.median_text()}"] if interval.bound or median == inf else []
    if text := "\n".join(filter(None, [*words, *interval.seeds_text().split(", ")])):
        system = "data" if isfinite(median) else axes.get_xaxis_transform()
        place = (x, median if isfinite(median) else float(median > 0))
        lines = sum(len(each.get_text().splitlines()) for each in axes.texts if each.xy == place)
        sign, side = (1, "bottom") if median == -inf else (-1, "top")
        offset = (5, sign * (2 + 10 * lines))
        axes.annotate(text, place, offset, system, "offset points", size=6.5, c=colour, va=side)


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
