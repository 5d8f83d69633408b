"""Provides the container image or the Python that a command requires."""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import NamedTuple

import trio

from meshd.core import RunShard
from meshd.host.workers.environments import Report
from meshd.host.workers.image_options import with_image_options
from meshd.host.workers.node_images import unpacked_image
from meshd.host.workers.pythons import NodePythons
from meshd.host.workers.run_blobs import RunBlobs
from meshd.host.workers.sandbox.image_root import ImageRoot
from protocols.types import Cid


class PreparedCommand(NamedTuple):
    """A command that is ready to be sent to a worker."""

    shard: RunShard
    exposed: tuple[Path, ...] = ()
    """The folders of its Python, which the sandbox must let it read."""
    image: ImageRoot | None = None
    note: str = ""
    """A line for the command's log, or ""."""


@asynccontextmanager
async def prepared_command(
    shard: RunShard,
    files: Mapping[Cid, str],
    pythons: NodePythons,
    blobs: RunBlobs,
    report: Report,
) -> AsyncIterator[PreparedCommand]:
    """Build what the cache lacks for a command, and keep it from eviction during the block."""
    if shard.options.image:
        async with unpacked_image(pythons.environments, shard, files, blobs.verify_all) as tree:
            shard, root, note = await trio.to_thread.run_sync(
                with_image_options, shard, files, tree
            )
            yield PreparedCommand(shard, image=root, note=note)
    elif shard.options.python:
        async with pythons.prepared(shard, files, blobs.verify, report) as (shard, exposed):
            yield PreparedCommand(shard, exposed)
    else:
        yield PreparedCommand(shard)
