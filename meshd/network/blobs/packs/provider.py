"""The source's side of packs: it has them made, and reuses each for all who have its bases."""

from typing import NamedTuple

from meshd.base.lru import keep_latest
from meshd.base.waits import Pace
from meshd.core import BlobPacked, BlobShrunk, PackBlob
from meshd.network.blobs.pins import PinSet
from protocols.blob import Pending, Want
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.pack import Packing, PackTerms, Sized, base_tag
from protocols.types import SECOND, Cid, Instant, NodeId

BLOBS_MAX = 256
"""Maximum number of blobs that await a pack, and of those whose packs are remembered."""

PEERS_MAX = 256
"""Maximum number of nodes that wait for the pack of one blob, or whose answers are remembered."""

STALL_NS = 120 * SECOND
"""Time without a finished pack after which the blobs that await one are sent as they are."""


class _Answer(NamedTuple):
    """The outcome of a request for a pack, and the bases that the request offered."""

    tags: tuple[bytes, ...]
    outcome: BlobPacked


class PackProvider:
    """Decides how to answer the requests that ask for a pack.

    One pack of a blob is made at a time, so that the other nodes of a rollout can share it.

    Attributes:
        is_enabled: Whether this node makes any packs.
        saved_bytes: The bytes by which the packs that nodes have begun to fetch are smaller.
    """

    def __init__(self, pins: PinSet) -> None:
        self._pins = pins
        self._running: dict[Cid, PackBlob] = {}
        self._waiting: dict[Cid, dict[NodeId, Want]] = {}
        self._answers: dict[Cid, dict[NodeId, _Answer]] = {}
        self._receivers: dict[Cid, set[NodeId]] = {}
        """The nodes that have begun to fetch each of the latest packs."""
        self._progress_at: Instant = 0
        self.is_enabled = True
        self.saved_bytes = 0

    def on_given(self, peer: NodeId, pack: Cid, packing: Packing) -> list[BlobShrunk]:
        """Count the saving of a pack that a node begins to fetch, unless it has asked before."""
        receivers = self._receivers.get(pack, set())
        if peer in receivers or len(receivers) >= PEERS_MAX:
            return []
        keep_latest(self._receivers, pack, receivers | {peer}, BLOBS_MAX)
        saved_bytes = packing.size - self._pins.sizes.get(pack, packing.size)
        self.saved_bytes += saved_bytes
        return [BlobShrunk(packing.cid, peer, saved_bytes)]

    def keep_pinned(self, cid: Cid, now: Instant) -> None:
        """Restart the grace period of a requested blob if it is a pack, which nothing holds."""
        if cid in self._receivers and cid not in self._pins.holds:
            self._pins.put(cid, now)

    def answer(
        self, peer: NodeId, want: Want, pace: Pace, now: Instant
    ) -> BlobPacked | PackBlob | Sized | Pending | None:
        """Return the pack to send, which may be none, or else what to do until that is known.

        The result is None if the request only has to wait.
        """
        cid = want.cid
        terms = want.pack
        assert terms is not None
        size = self._pins.sizes.get(cid)
        is_single = size is not None and size <= min(want.length, PUSHED_BYTES_MAX)
        if is_single or not self.is_enabled:
            return BlobPacked(cid)
        if size is not None and terms.sized_from is not None and size >= terms.sized_from:
            return Sized(cid, size)
        if (known := self._known(peer, cid, terms)) is not None:
            self._remember(peer, _Answer(terms.tags, known))
            return known
        if not self._running:
            self._progress_at = now
        waiting = self._waiting.get(cid, {})
        is_full = len(waiting) >= PEERS_MAX or (not waiting and len(self._running) >= BLOBS_MAX)
        is_repeated = waiting.pop(peer, None) is not None
        if is_full or now > self._progress_at + pace.stretch(STALL_NS):
            return BlobPacked(cid)
        self._waiting[cid] = waiting | {peer: want}
        if cid in self._running:
            return Pending(cid, now // SECOND) if is_repeated else None
        # A measured rate varies a little, which must not change the pack.
        rate_bps = 1 << (terms.rate_bps.bit_length() - 1)
        self._running[cid] = PackBlob(cid, size or 0, peer, terms.tags, rate_bps)
        return self._running[cid]

    def on_packed(self, outcome: BlobPacked, now: Instant) -> dict[NodeId, Want]:
        """Remember a pack, and return the requests that have waited for it."""
        self._progress_at = now
        if request := self._running.pop(outcome.cid, None):
            self._remember(request.peer, _Answer(request.tags, outcome))
        return self._waiting.pop(outcome.cid, {})

    def _known(self, peer: NodeId, cid: Cid, terms: PackTerms) -> BlobPacked | None:
        """Return an earlier outcome that suits a request, if its pack is still here."""
        for node, (tags, outcome) in self._answers.get(cid, {}).items():
            bases = outcome.packing.bases if outcome.packing else ()
            has_bases = bases and all(base_tag(peer, base) in terms.tags for base in bases)
            is_same = tags == terms.tags and (node == peer or not tags)
            if (has_bases or is_same) and (outcome.pack is None or outcome.pack in self._pins):
                return outcome
        return None

    def _remember(self, peer: NodeId, answer: _Answer) -> None:
        answers = self._answers.get(answer.outcome.cid, {})
        keep_latest(answers, peer, answer, PEERS_MAX)
        keep_latest(self._answers, answer.outcome.cid, answers, BLOBS_MAX)
