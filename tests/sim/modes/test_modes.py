"""Tests that the fast modes give each packet the same outcome and timing as the `full` mode."""

from pathlib import Path
from typing import Any

import pytest

from protocols.types import MILLISECOND, SECOND
from sim.cli.progress import WorkModel
from sim.drivers.heap.discrete_event import build_world
from sim.drivers.heap.packet_worlds import PathWorld, PlannedWorld
from sim.experiment import open_scenario
from sim.outcomes.outcome import Outcome
from sim.scenario.errors import ScenarioError
from sim.scenario.modes import mode_of
from sim.scenario.schedule import schedule_of, unsent_warnings
from sim.scenario.topology import LARGE_MESH_NODES, build_topology, roster_of
from tests.sim.modes.drawn_traffic import CITIES, differences, drawn_traffic, run_in, scenario_with

LINE: dict[str, Any] = {
    "members": ["a", "b", "c"],
    "cables": [{"between": ["a", "b"]}, {"between": ["b", "c"]}],
    "duration": "20s",
    "packets": [{"count": 100, "pairs": [["a", "c"]]}],
}
"""Scenario keys for 100 packets across three nodes in a line of cables."""

SKY: dict[str, Any] = {
    "constellation": "D:4000:60:24/4/1",
    "stations": CITIES,
    "link": {"min_elevation_deg": 5.0},
    "node": {"roster": "all"},
    "duration": "300s",
    "sample_every": "10s",
    "packets": [{"count": 300, "rate_hz": 1.003, "at": "0s", "ping": True, "drawn_pairs": 3}],
}
"""Scenario keys for 300 pings between cities over a constellation of 24 satellites."""


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("seed", [3, 6, 19, 29, 70, 82])
def test_fates_are_those_of_the_full_run_whatever_fails(seed: int) -> None:
    """Seed 19 has a slow neighbour, 29 and 82 have full windows under loss, and 70 has a
    restart.
    """
    keys = drawn_traffic(seed)
    full = run_in("full", {**keys, "invariants": False}, seed)
    assert any(packet.arrived_at for packet in full.packets)
    assert differences(full, run_in("paths", keys, seed), tolerance_ns=1_000) == []
    if seed == 70:
        assert run_in("packets", keys, seed).packets == full.packets


def series(outcome: Outcome, metric: str) -> list[tuple[int, str, float]]:
    return sorted((s.at, s.subject, s.value) for s in outcome.samples if s.metric == metric)


@pytest.mark.long
@pytest.mark.extended
def test_where_nothing_fails_most_packets_are_no_events_and_samples_are_the_same() -> None:
    full = run_in("full", {**SKY, "invariants": False})
    quick = run_in("paths", SKY)
    assert len({packet.path for packet in full.packets}) > 3, "paths must change during the run"
    assert differences(full, quick, tolerance_ns=1_000) == []
    assert [(p.path, p.predicted_path, p.sending_ns, p.queued_ns) for p in quick.packets] == [
        (p.path, p.predicted_path, p.sending_ns, p.queued_ns) for p in full.packets
    ]
    assert quick.counters["events"] < len(quick.packets) < full.counters["events"] / 10
    for metric in ("alive", "links_up", "links_planned", "held", "known_share"):
        assert series(quick, metric) == series(full, metric), metric
    busiest = [max(value for _, _, value in series(each, "link_bytes")) for each in (full, quick)]
    assert busiest[1] == pytest.approx(busiest[0], rel=0.02), "only gossip digests may be missing"


def test_links_are_computed_only_where_nothing_but_the_plan_decides() -> None:
    def world_of(**keys: Any) -> type:
        scenario = scenario_with({**SKY, "duration": "5s", **keys})
        return type(build_world(scenario, build_topology(scenario, Path()), 1, "paths"))

    assert world_of() is PlannedWorld
    assert world_of(timeline=[{"do": "outage", "nodes": "Lima"}]) is PathWorld
    assert world_of(link={"ground_rate_bps": 1e6}) is PathWorld
    assert world_of(node={"roster": "neighbours"}) is PathWorld


# --- mode selection -------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("keys", "script", "mode"),
    [
        ({}, "", "paths"),
        ({"expect": {"packets_lost": 0, "latency_ms_p50_max": 9}}, "", "paths"),
        ({"timeline": [{"do": "kill", "nodes": "b"}]}, "", "paths"),
        ({"node": {"beats": "frames"}}, "", "packets"),
        ({"link": {"routing": "mine.py:rule"}}, "", "packets"),
        ({"expect": {"known_share": 1}}, "", "full"),
        ({"jobs": [{"from": "a", "to": "b", "shards": 1}]}, "", "full"),
        ({"timeline": [{"do": "fill-disk", "nodes": "b"}]}, "", "full"),
        ({"mode": "full"}, "", "full"),
        ({"expect": {"depth_min": 1}}, "mesh.measure('depth', 1)", "paths"),
        ({}, "await helper(mesh)\nasync def helper(m): await m.ping('a', 'b')", "paths"),
        ({}, "await helper(mesh)\nasync def helper(m): await m.submit('a', 'b')", "full"),
        ({}, "await elsewhere(mesh)", "full"),
    ],
)
def test_the_quickest_mode_that_answers_all_is_taken(
    keys: dict[str, Any], script: str, mode: str, tmp_path: Path
) -> None:
    (tmp_path / "s.py").write_text(f"async def experiment(mesh):\n    {script}\n")
    scenario = scenario_with({**LINE, **keys, "script": "s.py" if script else ""})
    assert mode_of(scenario, tmp_path, "heap") == mode
    assert mode_of(scenario, tmp_path, "full") == "full"


