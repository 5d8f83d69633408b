"""Turns a compressed layer into its plain tar archive, in which a small change stays small.

The user's cache holds only the size and the CIDs of the result. A layer that has been seen before
is therefore decompressed again only if it must be uploaded.
"""

import hashlib
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace

import msgspec

from meshd.host.adapters.disk_space import free_bytes
from meshd.host.adapters.user_cache import cache_folder, remove_unused
from meshd.host.images.layers import IMAGE_BYTES_MAX, DigestCheck, Layer, measure_layers
from meshd.host.images.tar_stream import DecompressedRanges, decompressed, reporting_damage
from meshd.host.jobfiles.content import READ_BYTES, BlobSet, Content, ContentSpool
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
    spooled = None
    try:
        record = msgspec.json.decode((cache_folder("layers") / name).read_bytes(), type=_Record)
    except OSError, RuntimeError, msgspec.DecodeError:
        record, spooled = _convert(layer)
        with suppress(OSError, RuntimeError):  # A record that is cut short is not valid JSON.
            (cache_folder("layers") / name).write_bytes(msgspec.json.encode(record))
            remove_unused(cache_folder("layers"))
    if not record.cids:
        return layer.content
    plain = spooled or DecompressedRanges(layer.content).first(record.size)
    return replace(plain, file_sizes=layer.content.file_sizes, cids=record.cids)


def _convert(layer: Layer) -> tuple[_Record, Content | None]:
    """Return a layer's record, and a temporary copy of its plain archive if the disk has room."""
    size_max = min(EXPANSION_MAX * max(layer.content.size, 1 << 20), IMAGE_BYTES_MAX)
    try:
        folder = cache_folder("layers")
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        plain = ContentSpool(folder).add(_verified_chunks(layer, size_max))
        is_kept = free_bytes(folder) > 2 * plain.size  # The daemon may use the same disk.
    except OSError, RuntimeError:
        size = sum(map(len, _verified_chunks(layer, size_max)))
        plain = DecompressedRanges(layer.content).first(size)
        is_kept = False
    if plain.size > size_max:
        measure_layers([layer])
        return _Record(), None
    algorithm, _, digest = layer.diff_id.partition(":")
    if algorithm == "sha256" and plain.size <= BLOB_BYTES_MAX:
        cids = [cid_of_digest(bytes.fromhex(digest))]
    else:
        blobs = BlobSet()
        cid = blobs.add(plain)
        cids = blobs.parts.get(cid, [cid])
    return _Record(plain.size, tuple(cids)), plain if is_kept else None


def _verified_chunks(layer: Layer, size_max: int) -> Iterator[bytes]:
    """Yield a layer's plain archive and verify it, unless it turns out to exceed `size_max`."""
    check = DigestCheck(layer.diff_id)
    size = 0
    with reporting_damage("a layer of the image"), decompressed(layer.content) as file:
        while chunk := file.read(READ_BYTES):
            check.update(chunk)
            yield chunk
            if (size := size + len(chunk)) > size_max:
                return
    check.verify("an uncompressed layer")
