"""The applications that a daemon hosts, and the hooks through which it calls them.

The daemon knows an application only by its line in `INSTALLED`. That module lists the
application's HTTP `OPERATIONS`, and has the classes of their handlers in `APPLICATIONS`. A token
reaches an operation only once that has a rule in `meshd/daemon/access/rules.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import cached_property
from typing import TYPE_CHECKING, ClassVar

import trio

from meshd.core.ports import WorkerPort
from meshd.daemon.access.owners import Inventory
from meshd.daemon.access.rules import Subject, rule_of
from meshd.daemon.api.schema.services import ServiceDetail
from meshd.daemon.context import DaemonContext
from protocols.errors import MeshError
from protocols.types import NodeId

if TYPE_CHECKING:
    from prometheus_client.core import Metric
    from starlette.applications import Starlette
    from trio_typing import TaskStatus

    from meshd.daemon.api.routes import Operation
    from meshd.daemon.applications.streams import MeshStream, MeshStreams
    from protocols.stream import Target

INSTALLED = (
    "meshd.apps.executor.routes",
    "meshd.apps.files.routes",
    "meshd.apps.serving.routes",
    "meshd.apps.tunnels.routes",
    "meshd.dashboard.routes",
)
"""The module through which each application registers itself."""


class Application:
    """The handlers of an application in one daemon. Each hook does nothing unless overridden.

    An application imports and starts its larger parts at first use, so that a daemon which does not
    use it pays little import time and runs no tasks for it.
    """

    targets: ClassVar[tuple[str, ...]] = ()
    """The values of `Target.service` with which streams for this application are opened."""

    def __init__(self, context: DaemonContext, applications: Applications) -> None:
        self._context = context
        self._applications = applications

    def wrap_workers(self, workers: WorkerPort) -> WorkerPort:
        """Return the port to which the node hands its shards, given the one behind it."""
        return workers

    async def start(self) -> None:
        """Restore what the application has saved, before the daemon answers requests."""

    def hand_over(self) -> dict[str, list[int]]:
        """Return descriptors to keep open across a restart, by their name for `inherited_files`."""
        return {}

    async def accept(self, stream: MeshStream, target: Target) -> None:
        """Take a stream that another node has opened to one of `targets`."""

    def inventories(self) -> dict[Subject, Inventory]:
        """Return a function that lists each kind of lasting work that users can start here."""
        return {}

    def metrics(self) -> Iterable[Metric]:
        return ()

    def replica_controllers(self) -> list[NodeId]:
        """Return the controller of each replica on this node, which a drain waits to move."""
        return []

    def services(self) -> list[ServiceDetail]:
        """Return what `/v1/services` lists for this application."""
        return []

    async def stop_service(self, name: str) -> ServiceDetail | None:
        """Stop one of `services` and describe it, or return None if none has this name."""
        return None


class Applications:
    """The applications of one daemon, with the streams and the nursery that they share."""

    nursery: trio.Nursery
    operations: tuple[Operation, ...] = ()
    """All HTTP operations of the daemon."""
    http_app: Callable[[Iterable[Operation]], Starlette]
    """The function that builds an HTTP application from some of `operations`."""

    def __init__(self, context: DaemonContext, kinds: Mapping[str, type[Application]]) -> None:
        self._context = context
        self.by_name = {name: kind(context, self) for name, kind in kinds.items()}
        self.all = tuple(self.by_name.values())

    def get[A: Application](self, kind: type[A]) -> A:
        """Return this daemon's instance of an application."""
        return next(each for each in self.all if isinstance(each, kind))

    def shared_app(self) -> Starlette:
        """Build the API for clients other than the daemon's owner."""
        return self.http_app(each for each in self.operations if rule_of(each.request).permissions)

    def wrap_workers(self, workers: WorkerPort) -> WorkerPort:
        for application in self.all:
            workers = application.wrap_workers(workers)
        return workers

    async def run(self, *, task_status: TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Start the applications, pass them their streams, and host their tasks until cancelled."""
        self._started_s = trio.current_time()
        async with trio.open_nursery() as self.nursery:
            self._context.driver.on_stream = lambda payload: self.streams.on_payload(payload)
            try:
                for application in self.all:
                    await application.start()
                task_status.started()
                await trio.sleep_forever()
            finally:
                self._context.driver.on_stream = lambda payload: None

    @cached_property
    def streams(self) -> MeshStreams:
        from meshd.daemon.applications.streams import MeshStreams

        streams = MeshStreams(self._context, self.nursery, self._accept, self._started_s)
        self.nursery.start_soon(streams.watch_departures)
        return streams

    def close_tunnels(self) -> None:
        """Reset all tunnels, so that programs at both ends learn that this daemon is stopping."""
        if "streams" in vars(self):
            self.streams.close_tunnels()

    async def _accept(self, stream: MeshStream, target: Target) -> None:
        """Hand a stream that another node has opened to the application for its service."""
        for application in self.all:
            if target.service in application.targets:
                return await application.accept(stream, target)
        raise MeshError("not-exposed", f"this node has no application for {target.service!r}")
