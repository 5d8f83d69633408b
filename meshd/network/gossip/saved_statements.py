"""Persistence of the gossiped statements that must survive a restart.

- Revocations are stored so that a revoked certificate or token stays revoked. Each entry of a
  revocation list also has a row of its own, because the next list may lack it.
- Orbital elements, manifests of the sky and outage schedules are stored.
- Presences of neighbours are stored so that their addresses can be dialled after a restart.
- This node's own link state and suspicions are stored, because it may be the only node close enough
  to a dead node to know of the failure.

A wrong clock deletes none of them. A row stays until its statement has surely expired, and a
statement that is dated in the future is held back until the clock reaches it.
"""

from collections.abc import Iterable

import msgspec

from meshd.cluster.steady_clock import SteadyClock
from meshd.cluster.tolerances import CLOCK_TOLERANCE_NS
from meshd.core import Effect, Persist
from meshd.core.roster import StatementEntry, decode_entry
from meshd.core.rows import RowKind, RowPolicy
from meshd.core.trust.revoked_certificates import RevokedSerial, entries_of, list_of
from meshd.core.trust.revoked_tokens import RevokedTokens
from protocols.certificate import (
    CertificateOffer,
    CertificateRevocation,
    Revocations,
    TokenRevocation,
)
from protocols.outage import OutageSchedule
from protocols.record import LinkState, Orbit, Presence, Record, SuspicionReport, kind_of
from protocols.sky import SkyManifest
from protocols.tag import tag_of
from protocols.types import Instant, NodeId

NEIGHBOURS_MAX = 256
"""Maximum number of recent neighbours whose presence statements are kept on disk."""

_OUTLAST_EXPIRY = (Presence, Revocations, TokenRevocation, SkyManifest)
"""The kinds of statement that are restored even if the clock says that they have expired."""


def _decode_saved(value: bytes) -> StatementEntry:
    return decode_entry(msgspec.msgpack.decode(value, type=Record))


SAVED_ROW = RowKind("kept/", _decode_saved, RowPolicy.SOFT_STATE)
"""The stored rows that hold gossiped statements, one per tag."""


def listed_rows(operator: NodeId, body: Revocations) -> list[tuple[str, bytes]]:
    """Return the rows that keep the entries of a revocation list after it has been replaced."""
    prefix = REVOKED_ROW.prefix + operator
    return [(f"{prefix}/{serial}/{holder}", b"1") for serial, holder in entries_of(body)]


def parse_revoked_key(rest: str) -> tuple[NodeId, RevokedSerial]:
    """Return the operator and the entry that follow `REVOKED_ROW` in a key, or raise ValueError."""
    operator, serial, holder = rest.rsplit("/", 2)
    return NodeId(operator), RevokedSerial(int(serial), int(holder))


REVOKED_ROW = RowKind("revoked/", bytes, RowPolicy.FACT, parse_revoked_key)
"""The rows `revoked/OPERATOR/SERIAL/HOLDER`, one per entry of any revocation list."""


