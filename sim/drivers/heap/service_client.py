"""The simulated client that starts services and announces outages under the `heap` driver."""

from collections.abc import Callable
from functools import partial
from typing import Any

from sim.drivers.heap.service_callers import ServiceCallers
from sim.drivers.operator_requests import post_requests
from sim.scenario.actions import (
    Announce,
    AskServiceAction,
    Serve,
    ShowServiceAction,
    StopServiceAction,
    UpdateServiceAction,
)
from sim.scenario.node_selection import as_names
from sim.world import World


class ServiceClient:
    """Performs the timeline actions `serve` and `announce`, and the calls to services."""

    def __init__(self, world: World, callers: ServiceCallers) -> None:
        self._world = world
        self._callers = callers
        self._service_nodes: set[str] = set()
        """Names of the nodes at which `serve` actions have started services."""
        self.table: dict[type, Callable[[Any], str | None]] = {
            Serve: self._serve,
            AskServiceAction: callers.perform,
            ShowServiceAction: callers.perform,
            StopServiceAction: callers.perform,
            UpdateServiceAction: callers.perform,
            Announce: partial(post_requests, world),
        }
        """The handler of each action type that the client can perform."""

    def counters(self) -> dict[str, int]:
        """Return the outcome's counters about services, which a run without any lacks."""
        return {"service_turns": self._service_turns()} if self._service_nodes else {}

    def _serve(self, action: Serve) -> None:
        world = self._world
        nodes = (world.host(name).id for name in as_names(action.on or ()))
        world.introduce(world.host(action.source), nodes)
        if node := world.host(action.source).node:
            world.recorder.turns.read(action.source, node)
        post_requests(world, action, self._callers.watch_start(action))
        self._service_nodes.add(action.source)

    def _service_turns(self) -> int:
        hosts = (self._world.hosts[name] for name in self._service_nodes)
        return self._world.recorder.turns.total(
            (host.name, host.node) for host in hosts if host.node
        )
