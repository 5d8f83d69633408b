"""Fetch the blobs of a served model, and start a dedicated worker process that can read them."""

from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from pathlib import Path

import trio

from meshd.apps.serving.model_worker import ModelWorker, open_model_worker
from meshd.core import BlobFailed, BlobStored, BlobWanted, OwnerKind
from meshd.core.gpus import GpuGrant
from meshd.core.storage import DAMAGED
from meshd.daemon.context import DaemonContext
from meshd.daemon.driver import Notification
from meshd.daemon.holding import holding
from protocols import cid as cids
from protocols.errors import MeshError, ProtocolError
from protocols.types import MINUTE, Cid, NodeId

FOLDER = "residents"
"""Folder in the daemon's home that holds the working directories of model workers."""

MODEL_FILE = "model.onnx"
"""File name of the ONNX model in a model worker's directory."""

PATIENCE_NS = 2 * MINUTE
"""Time without receiving any data after which the fetch of a model's blob fails."""


def model_tenant(context: DaemonContext, model: int, *nodes: NodeId) -> str:
    """Return the tenant of all versions of a model. Only the model's origin knows its user."""
    return context.node.scheduler.ownership.tenant_of(f"model {model}", *nodes)


@asynccontextmanager
async def model_worker_with(
    context: DaemonContext,
    files: Mapping[str, Cid],
    source: NodeId,
    model: int,
    claim: Callable[[], AbstractAsyncContextManager[GpuGrant | None]] = nullcontext,
) -> AsyncIterator[ModelWorker]:
    """Fetch any missing blobs, then yield a worker process whose directory contains them as files.

    On exit the worker is stopped and the blobs are released.

    Args:
        context: The daemon's shared state.
        files: The blob to provide under each file name.
        source: The node from which to fetch missing blobs.
        model: The model's id, which all of its versions share.
        claim: Holds the worker's GPUs, which it gets only once the blobs are here.

    Raises:
        MeshError: If a blob cannot be fetched, the worker cannot be started, or its GPU fails.
    """
    async with fetched_blobs(context, files.values(), source, model):
        with context.blobs.using(*files.values()) as paths:
            named = dict(zip(files, paths, strict=True))
            async with claim() as grant:
                if (open_modelled := context.laboratory.open_model_worker) is not None:
                    opening = open_modelled(named)
                else:
                    opening = _open_watched(context, named, grant)
                async with opening as worker:
                    yield worker


@asynccontextmanager
async def fetched_blobs(
    context: DaemonContext, blobs: Iterable[Cid], source: NodeId, model: int
) -> AsyncIterator[None]:
    """Fetch and verify the blobs of a replica, and hold them during the block."""
    wanted = dict.fromkeys(cids.check(cid, ProtocolError) for cid in blobs)
    with holding(context, OwnerKind.MODEL, wanted):
        await _fetch_verified(context, wanted, source, model)
        yield


@asynccontextmanager
async def _open_watched(
    context: DaemonContext, files: Mapping[str, Path], grant: GpuGrant | None
) -> AsyncIterator[ModelWorker]:
    """Start a worker with a grant's GPUs, and end the block if one is sick or its part is exceeded.

    A worker that fails on a sick GPU raises the GPU's error, so that its model is not blamed.
    """
    failure = None
    async with context.gpus.lend(grant) as loan:
        opening = open_model_worker(context.home / FOLDER, files, context.sandbox, loan.gpus)
        try:
            with trio.CancelScope() as scope:
                loan.on_failure = scope.cancel
                async with opening as worker:
                    loan.pid = lambda: worker.pid
                    yield worker
        except MeshError as error:
            failure = error
    if failure := loan.failure or failure:
        raise failure


async def _fetch_verified(
    context: DaemonContext, wanted: dict[Cid, None], source: NodeId, model: int
) -> None:
    """Fetch blobs as `_fetch` does, and fetch those that prove to be damaged once more."""

    def are_intact() -> bool:
        verdicts = [context.blobs.verify(cid) for cid in wanted]  # Each damaged blob is deleted.
        return all(verdicts)

    async def is_damaged() -> bool:
        if context.laboratory.open_model_worker is not None:  # A simulation has no threads.
            return not are_intact()
        return not await trio.to_thread.run_sync(are_intact)

    await _fetch(context, wanted, source, model)
    if await is_damaged():
        try:
            await _fetch(context, wanted, source, model)
        except MeshError as error:
            raise MeshError(
                DAMAGED, f"a file of the model is damaged, and {error.message}"
            ) from error
        if await is_damaged():
            raise MeshError(DAMAGED, "each copy of the model gets damaged; check this node's disk")


async def _fetch(
    context: DaemonContext, wanted: dict[Cid, None], source: NodeId, model: int
) -> None:
    """Request blobs from `source`, and wait until all of them are in the local store.

    Raises:
        MeshError: If a fetch fails.
    """

    def concerned(notification: Notification) -> bool:
        return isinstance(notification, BlobFailed | BlobStored) and notification.cid in wanted

    with context.driver.subscribe(concerned) as subscription:
        patience_ns = context.node.cluster.pace.stretch(PATIENCE_NS)
        tenant = model_tenant(context, model, source)
        for cid in wanted:
            context.driver.post(
                BlobWanted(cid, source, patience_ns, owner=OwnerKind.MODEL, tenant=tenant)
            )
        while not all(map(context.blobs.has, wanted)):
            if isinstance(failed := await subscription.next(), BlobFailed):
                message = f"the model cannot be fetched from {context.names.name_of(source)}"
                raise MeshError(failed.code, message)
