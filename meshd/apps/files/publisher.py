"""Stores a stream of bytes and publishes it under a name, or says why there is no room."""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import suppress

import trio
from msgspec import UNSET
from msgspec.structs import replace

from meshd.core import BlobStored, FileExpected, FilePublished, Note
from meshd.core.blob_ledger import footprint
from meshd.core.files import Original
from meshd.daemon.context import DaemonContext
from meshd.daemon.driver import Notification
from meshd.daemon.handlers.blobs import BlobsApi
from meshd.network.files.names import name_fault
from meshd.network.files.published import PUBLISHED_MAX, STORE_SHARE_MAX
from meshd.network.files.usage import NewFile
from meshd.scheduler.jobs.outputs.census import shard_named
from meshd.scheduler.jobs.outputs.folders import enclosing_folder, folder_fault
from protocols.bounds import BLOB_BYTES_MAX
from protocols.cid import Hasher
from protocols.errors import InputError, MeshError
from protocols.files import PublishedFile
from protocols.types import Cid

NO_ROOM = ("files-full", "store-full", "disk-full", "standing-full")
"""The error codes of a file that can be published once other data has been removed."""

RELEASE_S = 1.0
"""Time allowed for the store to release the blobs of files that have been removed to make room."""


def check_name(name: str, noun: str = "name") -> None:
    """Raise InputError "bad-file-name" unless a file's name, or a pattern of names, is valid."""
    if fault := name_fault(name):
        raise InputError("bad-file-name", f"{name[:300]!r} is not a valid {noun}: {fault}")


def check_new_name(context: DaemonContext, name: str) -> None:
    """Raise InputError "bad-file-name" if a name is invalid, or is inside the folder of a job.

    The name of one of that job's outputs is allowed, so that a lost or damaged one can be supplied
    again. A pattern's check compares such a file with the job's listing.
    """
    check_name(name)
    folder = enclosing_folder(name.rpartition("/")[0], context.node.scheduler)
    if folder and shard_named(name, folder) is None:
        raise InputError("bad-file-name", f"{name!r} is not a valid name: {folder_fault(folder)}")


def check_room(context: DaemonContext, name: str, size: int, cid: Cid | None = None) -> None:
    """Check that a file of `size` bytes, with the content `cid` if known, is within the limits.

    Raises:
        MeshError: "blob-too-large", "files-full" or "standing-full".
    """
    files = context.node.files
    code = files.refusal(name, size, cid)
    if code == "blob-too-large":
        message = f"{name} has more than {BLOB_BYTES_MAX:,} bytes; publish it in several pieces"
        raise InputError(code, message)
    if code == "standing-full":
        raise MeshError(code, f"no room for {name}: {files.standing_fault(name, size, cid)}")
    if code != "files-full":
        return
    if 0 < files.bytes_max < footprint(size):
        limit = "files" if files.bytes_max == files.retention.size_bytes else "blobs"
        why = f"all published files may take {files.bytes_max:,} bytes; raise --{limit}-max-mb"
    elif files.count < PUBLISHED_MAX or files.get(name):
        why = (
            f"published files take {files.disk_bytes:,} of the {files.bytes_max:,} bytes that they "
            "may; remove some (meshd file rm), set --files-max-mb, or raise --blobs-max-mb"
        )
    else:
        why = (
            f"this node has {files.count:,} published files; remove some (meshd file rm), or set "
            "--files-max-mb"
        )
    raise MeshError(code, f"no room for {name}: {why}")


def name_taken(name: str) -> MeshError:
    """Return the error for a file that may not replace the published file of its name."""
    message = f"another file is published as {name}; remove that one (meshd file rm)"
    return MeshError("name-taken", message)


async def make_room(context: DaemonContext, name: str, size: int, *, can_wait: bool) -> None:
    """Make room in the store for a new file.

    The node applies its retention when the file is published. It is asked to do so beforehand only
    if the store cannot hold the new file beside the old ones.

    Args:
        can_wait: Whether the file is safe elsewhere, so that it should give way to results.

    Raises:
        MeshError: "store-full", or an error of `check_room`.
    """
    check_room(context, name, size)
    error = _store_refusal(context, name, size, can_wait=can_wait)
    if error and context.node.files.displaces(name, size):
        await context.driver.submit(FileExpected(name, size))
        with trio.move_on_after(RELEASE_S):
            while error:  # No event marks the release of a blob.
                await trio.sleep(RELEASE_S / 100)
                error = _store_refusal(context, name, size, can_wait=can_wait)
    if error:
        raise error


