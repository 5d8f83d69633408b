"""The stopped services whose states take space in a daemon's store."""

from collections.abc import Awaitable, Callable
from typing import Any

from meshd.base.names import some_names
from meshd.daemon.access.decision import is_visible
from meshd.daemon.context import DaemonContext
from protocols.errors import MeshError
from protocols.types import Cid, JobId


def stopped_states(context: DaemonContext) -> dict[Cid, JobId]:
    """Return the blobs of the stopped services that the caller may see, each with an identity."""
    node = context.node
    states: dict[Cid, JobId] = {}
    for service in node.services.view():
        row = service.row
        if row.stopped and row.state and is_visible(row.user):
            states[row.state] = node.service_calls.server.identity(service)
    for group in node.guarded.view():
        if group.is_stopped and is_visible(group.definition.user):
            states |= dict.fromkeys(group.held_blobs, group.id)
    return states


def naming_stopped_services(
    context: DaemonContext, handler: Callable[..., Awaitable[Any]]
) -> Callable[..., Awaitable[Any]]:
    """Wrap a handler, so that its "store-full" names the stopped services, the largest first."""

    async def handle(*arguments: Any, **keys: Any) -> Any:
        try:
            return await handler(*arguments, **keys)
        except MeshError as error:
            if error.code != "store-full" or not (states := stopped_states(context)):
                raise
            largest = sorted(states, key=lambda cid: -(context.blobs.size(cid) or 0))
            names = some_names(list(dict.fromkeys(states[cid] for cid in largest)), 5)
            advice = f"stopped services hold space, which `meshd service rm` frees: {names}"
            raise MeshError(error.code, f"{error.message}; {advice}") from error

    return handle
