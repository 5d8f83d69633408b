"""The simulated operator who starts, updates and stops modelled resident programs."""

from __future__ import annotations

from itertools import count

from msgspec import msgpack

from meshd.core.residents import StartResident, StopResident
from protocols.types import NodeId
from sim.engine.repeated_bytes import cid_of_compacted
from sim.engine.requests import ClientRequest
from sim.scenario.actions import NodeSelector
from sim.scenario.actions.residents import ResidentAction, StopResidentAction, UpdateResidentAction
from sim.scenario.node_selection import as_names
from sim.scenario.workload import modelled_resident
from sim.world import World


class ResidentClient:
    """Performs the actions `start-resident`, `update-resident` and `stop-resident`."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._builds = count()

    def perform(self, action: ResidentAction) -> None:
        """Make an action's request. A refusal becomes a warning of the run."""
        world = self._world
        subject = f"`{action.__struct_config__.tag}` of {action.name}"
        if isinstance(action, StopResidentAction):
            world.requests.ask(ClientRequest(action.source, StopResident(action.name), subject))
            return
        spec, program = modelled_resident(world.seed, action, next(self._builds))
        body = StartResident(
            action.name,
            msgpack.encode(spec),
            self._ids(action.on),
            updates=isinstance(action, UpdateResidentAction),
            canaries=self._ids(action.canary),
        )
        origin = world.host(action.source)
        world.introduce(origin, body.nodes)
        world.look_up(origin, as_names(action.on or ()))
        request = ClientRequest(action.source, body, subject)
        world.requests.ask(request, blobs={cid_of_compacted(program): program})

    def _ids(self, nodes: NodeSelector) -> tuple[NodeId, ...]:
        return tuple(self._world.host(name).id for name in as_names(nodes or ()))
