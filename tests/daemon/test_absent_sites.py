"""A daemon's route names the sites on it that have no node."""

from pathlib import Path

import httpx
import pytest
import trio

from meshd.daemon.api.routes import control_app
from meshd.daemon.operations import OPERATIONS
from meshd.daemon.planner import PlanSource
from meshd.demo.fleet import open_fleet
from meshd.host.config import Config
from meshd.orbits.contacts import build_plan, policy_for
from meshd.orbits.sky import find_city, parse_time, sky_from_preset
from protocols.types import MINUTE
from sim.drivers.clocks import SimClock
from sim.drivers.daemons.environment import SimulatedEnvironment

pytestmark = pytest.mark.long


async def test_every_kind_of_route_lists_its_sites_without_a_node(
    sim_clock: SimClock, tmp_path: Path
):
    sky = sky_from_preset("iridium", [find_city("London"), find_city("Sydney")])
    start = parse_time("2026-01-01T00:03:00Z")
    plan = build_plan(sky, policy_for(sky), start, start + 10 * MINUTE)
    environment = SimulatedEnvironment(5, sim_clock, start, plan)
    environment.add_hosts(plan.names, ())
    async with open_fleet(environment, tmp_path) as fleet:
        london = await fleet.start(
            "London", Config(city="London"), PlanSource(sky, policy_for(sky))
        )
        await trio.sleep(1)
        transport = httpx.ASGITransport(app=control_app(OPERATIONS, london.api.bind))
        async with httpx.AsyncClient(transport=transport, base_url="http://meshd") as client:
            simple, timeline, several, transfer = [
                (await client.get(f"/v1/route?from=London&to=Sydney{query}")).json()
                for query in ("", "&timeline=10m", "&k=2", "&size=1MB")
            ]
    assert simple["without_node"] == simple["path"][1:] != []
    for answer, rows in ((timeline, "changes"), (several, "alternatives")):
        on_paths = {name for row in answer[rows] for name in row["names"]}
        assert set(answer["without_node"]) >= on_paths - {"London"} != set()
    assert set(transfer["without_node"]) >= {hop["to"] for hop in transfer["transfer"]["hops"]}
