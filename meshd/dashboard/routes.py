"""API handlers that start and stop a daemon's dashboard, which is off until its owner opens it."""

from __future__ import annotations

import os
import socket
from typing import TYPE_CHECKING

import trio

from meshd.client.connection import Client
from meshd.daemon.api.routes import Operation, control_app
from meshd.daemon.api.schema import DashboardAnswer, DashboardRequest, StopAnswer
from meshd.daemon.applications.loader import Application, Applications
from meshd.daemon.context import DaemonContext
from meshd.daemon.restart import inherited_files
from meshd.dashboard.job_files import job_operations
from meshd.dashboard.server import PageServer, PageTokens

if TYPE_CHECKING:
    from starlette.types import ASGIApp
    from trio_typing import TaskStatus

HANDOVER = "DASHBOARD"
"""The name under which the dashboard's open files survive a restart."""


class DashboardApi(Application):
    """The handlers that open and close the dashboard's HTTP server.

    They are available only on the control socket, because the dashboard submits job files with the
    rights of the daemon's user.
    """

    def __init__(self, context: DaemonContext, applications: Applications) -> None:
        super().__init__(context, applications)
        self._server: PageServer | None = None
        self._changing = trio.Lock()

    async def start(self) -> None:
        """Go on serving a dashboard that was open before `meshd restart`."""
        await self._applications.nursery.start(self._run)
        if files := inherited_files(HANDOVER):
            with os.fdopen(files[0]) as pipe:
                self._server = PageServer(self._make_api(), PageTokens(*pipe.read().split()))
            for descriptor in files[1:]:
                await self._server.serve(self._nursery, socket.socket(fileno=descriptor))

    def hand_over(self) -> dict[str, list[int]]:
        """Return a pipe that holds the tokens, followed by the listening sockets.

        The ports stay bound, or another user could bind one and receive an open page's token.
        """
        if self._server is None:
            return {}
        reader, writer = os.pipe()
        with os.fdopen(writer, "w") as pipe:
            pipe.write(" ".join(self._server.tokens))
        listeners = self._server.listeners.values()
        return {HANDOVER: [reader, *(os.dup(each.fileno()) for each in listeners)]}

    def _make_api(self) -> ASGIApp:
        """Build the API behind the dashboard: the shared routes, plus the ones for job files."""
        app = self._applications.shared_app()
        app.routes.extend(control_app(job_operations(Client(self._context.home))).routes)
        return app

    async def _run(self, *, task_status: TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Provide the nursery in which the dashboard's server runs, renewing it after
        each `close`.
        """
        while True:
            self._closed = trio.Event()
            async with trio.open_nursery() as self._nursery:
                task_status.started()
                task_status = trio.TASK_STATUS_IGNORED
                await self._closed.wait()  # until `close` cancels it
            self._closed.set()

    async def open(self, request: DashboardRequest) -> DashboardAnswer:
        """Start serving the dashboard if necessary, and return its URLs."""
        async with self._changing:
            self._server = self._server or PageServer(self._make_api())
            return await self._server.open(self._nursery, request.port, request.read_only)

    async def close(self) -> StopAnswer:
        """Stop serving the dashboard and invalidate its tokens."""
        async with self._changing:
            self._server = None
            self._nursery.cancel_scope.cancel()
            await self._closed.wait()
        return StopAnswer(stopping=True)


APPLICATIONS = {"dashboard": DashboardApi}
"""The handlers that the daemon creates, by the name under which its API object has them."""

OPERATIONS = (
    Operation(
        "POST", "/v1/dashboard", "Start the web dashboard (control socket only)", DashboardApi.open
    ),
    Operation(
        "POST",
        "/v1/dashboard/close",
        "Stop the web dashboard and revoke its tokens (control socket only)",
        DashboardApi.close,
    ),
)
"""The HTTP operations of this application."""
