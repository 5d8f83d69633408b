"""Delivers new certificates to their nodes, and accepts those that supersede this node's own.

Any such certificate is called a renewal here, whether it extends the old one, readmits a revoked
node, or changes a site or role.

A renewal is soft state. The node to which the operator hands it keeps it on disk until it expires,
and retransmits it whenever its target does not show it. A target that loses its disk therefore gets
it again. A target whose certificate is revoked or has expired has no links, so it gets its renewal
in the `Bye` with which a neighbour refuses its handshake (see `CertificateOffer`).
"""

from dataclasses import dataclass
from typing import Literal, TypeAlias

import msgspec
from msgspec import msgpack
from msgspec.structs import replace

import protocols
from meshd.base.waits import Backoff
from meshd.core import (
    Effect,
    Event,
    NodeLocated,
    Note,
    PayloadArrived,
    PayloadOffered,
    Persist,
    Publish,
    RenewalOffered,
    RenewalWanted,
    Started,
    StatementAccepted,
    TimerFired,
)
from meshd.core.refusals import refusal
from meshd.core.rows import RowKind, RowPolicy
from meshd.core.trust.certificates import is_same_grant, renews, supersedes
from meshd.core.trust.trust import CERTIFICATE_ROW, Trust
from meshd.network.context import NodeContext
from meshd.network.courier import Courier
from meshd.network.retries import RetryQueue
from protocols.certificate import Certificate, SignedCertificate, decode_certificate
from protocols.errors import MeshError, ProtocolError
from protocols.outage import SCHEDULE_TTL_NS
from protocols.packet_labels import PacketLabel
from protocols.record import Presence
from protocols.renewal import RENEWAL_PORT, Renewal, RenewalAnswer, RenewalMessage
from protocols.types import HOUR, SECOND, Instant, NodeId, PacketId

RENEWALS_MAX = 16_384
"""Maximum number of nodes for which one node holds renewals that have not expired."""

RETRY_BACKOFF = Backoff(10 * SECOND, 6 * HOUR)
"""Time, beyond the predicted round trip, to wait for an answer before retransmitting."""

RenewalState: TypeAlias = Literal["waiting", "refused", "renewed"]
"""The progress of a renewal. One that was refused is still retried if the cause can pass."""


class RenewalRow(msgspec.Struct, frozen=True, array_like=True):
    """The persistent record of the renewal that this node holds for a node."""

    certificate: SignedCertificate
    name: str
    """The name of the node, which the directory forgets if its certificate expires."""
    is_delivered: bool = False


@dataclass(slots=True)
class HeldRenewal:
    """The in-memory state of a renewal that this node holds."""

    row: RenewalRow
    certificate: Certificate
    code: str = ""
    """The error code in the node's latest answer, or "" if there was none."""


def read_renewal_row(value: bytes) -> HeldRenewal:
    """Decode a stored renewal. This raises one of `UNREADABLE` if the row is invalid."""
    row = msgpack.decode(value, type=RenewalRow)
    return HeldRenewal(row, decode_certificate(row.certificate))


RENEWAL_ROW = RowKind("renewal/", read_renewal_row, RowPolicy.REPEATED)
"""A `RenewalRow`. The id of its node follows the prefix."""


