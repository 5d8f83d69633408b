"""Tests that the metrics, tables and report in a run's folder all agree with its outcome."""

import csv
import json
import re
from html import escape
from html.parser import HTMLParser
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner

from protocols.errors import InputError
from protocols.types import SECOND
from sim.cli import app
from sim.experiment import DriverName, open_scenario, prepare, run_experiment
from sim.outcomes.metrics import evaluate_expectations
from sim.outcomes.outcome import LATENESS_COUNTER, JobEvent, JobOutcome, Outcome, Sample
from sim.outcomes.parity import compare_outcomes
from sim.outcomes.result import lateness_warning, summarize_run
from sim.report.driver_report import write_driver_report
from sim.report.job_plots import ShardSpan, spans_of
from sim.report.map_data import MapData, map_data_of
from sim.report.map_plot import land, stretches
from sim.report.plotting import TimeAxis
from sim.report.run_folder import FinishedRun, SavedRun, read_record, read_run, write_run
from sim.report.run_report import report_of, run_plots
from sim.report.units import format_number, unit_of

pytestmark = pytest.mark.long

SMALL = """
name = "small"
question = "Do packets <b>arrive</b> & a job's shards?"
method = "Two cities."
expectation = "They do."
constellation = "iridium"
stations = ["London", "Sydney"]
duration = "40s"
[link]
min_elevation_deg = 8.2
[[packets]]
count = 20
at = "2s"
[[jobs]]
name = "study"
from = "London"
to = "Sydney"
shards = 4
estimate_s = 5.0
at = "8s"
[[timeline]]
at = "10s"
do = "kill"
nodes = "holder"
[expect]
packets_delivered = 20
known_s_max = 0.5
"""
"""A short Iridium scenario with packets, a job, a fault, and one expectation that fails."""

cli = CliRunner()


def finished(path: Path, seed: int = 1) -> FinishedRun:
    document = open_scenario(str(path))
    setting = prepare(document)
    outcome = run_experiment(document, "heap", seed, setting=setting)
    result = summarize_run(document.scenario, outcome, 1.0)
    return FinishedRun(document, (), result, outcome, map_data_of(setting, document.scenario.start))


@pytest.fixture(scope="module")
def run(tmp_path_factory: pytest.TempPathFactory) -> FinishedRun:
    path = tmp_path_factory.mktemp("scenario") / "small.toml"
    path.write_text(SMALL, encoding="utf-8")
    return finished(path)


