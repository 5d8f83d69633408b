"""Tests that each plot of a run, and its report's verdict, show values worked out by hand."""

from math import nan
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from msgspec.structs import replace

from protocols.types import HOUR, MILLISECOND, SECOND
from sim.outcomes.outcome import (
    FlowPath,
    JobEvent,
    JobOutcome,
    Outcome,
    PacketOutcome,
    ProgramOutcome,
    RequestOutcome,
    Sample,
    TimelineEvent,
)
from sim.outcomes.result import summarize_run
from sim.report import job_plots, run_report
from sim.report.map_data import MapData, NodePosition
from sim.report.plotting import Axes, save_plot
from sim.report.run_folder import SavedRun
from sim.report.run_report import run_plots
from sim.report.run_states import Outages
from tests.sim.report.plot_readings import draw, heights, line, near, read, simulate

GAP = """
members = ["a", "b", "c"]
contact_light = "10ms"
contacts = [
  { between = ["a", "b"], from = "0s", to = "20s" },
  { between = ["a", "b"], from = "60s", to = "80s" },
  { between = ["a", "b"], from = "150s", to = "180s" },
  { between = ["b", "c"], from = "0s", to = "20s" },
]
duration = "100s"
packets = [
  { count = 18, rate_hz = 0.2, pairs = [["a", "b"]], at = "7s", lifetime = "200s" },
  { count = 4, rate_hz = 0.1, pairs = [["a", "c"]], at = "5s", lifetime = "20s" },
]
letters = [
  { count = 5, rate_hz = 0.05, pairs = [["a", "b"]], at = "10s", lifetime = "200s" },
  { count = 1, pairs = [["a", "c"]], at = "30s", lifetime = "20s" },
]
timeline = [{ at = "40.5s", do = "kill", nodes = "a", for = "5s" }]
expect = { packets_delivered = 22, packets_held = 3, latency_ms_p99_max = 100 }
"""
"""A source with gaps in its contacts, which crashes in the first gap.

Its packets to b are sent at 7, 12, ... 92 s. Those of 22 to 37 s die in the crash, and that of 42 s
finds the source down. Those of 47 to 57 s wait for the contact at 60 s, and those from 82 s on are
held at the end. Of the packets to c, those of 25 and 35 s have no route. A link is ready 0.18 s
after its contact begins.
"""

LOAD = """
members = ["a"]
duration = "40s"
jobs = [
  { from = "a", to = "a", shards = 1, estimate_s = 10, at = "5s", checkpoint_s = 2 },
  { from = "a", to = "a", shards = 3, estimate_s = 10, at = "16s" },
  { from = "a", to = "a", shards = 1, estimate_s = 10, at = "18s", deadline_s = 2 },
]
"""
"""One slot and three jobs: one takes 10 s, one is 24 s old at the end, and one fails after 2 s."""

BURST = """
members = ["a", "b"]
contacts = [
  { between = ["a", "b"], from = "0s", to = "5.5s" },
  { between = ["a", "b"], from = "9s", to = "20s" },
]
duration = "12s"
packets = [{ count = 1, size_bytes = 50_000, pairs = [["a", "b"]], at = "3.2s" }]
"""
"""One packet of 400,000 bits on a link of 10 Gb/s, which is closed from 5.5 to 9 s."""

BLACK_HOLE = """
members = ["a", "b", "c"]
cables = [{ between = ["a", "b"], light = "100ms" }, { between = ["b", "c"] }]
duration = "7s"
packets = [{ count = 1, pairs = [["a", "c"]], at = "6s" }]
timeline = [{ at = "1s", do = "swallow", nodes = "b" }]
"""
"""One packet that its relay drops in silence, 100 ms after it was sent."""


@pytest.fixture(scope="module")
def gap(tmp_path_factory: pytest.TempPathFactory) -> SavedRun:
    return simulate(GAP, tmp_path_factory.mktemp("gap"))


