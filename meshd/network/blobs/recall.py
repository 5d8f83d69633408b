"""Takes the output of an earlier run out of a blob store, as if a worker had just made it."""

from collections.abc import Iterable

from msgspec import UNSET

from meshd.core import RecallOutput, ShardFinished
from meshd.core.files import listing_of, parse_listing
from meshd.core.ports import BlobPort
from meshd.network.files.names import name_fault
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.cid import cid_of
from protocols.errors import MeshError
from protocols.files import OUTPUT_FILES_MAX, OutputFile
from protocols.fixed_texts import describe_faulty_blob
from protocols.types import Cid

_LINE_BYTES = 1_200
"""An upper bound on the length of one line of a listing of published files."""


def recall_output(request: RecallOutput, store: BlobPort) -> ShardFinished:
    """Verify and pin the blobs of an earlier run, and return its result or a failure.

    A failure names the blobs that have been pinned, so that the node releases them.
    """
    pinned: list[Cid] = []
    try:
        return (_republished if request.publish else _unchanged)(request, store, pinned)
    except MeshError as error:
        return ShardFinished(request.run, error.code, error.message, out_files=tuple(pinned))


def read_listing(store: BlobPort, cid: Cid) -> bytes | None:
    """Return a shard's output, unless it is missing or its size rules out a listing of files."""
    size = store.size(cid) or 0
    return store.read(cid, 0, size) if 0 < size <= OUTPUT_FILES_MAX * _LINE_BYTES else None


def _unchanged(request: RecallOutput, store: BlobPort, pinned: list[Cid]) -> ShardFinished:
    recall = request.recall
    size, *archives = _pin((recall.output, *(recall.out_files or ())), store, pinned)
    return ShardFinished(
        request.run,
        "ok",
        output=recall.output,
        output_bytes=size,
        out_files=UNSET if recall.out_files is None else recall.out_files,
        out_files_bytes=sum(archives) or UNSET,
    )


def _republished(request: RecallOutput, store: BlobPort, pinned: list[Cid]) -> ShardFinished:
    """Return the result of a run that has the files of an earlier listing, under its own names."""
    files = _renamed_files(request, store)
    if _pin((file.cid for file in files), store, pinned) != [file.size for file in files]:
        raise MeshError("size-changed", "a file does not have the size in its listing")
    listing = listing_of(files)
    is_small = len(listing) <= PUSHED_BYTES_MAX
    cid = store.hold(listing) if is_small else cid_of(listing)
    if not is_small and (code := store.write(cid, 0, listing, len(listing))) != "stored":
        raise MeshError(code, "the listing of its files cannot be stored")
    return ShardFinished(
        request.run,
        "ok",
        output=cid,
        output_bytes=len(listing),
        data=listing if is_small else None,
        out_files=UNSET if request.recall.out_files is None else (),
        to_publish=files,
    )


def _renamed_files(request: RecallOutput, store: BlobPort) -> tuple[OutputFile, ...]:
    """Read the earlier listing, and move its files into the folder of the new run."""
    recall = request.recall
    data = read_listing(store, recall.output)
    missing = MeshError("blob-missing", describe_faulty_blob(recall.output))
    files = None if data is None else parse_listing(data)
    if files is None or len(files) > OUTPUT_FILES_MAX:
        raise missing
    renamed = []
    for file in files:
        name = request.publish + file.name.removeprefix(recall.folder)
        if not file.name.startswith(recall.folder) or name_fault(name):
            raise missing
        renamed.append(OutputFile(name, file.cid, file.size))
    return tuple(renamed)


def _pin(cids: Iterable[Cid], store: BlobPort, pinned: list[Cid]) -> list[int]:
    """Protect intact blobs from eviction, add them to `pinned`, and return their sizes."""
    sizes = []
    for cid in cids:
        size = store.retain(cid) if store.verify(cid) else None
        if size is None:
            raise MeshError("blob-missing", describe_faulty_blob(cid))
        pinned.append(cid)
        sizes.append(size)
    return sizes
