"""The state machine that decides which nodes may be neighbours and which statements to accept."""

from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple, Protocol

from msgspec import msgpack

from meshd.core import (
    Effect,
    Event,
    NodeForgotten,
    Note,
    Persist,
    RosterLoaded,
    Started,
    StatementAccepted,
    TimerFired,
    TrustRevoked,
)
from meshd.core.rows import RowKind, RowPolicy, packed
from meshd.core.trust.certificates import invalid_reason, renews, supersedes, verify_certificate
from meshd.core.trust.operator_keys import KEY_ROW, RETIRED, digest_of
from meshd.core.trust.policy import TrustPolicy
from meshd.core.trust.revoked_certificates import (
    REVOKED_CERTIFICATES_MAX,
    RevokedSerial,
    entries_of,
    is_covered,
)
from meshd.core.trust.revoked_tokens import RevokedTokens
from meshd.orbits.sky.element_schedule import AHEAD_MAX_NS, TICK_NS, elements_of, epoch_error
from meshd.orbits.sky.elements import check_elements
from protocols.certificate import (
    ANY_HOLDER,
    ELEMENTS,
    Certificate,
    CertificateOffer,
    CertificateRevocation,
    Revocations,
    SignedCertificate,
    TokenRevocation,
    decode_certificate,
)
from protocols.errors import MeshError, ProtocolError
from protocols.outage import OutageSchedule
from protocols.record import CarriedStatement, Orbit, Presence, Record, Statement, Verifier
from protocols.sky import SkyManifest
from protocols.succession import KeyRetirement, Succession
from protocols.types import MINUTE, Instant, NodeId

UNKNOWN = "unknown-author"
"""Error code for a statement whose author's certificate has not arrived yet, but still may."""

SIGNING_SKEW_NS = MINUTE
"""Time by which a version of the sky may be dated after its manifest, by another clock."""

KEYS_CHANGED = "operator-keys-changed"
"""The code of the note that a node has learned of a succession or a retirement."""

CERTIFICATE_ROW = RowKind("own-certificate", packed(SignedCertificate), RowPolicy.DATA)
"""The stored row that holds the latest certificate that was delivered to this node."""

_INVALID = {
    "certificate-revoked": "was revoked; the operator can readmit it with `meshd operator sign`",
    "certificate-not-yet": "is not valid yet; check the clocks",
    "certificate-expired": "has expired; check the clocks, or ask the operator to renew it",
}
"""The wording of a refusal, for each code of `invalid_reason`."""


class RenewableExpiry(ProtocolError):
    """A neighbour's certificate is refused, and this node has a valid `renewal` to replace it."""

    def __init__(self, error: ProtocolError, renewal: SignedCertificate) -> None:
        super().__init__(error.code, error.message)
        self.renewal = renewal


class ExpiryClock(Protocol):
    """A clock that ignores unconfirmed steps of mission time, such as the router's steady clock."""

    def earliest(self, now: Instant) -> Instant:
        """Return the time that has surely been reached when mission time shows `now`."""
        ...

    def surely_at(self, date: Instant) -> Instant:
        """Return the mission time at which `earliest` reaches a date."""
        ...


class SkyAuthority(NamedTuple):
    """The part of the sky that the author of a manifest may change."""

    operator: str = ""
    """The id of the operator whose sites it may change, or "" for all sites in an open mesh."""
    only_site: str = ""
    """The satellite whose orbit is all that it may change, or "" if there is no such limit."""


