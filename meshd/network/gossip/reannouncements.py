"""Repairs the loss of updates in a lattice, where hop-limited statements stay out of digests.

A node that misses the withdrawal of a suspicion would believe it until its author's next renewal,
and might declare a live node dead. As in SWIM, an update is therefore disseminated several times.
The repeats are only announcements, so a neighbour requests the statement only if it lacks it.
"""

from collections.abc import Callable, Mapping

from meshd.core import Effect
from meshd.core.roster import StatementEntry
from meshd.network.gossip.digest_schedule import CHECK_NS
from meshd.network.gossip.peer import GossipPeer
from meshd.network.gossip.table import StatementTable
from protocols.outage import OutageSchedule
from protocols.record import LinkState, Presence, SuspicionReport
from protocols.types import Instant, NodeId

ROUNDS = 3
"""Number of rounds of anti-entropy in which an update is announced."""

_KINDS = (Presence, LinkState, SuspicionReport, OutageSchedule)
"""The hop-limited kinds of statement on which routes and membership verdicts depend."""


class Reannouncements:
    """The recent updates that a node announces to its neighbours after it has pushed them.

    It holds the tags of recently stored statements, so the size of the table bounds it.

    Args:
        table: The node's statements.
        peers: A live view of the node's neighbours.
        may_have: Returns whether a statement may be sent to a neighbour.
    """

    def __init__(
        self,
        table: StatementTable,
        peers: Mapping[NodeId, GossipPeer],
        may_have: Callable[[NodeId, StatementEntry], bool],
    ) -> None:
        self._table = table
        self._peers = peers
        self._may_have = may_have
        self._updates: dict[int, tuple[Instant, int]] = {}
        """The time by which each update's push should have arrived, and its remaining rounds."""
        self.due_at: Instant | None = None
        """The time from which rounds are needed, or None if there is nothing to announce."""

    def before_store(self, entry: StatementEntry, now: Instant) -> None:
        """Schedule the announcements of a statement if it outdates the one in the table."""
        known = self._table.get(entry.tag) if isinstance(entry.statement.body, _KINDS) else None
        if known is None or known.mark == entry.mark or self._is_renewal(entry, known):
            return
        self._updates[entry.tag] = (now + CHECK_NS, ROUNDS)
        self.due_at = self.due_at or now + CHECK_NS

    def hold_round(self, now: Instant) -> list[Effect]:
        """Return the frames that announce this round's updates."""
        entries = self._take_due(now)
        effects: list[Effect] = []
        for node, peer in sorted(self._peers.items()) if entries else ():
            if tags := [entry.tag for entry in entries if self._may_have(node, entry)]:
                peer.to_announce.update(dict.fromkeys(tags))
                effects += peer.flush(self._table, now)
        return effects

    def _take_due(self, now: Instant) -> list[StatementEntry]:
        """Count a round for each update that is due, and return those that have hops left."""
        due = [tag for tag, (at, _) in self._updates.items() if at <= now]
        for tag in due:
            at, rounds = self._updates.pop(tag)
            if rounds > 1:
                self._updates[tag] = (at, rounds - 1)
        self.due_at = min((at for at, _ in self._updates.values()), default=None)
        return [entry for entry in map(self._table.get, due) if entry and entry.hops]

    def _is_renewal(self, entry: StatementEntry, known: StatementEntry) -> bool:
        """Return whether a statement only extends the life of another, unlike a refutation."""
        is_listed = known is self._table.roster.entries.get(known.tag)
        is_due = not is_listed and half_life_at(known) <= entry.statement.issued_at
        return is_due and entry.statement.body == known.statement.body


def half_life_at(entry: StatementEntry) -> Instant:
    """Return the time from which the author of a statement renews it."""
    return entry.statement.issued_at + entry.statement.ttl_ns // 2
