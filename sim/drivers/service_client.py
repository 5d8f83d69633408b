"""The simulated client that starts services and announces outages under the `heap` driver."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from meshd.core import ServiceWanted
from meshd.orbits.sky import parse_duration
from protocols.jobspec import JobSpec
from protocols.outage import PlannedOutage
from sim.engine.repeated_bytes import Content
from sim.faults.announcements import announce_outage
from sim.scenario.actions import (
    Announce,
    Serve,
)
from sim.scenario.node_selection import as_names
from sim.scenario.workload import modelled_service_turn
from sim.world import World


class ServiceClient:
    """Performs the timeline actions `serve` and `announce`."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._service_nodes: set[str] = set()
        """Names of the nodes at which `serve` actions have started services."""
        self.table: dict[type, Callable[[Any], str | None]] = {
            Serve: self._serve,
            Announce: self._announce,
        }
        """The handler of each action type that the client can perform."""

    def counters(self) -> dict[str, int]:
        """Return the outcome's counters about services, which a run without any lacks."""
        return {"service_turns": self._service_turns()} if self._service_nodes else {}

    def _serve(self, action: Serve) -> None:
        turn, program = modelled_service_turn(self._world.seed, action)
        rhythm = (parse_duration(action.every), action.turns)
        start_service(self._world, action.source, action.name, turn, program, *rhythm)
        self._service_nodes.add(action.source)

    def _service_turns(self) -> int:
        nodes = (self._world.hosts[name].node for name in self._service_nodes)
        return sum(service.row.turn for node in nodes if node for service in node.services.view())

    def _announce(self, action: Announce) -> None:
        begin = self._world.now + parse_duration(action.warning)
        outage = PlannedOutage(begin, begin + parse_duration(action.lasting))
        for name in as_names(action.nodes):
            self._world.schedule(self._world.now, announce_outage, (self._world, name, outage))


def start_service(
    world: World, name: str, service: str, turn: JobSpec, program: Content, *rhythm: int
) -> None:
    """Store a service's program on the named node, and make that node manage the service.

    Args:
        service: Name of the service.
        turn: The job spec that each turn of the service runs.
        rhythm: The interval between turns in nanoseconds, then optionally the number of turns.
    """
    host = world.hosts[name]
    world.store(name, program)
    world.inject(host, ServiceWanted(service, msgspec.msgpack.encode(turn), *rhythm))