@pytest.fixture(scope="module")
def load(tmp_path_factory: pytest.TempPathFactory) -> SavedRun:
    return simulate(LOAD, tmp_path_factory.mktemp("load"))


@pytest.fixture(scope="module")
def burst(tmp_path_factory: pytest.TempPathFactory) -> SavedRun:
    return simulate(BURST, tmp_path_factory.mktemp("burst"))


def made_up(finish: int = 10 * SECOND, **fields: Any) -> Outcome:
    return Outcome("heap", 1, 0, finish, ("a", "b"), **fields)


def points(axes: Axes, label: str) -> Any:
    return line(axes, label).get_xydata()


def bars(axes: Axes, label: str) -> list[tuple[float, float, float]]:
    """Return the row, the left end and the right end of each bar with a label."""
    (found,) = (each for each in axes.containers if each.get_label().startswith(label))
    return [(b.get_y() + b.get_height() / 2, b.get_x(), b.get_x() + b.get_width()) for b in found]


# --- packets --------------------------------------------------------------------------------------


def test_latency_shows_held_packets_at_their_age_and_lost_ones_on_top(gap: SavedRun):
    plot, axes = draw(gap.outcome, "latency")
    direct = [(at, 10) for at in (7, 12, 17, 62, 67, 72, 77)]
    waited = [(47, 13_190), (52, 8_190), (57, 3_190)]
    assert points(axes, "measured") == near(sorted([(5, 20), (15, 20), *direct, *waited]))
    assert points(axes, "held") == near([(82, 18_000), (87, 13_000), (92, 8_000)])
    assert points(axes, "predicted")[-1] == near((92, 58_010))  # the contact at 150 s
    lost = line(axes, "lost")
    assert list(lost.get_xdata()) == [22, 25, 27, 32, 35, 37, 42]
    highest = axes.transData.transform((0, 68_010))[1]
    assert all(lost.get_transform().transform(lost.get_xydata())[:, 1] > highest)
    assert "Of 22 packets, 12 arrived, 7 were lost and 3 are held" in plot.caption


def test_excess_shows_the_handshake_and_the_packets_that_are_not_due(gap: SavedRun):
    plot, axes = draw(gap.outcome, "excess")
    late = points(axes, "measured")[points(axes, "measured")[:, 1] > 1]
    assert late == near([(47, 180_000), (52, 180_000), (57, 180_000)], within=5)
    assert len(points(axes, "lost")) == 7
    assert points(axes, "held")[:, 1].tolist() == [0, 0, 0]
    assert not plot.note


def test_an_overdue_packet_and_one_without_latency_stay_visible():
    def packet(**fields: Any) -> PacketOutcome:
        return PacketOutcome("p", "a", "b", "app", 1, SECOND, 2 * SECOND, **fields)

    arrivals = (packet(arrived_at=at) for at in (SECOND, SECOND + MILLISECOND, 3 * SECOND))
    outcome = made_up(packets=(packet(), *arrivals))
    assert points(draw(outcome, "excess")[1], "held") == near([(1, 8e6)])
    assert draw(outcome, "latency")[1].get_ylim()[0] == 0


def test_paths_mark_each_change_and_count_what_is_left_out():
    def packet(to: str, second: int, *path: str) -> PacketOutcome:
        return PacketOutcome("p", "a", to, "app", 1, second * SECOND, path=path)

    busy = [packet("b", 1, "a", "b"), packet("b", 2), packet("b", 3, "a", "c", "b")]
    others = [packet(f"n{n}", 5, "a", f"n{n}") for n in range(24)]
    plot, axes = draw(made_up(packets=(*busy, *others)), "paths")
    assert axes.get_yticklabels()[0].get_text() == "a → b"
    assert axes.collections[0].get_offsets().tolist() == [[1, 0], [3, 0]]
    assert [mark for each in axes.lines for mark in each.get_xydata().tolist()] == [[3, 0]]
    assert "(1 in total)" in plot.caption
    assert "24 of 25 pairs" in plot.note and "1 packets did not arrive" in plot.note


