"""The receiver's side of packs: it offers bases, downloads the pack, and has it unpacked.

After any failure the blob is fetched as it is, and its hash decides as it always does.
"""

from contextlib import suppress

from meshd.core import (
    BasesFound,
    CloseBlob,
    Effect,
    FindBases,
    KeepAsBase,
    UnpackBlob,
    WriteBlob,
)
from meshd.network.blobs.fetch import BlobFetch
from meshd.network.blobs.packs.negotiation import PackStage
from meshd.network.blobs.packs.speeds import SourceSpeeds
from meshd.network.blobs.queues import FetchQueues
from meshd.network.blobs.requests import PieceRequests
from meshd.network.context import NodeContext
from protocols.blob import Packed
from protocols.pack import BASE_BYTES_MIN, BASES_MAX, PackTerms, base_tag
from protocols.types import SECOND, Cid, Duration, Instant

SETBACKS_MAX = 3
"""Number of packs that sources may lose without any progress, before the blob comes as it is."""

SIZED_ROUND_TRIPS = 33
"""Number of round trips that a blob must take, for one more to be spent on learning its size."""

ROUND_TRIP_BYTES = 800
"""Typical size of a request and a short answer, with their headers."""

POSITION_MAX = 1_024
"""Number of an owner's blobs that are searched for a blob's position. A file has fewer parts."""