class CertificateRenewals:
    """The state machine for both ends of a renewal.

    Args:
        can_move: Whether the node's driver restarts it at another site after "site-changed".

    Attributes:
        held: The renewals that this node holds, by their nodes. Callers must not modify them.
        move: The accepted certificate for another site, which only the next start can use.
    """

    def __init__(self, context: NodeContext, trust: Trust, can_move: bool = False) -> None:
        me = self._me = context.me
        self._cluster = context.cluster
        router = self._router = context.router
        self._trust = trust
        self._can_move = can_move
        self.move: SignedCertificate | None = None
        self._courier = Courier(
            me,
            PacketLabel.CERTIFICATE_RENEWALS,
            RENEWAL_PORT,
            protocols.RENEWAL,
            router,
            context.cluster,
        )
        self.held: dict[NodeId, HeldRenewal] = {}
        self.retries: RetryQueue[NodeId, RenewalMessage] = context.retry_queues.new(
            self._courier, RETRY_BACKOFF
        )
        self._uncommitted: SignedCertificate | None = None
        """A renewal of this node's own certificate that may not be on disk yet."""
        self._barrier: PacketId | None = None
        """The packet to this node itself whose arrival shows that `_uncommitted` is on disk."""

    def state(self, node: NodeId) -> tuple[RenewalState, str]:
        """Return the state of a held renewal, and the error code if it is refused."""
        held = self.held[node]
        if code := self._obstacle(held.certificate):
            return "refused", code
        if held.row.is_delivered:
            return "renewed", ""
        return "refused" if held.code else "waiting", held.code

    def check(self, sealed: SignedCertificate, now: Instant) -> None:
        """Check that this node can undertake to deliver a renewal.

        Raises:
            MeshError: "renewals-full" or one of `CERTIFICATE_ERRORS`.
        """
        certificate = self._trust.check_renewal(sealed, now)
        node = certificate.node
        if code := self._obstacle(certificate):
            raise MeshError(code, f"{node} would not accept this certificate: {code}")
        held = self.held.get(node)
        is_outdated = held and (held.certificate.issued_at or 0) > (certificate.issued_at or 0)
        if is_outdated and self.state(node)[0] == "waiting":
            raise MeshError("certificate-mismatch", f"a later certificate is on its way to {node}")
        if node not in self.held and len(self.held) - len(self._expired(now)) >= RENEWALS_MAX:
            message = f"this daemon holds {RENEWALS_MAX} renewals; renew the others at another one"
            raise MeshError("renewals-full", message)

    def next_deadline(self) -> Instant | None:
        return self.retries.next_deadline()

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        match event:
            case PayloadArrived():
                return self._on_payload(event, now)
            case StatementAccepted(author=node, body=Presence() as presence) if node in self.held:
                return self._on_presence(node, presence, now)
            case RenewalWanted(certificate=sealed):
                return self._hold(sealed, now)
            case RenewalOffered(certificate=sealed):
                return self._on_offer_in_refusal(sealed, now)
            case Started(rows=rows):
                for key, value in rows:
                    if key.startswith(RENEWAL_ROW.prefix):
                        self._enter(RENEWAL_ROW.decode(value), now)
            case TimerFired():
                return self._wake(now)
        return []

    def _on_payload(self, arrived: PayloadArrived, now: Instant) -> list[Effect]:
        node = arrived.source
        if node == self._me and not arrived.payload:
            return self._adopt(now) if arrived.packet == self._barrier else []
        try:
            message = protocols.RENEWAL.decode(arrived.payload)
            if isinstance(message, Renewal):
                return self._on_renewal(node, message.certificate, now)
        except ProtocolError as error:
            return [refusal(node, error)]
        held = self.held.get(node)
        if held is None or held.certificate.not_after != message.not_after:
            return []
        if message.issued_at not in (None, held.certificate.issued_at):  # 0.11.0 sends none.
            return []
        if message.code == "not-trusted" and self._has_other_keys(held.certificate.operator):
            return []  # The packet has overtaken the gossip of the succession, so it is retried.
        held.code = message.code
        return [] if message.code else self._set_delivered(held, now, is_delivered=True)

    def _has_other_keys(self, key: NodeId) -> bool:
        return len(self._trust.policy.keys.of(key)) > 1

    # --- the renewals that this node delivers -----------------------------------------------------

    def _hold(self, sealed: SignedCertificate, now: Instant) -> list[Effect]:
        try:
            self.check(sealed, now)
        except MeshError as error:
            return [Note(error.code, {"message": error.message})]
        certificate = decode_certificate(sealed)
        node = certificate.node
        name = self._cluster.directory.name_of(node)
        if name == node and node in self.held:
            name = self.held[node].row.name
        held = HeldRenewal(RenewalRow(sealed, name), certificate)
        effects = self._forget_expired(now) if len(self.held) >= RENEWALS_MAX else []
        self._enter(held, now)
        return [*effects, _persist(held)]

    def _enter(self, held: HeldRenewal, now: Instant) -> None:
        node = held.certificate.node
        self.held[node] = held
        self._trust.renewals[node] = held.row.certificate
        if not held.row.is_delivered:
            self.retries.add(node, now)

    def _obstacle(self, certificate: Certificate) -> str:
        """Return the error code if a renewal's node is known to be unable to use it, or else ""."""
        node = certificate.node
        shown = self._trust.certificates.get(node)
        if self._trust.has_revoked(certificate):
            return "certificate-revoked"
        return "" if shown is None or self._fits(certificate, shown) else "certificate-mismatch"

    def _fits(self, offered: Certificate, own: Certificate) -> bool:
        """Return whether a node with the certificate `own` installs an offer, or has no need to."""
        return is_same_grant(offered, own) or supersedes(offered, own, self._trust.policy)

    def _on_presence(self, node: NodeId, presence: Presence, now: Instant) -> list[Effect]:
        if presence.certificate is None:
            return []
        held = self.held[node]
        shown = decode_certificate(presence.certificate)
        is_delivered = shown == held.certificate or renews(shown, held.certificate)
        return self._set_delivered(held, now, is_delivered=is_delivered)

    def _set_delivered(
        self, held: HeldRenewal, now: Instant, *, is_delivered: bool
    ) -> list[Effect]:
        node = held.certificate.node
        if is_delivered:
            self.retries.remove(node)
            held.code = ""
        elif node not in self.retries:  # Its next presence may already show the renewal.
            self.retries.add(node, now + self._cluster.pace.stretch(RETRY_BACKOFF.first_ns))
        if held.row.is_delivered == is_delivered:
            return []
        held.row = replace(held.row, is_delivered=is_delivered)
        notes = [Note("renewal-delivered", {"node": node})] if is_delivered else []
        return [_persist(held), *notes]

    def _wake(self, now: Instant) -> list[Effect]:
        effects = self._forget_expired(now)
        for node in self.retries.due(now):
            effects += self._send(self.held[node], now)
        return effects

    def _send(self, held: HeldRenewal, now: Instant) -> list[Effect]:
        """Send a renewal and set its timeout. After an obstacle, only a presence resumes this."""
        node = held.certificate.node
        if self._obstacle(held.certificate):
            self.retries.remove(node)
            return []
        sent = self.retries.send(node, [node], Renewal(held.row.certificate), now)
        return [*self._locate(held.certificate), *sent]

    def _locate(self, certificate: Certificate) -> list[Effect]:
        """Tell a lattice's router the site of a far node, for which the certificate vouches."""
        router = self._router
        if router.gossip_hops is None or self._cluster.directory.site(certificate.node) is not None:
            return []
        site = self._cluster.geometry.site_of(certificate.site)
        return [] if site is None else [NodeLocated(certificate.node, site)]

    def _expired(self, now: Instant) -> list[NodeId]:
        steady = self._cluster.steady.earliest(now)
        return [node for node, held in self.held.items() if held.certificate.not_after <= steady]

    def _forget_expired(self, now: Instant) -> list[Effect]:
        expired = self._expired(now)
        for node in expired:
            del self.held[node], self._trust.renewals[node]
            self.retries.remove(node)
        return [Persist(RENEWAL_ROW.prefix + node, None) for node in expired]

    # --- this node's own certificate --------------------------------------------------------------

    def _on_renewal(self, source: NodeId, sealed: SignedCertificate, now: Instant) -> list[Effect]:
        """Store a renewal and answer it. An older one is confirmed too, but changes nothing.

        Raises:
            ProtocolError: "bad-certificate" if the certificate cannot be decoded.
        """
        offered = decode_certificate(sealed)
        answer = RenewalAnswer(offered.not_after, "", offered.issued_at)
        try:
            later = self._later_of(sealed, now)
            if self._is_for_another_site(later):
                return self._move(later)
            effects = self._store(later, now)
        except ProtocolError as error:
            effects = [refusal(source, error)]
            answer = replace(answer, code=error.code)
        return [*effects, self._courier.send(source, answer, now)]

    def _on_offer_in_refusal(self, sealed: SignedCertificate, now: Instant) -> list[Effect]:
        """Store a renewal that came with a `Bye`, whose sender need not be a member of the mesh."""
        try:
            later = self._later_of(sealed, now)
            if self._is_for_another_site(later):
                return self._move(later)
        except ProtocolError:
            return []  # The refusal of the link has been noted already.
        is_known = later in (self._uncommitted, self._trust.policy.certificate)
        return [] if is_known else self._store(later, now)

    def _later_of(self, sealed: SignedCertificate, now: Instant) -> SignedCertificate:
        """Return an offered certificate or this node's own, whichever supersedes the other.

        Raises:
            ProtocolError: The offer is not valid, or is another one that does not supersede it.
        """
        offered = self._trust.check_renewal(sealed, now)
        own = self.move or self._uncommitted or self._trust.policy.certificate
        if own is None or not self._fits(offered, decode_certificate(own)):
            message = f"certificate {offered.serial} of {offered.node} does not replace this node's"
            raise ProtocolError("certificate-mismatch", message)
        return sealed if supersedes(offered, decode_certificate(own), self._trust.policy) else own

    def _is_for_another_site(self, sealed: SignedCertificate) -> bool:
        return decode_certificate(sealed).site != self._trust.certificates[self._me].site

    def _move(self, sealed: SignedCertificate) -> list[Effect]:
        """Ask the driver to restart this node at the site of a certificate.

        Raises:
            ProtocolError: "site-mismatch" if the node could not run there, and would be cut off.
        """
        site = decode_certificate(sealed).site
        can_move = self._can_move and self._me not in self._trust.policy.adopted
        if not can_move or self._cluster.geometry.site_of(site) is None:
            raise ProtocolError("site-mismatch", f"this node cannot move to the site {site!r}")
        self.move = sealed
        return [Note("site-changed", {"node": self._me, "site": site})]

    def _store(self, sealed: SignedCertificate, now: Instant) -> list[Effect]:
        """Write this node's certificate. A packet that follows the write waits for its commit."""
        self.move = None
        effects: list[Effect] = [Persist(CERTIFICATE_ROW.prefix, msgpack.encode(sealed))]
        if sealed != self._trust.policy.certificate:
            self._uncommitted = sealed
            self._barrier = self._courier.ids.next(now)
            effects.append(PayloadOffered(self._barrier, self._me, RENEWAL_PORT, b"", HOUR))
        return effects

    def _adopt(self, now: Instant) -> list[Effect]:
        """Use the renewal that has reached the disk. The node then republishes its presence."""
        sealed = self._uncommitted
        assert sealed is not None
        self._uncommitted = None
        self._barrier = None
        self._trust.use_certificate(sealed)
        effects: list[Effect] = [Note("certificate-renewed", {"node": self._me})]
        outages = self._cluster.outages
        if outages.pending(self._me, now):  # The key of its old certificate may be retired.
            schedule = replace(outages.schedules[self._me], certificate=sealed)
            effects.append(Publish(schedule, SCHEDULE_TTL_NS))
        return effects


def _persist(held: HeldRenewal) -> Persist:
    return Persist(RENEWAL_ROW.prefix + held.certificate.node, msgpack.encode(held.row))