def test_packets_in_transit_change_at_exact_times_and_end_at_packets_held(gap: SavedRun):
    _, axes = draw(gap.outcome, "queue")
    places = (7.005, 7.015, 21.9, 22.1, 40.49, 40.51, 46.9, 60.18, 60.2, 99.9)
    assert heights(axes, "applications'", places) == [1, 0, 0, 1, 4, 0, 0, 3, 0, 3]
    assert points(axes, "applications'")[-1].tolist() == [100, gap.record.metrics["packets_held"]]
    assert heights(axes, "in custody, all", [99.9]) == [4]  # with the letter of 90 s


def test_a_packet_leaves_transit_when_a_relay_swallows_it(tmp_path: Path):
    _, axes = draw(simulate(BLACK_HOLE, tmp_path).outcome, "queue")
    assert points(axes, "applications'") == near([(0, 0), (6, 1), (6.1, 0), (7, 0)])


def test_an_old_run_without_times_of_losses_says_so(gap: SavedRun):
    plot, axes = draw(replace(gap.outcome, lost_at={}), "queue")
    assert heights(axes, "applications'", (40, 60, 99)) == [0, 3, 3]
    assert "leaves out 6 lost packets" in plot.note


# --- distributions --------------------------------------------------------------------------------


def test_packet_times_follow_kaplan_meier_and_cross_half_at_the_median(gap: SavedRun):
    plot, axes = draw(gap.outcome, "packet-times")
    # The packets that are held for 8 and 13 s leave 11 and then 9 at risk.
    left = [15 / 22, 13 / 22, 12 / 22, 12 / 22 * 10 / 11, 12 / 22 * 10 / 11 * 8 / 9]
    places = (15, 1_000, 8_189, 8_191, 17_999)
    assert heights(axes, "finished", places) == near([100 * (1 - each) for each in left])
    assert gap.record.metrics["latency_ms_p50"] == near(8_190)
    assert "p50 8,190.0 ms, p90 never" in plot.caption
    assert plot.note == "Of 22 packets, 7 failed and 3 did not finish."


def test_letter_times_run_to_the_receipt(gap: SavedRun):
    _, axes = draw(gap.outcome, "letter-times")
    # Two take a round trip, and two wait for 60.2 s. One is 10 s old at the end, and one fails.
    expected = [(20, 100 / 6), (20, 200 / 6), (10_200, 500 / 9), (30_200, 700 / 9)]
    assert points(axes, "finished")[1:-1] == near(expected)
    assert points(axes, "unfinished") == near([(10_000, 200 / 6)])


def test_job_times_end_at_the_share_that_completed(load: SavedRun):
    plot, axes = draw(load.outcome, "job-times")
    assert points(axes, "finished") == near([(10, 0), (10, 100 / 3), (24, 100 / 3)])
    assert "p50 ≥ 24 s, p90 never" in plot.caption


def test_request_times_are_drawn_even_if_all_failed():
    answered = RequestOutcome("m", "a", SECOND, SECOND + 30 * MILLISECOND)
    failed = RequestOutcome("m", "a", SECOND, 2 * SECOND, code="timeout")
    _, axes = draw(made_up(requests=(answered, failed)), "request-times")
    assert points(axes, "finished")[-1] == near((30, 50))
    _, axes = draw(made_up(requests=(failed,)), "request-times")
    assert list(axes.lines[0].get_ydata()) == [0, 0]


# --- the mesh -------------------------------------------------------------------------------------


def test_gossip_shows_a_crash_at_its_exact_time(gap: SavedRun):
    _, axes = draw(gap.outcome, "gossip")
    assert heights(axes, "alive", (40.49, 40.51, 45.49, 45.51)) == near([100, 66.67, 66.67, 100])
    known_s = gap.record.metrics["known_s"]
    before, after = heights(axes, "known", (known_s - 1e-6, known_s + 1e-6))
    assert 0 < known_s < 1 and before < after == 100
    # The restarted node has lost its record of c, which is one of six pairs.
    assert heights(axes, "known", (30.5, 50.5, 70.5)) == near([100, 83.33, 100])


