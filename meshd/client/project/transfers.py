"""Estimates the bytes that an item's order sends to its nodes, and the time that they take.

The client has the new blobs and downloads the old ones, so it can make the packs that the daemon
would. It learns of no blob but those of the item's own earlier version.
"""

import math
from collections.abc import Iterator, Mapping
from functools import cache, lru_cache, partial
from operator import itemgetter

from meshd.client.connection import Client
from meshd.client.project.item import ItemPlan, Record
from meshd.host.jobfiles.content import Content, ContentSpool
from meshd.network.blobs.packs.matching import Matcher, Read
from meshd.network.blobs.packs.segments import PackWriter
from meshd.network.blobs.packs.work import bases_worth_searching, share_max_at
from protocols.errors import MeshError
from protocols.pack import BASE_BYTES_MIN, PACKED_BPS_MAX
from protocols.types import Cid

NODES_MAX = 3
"""Maximum number of nodes of an item that get an estimate, since each takes two route searches."""

ASSUMED_BPS = 1e6
"""The slow rate for which a size is estimated if the route has no known rate."""

ORDER_BYTES = 3_000
"""Typical size of the messages of an order, which count towards its time."""

EXACT_BYTES_MAX = 4 << 20
"""Size up to which a blob is packed as by a daemon. A larger one gets only the fastest level."""

SAMPLED_SHARE_MIN = 0.25
"""Predicted share from which samples stand for a larger blob. They would miss a small change."""

REMOTE_BYTES_MAX = 16 << 20
"""Size of the largest old blob that is downloaded from a daemon on another machine."""

SPOOLED_MAX = 4
"""Maximum number of old blobs that are kept in temporary files at a time."""


class _Unpredictable(Exception):
    """The daemon cannot say when a transfer would end."""


def estimate_transfers(client: Client, item: ItemPlan) -> list[Record]:
    """Return a record for each of the first nodes to which an item's action sends files."""
    if item.action not in ("start", "update"):
        return []
    me = client.get("/v1/id")
    receivers = dict(item.receivers or {"": item.action == "update"})
    receivers.pop(me["name"], None)
    packed_bytes = cache(partial(_packed_bytes, client, item))
    records = []
    # A node that lacks the present version comes first, because it gets the most.
    for node in sorted(receivers, key=receivers.__getitem__)[:NODES_MAX]:
        has_earlier = receivers[node]
        whole_bytes = sum(blob.size for blob in _new_blobs(item, has_earlier).values())
        if not whole_bytes:
            continue
        rate_bps = ASSUMED_BPS
        takes_s = None
        notes = ["a node gets only the share for its platform or stage"] if item.is_divided else []
        try:
            hops = _transfer(client, me["id"], node, 1)["hops"]
            rate_bps = min((hop["rate_bps"] for hop in hops), default=math.inf)
            size, _ = packed_bytes(has_earlier, rate_bps)
            takes_s = _transfer(client, me["id"], node, size + ORDER_BYTES)["takes_s"]
        except _Unpredictable as error:
            notes.append(f"the time is unknown: {error}")
        size, caveats = packed_bytes(has_earlier, rate_bps)
        sizes = {"whole_bytes": whole_bytes, "bytes": size}
        records.append({"node": node, **sizes, "takes_s": takes_s, "notes": caveats + notes})
    return records


def _transfer(client: Client, me: str, node: str, size: int) -> Record:
    """Return the hops and the time of a transfer, as `meshd route --size` predicts them."""
    if not node:
        raise _Unpredictable("no node is chosen yet")
    try:
        transfer = client.get("/v1/route", {"from": me, "to": node, "size": str(size)})["transfer"]
    except MeshError as error:
        raise _Unpredictable(error.message) from None
    transfer |= transfer.get("in_pieces", {})
    if transfer["arrive"] is None:
        raise _Unpredictable(transfer["why"])
    slowest: Record = min(transfer["hops"], key=itemgetter("rate_bps"), default={})
    if slowest.get("rate_basis") == "assumed":
        raise _Unpredictable("the rate of a standing link is not known")
    return dict(transfer)


def _new_blobs(item: ItemPlan, has_earlier: bool) -> dict[Cid, Content]:
    stored = item.earlier_blobs if has_earlier else {}
    return {cid: blob for cid, blob in item.blobs.blobs.items() if blob.size and cid not in stored}


def _packed_bytes(
    client: Client, item: ItemPlan, has_earlier: bool, rate_bps: float
) -> tuple[int, list[str]]:
    """Return the size of an item's new blobs on a route, and any note that qualifies it."""
    new = _new_blobs(item, has_earlier)
    if rate_bps > PACKED_BPS_MAX:
        return sum(blob.size for blob in new.values()), []
    earlier = item.earlier_blobs if has_earlier else {}
    replaced = {cid: size for cid, size in earlier.items() if cid not in item.blobs.blobs}
    size_max = REMOTE_BYTES_MAX if client.remote else math.inf
    stored = {cid: size for cid, size in replaced.items() if size is not None and size <= size_max}
    read = _reader(client, new)
    try:
        size = sum(_pack_sizes(new, stored, read, rate_bps))
    except MeshError, OSError:  # An old blob has just been lost, or has no room here.
        stored = {}
        size = sum(_pack_sizes(new, stored, read, rate_bps))
    return size, [] if stored == replaced else ["the old version is not at hand to compare with"]


def _pack_sizes(
    new: Mapping[Cid, Content], old: Mapping[Cid, int], read: Read, rate_bps: float
) -> Iterator[int]:
    """Yield the bytes in which each new blob travels, given the sizes of those that it replaces."""
    bases = [(cid, size) for cid, size in old.items() if size >= BASE_BYTES_MIN]
    matcher = Matcher({}, read)  # It keeps the index of each base for the following blobs.
    for position, (cid, blob) in enumerate(new.items()):
        nearest = sorted(enumerate(bases), key=lambda base: abs(base[0] - position))
        matcher.sizes = bases_worth_searching((base for _, base in nearest), blob.size, rate_bps)
        is_large = blob.size > EXACT_BYTES_MAX
        writer = PackWriter(cid, blob.size, matcher, read, math.inf if is_large else rate_bps)
        share = writer.predicted_share()
        if share > share_max_at(rate_bps):
            yield blob.size
        elif is_large and share > SAMPLED_SHARE_MIN:
            yield round(share * blob.size)
        else:
            yield min(blob.size, sum(map(len, writer)))


def _reader(client: Client, blobs: Mapping[Cid, Content]) -> Read:
    """Return a function that reads a range of a new blob, or of an old one from the daemon."""

    @lru_cache(SPOOLED_MAX)
    def download(cid: Cid) -> Content:
        return ContentSpool().add(client.blob_chunks(cid))

    def read(cid: Cid, offset: int, length: int) -> bytes:
        return bytes((blobs.get(cid) or download(cid)).between(offset, offset + length))

    return read