def test_a_mode_that_cannot_run_a_scenario_is_refused() -> None:
    letters = [{"count": 1, "pairs": [["a", "b"]]}]
    with pytest.raises(ScenarioError, match='this scenario has letters: set mode = "full"'):
        run_in("paths", {**LINE, "letters": letters})
    with pytest.raises(ScenarioError, match="use the heap driver"):
        mode_of(scenario_with({**LINE, "mode": "packets"}), Path(), "real")


@pytest.mark.long
def test_invariants_can_be_left_out_and_the_trace_is_the_same() -> None:
    scenario = scenario_with({**LINE, "invariants": False})
    assert build_world(scenario, build_topology(scenario, Path()), 1).checker is None
    assert run_in("full", {**LINE, "invariants": False}) == run_in("full", LINE)


def test_a_constellation_of_any_size_has_the_roster() -> None:
    shell = scenario_with({"constellation": "D:780:53:12/2/1", "duration": "1m"})
    assert {roster_of(shell, nodes) for nodes in (12, 250, 251)} == {"all"}


def test_a_large_mesh_has_the_roster_unless_it_is_asked_how_it_learns() -> None:
    large = LARGE_MESH_NODES + 1
    assert roster_of(scenario_with(LINE), LARGE_MESH_NODES) == "neighbours"
    assert roster_of(scenario_with(LINE), large) == "all"
    assert roster_of(scenario_with({**LINE, "expect": {"known_s_max": 5}}), large) == "neighbours"
    assert roster_of(scenario_with({**LINE, "node": {"roster": "none"}}), large) == "none"


@pytest.mark.long
def test_a_lost_frame_costs_round_trips_of_its_link_unless_it_is_dropped() -> None:
    resent = run_in("full", {**LINE, "link": {"loss": 0.1}})
    late_ms = [(packet.excess_ns or 0) / MILLISECOND for packet in resent.packets]
    assert all(packet.arrived_at for packet in resent.packets)
    assert {round(ms) for ms in late_ms} <= {0, 10, 20, 30, 40}
    assert 10 <= sum(ms > 9 for ms in late_ms) <= 30, "19 of 100 are expected over two links"
    dropped = run_in("full", {**LINE, "link": {"loss": 0.1, "lost_frames": "dropped"}})
    assert max(packet.latency_ns or 0 for packet in dropped.packets) > 2 * SECOND


# --- random choices, warnings and progress --------------------------------------------------------


def test_seeds_draw_the_start_the_pairs_and_a_plane() -> None:
    kill = {"do": "kill", "nodes": "drawn-plane", "for": "1s"}
    scenario = scenario_with({**SKY, "duration": "30s", "timeline": [kill]})
    topology = build_topology(scenario, Path())
    planes = set()
    pairs = set()
    for seed in range(12):
        actions: list[Any] = [step.action for step in schedule_of(scenario, topology, seed)]
        killed, restarted = (action.nodes for action in actions if hasattr(action, "nodes"))
        assert killed == restarted and len(killed) == 6
        (plane,) = {name.rpartition("-")[0] for name in killed}
        drawn = frozenset(
            frozenset((a.source, a.destination)) for a in actions if hasattr(a, "source")
        )
        assert len(drawn) == 3
        planes.add(plane)
        pairs.add(drawn)
    assert len(planes) > 2 and len(pairs) > 4
    starts = [run_in("paths", {**LINE, "epoch_within": "1h"}, seed).start for seed in (1, 2, 1)]
    assert starts[0] == starts[2] != starts[1]
    assert all(0 <= start - scenario.start < 3_600 * SECOND for start in starts)


def test_packets_that_the_end_cuts_off_are_told() -> None:
    (warning,) = unsent_warnings(scenario_with({**LINE, "duration": "10s"}))
    assert warning.startswith("packets[0]: only 50 of 100 are sent before the end, 10s")
    assert list(unsent_warnings(scenario_with(LINE))) == []


def test_the_time_left_is_known_at_once_and_follows_the_computer() -> None:
    scenario = open_scenario("station-outage").scenario
    model = WorkModel(scenario, build_topology(scenario, Path()), "full")
    total = model.until(scenario.end)
    middle = scenario.start + scenario.duration_ns // 2
    assert model.seconds_left(scenario.start, 0.0) == pytest.approx(total)
    on_a_slow_one = model.seconds_left(middle, 3 * model.until(middle))
    assert 2 < on_a_slow_one / (total - model.until(middle)) < 3
    assert model.seconds_left(scenario.end, 1.0) == 0


def test_the_time_left_follows_work_that_the_scenario_does_not_declare() -> None:
    """The script's jobs make each simulated second take 0.15 s, which the model cannot know."""
    scenario = open_scenario("pipelines").scenario
    model = WorkModel(scenario, build_topology(scenario, Path()), "full")
    settled_at = scenario.start + 4 * SECOND
    at = settled_at + 60 * SECOND
    left_s = 0.15 * (scenario.end - at) / SECOND
    assert model.seconds_left(at, 0.15 * 60, settled_at) == pytest.approx(left_s, rel=0.3)
