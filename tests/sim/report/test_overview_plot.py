"""The overview figure, which a script composes with `mesh.plot` and `mesh.mark`."""

from pathlib import Path

import pytest
from msgspec import msgpack

from protocols.types import HOUR, SECOND
from sim.outcomes.outcome import Curve, Mark, Outcome
from sim.report import run_report
from sim.report.overview_plot import MARKS_MAX, PANELS_MAX, overview_plot
from sim.report.plotting import TimeAxis
from sim.scenario.errors import ScenarioError
from tests.sim.report.plot_readings import draw, line, read, simulate
from tests.sim.script_files import outcome_of, write_script

SCRIPT = """
await mesh.run_for(2)
mesh.mark("storm", "3s")
mesh.mark("flash")
mesh.plot("Wind", "speed", [("4s", 30), (1, 10)])
mesh.plot("Damage", "roofs", [(4.5, 2)], "losses")
mesh.plot("Wind", "limit", [(0, 20), (10, 20)], "bound")
"""
"""A script with two panels, a period and an instant."""


@pytest.mark.long
def test_a_scripts_curves_and_marks_are_saved_with_the_outcome(tmp_path: Path) -> None:
    outcome = msgpack.decode(
        msgpack.encode(outcome_of(write_script(tmp_path, SCRIPT))), type=Outcome
    )
    start = outcome.start
    points = ((start + SECOND, 10.0), (start + 4 * SECOND, 30.0))
    assert outcome.curves[0] == Curve("Wind", "speed", "line", points)
    assert outcome.marks[0] == Mark("storm", start + 2 * SECOND, start + 5 * SECOND)


@pytest.mark.long
def test_panels_share_the_time_axis_and_each_has_every_mark(tmp_path: Path) -> None:
    _, whole = draw(outcome_of(write_script(tmp_path, SCRIPT)), "overview")
    header, wind, damage = (axes for axes in whole.figure.axes if axes is not whole)
    assert [axes.get_title("left") for axes in (wind, damage)] == ["Wind", "Damage"]
    assert line(wind, "speed").get_xydata().tolist() == [[1, 10], [4, 30]]
    for axes in (wind, damage):
        assert axes.get_xlim() == (0, 10) and axes.get_ylim()[0] <= 0
        (band,) = axes.patches
        assert (band.get_x(), band.get_width()) == (2, 3)
    storm, flash = header.texts
    assert storm.xy[0] == flash.xy[0] == 2 and storm.xy[1] != flash.xy[1]


@pytest.mark.long
def test_the_overview_stands_once_in_the_report_above_the_other_figures(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(run_report, "_player", lambda run: "")
    monkeypatch.setattr(run_report, "run_plots", lambda outcome, chart: overview_plot(outcome))
    write_script(tmp_path, SCRIPT)
    scenario = 'members = ["a"]\nduration = "10s"\nscript = "script.py"\n'
    *_, text = read(simulate(scenario, tmp_path))
    assert text.count("Overview") == 1 and text.index("roofs") < text.index("All metrics")


@pytest.mark.long
@pytest.mark.parametrize(
    ("call", "message"),
    [
        ('mesh.plot("p", "c", [], "bars")', "style must be one of line, dots"),
        ('mesh.plot("p", "c", [3])', "3 is not a pair of a time and a number"),
        ('mesh.plot("p", "c", [("soon", 1)])', "is not a pair of a time and a number"),
        ('mesh.mark("m", -1)', "must not be negative"),
    ],
)
def test_a_wrong_call_says_what_is_wrong(tmp_path: Path, call: str, message: str) -> None:
    with pytest.raises(ScenarioError, match=message):
        outcome_of(write_script(tmp_path, call))


def test_a_figure_says_that_it_leaves_out_panels_and_marks() -> None:
    curves = tuple(Curve(str(number), "c", "line", ()) for number in range(PANELS_MAX + 1))
    marks = (Mark("m", 0, 0),) * (MARKS_MAX + 1)
    (plot,) = overview_plot(Outcome("heap", 1, 0, SECOND, (), curves=curves, marks=marks))
    assert "12 of 13 panels" in plot.note and "40 of 41 marks" in plot.note
    assert overview_plot(Outcome("heap", 1, 0, SECOND, (), marks=marks)) == []


def test_a_week_is_drawn_in_days() -> None:
    assert TimeAxis.of(0, 7 * 24 * HOUR).unit == "days"
    assert TimeAxis.of(0, 48 * HOUR).unit == "h"
