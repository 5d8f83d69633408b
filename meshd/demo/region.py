"""A service over a city, which satellites hand over to each other.

A satellite is over a place for some minutes, so mission time runs 60 times as fast. The service
counts its own turns: a state that was lost at a hand-over would show.
"""

from __future__ import annotations

from functools import partial
from typing import Any

import msgspec
import trio

from meshd.adapters.clock import parse_instant
from meshd.api.job_schema import ServiceDetail, StartServiceRequest
from meshd.config import Config
from meshd.contacts import ContactPlan
from meshd.contacts.coverage import coverage_of
from meshd.daemon.daemon import DaemonEnvironment
from meshd.daemon.handlers.services import ServicesApi
from meshd.daemon.up import first_error
from meshd.demo.constellation import EPOCH, Tell, start_daemons
from meshd.demo.fleet import HeldClock, open_fleet
from meshd.sky import find_city
from meshd.watchdog import Watchdog
from meshd.workers.pool import WorkerPool
from protocols.errors import MeshError
from protocols.jobspec import RegionSpec
from protocols.types import HOUR

SPEED = 60.0
EVERY_S = 30.0
"""Mission time from turn to turn: half a second here."""

RADIUS_KM = 2_500.0
HANDOVERS = 5
STALL_S = 120.0
"""The demo fails after so long without a turn."""

COUNT = 'read n; echo "$((n + 1))"'
NAME = "count"
POLL_S = 0.2
LASTS_NS = HOUR + HOUR // 4
"""Mission time for which satellites are needed."""


class RegionFacts(msgspec.Struct, frozen=True):
    """The results of one run."""

    place: str
    daemons: int
    speed: float
    turns: int
    state: str
    satellites: tuple[str, ...]
    """Those that ran the service, in order."""
    gaps_ms: tuple[float, ...]
    """Mission time without a satellite, at each hand-over."""
    seconds: float


async def _run(place: str, tell: Tell) -> RegionFacts:
    started = trio.current_time()
    found = find_city(place)
    city = found.name
    region = RegionSpec(found.latitude_deg, found.longitude_deg, RADIUS_KM)
    config = Config(
        constellation="iridium", stations=(city,), epoch=EPOCH, speed=SPEED, allow_command=True
    )
    clock = HeldClock(parse_instant(EPOCH), SPEED)
    shared = DaemonEnvironment(clock, WorkerPool())
    async with trio.open_nursery() as nursery, open_fleet(shared) as fleet:
        await nursery.start(shared.pool.run)
        await shared.pool.start_all()
        await start_daemons(fleet, config, tell, choose=partial(_passing, region))
        await fleet.release(clock)
        services = fleet.daemons[city].api.services
        await services.start(StartServiceRequest(NAME, _turn(region), EVERY_S))
        tell(f"a service counts over {city}, while time runs {SPEED:g} times as fast")
        service = await _wait_for_handovers(services, tell)
        daemons = len(fleet.daemons)
        nursery.cancel_scope.cancel()
    return RegionFacts(
        place=city,
        daemons=daemons,
        speed=SPEED,
        turns=service.turns,
        state=(service.text or "").strip(),
        satellites=tuple(tenure.node_name for tenure in service.tenures),
        gaps_ms=tuple(tenure.gap_ms for tenure in service.tenures[1:]),
        seconds=round(trio.current_time() - started, 2),
    )


async def region_demo(place: str, tell: Tell) -> RegionFacts:
    """Run a service over a city until it has been handed over several times.

    Raises NotFound for an unknown city, and MeshError "too-few-hand-overs".
    """
    try:
        return await _run(place, tell)
    except BaseExceptionGroup as group:
        raise first_error(group) from None


def _passing(region: RegionSpec, plan: ContactPlan) -> set[str]:
    """The satellites that pass the region during the demo, and the cities."""
    stays = coverage_of(plan, region).stays()
    there = {plan.names[stay.site] for stay in stays if stay.begin < plan.start + LASTS_NS}
    cities = (name for name, kind in zip(plan.names, plan.kinds, strict=True) if kind == "ground")
    return there.union(cities)


def _turn(region: RegionSpec) -> dict[str, Any]:
    """One turn as a job: it reads the last count and writes the next."""
    return {
        "name": NAME,
        "kind": "command",
        "shards": [{"command": ["sh", "-c", COUNT]}],
        "placement": {"region": msgspec.to_builtins(region)},
    }


async def _wait_for_handovers(services: ServicesApi, tell: Tell) -> ServiceDetail:
    """The service after HAND_OVERS hand-overs, each of which is reported."""
    count = 0
    turns = 0
    watchdog = Watchdog(STALL_S, trio.current_time())
    while not watchdog.has_stalled(turns, trio.current_time()):
        await trio.sleep(POLL_S)
        service = services.get(NAME)
        turns = service.turns
        for tenure in service.tenures[count:]:
            count += 1
            gap = f" after a gap of {tenure.gap_ms / 1e3:.1f} s" if count > 1 else ""
            state = (service.text or "0").strip()
            tell(f"{tenure.node_name} runs the service{gap}; its count is {state}")
        if count > HANDOVERS:
            return service
    message = (
        f"{count} satellites ran the service, then none for {STALL_S:g} s; is this computer busy?"
    )
    raise MeshError("too-few-hand-overs", message)
