"""The demo of a service that stays above a city while satellites hand it over to each other.

A satellite stays above a place for several minutes, so the demo runs mission time at 60 times real
time. The service's state is a counter that each turn (one run of its program) increments, so any
state lost in a handover would be visible.
"""

from functools import partial
from typing import Any

import msgspec
import trio

from meshd.base.watchdog import Watchdog
from meshd.daemon.api.schema.services import ServiceDetail, StartServiceRequest
from meshd.daemon.handlers.services import ServicesApi
from meshd.demo.constellation import EPOCH, Tell, held_environment, start_daemons
from meshd.demo.fleet import open_working_fleet
from meshd.host.config import Config
from meshd.orbits.contacts import ContactPlan
from meshd.orbits.contacts.coverage import coverage_of
from meshd.orbits.sky import find_city
from protocols.errors import MeshError
from protocols.jobspec import RegionSpec
from protocols.types import HOUR

SPEED = 60.0
"""Speed of the mission clock in the region demo, as a multiple of real time."""

EVERY_S = 30.0
"""Interval between the service's turns in mission time, which is half a second of real time."""

RADIUS_KM = 2_500.0
"""Radius of the region around the city above which the service must run."""

HANDOVERS = 5
"""Number of handovers between satellites after which the region demo ends."""

STALL_S = 120.0
"""Real time without a completed turn of the service after which the demo fails."""

COUNT = 'read n; echo "$((n + 1))"'
"""The shell script of one turn, which reads the previous count and prints the next."""

NAME = "count"
"""Name of the counting service that the demo starts."""

POLL_S = 0.2
"""Interval, in real time, at which the demo checks the service for new handovers."""

LASTS_NS = HOUR + HOUR // 4
"""Mission time that the demo may take. Only satellites that pass within it get a daemon."""


class RegionFacts(msgspec.Struct, frozen=True):
    """The measurements from one run of the region demo."""

    place: str
    daemons: int
    speed: float
    turns: int
    state: str
    """The service's final state as text, which equals `turns` if no state was lost."""
    satellites: tuple[str, ...]
    """The names of the satellites that ran the service, in order."""
    gaps_ms: tuple[float, ...]
    """The mission time during which no satellite ran the service, for each handover."""
    seconds: float


async def region_demo(place: str, tell: Tell) -> RegionFacts:
    """Run a counting service above the city `place` until it has been handed over several times.

    Raises:
        NotFound: If the city is unknown.
        MeshError: "too-few-hand-overs" if the service stalls before `HANDOVERS` handovers.
    """
    started = trio.current_time()
    found = find_city(place)
    city = found.name
    region = RegionSpec(found.latitude_deg, found.longitude_deg, RADIUS_KM)
    config = Config(
        constellation="iridium", stations=(city,), epoch=EPOCH, speed=SPEED, allow_command=True
    )
    shared = held_environment(config)
    async with open_working_fleet(shared) as fleet:
        await shared.pool.start_all()
        await start_daemons(fleet, config, tell, choose=partial(_passing, region))
        await fleet.release()
        services = fleet.daemons[city].api.services
        await services.start(StartServiceRequest(NAME, _turn(region), EVERY_S, guardians=1))
        tell(f"a service counts over {city}, while time runs {SPEED:g} times as fast")
        service = await _wait_for_handovers(services, tell)
        daemons = len(fleet.daemons)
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


def _passing(region: RegionSpec, plan: ContactPlan) -> set[str]:
    """Return the names of all ground stations and of the satellites that pass during the demo."""
    stays = coverage_of(plan, region).stays()
    there = {plan.names[stay.site] for stay in stays if stay.begin < plan.start + LASTS_NS}
    cities = (name for name, kind in zip(plan.names, plan.kinds, strict=True) if kind == "ground")
    return there.union(cities)


def _turn(region: RegionSpec) -> dict[str, Any]:
    """Return the job specification of one turn, which reads the last count and writes the next."""
    return {
        "name": NAME,
        "kind": "command",
        "shards": [{"command": ["sh", "-c", COUNT, "sh"]}],
        "placement": {"region": msgspec.to_builtins(region)},
    }


async def _wait_for_handovers(services: ServicesApi, tell: Tell) -> ServiceDetail:
    """Report each handover of the service, and return its status after `HANDOVERS` of them."""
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
