"""Stores a stream of bytes and publishes it under a name, or says why there is no room."""

from __future__ import annotations

from collections.abc import AsyncIterator

from meshd.core import FilePublished
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.blobs import BlobsApi
from meshd.network.files.names import name_fault
from meshd.network.files.published import PUBLISHED_MAX, STORE_SHARE_MAX
from protocols.bounds import BLOB_BYTES_MAX
from protocols.errors import InputError, MeshError
from protocols.files import PublishedFile
from protocols.types import Cid


def check_name(name: str, noun: str = "name") -> None:
    """Raise InputError "bad-file-name" unless a file's name, or a pattern of names, is valid."""
    if fault := name_fault(name):
        raise InputError("bad-file-name", f"{name[:300]!r} is not a valid {noun}: {fault}")


def check_room(context: DaemonContext, name: str, size: int) -> None:
    """Check that a file of `size` bytes is within the limits on published files.

    Raises:
        MeshError: "blob-too-large" or "files-full".
    """
    files = context.node.files
    earlier = files.get(name)
    if size > BLOB_BYTES_MAX:
        message = f"{name} has more than {BLOB_BYTES_MAX:,} bytes; publish it in several pieces"
        raise InputError("blob-too-large", message)
    if earlier is None and files.count >= PUBLISHED_MAX:
        message = f"no room for {name}: this node has {PUBLISHED_MAX:,} published files"
        raise MeshError("files-full", f"{message}; remove some (meshd file rm)")
    allowed = int(STORE_SHARE_MAX * context.blobs.bytes_max)
    if files.size_bytes - (earlier.size if earlier else 0) + size > allowed:
        raise MeshError(
            "files-full",
            f"no room for {name}: published files take {files.size_bytes:,} of the {allowed:,} "
            "bytes that they may; remove some (meshd file rm), or raise --blobs-max-mb",
        )


async def publish(
    context: DaemonContext, name: str, chunks: AsyncIterator[bytes], *, may_replace: bool = True
) -> PublishedFile:
    """Publish a stream of bytes as a file, and return once the file is on disk.

    Raises:
        MeshError: "bad-file-name"; "name-taken" if another file has the name and may not be
            replaced; "disk-full" or "store-full"; or an error of `check_room`.
    """

    async def within_limits() -> AsyncIterator[bytes]:
        size = 0
        async for chunk in chunks:
            size += len(chunk)
            check_room(context, name, size)
            yield chunk

    check_name(name)
    context.check_store()
    blob = await BlobsApi(context).put(within_limits())
    check_room(context, name, blob.bytes)
    file = context.node.files.get(name)
    if file is not None and file.cid != blob.cid and not may_replace:
        message = f"another file is published as {name}; remove that one (meshd file rm)"
        raise MeshError("name-taken", message)
    with context.blobs.using(cid := Cid(blob.cid)):
        await context.driver.submit(FilePublished(name, cid, blob.bytes))
        context.blobs.retain(cid)  # A job with the same blob may have released it meanwhile.
    file = context.node.files.get(name)
    if file is None or file.cid != cid:
        raise MeshError("name-taken", f"another request has just changed {name}; try again")
    return file
