"""API handlers that start and stop a daemon's dashboard, which is off until its owner opens it."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

import trio

from meshd.daemon.api.schema import DashboardAnswer, DashboardRequest, StopAnswer
from meshd.dashboard.server import PageServer

if TYPE_CHECKING:
    from starlette.types import ASGIApp
    from trio_typing import TaskStatus


class DashboardApi:
    """The handlers that open and close the dashboard's HTTP server.

    They are available only on the control socket, because the dashboard submits job files with the
    rights of the daemon's user.
    """

    def __init__(self, make_api: Callable[[], ASGIApp]) -> None:
        self._make_api = make_api
        self._server: PageServer | None = None
        self._changing = trio.Lock()

    async def run(self, *, task_status: TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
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
