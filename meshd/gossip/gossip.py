"""Gossip: the newest signed statement of every author and kind, spread to all nodes.

`_accept` decides whether a received statement is believed, `_store` which neighbours get it.
`_publish` signs the statements of this node.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from random import Random
from typing import NamedTuple

from msgspec.structs import replace

import protocols
from meshd.core import (
    CloseLink,
    Effect,
    ElementsReceived,
    Event,
    LinkLost,
    LinkReady,
    MessageReceived,
    Note,
    Persist,
    Publish,
    RecordsLoaded,
    RosterLoaded,
    SendFrame,
    Started,
    StatementAccepted,
    TimerFired,
    TrustRevoked,
)
from meshd.core.refusals import refusal
from meshd.core.revision import REVISION
from meshd.core.roster import Roster, StatementEntry, decode_entry
from meshd.gossip.anti_entropy import AntiEntropy
from meshd.gossip.link_state_pacing import LinkStatePacing
from meshd.gossip.peer import BEACON_WAIT_MAX_NS, FLUSH_NS, GossipPeer
from meshd.gossip.pending_statements import PendingStatement, PendingStatements
from meshd.gossip.saved_statements import SavedStatements
from meshd.gossip.table import StatementTable
from meshd.gossip.want_list import WantList
from meshd.routing.local_health import LocalHealth
from meshd.trust.trust import Trust
from protocols import LinkMessage
from protocols.bounds import HOPS_EVERYWHERE
from protocols.errors import ProtocolError
from protocols.features import CARRY
from protocols.gossip import Ask, Digest, Have, Held, Listing, Records
from protocols.record import (
    KINDS,
    Beacon,
    Body,
    CarriedStatement,
    LinkState,
    Orbit,
    Presence,
    Record,
    Signer,
    Statement,
    Verifier,
    kind_of,
    read_head,
    sign,
    verify,
)
from protocols.tag import tag_of
from protocols.types import SECOND, Duration, Instant, NodeId

ANTI_ENTROPY_NS = 10 * SECOND
FUTURE_MAX_NS = 60 * SECOND
DUPLICATE_REPORT_NS = 60 * SECOND
TABLE_MAX = 65_536
BEACON_HOPS = 8
"""Beacons are for nodes that may send work: this many hops reach some 144 nodes of a grid."""

OWN_SEQUENCE_MAX = 1 << 39
"""No run of this node has counted so far, and counting on could reach the wire's limit."""

SEQUENCE_BLOCK = 1_000
SEQUENCE_ROW = "sequence"


class GossipTables(NamedTuple):
    """What gossip works on. The tables are its own: they change with the next event."""

    statements: StatementTable
    peers: Mapping[NodeId, GossipPeer]
    pending: PendingStatements
    wants: WantList
    own_sequence: int


