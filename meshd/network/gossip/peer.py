"""The outgoing gossip queues for one neighbour.

This node's own statements, beacons, and statements that the neighbour has requested are sent in
full. All others are only announced by tag, and the neighbour requests those that it lacks.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import chain

import protocols
from meshd.core import Effect, SendFrame
from meshd.core.roster import StatementEntry
from meshd.network.gossip.table import StatementTable
from protocols import LinkMessage
from protocols.bounds import DIGEST_ENTRIES_MAX, HOPS_EVERYWHERE, RECORDS_MAX
from protocols.gossip import Have, Held, Records
from protocols.record import Record
from protocols.types import MILLISECOND, SECOND, Duration, Instant, LinkId, NodeId

FLUSH_NS = 100 * MILLISECOND
"""Time for which this node's own statements are queued, so that several can share a frame."""

RELAY_NS = 115 * MILLISECOND
"""Time for which other nodes' statements are queued at each hop before they are announced.

With this value, 200 nodes on a torus 15 hops across learn of a new node within 1 s, using less than
the 582 B/s per node that ScaleCube's SWIM uses.
"""

CLOSED_NS = 20 * MILLISECOND
"""Queueing time at each hop for urgent gossip: lost links and suspicions."""

ADDED_NS = 2 * SECOND
"""Queueing time at each hop for news of an additional link to an already connected node."""

BEACON_WAIT_MAX_NS = 2 * SECOND
"""Longest time for which an overloaded node queues a beacon (a load report) before sending it."""

FRAME_RECORDS_BYTES_MAX = 131_072
"""Size of signed records at which a flush stops adding more. The rest waits for the next one."""


@dataclass(slots=True)
class GossipPeer:
    """The statements that are waiting to be sent or announced to one neighbour.

    The queues hold the tags of stored statements, so the size of the table bounds them.
    """

    node: NodeId
    link: LinkId
    delay_ns: Duration = 0
    to_send: dict[int, None] = field(default_factory=dict)
    """Tags of the statements to send in full at the next flush."""
    slow_to_send: set[int] = field(default_factory=set)
    """The tags in `to_send` that were queued with a long delay. They do not hold up
    anti-entropy.
    """
    to_announce: dict[int, None] = field(default_factory=dict)
    """Tags of the statements to announce at the next flush."""
    to_announce_later: dict[int, None] = field(default_factory=dict)
    """Tags of non-urgent statements, which are not announced until `later_at`."""
    flush_at: Instant | None = None
    later_at: Instant | None = None
    roster: str | None = None
    """Digest of the roster that the neighbour omits from its anti-entropy digests.

    It is "" if the neighbour omits nothing, and None until its first digest arrives.
    """
    opened_with: int | None = None
    """Statement count in our initial digest on this link; None once the peer's digest arrives."""
    sent_checksum: int | None = None
    """The checksum of our table when we last sent the neighbour a digest of all of it."""
    agreed_checksum: int | None = None
    """The checksum of our table when it last equalled a digest of all of the neighbour's."""
    planned: bool = False
    """Whether the link is a planned one, as opposed to a standing link."""

    def mark_known(self, tag: int) -> None:
        """Remove a statement from all queues, because the neighbour already has it."""
        self.to_send.pop(tag, None)
        self.to_announce.pop(tag, None)
        self.to_announce_later.pop(tag, None)

    def on_stale(self, entry: StatementEntry, known: StatementEntry, now: Instant) -> None:
        """Handle a statement `entry` from the neighbour that does not supersede our version,
        `known`.

        If the two differ but have the same sequence number (equivocation), the neighbour is sent
        ours, which wins. If they are identical, the statement is removed from the queues.
        """
        if known.rivals(entry.statement.sequence, entry.mark):
            self.queue(entry.tag, now, give=True)
        elif known.mark == entry.mark:
            self.mark_known(entry.tag)

    def queue(
        self, tag: int, now: Instant, *, give: bool = False, wait_ns: Duration = FLUSH_NS
    ) -> None:
        """Queue a statement for this neighbour and schedule a flush within `wait_ns`.

        Args:
            give: Send the full statement instead of only announcing its tag.
        """
        if wait_ns > RELAY_NS and not give:
            self.to_announce_later[tag] = None
            self.later_at = self.later_at or now + wait_ns
            return
        (self.to_send if give else self.to_announce)[tag] = None
        if give and wait_ns > FLUSH_NS:
            self.slow_to_send.add(tag)
        at = now + wait_ns
        if self.flush_at is None or at < self.flush_at:
            self.flush_at = at

    @property
    def busy(self) -> bool:
        """Whether statements are queued for this neighbour, in which case digests would differ
        anyway.
        """
        if self.to_announce or self.to_announce_later:
            return True
        return bool(self.to_send) and not self.slow_to_send.issuperset(self.to_send)

    @property
    def due_at(self) -> Instant | None:
        if self.flush_at is None or self.later_at is None:
            return self.later_at if self.flush_at is None else self.flush_at
        return min(self.flush_at, self.later_at)

    def due(self, table: StatementTable, now: Instant) -> list[Effect]:
        """Flush the queues if one of their deadlines has passed, and return the frames to send."""
        if self.later_at is not None and self.later_at <= now:
            self.to_announce.update(self.to_announce_later)
            self.to_announce_later = {}
            self.later_at = None
            return self.flush(table, now)
        return self.flush(table, now) if self.flush_at and self.flush_at <= now else []

    def flush(self, table: StatementTable, now: Instant) -> list[Effect]:
        """Send up to one frame of announcements and about one frame of full statements.

        Whatever does not fit stays queued for the next flush.
        """
        messages = [*self._announcement(table), *self._records(table)]
        self.flush_at = now + FLUSH_NS if self.to_send or self.to_announce else None
        self.slow_to_send &= self.to_send.keys()
        return [SendFrame(self.link, protocols.LINK.encode(message)) for message in messages]

    def _announcement(self, table: StatementTable) -> Iterator[LinkMessage]:
        held: list[Held] = []
        while self.to_announce and len(held) < DIGEST_ENTRIES_MAX:
            tag = next(iter(self.to_announce))
            del self.to_announce[tag]
            if sequence := table.sequence(
                tag
            ):  # 0 if the statement has expired since it was queued
                held.append(Held(tag, sequence))
        if held:
            yield Have(tuple(held))

    def _records(self, table: StatementTable) -> Iterator[LinkMessage]:
        """Dequeue statements and yield them as one `Records` message."""
        batches = self._dequeue(table)
        if len(batches) > 1:
            limits = bytes(hops for hops, batch in batches.items() for _ in batch)
            yield Records(tuple(chain(*batches.values())), max(batches), limits)
        else:
            for hops, batch in batches.items():
                yield Records(tuple(batch), hops)

    def _dequeue(self, table: StatementTable) -> dict[int, list[Record]]:
        """Take about one frame of records from the queue, grouped by their remaining hop limit."""
        batches: dict[int, list[Record]] = {}
        count = size = 0
        while self.to_send and count < RECORDS_MAX and size < FRAME_RECORDS_BYTES_MAX:
            tag = next(iter(self.to_send))
            del self.to_send[tag]
            entry = table.get(tag)
            if (
                entry is None or not entry.hops
            ):  # expired, or replaced by a beacon with no hops left
                continue
            hops = entry.hops if entry.hops == HOPS_EVERYWHERE else entry.hops - 1
            batches.setdefault(hops, []).append(entry.record)
            count += 1
            size += len(entry.record.statement) + len(entry.record.signature)
        return batches