def _store_refusal(
    context: DaemonContext, name: str, size: int, *, can_wait: bool
) -> MeshError | None:
    """Evict cached blobs to make room for a file, or return why it must not be stored now.

    The input of a standing job is freed only after its result is stored, even if its name is gone.
    A store that is full of inputs would therefore be deadlocked.
    """
    ledger = context.blobs.ledger
    is_tight = ledger.bytes_pinned + ledger.space_for(size) > STORE_SHARE_MAX * ledger.bytes_max
    if can_wait and is_tight and any(duty.waiting for duty in context.node.standing_member.view()):
        why = "the rest of the store is kept for the results of files that wait for a standing job"
        return MeshError("store-full", f"no room for {name}: {why}")
    try:
        context.blobs.make_room(size)
    except MeshError as error:
        return error
    return None


async def publish(
    context: DaemonContext,
    name: str,
    chunks: AsyncIterator[bytes],
    *,
    may_replace: bool = True,
    original: Original | None = None,
) -> PublishedFile:
    """Publish a stream of bytes as a file, and return once the file is on disk.

    Args:
        original: The file of a watched folder that the bytes come from. Its CID is filled in.

    Raises:
        MeshError: "bad-file-name"; "name-taken" if another file has the name and may not be
            replaced; "disk-full" or "store-full"; or an error of `check_room`.
    """
    check_new_name(context, name)
    context.check_store()
    checked = _within_limits(context, name, chunks, makes_room=original is None)
    blob = await BlobsApi(context).put(checked)
    cid = Cid(blob.cid)
    file = context.node.files.get(name)
    if file is not None and file.cid != cid and not may_replace:
        raise name_taken(name)
    copied = UNSET if original is None else replace(original, cid=cid)
    await _submit(context, FilePublished(name, cid, blob.bytes, copied))
    file = context.node.files.get(name)
    if file is None or file.cid != cid:  # A standing job or another request has been quick.
        return PublishedFile(name, cid, blob.bytes, context.clock.now())
    return file


def has_ample_room(context: DaemonContext, sizes: Mapping[str, int]) -> bool:
    """Return whether new files, given by name, fit together without `make_room` doing anything."""
    ledger = context.blobs.ledger
    space = sum(map(ledger.space_for, sizes.values()))
    if ledger.bytes_pinned + space > STORE_SHARE_MAX * ledger.bytes_max:
        return False
    return context.node.files.has_room(NewFile(name, None, size) for name, size in sizes.items())


async def publish_batch(
    context: DaemonContext, files: Sequence[tuple[str, bytes, Original]]
) -> None:
    """Publish small files of a watched folder in order, and return once they are on disk.

    The node records the `Original` of each file that it accepts. No published file is replaced.

    Raises:
        MeshError: An error of the store.
    """

    async def store() -> list[Cid]:
        contents = [data for _, data, _ in files]
        with context.blobs.until_posted():
            cids = await trio.to_thread.run_sync(context.blobs.put_batch, contents)
            for cid, data in zip(cids, contents, strict=True):
                context.driver.post(BlobStored(cid, len(data)))
        return cids

    context.check_store()
    cids = await context.driver.disk.unless_stalled(store)
    events = [
        FilePublished(name, cid, len(data), replace(original, cid=cid))
        for (name, data, original), cid in zip(files, cids, strict=True)
        if context.node.files.get(name) is None
    ]
    with context.blobs.using(*cids):
        for event in events[:-1]:
            context.driver.post(event)
        if events:
            await context.driver.submit(events[-1])
        for cid in cids:
            if cid in context.node.blobs.pins:
                context.blobs.retain(cid)  # A job with the same blob may have released it.


async def _within_limits(
    context: DaemonContext, name: str, chunks: AsyncIterator[bytes], *, makes_room: bool
) -> AsyncIterator[bytes]:
    """Pass on the content of a new file, and raise as `check_room` once it cannot fit any more.

    Until it is larger than all published files together, it may be a copy of one of them.
    """
    files = context.node.files
    hasher = Hasher()
    size = 0
    async for chunk in chunks:
        size += len(chunk)
        if size > min(files.disk_bytes, BLOB_BYTES_MAX):
            check_room(context, name, size)
        hasher.update(chunk)
        yield chunk
    cid = hasher.cid()
    check_room(context, name, size, cid)
    if makes_room and files.displaces(name, size, cid):
        with suppress(MeshError):  # The store decides, and it may have this content already.
            await make_room(context, name, size, can_wait=False)


async def _submit(context: DaemonContext, request: FilePublished) -> None:
    """Ask the node to publish a stored blob, and raise its refusal as an error."""
    name = request.name

    def is_refusal(note: Notification) -> bool:
        if not isinstance(note, Note) or note.code != "file-refused":
            return False
        return note.fields.get("name") == ascii(name)

    with context.blobs.using(request.cid), context.driver.subscribe(is_refusal) as refusals:
        await context.driver.submit(request)
        if request.cid in context.node.blobs.pins:
            context.blobs.retain(request.cid)  # A job with the same blob may have released it.
    for note in refusals.drain():
        assert isinstance(note, Note)
        check_room(context, name, request.size, request.cid)
        raise MeshError(str(note.fields["code"]), f"{name} was not published; try again")
