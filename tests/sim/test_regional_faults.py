"""Tests the actions that select the satellites over a region."""

import json
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from meshd.orbits.sky import Sky
from meshd.orbits.sky.walker import WALKER_EPOCH
from protocols.types import SECOND, Instant
from sim.emulator.routes_faults import faults_over_time
from sim.experiment import open_scenario
from sim.scenario.actions import Announce, Kill, MapCalls, Outage, Restart, Restore
from sim.scenario.errors import ScenarioError
from sim.scenario.files import parse_scenario, scenario_from_mapping, to_toml
from sim.scenario.overrides import with_overrides
from sim.scenario.regions import satellites_over
from sim.scenario.schedule import schedule_of
from sim.scenario.schema import Scenario
from sim.scenario.topology import build_topology
from tests.sim.script_bodies import run

IRIDIUM = {"members": [], "contacts": [], "constellation": "iridium", "stations": ["London"]}
LATTICE = {
    "constellation": "starlink-1",
    "link": {"isl": "lattice"},
    "node": {"whole": "reached"},
}
BOX = {"type": "Polygon", "coordinates": [[[150, -9], [210, -9], [210, 50], [150, 50], [150, -9]]]}
"""A box across the date line."""


def scenario_with(*timeline: dict[str, Any], **keys: Any) -> Scenario:
    texts = dict.fromkeys(("name", "question", "method", "expectation"), "x")
    given = {**texts, **IRIDIUM, "duration": "10m", "timeline": list(timeline), **keys}
    return scenario_from_mapping(given)


def actions_of(scenario: Scenario, folder: Path = Path()) -> list[Any]:
    return [step.action for step in schedule_of(scenario, build_topology(scenario, folder), 1)]


def points_below(sky: Sky, at: Instant) -> tuple[np.ndarray, np.ndarray]:
    """Return the geocentric latitude and the longitude below each satellite, in degrees.

    The sidereal time is from equation 12.4 of Meeus, Astronomical Algorithms.
    """
    x, y, z = sky.states(at)[0][: sky.n_satellites].T
    days = at / SECOND / 86_400 - 10_957.5
    longitude = np.degrees(np.arctan2(y, x)) - 280.46061837 - 360.98564736629 * days
    return np.degrees(np.arctan2(z, np.hypot(x, y))), longitude % 360


@pytest.mark.parametrize("keys", [{}, LATTICE], ids=["plan", "lattice"])
def test_a_circle_selects_by_great_circle_distance(keys: dict[str, Any]):
    entry = {"do": "kill", "at": "7m", "over": "0N,170W", "radius_km": 4_000, "for": "2m"}
    scenario = scenario_with(entry, **keys)
    sky = build_topology(scenario, Path()).sky
    latitude, longitude = np.radians(points_below(sky, scenario.start + 420 * SECOND))
    away_km = 6_371 * np.arccos(np.cos(latitude) * np.cos(longitude - np.radians(190)))
    names = tuple(sky.names[site] for site in np.flatnonzero(away_km <= 4_000).tolist())
    assert len(names) > 3
    assert actions_of(scenario) == [Kill(nodes=names, at="7m", lasting="2m"), Restart(nodes=names)]


def test_a_geojson_file_selects_the_points_inside_and_is_kept(tmp_path: Path):
    scenario = scenario_with({"do": "kill", "at": "3m", "over": "box.geojson", "radius_km": 0})
    (tmp_path / "box.geojson").write_text(json.dumps(BOX))
    (tmp_path / "s.toml").write_text(to_toml(scenario))
    opened = open_scenario(str(tmp_path / "s.toml")).scenario
    (tmp_path / "box.geojson").unlink()
    (tmp_path / "repeat.toml").write_text(to_toml(opened))
    (kill,) = actions_of(open_scenario(str(tmp_path / "repeat.toml")).scenario, tmp_path)
    sky = build_topology(scenario, Path()).sky
    latitude, longitude = points_below(sky, scenario.start + 180 * SECOND)
    inside = (latitude > -9) & (latitude < 50) & (longitude > 150) & (longitude < 210)
    assert kill.nodes == tuple(sky.names[site] for site in np.flatnonzero(inside).tolist()) != ()
    with pytest.raises(ScenarioError, match=r"s\.toml:\d+: .*box\.geojson.*timeline\[0\]\.over"):
        open_scenario(str(tmp_path / "s.toml"))


def test_a_region_narrows_nodes_and_a_subset():
    everywhere = {"over": "London", "radius_km": 20_040}
    scenario = scenario_with(
        {"do": "kill", "nodes": ["London", "iridium-1-*"], **everywhere},
        {"do": "map", "from": "London", **everywhere},
        subset={"satellites": ["iridium-1-1", "iridium-2-1"]},
    )
    assert actions_of(scenario) == [
        Kill(nodes=("iridium-1-1",)),
        MapCalls(source="London", on=("iridium-1-1", "iridium-2-1")),
    ]


