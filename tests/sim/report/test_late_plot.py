"""The figure of the causes of late jobs, and of the resources behind them."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from protocols.types import SECOND
from sim.outcomes.outcome import DIRECTION_UTILISATION, JobOutcome, Outcome, Sample, ShardRun
from sim.report.late_plot import late_plot, use_panels
from sim.report.map_data import MapData
from sim.report.plotting import TimeAxis, save_plot
from sim.report.time_plots import series_of

END = 20 * SECOND
CHART = MapData(0, (), ())
ON_TIME = JobOutcome("a", "", "g", 0, "completed", ended_at=SECOND)
LATE = JobOutcome("b", "", "g", SECOND, "failed", "deadline", END, late_cause="uplink")
LINKS = {"g>r": 1.0, "g>s": 0.5, "r>s": 0.25, "s>g": 0.125}
SAMPLES = [Sample(END, DIRECTION_UTILISATION, name, share) for name, share in LINKS.items()]
RUN = Outcome(
    *("heap", 1, 0, END, ("g", "r", "s")),
    jobs=(ON_TIME, LATE),
    samples=(Sample(END, "alive", "", 3), *SAMPLES),
    runs=(ShardRun("s", "a", 0, 0, 0, 5 * SECOND, node_slots=2),),
)


def test_the_use_of_slots_and_of_each_kind_of_link() -> None:
    panels = use_panels(RUN, series_of(RUN.samples), CHART, (0, 10 * SECOND, END))
    assert panels["Slots in use, %"][0].values == [0, 25, 50]
    links = {use.label: use.values[-1] for use in panels["Utilisation of links, %"]}
    assert links == {"uplink": 100, "lasers": 25, "downlink": 12.5}


def test_a_run_without_a_late_job_has_no_figure() -> None:
    assert not late_plot(replace(RUN, jobs=(ON_TIME,)), {}, CHART, TimeAxis.of(0, END))


@pytest.mark.long
@pytest.mark.parametrize("run", [RUN, replace(RUN, samples=(), runs=())])
def test_the_figure_names_each_cause_with_its_count(run: Outcome, tmp_path: Path) -> None:
    (plot,) = late_plot(run, series_of(run.samples), CHART, TimeAxis.of(0, END))
    drawn = save_plot(plot, tmp_path / "late.svg").read_text()
    assert "uplink (1)" in drawn and "on time (1)" in drawn
