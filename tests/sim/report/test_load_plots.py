"""The plots and the texts with which a run's report shows load and congestion."""

from math import nan

import numpy as np
import pytest
from msgspec.structs import replace

from sim.report import run_report
from sim.report.map_data import MapData
from sim.report.run_folder import SavedRun
from tests.sim.metrics.small_runs import THIN, flow
from tests.sim.report.plot_readings import draw, heights, near, read, simulate


@pytest.fixture(scope="module")
def overloaded(tmp_path_factory: pytest.TempPathFactory) -> SavedRun:
    """20 Mb/s on a link of 10 Mb/s from 5 to 9 s. From 6.5 s on, every other packet is late."""
    scenario = THIN + flow(160, 40, lifetime="1500ms")
    return simulate(scenario, tmp_path_factory.mktemp("overloaded"))


@pytest.fixture
def without_plots(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(run_report, "run_plots", lambda outcome, chart: [])
    monkeypatch.setattr(run_report, "_player", lambda run: "")


@pytest.mark.long
def test_the_load_is_offered_for_four_seconds_and_arrives_for_longer(overloaded: SavedRun):
    _, axes = draw(overloaded.outcome, "load")
    places = (4.5, 5.5, 7.5, 8.5, 9.5, 11.5)
    assert heights(axes, "offered", places) == near([0, 20, 20, 20, 0, 0])
    assert heights(axes, "goodput", places) == near([0, 10, 10, 10, 10, 0], within=0.5)
    assert heights(axes, "lost", places) == near([0, 0, 10, 10, 0, 0], within=0.5)


def test_the_fullest_links_are_named_with_their_direction(overloaded: SavedRun):
    _, axes = draw(overloaded.outcome, "fullest")
    assert [label.get_text() for label in axes.get_yticklabels()] == ["a → b"]
    cells = np.ma.filled(axes.collections[0].get_array(), nan)[0]
    assert cells[[4, 5, 9, 11]] == near([nan, 100, 100, nan])


@pytest.mark.usefixtures("without_plots")
def test_the_top_of_the_page_names_congestion_and_judges_nothing(overloaded: SavedRun):
    title, top, rest = read(overloaded)
    assert title.startswith("Not checked") and "As expected" not in top + rest
    assert f"Congestion Of 160 packets, {overloaded.record.lost['congested']} were dropped" in top
    assert "The offered load was 20 Mb/s" in top and "Fullest links: a → b (full for 5 s)." in top
    assert "Offered load 20 Mb/s" in rest and "More was offered than a link carries" in rest


def test_a_few_probes_get_no_figures_of_load(tmp_path, request: pytest.FixtureRequest):
    run = simulate(THIN + flow(4, 1), tmp_path)
    names = {plot.name for plot in run_report.run_plots(run.outcome, MapData(0, (), ()))}
    assert "latency" in names and not names & {"load", "fullest"}
    request.getfixturevalue("without_plots")
    _, top, rest = read(run)
    assert "Congestion" not in top and "Offered load" not in rest


@pytest.mark.usefixtures("without_plots")
def test_the_report_of_an_older_run_says_that_its_queueing_is_incomplete(overloaded: SavedRun):
    metrics = {k: v for k, v in overloaded.record.metrics.items() if k != "packets_congested"}
    old = overloaded._replace(record=replace(overloaded.record, metrics=metrics))
    note = "measured queueing only in links"
    assert note in read(old)[2] and note not in read(overloaded)[2]
