"""Records of the control API for storing, pinning and fetching blobs."""

from typing import Literal

import msgspec

from meshd.daemon.api.schema.base import Request
from protocols.bounds import Count


class BlobOwner(msgspec.Struct):
    """The owners of one kind for which a daemon holds a blob."""

    kind: str
    """The kind of owner, such as "file", "result", "job", "service", "model" or "kept"."""
    names: list[str]
    """The distinct names of the first 16 owners. Some kinds of owners have no names."""
    count: int
    """Number of owners. Each result and each shard of a job counts as one."""


class BlobInfo(msgspec.Struct):
    """A complete blob (a content-addressed file) in the daemon's store."""

    cid: str
    """The blob's content id."""
    bytes: int
    """Size of the blob in bytes."""
    kept: bool
    """Whether the blob is pinned. An unpinned blob may be evicted when space is needed."""
    held_by: list[BlobOwner] = []
    """The blob's owners. A temporary upload has none, and stays pinned for 10 minutes."""


class StoredBlob(msgspec.Struct):
    """A blob that has just been uploaded."""

    cid: str
    """The blob's content id, computed from the uploaded bytes."""
    bytes: int
    """Size of the blob in bytes."""


class PutBlobRequest(Request, frozen=True):
    """Query for storing the request body as a blob."""

    temporary: bool = False
    """Whether the blob is an upload for a job, which is pinned for only 10 minutes.

    Any other blob stays until it is unpinned or work takes it over. Without the permission
    `manage`, every upload is temporary.
    """


class PrepareBlobsRequest(Request, frozen=True):
    """A list of blobs that the client is about to upload."""

    blobs: dict[str, Count]
    """The size of each blob in bytes, by content id."""
    unhashed: tuple[Count, ...] = ()
    """The sizes in bytes of further blobs, whose content ids the client has not computed."""


class MissingBlobs(msgspec.Struct, omit_defaults=True):
    """The blobs that the client still has to upload. The store has room for them."""

    missing: list[str]
    """Content ids of the listed blobs that are not in the store."""
    needs_hashes: bool = False
    """Whether a stored blob has one of the `unhashed` sizes, and so may be the same blob.

    No room is then made for those blobs, and the client should ask again with their content ids.
    """


class KeepBlobRequest(Request, frozen=True):
    """A request to pin or unpin a blob."""

    kept: bool
    """True pins the blob; false allows it to be evicted."""


class KeepBlobAnswer(msgspec.Struct):
    """The state of a blob after it was pinned or unpinned."""

    cid: str
    """The blob's content id."""
    kept: bool
    """Whether the blob is now pinned."""
    here: bool
    """Whether the blob is in this daemon's store. A blob can be pinned before it arrives."""


class FetchReport(msgspec.Struct):
    """A progress report on the download of a blob from another node."""

    cid: str
    """The blob's content id."""
    bytes: int | None
    """Size of the blob in bytes; null while it is unknown."""
    come: int
    """Number of bytes received so far, including `resumed`."""
    resumed: int
    """Number of bytes that were already present from an earlier, interrupted download."""
    rate_bytes_s: int | None
    """Rate at which `come` has grown over the last 5 seconds, in bytes per second. It exceeds the
    link's rate if `saved_bytes` is not 0. It is null in the first report, and if that has changed.
    """
    left_s: float | None
    """Estimated time remaining; null if the size is unknown or no data is arriving."""
    code: str
    """Error code if `event` is `failed`; otherwise empty."""
    event: Literal["progress", "stored", "failed"]
    """`progress` during the download, then `stored` or `failed`. `stored` repeats every second,
    and the blob is held, until the client closes the response or ten minutes have passed.
    """
    obstacle: str = ""
    """Why no data is arriving from the source, as a sentence; empty if no cause is known."""
    saved_bytes: int = 0
    """Number of the blob's bytes that need not travel, because it comes compressed or as a
    difference. `bytes` and `come` still refer to the original size.
    """
