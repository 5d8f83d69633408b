"""Invariants of gossip records: sequence numbers increase, and records are signed and permitted."""

import math
from functools import lru_cache

import msgspec

import protocols
from meshd.core import Effect, ElementsReceived, FrameReceived, Note, SendFrame, Started
from meshd.core.roster import decode_entry
from meshd.network.gossip.gossip import SEQUENCE_ROW
from protocols import gossip as wire
from protocols.certificate import (
    DOMAIN,
    ELEMENTS,
    Certificate,
    CertificateOffer,
    CertificateRevocation,
    Revocations,
    SignedCertificate,
    TokenRevocation,
)
from protocols.link import Hello
from protocols.record import DOMAIN as RECORD_DOMAIN
from protocols.record import Beacon, Orbit, Presence, Statement
from protocols.types import Instant, NodeId
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require
from sim.invariants.tags import HELLO_TAG, RECORDS_TAG
from sim.invariants.waivers import Waiver, waive

VERIFIED_MAX = 4_096
"""Number of verified signatures that are remembered, since every node receives the same ones."""


class RecordMonotonicity(Invariant):
    """Checks that each author's sequence numbers only increase, and that statements are signed."""

    triggers = (Started, RECORDS_TAG, Note)
    effect_triggers = (RECORDS_TAG,)

    def __post_init__(self) -> None:
        self._seen: dict[tuple[int, int, int], int] = {}
        self._expires_at: dict[tuple[int, int, int], Instant] = {}
        """The time at which each statement of `_seen` expires."""
        self._forgiven: set[NodeId] = set()
        """Authors whose disk was rolled back, and which may therefore reuse sequence numbers."""
        self._statements: dict[tuple[NodeId, int], bytes] = {}
        """The encoded statement that was sent under each (author, sequence number)."""
        self._unreserved: dict[NodeId, int] = {}
        """The highest number that each author has used beyond its reservation, on a sick disk."""
        self._is_signed = lru_cache(VERIFIED_MAX)(self.verifier)

    def after_event(self, host: Host, step: Step) -> None:
        if "sequence" in host.waived:
            self._forgiven.add(host.id)
        for effect in step.effects:
            if type(effect) is Note and "serial" in effect.fields:
                self._excluded(host)
                break
        if isinstance(step.message, wire.Records):
            self._received(host, step.message, step.local_time)

    def on_effect(self, host: Host, effect: Effect) -> None:
        assert isinstance(effect, SendFrame)
        message = protocols.LINK.decode(effect.frame)
        assert isinstance(message, wire.Records)
        promised = int(host.rows.get(SEQUENCE_ROW.prefix, b"0"))
        for record in message.records:
            said = decode_entry(record).statement
            if said.author != host.id:
                continue
            has_lost_disk = "sequence" in host.waived
            number = said.sequence
            if number > promised and host.running.cluster.own_disk.is_sick:
                self._unreserved[host.id] = max(number, self._unreserved.get(host.id, 0))
            limit = max(promised, self._unreserved.get(host.id, 0))
            reserved = number <= limit or self._is_excused(has_lost_disk)
            require(reserved, "a sequence number is reserved on disk before use", host.name, number)
            same = (
                self._statements.setdefault((host.id, number), record.statement) == record.statement
            )
            same = same or self._is_excused(has_lost_disk)
            require(same, "no sequence number is used twice", host.name, number)

    def on_killed(self, host: Host) -> None:
        if self._unreserved.pop(host.id, 0) > int(host.rows.get(SEQUENCE_ROW.prefix, b"0")):
            host.waived.add("sequence")

    def _is_excused(self, has_lost_disk: bool) -> bool:
        return waive(self.reached, Waiver.LOST_SEQUENCE, has_lost_disk)

    def _excluded(self, host: Host) -> None:
        """Forget the sequence numbers of the statements that a host dropped after a revocation.

        A revoked node starts afresh if it is admitted again.
        """
        held = host.running.gossip.tables().statements
        for place in [p for p in self._seen if p[0] == host.index and held.get(p[2]) is None]:
            del self._seen[place]

    def _received(self, host: Host, message: wire.Records, local_time: Instant) -> None:
        table = host.running.gossip.tables().statements
        for record in message.records:
            said = decode_entry(record)
            statement = said.statement
            entry = table.get(said.tag)
            self.reached["a node heard its own voice from a life before"] += (
                statement.author == host.id
                and entry is not None
                and entry.statement.sequence > statement.sequence
            )
            if entry is None:
                continue
            place = (host.index, host.incarnation, said.tag)
            has_expired = self._expires_at.get(place, local_time + 1) <= local_time
            may_revert = has_expired or isinstance(statement.body, Beacon)
            if may_revert and entry is table.roster.entries.get(said.tag):
                continue  # The roster's presence or idle load applies again.
            sequence = entry.statement.sequence
            last = 0 if has_expired else self._seen.get(place, 0)
            risen = sequence >= last or self._is_excused(statement.author in self._forgiven)
            require(
                risen, "a stored sequence number never decreases", host.name, said.key, sequence
            )
            self._seen[place] = sequence
            self._expires_at[place] = entry.expires_at
            if sequence != last:
                proof = entry.record
                genuine = self._is_signed(
                    entry.statement.author, RECORD_DOMAIN + proof.statement, proof.signature
                )
                require(
                    genuine, "every stored statement has a valid signature", host.name, said.key
                )
                ahead = entry.statement.issued_at > local_time + 61_000_000_000
                require(not ahead, "no future-dated statement is stored", said.key)


