"""Requests that tests make of a modelled node, with values that no scenario's action takes."""

import msgspec

from meshd.core.operator_requests import PlanOutage, StartService
from protocols.jobspec import JobSpec
from protocols.outage import PlannedOutage
from protocols.types import SECOND, Duration
from sim.engine.repeated_bytes import Content
from sim.engine.requests import ClientRequest
from sim.world import World


def announce_outage(world: World, name: str, outage: PlannedOutage) -> None:
    """Ask a modelled node to plan an outage of its own, and let it handle that request."""
    body = PlanOutage(world.host(name).id, outage)
    world.requests.ask(ClientRequest(name, body, "the planned `outage`"))
    world.run_until(world.now)


def start_service(
    world: World,
    name: str,
    service: str,
    turn: JobSpec,
    program: Content,
    every_ns: Duration,
    turns: int = 0,
) -> None:
    """Store a service's program on the named node, and ask that node to manage the service.

    Args:
        service: Name of the service.
        turn: The job spec that each turn of the service runs.
        turns: The number of turns, or 0 for a service that does not end.
    """
    world.store(name, program)
    body = StartService(
        service, msgspec.msgpack.encode(turn), every_ns / SECOND, turns, guardians=1
    )
    world.requests.ask(ClientRequest(name, body, f"`serve` of {service}"))
