"""Anti-entropy: two neighbours find the statements that they do not both hold.

They exchange digests, sums over ranges of tags. Where sums differ over many statements the range is
split, over few it is listed, and each end then asks for what it lacks.
"""

from __future__ import annotations

from collections.abc import Sequence

import protocols
from meshd.core import Effect, SendFrame
from meshd.gossip.peer import GossipPeer
from meshd.gossip.table import StatementTable
from meshd.gossip.want_list import RESPONSE_NS, WantList
from protocols import LinkMessage
from protocols.bounds import DIGEST_ENTRIES_MAX, DIGEST_SPANS_MAX
from protocols.gossip import Digest, Listed, Listing, Span
from protocols.tag import TAG_BITS
from protocols.types import Instant, NodeId

LISTING_MAX = 64
"""A range with at most this many statements is listed; a larger one is split."""

SPLIT_BITS = 4
PARTS = 1 << SPLIT_BITS
EVERYTHING = ((0, 0),)
"""All tags, as one span."""


class AntiEntropy:
    """Compares with neighbours: a node that lacks much takes it from one neighbour at a time, and
    then differs little from the next.
    """

    def __init__(self, me: NodeId, table: StatementTable, wants: WantList, revision: int) -> None:
        self._revision = revision
        self._me = me
        self._table = table
        self._wants = wants
        self._source: tuple[NodeId, Instant] | None = None
        """The neighbour that sends what we lack, and how long to wait for it."""
        self._later: dict[NodeId, GossipPeer] = {}
        """Neighbours to compare with afterwards."""

    def open(self, node: NodeId, peer: GossipPeer) -> list[Effect]:
        """A link is ready: send a digest, as the other end does."""
        if self._source is not None:
            self._later[node] = peer
            return []
        peer.opened_with = self._table.index(whole=not self._table.roster.digest).span(0, 0).count
        return self.digest(peer)

    def disconnect(self, node: NodeId) -> None:
        self._later.pop(node, None)
        if self._source is not None and self._source[0] == node:
            self._source = None

    def next_deadline(self) -> Instant | None:
        return self._source[1] if self._source else None

    def resume(self, now: Instant) -> list[Effect]:
        """Compare with the next neighbours once the first has sent what we lacked, or fails to."""
        if self._source is not None and self._source[1] <= now:
            node, _ = self._source
            self._source = (node, now + RESPONSE_NS) if self._wants else None
        if self._source is not None:
            return []
        later = self._later
        self._later = {}
        return [effect for node in sorted(later) for effect in self.digest(later[node])]

    def digest(
        self, peer: GossipPeer, spans: Sequence[tuple[int, int]] = EVERYTHING
    ) -> list[Effect]:
        """Digests of spans, each as (first tag, bits)."""
        ours = self._table.roster.digest
        roster = ours if peer.roster in (None, ours) else ""
        index = self._table.index(whole=not roster)
        sums = tuple(index.span(low, bits) for low, bits in spans)
        slices = range(0, len(sums), DIGEST_SPANS_MAX)
        return [_frame(peer, Digest(sums[i : i + DIGEST_SPANS_MAX], roster)) for i in slices]

    def answer(self, node: NodeId, peer: GossipPeer, digest: Digest, now: Instant) -> list[Effect]:
        """Where the sums of a neighbour differ from ours, list our statements, or sum smaller
        parts.
        """
        opened_with = peer.opened_with
        peer.opened_with = None
        peer.roster = digest.roster
        if digest.roster not in ("", self._table.roster.digest):
            return self.digest(peer)  # rosters differ: the next digests cover all statements
        if peer.busy and opened_with is None:
            return []  # a difference is expected while statements wait for it
        index = self._table.index(whole=not digest.roster)
        pairs = [(index.span(theirs.low, theirs.bits), theirs) for theirs in digest.spans]
        effects: list[Effect] = []
        parts: list[tuple[int, int]] = []
        for ours, theirs in pairs:
            if ours == theirs or self._leaves_it_to(node, opened_with, ours, theirs):
                continue
            if ours.count <= theirs.count and not self._may_receive_from(node, peer, now):
                return []
            listable = max(ours.count, theirs.count) <= LISTING_MAX or ours.count == 0
            if listable or theirs.bits + SPLIT_BITS > TAG_BITS:
                effects += self._listings(peer, ours, digest.roster)
            else:
                bits = theirs.bits + SPLIT_BITS
                parts += [(theirs.low | part << TAG_BITS - bits, bits) for part in range(PARTS)]
        return [*effects, *self.digest(peer, parts)]

    def missing_there(self, listing: Listing) -> list[int]:
        """Tags in the range of a listing of which we hold a newer statement than the neighbour."""
        if listing.roster not in ("", self._table.roster.digest):
            return []
        theirs = {item.tag: item.sequence for item in listing.held}
        tags = self._table.index(whole=not listing.roster).between(listing.low, listing.high)
        return [tag for tag in tags if theirs.get(tag, 0) < self._table.sequence(tag)]

    def _leaves_it_to(
        self, node: NodeId, opened_with: int | None, ours: Span, theirs: Span
    ) -> bool:
        """Whether the other end answers: both have sent a digest of everything, and the end whose
        digest had less answers. By now each has the other's own statements too, and by that count
        both could leave it to the other.
        """
        if opened_with is None or theirs.bits:
            return False
        return (theirs.count, node) < (opened_with if self._revision else ours.count, self._me)

    def _may_receive_from(self, node: NodeId, peer: GossipPeer, now: Instant) -> bool:
        """Whether to take what we lack from this neighbour now; otherwise it is compared later."""
        if self._source is not None and self._source[0] != node:
            self._later[node] = peer
            return False
        self._source = (node, now + RESPONSE_NS + 2 * peer.delay_ns)
        return True

    def _listings(self, peer: GossipPeer, span: Span, roster: str) -> list[Effect]:
        """The statements that we hold in a span, as listings that each fit a frame."""
        tags = self._table.index(whole=not roster).between(span.low, span.high)
        entries = [entry for tag in tags if (entry := self._table.get(tag))]
        held = [Listed(entry.tag, entry.statement.sequence, entry.mark) for entry in entries]
        slices = [held[i : i + DIGEST_ENTRIES_MAX] for i in range(0, len(held), DIGEST_ENTRIES_MAX)]
        effects: list[Effect] = []
        low = span.low
        for number, part in enumerate(slices or [[]], start=1):
            high = part[-1].tag if number < len(slices) else span.high
            effects.append(_frame(peer, Listing(low, high, tuple(part), roster)))
            low = high + 1
        return effects


def _frame(peer: GossipPeer, message: LinkMessage) -> Effect:
    return SendFrame(peer.link, protocols.LINK.encode(message))