@pytest.fixture(scope="module")
def folder(run: FinishedRun, tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("runs") / "small-heap-1"
    write_run(path, run, report_of)
    return path


class Page(HTMLParser):
    """A parsed HTML page with its ids, references and text. Parsing asserts that tags match."""

    VOID = ("meta", "link", "img", "br", "path", "use", "rect", "image", "line", "circle")

    def __init__(self, text: str) -> None:
        super().__init__()
        self.ids: list[str] = []
        self.references: list[str] = []
        self.tags: list[str] = []
        self.open: list[str] = []
        self.text = ""
        self.feed(text)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.tags.append(tag)
        if tag not in self.VOID:
            self.open.append(tag)
        for name, value in attrs:
            if name == "id":
                self.ids.append(value or "")
            if name in ("src", "href", "xlink:href", "action", "data", "poster", "srcset"):
                self.references.append(value or "")

    def handle_startendtag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.handle_starttag(tag, attrs)
        if tag not in self.VOID:
            self.open.pop()

    def handle_endtag(self, tag: str) -> None:
        if tag not in self.VOID:
            assert self.open.pop() == tag

    def handle_data(self, data: str) -> None:
        self.text += data


@pytest.mark.extended
def test_the_page_needs_nothing_but_itself(folder: Path):
    text = (folder / "report.html").read_text(encoding="utf-8")
    page = Page(text)
    assert page.open == []
    assert [r for r in page.references if not r.startswith(("#", "data:"))] == []
    assert [u for u in re.findall(r"url\(([^)]*)\)", text) if not u.startswith("#")] == []
    assert "@import" not in text
    assert {"script", "link", "object"}.isdisjoint(page.tags)
    assert page.tags.count("iframe") == text.count(' srcdoc="') == 1  # the player, inline
    assert len(set(page.ids)) == len(page.ids)
    wanted = {r[1:] for r in page.references if r.startswith("#")}
    assert wanted <= set(page.ids)


def test_the_page_shows_every_figure_and_says_what_was_asked(run: FinishedRun, folder: Path):
    page = Page((folder / "report.html").read_text(encoding="utf-8"))
    expected = [
        *("map", "latency", "excess", "paths", "gossip", "utilisation", "busiest", "queue"),
        *("links", "shards_held-each", "node-timeline", "gantt-job-1"),
    ]
    names = [plot.name for plot in run_plots(run.outcome, run.chart)]
    assert set(expected) <= set(names)
    blank = {"paths", "job-times"}  # No path changes, and a single job has no distribution.
    assert set(names) - set(page.ids) == blank
    assert page.tags.count("svg") == len(names) - len(blank)
    assert "Do packets <b>arrive</b> & a job's shards?" in page.text
    assert "b" not in page.tags  # text from a scenario is escaped
    assert "Not as expected" in page.text and "✓ met" in page.text and "✗ not met" in page.text
    assert "2026-01-01 12:00:10" in page.text
    assert f"--seed {run.outcome.seed}" in page.text


def test_the_tables_say_what_the_outcome_says(run: FinishedRun, folder: Path):
    outcome = run.outcome
    with (folder / "samples.csv").open(encoding="utf-8", newline="") as file:
        rows = [
            Sample(int(r["at_ns"]), r["metric"], r["subject"], float(r["value"]))
            for r in csv.DictReader(file)
        ]
    assert rows == list(outcome.samples)
    with (folder / "packets.csv").open(encoding="utf-8", newline="") as file:
        packets = list(csv.DictReader(file))
    assert [int(row["arrived_at_ns"]) for row in packets] == [
        packet.arrived_at for packet in outcome.packets
    ]
    assert [tuple(row["path"].split(" > ")) for row in packets] == [
        packet.path for packet in outcome.packets
    ]
    with (folder / "jobs.csv").open(encoding="utf-8", newline="") as file:
        steps = [
            (row["job"], int(row["at_ns"]), row["what"], row["holder"])
            for row in csv.DictReader(file)
        ]
    assert steps == [(j.job, s.at, s.what, s.node) for j in outcome.jobs for s in j.steps]


def test_a_folder_is_read_back_as_it_was_written(run: FinishedRun, folder: Path):
    saved = read_run(folder)
    assert saved.outcome == run.outcome
    assert saved.chart == run.chart
    assert saved.record.asked == run.document.scenario
    assert saved.record.metrics == pytest.approx(run.result.metrics, nan_ok=True)
    assert [item.met for item in saved.record.expectations] == [True, False]
    assert json.loads((folder / "result.json").read_text())["versions"]["meshd"]


@pytest.mark.extended
def test_a_figure_that_there_is_none_of_is_null_and_comes_back_as_nan(tmp_path: Path):
    path = tmp_path / "quiet.toml"
    path.write_text(SMALL.replace("count = 20", "count = 0"), encoding="utf-8")
    write_run(tmp_path / "out", finished(path))
    assert (
        json.loads((tmp_path / "out/result.json").read_text())["metrics"]["excess_us_p50"] is None
    )
    value = read_record(tmp_path / "out").metrics["excess_us_p50"]
    assert value != value


def test_the_same_run_is_replaced_and_anything_else_is_refused(run: FinishedRun, tmp_path: Path):
    place = tmp_path / "place"
    write_run(place, run)
    (place / "stray").write_text("of the run before")
    write_run(place, run)
    assert not (place / "stray").exists()
    other = msgspec.structs.replace(run.result, seed=2)
    with pytest.raises(InputError, match="holds a run of small under heap, seed 1") as caught:
        write_run(place, run._replace(result=other))
    assert caught.value.code == "folder-in-use"
    (tmp_path / "mine").mkdir()
    (tmp_path / "mine/thesis.tex").write_text("years of work")
    with pytest.raises(InputError, match="holds something else"):
        write_run(tmp_path / "mine", run)
    assert sorted(p.name for p in tmp_path.iterdir()) == ["mine", "place"]  # no drafts remain


def test_a_damaged_folder_is_refused_with_what_to_do(run: FinishedRun, tmp_path: Path):
    with pytest.raises(InputError, match="holds no run") as caught:
        read_run(tmp_path)
    assert caught.value.code == "no-run"
    write_run(tmp_path / "run", run)
    packed = tmp_path / "run/outcome.msgpack.gz"
    packed.write_bytes(packed.read_bytes()[:100])
    with pytest.raises(InputError, match="damaged") as caught:
        read_run(tmp_path / "run")
    assert caught.value.code == "bad-run"
    (tmp_path / "run/result.json").write_text("{}")
    with pytest.raises(InputError, match="missing required field"):
        read_run(tmp_path / "run")


@pytest.mark.extended
def test_what_no_one_has_thought_of_yet_is_drawn_with_its_unit(run: FinishedRun):
    start = run.outcome.start
    times = [start + second * SECOND for second in range(4)]
    few = [Sample(at, "battery_share", name, 0.5) for at in times for name in ("a", "b")]
    many = [Sample(at, "temperature_c", f"n{i}", i) for at in times for i in range(30)]
    mesh = [Sample(at, "heat_w", "", 7.0) for at in times]
    outcome = msgspec.structs.replace(run.outcome, samples=(*few, *many, *mesh))
    record = run.record
    page = Page(report_of(SavedRun(Path(), record, outcome, run.chart)))
    assert {"battery_share-each", "temperature_c-each", "heat_w"} <= set(page.ids)
    assert "Battery share, of 1" in page.text
    assert "Temperature c, °C" in page.text
    assert "Heat w, W" in page.text


def test_a_laboratory_and_an_empty_run_have_a_page_too(tmp_path: Path):
    path = tmp_path / "bare.toml"
    path.write_text(
        'name="bare"\nquestion="?"\nmethod="!"\nexpectation="."\nduration="2s"\n'
        'members=["a","b"]\n[[cables]]\nbetween=["a","b"]\n',
        encoding="utf-8",
    )
    run = finished(path)
    assert run.chart.links == ((0, 1),)
    page = Page(report_of(SavedRun(Path(), run.record, run.outcome, run.chart)))
    assert "map" in page.ids and "latency" not in page.ids
    empty = Outcome("heap", 1, 0, SECOND, ())
    assert run_plots(empty, MapData(0, (), ())) == []


def test_a_shard_is_in_one_phase_at_a_time():
    steps = [
        JobEvent(1, "accepted"),
        JobEvent(2, "offered", 0, "a"),
        JobEvent(3, "held", 0, "a"),
        JobEvent(5, "replaced", 0, "a", "lease-expired"),
        JobEvent(5, "offered", 0, "b"),
        JobEvent(6, "held", 0, "b"),
        JobEvent(8, "finished", 0, "b"),
        JobEvent(9, "delivered", 0, "b"),
        JobEvent(9, "completed"),
        JobEvent(4, "offered", 1, "c"),
    ]
    job = JobOutcome("job-1", "x", "n", 0, "running", steps=tuple(steps))
    assert spans_of(job, 20) == [
        ShardSpan(0, "finished", "b", 8, 9),
        ShardSpan(0, "held", "a", 3, 5),
        ShardSpan(0, "held", "b", 6, 8),
        ShardSpan(0, "offered", "a", 2, 3),
        ShardSpan(0, "offered", "b", 5, 6),
        ShardSpan(1, "offered", "c", 4, 20),
    ]


def test_a_link_over_the_edge_of_the_map_is_drawn_the_short_way():
    assert stretches((10, 0), (30, 5)) == [[(10, 0), (30, 5)]]
    assert stretches((170, 0), (-170, 10)) == [
        [(-170, 10), (-180.0, 5.0)],
        [(180.0, 5.0), (170, 0)],
    ]
    assert all(-180 <= x <= 180 and -90 <= y <= 90 for ring in land() for x, y in ring)


def test_units_come_from_names():
    units = [unit_of(n) for n in ("latency_ms_p50", "known_s", "traffic_bytes_s", "alive", "s")]
    assert units == ["ms", "s", "B/s", "", ""]
    assert [format_number(v) for v in (1234567.0, 0.25, 1234.56, float("nan"))] == [
        *("1,234,567", "0.25", "1,234.6", "none"),
    ]
    assert TimeAxis.of(0, 60 * SECOND).unit == "s"
    assert TimeAxis.of(0, 3600 * SECOND).unit == "min"


# --- the commands ---------------------------------------------------------------------------------


@pytest.fixture
def small(tmp_path: Path) -> Path:
    path = tmp_path / "small.toml"
    path.write_text(SMALL.replace("known_s_max = 0.5", ""), encoding="utf-8")
    return path


@pytest.mark.extended
def test_run_leaves_a_folder_and_says_where(small: Path, tmp_path: Path):
    result = cli.invoke(app, ["run", str(small), "--json"])
    assert result.exit_code == 0
    assert json.loads(result.stdout)["scenario"] == "small"
    place = Path("runs/small-heap-1")
    assert f"report: {place / 'report.html'}" in result.stderr
    assert (tmp_path / place / "report.html").is_file()
    assert read_run(place).record.command == f"meshsim run {small} --driver heap --seed 1"
    again = cli.invoke(app, ["run", str(small), "--seed", "2", "--out", str(place)])
    assert again.exit_code == 2
    assert "folder-in-use" in again.stderr
    none = cli.invoke(app, ["run", str(small), "--seed", "3", "--no-out"])
    assert none.exit_code == 0
    assert [path.name for path in Path("runs").iterdir()] == ["small-heap-1"]


@pytest.mark.extended
def test_run_takes_a_word_of_the_scenario_otherwise(small: Path):
    result = cli.invoke(
        app, ["run", str(small), "--set", "packets[0].count=3", "--no-out", "--json"]
    )
    assert json.loads(result.stdout)["metrics"]["packets_sent"] == 3
    result = cli.invoke(app, ["run", str(small), "--set", "link.los=0.1"])
    assert (result.exit_code, result.stdout) == (2, "")
    assert "unknown key 'los'; did you mean loss?, at link.los" in result.stderr
    result = cli.invoke(app, ["run", str(small), "--set", "link.loss=0.1,0.2"])
    assert "a run takes one value for link.loss" in result.stderr


@pytest.mark.extended
def test_plot_draws_the_report_again_and_one_figure_alone(folder: Path, tmp_path: Path):
    before = (folder / "report.html").read_bytes()
    (folder / "report.html").unlink()
    assert cli.invoke(app, ["plot", str(folder)]).exit_code == 0
    assert (folder / "report.html").read_bytes() == before
    for suffix, begins in ((".svg", b"<?xml"), (".png", b"\x89PNG"), (".pdf", b"%PDF")):
        out = tmp_path / f"latency{suffix}"
        result = cli.invoke(app, ["plot", str(folder), "--figure", "latency", "--out", str(out)])
        assert result.exit_code == 0, result.stderr
        assert out.read_bytes().startswith(begins)
    result = cli.invoke(app, ["plot", str(folder), "--figure", "latncy"])
    assert result.exit_code == 2
    assert "there is no figure 'latncy' here; did you mean latency? [no-figure]" in result.stderr


def test_drivers_stand_side_by_side_on_one_page(run: FinishedRun, tmp_path: Path) -> None:
    outcome = msgspec.structs.replace(run.outcome, driver="full", packets=run.outcome.packets[1:])
    results = [run.result, msgspec.structs.replace(run.result, driver="full")]
    runs: dict[DriverName, Path] = {"heap": tmp_path / "heap", "full": tmp_path / "elsewhere/full"}
    agreement = compare_outcomes(run.outcome, outcome)
    path = write_driver_report(tmp_path / "all", run.document.scenario, results, [agreement], runs)
    page = path.read_text(encoding="utf-8")
    assert agreement.differences and escape(agreement.differences[0]) in page
    assert "disagrees" in page and "Expectations not met, or drivers disagree" in page
    assert 'href="../heap/report.html"' in page and 'href="../elsewhere/full/report.html"' in page
    assert page.count("<th>full</th>") == 3


def test_what_a_late_computer_did_not_do_is_not_said_of_the_mesh(run: FinishedRun) -> None:
    for late_ms, loss, doubted in ((400.0, 1, False), (2_500.0, 1, True), (2_500.0, 0, False)):
        counters = {**run.outcome.counters, LATENESS_COUNTER: late_ms}
        scenario = msgspec.structs.replace(
            run.document.scenario, expect={"packets_delivered": 20.0 + loss}
        )
        result = summarize_run(
            scenario, msgspec.structs.replace(run.outcome, counters=counters), 1.0
        )
        assert (
            ("2.5 s late" in lateness_warning(result)) == bool(lateness_warning(result)) == doubted
        )


def test_software_is_allowed_for_in_real_time_alone(run: FinishedRun) -> None:
    scenario = msgspec.structs.replace(run.document.scenario, expect={"excess_us_p50_max": 10.0})
    bounds = {
        driver: evaluate_expectations(
            scenario, msgspec.structs.replace(run.outcome, driver=driver)
        )[0].expected
        for driver in ("heap", "full", "real")
    }
    hops = max(len(packet.path) - 1 for packet in run.outcome.packets)
    assert bounds == {"heap": 10.0, "full": 10.0, "real": 10.0 + 10_000 * hops}
