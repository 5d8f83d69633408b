"""A test that a service over London is handed over between real daemons, at 60 times real speed."""

from pathlib import Path

import pytest
import trio
from msgspec.structs import replace

from meshd.daemon.api.schema.services import AskServiceRequest, StartServiceRequest
from meshd.daemon.daemon import DaemonEnvironment
from meshd.daemon.planner import plan_source_of
from meshd.demo.fleet import HeldClock, open_fleet
from meshd.host.adapters.clock import parse_instant
from meshd.host.config import Config
from meshd.host.workers.pool import WorkerPool
from tests import patience

pytestmark = pytest.mark.long

WITHIN_S = 90.0
"""Timeout, in real seconds, for each stage of the test."""

RING = Config(
    constellation="D:550:90:12/1/0",
    stations=("London",),
    epoch="2026-01-01T04:46:00Z",
    speed=60.0,
    min_elevation_deg=5.0,
    allow_command=True,
)
"""A single orbital plane of twelve satellites that passes over London; four run a daemon."""

COUNT = {
    "name": "count",
    "kind": "command",
    "shards": [{"command": ["sh", "-c", "read n; echo $((n + 1))", "sh"]}],
    "placement": {"region": {"latitude_deg": 51.5, "longitude_deg": -0.1, "radius_km": 1_700.0}},
}
"""A service that increments a counter in each turn and must run within 1,700 km of London."""


@pytest.mark.extended
async def test_a_counting_service_is_handed_over_and_never_counts_back(tmp_path: Path) -> None:
    clock = HeldClock(parse_instant(RING.epoch), RING.speed)
    shared = DaemonEnvironment(clock, WorkerPool())
    source = plan_source_of(RING)
    assert source is not None
    async with trio.open_nursery() as nursery, open_fleet(shared, tmp_path) as fleet:
        await nursery.start(shared.pool.run)
        await shared.plans.at(source, shared.clock.now())
        home = await fleet.start("London", replace(RING, city="London", slots=0), source)
        for name in ("s-1-11", "s-1-10", "s-1-9", "s-1-8"):
            await fleet.start(name, replace(RING, satellite=name), source)
        await shared.pool.start_all()
        fleet.load_presences()
        await fleet.release()
        services = home.api.services
        counted = [0]
        await services.start(StartServiceRequest("count", COUNT, 20.0, guardians=1))
        answer = await services.ask("count", AskServiceRequest("more", WITHIN_S))
        assert answer.text in ("1\n", "2\n")
        with patience.fail_after(WITHIN_S):
            while services.get("count").hand_overs < 1 or len(counted) < 4:
                await trio.sleep(0.05)
                service = services.get("count")
                if service.text and int(service.text) != counted[-1]:
                    counted.append(int(service.text))
                    assert counted[-1] == service.turns
        assert counted == sorted(counted)
        nursery.cancel_scope.cancel()
