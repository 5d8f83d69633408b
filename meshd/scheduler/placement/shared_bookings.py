"""Lets coordinators see each other's shards on nodes that are out of contact.

A satellite cannot report the offers that still wait for its pass. Without this gossip, every
coordinator would take the same next pass for empty, and most of their inputs would miss it.
"""

import heapq
from collections import defaultdict
from collections.abc import Hashable

from meshd.core import Publish
from meshd.scheduler.placement.forecast import Booking
from protocols.bounds import BID_SLOTS_MAX, BOOKED_RUNS_MAX
from protocols.record import BookedRun, Bookings
from protocols.tag import tag_of
from protocols.types import HOUR, SECOND, Instant, NodeId

BOOKINGS_GAP_NS = 2 * SECOND
"""Minimum interval between two statements of a node's bookings."""

BOOKINGS_TTL_NS = 24 * HOUR
"""Time to live of a statement of bookings in gossip."""

BOOKED_AHEAD_MAX_NS = 7 * 24 * HOUR
"""Time ahead beyond which another node's booking is ignored. No job may last longer."""


class SharedBookings:
    """Publishes this node's bookings that cross a gap in contact, and keeps those of others.

    A booking lapses at its predicted end without a message, so a node publishes only when it adds
    one, or withdraws one whose inputs have not arrived. A connected mesh publishes nothing.
    """

    def __init__(self, me: NodeId) -> None:
        self._me = me
        self._own: dict[tuple[NodeId, Hashable], Booking] = {}
        self._others: dict[NodeId, dict[int, list[BookedRun]]] = {}
        """The runs that each other coordinator has booked, by the tag of their node."""
        self._has_news = False
        self._withdrawn_until: Instant = 0
        """The latest `ready_at` of the bookings that were removed since the last statement."""
        self._quiet_until: Instant = 0

    def add(self, node: NodeId, shard: Hashable, booking: Booking) -> None:
        self._own[node, shard] = booking
        self._has_news = True

    def replace(self, node: NodeId, shard: Hashable, booking: Booking) -> None:
        if (node, shard) in self._own:
            self.add(node, shard, booking)

    def remove(self, node: NodeId, shard: Hashable) -> None:
        if booking := self._own.pop((node, shard), None):
            self._withdrawn_until = max(self._withdrawn_until, booking.ready_at)

    def next_deadline(self) -> Instant | None:
        return self._quiet_until if self._has_news else None

    def update(self, now: Instant) -> list[Publish]:
        """Return the effect that publishes the bookings if that is due. Call after every event."""
        self._has_news |= self._withdrawn_until > now
        if not self._has_news or now < self._quiet_until:
            return []
        self._has_news = False
        self._withdrawn_until = 0
        self._quiet_until = now + BOOKINGS_GAP_NS
        self._own = {key: each for key, each in self._own.items() if each.ends_at > now}
        return [Publish(self._statement(), BOOKINGS_TTL_NS)]

    def _statement(self) -> Bookings:
        """List the last runs on each node, since only they decide when its slots become free."""
        queues: dict[tuple[int, int], list[tuple[Instant, Instant]]] = defaultdict(list)
        for (node, _), booking in self._own.items():
            queues[tag_of(node), booking.priority].append((booking.ends_at, booking.ready_at))
        count = min(BID_SLOTS_MAX, max(1, BOOKED_RUNS_MAX // max(1, len(queues))))
        runs = [
            BookedRun(tag, priority, ready_at, ends_at)
            for (tag, priority), times in queues.items()
            for ends_at, ready_at in heapq.nlargest(count, times)
        ]
        return Bookings(tuple(runs[:BOOKED_RUNS_MAX]))

    def on_statement(self, author: NodeId, bookings: Bookings) -> None:
        """Replace what is known of another coordinator's bookings."""
        self.forget(author)
        for run in bookings.runs if author != self._me else ():
            self._others.setdefault(author, {}).setdefault(run.node, []).append(run)

    def forget(self, author: NodeId) -> None:
        self._others.pop(author, None)

    def runs_on(self, node: NodeId, priority: int, now: Instant) -> list[BookedRun]:
        """Return the unfinished runs of other coordinators that precede a shard of `priority`."""
        return [
            run
            for runs in self._others.values()
            for run in runs.get(tag_of(node), ())
            if run.priority >= priority
            if max(now, run.ready_at) <= run.ends_at <= now + BOOKED_AHEAD_MAX_NS
        ]