class Trust:
    """Checks the certificates of nodes and the authority of gossiped statements.

    When a node's certificate expires or is revoked, the node is excluded, and `TrustRevoked` tells
    the other state machines. In an open mesh, which has no trusted operators, whatever a node says
    about itself is accepted.

    Handshakes and statements are checked by mission time. An exclusion deletes a node's statements,
    so it waits until the `steady` clock has reached the expiry too.
    """

    def __init__(
        self, me: NodeId, policy: TrustPolicy, verifier: Verifier, steady: ExpiryClock | None = None
    ) -> None:
        self._steady = steady
        self.renewals: dict[NodeId, SignedCertificate] = {}
        """The renewals that this node holds for others, which it offers if it refuses them."""
        self.offers: dict[NodeId, dict[NodeId, SignedCertificate]] = {}
        """The certificates that gossip has brought for that purpose, by node and by author."""
        self._me = me
        self.policy = policy
        self._verifier = verifier
        self._revoked: dict[NodeId, set[RevokedSerial]] = {}
        """The revoked certificates of each operator. No entry is ever removed."""
        self.revoked_tokens = RevokedTokens()
        self._stored_keys: set[Record] = set()
        """The successions and retirements that have a row in the store."""
        self._certificates: dict[NodeId, Certificate] = {}
        """The latest certificate of each node, which was valid when the node presented it."""
        self._excluded: dict[NodeId, str] = {}
        """The error code for each node whose certificate has since expired or been revoked."""
        self._next_expiry: Instant | None = None
        self._last_expired: Certificate | None = None
        """The authentic certificate that was last refused because it had expired."""

    # --- queries ----------------------------------------------------------------------------------

    def check_neighbour(self, node: NodeId, sealed: SignedCertificate | None, now: Instant) -> None:
        """Check that a node may be a neighbour, and remember the certificate that it presented.

        Raises:
            ProtocolError: The node is not on the allow-list or has no valid certificate. The code
                is one of `CERTIFICATE_ERRORS`. The error may be a `RenewableExpiry`.
        """
        if self.policy.allow and node not in self.policy.allow:
            raise ProtocolError("not-allowed", f"{node} is not in the allow-list of this daemon")
        if self.policy.open:
            return
        try:
            self._remember(node, self._current_certificate(sealed, node, now))
        except ProtocolError as error:
            shown = self._certificate_for(node, sealed)
            for renewal in self.replacements(node):
                offered = decode_certificate(renewal)
                is_valid = not self._invalid_reason(offered, now)
                if (
                    is_valid
                    and shown
                    and supersedes(offered, decode_certificate(shown), self.policy)
                ):
                    raise RenewableExpiry(error, renewal) from None
            raise

    def replacements(self, node: NodeId) -> list[SignedCertificate]:
        """Return the authentic certificates that this node keeps for another, the latest first."""

        def age(sealed: SignedCertificate) -> tuple[Instant, Instant]:
            certificate = decode_certificate(sealed)
            return -(certificate.issued_at or 0), -certificate.not_after

        held = [self.renewals[node]] if node in self.renewals else []
        return sorted([*held, *self.offers.get(node, {}).values()], key=age)

    def check_renewal(self, sealed: SignedCertificate, now: Instant) -> Certificate:
        """Verify a certificate for whichever node it names, and return it decoded.

        Raises:
            ProtocolError: It is not authentic, is revoked, or is not valid at `now`.
        """
        return self._current_certificate(sealed, decode_certificate(sealed).node, now)

    def refusal(self, statement: Statement, now: Instant, record: Record | None = None) -> str:
        """Return the error code for rejecting a correctly signed statement, or "" to accept it.

        As a side effect, the certificate in an accepted presence is recorded for its author.

        Args:
            record: The statement's signed form, by which the retirement of a key may keep it.
        """
        if self.policy.keys.bars(statement, record):
            return RETIRED
        try:
            self._check(statement, now)
        except MeshError as error:
            return error.code
        return ""

    def operator_of(self, node: NodeId) -> NodeId | None:
        """Return the operator that certified a node, or None if the node is unknown or excluded.

        Without operators the result is always None, so all nodes count as those of one operator.
        """
        if self.policy.open:
            return None
        if node == self._me and self.policy.certificate is not None:
            return self.identity_of(decode_certificate(self.policy.certificate).operator)
        known = self._certificates.get(node)
        if known is None or self.distrust_reason(node):
            return None
        return self.identity_of(known.operator)

    def identity_of(self, key: str) -> NodeId:
        """Return the id that stands for the operator of a key, whichever of its keys that is."""
        return self.policy.keys.identity(key)

    def own_successions(self) -> tuple[Record, ...]:
        """Return the successions that connect the keys of this node's operator."""
        keys = self.policy.keys
        return tuple(keys.successions(self.operator_of(self._me) or "")) if keys.joined else ()

    def distrust_reason(self, node: NodeId) -> str:
        """Return the error code if a node's known certificate is expired or revoked, or else "".

        A node goes on trusting itself after its own has expired, so that its work continues.
        """
        code = self._excluded.get(node, "")
        return "" if node == self._me and code in ("certificate-expired", RETIRED) else code

    def is_revoked(self, node: NodeId) -> bool:
        """Return whether the latest known certificate of a node, which may be this one, is revoked.

        Unlike `distrust_reason`, this also covers a certificate that had expired before.
        """
        known = self._certificates.get(node)
        return known is not None and self.has_revoked(known)

    def is_token_revoked(self, operator: NodeId, token: str) -> bool:
        """Return whether an operator has revoked the access token with the id `token`."""
        return any((key, token) in self.revoked_tokens for key in self.policy.keys.of(operator))

    def certificate_seen(self, node: NodeId) -> Certificate | None:
        """Return a node's known certificate, or the expired one for which it was just refused."""
        refused = self._last_expired
        return self._certificates.get(node, refused if refused and refused.node == node else None)

    def has_revoked(self, certificate: Certificate) -> bool:
        """Return whether a certificate's operator has revoked it, as far as is known here."""
        entries = self.revoked_by(certificate.operator)
        return is_covered(entries, certificate.node, certificate.serial)

    def revoked_by(self, operator: NodeId) -> Collection[RevokedSerial]:
        """Return the certificates that an operator is known to have revoked, in no order."""
        return self._revoked.get(operator, ())

    @property
    def certificates(self) -> Mapping[NodeId, Certificate]:
        """The latest certificate of each known node, including this one and the excluded ones."""
        return self._certificates

    @property
    def revoked(self) -> dict[NodeId, tuple[int, ...]]:
        """The serial numbers of the revoked certificates known to this node, sorted, by
        operator.
        """
        return {
            operator: tuple(sorted({each.serial for each in entries}))
            for operator, entries in sorted(self._revoked.items())
        }

    # --- events -----------------------------------------------------------------------------------

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        if self.policy.open:
            return []
        match event:
            case StatementAccepted():
                return self._on_statement(event, now)
            case RosterLoaded(roster=roster):
                for node, member in roster.members.items():
                    if member.presence.certificate is not None:
                        self._on_listed(node, decode_certificate(member.presence.certificate))
            case NodeForgotten(node=node):
                self._certificates.pop(node, None)
                self._excluded.pop(node, None)
            case Started(rows=rows):
                stored = [record for _, record in KEY_ROW.read(rows)]
                self._stored_keys.update(stored)
                self.learn_keys(stored)
                if self.policy.certificate is not None:
                    self._restore(decode_certificate(self.policy.certificate), rows)
                return self._review(now)
            case TimerFired():
                return self._review(now)
            case _:
                pass
        return []

    def _on_statement(self, event: StatementAccepted, now: Instant) -> list[Effect]:
        match event:
            case StatementAccepted(
                author=author, body=Revocations() | CertificateRevocation() as body
            ):
                return self._on_revoked(author, body, now)
            case StatementAccepted(author=author, body=TokenRevocation() as revocation):
                self.revoked_tokens.add(author, revocation)
            case StatementAccepted(author=author, body=CertificateOffer() as offer):
                self.offers.setdefault(offer.node, {})[author] = offer.certificate
            case StatementAccepted(body=Succession() | KeyRetirement()):
                return [*self._store_keys(), *self._review(now)]
            case StatementAccepted(author=author, body=Presence(certificate=sealed)):
                sealed = self._certificate_for(author, sealed)
                if sealed is not None and author != self._me:
                    self._remember(author, decode_certificate(sealed))
            case _:
                pass
        return []

    def _on_revoked(
        self, operator: NodeId, body: Revocations | CertificateRevocation, now: Instant
    ) -> list[Effect]:
        self._add_revoked(operator, entries_of(body))
        node = body.node if isinstance(body, CertificateRevocation) else None
        # A start replays every revocation, and a review reads every certificate.
        return self._review(now) if node is None or node in self._certificates else []

    def _add_revoked(self, author: NodeId, entries: Collection[RevokedSerial]) -> None:
        """Record revocations for all keys of their operator, since a new key keeps the serials.

        An entry that names no node stays with its key, as a merged operator may have that number.
        """
        self._revoked.setdefault(author, set()).update(entries)
        named = [each for each in entries if each.holder != ANY_HOLDER]
        for key in self.policy.keys.of(author):
            self._revoked.setdefault(key, set()).update(named)

    def learn_keys(self, records: Iterable[Record]) -> None:
        """Apply the valid successions and retirements among some records, and ignore the others.

        They are stored, and nodes are excluded, when gossip reports them as accepted.
        """
        policy = self.policy.with_keys(records, self._verifier)
        if policy is not self.policy:
            self.policy = policy
            for author, entries in sorted(self._revoked.items()):
                self._add_revoked(author, entries)

    def _store_keys(self) -> list[Effect]:
        new = [each for each in self.policy.keys.statements if each not in self._stored_keys]
        self._stored_keys.update(new)
        rows = [Persist(KEY_ROW.prefix + digest_of(e).hex(), msgpack.encode(e)) for e in new]
        return [*rows, Note(KEYS_CHANGED, {"statements": len(self._stored_keys)})] if new else []

    def next_deadline(self) -> Instant | None:
        if self._next_expiry is None or self._steady is None:
            return self._next_expiry
        return self._steady.surely_at(self._next_expiry)

    def use_certificate(self, sealed: SignedCertificate) -> None:
        """Present a verified certificate that supersedes this node's own from here on."""
        self.policy = replace(self.policy, certificate=sealed)
        self._remember(self._me, decode_certificate(sealed))

    def _restore(self, configured: Certificate, rows: tuple[tuple[str, bytes], ...]) -> None:
        """Use the stored certificate if it supersedes the configured one, and has its site."""
        self._remember(self._me, configured)
        for _, sealed in CERTIFICATE_ROW.read(rows):
            with suppress(ProtocolError):  # Its operator may not be trusted in this run.
                stored = verify_certificate(sealed, self._me, self.policy, self._verifier)
                if supersedes(stored, configured, self.policy) and stored.site == configured.site:
                    self.use_certificate(sealed)

    def _on_listed(self, node: NodeId, certificate: Certificate) -> None:
        """Remember a certificate from the roster, unless it has been replaced since the launch."""
        known = self._certificates.get(node)
        if known is None or not supersedes(known, certificate, self.policy):
            self._remember(node, certificate)

    def _remember(self, node: NodeId, certificate: Certificate) -> None:
        self._certificates[node] = certificate
        self._excluded.pop(node, None)
        if self._next_expiry is None or certificate.not_after < self._next_expiry:
            self._next_expiry = certificate.not_after

    def _review(self, now: Instant) -> list[Effect]:
        """Exclude the nodes whose certificates have expired or been revoked, and report
        each one.
        """
        effects: list[Effect] = []
        steady = now if self._steady is None else self._steady.earliest(now)
        for node, certificate in sorted(self._certificates.items()):
            code = self._invalid_reason(certificate, steady)
            if code in ("", "certificate-not-yet") or node in self._excluded:
                continue
            self._excluded[node] = code
            effects.append(Note(code, {"node": node, "serial": certificate.serial}))
            if node != self._me:
                effects.append(TrustRevoked(node, code))
        expiries = (
            c.not_after for node, c in self._certificates.items() if node not in self._excluded
        )
        self._next_expiry = min(expiries, default=None)
        return effects

    # --- checks -----------------------------------------------------------------------------------

    def _certificate_for(
        self, node: NodeId, shown: SignedCertificate | None
    ) -> SignedCertificate | None:
        """Return the certificate that counts for a node.

        This node's own covers the statements that it has stored before it was certified.
        """
        if shown is None and node == self._me:
            return self.policy.certificate
        return self.policy.certificate_for(node, shown)

    def _valid_certificate(
        self, sealed: SignedCertificate | None, node: NodeId, now: Instant
    ) -> Certificate:
        """Verify a node's certificate and return it decoded.

        Raises:
            ProtocolError: The certificate is missing, not authentic, revoked, or not valid at
                `now`.
        """
        sealed = self._certificate_for(node, sealed)
        certificate = verify_certificate(sealed, node, self.policy, self._verifier)
        return self._require_valid(certificate, now)

    def _current_certificate(
        self, sealed: SignedCertificate | None, node: NodeId, now: Instant
    ) -> Certificate:
        """Do what `_valid_certificate` does, and also refuse the certificate of a retired key."""
        certificate = self._valid_certificate(sealed, node, now)
        if certificate.operator in self.policy.keys.retired:
            message = f"certificate {certificate.serial} of {node} was signed by a retired key"
            raise ProtocolError(RETIRED, f"{message}; ask for: meshd operator recertify")
        return certificate

    def _invalid_reason(self, certificate: Certificate, now: Instant) -> str:
        is_retired = certificate.operator in self.policy.keys.retired
        return invalid_reason(certificate, now, self._revoked) or (RETIRED if is_retired else "")

    def _require_valid(self, certificate: Certificate, now: Instant) -> Certificate:
        code = invalid_reason(certificate, now, self._revoked)
        if code == "certificate-expired":
            self._last_expired = certificate
        if code:
            message = f"certificate {certificate.serial} of {certificate.node} {_INVALID[code]}"
            raise ProtocolError(code, message)
        return certificate

    def _embedded_certificate(
        self, sealed: SignedCertificate | None, node: NodeId, now: Instant
    ) -> Certificate:
        """Verify the certificate in a lasting statement, which a known renewal keeps valid.

        Raises:
            ProtocolError: As for `_valid_certificate`.
        """
        known = self._certificates.get(node)
        sealed = self._certificate_for(node, sealed)
        embedded = verify_certificate(sealed, node, self.policy, self._verifier)
        if known and renews(known, embedded) and not invalid_reason(known, now, self._revoked):
            return known
        return self._require_valid(embedded, now)

    def _check(self, statement: Statement, now: Instant) -> None:
        author = NodeId(statement.author)
        body = statement.body
        if isinstance(body, Orbit):
            self._check_orbit(author, body, now)
        elif isinstance(body, SkyManifest):
            _check_versions(body, statement.issued_at)
            self.sky_authority(author, body.certificate, statement.issued_at)
        elif isinstance(body, OutageSchedule):
            self.check_schedule(author, body, now)
        elif isinstance(body, Revocations | CertificateRevocation | TokenRevocation):
            self._check_revocation(author, body)
        elif isinstance(body, CertificateOffer):
            self._check_offer(author, body)
        elif isinstance(body, Succession | KeyRetirement):
            trusted = [each.id for each in self.policy.operators]
            self.policy.keys.check(statement, trusted, self._verifier)
        elif self.policy.open or (
            isinstance(statement, CarriedStatement) and self.policy.trusts(author)
        ):
            return
        elif isinstance(body, Presence):
            certificate = self._current_certificate(body.certificate, author, now)
            if certificate.site != body.site and author not in self.policy.adopted:
                message = f"{author} says it is {body.site!r}, and is certified as "
                raise ProtocolError("site-mismatch", message + repr(certificate.site))
            self._remember(author, certificate)
        elif author not in self._certificates:
            raise ProtocolError(UNKNOWN, f"{author} has not shown its certificate")
        elif code := self._invalid_reason(self._certificates[author], now):
            raise ProtocolError(code, f"the certificate of {author} is not valid")

    def _check_offer(self, author: NodeId, offer: CertificateOffer) -> None:
        offered = verify_certificate(offer.certificate, offer.node, self.policy, self._verifier)
        if offered.operator != author:
            raise ProtocolError("not-trusted", f"{author} offers a certificate of another")

    def _check_revocation(
        self, author: NodeId, body: Revocations | CertificateRevocation | TokenRevocation
    ) -> None:
        if not self.policy.trusts(author):
            raise ProtocolError("not-trusted", f"{author} is not a trusted operator")
        known = self.revoked_by(author)
        if isinstance(body, TokenRevocation) or len(known) < REVOKED_CERTIFICATES_MAX:
            return
        if any(entry not in known for entry in entries_of(body)):
            message = f"{author} has already revoked {len(known)} certificates"
            raise ProtocolError("revocations-full", message)

    def check_schedule(self, author: NodeId, schedule: OutageSchedule, now: Instant) -> None:
        """Check that an outage schedule comes from the node that it is about, or its operator.

        An open mesh has no operators, so any node acts as one, as it does for orbital elements.
        Adopted nodes keep that right among themselves, so that their schedules stay in force.

        Raises:
            ProtocolError: The schedule is invalid, or `author` may not publish it.
        """
        is_empty = any(outage.finish <= outage.begin for outage in schedule.outages)
        if is_empty or schedule.version > now + AHEAD_MAX_NS:
            raise ProtocolError("bad-time", "an outage schedule has an impossible time")
        if self.policy.open:
            return
        certificate = self._embedded_certificate(schedule.certificate, schedule.node, now)
        entitled = (schedule.node, *self.policy.keys.of(certificate.operator))
        if author in self.policy.adopted and schedule.node in self.policy.adopted:
            self._embedded_certificate(None, author, now)
        elif author not in entitled or certificate.site != schedule.site:
            message = f"only {schedule.node} itself or its operator may plan its outages"
            raise ProtocolError("not-entitled", message)

    def sky_authority(
        self, author: NodeId, sealed: SignedCertificate | None, issued_at: Instant
    ) -> SkyAuthority:
        """Return the part of the sky that a manifest with this author and certificate may change.

        The certificate must have been valid at `issued_at`, and must not have been revoked since.
        Its later expiry does not matter, because that would revert the sky.

        Raises:
            ProtocolError: "not-entitled" if the author may change nothing, or one of
                `CERTIFICATE_ERRORS`.
        """
        if self.policy.open:
            return SkyAuthority()
        if self.policy.trusts(author):
            return SkyAuthority(self.identity_of(author))
        certificate = self._valid_certificate(sealed, author, issued_at)
        operator = self.identity_of(certificate.operator)
        if ELEMENTS in certificate.roles:
            return SkyAuthority(operator)
        if certificate.site and self.policy.owner_of(certificate.site) == operator:
            return SkyAuthority(operator, certificate.site)
        message = f"{author} may not publish versions of the sky without the role {ELEMENTS!r}"
        raise ProtocolError("not-entitled", message)

    def _check_orbit(self, author: NodeId, orbit: Orbit, now: Instant) -> None:
        """Check that orbital elements are plausible and that `author` is entitled to publish them.

        Raises:
            ProtocolError: The time from which they apply or their epoch is invalid, or the author
                may not publish elements for this satellite.
            MeshError: `check_elements` rejects the orbit itself.
        """
        check_elements(elements_of(orbit))
        if orbit.at % TICK_NS or orbit.at > now + AHEAD_MAX_NS:
            message = "elements must take effect at a multiple of ten minutes, within a week"
            raise ProtocolError("bad-time", message)
        if fault := epoch_error(elements_of(orbit), orbit.at):
            raise ProtocolError("epoch-ahead", f"{orbit.name}: {fault}")
        if self.policy.open:
            return
        operator: NodeId | None = author
        if not self.policy.trusts(author):
            certificate = self._embedded_certificate(orbit.certificate, author, now)
            entitled = certificate.site == orbit.name or ELEMENTS in certificate.roles
            operator = NodeId(certificate.operator) if entitled else None
        if operator is None or self.identity_of(operator) != self.policy.owner_of(orbit.name):
            message = f"{author} is not authorised to publish elements for {orbit.name}"
            raise ProtocolError("not-entitled", message)


def _check_versions(manifest: SkyManifest, issued_at: Instant) -> None:
    """Check the times in a manifest against that of its statement, so that all nodes agree.

    Raises:
        ProtocolError: "bad-time" if a time is impossible, or "bad-version" if a version is listed
            twice.
    """
    latest = issued_at + SIGNING_SKEW_NS
    for version in manifest.versions:
        if version.at % TICK_NS or version.at > latest + AHEAD_MAX_NS:
            message = "a version must take effect at a multiple of ten minutes, within a week"
            raise ProtocolError("bad-time", message)
        if version.issued_at > latest:
            raise ProtocolError("bad-time", f"version {version.number} is dated in the future")
    identities = {(each.number, each.at, each.issued_at) for each in manifest.versions}
    if len(identities) < len(manifest.versions):
        raise ProtocolError("bad-version", "a manifest lists the same version twice")