class SavedStatements:
    """Decides which gossiped statements to write to disk and when to delete them."""

    def __init__(self, me: NodeId, steady: SteadyClock | None = None) -> None:
        self._me = me
        self._steady = steady or SteadyClock()
        self._neighbours: dict[int, None] = {}
        self._early: dict[int, StatementEntry] = {}
        """The saved statements that were dated in the future at the start, by tag."""
        self._doubtful: dict[int, StatementEntry] = {}
        """The saved statements that have expired only if a jump of the clock was right, by tag."""
        self._listed: set[str] = set()
        """The keys of the stored rows that begin with `REVOKED_ROW`."""

    def restore(
        self, rows: tuple[tuple[str, bytes], ...], now: Instant
    ) -> tuple[list[StatementEntry], list[Effect]]:
        """Load the saved statements at startup.

        Returns:
            The statements to use, which the caller must verify again, and the effects that delete
                expired rows. Presences come first, because the other statements depend on them.
        """
        self._listed = {key for key, _ in rows if key.startswith(REVOKED_ROW.prefix)}
        entries = []
        for _, entry in SAVED_ROW.read(rows):
            body = entry.statement.body
            if isinstance(body, Presence):
                self._neighbours[entry.tag] = None
            if entry.expired(now) and not isinstance(body, _OUTLAST_EXPIRY):
                self._doubtful[entry.tag] = entry
            elif _usable_at(entry) > now and self._must_wait(entry):
                self._early[entry.tag] = entry
            else:
                entries.append(entry)
        return sorted(entries, key=_needs_presence), self.expire((), now)

    def dropped_entries(self, restored: Iterable[StatementEntry]) -> dict[NodeId, Revocations]:
        """Return what earlier revocation lists had and the restored ones lack, by operator."""
        keys = set(self._listed)
        for statement in (entry.statement for entry in restored):
            if isinstance(statement.body, Revocations):
                keys.difference_update(dict(listed_rows(statement.author, statement.body)))
        dropped: dict[NodeId, list[RevokedSerial]] = {}
        for key in sorted(keys):
            operator, entry = parse_revoked_key(key.removeprefix(REVOKED_ROW.prefix))
            dropped.setdefault(operator, []).append(entry)
        return {operator: list_of(entries) for operator, entries in dropped.items()}

    def _must_wait(self, entry: StatementEntry) -> bool:
        """Return whether a statement that is dated in the future is held back.

        Revocations and the manifests of others must hold whatever the clock shows, and this node
        has once accepted their dates. Its own manifest may have been signed under a wrong clock.
        Its link state and suspicions only tell it what to correct.
        """
        body = entry.statement.body
        if entry.statement.author == self._me:
            return not isinstance(body, LinkState | SuspicionReport)
        return not isinstance(body, Revocations | SkyManifest)

    def next_deadline(self) -> Instant | None:
        """Return the time at which the next statement that is held back can be used, or None."""
        return min(map(_usable_at, self._early.values())) if self._early else None

    def take_due(self, now: Instant) -> tuple[Record, ...]:
        """Return the statements that were held back until now, presences first."""
        due = [entry for entry in self._early.values() if _usable_at(entry) <= now]
        for entry in due:
            del self._early[entry.tag]
        return tuple(entry.record for entry in sorted(due, key=_needs_presence))

    def expire(self, expired: Iterable[StatementEntry], now: Instant) -> list[Effect]:
        """Return the effects that delete these and earlier statements, if they surely expired."""
        self._doubtful |= {entry.tag: entry for entry in expired if self._is_deleted(entry)}
        sure = self._steady.earliest(now)
        over = [entry for entry in self._doubtful.values() if entry.expired(sure)]
        for entry in over:
            del self._doubtful[entry.tag]
        return [effect for entry in over for effect in self.forget(entry)]

    def evict_tombstones(self, tokens: RevokedTokens, now: Instant) -> list[Effect]:
        """Evict the surplus of surely expired tokens, and return the effects that delete them."""
        return [
            Persist(f"{SAVED_ROW.prefix}{tag_of(operator, kind_of(revocation))}", None)
            for operator, revocation in tokens.evict(self._steady.earliest(now))
        ]

    def keep(self, entry: StatementEntry | None, *, neighbour: bool) -> list[Effect]:
        """Return the effects that persist an accepted statement, if it is of a kind that is saved.

        Args:
            neighbour: Whether the author is a neighbour. Only neighbours' presences are saved.
        """
        if entry is None:
            return []
        self._early.pop(entry.tag, None)
        self._doubtful.pop(entry.tag, None)
        match entry.statement.body:
            case Revocations() as body:
                return [_row(entry), *self._keep_entries(entry.statement.author, body)]
            case CertificateRevocation() | TokenRevocation():
                return [_row(entry)]
            case Orbit() | OutageSchedule() | SkyManifest() | CertificateOffer():
                return [_row(entry)]
            case SuspicionReport() | LinkState() if entry.statement.author == self._me:
                return [_row(entry)]
            case Presence() if neighbour:
                self._neighbours.pop(entry.tag, None)
                self._neighbours[entry.tag] = None
                return [_row(entry), *self._drop_oldest()]
            case _:
                return []

    def _keep_entries(self, operator: NodeId, body: Revocations) -> list[Effect]:
        new = {key: value for key, value in listed_rows(operator, body) if key not in self._listed}
        self._listed.update(new)
        return [Persist(key, value) for key, value in new.items()]

    def forget(self, entry: StatementEntry) -> list[Effect]:
        """Return the effect that deletes a statement that has expired or whose author was revoked.

        Revocations stay on disk, and so do presences, whose addresses remain useful.
        """
        return [Persist(f"{SAVED_ROW.prefix}{entry.tag}", None)] if self._is_deleted(entry) else []

    def _is_deleted(self, entry: StatementEntry) -> bool:
        """Return whether a statement may have a row that ends with it."""
        body = entry.statement.body
        if isinstance(body, SuspicionReport | LinkState):
            return entry.statement.author == self._me
        return isinstance(body, Orbit | OutageSchedule | SkyManifest | CertificateOffer)

    def _drop_oldest(self) -> list[Effect]:
        if len(self._neighbours) <= NEIGHBOURS_MAX:
            return []
        oldest = next(iter(self._neighbours))
        del self._neighbours[oldest]
        return [Persist(f"{SAVED_ROW.prefix}{oldest}", None)]


def _usable_at(entry: StatementEntry) -> Instant:
    """Return the time from which a statement does not count as dated in the future."""
    return entry.statement.issued_at - CLOCK_TOLERANCE_NS


def _needs_presence(entry: StatementEntry) -> bool:
    return not isinstance(entry.statement.body, Presence)


def _row(entry: StatementEntry) -> Persist:
    return Persist(f"{SAVED_ROW.prefix}{entry.tag}", msgspec.msgpack.encode(entry.record))