class Gossip:
    """Signs the statements of this node, verifies those of others, and spreads both.

    Our own are sent to every neighbour; those of others are announced, and sent to those that ask.
    """

    def __init__(
        self,
        me: NodeId,
        rng: Random,
        signer: Signer,
        verifier: Verifier,
        trust: Trust,
        local_health: LocalHealth,
        revision: int = REVISION,
    ) -> None:
        self._revision = revision
        self._me = me
        self._own_tags = tuple(tag_of(me, kind) for kind in sorted(KINDS.values()))
        self._rng = rng
        self._signer = signer
        self._verifier = verifier
        self._trust = trust
        self._local_health = local_health
        self._pending = PendingStatements()
        self._saved = SavedStatements(me)
        self._rows: list[Effect] = []
        """Rows of the present event, put behind its other effects: none of these waits for them."""
        self._table = StatementTable()
        self._peers: dict[NodeId, GossipPeer] = {}
        self._wants = WantList()
        self._anti_entropy = AntiEntropy(me, self._table, self._wants, revision)
        self._pacing = LinkStatePacing()
        self._sequence = self._reserved = self._first_sequence = 0
        self._duplicate_after: Instant = 0
        self._overtaken: set[int] = set()
        """Tags of own statements of which a newer one has come in this run."""
        self._compare_at: Instant | None = None

    def view(self) -> tuple[Statement, ...]:
        return tuple(entry.statement for entry in self._table.all())

    def presence(self, author: NodeId) -> tuple[Record, ...]:
        """The signed presence of an author, if there is one: an entry for a roster."""
        entry = self._table.get(tag_of(author, KINDS[Presence]))
        return () if entry is None else (entry.record,)

    def sequence(self, tag: int) -> int:
        """The sequence of the statement with this tag; 0 for none."""
        return self._table.sequence(tag)

    def tables(self) -> GossipTables:
        return GossipTables(self._table, self._peers, self._pending, self._wants, self._sequence)

    # --- events -----------------------------------------------------------------------------------

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        effects = self._handle(event, now)
        if not self._rows:
            return effects
        rows = self._rows
        self._rows = []
        return [*effects, *rows]

    def _handle(self, event: Event, now: Instant) -> list[Effect]:
        match event:
            case Started(rows=rows):
                self._sequence = max((int(v) for k, v in rows if k == SEQUENCE_ROW), default=0)
                self._first_sequence = self._sequence
                self._duplicate_after = now
                self._compare_at = now + self._rng.randrange(ANTI_ENTROPY_NS)
                records, outdated = self._saved.restore(rows, now)
                self._rows += outdated
                return [*self._reserve(), *self._receive(self._me, records, now)]
            case Publish():
                return self._publish(event, now)
            case LinkReady():
                return self._connect(event, now)
            case LinkLost(node=node):
                self._peers.pop(node, None)
                self._wants.remove_peer(node)
                self._anti_entropy.disconnect(node)
                return self._ask(now)
            case MessageReceived(node=node, message=Records(records=records, hops=hops)):
                return [*self._receive(node, records, now, hops), *self._ask(now)]
            case MessageReceived(node=node, message=message):
                peer = self._peers.get(node)
                return self._on_message(node, peer, message, now) if peer else []
            case RecordsLoaded(records=records):
                return self._receive(self._me, records, now)
            case RosterLoaded(roster=roster):
                return self._load_roster(roster, now)
            case TrustRevoked(node=node):
                return self._revoke(node)
            case _:
                assert isinstance(event, TimerFired)
                return self._wake(now)

    def _on_message(
        self, node: NodeId, peer: GossipPeer, message: LinkMessage, now: Instant
    ) -> list[Effect]:
        match message:
            case Have(held=held):
                return self._on_announced(node, peer, held, now)
            case Ask(tags=tags):
                return self._on_ask(node, peer, tags, now)
            case Digest():
                return self._anti_entropy.answer(node, peer, message, now)
            case Listing(held=held):
                for tag in self._anti_entropy.missing_there(message):
                    peer.queue(tag, now)
                effects = peer.flush(self._table, now) if peer.to_announce else []
                return [*effects, *self._on_announced(node, peer, held, now)]
            case _:
                return []

    def next_deadline(self) -> Instant | None:
        times = [peer.due_at for peer in self._peers.values()]
        times += [self._compare_at, self._wants.next_deadline(), self._anti_entropy.next_deadline()]
        return min((at for at in times if at is not None), default=None)

    def _wake(self, now: Instant) -> list[Effect]:
        effects: list[Effect] = []
        for node in sorted(self._peers):
            effects += self._peers[node].due(self._table, now)
        if self._compare_at is not None and self._compare_at <= now:
            self._compare_at = now + ANTI_ENTROPY_NS
            if not self._revision:
                self._forget_expired(now)
            effects += self._renew(now)  # first: after a day of sleep our own have expired
            self._forget_expired(now)
            idle = [node for node, peer in sorted(self._peers.items()) if not peer.busy]
            if idle:
                effects += self._anti_entropy.digest(self._peers[self._rng.choice(idle)])
        return [*effects, *self._ask(now)]

    def _forget_expired(self, now: Instant) -> None:
        for entry in self._table.forget_expired(now):
            if isinstance(entry.statement.body, LinkState):
                self._pacing.change(entry.statement.author, None)
            self._rows += self._saved.forget(entry)

    # --- our own statements -----------------------------------------------------------------------

    def _reserve(self) -> list[Effect]:
        """Reserve sequences on disk well before they are used: none is ever used twice."""
        if self._sequence + SEQUENCE_BLOCK // 2 < self._reserved:
            return []
        self._reserved = self._sequence + SEQUENCE_BLOCK
        return [Persist(SEQUENCE_ROW, str(self._reserved).encode())]

    def _publish(self, event: Publish, now: Instant) -> list[Effect]:
        tag = tag_of(self._me, kind_of(event.body))
        roster = self._table.roster
        unchanged = self._table.get(tag) is roster.entries.get(tag)
        if (
            unchanged
            and not event.anew
            and (roster.holds(self._me, event.body) or self._is_implied(event.body))
        ):
            return [StatementAccepted(self._me, event.body, now)]  # all nodes know it
        return self._sign_and_store(event.body, event.ttl_ns, now)

    def _sign_and_store(self, body: Body, ttl_ns: Duration, now: Instant) -> list[Effect]:
        self._sequence += 1
        statement = Statement(self._me, self._sequence, now, ttl_ns, body)
        hops = BEACON_HOPS if isinstance(body, Beacon) else HOPS_EVERYWHERE
        entry = decode_entry(sign(statement, self._signer))
        self._store(replace(entry, hops=hops), now)
        self._rows += self._saved.keep(entry, neighbour=False)
        return [*self._reserve(), _accepted(statement)]

    def _is_implied(self, body: Body) -> bool:
        """Whether our presence already contains this beacon as the one of an idle node."""
        entry = self._table.get(tag_of(self._me, KINDS[Presence]))
        presence = entry.statement.body if entry else None
        return isinstance(presence, Presence) and presence.idle == body

    def _renew(self, now: Instant) -> list[Effect]:
        """Publish own statements again at half their life, so that they do not expire.

        Those in the roster do not expire, and the publisher of beacons renews them itself.
        """
        half_expired = [
            e for e in self._own_entries() if e.statement.issued_at + e.statement.ttl_ns // 2 <= now
        ]
        return [
            effect
            for entry in half_expired
            if not self._table.roster.holds(self._me, entry.statement.body)
            and not isinstance(entry.statement.body, Beacon)
            for effect in self._publish_again(entry, now)
        ]

    def _own_entries(self) -> list[StatementEntry]:
        return [entry for tag in self._own_tags if (entry := self._table.get(tag))]

    def _load_roster(self, roster: Roster, now: Instant) -> list[Effect]:
        """Use a roster. Own statements that differ from it get a sequence above those in it."""
        self._table.load(roster, self._me)
        for peer in self._peers.values():
            peer.roster = None
        entries = [roster.entries.get(tag) for tag in self._own_tags]
        listed = {entry.tag: entry.statement.sequence for entry in entries if entry}
        self._sequence = max(self._sequence, *listed.values(), 0)
        effects = self._reserve()
        for entry in self._own_entries():
            if not roster.holds(self._me, entry.statement.body) and (
                entry.statement.sequence <= listed.get(entry.tag, 0)
            ):
                effects += self._publish_again(entry, now)
        return effects

    # --- received statements ----------------------------------------------------------------------

    def _receive(
        self,
        node: NodeId,
        records: tuple[Record, ...],
        now: Instant,
        hops: int = HOPS_EVERYWHERE,
    ) -> list[Effect]:
        effects: list[Effect] = []
        try:
            for record in records:
                effects += self._read(node, record, now, hops)
        except ProtocolError as error:
            effects.append(refusal(node, error))
            peer = self._peers.get(node)
            if peer is not None:
                effects.append(CloseLink(peer.link, error.code))
        return effects

    def _read(self, node: NodeId, record: Record, now: Instant, hops: int) -> list[Effect]:
        """An unreadable body is its author's fault, not the neighbour's. Raises BrokenProtocol."""
        try:
            entry = decode_entry(record)
        except ProtocolError as error:
            head = read_head(record)
            verify(record, head, self._verifier)
            self._wants.received(tag_of(head.author, head.body.kind), head.sequence, node, now)
            return [refusal(head.author, error)]
        return self._accept(node, entry, now, hops)

    def _accept(self, node: NodeId, entry: StatementEntry, now: Instant, hops: int) -> list[Effect]:
        record = entry.record
        statement = entry.statement
        known = self._table.get(entry.tag)
        news = known is None or entry.replaces(known)
        conflict = known is not None and known.rivals(statement.sequence, entry.mark)
        if news or conflict:  # before any use of it: a forged one must not end a request
            verify(record, statement, self._verifier)
        if conflict:
            self._rows.append(Note("equivocation", {"author": statement.author, "via": node}))
        holders = self._wants.received(entry.tag, statement.sequence, node, now)
        if known is not None and not news:
            if node in self._peers:
                self._peers[node].on_stale(entry, known, now)
            return []
        if statement.author == self._me and entry.tag in self._own_tags:
            return self._on_own(statement, known, node, now)
        if statement.issued_at > now + FUTURE_MAX_NS:
            return [Note("record-from-future", {"author": statement.author, "via": node})]
        if statement.issued_at + statement.ttl_ns <= now:
            return []
        if known is None and len(self._table) >= TABLE_MAX:
            return [Note("gossip-table-full", {"author": statement.author, "max": TABLE_MAX})]
        code = self._trust.refusal(statement, now)
        if code:
            return self._pending.refuse(code, PendingStatement(node, entry, hops), now)
        if isinstance(statement.body, Beacon):
            entry = replace(entry, hops=min(hops, BEACON_HOPS - 1))
        self._store(entry, now, holders)
        return self._on_stored(entry, now)

    def _on_own(
        self, statement: Statement, known: StatementEntry | None, via: NodeId, now: Instant
    ) -> list[Effect]:
        """Our own statement from before a restart: continue after its sequence, and publish the
        present one. Without one yet, the machine that publishes it gets the old one.

        If ours is overtaken again, by one signed during this run, a second daemon has our key.
        """
        if statement.sequence > OWN_SEQUENCE_MAX:
            return [Note("duplicate-key", {"node": self._me, "via": via})]
        recent = self._duplicate_after < statement.issued_at <= now + FUTURE_MAX_NS
        if self._revision and known and recent and statement.sequence > self._first_sequence:
            if known.tag in self._overtaken:
                self._duplicate_after = now + DUPLICATE_REPORT_NS
                self._rows.append(Note("duplicate-key", {"node": self._me, "via": via}))
            self._overtaken.add(known.tag)
        self._sequence = max(self._sequence, statement.sequence)
        restored = StatementAccepted(self._me, statement.body, statement.issued_at)
        return self._reserve() + (self._publish_again(known, now) if known else [restored])

    def _on_stored(self, entry: StatementEntry, now: Instant) -> list[Effect]:
        """Report a stored statement, accept those that waited for its author, and save it."""
        if isinstance(entry.statement, CarriedStatement):
            return []
        author = entry.statement.author
        body = entry.statement.body
        effects: list[Effect] = [_accepted(entry.statement)]
        if isinstance(body, Presence):
            for via, waiting, hops in self._pending.of(author):
                effects += self._accept(via, waiting, now, hops)
        self._rows += self._saved.keep(entry, neighbour=author in self._peers)
        return effects

    def _revoke(self, node: NodeId) -> list[Effect]:
        """Forget all statements of a node."""
        self._pacing.change(node, None)
        for entry in self._table.forget_author(node):
            self._rows += self._saved.forget(entry)
        return []

    def _publish_again(self, known: StatementEntry, now: Instant) -> list[Effect]:
        return self._sign_and_store(known.statement.body, known.statement.ttl_ns, now)

    def _store(self, entry: StatementEntry, now: Instant, holders: Sequence[NodeId] = ()) -> None:
        """Keep a statement, and announce or send it to all neighbours not known to hold it."""
        author = entry.statement.author
        body = entry.statement.body
        wait_ns = self._pacing.delay_for(author, body)
        is_beacon = isinstance(body, Beacon)
        self._table.put(entry)
        if give := is_beacon or author == self._me:
            wait_ns = self._local_health.scale_wait(
                min(wait_ns, FLUSH_NS), BEACON_WAIT_MAX_NS * is_beacon
            )
        for node, peer in self._peers.items() if entry.hops else ():
            if node in holders:
                peer.mark_known(entry.tag)
            elif self._may_have(node, entry):
                peer.queue(entry.tag, now, give=give, wait_ns=wait_ns)

    def _may_have(self, node: NodeId, entry: StatementEntry) -> bool:
        """Release 0.1.0 closes the link that brings it a statement of an unknown kind."""
        if not isinstance(entry.statement, CarriedStatement):
            return True
        known = self._table.get(tag_of(node, KINDS[Presence]))
        presence = known.statement.body if known else None
        return isinstance(presence, Presence) and CARRY in presence.features

    # --- neighbours -------------------------------------------------------------------------------

    def _connect(self, ready: LinkReady, now: Instant) -> list[Effect]:
        node = ready.node
        peer = self._peers[node] = GossipPeer(ready.link, ready.delay_ns)
        self._wants.remove_peer(node)
        self._wants.add_peer(node, ready.delay_ns)
        self._anti_entropy.disconnect(node)
        self._forget_expired(now)
        presence = self._table.get(tag_of(node, KINDS[Presence]))
        self._rows += self._saved.keep(presence, neighbour=True)
        beacons = [entry for entry in self._table.beacons() if entry.hops]
        for entry in (*self._own_entries(), *beacons):
            if entry is not self._table.roster.entries.get(entry.tag):
                peer.to_send[entry.tag] = None
        effects = peer.flush(self._table, now)
        return [*effects, *self._anti_entropy.open(node, peer), *self._ask(now)]

    def _on_announced(
        self, node: NodeId, peer: GossipPeer, held: Sequence[Held], now: Instant
    ) -> list[Effect]:
        """Ask for the announced statements that we lack, each from one neighbour at a time."""
        is_full = len(self._table) >= TABLE_MAX
        for item in held:
            sequence = self._table.sequence(item.tag)
            is_missing = self._table.lacks(item)
            if sequence == item.sequence and not is_missing:
                peer.mark_known(item.tag)
            is_pending = self._pending.has(item.tag, item.sequence, now)
            if is_missing and not is_pending and (sequence or not is_full):
                self._wants.announced(item.tag, item.sequence, node)
        return self._ask(now)

    def _ask(self, now: Instant) -> list[Effect]:
        requests = [
            SendFrame(self._peers[node].link, protocols.LINK.encode(Ask(tuple(tags))))
            for node, tags in self._wants.ask(now).items()
        ]
        return [*requests, *self._anti_entropy.resume(now)]

    def _on_ask(
        self, node: NodeId, peer: GossipPeer, tags: tuple[int, ...], now: Instant
    ) -> list[Effect]:
        for tag in tags:
            if (entry := self._table.get(tag)) and self._may_have(node, entry):
                peer.queue(tag, now, give=True)
        return peer.flush(self._table, now)


def _accepted(statement: Statement) -> Effect:
    """The effect that reports a statement: elements go to the driver, which makes the plans."""
    body = statement.body
    if isinstance(body, Orbit):
        return ElementsReceived(body, statement.author, statement.issued_at)
    return StatementAccepted(statement.author, body, statement.issued_at)
