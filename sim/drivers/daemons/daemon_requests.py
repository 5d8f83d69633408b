"""Takes the requests of simulated users to the daemons of the `full` and `real` drivers."""

from collections.abc import Callable, Iterable
from functools import partial

import trio

from meshd.core.answers import RequestRefusal
from protocols.errors import MeshError
from protocols.types import SECOND, Cid, Duration
from sim.drivers.daemons.commands import (
    AwaitAnswer,
    DaemonGroup,
    MarkModelled,
    PostRequest,
    UploadBlob,
)
from sim.drivers.mesh import Mesh
from sim.engine.requests import ClientRequest, PendingRequest, RequestWatcher


class DaemonRequests:
    """Posts requests in order, and awaits their answers in the background."""

    def __init__(
        self, mesh: Mesh, group_of: Callable[[str], DaemonGroup], nursery: trio.Nursery
    ) -> None:
        self._mesh = mesh
        self._group_of = group_of
        self._nursery = nursery

    async def ask(
        self,
        request: ClientRequest,
        watcher: RequestWatcher | None = None,
        blobs: Iterable[bytes] = (),
        stored: tuple[Cid, ...] = (),
    ) -> None:
        """Post a request without waiting for its answer. A refusal becomes a warning of the run.

        Args:
            blobs: The files to upload first.
            stored: The other blobs that the request needs, which have been uploaded already.
        """
        log = self._mesh.recorder.requests
        pending = log.open(request, watcher, self._mesh.now)
        group = self._group_of(request.node)
        try:
            uploaded = [await group.execute(UploadBlob(request.node, data)) for data in blobs]
        except MeshError as error:
            log.on_answer(pending, RequestRefusal.from_error(error), self._mesh.now)
            return
        post = PostRequest(pending.number, request, (*stored, *uploaded))
        for each in dict.fromkeys(map(self._group_of, self._mesh.names)):
            await each.execute(MarkModelled(post.cids))
        pending.repeat = partial(self._nursery.start_soon, self._repeat, pending, post)
        await self._post(pending, post)

    async def _post(self, pending: PendingRequest, post: PostRequest) -> None:
        pending.patience_ns = await self._group_of(post.request.node).execute(post)
        self._nursery.start_soon(self._await_answer, pending)

    async def _await_answer(self, pending: PendingRequest) -> None:
        answer = await self._group_of(pending.request.node).execute(AwaitAnswer(pending.number))
        self._mesh.recorder.requests.on_answer(pending, answer, self._mesh.now)

    async def _repeat(self, pending: PendingRequest, post: PostRequest, delay_ns: Duration) -> None:
        await trio.sleep(delay_ns / SECOND)
        await self._post(pending, post)
