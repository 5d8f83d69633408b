"""Simulates a run, draws its plots and report, and reads values back from them."""

import re
from collections.abc import Sequence
from html import unescape
from math import nan
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from matplotlib.figure import Figure

from sim.experiment import open_scenario, prepare, run_experiment
from sim.outcomes.outcome import Outcome
from sim.outcomes.result import summarize_run
from sim.report.map_data import MapData, map_data_of
from sim.report.plotting import Axes, Plot
from sim.report.run_folder import FinishedRun, SavedRun
from sim.report.run_report import plot_named, report_of, run_plots

HEAD = 'name = "t"\nquestion = "?"\nmethod = "."\nexpectation = "."\nmode = "full"\n'


def simulate(text: str, folder: Path) -> SavedRun:
    path = folder / "t.toml"
    path.write_text(HEAD + text, encoding="utf-8")
    document = open_scenario(str(path))
    setting = prepare(document)
    outcome = run_experiment(document, "heap", 1, setting=setting)
    chart = map_data_of(setting, outcome.start)
    run = FinishedRun(document, (), summarize_run(document.scenario, outcome, 1.0), outcome, chart)
    return SavedRun(folder, run.record, outcome, chart, setting)


def draw(outcome: Outcome, name: str, chart: MapData | None = None) -> tuple[Plot, Axes]:
    plot = plot_named(run_plots(outcome, chart or MapData(0, (), ())), name)
    axes = Figure().add_subplot()
    plot.paint(axes)
    return plot, axes


def line(axes: Axes, label: str) -> Any:
    (found,) = (each for each in axes.lines if each.get_label().startswith(label))
    return found


def heights(axes: Axes, label: str, places: Sequence[float]) -> list[float]:
    """Read a curve of steps at some places, as an eye would. Where it has a gap, that is NaN."""
    x, y = line(axes, label).get_path().vertices.T
    rights = np.searchsorted(x, places)
    return [y[i] if 0 < i < len(x) and y[i - 1] == y[i] else nan for i in rights]


def near(expected: Any, within: float = 0.01) -> Any:
    return pytest.approx(np.array(expected, dtype=float), abs=within, nan_ok=True)


def read(run: SavedRun) -> tuple[str, str, str]:
    """Return the title of a run's report, the text above its question, and the text below."""
    head, body = report_of(run).split("<body>")
    text = " ".join(unescape(re.sub("<[^>]*>", " ", body)).split())
    top, _, rest = text.partition("Question")
    return re.findall("<title>(.*)</title>", head)[0], top, rest