def test_those_that_will_be_over_the_region_announce_its_outage():
    entry = {"do": "outage", "at": "9m", "over": "africa", "for": "10s"}
    nodes = actions_of(scenario_with(entry))[0].nodes
    assert nodes != actions_of(scenario_with(entry | {"at": "0s"}))[0].nodes
    assert actions_of(scenario_with(entry | {"warning": "9m"})) == [
        Announce(nodes=nodes, warning="9m", lasting="10s"),
        Outage(nodes=nodes, at="9m", lasting="10s"),
        Restore(nodes=nodes),
    ]


def test_the_emulator_loses_the_same_satellites():
    scenario = scenario_with({"do": "outage", "at": "1m", "over": "asia"})
    topology = build_topology(scenario, Path())
    faults = faults_over_time(scenario, topology, 1, topology.plan.index_of)
    down = {topology.plan.names[site] for site in faults[scenario.start + 60 * SECOND].down}
    assert down == set(actions_of(scenario)[0].nodes) != set()


def test_a_sweep_can_set_a_radius_that_the_file_leaves_out():
    scenario = scenario_with({"do": "kill", "over": "London"})
    changed = with_overrides(scenario, [("timeline[0].radius_km", "20040")])
    assert len(actions_of(parse_scenario(to_toml(changed)))[0].nodes) == 66


@pytest.mark.parametrize(
    ("keys", "says"),
    [
        ({"over": "eurpe"}, r"did you mean europe.*timeline\[0\].over"),
        ({"over": "London", "radius_km": 0}, "radius above 0"),
        ({"over": "London", "radius_km": -1}, r"timeline\[0\].radius_km"),
        ({"nodes": "London", "radius_km": 5}, "a radius needs a region"),
        ({}, "give `nodes`, or a region"),
    ],
)
def test_a_bad_region_is_refused(keys: dict[str, Any], says: str):
    with pytest.raises(ScenarioError, match=says):
        actions_of(scenario_with({"do": "kill", **keys}))


def test_members_have_no_regions(tmp_path: Path):
    with pytest.raises(ScenarioError, match=r"script.py:4: `members` have no orbits"):
        run(tmp_path, 'await mesh.kill(over="europe")')


def test_an_empty_region_warns_and_heals_nothing(tmp_path: Path):
    timeline = [
        {"do": "partition", "nodes": "London"},
        {"do": "partition", "at": "1s", "over": "London", "radius_km": 1, "for": "1s"},
    ]
    body = 'await mesh.run_for(2); await mesh.kill(over="Paris", radius_km=1); await mesh.kill()'
    keys = IRIDIUM | {"subset": {"count_max": 2}, "duration": "3s", "timeline": timeline}
    outcome = run(tmp_path, body.replace("; ", "\n"), **keys)
    assert [event.what for event in outcome.happened] == ["partition"]
    assert outcome.warnings == (
        "`partition` of timeline[1] does nothing at 1 s, because no satellite of the mesh is over "
        "London",
        "script.py:5: `kill` does nothing at 2 s, because no satellite of the mesh is over Paris",
        "script.py:6: `kill` does nothing, because its list of nodes is empty",
    )


@pytest.mark.long
@pytest.mark.parametrize(
    ("driver", "keys"),
    [("heap", {"subset": {"every": 4}}), ("heap", LATTICE), ("full", {"subset": {"every": 16}})],
    ids=["plan", "lattice", "daemons"],
)
def test_a_script_selects_what_a_timeline_does(tmp_path: Path, driver: Any, keys: dict[str, Any]):
    keys = IRIDIUM | {"duration": "4s", **keys}
    timeline = [
        {"do": "kill", "at": "1s", "over": "asia", "radius_km": 3_000, "for": "2s"},
        {"do": "outage", "at": "2s", "nodes": "drawn-plane"},
    ]
    body = """
        await mesh.run_for(1)
        mesh.measure("hit", len(mesh.satellites_over("asia", 3_000)))
        await mesh.kill(over="asia", radius_km=3_000, lasting="2s")
        await mesh.outage("drawn-plane", at=2)
    """
    scripted = run(tmp_path, body, driver, **keys)
    assert scripted.happened == run(tmp_path, "pass", driver, timeline=timeline, **keys).happened
    kill, _, restart = scripted.happened
    assert kill.nodes == restart.nodes and len(kill.nodes) == scripted.measured["hit"] > 0


@pytest.mark.parametrize("place", ["asia", "London"])
def test_named_satellites_are_over_a_region_as_in_the_whole_fleet(place: str) -> None:
    scenario = scenario_with()
    topology = build_topology(scenario, Path())
    question = (scenario, topology, place, 3_000.0, WALKER_EPOCH, pytest.fail)
    inside = satellites_over(*question)
    assert satellites_over(*question, among=set(topology.names) - {inside[0]}) == inside[1:]
    assert satellites_over(*question, among=[]) == ()
