"""Persistence of the gossiped statements that must survive a restart.

- Revocations are stored so that a revoked certificate stays revoked.
- Orbital elements, manifests of the sky and outage schedules are stored.
- Presences of neighbours are stored so that their addresses can be dialled after a restart.
- This node's own link state and suspicions are stored, because it may be the only node close enough
  to a dead node to know of the failure.
"""

from __future__ import annotations

import msgspec

from meshd.core import Effect, Persist
from meshd.core.roster import StatementEntry, decode_entry
from protocols.certificate import Revocations
from protocols.outage import OutageSchedule
from protocols.record import LinkState, Orbit, Presence, Record, SuspicionReport
from protocols.sky import SkyManifest
from protocols.types import Instant, NodeId

SAVED_ROW = "kept/"
"""Key prefix of the stored rows that hold gossiped statements, one per tag."""

NEIGHBOURS_MAX = 256
"""Maximum number of recent neighbours whose presence statements are kept on disk."""

_rows = msgspec.msgpack.Decoder(Record)


def restore_records(rows: tuple[tuple[str, bytes], ...]) -> tuple[Record, ...]:
    """Decode the saved signed records from the rows loaded at startup, in no particular order."""
    return tuple(_rows.decode(value) for key, value in rows if key.startswith(SAVED_ROW))


class SavedStatements:
    """Decides which gossiped statements to write to disk and when to delete them."""

    def __init__(self, me: NodeId) -> None:
        self._me = me
        self._neighbours: dict[int, None] = {}

    def restore(
        self, rows: tuple[tuple[str, bytes], ...], now: Instant
    ) -> tuple[tuple[Record, ...], list[Effect]]:
        """Load the saved statements at startup.

        Returns:
            The signed records, which the caller must verify again, and the effects that delete
                expired rows. Presences come first, because the other records depend on them.
        """
        presences: list[Record] = []
        others: list[Record] = []
        outdated: list[Effect] = []
        for entry in map(decode_entry, restore_records(rows)):
            if isinstance(entry.statement.body, Presence):
                self._neighbours[entry.tag] = None
                presences.append(entry.record)
            elif entry.expired(now):
                outdated += self.forget(entry)
            else:
                others.append(entry.record)
        return (*presences, *others), outdated

    def keep(self, entry: StatementEntry | None, *, neighbour: bool) -> list[Effect]:
        """Return the effects that persist an accepted statement, if it is of a kind that is saved.

        Args:
            neighbour: Whether the author is a neighbour. Only neighbours' presences are saved.
        """
        if entry is None:
            return []
        match entry.statement.body:
            case Revocations() | Orbit() | OutageSchedule() | SkyManifest():
                return [_row(entry)]
            case SuspicionReport() | LinkState() if entry.statement.author == self._me:
                return [_row(entry)]
            case Presence() if neighbour:
                self._neighbours.pop(entry.tag, None)
                self._neighbours[entry.tag] = None
                return [_row(entry), *self._drop_oldest()]
            case _:
                return []

    def forget(self, entry: StatementEntry) -> list[Effect]:
        """Return the effect that deletes a statement that has expired or whose author was revoked.

        Revocation lists stay on disk, and so do presences, whose addresses remain useful.
        """
        body = entry.statement.body
        if isinstance(body, Orbit | OutageSchedule | SkyManifest | SuspicionReport | LinkState):
            return [Persist(f"{SAVED_ROW}{entry.tag}", None)]
        return []

    def _drop_oldest(self) -> list[Effect]:
        if len(self._neighbours) <= NEIGHBOURS_MAX:
            return []
        oldest = next(iter(self._neighbours))
        del self._neighbours[oldest]
        return [Persist(f"{SAVED_ROW}{oldest}", None)]


def _row(entry: StatementEntry) -> Persist:
    return Persist(f"{SAVED_ROW}{entry.tag}", msgspec.msgpack.encode(entry.record))
