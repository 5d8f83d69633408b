"""Create the daemon's applications lazily, when an API request or a packet first needs them."""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property
from typing import TYPE_CHECKING

import trio

from meshd.apps.serving.model_names import MODELS_FILE, TERMS_FILE, TOMBSTONES_FILE
from meshd.daemon.context import DaemonContext

if TYPE_CHECKING:
    from trio_typing import TaskStatus

    from meshd.apps.executor.worker_pipe import WorkerPipe
    from meshd.apps.serving.serving import Serving
    from meshd.apps.tunnels.saved_forwards import SavedForwards
    from meshd.apps.tunnels.tunnel_exit import TunnelExit
    from meshd.daemon.applications.streams import MeshStream, MeshStreams
    from protocols.stream import Target

EXPOSURES_FILE = "exposed.json"
"""Name of the file in the daemon's home that stores the exposed ports."""

FORWARDS_FILE = "forwards.json"
"""Name of the file in the daemon's home that stores the saved forwards."""


class Applications:
    """Lazy access to the daemon's streams, tunnel exit and model serving.

    Each application is imported and started on first use, so a daemon that uses none of them pays
    no import time and runs no tasks for them.
    """

    nursery: trio.Nursery
    on_worker_stream: Callable[[MeshStream | WorkerPipe, str], None]
    """The callback that takes the stream of an executor's worker, given the id of its run."""

    def __init__(self, context: DaemonContext) -> None:
        self._context = context

    async def run(self, *, task_status: TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Pass incoming stream packets to the applications, and host their tasks until
        cancelled.
        """
        self._started_s = trio.current_time()
        async with trio.open_nursery() as self.nursery:
            self._context.driver.on_stream = lambda payload: self.streams.on_payload(payload)
            model_files = MODELS_FILE, TERMS_FILE, TOMBSTONES_FILE
            if any((self._context.home / name).exists() for name in model_files):
                _ = self.serving  # Restart the controllers of the saved models.
            if (self._context.home / FORWARDS_FILE).exists():
                _ = self.saved_forwards  # Listen on their ports again.
            if (self._context.home / EXPOSURES_FILE).exists():
                _ = self.tunnel_exit  # Report a damaged file now, not at the first connection.
            task_status.started()
            try:
                await trio.sleep_forever()
            finally:
                self._context.driver.on_stream = lambda payload: None

    @property
    def is_serving(self) -> bool:
        """Whether model serving has been started. Reading this property does not start it."""
        return "serving" in vars(self)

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

    @cached_property
    def saved_forwards(self) -> SavedForwards:
        from meshd.apps.tunnels.saved_forwards import SavedForwards

        path = self._context.home / FORWARDS_FILE
        saved_forwards = SavedForwards(self._context, path, self.streams, self.nursery)
        saved_forwards.restore()
        return saved_forwards

    @cached_property
    def tunnel_exit(self) -> TunnelExit:
        from meshd.apps.tunnels.tunnel_exit import TunnelExit

        tunnel_exit = TunnelExit(self._context, self._context.home / EXPOSURES_FILE)
        tunnel_exit.restore()
        return tunnel_exit

    @cached_property
    def serving(self) -> Serving:
        from meshd.apps.serving.serving import Serving

        serving = Serving(self._context, self.streams, self.nursery)
        serving.start()
        return serving

    async def _accept(self, stream: MeshStream, target: Target) -> None:
        """Hand a stream that another node has opened to model serving or to the tunnel exit."""
        if target.service == "serve":
            await self.serving.messenger.accept(stream)
        elif target.service == "worker":
            self.on_worker_stream(stream, target.host)
        else:
            await self.tunnel_exit.accept(stream, target)
