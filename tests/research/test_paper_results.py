"""Tests of result frames and figures, the reproduction of Hypatia's paper, and `meshsim field`."""

import base64
import io
import re
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from fontTools.ttLib import TTFont
from matplotlib.figure import Figure

from meshd.host.offline import OfflineSource
from protocols.errors import InputError, NotFound
from protocols.types import SECOND
from sim import results
from sim.report.paper_figures import PaperFigure, axis_limit, draw_distributions
from sim.report.study_folder import Findings, StudyRecord, study_versions, write_study
from sim.research import hypatia_2020
from sim.research.all_pairs import PairHistory, pair_paths
from sim.research.study import open_study

SCENARIO = """
name = "two"
question = "?"
method = "-"
expectation = "-"
members = ["NA", "-b"]
cables = [{between = ["NA", "-b"], light = "5ms"}]
duration = "10s"
packets = [{count = 20, pairs = [["NA", "-b"]]}]
"""
"""A two-node scenario whose node names could be misread in a CSV file, as NaN or a formula."""


def painted(figure: PaperFigure) -> Any:
    axes = Figure().add_subplot()
    figure.paint(axes)
    return axes


@pytest.mark.long
@pytest.mark.extended
def test_a_sweep_is_frames_and_figures(meshsim: Callable[..., Any]) -> None:
    Path("two.toml").write_text(SCENARIO)
    lights = "cables[0].light=5ms,9ms"
    meshsim(
        "sweep", "two.toml", "--seeds", "1,2", "--set", lights, "--processes", "1", "--out", "s"
    )
    sweep = results.load("s")
    assert sweep.runs.seed.tolist() == [1, 2, 1, 2] and sweep.runs.met.all()
    assert (set(sweep.packets.source), set(sweep.packets.destination)) == ({"NA"}, {"-b"})
    medians = sweep.packets.groupby("cables[0].light").latency_ms.median()
    assert medians.to_dict() == pytest.approx({"5ms": 5, "9ms": 9}, abs=0.01)
    assert painted(sweep.cdf("latency_ms")).get_legend_handles_labels()[1] == ["5ms", "9ms"]
    axes = painted(sweep.sweep("latency_ms_p50"))
    assert axes.get_ylabel() == "Latency p50 (ms)"
    assert list(axes.lines[0].get_ydata()) == pytest.approx([5, 9], abs=0.01)
    with pytest.raises(NotFound, match="latency_ms"):
        sweep.cdf("latency")
    with pytest.raises(AttributeError, match="packets"):
        _ = sweep.packet


@pytest.mark.long
def test_a_study_is_frames_too(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    record = StudyRecord("traffic", "meshsim traffic", {}, {}, {}, study_versions())
    table = {"source": ["=1+1", "007"], "rtt_ms": [1.5, np.nan]}
    write_study(tmp_path / "t", record, Findings({}, {"pairs": table}))
    assert "'=1+1" in (tmp_path / "t/pairs.csv").read_text()
    pairs = results.load(tmp_path).pairs
    assert (pairs.source.tolist(), pairs.rtt_ms.count()) == (table["source"], 1)
    monkeypatch.setitem(sys.modules, "pandas", None)
    with pytest.raises(InputError, match="pip install pandas"):
        results.load(tmp_path)


@pytest.mark.long
def test_figures_are_a_column_wide_with_truetype_inside(tmp_path: Path) -> None:
    runs = {"Zürich $1 & <b>": [np.arange(9.0)]}
    figure = PaperFigure(lambda axes: draw_distributions(axes, runs, "x"))
    figure.save(tmp_path / "a.pdf", tmp_path / "a.svg")
    pdf = (tmp_path / "a.pdf").read_bytes()
    svg = (tmp_path / "a.svg").read_text()
    assert b"/FontFile2" in pdf and b"/Type3" not in pdf and b"CreationDate" not in pdf
    assert b"/MediaBox [ 0 0 239.76 " in pdf and 'width="239.76pt"' in svg
    font = TTFont(io.BytesIO(base64.b64decode(re.findall(r"font/ttf;base64,([^)]+)", svg)[0])))
    assert "glyf" in font and set(map(ord, "Zürich$&<CDF")) <= set(font.getBestCmap())


def test_a_start_up_outlier_is_named_and_does_not_flatten_the_curve() -> None:
    values = np.append(np.linspace(80, 82, 99), 21_755)
    axes = painted(
        PaperFigure(lambda axes: draw_distributions(axes, {"": [values]}, "x", bands=False))
    )
    assert axes.get_xlim()[1] < 83
    assert axes.get_title("right") == "1% beyond the axis, up to 21,755"
    assert axis_limit(np.append(values, [21_755] * 20)) == 21_755  # too frequent to be outliers


@pytest.mark.long
def test_all_pairs_have_the_paths_that_hypatia_published_for_manila_and_dalian() -> None:
    """Hypatia's paths change at 18.0, 27.6, 74.3, 125.9 and 128.7 s, and have 3 to 6 hops."""
    study = open_study(OfflineSource("hypatia:kuiper_630"), duration="200s")
    pair = list(zip(*np.triu_indices(100, 1), strict=True)).index((17, 85))
    first = pair_paths(study.graph, study.start)
    history = PairHistory(first)
    for second in (17.9, 18, 27.5, 27.6, 74.3, 125.9, 128.7, 199.9):
        history.add(pair_paths(study.graph, study.start + round(second * SECOND)))
    assert first.rtt_ms[pair] == pytest.approx(29.423138, abs=1e-3)
    assert (history.changes[pair], history.least_hops[pair], history.most_hops[pair]) == (5, 3, 6)


@pytest.mark.long
def test_every_figure_of_the_paper_is_drawn_or_named() -> None:
    findings = hypatia_2020.reproduce(duration="1100ms")
    named = re.findall(r"\b\d+", " ".join([*findings.figures, *findings.summary["left_out"]]))
    assert set(map(int, named)) == set(range(1, 20))
    assert findings.summary["rtt"]["Manila to Dalian"][1] == pytest.approx(29.42, abs=0.01)
    ratios = findings.tables["pairs"]["max_rtt_to_geodesic"]
    assert np.nanmin(ratios) > 1 and np.mean(ratios < 2) > 0.8  # as the paper says
    paris = findings.summary["paris_moscow"]
    assert paris["Lasers"][1] < paris["Ground relays"][0]
    for name in ("9a", "9b", "11a", "12b", "16b"):
        assert painted(findings.figures[f"figure-{name}"]).has_data()


@pytest.mark.long
@pytest.mark.extended
def test_the_field_has_meshd_and_names_who_is_missing_or_fails(meshsim: Callable[..., Any]) -> None:
    for name, script in (("absent", "exit 3"), ("broken", "echo boom >&2; exit 1")):
        Path(name).write_text(f"#!/bin/sh\n{script}\n")
        Path(name).chmod(0o755)
    pythons = ("hypatia=./absent", "leopath=./absent", "dsns=./broken")
    message = meshsim("field", "--instants", "1", *(f"--python={each}" for each in pythons), code=1)
    assert message == "meshsim: no answer from dsns"
    table = results.load("runs/field").simulators
    assert (table.simulator.tolist(), table.same_share.tolist()) == (["meshd"], [1])
    summary = Path("runs/field/study.json").read_text()
    assert "a Python that has satgenpy" in summary and "failed: boom" in summary
