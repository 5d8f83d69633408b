"""The decisions to continue a fetch from another source, with the pieces that it has."""

from meshd.core import BlobWanted
from meshd.network.blobs.choice import Reach, SourceCosts
from meshd.network.blobs.fetch import BlobFetch
from meshd.network.blobs.queues import FetchQueues
from meshd.network.blobs.sources import BlobSource
from meshd.network.context import NodeContext
from protocols.types import Instant, NodeId

SOURCES_MAX = 1_024
"""Maximum number of nodes from which a node fetches blobs. More fail with "fetches-full"."""


class SourceMoves:
    """Moves fetches between the queues of their possible sources."""

    def __init__(self, context: NodeContext, queues: FetchQueues, costs: SourceCosts) -> None:
        self._me = context.me
        self._cluster = context.cluster
        self._queues = queues
        self._costs = costs

    def has_room_for(self, source: NodeId) -> bool:
        """Return whether the limit on sources allows a fetch from a node."""
        return source in self._queues.sources or len(self._queues.sources) < SOURCES_MAX

    def best(self, fetch: BlobFetch, now: Instant) -> NodeId | None:
        """Return the source that would deliver a blob first, or None if none is left."""
        ranked = self._costs.ranked(fetch.choice, fetch.priority, fetch.size, now)
        return next(filter(self.has_room_for, ranked), None)

    def pass_over(self, fetch: BlobFetch, now: Instant) -> bool:
        """Leave a silent or stalled source if an untried one is in contact; return whether so."""
        choice = fetch.choice
        choice.passed_over.add(fetch.source)
        best = self.best(fetch, now)
        if best is None or best in choice.passed_over:
            return False
        if self._costs.reach(best, now) != Reach.IN_CONTACT:
            return False
        self._queues.move(fetch, best, now)
        fetch.idle_ns = 0
        return True

    def leave_doubtful_fallback(self, fetch: BlobFetch, wanted: BlobWanted, now: Instant) -> None:
        """Return to the named source from an unheard fallback that a new request does not list.

        A new guardian makes such a request, and the other guardians then lack the blob too. To wait
        for their `Missing` would put the blob behind all others at the source.
        """
        choice = fetch.choice
        is_doubtful = choice.is_fallback(fetch.source) and fetch.source not in wanted.fallbacks
        if not is_doubtful or choice.has_answered or fetch.cid in self._queues.pushes:
            return
        is_usable = choice.named not in choice.failed and self.has_room_for(choice.named)
        if is_usable and self._costs.reach(choice.named, now) == Reach.IN_CONTACT:
            self._queues.move(fetch, choice.named, now)

    def leave_if_unreachable(self, source: BlobSource, now: Instant) -> None:
        """Move the fetches of a source that is gone or behind a gap to sources that are sooner."""
        is_cut_off = source.is_in_gap or self._cluster.directory.is_gone(source.node)
        if not is_cut_off and not source.window.wait_ns:
            return
        for fetch in source.fetches():
            best = self.best(fetch, now)
            if best is None or best == fetch.source or best in fetch.choice.passed_over:
                continue
            # A move would abandon the requests that relays are carrying.
            if is_cut_off or self._costs.reach(best, now) == Reach.IN_CONTACT:
                self._queues.move(fetch, best, now)

    def return_to_named(self, fetch: BlobFetch, now: Instant) -> bool:
        """Leave a referred peer that sits in the same gap as the named source; return whether so.

        The referral is refunded, so that the fetch can follow the same one in the next pass.
        """
        choice = fetch.choice
        if fetch.source not in choice.referred or choice.named in choice.failed:
            return False
        if self._costs.reach(choice.named, now) != Reach.BEHIND_GAP:
            return False
        choice.referred.remove(fetch.source)
        self._queues.move(fetch, choice.named, now)
        fetch.idle_ns = 0
        return True

    def on_referral(self, fetch: BlobFetch, holder: NodeId, now: Instant) -> None:
        """Follow a referral, or else ask the same source again and name the holder as shunned."""
        choice = fetch.choice
        if holder in choice.referred or not choice.may_be_referred:
            return  # It answers an earlier request.
        choice.passed_over.discard(fetch.source)
        choice.referred.append(holder)
        is_usable = holder != self._me and self.has_room_for(holder)
        is_usable = is_usable and self._costs.reach(holder, now) == Reach.IN_CONTACT
        self._queues.move(
            fetch, holder if is_usable and choice.admit(holder) else fetch.source, now
        )
        fetch.idle_ns = 0
