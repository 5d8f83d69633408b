"""Daemons and commands for a fleet without lasers, whose stations are joined by fibre."""

from pathlib import Path

import pytest

from meshd.client import Mesh
from meshd.client.connection import Client
from meshd.host.adapters.clock import MissionClock
from meshd.orbits.sky import format_time
from tests.cli.conftest import meshd, up
from tests.patience import until

pytestmark = pytest.mark.long

EPOCH = "2026-01-01T12:00:00Z"
FLEET = ("--constellation", "D:20000:0:3/1/0", "--stations", "Below=0,80,0,North=85,-100,0")
FLEET += ("--link=isl=none", "--link=terrestrial_rate_bps=1e9", "--link=uplink_rate_bps=1e6")
"""A constellation in which only the station Below sees a satellite, s-1-1."""


@pytest.mark.extended
def test_a_satellite_reaches_a_far_station_through_the_near_one(tmp_path: Path) -> None:
    flags = (*FLEET, "--epoch", f"{EPOCH}@{format_time(MissionClock().now())}")
    below, north, satellite = (tmp_path / name for name in ("below", "north", "satellite"))
    try:
        flags += ("--bootstrap", up(below, *flags, "--city", "Below")["addresses"][0])
        up(north, *flags, "--city", "North")
        up(satellite, *flags, "--satellite", "s-1-1")
        until(lambda: sum(bool(node["reachable"]) for node in Mesh(satellite).nodes()) == 3, 60)
        until(lambda: meshd("ping", "North", "--count", "1", home=satellite).code == 0, 60)
        route = meshd("route", "s-1-1", "North", "--json", home=satellite).json
        assert route["path"] == ["s-1-1", "Below", "North"]
        until(lambda: meshd("peers", home=below).out.count("planned") == 2, 60)
        links = Client(below).get("/v1/links")["links"]
        rates = {row["peer"]: (row["send_bps"], row["receive_bps"]) for row in links}
        assert rates == {"s-1-1": (1e6, 10e9), "North": (1e9, 1e9)}
    finally:
        for home in (satellite, north, below):
            meshd("down", home=home)


def test_an_exported_plan_of_hdtn_gives_the_same_transfer(tmp_path: Path) -> None:
    file = str(tmp_path / "plan.json")
    assert meshd("export", "hdtn", *FLEET, "--at", EPOCH, "-o", file).code == 0
    query = ("route", "North", "s-1-1", "--at", EPOCH, "--size", "1MB", "--json")
    by_orbits, by_file = (
        meshd(*query, *each).json["transfer"] for each in (FLEET, ("--plan", file))
    )
    assert [hop["sending_s"] for hop in by_file["hops"]] == [0.008, 8.0]
    assert by_file["takes_s"] == pytest.approx(by_orbits["takes_s"], abs=1e-4)
