"""Tests how far load beacons travel in a fleet without lasers, whose stations are linked."""

from pathlib import Path

import pytest

from protocols.record import Beacon
from protocols.types import SECOND
from sim.drivers.heap.discrete_event import build_world
from sim.scenario.actions import Submit
from sim.scenario.files import scenario_from_mapping
from sim.scenario.topology import build_topology
from sim.world import submit_job

pytestmark = pytest.mark.long

STATIONS = ("London", "Sydney", "Lima")


def test_a_satellites_beacon_reaches_every_station_and_no_other_satellite() -> None:
    scenario = scenario_from_mapping(
        dict.fromkeys(("name", "question", "method", "expectation"), "beacons")
        | {"constellation": "iridium", "stations": STATIONS, "duration": "10s"}
        | {"link": {"isl": "none", "terrestrial_rate_bps": 1e9, "min_elevation_deg": 1.0}}
        | {"node": {"roster": "all"}}
    )
    world = build_world(scenario, build_topology(scenario, Path()), 1)
    world.run_for(4 * SECOND)
    submit_job(world, Submit(source="London", sink="London", shards=1))
    world.run_for(4 * SECOND)
    (busy,) = (host for host in world.hosts.values() if host.runs)
    knowing = {
        name
        for name in world.hosts
        for each in world.node(name).gossip.view()
        if each.author == busy.id and isinstance(each.body, Beacon) and each.body.running
    }
    assert sum(bool(host.links) for host in world.hosts.values()) > len(knowing)
    assert knowing == {busy.name, *STATIONS}