def test_a_crash_between_two_samples_shows_unless_the_samples_contradict_the_timeline():
    def alive(last: int) -> list[float]:
        counts = ((0, 2), (HOUR, last))
        samples = [Sample(at, name, "", n) for at, n in counts for name in ("alive", "known_share")]
        kill = TimelineEvent(600 * SECOND, "kill", ("a",))
        actions = (kill, replace(kill, at=630 * SECOND, what="restart"))
        _, axes = draw(made_up(2 * HOUR, samples=tuple(samples), happened=actions), "gossip")
        return heights(axes, "alive", (9.9, 10.1, 10.6))

    assert alive(2) == [100, 50, 100]
    assert alive(1) == [100, 100, 100]


def test_recovery_starts_neither_a_destroyed_node_nor_one_that_never_ran():
    state = Outages(frozenset("a"), asleep=frozenset("a"))
    for what, nodes in (("destroy", "b"), ("kill", "c"), ("restart", "b"), ("recover", "")):
        state = state.after(TimelineEvent(0, what, tuple(nodes)))
    assert state.down == {"a", "b"}


def test_utilisation_covers_its_own_interval_and_not_the_gap(burst: SavedRun):
    _, axes = draw(burst.outcome, "utilisation")
    found = heights(axes, "busiest", (2.5, 3.5, 4.5, 7.5, 10.5))
    assert found == near([0, 0.004, 0, 0, 0], within=0.0001)  # Headers add a little.
    assert axes.get_ylim()[0] == 0


def test_an_idle_link_is_drawn_at_zero_and_an_interval_without_a_sample_not_at_all():
    samples = [Sample(n * SECOND, "alive", "", 2) for n in range(5)]
    shares = ((1, 0.0), (2, 1e-12), (4, 0.5))
    samples += [Sample(n * SECOND, "link_utilisation_worst", "", share) for n, share in shares]
    _, axes = draw(made_up(samples=tuple(samples)), "utilisation")
    assert heights(axes, "busiest", (0.5, 1.5, 2.5, 3.5)) == near([0, 1e-10, nan, 50], 1e-15)


def test_busiest_links_are_in_megabytes_and_say_how_many_there_are(burst: SavedRun):
    (bar,) = draw(burst.outcome, "busiest")[1].patches
    assert 0.05 < bar.get_width() < 0.06
    samples = tuple(Sample(0, "link_bytes", f"a|n{n}", n * 1e6) for n in range(14))
    plot, axes = draw(made_up(samples=samples), "busiest")
    assert [each.get_width() for each in axes.patches] == list(range(13, 1, -1))
    assert plot.note == "Only the busiest 12 of 14 links are shown."


def test_links_follow_the_contacts(gap: SavedRun):
    plot, axes = draw(gap.outcome, "links")
    places = (10.5, 30.5, 60.5, 70.5, 90.5)
    assert heights(axes, "planned between", places) == [2, 0, 1, 1, 0]
    assert heights(axes, "planned and up", places) == [2, 0, 0, 1, 0]
    assert "Samples are 1 s apart" in plot.caption


@pytest.mark.long
def test_heat_maps_show_what_each_node_holds(gap: SavedRun, load: SavedRun):
    def cells(run: SavedRun, name: str, seconds: list[int]) -> Any:
        mesh = draw(run.outcome, name)[1].collections[0]
        assert mesh.get_coordinates()[0, seconds, 0].tolist() == seconds
        return np.ma.filled(mesh.get_array(), nan)[0, seconds]

    assert cells(gap, "held-each", [21, 29, 39, 43]) == near([nan, 2, 5, nan])  # 5 with a letter
    assert cells(load, "shards_held-each", [3, 10, 17, 30, 38]) == near([nan, 1, 3, 2, 1])
    samples = tuple(Sample(0, "held", f"n{n}", 1 + n) for n in range(41))
    assert "busiest 40 of 41 nodes" in draw(made_up(samples=samples), "held-each")[0].note


