"""Access to the results of runs, sweeps and studies as pandas DataFrames and publication figures.

    from sim import results

    run = results.load("runs/quickstart-heap-1")
    run.packets.latency_ms.describe()
    run.cdf("latency_ms").save("latency.pdf")

This module needs pandas, which is installed with the optional extra `research`.
"""

from __future__ import annotations

import sys
import warnings
from collections.abc import Iterator
from functools import cached_property
from pathlib import Path
from typing import Any, TypeAlias

import numpy as np

from meshd.base.escaping import for_sheet
from meshd.base.names import not_found
from protocols.errors import InputError, NotFound
from sim.report.paper_figures import (
    COLUMN_IN,
    PAGE_IN,
    Axes,
    PaperFigure,
    axis_label,
    draw_distributions,
    draw_intervals,
)
from sim.report.run_folder import RESULT_FILE, RunRecord, read_record
from sim.report.study_folder import STUDY_FILE, read_study
from sim.sweep.bootstrap import median_interval
from sim.sweep.folder import PLAN
from sim.sweep.summary import read_sweep, require_runs

__all__ = ["COLUMN_IN", "PAGE_IN", "PaperFigure", "Results", "load"]

Frame: TypeAlias = Any
"""A pandas DataFrame, typed as `Any` because pandas is optional."""

_RUN = ("run", "scenario", "driver", "seed")
"""The columns that are added to every table to identify the run of each row."""

_TEXTS = ("source", "destination", "target", "from", "to", "node", "holder", "subject", "terminal")
"""The columns that are always read as strings, so that a station may be called "7" or "NA"."""


def load(*folders: str | Path) -> Results:
    """Load all runs and studies in the given folders and their subfolders.

    Args:
        folders: One or more output folders of runs, sweeps or studies. `~` is expanded.

    Returns:
        The combined results. Their tables are read on first use.

    Raises:
        InputError: "no-run" if no folder is given or a folder has no results; "bad-run" if a run is
            damaged; "pandas-missing" if pandas is not installed.
    """
    _pandas()
    found = [path for folder in folders for path in _folders_in(Path(folder).expanduser())]
    if not found:
        raise InputError("no-run", "name the folder of a run, a sweep or a study")
    return Results(tuple(dict.fromkeys(found)))


def _folders_in(folder: Path) -> Iterator[Path]:
    if (folder / PLAN).is_file():  # skip any runs that an earlier sweep left here
        yield from require_runs(read_sweep(folder), folder).folders
        return
    files = sorted([*folder.rglob(RESULT_FILE), *folder.rglob(STUDY_FILE)])
    if not files:
        read_record(folder)  # raises "no-run"
    for file in files:
        is_incomplete = file.name == RESULT_FILE and read_record(file.parent).incomplete
        is_wanted = not is_incomplete or file.parent == folder
        if is_incomplete:
            fate = "its figures cover only a part" if is_wanted else "it is left out"
            warnings.warn(f"the run {file.parent} ended early, so {fate}", stacklevel=4)
        if is_wanted:
            yield file.parent


def _pandas() -> Any:
    try:
        import pandas
    except ImportError:
        message = (
            "loading results needs pandas, from the extra [research]: "
            f"{sys.executable} -m pip install pandas"
        )
        raise InputError("pandas-missing", message) from None
    return pandas


