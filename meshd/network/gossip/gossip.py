"""The gossip state machine, which spreads each author's newest signed statements to all nodes.

One statement is kept per author and kind. `_accept` validates a received statement, `_store` queues
it for the neighbours that need it, and `_publish` signs this node's own statements.
"""

from collections.abc import Mapping, Sequence
from random import Random
from typing import NamedTuple

from msgspec.structs import replace

import protocols
from meshd.cluster.tolerances import CLOCK_TOLERANCE_NS
from meshd.core import (
    CloseLink,
    Effect,
    ElementsReceived,
    Event,
    LinkLost,
    LinkReady,
    MessageReceived,
    NodeForgotten,
    Note,
    Persist,
    PresenceCarried,
    Publish,
    RecordsLoaded,
    RosterLoaded,
    SendFrame,
    SkyStatementAccepted,
    Started,
    StatementAccepted,
    TimerFired,
    TrustRevoked,
)
from meshd.core.refusals import refusal
from meshd.core.roster import Roster, StatementEntry, decode_entry
from meshd.core.rows import RowKind, RowPolicy, decode_count
from meshd.core.trust.revoked_certificates import KnownRevocations
from meshd.core.trust.trust import Trust
from meshd.network.context import NodeContext
from meshd.network.gossip.anti_entropy import AntiEntropy
from meshd.network.gossip.beacon_reach import BeaconReach, relay_wait_ns
from meshd.network.gossip.digest_schedule import DigestSchedule
from meshd.network.gossip.link_state_pacing import LinkStatePacing
from meshd.network.gossip.peer import BEACON_WAIT_MAX_NS, FLUSH_NS, GossipPeer
from meshd.network.gossip.pending_statements import REFUSED_NS, PendingStatement, PendingStatements
from meshd.network.gossip.reannouncements import Reannouncements, half_life_at
from meshd.network.gossip.saved_statements import SavedStatements
from meshd.network.gossip.scope import GossipScope
from meshd.network.gossip.sky_manifests import SkyManifests, merged
from meshd.network.gossip.table import StatementTable
from meshd.network.gossip.want_list import WantList
from protocols import LinkMessage
from protocols.bounds import HOPS_EVERYWHERE
from protocols.certificate import CertificateRevocation, Revocations, TokenRevocation
from protocols.errors import ProtocolError
from protocols.gossip import Ask, Digest, Have, Held, Listing, Records
from protocols.health import HealthReport
from protocols.outage import OutageSchedule
from protocols.record import (
    KINDS,
    Beacon,
    Body,
    Bookings,
    CarriedStatement,
    LinkState,
    Orbit,
    PassReport,
    Presence,
    Record,
    Signer,
    Statement,
    SuspicionReport,
    Verifier,
    kind_of,
    read_head,
    sign,
    verify,
)
from protocols.sky import SKY_TTL_NS, VERSIONS_MAX, SkyHoldings, SkyManifest
from protocols.succession import KeyRetirement, Succession
from protocols.tag import tag_of
from protocols.types import SECOND, Duration, Instant, NodeId

FUTURE_MAX_NS = CLOCK_TOLERANCE_NS
"""Tolerated clock skew: a statement issued further than this in the future is rejected."""

DUPLICATE_REPORT_NS = 60 * SECOND
"""Minimum interval between warnings that another daemon is signing with this node's key."""

TABLE_MAX = 65_536
"""Maximum number of statements in the gossip table, not counting the preloaded roster."""

OWN_SEQUENCE_MAX = 1 << 39
"""Highest sequence number that this node adopts from a received statement under its own key.

No genuine run of the node has counted this far, and continuing from a higher number could reach the
limit of the wire format.
"""

SEQUENCE_BLOCK = 1_000
"""Number of statement sequence numbers that are reserved on disk with one write."""

SEQUENCE_ROW = RowKind("sequence", decode_count, RowPolicy.SOFT_STATE)
"""The stored row that holds the highest reserved statement sequence number."""

_OWN_KINDS = sorted(kind for body, kind in KINDS.items() if body is not SkyManifest)
"""The kinds of statement for which a node's present state overrides what it signed earlier."""

_LATE_OWN = (SkyHoldings, HealthReport)
"""The kinds of its own statements that a node pushes on a new link only to a known neighbour."""

_EMPTY_REPORTS = (LinkState((), ()), PassReport(()), SuspicionReport(()))
"""The reports that hold for a node that has just started, although it does not publish them."""


