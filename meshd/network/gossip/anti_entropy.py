"""Anti-entropy: range-based set reconciliation of the statements held by two neighbours.

Each statement has a tag, a hash of its author and kind. Neighbours exchange digests, which are
checksums over ranges of tags. If the checksums of a range differ, a large range is split and
compared again, while a small one is listed in full. Each end then requests what it lacks.
"""

from collections.abc import Sequence
from itertools import batched

import protocols
from meshd.core import Effect, SendFrame
from meshd.network.gossip.peer import GossipPeer
from meshd.network.gossip.table import StatementTable
from meshd.network.gossip.want_list import RESPONSE_NS, WantList
from protocols import LinkMessage
from protocols.bounds import DIGEST_ENTRIES_MAX, DIGEST_SPANS_MAX
from protocols.gossip import Digest, Listed, Listing, Span
from protocols.tag import TAG_BITS
from protocols.types import Instant, NodeId

LISTING_MAX = 64
"""Largest number of statements in a mismatched range that is listed rather than split further."""

SPLIT_BITS = 4
"""Number of bits by which the tag prefix of a mismatched range grows when the range is split."""

PARTS = 1 << SPLIT_BITS
"""Number of subranges into which a mismatched range of tags is split."""

EVERYTHING = ((0, 0),)
"""The list of (first tag, prefix length) ranges that covers all tags with a single range."""


class AntiEntropy:
    """Reconciles this node's statements with those of its neighbours by comparing digests.

    A node that is far behind catches up from one neighbour at a time. Comparisons with the other
    neighbours are deferred until then, when few differences remain.
    """

    def __init__(self, me: NodeId, table: StatementTable, wants: WantList) -> None:
        self._me = me
        self._table = table
        self._wants = wants
        self._source: tuple[NodeId, Instant] | None = None
        """The neighbour from which this node is catching up, and the deadline for its response."""
        self._later: dict[NodeId, GossipPeer] = {}
        """Neighbours whose comparison is deferred until the current catch-up has ended."""

    def open(self, node: NodeId, peer: GossipPeer) -> list[Effect]:
        """Send the initial digest on a new link, or defer it if a catch-up is in progress.

        Both ends of the link do this.
        """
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
        """Start the deferred comparisons once the current catch-up has finished or failed."""
        if self._source is not None and self._source[1] <= now:
            node, _ = self._source
            self._source = (node, now + RESPONSE_NS) if self._wants else None
        if self._source is not None or not self._later:
            return []
        later = self._later
        self._later = {}
        return [effect for node in sorted(later) for effect in self.digest(later[node])]

    def digest(
        self, peer: GossipPeer, spans: Sequence[tuple[int, int]] = EVERYTHING
    ) -> list[Effect]:
        """Return the effects that send a neighbour this node's checksums for some ranges of tags.

        Args:
            spans: The ranges, each as (first tag, prefix length in bits). All tags by default.
        """
        ours = self._table.roster.digest
        roster = ours if peer.roster in (None, ours) else ""
        index = self._table.index(whole=not roster)
        sums = tuple(index.span(low, bits) for low, bits in spans)
        if spans is EVERYTHING:
            peer.sent_checksum = self._table.checksum
        slices = range(0, len(sums), DIGEST_SPANS_MAX)
        return [_frame(peer, Digest(sums[i : i + DIGEST_SPANS_MAX], roster)) for i in slices]

    def answer(self, node: NodeId, peer: GossipPeer, digest: Digest, now: Instant) -> list[Effect]:
        """Compare a neighbour's digest with the local table, and respond to each range that
        differs.

        A small range is answered with a listing of our statements, and a large one with the
        checksums of its subranges.
        """
        opened_with = peer.opened_with
        peer.opened_with = None
        peer.roster = digest.roster
        if digest.roster not in ("", self._table.roster.digest):
            return self.digest(peer)  # the rosters differ, so compare all statements instead
        index = self._table.index(whole=not digest.roster)
        if digest.spans == (index.span(0, 0),):
            peer.agreed_checksum = self._table.checksum
            return []
        if peer.busy and opened_with is None:
            return []  # digests are bound to differ while statements are queued for this peer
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
        return [*effects, *self.digest(peer, parts)] if parts else effects

    def missing_there(self, listing: Listing) -> list[int]:
        """Return the tags in a listing's range that its sender lacks or holds in an older
        version.
        """
        if listing.roster not in ("", self._table.roster.digest):
            return []
        theirs = {item.tag: item.sequence for item in listing.held}
        tags = self._table.index(whole=not listing.roster).between(listing.low, listing.high)
        return [tag for tag in tags if theirs.get(tag, 0) < self._table.sequence(tag)]

    def _leaves_it_to(
        self, node: NodeId, opened_with: int | None, ours: Span, theirs: Span
    ) -> bool:
        """Return whether to leave it to the neighbour to respond to the initial digests of a link.

        Both ends send a digest when a link opens, and only the end whose digest counted fewer
        statements responds. Node ids break ties. The comparison uses the count that we sent
        (`opened_with`), because each end has since received the other's own statements, and by the
        current counts both might stay silent.
        """
        if opened_with is None or theirs.bits:
            return False
        return (theirs.count, node) < (opened_with, self._me)

    def _may_receive_from(self, node: NodeId, peer: GossipPeer, now: Instant) -> bool:
        """Make this neighbour the catch-up source and return True, unless another one already is.

        In that case, defer the comparison with this neighbour and return False.
        """
        if self._source is not None and self._source[0] != node:
            self._later[node] = peer
            return False
        self._source = (node, now + RESPONSE_NS + 2 * peer.delay_ns)
        return True

    def _listings(self, peer: GossipPeer, span: Span, roster: str) -> list[Effect]:
        """Return the effects that list our statements in a range of tags, split to fit
        into frames.
        """
        tags = self._table.index(whole=not roster).between(span.low, span.high)
        entries = [entry for tag in tags if (entry := self._table.get(tag))]
        held = [Listed(entry.tag, entry.statement.sequence, entry.mark) for entry in entries]
        slices = list(batched(held, DIGEST_ENTRIES_MAX))
        effects: list[Effect] = []
        low = span.low
        for number, part in enumerate(slices or [()], start=1):
            high = part[-1].tag if number < len(slices) else span.high
            effects.append(_frame(peer, Listing(low, high, part, roster)))
            low = high + 1
        return effects


def _frame(peer: GossipPeer, message: LinkMessage) -> Effect:
    return SendFrame(peer.link, protocols.LINK.encode(message))
