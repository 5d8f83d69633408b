"""Drivers agree if they take equally short paths, and their table shows what did not finish."""

from itertools import product
from pathlib import Path

import pytest
from msgspec.structs import replace

from protocols.types import MILLISECOND
from sim.experiment import run_experiment
from sim.outcomes.outcome import JobOutcome, Outcome, PacketOutcome
from sim.outcomes.parity import compare_outcomes
from sim.outcomes.result import summarize_run
from sim.report.driver_table import driver_rows
from sim.scenario.files import ScenarioFile, parse_scenario
from sim.scenario.topology import build_topology

HEAD = 'name = "ties"\nquestion = "-"\nmethod = "-"\nexpectation = "-"\nduration = "5s"\n'


def scenario_of(text):
    return parse_scenario(HEAD + text, Path("ties.toml"))


def cabled(*cables):
    """Return a scenario's text for cables like "ab10", which joins a and b with 10 ms."""
    members = sorted({name for cable in cables for name in cable[:2]})
    rows = (f'{{ between = {list(cable[:2])}, light = "{cable[2:]}ms" }}' for cable in cables)
    return f"members = {members}\ncables = [{', '.join(rows)}]\n"


RING = cabled("ab10", "bc10", "cd10", "da10")
LINES = ("abc", "def", "ghi", "adg", "beh", "cfi")
GRID = cabled(*(ends + "10" for line in LINES for ends in (line[:2], line[1:])))
"""A grid of three rows and three columns, which are its `LINES`."""


def compared(text, one, other, port="app"):
    """Compare two runs of a packet that took the given paths, or whose reply did, backwards."""
    scenario = scenario_of(text)

    def outcome(driver, path):
        at = scenario.start
        taken = tuple(path[::-1] if port == "ping" else path)
        packet = PacketOutcome("p", one[0], one[-1], port, 0, at, at, tuple(path), at, taken)
        return Outcome(driver, 1, at, at, (), (packet,))

    setting = build_topology(scenario, Path())
    return compare_outcomes(outcome("heap", one), outcome("full", other), setting)


@pytest.mark.parametrize("port", ["app", "ping"])
def test_all_shortest_paths_across_a_grid_agree(port):
    paths = ["abcfi", "abefi", "abehi", "adefi", "adehi", "adghi"]
    for one, other in product(paths, repeat=2):
        found = compared(GRID, one, other, port)
        assert found.holds and found.ties == (0 if one == other else 2)


def test_paths_of_one_length_agree_whatever_their_hops():
    assert compared(cabled("ab10", "bc10", "ac20"), "abc", "ac").holds


@pytest.mark.parametrize("port", ["app", "ping"])
@pytest.mark.parametrize(
    ("text", "one", "other", "message"),
    [
        (GRID, "abcfi", "adebcfi", "20.000 ms longer under full"),
        (cabled("ab10", "bc10", "cd10", "da10.002"), "adc", "abc", "0.002 ms longer under heap"),
    ],
)
def test_a_longer_path_is_reported(text, one, other, message, port):
    found = compared(text, one, other, port)
    assert not found.holds and [message in each for each in found.differences] == [True, True]


def test_a_packet_without_a_path_ties_with_none():
    assert not compared(RING, "abc", "").holds


@pytest.mark.parametrize(("late", "holds"), [("ab", False), ("ce", True)])
def test_a_wait_for_a_contact_counts_towards_a_path(late, holds):
    """The path over b has more light time, which does not matter if both wait for the last hop."""
    rows = (
        f'{{ between = {list(ends)}, from = "{2 if ends == late else 0}s" }}'
        for ends in ("ab", "bd", "ad", "dc", "ce")
    )
    text = f"members = {list('abcde')}\ncontacts = [{', '.join(rows)}]\n"
    found = compared(text, "adce", "abdce")
    assert found.holds == holds


@pytest.mark.long
def test_mirrored_paths_in_a_constellation_agree_but_a_detour_does_not():
    """In a ring of twelve, a short hop and a long one are equally long in either order."""
    text = 'constellation = "D:2000:0:12/1/0"\nlink.isl = "nearest"\nlink.terminals = 4\n'
    a, b, c, d = (f"s-1-{slot}" for slot in range(1, 5))
    assert compared(text, (a, b, d), (a, c, d)).ties == 2
    assert "longer under full" in compared(text, (a, b, d), (a, b, c, d)).differences[0]


@pytest.mark.long
def test_heap_and_full_agree_on_a_ring_although_they_go_different_ways():
    text = RING + (
        'packets = [{ count = 2, pairs = [["a", "c"], ["b", "d"]], at = "2s" },'
        ' { count = 2, pairs = [["a", "c"], ["b", "d"]], at = "3s", ping = true }]\nmode = "full"'
    )
    document = ScenarioFile(Path("ties.toml"), HEAD + text, scenario_of(text))
    heap, full = (run_experiment(document, driver, 1) for driver in ("heap", "full"))
    found = compare_outcomes(heap, full, build_topology(document.scenario, Path()))
    assert found.holds and found.ties > 0


@pytest.fixture
def result():
    """The result of a run of 93 ms with a lost packet, and a job that is still running."""
    packet = PacketOutcome("p", "a", "c", "app", 0, 0, lost="expired")
    job = JobOutcome("j", "j", "a", 0, "running")
    outcome = Outcome("heap", 1, 0, 93 * MILLISECOND, ("a", "c"), (packet,), (job,))
    return summarize_run(scenario_of(RING + "expect.job_s_worst_max = 0.05"), outcome, 1.0)


def test_the_table_shows_failed_and_unfinished_items(result):
    rows = dict(driver_rows([result]))
    assert (rows["packets_lost"], rows["latency_ms_p50"]) == ("1", "never")
    assert (rows["jobs_failed"], rows["jobs_unfinished"]) == ("0", "1")
    assert (rows["job_s_worst"], rows["letter_ms_p50"]) == ("≥ 0.093", "none")


@pytest.mark.long
def test_the_report_marks_a_lower_bound_and_expects_nothing_without_expectations(result, tmp_path):
    from sim.report.driver_report import write_driver_report  # matplotlib is slow to import

    def page(each):
        return write_driver_report(tmp_path, scenario_of(RING), [each], [], {}).read_text()

    assert "✗ 0.093 (at least, with 1 of 1 unfinished)" in page(result)
    unchecked = page(replace(result, expectations=()))
    assert "All drivers agree" in unchecked and "As expected" not in unchecked
