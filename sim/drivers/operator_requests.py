"""The requests for which the actions of a simulated operator stand, under every driver."""

from collections.abc import Callable
from typing import NamedTuple, TypeAlias

from msgspec import msgpack
from msgspec.structs import replace

from meshd.base.service_arguments import parse_interval
from meshd.core.operator_requests import (
    EndDrain,
    PlanOutage,
    StartDrain,
    StartService,
    StartStanding,
)
from meshd.orbits.sky import parse_duration
from protocols.outage import PlannedOutage
from protocols.types import Instant, NodeId
from sim.engine.repeated_bytes import RepeatedBytes, cid_of_compacted
from sim.engine.requests import ClientRequest, RequestWatcher
from sim.scenario.actions import Announce, Drain, Serve, Standing, Undrain
from sim.scenario.node_selection import as_names
from sim.scenario.workload import modelled_service_turn, modelled_standing_run, placement_of
from sim.world import World

OperatorAction: TypeAlias = Announce | Drain | Undrain | Serve | Standing
"""An action that makes requests about outages, drains, services or standing jobs."""


class ActionRequests(NamedTuple):
    """The requests of an action, one for each of its nodes, and the files to upload first."""

    requests: list[ClientRequest]
    files: tuple[RepeatedBytes, ...] = ()


def requests_of(
    action: OperatorAction, seed: int, id_of: Callable[[str], NodeId], now: Instant
) -> ActionRequests:
    """Return the requests that perform an action. `id_of` returns the id of a named node."""
    match action:
        case Serve():
            return _serve(action, seed, id_of)
        case Standing():
            return _standing(action, seed, id_of, now)
        case Announce():
            begin = now + parse_duration(action.warning)
            outage = PlannedOutage(begin, begin + parse_duration(action.lasting))
            names = as_names(action.nodes)
            return ActionRequests([_outage(name, id_of(name), outage) for name in names])
    body = StartDrain() if isinstance(action, Drain) else EndDrain()
    subject = f"`{action.__struct_config__.tag}`"
    return ActionRequests([ClientRequest(name, body, subject) for name in as_names(action.nodes)])


def post_requests(
    world: World, action: OperatorAction, watcher: RequestWatcher | None = None
) -> None:
    """Make an action's requests at the modelled nodes of the `heap` driver."""
    requests, files = requests_of(action, world.seed, lambda name: world.host(name).id, world.now)
    for request in requests:
        world.requests.ask(request, watcher, {cid_of_compacted(each): each for each in files})


def _outage(name: str, node: NodeId, outage: PlannedOutage) -> ClientRequest:
    return ClientRequest(name, PlanOutage(node, outage), "the planned `outage`")


def _serve(action: Serve, seed: int, id_of: Callable[[str], NodeId]) -> ActionRequests:
    turn, program = modelled_service_turn(seed, action)
    spec = msgpack.encode(replace(turn, placement=placement_of(action, id_of)))
    every_s = parse_interval(action.every)
    body = StartService(
        action.name,
        spec,
        every_s,
        action.turns,
        tolerates_name=True,
        guardians=action.guardians,
    )
    request = ClientRequest(action.source, body, f"`serve` of {action.name}")
    return ActionRequests([request], (program,))


def _standing(
    action: Standing, seed: int, id_of: Callable[[str], NodeId], now: Instant
) -> ActionRequests:
    run, program = modelled_standing_run(seed, action, now)
    body = StartStanding(
        action.name,
        msgpack.encode(run),
        action.pattern,
        tuple(map(id_of, as_names(action.on))),
        removes_files=bool(action.remove_files),
        replaces=bool(action.replace),
        tolerates_name=True,
    )
    request = ClientRequest(action.source, body, f"`standing` of {action.name}")
    return ActionRequests([request], (program,))
