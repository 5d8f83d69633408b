"""Makes and unpacks packs in a blob store. This takes seconds, so a daemon has threads for it."""

from collections.abc import Iterable, Iterator
from compression.zstd import ZstdError
from contextlib import suppress
from functools import partial

from meshd.core import (
    BlobPacked,
    BlobRejected,
    BlobStored,
    Event,
    FindBases,
    KeepAsBase,
    PackBlob,
    UnpackBlob,
)
from meshd.core.base_index import size_distance
from meshd.core.ports import BlobPort
from meshd.network.blobs.packs.matching import Matcher
from meshd.network.blobs.packs.segments import PackWriter, unpacked
from protocols.errors import MeshError
from protocols.pack import BASE_BYTES_MIN, BASES_MAX, Packing, base_tag
from protocols.types import Cid

SAVING_MIN = 0.1
"""Smallest share of a blob that its pack must be predicted to save."""

PACKING_BPS = 200e6
"""Rate at which a modest CPU packs and then unpacks. A route near it requires a larger saving."""

SEARCH_BPS = 120e6
"""The rate of a route on which searching a base as large as the blob takes 1.5% of its time."""

SEARCHED_FACTOR = 6
"""Maximum total size of the searched bases, as a multiple of the blob's size."""

SEARCHED_EXTRA_BYTES = 16 << 20
"""Bytes that are added to that maximum, so that a small blob may have larger bases."""


type PackEffect = KeepAsBase | FindBases | PackBlob | UnpackBlob
"""Any effect that concerns packs and their bases."""


def perform_pack_effect(effect: PackEffect, store: BlobPort) -> list[Event]:
    """Execute an effect on a store, and return the resulting events."""
    match effect:
        case KeepAsBase():
            if not store.is_modelled(effect.cid):
                store.bases.add(effect)
            return []
        case FindBases():
            return [store.bases.find(effect)]
        case PackBlob():
            return _pack_or_decline(effect, store)
        case UnpackBlob():
            return [_unpack(effect, store)]


def _pack_or_decline(request: PackBlob, store: BlobPort) -> list[Event]:
    """Store the pack of a blob, unless it would not repay its time or anything goes wrong."""
    size = store.size(request.cid) or 0
    if size and not store.is_modelled(request.cid):
        with suppress(MeshError, MemoryError, ZstdError):
            return _make_pack(request, size, store)
    return [BlobPacked(request.cid)]


def _make_pack(request: PackBlob, size: int, store: BlobPort) -> list[Event]:
    sizes = _bases_to_search(request, size, store)
    read = partial(_read, store)
    with store.using(request.cid, *sizes):
        writer = PackWriter(request.cid, size, Matcher(sizes, read), read, request.rate_bps)
        share_max = share_max_at(request.rate_bps)
        share = writer.predicted_share()
        if share > share_max:
            return [BlobPacked(request.cid)]
        store.make_room(round(share * size))
        pack, pack_size = store.put_stream(_at_most(writer, (1 + share_max) / 2 * size))
    packing = Packing(request.cid, size, tuple(writer.bases))
    return [BlobStored(pack, pack_size), BlobPacked(request.cid, pack, packing)]


def _bases_to_search(request: PackBlob, size: int, store: BlobPort) -> dict[Cid, int]:
    """Return the size of each offered base that is stored here and is worth the time to search."""
    if not request.tags:
        return {}
    stored = {
        base_tag(request.peer, cid): (cid, base_size)
        for cid in store.cids()
        if (base_size := store.size(cid) or 0) >= BASE_BYTES_MIN
    }
    offered = (stored[tag] for tag in request.tags if tag in stored)
    readable = (base for base in offered if store.read(base[0], 0, 0, whole=False) is not None)
    return bases_worth_searching(readable, size, request.rate_bps)


def share_max_at(rate_bps: float) -> float:
    """Return the largest predicted size of a pack that a route repays, as a share of its blob."""
    return 1 - max(SAVING_MIN, rate_bps / PACKING_BPS)


def bases_worth_searching(
    bases: Iterable[tuple[Cid, int]], size: int, rate_bps: float
) -> dict[Cid, int]:
    """Choose among bases and their sizes as many as a route repays, the nearest in size first."""
    room = min(size * SEARCH_BPS / rate_bps, SEARCHED_FACTOR * size + SEARCHED_EXTRA_BYTES)
    sizes: dict[Cid, int] = {}
    for cid, base_size in sorted(bases, key=lambda base: size_distance(base[1], size)):
        if base_size <= room and len(sizes) < BASES_MAX:
            sizes[cid] = base_size
            room -= base_size
    return sizes


def _at_most(parts: Iterable[bytes], bytes_max: float) -> Iterator[bytes]:
    for part in parts:
        bytes_max -= len(part)
        if bytes_max < 0:
            raise MeshError("blob-too-large", "the pack saves too little")
        yield part


def _unpack(request: UnpackBlob, store: BlobPort) -> Event:
    """Store the blob that a stored pack describes, if the result has the right hash."""
    packing = request.packing
    try:
        with store.using(request.pack, *packing.bases):
            store.make_room(packing.size)
            store.put_stream(unpacked(request.pack, packing, partial(_read, store)), packing.cid)
    except MeshError as error:
        return BlobRejected(request.pack, error.code)
    except MemoryError:
        return BlobRejected(request.pack, "store-failed")
    return BlobStored(packing.cid, packing.size)


def _read(store: BlobPort, cid: Cid, offset: int, length: int) -> bytes:
    data = store.read(cid, offset, length, whole=False)
    if data is None:
        raise MeshError("blob-missing", f"the blob {cid} is missing, damaged or too short")
    return data