class GossipTables(NamedTuple):
    """Live references to the internal state of gossip. The contents change with the next event."""

    statements: StatementTable
    peers: Mapping[NodeId, GossipPeer]
    pending: PendingStatements
    wants: WantList
    own_sequence: int


class Gossip:
    """State machine that signs this node's statements, verifies those of others, and spreads both.

    Our own statements and all that have a hop limit (see `GossipScope`) are pushed to neighbours in
    full. Other statements are only announced, and are sent to the neighbours that request them
    (lazy push).
    """

    def __init__(
        self,
        context: NodeContext,
        rng: Random,
        signer: Signer,
        verifier: Verifier,
        trust: Trust,
        scope: GossipScope,
    ) -> None:
        self._clocks = context.cluster.clocks
        self._scope = scope
        me = self._me = context.me
        self._own_tags = tuple(tag_of(me, kind) for kind in _OWN_KINDS)
        self._manifest_tag = tag_of(me, KINDS[SkyManifest])
        self._signer = signer
        self._verifier = verifier
        self._trust = trust
        local_health = self._local_health = context.cluster.local_health
        self._pending = PendingStatements()
        self._saved = SavedStatements(me, context.cluster.steady)
        self._rows: list[Effect] = []
        """Writes and notes produced while handling the current event.

        They are emitted after the event's other effects, so that those do not wait for the disk.
        """
        self._table = StatementTable(scope.kinds)
        self._manifests = SkyManifests(self._table)
        self._peers: dict[NodeId, GossipPeer] = {}
        self._unsigned: tuple[Publish, Instant] | None = None
        """This node's latest beacon and its date, if it waits for a link before it is signed."""
        self._wants = WantList(local_health)
        self._anti_entropy = AntiEntropy(me, self._table, self._wants)
        self._reach = BeaconReach()
        self._pacing = LinkStatePacing()
        self._sequence = self._reserved = self._first_sequence = 0
        self._duplicate_after: Instant = 0
        self._started_at: Instant = 0
        self._is_restoring = False
        """Whether the statements at hand come from this node's own store."""
        self._overtaken: set[int] = set()
        """Tags of our own statements that a received statement has superseded since startup."""
        self._digests = DigestSchedule(self._table, self._peers, rng, local_health)
        self._updates = Reannouncements(self._table, self._peers, self._may_have)
        self._renew_at: Instant | None = None
        """A lower bound on the time at which one of this node's statements must be renewed."""
        self._schedules: dict[NodeId, int] = {}
        """The tag of the outage schedule that was last stored about each node."""

    def view(self) -> tuple[Statement, ...]:
        """Return all known statements, including the roster's, sorted by author and kind."""
        return tuple(entry.statement for entry in self._table.all())

    @property
    def scope(self) -> GossipScope:
        return self._scope

    def presence(self, author: NodeId) -> tuple[Record, ...]:
        """Return a node's signed presence record as a 1-tuple for building a roster, or () if
        unknown.
        """
        entry = self._table.get(tag_of(author, KINDS[Presence]))
        return () if entry is None else (entry.record,)

    def sequence(self, tag: int) -> int:
        """Return the sequence number of the stored statement with this tag, or 0 if there
        is none.
        """
        return self._table.sequence(tag)

    def revocations(self, operator: NodeId) -> KnownRevocations:
        """Return an operator's revoked certificates, and the number of its latest list."""
        sequence = self.sequence(tag_of(operator, KINDS[Revocations]))
        return KnownRevocations(frozenset(self._trust.revoked_by(operator)), sequence)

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
            case MessageReceived():
                return self._on_message(event.node, event.message, now)
            case TimerFired():
                return self._wake(now)
            case Started(rows=rows):
                return self._restore(rows, now)
            case Publish():
                return self._publish(event, now)
            case LinkReady():
                return self._connect(event, now)
            case LinkLost(node=node):
                self._peers.pop(node, None)
                self._wants.remove_peer(node)
                self._anti_entropy.disconnect(node)
                return self._ask(now)
            case RecordsLoaded(records=records):
                return self._receive(self._me, Records(records), now)
            case PresenceCarried():
                return self._on_carried(event, now)
            case RosterLoaded(roster=roster):
                return self._load_roster(roster, now)
            case _:
                assert isinstance(event, TrustRevoked)
                return self._revoke(event.node)

    def _restore(self, rows: tuple[tuple[str, bytes], ...], now: Instant) -> list[Effect]:
        self._sequence = SEQUENCE_ROW.read_one(rows) or 0
        self._first_sequence = self._sequence
        self._duplicate_after = self._started_at = now
        self._digests.start(now)
        self._manifests.restore(rows)
        entries, outdated = self._saved.restore(rows, now)
        self._rows += outdated
        records = (*self._trust.policy.keys.statements, *(entry.record for entry in entries))
        self._is_restoring = True
        effects = [*self._reserve(), *self._receive(self._me, Records(records), now)]
        self._is_restoring = False
        for entry in entries:  # A revocation is final, even if a retirement does not keep it.
            is_revocation = isinstance(
                entry.statement.body, Revocations | CertificateRevocation | TokenRevocation
            )
            if is_revocation and self._trust.policy.keys.bars(entry.statement, entry.record):
                effects.append(_accepted_signal(entry.statement))
        for operator, dropped in self._saved.dropped_entries(entries).items():
            if self._trust.policy.trusts(operator):
                effects.append(StatementAccepted(operator, dropped, now))
                effects += self._drop_manifests(operator, dropped, now)
        return effects

    def _on_message(self, node: NodeId, message: LinkMessage, now: Instant) -> list[Effect]:
        if type(message) is Records:
            return [*self._receive(node, message, now), *self._ask(now)]
        peer = self._peers.get(node)
        if peer is None:
            return []
        match message:
            case Have(held=held):
                return self._on_announced(node, peer, held, now)
            case Ask(tags=tags):
                return self._on_ask(node, peer, tags, now)
            case Digest():
                answer = self._anti_entropy.answer(node, peer, message, now)
                if answer:
                    self._digests.on_mismatch(peer, now)
                return answer
            case Listing(held=held):
                self._digests.on_mismatch(peer, now)
                for tag in self._anti_entropy.missing_there(message):
                    peer.queue(tag, now)
                effects = peer.flush(self._table, now) if peer.to_announce else []
                return [*effects, *self._on_announced(node, peer, held, now)]
            case _:
                return []

    def next_deadline(self) -> Instant | None:
        earliest = None
        times = [
            self._wants.next_deadline(),
            self._anti_entropy.next_deadline(),
            self._digests.check_at,
            self._saved.next_deadline(),
        ]
        for peer in self._peers.values():
            times.append(peer.due_at)
        for at in times:
            if at is not None and (earliest is None or at < earliest):
                earliest = at
        if earliest is not None and self._digests.is_before_round(earliest):
            return earliest
        at = self._round_at()
        return earliest if at is None or (earliest is not None and earliest < at) else at

    def _round_at(self) -> Instant | None:
        """Return the time of the next round that has a digest or any other chore."""
        expiry = self._table.earliest_expiry
        return self._digests.round_at(self._renew_at, expiry, self._updates.due_at)

    def _wake(self, now: Instant) -> list[Effect]:
        due = self._saved.take_due(now)
        effects = self._receive(self._me, Records(due), now) if due else []
        for _, peer in sorted(self._peers.items()):
            effects += peer.due(self._table, now)
        chosen = []
        round_at = None if self._digests.is_before_round(now) else self._round_at()
        if any(at is not None and at <= now for at in (round_at, self._renew_at)):
            effects += self._renew(now)  # before expiry: a long suspend can outlast our own TTLs
            self._forget_expired(now)
            effects += self._updates.hold_round(now)
            chosen = self._digests.hold_round(now)
        for peer in self._digests.check(now) or chosen:
            effects += self._anti_entropy.digest(peer)
        return [*effects, *self._ask(now)]

    def _forget_expired(self, now: Instant) -> None:
        expired = self._table.forget_expired(now)
        for entry in expired:
            if isinstance(entry.statement.body, LinkState):
                self._pacing.change(entry.statement.author, None)
            elif isinstance(body := entry.statement.body, OutageSchedule):
                self._schedules.pop(body.node, None)
            if self._scope.is_local and entry.statement.author != self._me:
                self._rows[:0] = _withdrawal_signals(entry.statement, now)
        self._rows += self._saved.expire(expired, now)

    # --- our own statements -----------------------------------------------------------------------

    def _reserve(self) -> list[Effect]:
        """Reserve another block of sequence numbers on disk once half of the current block is used.

        Reserving well ahead ensures that no number is reused after a crash.
        """
        if self._sequence + SEQUENCE_BLOCK // 2 < self._reserved:
            return []
        self._reserved = self._sequence + SEQUENCE_BLOCK
        return [Persist(SEQUENCE_ROW.prefix, str(self._reserved).encode())]

    def _publish(self, event: Publish, now: Instant, *, may_wait: bool = True) -> list[Effect]:
        if isinstance(event.body, SkyManifest):
            return self._publish_manifest(event.body, now)
        if type(event.body) is Beacon:
            self._unsigned = None
        tag = tag_of(self._me, kind_of(event.body))
        roster = self._table.roster
        unchanged = self._table.get(tag) is roster.entries.get(tag)
        if (
            unchanged
            and not event.anew
            and (
                roster.holds(self._me, event.body) or event.body == self._table.idle_load(self._me)
            )
        ):
            return [StatementAccepted(self._me, event.body, now)]  # every node already knows it
        if type(event.body) is Beacon and may_wait and not self._peers:
            self._unsigned = (event, now)
            return [StatementAccepted(self._me, event.body, now)]
        return self._sign_and_store(event.body, event.ttl_ns, now)

    def _sign_and_store(self, body: Body, ttl_ns: Duration, now: Instant) -> list[Effect]:
        self._sequence += 1
        statement = Statement(self._me, self._sequence, now, self._scope.ttl_ns(body, ttl_ns), body)
        entry = decode_entry(sign(statement, self._signer))
        if isinstance(body, Beacon):
            self._reach.on_own(body, self._table.idle_load(self._me), now)
        hops = self._scope.hop_limit(body, self._reach, now)
        self._store(replace(entry, hops=hops), now)
        self._rows += self._saved.keep(entry, neighbour=False)
        return [*self._reserve(), _accepted_signal(statement)]

    def _publish_manifest(self, manifest: SkyManifest, now: Instant) -> list[Effect]:
        """Sign and store this node's manifest of the sky, unless other nodes would refuse it."""
        if code := self._trust.refusal(Statement(self._me, 0, now, SKY_TTL_NS, manifest), now):
            return [Note(code, {"author": self._me, "kind": KINDS[SkyManifest], "via": self._me})]
        if self._manifest_tag not in self._manifests.tags:
            self._manifests.tags[self._manifest_tag] = None
            self._rows += self._manifests.set_first_at(now)
        return self._sign_and_store(manifest, SKY_TTL_NS, now)

    def _on_own_manifest(
        self, entry: StatementEntry, known: StatementEntry | None, now: Instant
    ) -> list[Effect]:
        """Take back a manifest that this node had forgotten, and add what it has signed since."""
        self._sequence = max(self._sequence, entry.statement.sequence)
        effects = self._reserve()
        if entry.statement.issued_at < self._manifests.first_at and not self._is_restoring:
            self._rows += self._manifests.set_first_at(0)
        manifest = merged(entry.statement, known.statement) if known else None
        if manifest is not None and len(manifest.versions) > VERSIONS_MAX:
            effects.append(Note("sky-versions-full", {"author": self._me, "max": VERSIONS_MAX}))
        elif manifest is not None:
            effects += self._publish_manifest(manifest, now)
        is_in_use = self._table.get(entry.tag) is entry
        return effects + self._on_stored(entry, now) if is_in_use else effects

    def _on_older_manifest(
        self, node: NodeId, entry: StatementEntry, known: StatementEntry, now: Instant
    ) -> list[Effect]:
        """Answer a neighbour that holds a manifest of this node with a lower sequence number."""
        statement = entry.statement
        if node in self._peers:
            self._peers[node].queue(entry.tag, now, give=True)
        if statement.issued_at >= self._manifests.first_at:
            return []
        verify(entry.record, statement, self._verifier)
        return [] if self._refusal(entry, now) else self._on_own_manifest(entry, known, now)

    def _renew(self, now: Instant) -> list[Effect]:
        """Republish this node's statements that have passed half their time to live."""
        entries = self._renewable()
        due = [entry for entry in entries if half_life_at(entry) <= now]
        effects = [effect for entry in due for effect in self._publish_again(entry, now)]
        entries = self._renewable() if due else entries
        self._renew_at = min(map(half_life_at, entries), default=None)
        return effects

    def _renewable(self) -> list[StatementEntry]:
        """Return this node's statements that gossip keeps alive.

        Statements in the roster are left out because they never expire, and beacons and health
        reports because their publishers renew them.
        """
        return [
            entry
            for entry in self._table.received(self._own_tags)
            if not self._table.roster.holds(self._me, entry.statement.body)
            and not isinstance(entry.statement.body, Beacon | HealthReport)
        ]

    def _own_entries(self) -> list[StatementEntry]:
        return [entry for tag in self._own_tags if (entry := self._table.get(tag))]

    def _load_roster(self, roster: Roster, now: Instant) -> list[Effect]:
        """Switch to a roster of preloaded statements.

        Where our own statement differs from the roster's, it is republished if necessary with a
        higher sequence number, so that it takes precedence.
        """
        self._table.load(roster, self._me)
        self._digests.on_roster()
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

    def _receive(self, node: NodeId, batch: Records, now: Instant) -> list[Effect]:
        effects: list[Effect] = []
        try:
            for record, hops in batch.with_hops():
                effects += self._read(node, record, now, hops)
        except ProtocolError as error:
            effects.append(refusal(node, error))
            peer = self._peers.get(node)
            if peer is not None:
                effects.append(CloseLink(peer.link, error.code))
        # An announced outage excuses its node from the suspicions that arrive together with it.
        effects.sort(key=_is_outage_schedule, reverse=True)
        return effects

    def _on_carried(self, carried: PresenceCarried, now: Instant) -> list[Effect]:
        """Accept the presence that a packet brought from its source, without gossiping it."""
        try:
            entry = decode_entry(carried.record)
            statement = entry.statement
            if statement.author != carried.source or not isinstance(statement.body, Presence):
                raise ProtocolError("bad-record", "a packet's record is not its source's presence")
            return self._accept(self._me, entry, now, hops=0)
        except ProtocolError as error:
            return [refusal(carried.source, error)]

    def _read(self, node: NodeId, record: Record, now: Instant, hops: int) -> list[Effect]:
        """Decode a signed record from neighbour `node` and process its statement.

        If the body cannot be decoded but the signature is valid, the error is attributed to the
        author rather than to the neighbour that relayed it.

        Raises:
            BrokenProtocol: The record's header or signature is invalid.
        """
        try:
            entry = decode_entry(record)
        except ProtocolError as error:
            head = read_head(record)
            verify(record, head, self._verifier)
            self._wants.received(tag_of(head.author, head.body.kind), head.sequence, node, now)
            return [refusal(head.author, error)]
        return self._accept(node, entry, now, hops)

    def _accept(self, node: NodeId, entry: StatementEntry, now: Instant, hops: int) -> list[Effect]:
        """Store a received statement if it is new, correctly signed, current and trusted."""
        record = entry.record
        statement = entry.statement
        known = self._table.get(entry.tag)
        news = known is None or entry.replaces(known)
        conflict = known is not None and known.rivals(statement.sequence, entry.mark)
        if news or conflict:  # verify first, so that a forgery cannot cancel a pending request
            verify(record, statement, self._verifier)
        if conflict:
            self._rows.append(Note("equivocation", {"author": statement.author, "via": node}))
        holders = self._wants.received(entry.tag, statement.sequence, node, now)
        if known is not None and not news:
            return self._on_known(node, entry, known, now, hops)
        is_runaway = entry.tag == self._manifest_tag and statement.sequence > OWN_SEQUENCE_MAX
        if statement.author == self._me and (entry.tag in self._own_tags or is_runaway):
            return self._on_own(statement, known, node, now)
        if ahead_ns := self._clocks.ahead_ns(statement.author):
            entry = replace(entry, ahead_ns=ahead_ns)
        if (rejection := self._check_dates(node, entry, now)) is not None:
            return rejection
        if known is None and len(self._table) >= TABLE_MAX:
            return [Note("gossip-table-full", {"author": statement.author, "max": TABLE_MAX})]
        code = self._refusal(entry, now)
        if code:
            return self._pending.refuse(code, PendingStatement(node, entry, hops), now)
        if isinstance(statement.body, self._scope.kinds):
            entry = replace(entry, hops=min(hops, self._scope.hops - 1))
        self._store(entry, now, holders)
        if entry.tag == self._manifest_tag:
            return self._on_own_manifest(entry, known, now)
        return self._on_stored(entry, now)

    def _check_dates(self, via: NodeId, entry: StatementEntry, now: Instant) -> list[Effect] | None:
        """Return the effects of rejecting a statement for its dates, or None if it is current."""
        statement = entry.statement
        if self._is_restoring and isinstance(statement.body, Revocations | SkyManifest):
            return None  # This node has once accepted their dates, and its clock may be wrong.
        if isinstance(statement.body, TokenRevocation) and entry.expired(now):
            # This node's clock may be wrong, so it keeps a tombstone, which it does not spread.
            is_known = self._trust.revoked_tokens.covers(statement.author, statement.body)
            return [] if is_known or self._refusal(entry, now) else self._on_stored(entry, now)
        if statement.issued_at <= now + FUTURE_MAX_NS:
            return [] if entry.expired(now) else None
        if statement.issued_at > now + FUTURE_MAX_NS + REFUSED_NS:
            self._pending.postpone(entry, now)
        return [Note("record-from-future", {"author": statement.author, "via": via})]

    def _refusal(self, entry: StatementEntry, now: Instant) -> str:
        code = self._trust.refusal(entry.statement, now, entry.record)
        return code or self._manifests.refusal(entry.statement, self._trust.policy.keys)

    def _on_known(
        self, node: NodeId, entry: StatementEntry, known: StatementEntry, now: Instant, hops: int
    ) -> list[Effect]:
        """Handle a received statement that does not supersede the stored one, `known`.

        Under a hop limit, a copy that has come by a shorter path is passed on again, because no
        digest would bring it to the nodes that the first copy had too few hops left for.
        """
        if entry.tag == self._manifest_tag and known.mark != entry.mark:
            return self._on_older_manifest(node, entry, known, now)
        if known.hops < HOPS_EVERYWHERE and known.mark == entry.mark:
            hops = min(hops, self._scope.hops - 1)
            if hops > known.hops:
                self._store(replace(known, hops=hops), now, (node,))
            if hops + 2 < known.hops:
                return []  # our queued copy has more hops left than the neighbour's own
        if node in self._peers:
            self._peers[node].on_stale(entry, known, now)
        return []

    def _on_own(
        self, statement: Statement, known: StatementEntry | None, via: NodeId, now: Instant
    ) -> list[Effect]:
        """Handle a received statement under this node's own key that supersedes the one it holds.

        Normally the statement predates a restart. The sequence counter skips past it and the
        current statement is republished. If there is none yet, the old one goes to its publisher.
        A neighbour's copy that needs no correction is signed anew, so that their digests agree.

        If the same kind is superseded twice by statements signed since startup, another daemon is
        using this node's key, and "duplicate-key" is noted.
        """
        if statement.sequence > OWN_SEQUENCE_MAX:
            return [Note("duplicate-key", {"node": self._me, "via": via})]
        recent = self._duplicate_after < statement.issued_at <= now + FUTURE_MAX_NS
        if known and recent and statement.sequence > self._first_sequence:
            if known.tag in self._overtaken:
                self._duplicate_after = now + DUPLICATE_REPORT_NS
                self._rows.append(Note("duplicate-key", {"node": self._me, "via": via}))
            self._overtaken.add(known.tag)
        self._sequence = max(self._sequence, statement.sequence)
        if statement.issued_at > now + FUTURE_MAX_NS:  # It was signed under a wrong clock.
            statement = replace(statement, issued_at=max(0, self._started_at - 1))
        if isinstance(statement.body, Beacon):
            self._reach.on_earlier_run()
        if not known and not self._is_restoring and _needs_no_correction(statement.body):
            return self._sign_and_store(statement.body, statement.ttl_ns, now)
        restored = _accepted_signal(statement)
        return self._reserve() + (self._publish_again(known, now) if known else [restored])

    def _on_stored(self, entry: StatementEntry, now: Instant) -> list[Effect]:
        """Report a newly stored statement to the other state machines, and persist it if needed.

        A presence also releases the statements that were waiting for its author's certificate.
        """
        if isinstance(entry.statement, CarriedStatement):
            return []
        author = entry.statement.author
        body = entry.statement.body
        effects: list[Effect] = [_accepted_signal(entry.statement)]
        if isinstance(body, Presence):
            for via, waiting, hops in self._pending.of(author):
                effects += self._accept(via, waiting, now, hops)
        elif isinstance(body, SkyManifest):
            self._manifests.tags[entry.tag] = None
        elif isinstance(body, TokenRevocation):
            self._rows += self._saved.evict_tombstones(self._trust.revoked_tokens, now)
        elif isinstance(body, Revocations | CertificateRevocation):
            effects += self._drop_manifests(author, body, entry.statement.issued_at)
        elif isinstance(body, Succession | KeyRetirement):
            self._trust.learn_keys((entry.record,))  # The rest of the batch may depend on it.
            self._pending.forget_refused()
        self._rows += self._saved.keep(entry, neighbour=author in self._peers)
        return effects

    def _drop_manifests(
        self, operator: NodeId, body: Revocations | CertificateRevocation, issued_at: Instant
    ) -> list[Effect]:
        """Discard the manifests of the sky whose certificates an operator has just revoked."""
        if not self._manifests.tags:
            return []
        for revoked in self._manifests.drop_revoked(self._trust.policy.keys.of(operator), body):
            self._rows += self._saved.forget(revoked)
        return [SkyStatementAccepted(operator, body, issued_at)]

    def _revoke(self, node: NodeId) -> list[Effect]:
        """Discard all received statements of a node that is no longer trusted."""
        self._pacing.change(node, None)
        for entry in self._table.forget_author(node):
            self._rows += self._saved.forget(entry)
        return []

    def _publish_again(self, known: StatementEntry, now: Instant) -> list[Effect]:
        return self._sign_and_store(known.statement.body, known.statement.ttl_ns, now)

    def _store(self, entry: StatementEntry, now: Instant, holders: Sequence[NodeId] = ()) -> None:
        """Put a statement into the table, and queue it to be pushed or announced to each neighbour.

        Args:
            holders: Neighbours to skip, because they are known to have the statement.
        """
        author = entry.statement.author
        body = entry.statement.body
        wait_ns = self._pacing.delay_for(author, body)
        is_beacon = isinstance(body, Beacon)
        # An announcement carries only the number, so nobody would ask for the winner of a conflict.
        is_rival = not is_beacon and self._table.sequence(entry.tag) == entry.statement.sequence
        if self._scope.is_local:
            self._updates.before_store(entry, now)
        self._table.put(entry)
        if not isinstance(body, self._scope.kinds):
            self._digests.on_change(now)
        if author == self._me and not isinstance(body, Beacon | HealthReport):
            self._renew_at = min(half_life_at(entry), self._renew_at or half_life_at(entry))
        if isinstance(body, OutageSchedule):
            self._schedules[body.node] = entry.tag
        if give := isinstance(body, self._scope.kinds) or author == self._me or is_rival:
            wait_ns = min(wait_ns, FLUSH_NS)
            if isinstance(body, Beacon) and author != self._me:
                wait_ns = relay_wait_ns(body, now)
            wait_ns = self._local_health.scale_wait(wait_ns, BEACON_WAIT_MAX_NS * is_beacon)
        for node, peer in self._peers.items() if entry.hops else ():
            if node in holders:
                peer.mark_known(entry.tag)
            elif self._may_have(node, entry):
                peer.queue(entry.tag, now, give=give, wait_ns=wait_ns)

    def _may_have(self, node: NodeId, entry: StatementEntry) -> bool:
        """Return whether a statement should go to a neighbour.

        A node that is not a transit node keeps the hop-limited statements of others off its planned
        links.
        """
        if not self._scope.is_transit and entry.hops != HOPS_EVERYWHERE:
            return entry.statement.author == self._me or not self._peers[node].planned
        author = entry.statement.author
        if isinstance(entry.statement.body, Beacon) and author != self._me:
            is_planned = self._peers[node].planned
            return not is_planned or self._scope.relays_beacon(author, node, author in self._peers)
        return True

    # --- neighbours -------------------------------------------------------------------------------

    def _connect(self, ready: LinkReady, now: Instant) -> list[Effect]:
        if self._unsigned is not None:
            signed = self._publish(*self._unsigned, may_wait=False)  # It is already accepted here.
            self._rows += [each for each in signed if isinstance(each, Persist)]
        node = ready.node
        self._wants.remove_peer(node)
        self._wants.add_peer(node, ready.delay_ns)
        known = self._peers.get(node)
        if ready.thin_bps and known and (known.link, known.planned) == (ready.link, ready.planned):
            # This is only a new measurement, and a thin link cannot afford a second opening.
            known.delay_ns = ready.delay_ns
            return self._ask(now)
        peer = GossipPeer(node, ready.link, ready.delay_ns, planned=ready.planned)
        self._peers[node] = peer
        self._digests.on_link(now)
        self._anti_entropy.disconnect(node)
        if self._scope.is_local:  # a suspend of a few minutes outlasts our own TTLs
            self._rows += self._renew(now)
        self._forget_expired(now)
        presence = self._table.get(tag_of(node, KINDS[Presence]))
        self._rows += self._saved.keep(presence, neighbour=True)
        nearby = [e for e in self._table.hop_limited() if e.hops and self._may_have(node, e)]
        # If only one end knows that an outage was cancelled, the other soon closes this link.
        tags = (self._schedules[end] for end in (self._me, node) if end in self._schedules)
        schedules = [e for e in map(self._table.get, tags) if e and self._may_have(node, e)]
        for entry in (*self._own_entries(), *nearby, *schedules):
            is_listed = entry is self._table.roster.entries.get(entry.tag)
            is_late = isinstance(entry.statement.body, _LATE_OWN)
            if not is_listed and (not is_late or self._may_have(node, entry)):
                peer.to_send[entry.tag] = None
        # A digest may take many round trips to find a manifest, which a short pass does not have.
        peer.to_announce.update(self._manifests.tags)
        effects = peer.flush(self._table, now)
        return [*effects, *self._anti_entropy.open(node, peer), *self._ask(now)]

    def _on_announced(
        self, node: NodeId, peer: GossipPeer, held: Sequence[Held], now: Instant
    ) -> list[Effect]:
        """Request the announced statements that this node lacks, each from one neighbour
        at a time.
        """
        is_full = len(self._table) >= TABLE_MAX
        for item in held:
            sequence = self._table.sequence(item.tag)
            is_missing = self._table.lacks(item) or self._may_be_forgotten(item, sequence)
            if sequence == item.sequence and not is_missing:
                peer.mark_known(item.tag)
            is_pending = self._pending.has(item.tag, item.sequence, now)
            if is_missing and not is_pending and (sequence or not is_full):
                self._wants.announced(item.tag, item.sequence, node)
        return self._ask(now)

    def _may_be_forgotten(self, item: Held, sequence: int) -> bool:
        """Return whether an announced statement may be a manifest that this node has forgotten.

        Args:
            sequence: The sequence number of the stored statement with the same tag.
        """
        is_own = item.tag == self._manifest_tag and self._manifests.first_at > 0
        return is_own and item.sequence != sequence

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
            if tag == self._manifest_tag and tag in self._wants:
                continue  # it could replace the forgotten manifest that this node has requested
            if (entry := self._table.get(tag)) and self._may_have(node, entry):
                peer.queue(tag, now, give=True)
        return peer.flush(self._table, now)


