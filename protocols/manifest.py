"""Manifests, which represent files that are too large for a single blob.

Such a file is split into parts, and is named by the CID of a small text blob, its manifest, that
lists the CID and size of each part:

    meshd-parts/1
    bafkrei... 268435456
    bafkrei... 1048576

Parts and manifests are ordinary blobs, so nodes of every release can store and transfer them.
"""

from collections.abc import Iterable
from typing import NamedTuple

from protocols import cid as cids
from protocols.bounds import FILE_PARTS_MAX
from protocols.errors import MeshError
from protocols.types import Cid

MANIFEST_HEAD = b"meshd-parts/1\n"
"""The first line of every manifest, which identifies the format and its version."""

MANIFEST_BYTES_MAX = 80 * FILE_PARTS_MAX
"""Maximum size of a manifest, which allows 80 bytes for the line of each part."""


class FilePart(NamedTuple):
    """One part of a large file as listed in its manifest: the blob's CID and its size in bytes."""

    cid: Cid
    size: int


def encode_manifest(parts: Iterable[FilePart]) -> bytes:
    """Return the content of the manifest blob that lists these parts in order."""
    return MANIFEST_HEAD + "".join(f"{cid} {size}\n" for cid, size in parts).encode()


def parts_in(data: bytes) -> list[FilePart]:
    """Parse a blob as a manifest and return the parts that it lists.

    The result is empty unless the blob is a manifest in exactly the form that `encode_manifest`
    writes.
    """
    if not data.startswith(MANIFEST_HEAD) or len(data) > MANIFEST_BYTES_MAX:
        return []
    try:
        rows = [line.split(" ") for line in data.decode().splitlines()[1:]]
        parts = [FilePart(cids.check(cid), abs(int(size))) for cid, size in rows]
    except ValueError, MeshError:
        return []
    return parts if encode_manifest(parts) == data else []
