"""Brings the blobs of a model here, and opens it in a worker of its own."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager

from meshd.core import BlobFailed, BlobStored, BlobUnwanted, BlobWanted
from meshd.daemon.context import DaemonContext
from meshd.daemon.driver import Notification
from meshd.workers.model_worker import ModelWorker, open_model_worker
from protocols import cid as cids
from protocols.errors import MeshError, ProtocolError
from protocols.types import MINUTE, Cid, NodeId

FOLDER = "residents"
MODEL_FILE = "model.onnx"
PATIENCE_NS = 2 * MINUTE


@asynccontextmanager
async def model_worker_with(
    context: DaemonContext, files: Mapping[str, Cid], source: NodeId
) -> AsyncIterator[ModelWorker]:
    """A worker with these blobs as files; those not here are fetched. Raises MeshError."""
    names = [cids.check(cid, ProtocolError) for cid in files.values()]
    wanted = dict.fromkeys(names)
    try:
        await _fetch(context, wanted, source)
        with context.blobs.using(*names) as paths:
            named = dict(zip(files, paths, strict=True))
            async with open_model_worker(context.home / FOLDER, named) as worker:
                yield worker
    finally:
        release_blobs(context, wanted)


def release_blobs(context: DaemonContext, names: Iterable[Cid]) -> None:
    for cid in names:
        context.driver.post(BlobUnwanted(cid))


async def _fetch(context: DaemonContext, wanted: dict[Cid, None], source: NodeId) -> None:
    """One whose fetch fails is no longer `wanted`."""

    def concerned(notification: Notification) -> bool:
        return isinstance(notification, BlobFailed | BlobStored) and notification.cid in wanted

    with context.driver.subscribe(concerned) as subscription:
        for cid in wanted:
            context.driver.post(BlobWanted(cid, source, PATIENCE_NS * context.node.router.pace))
        while not all(map(context.blobs.has, wanted)):
            if isinstance(failed := await subscription.next(), BlobFailed):
                del wanted[failed.cid]
                message = f"the model cannot be fetched from {context.names.name_of(source)}"
                raise MeshError(failed.code, message)