def _withdrawal_signals(statement: Statement, now: Instant) -> list[Effect]:
    """Return the signals that undo an expired statement in the node's other state machines."""
    match statement.body:
        case Presence():
            return [NodeForgotten(statement.author)]
        case LinkState():
            return [StatementAccepted(statement.author, LinkState((), ()), now)]
        case SuspicionReport():
            return [StatementAccepted(statement.author, SuspicionReport(()), now)]
        case _:
            return []


def _is_outage_schedule(effect: Effect) -> bool:
    """Return whether an effect reports an accepted outage schedule."""
    return isinstance(effect, StatementAccepted) and isinstance(effect.body, OutageSchedule)


def _needs_no_correction(body: object) -> bool:
    """Return whether a node's statement from before a restart makes it publish no replacement.

    Bookings lapse by themselves, and an empty report is what a node that has just started believes.
    """
    return isinstance(body, Bookings) or body in _EMPTY_REPORTS


def _accepted_signal(statement: Statement) -> Effect:
    """Return the effect that reports an accepted statement to the rest of the node.

    Orbital elements become `ElementsReceived` for the driver, which computes the contact plans.
    Manifests and holdings become `SkyStatementAccepted`, and everything else
    `StatementAccepted`.
    """
    body = statement.body
    if isinstance(body, Orbit):
        return ElementsReceived(body, statement.author, statement.issued_at)
    if isinstance(body, SkyManifest | SkyHoldings):
        return SkyStatementAccepted(statement.author, body, statement.issued_at)
    return StatementAccepted(statement.author, body, statement.issued_at)
