"""The simulated operator who starts, updates, reverts and stops modelled resident programs."""

from itertools import count

from msgspec import msgpack

from meshd.core.residents import StartResident, StopResident
from protocols.types import NodeId
from sim.engine.repeated_bytes import cid_of_compacted
from sim.engine.requests import ClientRequest
from sim.scenario.actions import NodeSelector
from sim.scenario.actions.residents import (
    ResidentAction,
    RevertResidentAction,
    StartResidentAction,
    StopResidentAction,
    UpdateResidentAction,
)
from sim.scenario.node_selection import as_names
from sim.scenario.workload import modelled_resident
from sim.world import World


class ResidentClient:
    """Performs the timeline's actions on resident programs."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._builds = count()

    def perform(self, action: ResidentAction) -> None:
        """Make an action's request. A refusal becomes a warning of the run."""
        world = self._world
        subject = f"`{action.__struct_config__.tag}` of {action.name}"
        if isinstance(action, StopResidentAction):
            stop = StopResident(action.name, nodes=self._ids(action.on))
            world.requests.ask(ClientRequest(action.source, stop, subject))
            return
        if isinstance(action, RevertResidentAction):
            self._revert(action, subject)
            return
        spec, program = modelled_resident(world.seed, action, next(self._builds))
        body = StartResident(
            action.name,
            msgpack.encode(spec),
            self._ids(action.on),
            updates=isinstance(action, UpdateResidentAction),
            canaries=self._ids(action.canary),
            takes_over=isinstance(action, StartResidentAction) and action.take_over,
            named=self._ids(action.on),
        )
        origin = world.host(action.source)
        world.introduce(origin, body.nodes)
        world.look_up(origin, as_names(action.on or ()))
        request = ClientRequest(action.source, body, subject)
        world.requests.ask(request, blobs={cid_of_compacted(program): program})

    def _revert(self, action: RevertResidentAction, subject: str) -> None:
        """Order a version from the origin's history again, as a daemon's handler does."""
        node = self._world.host(action.source).node
        versions = node.residents.origin.history.versions.get(action.name, []) if node else []
        specs = {each.number: each.spec for each in versions}
        if action.version not in specs:
            reason = f"{action.source} is down, or has no version {action.version} on record"
            self._world.recorder.warn(f"{subject} was skipped: {reason}")
            return
        spec = msgpack.encode(specs[action.version])
        body = StartResident(action.name, spec, (), updates=True, canaries=self._ids(action.canary))
        self._world.requests.ask(ClientRequest(action.source, body, subject))

    def _ids(self, nodes: NodeSelector) -> tuple[NodeId, ...]:
        return tuple(self._world.host(name).id for name in as_names(nodes or ()))