class Results:
    """The tables of one or more runs or studies, as pandas DataFrames. `load` creates it.

    Each table is an attribute: `packets`, `samples`, `jobs`, or a table that a study has written.
    Every row of a run has extra columns that identify the run: `run` (its folder), `scenario`,
    `driver`, `seed`, and one column for each key that was changed with `--set`. The rows of a study
    have `run` and `study` instead.
    """

    def __init__(self, folders: tuple[Path, ...]) -> None:
        self.folders = folders
        """The folder of each loaded run or study."""
        self._frames: dict[str, Frame] = {}

    def __repr__(self) -> str:
        return f"<Results of {len(self.folders)} folders: runs, {', '.join(self.tables)}>"

    def __dir__(self) -> list[str]:
        return [*super().__dir__(), *self.tables]

    def __getattr__(self, name: str) -> Frame:
        if name.startswith("_") or name == "folders":
            raise AttributeError(name)
        try:
            return self.table(name)
        except NotFound as error:
            raise AttributeError(error.message) from None

    @cached_property
    def tables(self) -> tuple[str, ...]:
        """The sorted names of the tables that exist in at least one of the folders."""
        return tuple(sorted({file.stem for path in self.folders for file in path.glob("*.csv")}))

    @cached_property
    def runs(self) -> Frame:
        """A DataFrame with one row per run: its labels, its metrics, and the column `met`.

        `met` is true if all expectations and claims of the run held.

        Raises:
            InputError: "bad-run" if a run is damaged.
        """
        rows = [
            {**self._labels[path], **({"met": record.met, **record.metrics} if record else {})}
            for path, record in self._records.items()
        ]
        return _pandas().DataFrame(rows)

    def table(self, name: str) -> Frame:
        """Return one table, concatenated over all folders that have it.

        Args:
            name: One of `tables`, such as "packets".

        Returns:
            A DataFrame with the columns that identify each row's run. It is cached, not copied.

        Raises:
            NotFound: "no-table" if no folder has this table.
            InputError: "bad-run" if a file is damaged.
        """
        if name not in self.tables:
            raise not_found("no-table", "table", name, ("runs", *self.tables))
        if name not in self._frames:
            files = (path / f"{name}.csv" for path in self.folders)
            parts = [_read(f).assign(**self._labels[f.parent]) for f in files if f.is_file()]
            filled = [part for part in parts if len(part)] or parts[:1]
            self._frames[name] = _pandas().concat(filled, ignore_index=True)
        return self._frames[name]

    def cdf(self, column: str, *, by: str | None = None, after_s: float = 0.0) -> PaperFigure:
        """Plot the cumulative distribution of a column, with a 95 % confidence band for runs.

        Args:
            column: A numeric column of any table, such as "latency_ms", or a metric in `samples`.
            by: A column with one curve for each of its values. By default there is one curve for
                each combination of the settings in which the runs differ.
            after_s: Warm-up time in seconds. Rows from before this time are left out.

        Returns:
            A figure, whose `save` method writes PDF, SVG or PNG files.

        Raises:
            NotFound: "no-figure" if `column` or `by` is unknown, or there are no values to plot.
        """
        frame, values = self._rows_with(column)
        clock = next((name for name in ("sent_after_s", "after_s") if name in frame), None)
        frame = frame[frame[clock] >= after_s] if clock else frame
        curves = {
            label: [run[values].to_numpy(float) for _, run in group.groupby("run", sort=False)]
            for label, group in self._groups(frame, by)
        }
        if all(np.isnan(run).all() for runs in curves.values() for run in runs):
            raise NotFound("no-figure", f"{column} was never measured from {after_s:g} s on")
        is_sample = any(self._records.values())  # a study is exhaustive, not a random sample
        label = axis_label(column)
        return PaperFigure(lambda axes: draw_distributions(axes, curves, label, bands=is_sample))

    def sweep(self, metric: str, *, x: str | None = None) -> PaperFigure:
        """Plot a metric's median over seeds, with its 95 % confidence interval, against a setting.

        There is one line for each combination of the other settings in which the runs differ.

        Args:
            metric: A column of `runs`, such as "latency_ms_p50".
            x: The key on the x axis, such as "link.loss". The default is the first setting in which
                the runs differ.

        Returns:
            A figure, whose `save` method writes PDF, SVG or PNG files.

        Raises:
            NotFound: "no-figure" if `metric` or `x` is not a column of `runs`.
        """
        x = x or next(iter(self._settings), "scenario")
        for name in (metric, x):
            if name not in self.runs:
                raise not_found("no-figure", "metric or key", name, self.runs.columns)
        lines = {
            label: {key: median_interval(runs[metric].tolist()) for key, runs in group.groupby(x)}
            for label, group in self._groups(self.runs, None, without=x)
        }

        def paint(axes: Axes) -> None:
            draw_intervals(axes, lines)
            axes.set(xlabel=x, ylabel=axis_label(metric))

        return PaperFigure(paint)

    @cached_property
    def _records(self) -> dict[Path, RunRecord | None]:
        """The saved record of the run in each folder, or None if the folder holds a study."""
        return {p: None if (p / STUDY_FILE).is_file() else read_record(p) for p in self.folders}

    @cached_property
    def _labels(self) -> dict[Path, dict[str, Any]]:
        labels: dict[Path, dict[str, Any]] = {}
        for path, record in self._records.items():
            if record is None:
                labels[path] = {"run": str(path), "study": read_study(path).study}
                continue
            own = dict(
                zip(_RUN, (str(path), record.scenario, record.driver, record.seed), strict=True)
            )
            labels[path] = own | {key: _number_or_text(value) for key, value in record.changes}
        return labels

    @cached_property
    def _settings(self) -> list[str]:
        """The label columns, other than the seed, whose values differ between the runs."""
        labels = _pandas().DataFrame(list(self._labels.values()))
        if not all(self._records.values()):
            return ["run"] if len(labels) > 1 else []
        keys = labels.columns.drop(["run", "seed"])
        return [key for key in keys if labels[key].nunique(dropna=False) > 1]

    def _groups(self, frame: Frame, by: str | None, without: str = "") -> list[tuple[str, Frame]]:
        if by is not None and by not in frame:
            raise not_found("no-figure", "column", by, frame.columns)
        keys = [by] if by else [key for key in self._settings if key != without]
        if not keys:
            return [("", frame)]
        groups = frame.groupby(keys, dropna=False)
        return [(", ".join(map(_label, keys, values)), group) for values, group in groups]

    def _rows_with(self, column: str) -> tuple[Frame, str]:
        """Find a numeric column or a sampled metric in the tables, searching `packets` first.

        Returns:
            The rows that have it, and the name of the column that holds its values.
        """
        known: list[str] = []
        for name in sorted(self.tables, key=lambda name: name != "packets"):
            frame = self.table(name)
            if name == "samples" and (frame.metric == column).any():
                return frame[frame.metric == column], "value"
            known += frame.metric.unique().tolist() if name == "samples" else []
            known += frame.select_dtypes("number").columns.tolist()
            if column in known:
                return frame, column
        raise not_found("no-figure", "column or metric", column, dict.fromkeys(known))


def _read(file: Path) -> Frame:
    """Read a CSV table, removing the apostrophes that were added to prevent formula injection."""
    options = {"dtype": dict.fromkeys(_TEXTS, str), "keep_default_na": False, "na_values": [""]}
    try:
        frame = _pandas().read_csv(file, low_memory=False, **options)
    except (OSError, ValueError) as error:
        raise InputError("bad-run", f"{file} is damaged: {error}; run it again") from None
    for name in frame.select_dtypes(exclude=["number", "bool"]):
        texts = (cell for cell in frame[name].unique() if isinstance(cell, str))
        if plain := {cell: cell[1:] for cell in texts if cell == for_sheet(cell[1:])}:
            frame[name] = frame[name].replace(plain)
    return frame


def _number_or_text(text: str) -> float | str:
    for kind in (int, float):
        try:
            return kind(text)
        except ValueError:
            continue
    return text


def _label(key: str, value: object) -> str:
    if key == "run":
        return Path(str(value)).name
    text = "as written" if value != value else f"{value:g}" if isinstance(value, float) else value
    return str(value) if isinstance(value, str) else f"{key} = {text}"


__path__: list[str] = []
"""An empty search path, so that the modules which release 0.1.0 had below this name import."""
