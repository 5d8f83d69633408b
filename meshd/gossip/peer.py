"""One neighbour, and the statements that wait to be sent or announced to it.

A statement of this node, or one that the neighbour has asked for, is sent. All others are announced
by tag, and the neighbour asks for those that it lacks.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field

import protocols
from meshd.core import Effect, SendFrame
from meshd.core.roster import StatementEntry
from meshd.gossip.table import StatementTable
from protocols import LinkMessage
from protocols.bounds import DIGEST_ENTRIES_MAX, HOPS_EVERYWHERE, RECORDS_MAX
from protocols.gossip import Have, Held, Records
from protocols.record import Record
from protocols.types import MILLISECOND, SECOND, Duration, Instant, LinkId

FLUSH_NS = 100 * MILLISECOND
"""Our own statements wait this long, so that one frame carries many."""

RELAY_NS = 115 * MILLISECOND
"""Those of others wait a little longer, at every hop. Two hundred nodes on a torus 15 hops across
then know a new node within 1 s, for less than the 582 B/s each that ScaleCube's SWIM spends."""

CLOSED_NS = 20 * MILLISECOND
"""News of a lost link waits less."""

ADDED_NS = 2 * SECOND
"""News of one more link to a node that has others waits longer, at every hop."""

BEACON_WAIT_MAX_NS = 2 * SECOND
"""The longest wait of a beacon at each hop, at a node that is overloaded."""

FRAME_RECORDS_BYTES_MAX = 131_072


@dataclass(slots=True)
class GossipPeer:
    """The queues of one neighbour, by tag: bounded by the table, as only held statements wait."""

    link: LinkId
    delay_ns: Duration = 0
    to_send: dict[int, None] = field(default_factory=dict)
    slow_to_send: set[int] = field(default_factory=set)
    """Of `to_send`, those with a long wait: anti-entropy need not wait for them."""
    to_announce: dict[int, None] = field(default_factory=dict)
    to_announce_later: dict[int, None] = field(default_factory=dict)
    """Not urgent: announced at `later_at`."""
    flush_at: Instant | None = None
    later_at: Instant | None = None
    roster: str | None = None
    """The digest of the roster that its digests leave out; None until it has sent one."""
    opened_with: int | None = None
    """The number of statements in our first digest, until its own has come."""

    def mark_known(self, tag: int) -> None:
        """It holds the statement already: nothing to send."""
        self.to_send.pop(tag, None)
        self.to_announce.pop(tag, None)
        self.to_announce_later.pop(tag, None)

    def on_stale(self, entry: StatementEntry, known: StatementEntry, now: Instant) -> None:
        """It has sent a statement that is not newer than ours. Of two different statements with one
        sequence, it gets the one that wins.
        """
        if known.rivals(entry.statement.sequence, entry.mark):
            self.queue(entry.tag, now, give=True)
        elif known.mark == entry.mark:
            self.mark_known(entry.tag)

    def queue(
        self, tag: int, now: Instant, *, give: bool = False, wait_ns: Duration = FLUSH_NS
    ) -> None:
        """Announce a statement to it, or with `give` send it, within `wait_ns`."""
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
        """Whether new statements wait for it."""
        return bool(
            self.to_announce or self.to_announce_later or self.to_send.keys() - self.slow_to_send
        )

    @property
    def due_at(self) -> Instant | None:
        if self.flush_at is None or self.later_at is None:
            return self.later_at if self.flush_at is None else self.flush_at
        return min(self.flush_at, self.later_at)

    def due(self, table: StatementTable, now: Instant) -> list[Effect]:
        """Flush the queues whose time has come."""
        if self.later_at is not None and self.later_at <= now:
            self.to_announce.update(self.to_announce_later)
            self.to_announce_later = {}
            self.later_at = None
            return self.flush(table, now)
        return self.flush(table, now) if self.flush_at and self.flush_at <= now else []

    def flush(self, table: StatementTable, now: Instant) -> list[Effect]:
        """One frame of announcements and about one of records; the rest waits for the next
        flush.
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
            if sequence := table.sequence(tag):  # it may have expired
                held.append(Held(tag, sequence))
        if held:
            yield Have(tuple(held))

    def _records(self, table: StatementTable) -> Iterator[LinkMessage]:
        """Records, one frame for each number of hops that they may still travel."""
        batches: dict[int, list[Record]] = {}
        count = size = 0
        while self.to_send and count < RECORDS_MAX and size < FRAME_RECORDS_BYTES_MAX:
            tag = next(iter(self.to_send))
            del self.to_send[tag]
            entry = table.get(tag)
            if entry is None or not entry.hops:  # a newer beacon may travel no further
                continue
            hops = entry.hops if entry.hops == HOPS_EVERYWHERE else entry.hops - 1
            batches.setdefault(hops, []).append(entry.record)
            count += 1
            size += len(entry.record.statement) + len(entry.record.signature)
        for hops, records in batches.items():
            yield Records(tuple(records), hops)