class PackRequester:
    """Moves each fetch on a slow route through the stages of its `Negotiation`.

    Attributes:
        saved_bytes: The bytes that packs have spared this node since it started.
    """

    def __init__(self, context: NodeContext, queues: FetchQueues, requests: PieceRequests) -> None:
        self._me = context.me
        self._router = context.router
        self._pins = context.pins
        self._queues = queues
        self._requests = requests
        self.speeds = SourceSpeeds(context.me, context.router)
        self.blob_of: dict[Cid, Cid] = {}
        """The blob that each pack is downloaded for. An entry may outlast its fetch."""
        self.saved_bytes = 0

    def fetch_of(self, name: Cid) -> BlobFetch | None:
        """Return the fetch that is downloading a blob or a pack."""
        fetches = self._queues.fetches
        fetch = fetches.get(name) or fetches.get(self.blob_of.get(name, name))
        return fetch if fetch is not None and fetch.name == name else None

    def prepare(self, fetch: BlobFetch, now: Instant) -> list[Effect]:
        """Begin to ask for a pack, if a running fetch has not yet and its route is slow."""
        negotiation = fetch.negotiation
        if negotiation.stage is not PackStage.UNASKED or not fetch.gaps:
            return []
        rate_bps = self.speeds.slow_bps(self._queues.sources[fetch.source])
        if rate_bps is None:
            return []
        negotiation.terms = PackTerms(rate_bps)
        negotiation.bases = ()
        negotiation.stage = PackStage.ASKING
        return self._find_bases(fetch, fetch.size)

    def on_sized(self, fetch: BlobFetch, size: int) -> list[Effect]:
        """Look for better bases, now that the source has told the size of the blob."""
        terms = fetch.negotiation.terms
        return self._find_bases(fetch, size) if terms and terms.sized_from is not None else []

    def _find_bases(self, fetch: BlobFetch, size: int | None) -> list[Effect]:
        """Ask the store which bases to offer for a blob, whose size may be unknown."""
        negotiation = fetch.negotiation
        if negotiation.stage is not PackStage.ASKING or not negotiation.tenant:
            return []
        negotiation.stage = PackStage.SEARCHING
        return [FindBases(fetch.cid, negotiation.tenant, self._position_of(fetch), size)]

    def on_bases(self, fetch: BlobFetch, found: BasesFound, now: Instant) -> list[Effect]:
        """Offer the bases that the store has found, and repeat a request that lacked them."""
        negotiation = fetch.negotiation
        if negotiation.stage is not PackStage.SEARCHING or negotiation.terms is None:
            return []
        negotiation.stage = PackStage.ASKING
        negotiation.bases = found.bases[:BASES_MAX]
        rate_bps = negotiation.terms.rate_bps
        tags = tuple(base_tag(self._me, base) for base in negotiation.bases)
        sized_from = self._sized_from(fetch, rate_bps, now) if found.is_guess else None
        negotiation.terms = PackTerms(rate_bps, tags, sized_from)
        offset = negotiation.offset
        return [] if offset is None else self._requests.again(fetch, offset, now)

    def _sized_from(self, fetch: BlobFetch, rate_bps: int, now: Instant) -> int:
        """Return the size from which a further round trip adds little to a blob's transfer."""
        delay_ns: Duration = self._router.delays_from(self._me, now).get(fetch.source, 0)
        round_trip_ns = 2 * delay_ns + self._queues.sources[fetch.source].window.wait_ns
        return SIZED_ROUND_TRIPS * (ROUND_TRIP_BYTES + rate_bps * round_trip_ns // (8 * SECOND))

    def _position_of(self, fetch: BlobFetch) -> int:
        """Return a blob's position among those of its first owner, such as a part's in its file."""
        if fetch.negotiation.position:
            return fetch.negotiation.position
        holds = self._pins.holds
        for kind, keys in holds.owners.get(fetch.cid, {}).items():
            with suppress(ValueError):
                return holds.of_kind(kind)[next(iter(keys))].index(fetch.cid, 0, POSITION_MAX)
        return 0

    def on_packed(self, fetch: BlobFetch, packed: Packed, now: Instant) -> list[Effect]:
        """Download a pack instead of its blob, beginning with the piece that came with it."""
        negotiation = fetch.negotiation
        packing = packed.packing
        is_offered = set(packing.bases) <= set(negotiation.bases)
        is_free = packed.cid not in self._queues.fetches and self.fetch_of(packed.cid) is None
        if not (is_offered and is_free and packed.size < packing.size - fetch.received_bytes):
            return self.fall_back(fetch, now)
        again = self._queues.restart(fetch, now)
        again.negotiation.stage = PackStage.DOWNLOADING
        again.negotiation.pack = packed.cid
        again.negotiation.packing = packing
        again.byte_hops = fetch.byte_hops
        self.blob_of = {pack: cid for pack, cid in self.blob_of.items() if self.fetch_of(pack)}
        self.blob_of[packed.cid] = fetch.cid
        return [CloseBlob(fetch.cid, keep=True), WriteBlob(packed.cid, 0, packed.data, packed.size)]

    def on_pack_stored(self, fetch: BlobFetch, size: int) -> list[Effect]:
        """Have a complete pack unpacked, unless that is under way."""
        negotiation = fetch.negotiation
        if negotiation.stage is PackStage.UNPACKING or negotiation.packing is None:
            return []
        negotiation.stage = PackStage.UNPACKING
        fetch.on_complete(size)
        return [UnpackBlob(fetch.name, negotiation.packing)]

    def on_pack_missing(self, fetch: BlobFetch, now: Instant) -> list[Effect]:
        """Ask a new or restarted source for a pack, which is usually the same one again."""
        earlier = fetch.negotiation
        setbacks = earlier.setbacks + (fetch.received_bytes <= earlier.furthest_bytes)
        if setbacks >= SETBACKS_MAX:
            return self.fall_back(fetch, now)
        negotiation = earlier.anew()
        negotiation.furthest_bytes = max(earlier.furthest_bytes, fetch.received_bytes)
        negotiation.setbacks = setbacks
        closed = CloseBlob(fetch.name, keep=True)
        self._queues.restart(fetch, now).negotiation = negotiation
        return [closed]

    def fall_back(self, fetch: BlobFetch, now: Instant) -> list[Effect]:
        """Discard any pack, and fetch the blob as it is from the same source."""
        effects = self._pins.discard(fetch.name) if fetch.negotiation.pack else []
        self._queues.restart(fetch, now).negotiation = fetch.negotiation.anew(PackStage.DECLINED)
        return effects

    def on_fetched(self, fetch: BlobFetch, size: int) -> list[Effect]:
        """Discard the pack of a blob that has arrived, and record the blob as a base."""
        negotiation = fetch.negotiation
        effects = self._pins.discard(negotiation.pack) if negotiation.pack else []
        if negotiation.stage is PackStage.UNPACKING:
            self.saved_bytes += max(0, size - fetch.received_bytes)
        if negotiation.tenant and size >= BASE_BYTES_MIN:
            effects.append(KeepAsBase(fetch.cid, negotiation.tenant, self._position_of(fetch)))
        return effects
