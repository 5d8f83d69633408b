"""Versions of the sky in the simulator, on generated catalogues of polar satellites."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from meshd.orbits.sky.formats.tle import circle_lines
from meshd.queries.scene.schema import PairRequest, SceneRequest
from protocols.types import MINUTE, SECOND
from sim.drivers.heap.discrete_event import NodeMesh, run_mesh
from sim.drivers.scripts.scenario_runner import ScenarioRunner
from sim.experiment import run_experiment
from sim.fuzz import shrinker
from sim.fuzz.generator import generate_scenario, select_seeds
from sim.fuzz.seed_run import SeedResult, run_seed
from sim.outcomes.outcome import Outcome
from sim.report.run_folder import read_run
from sim.report.run_scene import RunScene
from sim.scenario.actions import PublishSky
from sim.scenario.errors import ScenarioError
from sim.scenario.files import ScenarioFile, to_toml
from sim.scenario.input_files import named_files
from sim.scenario.topology import build_topology
from sim.scenario.unused_keys import unused_key_warnings
from sim.world import World
from tests.sim.modes.drawn_traffic import scenario_with
from tests.sim.script_bodies import run

PLACES_DEG = {"new": 240.0, "old": 120.0, "kept": 0.0}
"""The mean anomaly of each satellite. At 15 orbits a day, `kept` crosses the North Pole after 24
minutes, `new` after 56 and `old` after 88, and each of them again every 96 minutes.
"""


def catalog(*names: str) -> str:
    """Return elements whose numbers put `new` first, so that its launch shifts all indices."""
    lines: list[str] = []
    for number, name in enumerate(PLACES_DEG, 1):
        orbit = circle_lines(
            number, f"26{number:03d}A", "26001.50000000", 90, 0, PLACES_DEG[name], 15
        )
        lines += (name, *orbit) if name in names else ()
    return "\n".join(lines) + "\n"


HEADER = "station,satellite,start,end\n"
FILES = {
    "first.tle": catalog("old", "kept"),
    "second.tle": catalog("new", "kept"),
    "booked.csv": HEADER + "north,kept,+110m,+130m\nnorth,kept,+200m,+9h\n",
    "cancelled.csv": HEADER + "north,kept,+110m,+130m\n",
}
FLEET = {
    "catalog": "first.tle",
    "stations": ["north=90,0"],
    "duration": "6h",
    "sample_every": "1h",
    "link": {"isl": "none", "min_elevation_deg": 10.0},
    "inline_files": list(FILES.items()),
}
PUBLISH = {"do": "publish-sky", "from": "north", "at": "1m"}
REPLACE = PUBLISH | {"files": "second.tle", "complete": True, "effective": "100m"}
JOB = {"from": "north", "to": "north", "shards": 1, "estimate_s": 60, "deadline_s": 20_000}


def simulate(keys: dict[str, Any]) -> tuple[World, Outcome]:
    scenario = scenario_with(FLEET | keys)
    topology = build_topology(scenario, Path())

    async def body(mesh: NodeMesh) -> tuple[World, Outcome]:
        return mesh.world, await ScenarioRunner(scenario, topology, mesh).run_to_end()

    return run_mesh(scenario, topology, 1, body)


def orbits_linked(world: World, outcome: Outcome, a: str, b: str) -> set[int]:
    """Return the numbers of the orbits, from 0, in which a link between two nodes came up."""
    ends = {world.host(a).index, world.host(b).index}
    links = (link for link in world.links.all_links if {*link.ends} == ends)
    return {(link.up_at - outcome.start) // (96 * MINUTE) for link in links}


@pytest.mark.long
def test_sites_come_and_go_without_a_restart():
    opening = PUBLISH | {"stations": "south=-90,0", "effective": "100m"}
    jobs = [JOB | {"on": "new", "at": "160m"}]
    liveness = {"at": "2h", "within": "4h"}
    world, outcome = simulate({"timeline": [REPLACE, opening], "jobs": jobs, "liveness": liveness})
    assert orbits_linked(world, outcome, "north", "kept") == {0, 1, 2, 3}
    assert orbits_linked(world, outcome, "north", "old") == {0}
    assert orbits_linked(world, outcome, "north", "new") == {1, 2, 3}
    assert orbits_linked(world, outcome, "south", "kept") == {1, 2, 3}
    assert [job.status for job in outcome.jobs] == ["completed"]
    assert {host.incarnation for host in world.hosts.values()} == {1}
    names = ("new", "kept", "north", "south")
    assert {world.node(name).router.plan.names for name in names} == {names}
    assert "note.node-gone" not in outcome.counters


@pytest.mark.long
def test_a_booking_is_added_and_cancelled_while_a_job_runs():
    """The result is ready for the second pass, which is cancelled, so it comes with the third."""
    book = PUBLISH | {"bookings": "booked.csv", "effective": "40m"}
    cancel = PUBLISH | {"cancel_bookings": "cancelled.csv", "at": "50m"}
    jobs = [JOB | {"on": "kept", "at": "23m", "estimate_s": 1_800}]
    world, booked = simulate({"timeline": [book], "jobs": jobs})
    assert orbits_linked(world, booked, "north", "kept") == {0, 1, 2, 3}
    assert orbits_linked(world, booked, "north", "old") == set()
    world, cancelled = simulate({"timeline": [book, cancel], "jobs": jobs})
    assert orbits_linked(world, cancelled, "north", "kept") == {0, 2, 3}
    for outcome, pass_min in ((booked, 120), (cancelled, 216)):
        (job,) = outcome.jobs
        assert job.status == "completed"
        assert abs(job.steps[-1].at - outcome.start - pass_min * MINUTE) < 6 * MINUTE
        assert outcome.counters["shards_rerun"] == 0


def test_a_station_with_bookings_from_the_start_uses_no_other_pass():
    world, outcome = simulate({"bookings": "cancelled.csv", "duration": "4h"})
    assert orbits_linked(world, outcome, "north", "kept") == {1}
    assert orbits_linked(world, outcome, "north", "old") == set()


def test_a_node_that_has_not_heard_of_a_version_keeps_its_plan():
    world, _ = simulate({"timeline": [REPLACE | {"effective": "10m"}], "duration": "15m"})
    assert world.node("north").router.plan.names == ("new", "kept", "north")
    assert world.node("kept").router.plan.names == ("old", "kept", "north")


def test_the_operator_waits_for_a_publisher_that_is_down():
    kill = {"do": "kill", "nodes": "north", "at": "30s", "for": "20m"}
    world, _ = simulate({"timeline": [kill, REPLACE], "duration": "30m"})
    assert len(world.node("kept").sky.held()) == 1


@pytest.mark.long
def test_a_script_launches_a_satellite_and_ends_a_link_that_is_open(tmp_path: Path):
    """The pass of `old` lasts from 84 to 92 minutes, and its retirement ends it at 90."""
    body = """
        await mesh.run_until("88m")
        await mesh.publish_sky("north", "second.tle", complete=True)
        assert "new" in mesh.names
        await mesh.ping("north", "old")
        await mesh.run_until("90m10s")
        await mesh.ping("old", "north")
        await mesh.run_until("153m")
        await mesh.ping("north", "new")
    """
    outcome = run(tmp_path, body, **FLEET | {"members": [], "contacts": [], "duration": "3h"})
    assert [packet.arrived_at is not None for packet in outcome.packets] == [True, False, True]
    assert outcome.nodes == ("old", "kept", "north", "new")


@pytest.mark.long
@pytest.mark.extended
def test_the_player_shows_the_sky_of_each_time(tmp_path: Path):
    """At 24 minutes `kept` is over the North Pole. Later the station moves to the equator."""
    changes = REPLACE | {"stations": "north=0,0"}
    scenario = scenario_with(FLEET | {"timeline": [changes], "duration": "2h"})
    (tmp_path / "a.toml").write_text(to_toml(scenario))
    command = [sys.executable, "-m", "sim.cli", "run", tmp_path / "a.toml", "--out"]
    subprocess.run([*command, tmp_path / "run"], check=True)
    played = RunScene(read_run(tmp_path / "run"))
    scene = played.scene(SceneRequest())
    assert (scene.events[0].kind, scene.events[0].text) == ("publish-sky", "north")
    states = [
        ((state.at_s - scene.start_s) / 60, node.key, node.state)
        for state in scene.states
        for node in state.nodes
        if node.key in ("old", "new")
    ]
    assert states == [
        *((0, "old", "alive"), (0, "new", "down")),
        *((100, "old", "down"), (100, "new", "alive")),
    ]
    early_s = scene.start_s + 24 * 60
    assert played.pair(PairRequest(early_s, "kept", "north")).link.startswith("89.")
    assert "new is not in the sky" in played.pair(PairRequest(early_s, "new", "north")).link


def test_a_version_or_a_file_without_effect_gets_a_warning():
    scenario = scenario_with(FLEET | {"timeline": [REPLACE], "duration": "100m"})
    pending = "timeline[0]: this version is still pending when the run ends"
    assert pending in build_topology(scenario, Path()).warnings
    assert list(unused_key_warnings(scenario, Path(), "heap")) == [
        f"inline_files: {name} has no effect: no key names it"
        for name in ("booked.csv", "cancelled.csv")
    ]


def test_a_pass_goes_on_across_a_version():
    """The pass of `old` lasts from 84 to 92 minutes."""
    same = PUBLISH | {"files": "first.tle", "effective": "90m"}
    scenario = scenario_with(FLEET | {"timeline": [same]})
    plain, spliced = (build_topology(s, Path()).plan for s in (scenario_with(FLEET), scenario))
    for before, after in zip(plain.all_contacts(), spliced.all_contacts(), strict=True):
        assert after == pytest.approx(before, abs=SECOND / 100, rel=0)


@pytest.mark.parametrize(
    ("keys", "driver", "message"),
    [
        ({}, "full", "the full driver cannot 'publish-sky'"),
        ({}, "real", "the real driver cannot 'publish-sky'"),
        ({"mode": "paths"}, "heap", "the timeline has `publish-sky`"),
        ({"truth": {"known": True}}, "heap", "remove truth.known"),
        ({"catalog": "", "members": ["north"]}, "heap", "members have no sky"),
        ({"catalog": "", "constellation": "iridium"}, "heap", "a preset.* have no elements"),
        ({"timeline": [REPLACE | {"effective": "95m"}]}, "heap", r"ten minutes.*0\].effective"),
        ({"timeline": [PUBLISH]}, "heap", "would change nothing"),
        ({"timeline": [PUBLISH | {"add": True}]}, "heap", "add `files`"),
        ({"timeline": [PUBLISH | {"files": "none.tle"}]}, "heap", "none.tle"),
        (
            {"timeline": [REPLACE, PUBLISH | {"at": "2h", "stations": "old=1,1"}]},
            "heap",
            "another site of this run is called 'old'",
        ),
    ],
)
def test_what_cannot_be_simulated_is_refused(keys: dict[str, Any], driver: Any, message: str):
    with pytest.raises(ScenarioError, match=message):
        scenario = scenario_with(FLEET | {"timeline": [REPLACE]} | keys)
        run_experiment(ScenarioFile(Path("x.toml"), "-", scenario), driver, 1)


def test_the_shrinker_keeps_one_drawn_version_and_its_files(monkeypatch: pytest.MonkeyPatch):
    def fails(scenario: Any, seed: int, folder: Path) -> SeedResult:
        has_version = any(isinstance(each, PublishSky) for each in scenario.timeline)
        return SeedResult(seed, violated="any" if has_version else "")

    monkeypatch.setattr(shrinker, "run_scenario", fails)
    drawn = (generate_scenario(seed).scenario for seed in select_seeds(0, 5, versions=True))
    whole = max(drawn, key=lambda scenario: len(scenario.inline_files))
    smallest = shrinker.Shrinker(whole, 1, "any").run()
    assert len(smallest.timeline) == 1
    kept = {name for name, _ in smallest.inline_files}
    assert kept == {whole.catalog, *named_files(smallest)} and len(kept) < len(whole.inline_files)


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("seed", select_seeds(0, 5, versions=True))
def test_every_invariant_holds_in_drawn_fleets_with_versions(seed: int):
    result = run_seed(seed)
    assert (result.details, "versions of the sky" in result.capabilities) == ("", True)