class RecordAuthorization(Invariant):
    """Checks that no node accepts a record or a neighbour that the operators have not authorised.

    The check applies only to meshes with operators. It implements section 4 of the protocol
    directly, independently of `meshd.core.trust`.
    """

    triggers = (RECORDS_TAG, HELLO_TAG, ElementsReceived)

    def concerns(self, host: Host) -> bool:
        return bool(host.config.trust.operators)

    def after_event(self, host: Host, step: Step) -> None:
        if not host.config.trust.operators or host.node is None:
            return
        match step.message:
            case wire.Records(records=records):
                for said in map(decode_entry, records):
                    self._check_statement(host, said.tag, said.statement, step.local_time)
            case Hello(node=node, certificate=sealed):
                # A refusal closes only this link. An older one may outlast a jump of the clock.
                assert isinstance(step.event, FrameReceived)
                if step.event.link in {each.link for each in host.node.neighbours.view()}:
                    certificate = self._certificate(host, node, sealed)
                    holds = certificate is not None and _holds(certificate, step.local_time)
                    require(holds, "a neighbour's certificate is valid", host.name, node)
        for effect in step.effects:
            if isinstance(effect, ElementsReceived):
                orbit = effect.orbit
                require(_possible(orbit), "impossible orbital elements are rejected", orbit.name)

    def _check_statement(
        self, host: Host, tag: int, statement: Statement, local_time: Instant
    ) -> None:
        held = host.running.gossip.tables().statements.get(tag)
        refused = held is None or held.statement.sequence < statement.sequence
        self.reached["a statement was not believed of who may not say it"] += refused and (
            not self._allowed(host, statement, local_time)
        )
        if not refused and held is not None and held.statement == statement:
            allowed = self._allowed(host, statement, local_time)
            author = statement.author
            require(allowed, "no unauthorised statement is stored", host.name, author, tag)

    def _allowed(self, host: Host, statement: Statement, local_time: Instant) -> bool:
        author = NodeId(statement.author)
        body = statement.body
        operators = _numbers_of_keys(host)
        if isinstance(
            body, Revocations | CertificateRevocation | TokenRevocation | CertificateOffer
        ):
            return author in operators
        if isinstance(body, Presence):
            certificate = self._certificate(host, author, body.certificate)
            same = certificate is not None and certificate.site == body.site
            return same and certificate is not None and _holds(certificate, local_time)
        if not isinstance(body, Orbit):
            return True  # the author's certificate was checked with its presence record
        certificate = self._certificate(host, author, body.certificate)
        fleet = body.name.rsplit("-", 1)[0]
        if certificate is None or not _possible(body) or not _holds(certificate, local_time):
            return False
        fleets = [f"sat-{number}" for number in operators[certificate.operator]]
        return ELEMENTS in certificate.roles and fleet in fleets

    def _certificate(
        self, host: Host, node: NodeId, sealed: SignedCertificate | None
    ) -> Certificate | None:
        """Return the decoded certificate if a trusted operator signed it for `node`, or else None.

        The certificate may have expired. An adopted node need not show its own.
        """
        sealed = sealed or host.config.trust.adopted.get(node)
        if sealed is None:
            return None
        found = msgspec.msgpack.decode(sealed.certificate, type=Certificate)
        if found.node != node or found.operator not in _numbers_of_keys(host):
            return None
        genuine = self.verifier(
            NodeId(found.operator), DOMAIN + sealed.certificate, sealed.signature
        )
        return found if genuine else None


def _numbers_of_keys(host: Host) -> dict[NodeId, list[int]]:
    """Return the configured operators that each key stands for. `KeySuccession` checks the keys."""
    numbers: dict[NodeId, list[int]] = {}
    for number, operator in enumerate(host.config.trust.operators):
        for key in host.running.trust.policy.keys.of(operator.id):
            numbers.setdefault(key, []).append(number)
    return numbers


def _holds(certificate: Certificate, at: Instant) -> bool:
    """Return whether the instant `at` is within the certificate's validity period."""
    return certificate.not_before <= at < certificate.not_after


def _possible(orbit: Orbit) -> bool:
    """Return whether orbital elements are finite and describe an ellipse that clears the Earth."""
    numbers = (orbit.eccentricity, orbit.mean_motion_rev_day, orbit.inclination_deg, orbit.bstar)
    finite = all(map(math.isfinite, numbers))
    axis_km = (398_600.8 / (orbit.mean_motion_rev_day * 2 * math.pi / 86_400) ** 2) ** (1 / 3)
    return finite and orbit.eccentricity < 1 and axis_km * (1 - orbit.eccentricity) > 6_378.135
