"""Records of gossip: sequences rise, and nothing is believed without signature and permission."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence

import msgspec

import protocols
from meshd.core import Effect, ElementsReceived, Event, Note, SendFrame
from meshd.core.roster import decode_entry
from meshd.gossip.gossip import SEQUENCE_ROW
from protocols import LinkMessage
from protocols import gossip as wire
from protocols.certificate import DOMAIN, ELEMENTS, Certificate, Revocations, SignedCertificate
from protocols.link import Hello
from protocols.record import DOMAIN as RECORD_DOMAIN
from protocols.record import Orbit, Presence, Statement, Verifier
from protocols.types import Instant, NodeId
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, require
from sim.invariants.packets import message_tag


class RecordMonotonicity(Invariant):
    """At every node an author's sequence only rises, and each statement is signed."""

    def __init__(self, reached: Counter[str], verifier: Verifier) -> None:
        super().__init__(reached, verifier)
        self._seen: dict[tuple[int, int, int], int] = {}
        self._forgiven: set[NodeId] = set()
        """Authors on an old copy of their disk, which use numbers again."""
        self._said: dict[tuple[NodeId, int], bytes] = {}
        """The statement that each author has sent under each number."""

    def after_event(
        self,
        host: Host,
        event: Event,
        message: LinkMessage | None,
        effects: Sequence[Effect],
        local_time: Instant,
    ) -> None:
        if "sequence" in host.waived:
            self._forgiven.add(host.id)
        if any(isinstance(effect, Note) and "serial" in effect.fields for effect in effects):
            self._excluded(host)
        if isinstance(message, wire.Records):
            self._received(host, message, local_time)

    def on_effect(self, host: Host, effect: Effect) -> None:
        if not isinstance(effect, SendFrame) or message_tag(effect.frame) != b"\xa7records":
            return
        message = protocols.LINK.decode(effect.frame)
        assert isinstance(message, wire.Records)
        promised = int(host.rows.get(SEQUENCE_ROW, b"0"))
        for record in message.records:
            said = decode_entry(record).statement
            if said.author != host.id or "sequence" in host.waived:
                continue
            number = said.sequence
            reserved = number <= promised
            require(reserved, "a number is reserved on disk before it is used", host.name, number)
            same = self._said.setdefault((host.id, number), record.statement) == record.statement
            require(same, "no sequence number is used twice", host.name, number)

    def _excluded(self, host: Host) -> None:
        """A node whose certificate was revoked is forgotten, and starts anew when allowed again."""
        assert host.node is not None
        held = host.node.gossip.tables().statements
        for place in [p for p in self._seen if p[0] == host.index and held.get(p[2]) is None]:
            del self._seen[place]

    def _received(self, host: Host, message: wire.Records, local_time: Instant) -> None:
        assert host.node is not None
        table = host.node.gossip.tables().statements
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
            sequence = entry.statement.sequence
            place = (host.index, host.incarnation, said.tag)
            last = self._seen.get(place, 0)
            risen = sequence >= last or statement.author in self._forgiven
            require(risen, "a table's sequence never falls", host.name, said.key, sequence)
            self._seen[place] = sequence
            if sequence != last:
                proof = entry.record
                genuine = self.verifier(
                    entry.statement.author, RECORD_DOMAIN + proof.statement, proof.signature
                )
                require(genuine, "nothing is believed that is not signed", host.name, said.key)
                ahead = entry.statement.issued_at > local_time + 61_000_000_000
                require(not ahead, "nothing is believed that comes from the future", said.key)


class RecordAuthorization(Invariant):
    """Where there are operators, no node holds a record, or a link, that they did not allow.

    Judged by a plain reading of the protocol (section 4), independent of `meshd.trust`.
    """

    def after_event(
        self,
        host: Host,
        event: Event,
        message: LinkMessage | None,
        effects: Sequence[Effect],
        local_time: Instant,
    ) -> None:
        if not host.config.trust.operators or host.node is None:
            return
        match message:
            case wire.Records(records=records):
                for said in map(decode_entry, records):
                    self._judge(host, said.tag, said.statement, local_time)
            case Hello(node=node, certificate=sealed):
                if host.node.neighbours.ready_link(node) is not None:
                    certificate = self._certificate(host, node, sealed)
                    holds = certificate is not None and _holds(certificate, local_time)
                    require(holds, "a neighbour's certificate holds", host.name, node)
        for effect in effects:
            if isinstance(effect, ElementsReceived):
                orbit = effect.orbit
                require(_possible(orbit), "no elements are taken that no orbit has", orbit.name)

    def _judge(self, host: Host, tag: int, statement: Statement, local_time: Instant) -> None:
        assert host.node is not None
        held = host.node.gossip.tables().statements.get(tag)
        refused = held is None or held.statement.sequence < statement.sequence
        self.reached["a statement was not believed of who may not say it"] += refused and (
            not self._allowed(host, statement, local_time)
        )
        if not refused and held is not None and held.statement == statement:
            allowed = self._allowed(host, statement, local_time)
            author = statement.author
            require(allowed, "nothing is held of who may not say it", host.name, author, tag)

    def _allowed(self, host: Host, statement: Statement, local_time: Instant) -> bool:
        author = NodeId(statement.author)
        body = statement.body
        operators = [operator.id for operator in host.config.trust.operators]
        if isinstance(body, Revocations):
            return author in operators
        if isinstance(body, Presence):
            certificate = self._certificate(host, author, body.certificate)
            same = certificate is not None and certificate.site == body.site
            return same and certificate is not None and _holds(certificate, local_time)
        if not isinstance(body, Orbit):
            return True  # of whom a presence was believed: looked at when that came
        certificate = self._certificate(host, author, body.certificate)
        fleet = body.name.rsplit("-", 1)[0]
        if certificate is None or not _possible(body) or not _holds(certificate, local_time):
            return False
        number = operators.index(NodeId(certificate.operator))
        return ELEMENTS in certificate.roles and fleet == f"sat-{number}"

    def _certificate(
        self, host: Host, node: NodeId, sealed: SignedCertificate | None
    ) -> Certificate | None:
        """The certificate, if a trusted operator signed it for this node; it may have expired."""
        if sealed is None:
            return None
        found = msgspec.msgpack.decode(sealed.certificate, type=Certificate)
        operators = [operator.id for operator in host.config.trust.operators]
        if found.node != node or found.operator not in operators:
            return None
        genuine = self.verifier(
            NodeId(found.operator), DOMAIN + sealed.certificate, sealed.signature
        )
        return found if genuine else None


def _holds(certificate: Certificate, at: Instant) -> bool:
    return certificate.not_before <= at < certificate.not_after


def _possible(orbit: Orbit) -> bool:
    numbers = (orbit.eccentricity, orbit.mean_motion_rev_day, orbit.inclination_deg, orbit.bstar)
    finite = all(map(math.isfinite, numbers))
    axis_km = (398_600.8 / (orbit.mean_motion_rev_day * 2 * math.pi / 86_400) ** 2) ** (1 / 3)
    return finite and orbit.eccentricity < 1 and axis_km * (1 - orbit.eccentricity) > 6_378.135