def test_nothing_is_drawn_for_the_hours_in_which_nodes_are_down():
    samples = [Sample(hour * HOUR, "alive", "", 1) for hour in range(13)]
    for hour in (0, 1, 11, 12):
        samples += [Sample(hour * HOUR, "heat_w", name, hour) for name in ("", "a")]
        samples += [Sample(hour * HOUR, "temperature_c", f"n{n}", hour + n) for n in range(9)]
    outcome = made_up(12 * HOUR, samples=tuple(samples))
    for name, label, offset in (
        ("heat_w", "_", 0),
        ("heat_w-each", "a", 0),
        ("temperature_c-each", "median", 4),
    ):
        _, axes = draw(outcome, name)
        assert heights(axes, label, (1.5, 6.5, 11.5)) == near([1 + offset, nan, 11 + offset])
        assert axes.get_xlabel().startswith("h after")
    full, middle = (band.get_paths()[0].get_extents().extents for band in axes.collections)
    assert (full.tolist(), middle.tolist()) == ([0, 0, 1, 9], [0, 2, 1, 7])


def test_every_action_is_marked_however_many_there_are():
    letters = [TimelineEvent(n, "post") for n in range(20)]
    kills = [TimelineEvent(n * SECOND // 4, "kill", ("a",)) for n in range(1, 31)]
    outcome = made_up(samples=(Sample(0, "heat_w", "", 1),), happened=(*letters, *kills))
    (marks,) = draw(outcome, "heat_w")[1].collections
    assert [segment[0, 0] for segment in marks.get_segments()] == [n / 4 for n in range(1, 31)]


def test_the_map_has_nodes_at_their_coordinates_and_the_links_of_the_start(gap: SavedRun):
    links, nodes = draw(gap.outcome, "map", gap.chart)[1].collections
    a, b, c = nodes.get_offsets().tolist()
    assert [segment.tolist() for segment in links.get_segments()] == [[a, b], [b, c]]
    places = (
        NodePosition("s", "satellite", 10.0, 190.0, 500.0),
        NodePosition("decayed", "satellite"),
        NodePosition("g", "ground", -34.0, 151.0, 0.0),
    )
    plot, axes = draw(made_up(), "map", MapData(0, places, ()))
    drawn = [dots.get_offsets().tolist() for dots in axes.collections[-2:]]
    assert drawn == [[[-170, 10]], [[151, -34]]]
    assert plot.note.startswith("1 satellites have no position")


# --- jobs -----------------------------------------------------------------------------------------


def test_the_overview_has_a_bar_for_each_job_however_it_ended(load: SavedRun):
    _, axes = draw(load.outcome, "jobs")
    found = [bars(axes, ending) for ending in ("completed", "unfinished", "failed")]
    assert np.array(found) == near([[(0, 5, 15)], [(1, 16, 40)], [(2, 18, 20)]])


@pytest.mark.long
def test_of_too_many_jobs_the_late_ones_are_shown_too():
    steps = (JobEvent(0, "offered", 0, "a"),)
    quick = JobOutcome("j", "", "a", 0, "completed", ended_at=SECOND, steps=steps)
    stuck = replace(quick, status="running", ended_at=None)
    outcome = made_up(jobs=(*[quick] * 200, *[stuck] * 100))
    plot, axes = draw(outcome, "jobs")
    assert (len(bars(axes, "completed")), len(bars(axes, "unfinished"))) == (100, 50)
    assert plot.note == "Only one in 2 of the 300 jobs is shown."
    assert "first 6 of 300 charts" in run_plots(outcome, MapData(0, (), ()))[-1].note


def test_a_shard_stays_held_across_its_checkpoints_and_until_the_end(load: SavedRun):
    assert "saved" in {step.what for step in load.outcome.jobs[0].steps}
    assert np.array(bars(draw(load.outcome, "gantt-job-1")[1], "held")) == near([(0, 5, 15)])
    held = bars(draw(load.outcome, "gantt-job-2")[1], "held")
    assert np.array(held) == near([(0, 16, 26), (1, 16, 36), (2, 16, 40)])


def test_a_chart_of_shards_says_where_its_record_ends(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(job_plots, "STEPS_MAX", 2)
    monkeypatch.setattr(job_plots, "SHARDS_MAX", 1)
    steps = (JobEvent(SECOND, "held", 0, "a"), JobEvent(3 * SECOND, "held", 1, "a"))
    job = JobOutcome("j", "", "a", 0, "running", steps=steps)
    plot, axes = draw(made_up(jobs=(job,)), "gantt-j")
    assert np.array(bars(axes, "held")) == near([(0, 1, 3)])
    assert "first 1 of 2 shards" in plot.note and "first 2 steps" in plot.note


# --- the emulator ---------------------------------------------------------------------------------


def emulated(*more: Sample) -> Outcome:
    """Return four seconds in which a flow is idle in the second and third."""
    samples = [Sample(n * SECOND, "late_ms", "", n / 10) for n in (1, 2, 3, 4)]
    for second, rate in ((1, 8.0), (4, 2.0)):
        values = {"throughput_mbps": rate, "rtt_ms": 10 * rate, "queue_ms": rate / 2}
        samples += [Sample(second * SECOND, name, "a>b", value) for name, value in values.items()]
    paths = (
        FlowPath("a", "b", 0, 3_300 * MILLISECOND, ("a", "b"), 0),
        FlowPath("a", "b", 3_300 * MILLISECOND, 4 * SECOND, ("a", "c", "b"), 0),
        FlowPath("b", "a", 0, 4 * SECOND, ("b", "a"), 0),
    )
    program = ProgramOutcome("p", "a", "true", 0, SECOND, 0, False, b"")
    return made_up(4 * SECOND, samples=(*samples, *more), programs=(program,), paths=paths)


@pytest.mark.parametrize(
    ("name", "label", "expected"),
    [
        ("throughput_mbps", "a → b", [8, 0, 0, 2]),
        ("rtt_ms", "a → b", [80, nan, nan, 20]),
        ("queue_ms", "a → b", [4, nan, nan, 1]),
        ("late_ms", "_", [0.1, 0.2, 0.3, 0.4]),
    ],
)
def test_a_flow_is_drawn_across_the_intervals_that_were_measured(
    name: str, label: str, expected: list[float]
):
    assert heights(draw(emulated(), name)[1], label, (0.5, 1.5, 2.5, 3.5)) == near(expected)


def test_a_flow_shows_its_losses_and_its_new_path_and_hidden_flows_are_counted():
    others = [Sample(SECOND, "throughput_mbps", f"x>n{n}", 1.0) for n in range(6)]
    answers = Sample(SECOND, "throughput_mbps", "b>a", 0.1)
    drop = Sample(4 * SECOND, "dropped", "a>b", 3)
    plot, axes = draw(emulated(answers, drop, *others), "throughput_mbps")
    assert [list(each.get_xdata()) for each in axes.lines[1:3]] == [[3.3, 3.3], [4]]
    assert "busiest 6 of 7 flows" in plot.note and "left out: 1 here" in plot.note


@pytest.mark.long
def test_a_saved_figure_carries_its_note(load: SavedRun, tmp_path: Path):
    path = save_plot(draw(load.outcome, "job-times")[0], tmp_path / "times.svg")
    assert "Of 3 jobs, 1 failed and 1 did not finish." in path.read_text(encoding="utf-8")


# --- the page -------------------------------------------------------------------------------------


@pytest.fixture
def without_plots(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(run_report, "run_plots", lambda outcome, chart: [])
    monkeypatch.setattr(run_report, "_player", lambda run: "")


def rejudged(run: SavedRun, expect: dict[str, float], **changes: Any) -> SavedRun:
    """Return the run with other expectations and a changed outcome."""
    outcome = replace(run.outcome, **changes)
    scenario = replace(run.record.asked, expect=expect)
    result = summarize_run(scenario, outcome, 1.0)
    fields = {name: getattr(result, name) for name in result.__struct_fields__}
    return run._replace(record=replace(run.record, asked=scenario, **fields), outcome=outcome)


@pytest.mark.usefixtures("without_plots")
class TestPage:
    def test_each_failure_is_named_at_the_top_with_its_values(self, gap: SavedRun):
        title, top, _ = read(rejudged(gap, gap.record.asked.expect, broken=("all is well",)))
        assert title.startswith("✗ Not as expected: t")
        assert "packets_delivered: expected = 22, measured 12" in top
        assert "latency_ms_p99: expected ≤ 100 ms, measured never (7 of 22 failed)" in top
        assert "broken: all is well" in top
        assert "packets_held" not in top and "Warnings" not in top

    def test_rounding_does_not_hide_a_failure(self, load: SavedRun):
        _, top, _ = read(rejudged(load, {"x_max": 10.0}, measured={"x": 10.00001}))
        assert "expected ≤ 10.0, measured 10.00001" in top

    def test_only_a_run_with_checks_is_as_expected(self, load: SavedRun):
        assert "as expected" not in " ".join(read(load)).lower()
        assert read(load)[0].startswith("Not checked")
        for checked in (rejudged(load, {"jobs_failed": 1}), rejudged(load, {}, claims=1)):
            assert all("✓ As expected" in text for text in read(checked)[:2])

    def test_headlines_keep_the_true_counts_and_show_bounds(self, load: SavedRun):
        run = rejudged(load, {}, measured={"jobs_completed": 99.0}, warnings=("take care",))
        _, top, rest = read(run)
        assert "take care" in top
        assert (
            "Jobs completed 1 of 3 Jobs failed 1 of 3 Jobs unfinished 1 of 3 "
            "Job time, median ≥ 24 s Job time, worst never"
        ) in rest
        assert "jobs_completed 99 the script's own value, in place of the built-in 1" in rest
        assert "running ≥ 24 2 of 3" in rest and "failed, deadline, after 2 s never" in rest

    def test_figures_that_an_earlier_release_stored_are_corrected_openly(self, load: SavedRun):
        run = rejudged(load, {"job_s_worst_max": 60})
        passed = replace(run.record.expectations[0], measured=10.0, met=True)
        metrics = {**run.record.metrics, "job_s_p50": 2.0, "job_s_worst": 10.0}
        stored = replace(run.record, metrics=metrics, expectations=(passed,), lower_bounds=())
        title, top, rest = read(run._replace(record=stored))
        assert title.startswith("✗") and "By its stored figures, the run had passed" in top
        assert "recomputed job_s_p50 2 ≥ 24 job_s_worst 10 never" in rest

    def test_a_stored_figure_that_an_old_outcome_cannot_give_is_kept(self, load: SavedRun):
        run = rejudged(load, {"energy_wh_max": 5}, counters={"energy_wh": 3.0})
        title, top, _ = read(run._replace(outcome=replace(run.outcome, counters={})))
        assert title.startswith("✓") and "Warnings" not in top

    def test_tables_say_when_they_are_cut_and_keep_exact_times(self, load: SavedRun):
        action = TimelineEvent(load.outcome.start + 100_000_250 * MILLISECOND, "heal")
        run = rejudged(load, {}, jobs=load.outcome.jobs * 67, happened=(action,) * 501)
        rest = read(run)[2]
        assert "first 200 of 201 jobs" in rest and "first 500 of 501 actions" in rest
        assert "+100,000.25 s" in rest
