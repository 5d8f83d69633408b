"""Tests that a real daemon tells its node of the retirements in the versions that it holds."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from meshd.daemon.api.schema import ElementsRequest
from meshd.daemon.daemon import DaemonEnvironment
from meshd.daemon.planner import ContactPlanner
from meshd.demo.fleet import HeldClock, open_working_fleet
from meshd.host.config import Config
from meshd.host.workers.pool import WorkerPool
from meshd.node.requests.job_admission import retirement_warnings
from meshd.orbits.sky import format_time, parse_time
from protocols.types import HOUR
from tests.daemon.conftest import until

pytestmark = pytest.mark.long

NOON = parse_time("2026-06-28T12:00:00Z")
"""Mission time at which the daemon starts."""


async def test_a_station_learns_ahead_of_time_that_it_closes(tmp_path: Path) -> None:
    config = Config(constellation="S:550:97.6:1/1/0", stations=("Oslo", "Lima"), isl="none")
    shared = DaemonEnvironment(HeldClock(NOON, 1), WorkerPool(1), ContactPlanner())
    async with open_working_fleet(shared, tmp_path) as fleet:
        oslo = await fleet.start("oslo", replace(config, city="Oslo", slots=0))
        outages = oslo.node.cluster.outages
        at = format_time(NOON + HOUR)
        await oslo.api.elements.load(ElementsRequest(at=at, publish=True, close=("Oslo",)))
        await until(lambda: bool(outages.departures))
        assert [(each.site, each.begin) for each in outages.departures.values()] == [
            ("Oslo", NOON + HOUR)
        ]
        last = outages.departures[oslo.context.me].last_contact
        warned = [retirement_warnings(oslo.context, "x", at) for at in (last, last + 1, None)]
        assert list(map(len, warned)) == [0, 1, 1]
        await oslo.api.elements.load(ElementsRequest(publish=True, withdraw=1))
        await until(lambda: not outages.departures)
