"""Tests of a local mesh with orbits. The simulator is the authority for names and passes."""

from pathlib import Path

import msgspec
import pytest

from meshd.client.connection import Client
from meshd.daemon.planner import plan_source_of
from meshd.host.config import Config
from meshd.local.layout import LOCAL_SPEED_MAX, LocalLayout, read_layout
from meshd.orbits.sky.timescale import parse_time
from protocols.errors import InputError
from protocols.types import SECOND
from sim.scenario.hardware import computers_of
from sim.scenario.schema import Scenario
from sim.scenario.topology import build_topology
from tests.cli.conftest import meshd
from tests.patience import until

FLEET = """\
constellation = "D:2000:0:4/1/0"
stations = ["Quito", "sites.csv"]
subset = { every = 2 }
node = { slots = 2, craft = "cubesat" }
hardware = [{ nodes = "Roof", slots = 3 }]
link = { isl = "none", min_elevation_deg = 10, age_margin = false, loss = 0.1 }
"""


def read(folder: Path, text: str = FLEET) -> tuple[LocalLayout, list[str]]:
    (folder / "sites.csv").write_text("name,latitude_deg,longitude_deg\nRoof,1,80\n")
    (folder / "fleet.toml").write_text(text)
    warnings: list[str] = []
    return read_layout(folder / "fleet.toml", warnings.append), warnings


@pytest.mark.long
def test_daemons_get_the_names_orbits_and_slots_of_the_simulator(tmp_path: Path) -> None:
    layout, warnings = read(tmp_path)
    scenario = msgspec.toml.decode(FLEET, type=Scenario)
    topology = build_topology(scenario, tmp_path)
    assert layout.members == ("Quito", "Roof", "s-1-1", "s-1-3")
    assert set(layout.members) == set(topology.names)
    assert layout.clock.epoch == scenario.start
    for name, computer in computers_of(scenario, topology).items():
        config = msgspec.convert(layout.settings[name], Config)
        source = plan_source_of(config)
        assert source.ids == type(source)(topology.sky, topology.policy).ids
        assert (config.site, config.slots) == (name, computer.slots)
        assert config.craft == ("cubesat" if config.satellite else "none")
    assert any("does not act on `link.loss`" in warning for warning in warnings)


def test_stored_clock_continues_and_cannot_be_changed(tmp_path: Path) -> None:
    layout, _ = read(tmp_path)
    started = layout.with_clock(None, 60, 5 * SECOND)
    stored = msgspec.json.decode(msgspec.json.encode(started), type=LocalLayout)
    again = layout.with_clock(stored.clock, None, 7 * SECOND)
    assert not stored.conflict_with(again)
    assert again.clock.view(7 * SECOND)["time"] == "2026-01-01T12:02:00.000Z"
    assert "--speed 60" in stored.conflict_with(layout.with_clock(stored.clock, 2, 0))
    for speed in (0, float("nan"), LOCAL_SPEED_MAX + 1):
        with pytest.raises(InputError, match="at most"):
            layout.with_clock(None, speed, 0)
    with pytest.raises(InputError, match="needs a scenario"):
        LocalLayout.from_topology(2).with_clock(None, 2, 0)


@pytest.mark.parametrize(
    ("right", "wrong", "message"),
    [
        ("4/1/0", "62/1/0", "33 satellites and stations.*subset"),
        ("constellation", "constelation", "line 1: .*did you mean constellation"),
        ("Quito", "Qito", "fleet.toml.*Qito"),
        ("every = 2", 'satellites = "x*"', "no node"),
        ("min_elevation_deg", "min_elevation", "min_elevation_deg"),
        ("subset", 'epoch = "soon"\nsubset', "line 3: epoch"),
        ("subset", 'catalog = "a.tle"\nsubset', "not both"),
    ],
)
def test_mistake_in_a_fleet_is_refused(
    tmp_path: Path, right: str, wrong: str, message: str
) -> None:
    with pytest.raises(InputError, match=message):
        read(tmp_path, FLEET.replace(right, wrong))


def test_no_key_of_a_scenario_is_taken_for_a_misspelling_in_a_fleet(tmp_path: Path) -> None:
    used = {*msgspec.toml.decode(FLEET), "members", "catalog", "bookings", "epoch"}
    keys = set(Scenario.__struct_fields__) - used
    _, warnings = read(tmp_path, FLEET + "".join(f"{key} = 1\n" for key in keys))
    assert keys <= {warning.split("`")[1] for warning in warnings if "`" in warning}


@pytest.mark.long
@pytest.mark.extended
def test_link_follows_the_pass_although_the_satellite_restarts_before_it(tmp_path: Path) -> None:
    path = tmp_path / "fleet.toml"
    path.write_text(
        'constellation = "D:2000:0:1/1/0"\nstations = ["Quito"]\nepoch = "2026-01-01T12:30:00Z"'
    )

    def listed() -> dict:
        return meshd("local", "ls", "--json", home=tmp_path).json

    try:
        nodes = meshd("local", "up", str(path), "--speed", "60", "--json", home=tmp_path).json[
            "nodes"
        ]
        station = Client(Path(nodes[0]["home"]))
        assert {row["name"] for row in station.get("/v1/nodes")} == {"Quito", "s-1-1"}
        until(lambda: not station.get("/v1/scene")["states"][0].get("links"), 10)
        for command in ("kill", "start"):
            assert meshd("local", command, "s-1-1", home=tmp_path).code == 0
        until(lambda: any(peer["ready"] for peer in station.get("/v1/peers")), 90)
        assert parse_time(listed()["clock"]["time"]) > parse_time("2026-01-01T13:10:00Z")
        until(lambda: not station.get("/v1/peers"), 60)
        assert parse_time(listed()["clock"]["time"]) > parse_time("2026-01-01T13:26:00Z")
    finally:
        meshd("local", "down", home=tmp_path)


@pytest.mark.long
@pytest.mark.extended
def test_no_daemon_routes_over_the_links_that_introduced_the_fleet(tmp_path: Path) -> None:
    path = tmp_path / "fleet.toml"
    path.write_text(
        'constellation = "D:8000:0:2/1/0"\nstations = ["Singapore", "Nairobi"]\nlink.isl = "none"'
    )

    def standing_links(home: str) -> list[dict]:
        links = Client(Path(home)).get("/v1/scene")["states"][0].get("links", ())
        return [link for link in links if link.get("standing")]

    try:
        nodes = meshd("local", "up", str(path), "--json", home=tmp_path).json["nodes"]
        until(lambda: not any(standing_links(node["home"]) for node in nodes), 10)
    finally:
        meshd("local", "down", home=tmp_path)


@pytest.mark.parametrize(
    ("right", "wrong", "key"),
    [
        ("slots = 2", 'slots = "2"', "node.slots"),
        ("slots = 3", 'slots = "3"', "hardware[0].slots"),
        ('craft = "cubesat"', "craft = 1", "node.craft"),
        ("every = 2", 'every = "2"', "subset.every"),
        ('{ slots = 2, craft = "cubesat" }', "2", "node"),
    ],
)
def test_one_mistake_in_a_fleet_is_the_only_one_reported(
    tmp_path: Path, right: str, wrong: str, key: str
) -> None:
    with pytest.raises(InputError) as refusal:
        read(tmp_path, FLEET.replace(right, wrong))
    (line,) = refusal.value.message.splitlines()
    assert key in line.partition(", line ")[2]
