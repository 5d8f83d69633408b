"""Turns a compressed layer into its plain tar archive, in which a small change stays small.

The plain archive is only ever streamed, and the user's cache holds its size and its CIDs. A layer
that has been seen before is therefore decompressed again only if it must be uploaded.
"""

import hashlib
from contextlib import suppress
from dataclasses import replace

import msgspec

from meshd.host.adapters.user_cache import cache_folder, remove_unused
from meshd.host.images.layers import IMAGE_BYTES_MAX, DigestCheck, Layer, measure_layers
from meshd.host.images.tar_stream import DecompressedRanges, decompressed, reporting_damage
from meshd.host.jobfiles.content import READ_BYTES, BlobSet, Content
from protocols.bounds import BLOB_BYTES_MAX, Cid_
from protocols.cid import cid_of_digest

EXPANSION_MAX = 32
"""A layer stays compressed if it would grow by more than this factor, and to more than 32 MiB."""


class _Record(msgspec.Struct):
    """The cached result for a layer whose `diff_id` has been verified."""

    size: int = 0
    cids: tuple[Cid_, ...] = ()
    """The CIDs of the plain archive or of its parts, or none if the layer stays compressed."""


def plain_layer(layer: Layer, digest: str) -> Content:
    """Verify a compressed layer's `diff_id`, and return the content that is sent for the layer.

    Args:
        digest: The digest that the compressed bytes are known to have.

    Raises:
        InputError: "bad-image" or "image-too-large".
    """
    name = hashlib.sha256(f"{digest} {layer.diff_id}".encode()).hexdigest()
    try:
        record = msgspec.json.decode((cache_folder("layers") / name).read_bytes(), type=_Record)
    except OSError, RuntimeError, msgspec.DecodeError:
        record = _convert(layer)
        with suppress(OSError, RuntimeError):  # A record that is cut short is not valid JSON.
            folder = cache_folder("layers")
            folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            (folder / name).write_bytes(msgspec.json.encode(record))
            remove_unused(folder)
    if not record.cids:
        return layer.content
    plain = DecompressedRanges(layer.content).first(record.size)
    return replace(plain, file_sizes=layer.content.file_sizes, cids=record.cids)


def _convert(layer: Layer) -> _Record:
    """Verify a layer, and return its record."""
    size_max = min(EXPANSION_MAX * max(layer.content.size, 1 << 20), IMAGE_BYTES_MAX)
    check = DigestCheck(layer.diff_id)
    size = 0
    with reporting_damage("a layer of the image"), decompressed(layer.content) as file:
        while size <= size_max and (chunk := file.read(READ_BYTES)):
            check.update(chunk)
            size += len(chunk)
    if size > size_max:
        measure_layers([layer])
        return _Record()
    check.verify("an uncompressed layer")
    algorithm, _, digest = layer.diff_id.partition(":")
    if algorithm == "sha256" and size <= BLOB_BYTES_MAX:
        return _Record(size, (cid_of_digest(bytes.fromhex(digest)),))
    blobs = BlobSet()
    cid = blobs.add(DecompressedRanges(layer.content).first(size))
    return _Record(size, tuple(blobs.parts.get(cid, [cid])))
