"""The control API of a simulated node: the daemon's own handlers, and refusals for the rest."""

from __future__ import annotations

from collections.abc import Callable
from copy import copy
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn

from starlette.requests import Request
from starlette.routing import Route

from meshd.apps.files.routes import FilesApi
from meshd.apps.serving.endpoint import PORT, EndpointApi
from meshd.apps.serving.model_names import server_named_in
from meshd.apps.serving.models_api import ModelsApi
from meshd.daemon.access.guard import AccessGuard
from meshd.daemon.api.routes import Operation, control_app
from meshd.daemon.applications.loader import Applications
from meshd.daemon.context import DaemonContext
from meshd.daemon.operations import OPERATIONS, PortableApi
from meshd.host.adapters.libp2p.links import LinkInfo
from protocols.errors import MeshError
from sim.drivers.programs.local_ports import LocalPorts
from sim.drivers.programs.real_shards import admit_program
from sim.engine.host import Host
from sim.engine.medium import Link
from sim.outcomes.client_work import watch_clients
from sim.scenario.errors import Unsupported
from sim.world import World

if TYPE_CHECKING:
    from starlette.types import ASGIApp, Receive, Scope, Send

_REMEDIES = {
    "connect": "add a cable to the scenario",
    "disconnect": "cut the link with the simulation's `cut`",
    "watches": "publish each file with the client's `publish`",
}
"""The alternative to each resource that is refused although a simulated node has its handler."""

_MODEL_ORDERS = (ModelsApi.serve, ModelsApi.update, ModelsApi.stop_serving)
"""The handlers that change which models are served."""

_COMPLETIONS = (ModelsApi.complete, ModelsApi.complete_text, ModelsApi.embed)
"""The handlers of OpenAI's requests, which only the model of a server can answer."""

_MODEL_HANDLERS = (
    *_MODEL_ORDERS,
    ModelsApi.list_models,
    ModelsApi.served_model,
    ModelsApi.logs,
    ModelsApi.check_serving,
    ModelsApi.chat_models,
    ModelsApi.chat_model,
    *_COMPLETIONS,
)
"""The handlers of models that are served. Frames are refused, because no model really runs."""


class HostApi(PortableApi):
    """The ASGI application that serves the clients of one simulated host until it crashes.

    An operation that needs a real machine is refused with "unsupported-action".

    Args:
        on_model_order: Called after each request that may have served, updated or stopped a model.
        ports: The ports of the simulation's programs, which the endpoint of models joins.
    """

    def __init__(
        self,
        world: World,
        host: Host,
        context: DaemonContext,
        applications: Applications,
        on_model_order: Callable[[Host], None],
        ports: LocalPorts,
    ) -> None:
        started_at = host.local_time(world.now) - (world.now - host.started_at)
        laboratory = copy(context.laboratory)  # That of models admits any server, since none runs.
        laboratory.check_spec = partial(admit_program, world)
        context = replace(
            context, started_at=started_at, check_space=self._check_space, laboratory=laboratory
        )
        super().__init__(context, applications, self._open_links, is_stopping=lambda: False)
        self.files = FilesApi(context, applications)
        self.models = applications.get(ModelsApi)
        self._on_model_order = on_model_order
        self._world = world
        self._host = host
        self._driver = context.driver
        self.guard = AccessGuard(context)
        self.endpoint = _HostEndpoint(context, applications, ports)
        applications.operations = OPERATIONS
        applications.http_app = partial(control_app, bind=self.bind, guard=self.guard.around)
        self._apps: dict[str, ASGIApp] = {}
        """The routes of each resource that a client has used. Each restart would pay for all."""

    def start(self) -> None:
        """Begin to follow the node's events, its clients' work, and the files of other nodes."""
        world = self._world
        self._driver.on_notification = self.events.on_notification
        watch_clients(self._driver.node, lambda work: world.recorder.record(work, world.now))
        self.applications.nursery.start_soon(self.files.start)
        self.applications.nursery.start_soon(self.endpoint.start)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        resource = _resource_of(scope["path"])
        if resource not in self._apps:
            self._apps[resource] = self._app_for(resource)
        await self._apps[resource](scope, receive, send)

    def bind(self, handler: Callable[..., Any]) -> Callable[..., Any]:
        bound = super().bind(handler)

        async def observed(**arguments: Any) -> Any:
            try:
                return await bound(**arguments)
            finally:
                self._on_model_order(self._host)

        async def passed_on(body: bytes) -> Any:
            if server_named_in(self._context, body) is None:
                raise Unsupported("on simulated nodes, only a server answers OpenAI's requests")
            return await bound(body=body)

        if handler in _COMPLETIONS:
            return passed_on
        return observed if handler in _MODEL_ORDERS else bound

    def _app_for(self, resource: str) -> ASGIApp:
        served = []
        refusals = []
        for each in (each for each in OPERATIONS if _resource_of(each.path) == resource):
            owner = self.owner_of(each.handler)
            is_inference = owner is self.models and each.handler not in _MODEL_HANDLERS
            if resource in _REMEDIES or owner is None or is_inference:
                refusals.append(Route(each.path, partial(_refuse, each), methods=[each.method]))
            else:
                served.append(each)
        app = control_app(served, self.bind, self.guard.around)
        app.routes.extend(refusals)
        return app

    def _check_space(self, size: int) -> None:
        if self._host.blobs.full:
            message = f"the disk of {self._host.name} is full; retry when that fault has ended"
            raise MeshError("disk-full", message)

    def _open_links(self) -> list[LinkInfo]:
        return list(map(self._describe, self._host.links.values()))

    def _describe(self, link: Link) -> LinkInfo:
        """Describe a link. What the peer has transmitted counts as received."""
        now = self._world.now
        side = link.side(self._host.index)
        peer = self._world.hosts_by_index[link.ends[1 - side]]
        frames = [each.frames - each.queued_frames for each in link.transmitters]
        return LinkInfo(
            link=link.id,
            node=peer.id,
            dialled=side == 0,
            address=peer.address,
            since=self._host.local_time(now) - (now - link.up_at),
            frames_in=frames[1 - side],
            frames_out=frames[side],
            bytes_in=round(link.sent_bytes(1 - side, now)),
            bytes_out=round(link.sent_bytes(side, now)),
        )


class _HostEndpoint(EndpointApi):
    """The endpoint of models, on a real port for which spawned programs wait in simulated time."""

    def __init__(
        self, context: DaemonContext, applications: Applications, ports: LocalPorts
    ) -> None:
        super().__init__(context, applications)
        self._ports = ports

    async def _listen(self, port: int) -> int:
        if port == PORT:  # The endpoint then takes a free port.
            raise MeshError("cannot-listen", f"a simulated node leaves port {PORT} to real daemons")
        bound = await super()._listen(port)
        self._ports.used.add(bound)
        self._ports.served.add(bound)
        return bound


def _resource_of(path: str) -> str:
    """Return the first segment of a path after the version, such as "jobs"."""
    return path.removeprefix("/v1").lstrip("/").partition("/")[0]


async def _refuse(operation: Operation, request: Request) -> NoReturn:
    remedy = _REMEDIES.get(_resource_of(operation.path), "use the simulation's actions and results")
    raise Unsupported(
        f'a simulated node cannot serve {operation.request}: {remedy}, or use driver="real"'
    )
