"""An operator's certificate authority, which issues and revokes the certificates of nodes."""

import fcntl
import secrets
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import msgspec

from meshd.base.intake.documents import (
    format_toml,
)
from meshd.core.trust.certificates import reissued, seal, verify_certificate
from meshd.core.trust.policy import Operator, TrustPolicy
from meshd.core.trust.revoked_certificates import (
    NOTHING_KNOWN,
    KnownRevocations,
    certificate_statements,
)
from meshd.core.trust.revoked_tokens import revocation_statement
from meshd.host.adapters.atomic_file import unwritable_error, write_atomically
from meshd.host.adapters.clock import MissionClock
from meshd.host.adapters.identity import Identity, SignatureCache, load, load_or_create
from protocols.bounds import NANOSECONDS_MAX
from protocols.certificate import (
    ELEMENTS,
    Certificate,
    CertificateRevocation,
    SignedCertificate,
    decode_certificate,
)
from protocols.errors import InputError, MeshError, NotFound, ProtocolError
from protocols.record import Body, Record, Signer, Statement, sign
from protocols.types import Duration, Instant, NodeId

KEY = "operator.key"
"""The name of the file in the operator's folder that holds the private key."""

CARD = "operator.toml"
"""The name of the public trust file that nodes load in order to trust this operator."""

BOOK = "certificates.json"
"""The name of the file that records every certificate that the operator has issued."""

SERIALS = range(1, 1 << 40)
"""The serial numbers of new certificates, which are all that the wire format has."""


class CertificateTerms(NamedTuple):
    """The roles that a new certificate grants, and the period for which it is valid."""

    roles: tuple[str, ...]
    begin: Instant
    lifetime_ns: Duration


PERSONAL_TERMS = CertificateTerms((ELEMENTS,), 0, NANOSECONDS_MAX)
"""The default terms of a personal operator, which are valid at every time that a clock can show.

Nobody who never chose certificates is then locked out by an expiry, an epoch or a wrong clock.
"""


class IssuedCertificate(msgspec.Struct, frozen=True):
    """The operator's record of one certificate that it has signed, and whether it is revoked.

    The validity period is that of the renewal which ends last, if there are any.
    """

    serial: int
    node: NodeId
    site: str
    roles: tuple[str, ...]
    not_before: Instant
    not_after: Instant
    revoked: bool = False
    issued_at: Instant | None = None

    @classmethod
    def from_content(cls, content: Certificate) -> IssuedCertificate:
        """Return the record of a certificate that has not been revoked."""
        terms = (content.site, content.roles, content.not_before, content.not_after)
        return cls(content.serial, content.node, *terms, issued_at=content.issued_at)

    @property
    def revocation(self) -> CertificateRevocation:
        """The body of the statement that would revoke this certificate."""
        return CertificateRevocation(self.node, self.serial)

    def content(self, operator: NodeId) -> Certificate:
        """Return the certificate that this record describes, before it is signed."""
        validity = (self.not_before, self.not_after)
        return Certificate(
            self.node, operator, self.roles, self.site, *validity, self.serial, self.issued_at
        )


class IssuedCertificates(msgspec.Struct, frozen=True):
    """The operator's persistent record of its certificates, in the order of their issue."""

    name: str
    sequence: int = 0
    """The sequence number of the last gossip statement that the operator signed."""
    certificates: tuple[IssuedCertificate, ...] = ()
    is_personal: bool = False
    """Whether a daemon has created the operator unasked, so that it issues `PERSONAL_TERMS`."""


class SignedRevocations(NamedTuple):
    """The records that publish all of an operator's revocations, after it has added some."""

    matching: tuple[CertificateRevocation, ...]
    """The certificates that the operator has just named."""
    statements: tuple[Record, ...]
    """One record for each revoked certificate."""


class CertificateAuthority:
    """The certificate authority of one operator, whose key and records are in one folder.

    Use `init` to create the folder, or `open` to load an existing one.
    """

    def __init__(self, folder: Path, identity: Identity, book: IssuedCertificates) -> None:
        self.folder = folder
        self._identity = identity
        self.book = book

    @property
    def id(self) -> NodeId:
        return self._identity.node_id

    @property
    def signer(self) -> Signer:
        """The function that signs with the operator's key."""
        return self._identity.sign

    @classmethod
    def init(
        cls, folder: Path, name: str, satellites: tuple[str, ...], *, is_personal: bool = False
    ) -> CertificateAuthority:
        """Create a folder with a new operator key, a trust file and an empty certificate record.

        Args:
            folder: The folder to create or use.
            name: The operator's display name.
            satellites: Patterns for the names of the operator's satellites, for the trust file.
            is_personal: Whether this is a user's personal operator.

        Raises:
            MeshError: "operator-exists" if the folder already has a key, or "unwritable-file".
        """
        if (folder / KEY).exists():
            message = f"{folder} holds an operator already; choose another folder"
            raise MeshError("operator-exists", message)
        try:
            folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            identity = load_or_create(folder / KEY)
        except OSError as error:
            raise unwritable_error(folder, error) from None
        authority = cls(folder, identity, IssuedCertificates(name, is_personal=is_personal))
        card = {"id": identity.node_id, "name": name, "satellites": satellites}
        write_atomically(folder / CARD, format_toml({"operator": [card]}).encode(), 0o644)
        authority._keep(authority.book)
        return authority

    @classmethod
    def open(cls, folder: Path) -> CertificateAuthority:
        """Load the operator from an existing folder.

        Raises:
            NotFound: "no-operator" if the folder has no operator key.
            MeshError: "key-permissions" or "key-corrupt" if the key is unusable, or "bad-book" if
                the certificate record cannot be read.
        """
        if not (folder / KEY).exists():
            message = (
                f"{folder} holds no operator; give your mesh's with --operator, or restore it from "
                "a backup. Only a new mesh needs meshd operator init"
            )
            raise NotFound("no-operator", message)
        identity = load(folder / KEY)
        try:
            book = msgspec.json.decode((folder / BOOK).read_bytes(), type=IssuedCertificates)
        except (OSError, msgspec.DecodeError) as error:
            advice = "restore it from a backup, even an old one"
            message = f"cannot read {folder / BOOK}: {error}; {advice}"
            raise MeshError("bad-book", message) from None
        return cls(folder, identity, book)

    @classmethod
    @contextmanager
    def locked(cls, folder: Path) -> Iterator[CertificateAuthority]:
        """Load the operator like `open`, and keep other processes from signing during the block.

        Commands that sign at the same time would otherwise overwrite each other's records.
        """
        cls.open(folder)  # This reports a missing or unusable key.
        with (folder / KEY).open("rb") as key:
            fcntl.flock(key, fcntl.LOCK_EX)
            yield cls.open(folder)

    def certify(
        self, node: NodeId, site: str, roles: tuple[str, ...], begin: Instant, lifetime_ns: Duration
    ) -> tuple[SignedCertificate, IssuedCertificate]:
        """Issue a certificate for a node, and return it with the operator's record of it."""
        return self.certify_all({node: site}, roles, begin, lifetime_ns)[0]

    def certify_all(
        self,
        sites: Mapping[NodeId, str],
        roles: tuple[str, ...],
        begin: Instant,
        lifetime_ns: Duration,
    ) -> list[tuple[SignedCertificate, IssuedCertificate]]:
        """Issue a certificate for each node at its site, and return each with its record.

        They are valid for `lifetime_ns` from `begin`, and are recorded on disk before they are
        signed. Serial numbers are random, so that two copies of the folder do not issue the same.
        The time of issue is later than all recorded ones, even if the clock has been set back.
        """
        times = (issued.issued_at or 0 for issued in self.book.certificates)
        issued_at = max(MissionClock().now(), max(times, default=0) + 1)
        taken = {issued.serial for issued in self.book.certificates}
        end = begin + lifetime_ns
        new = []
        for node, site in sites.items():
            check_claims(site, roles)
            while (serial := secrets.choice(SERIALS)) in taken:
                pass
            taken.add(serial)
            new.append(IssuedCertificate(serial, node, site, roles, begin, end, False, issued_at))
        self._keep(msgspec.structs.replace(self.book, certificates=(*self.book.certificates, *new)))
        return [(seal(each.content(self.id), self._identity.sign), each) for each in new]

    def merge(self, shown: Iterable[SignedCertificate]) -> None:
        """Record the certificates that another copy of this folder has signed.

        Any other is ignored, because a daemon could otherwise have its own claims renewed.
        """
        book = {issued.serial: issued for issued in self.book.certificates}
        policy = TrustPolicy((Operator(self.id),))
        verifier = SignatureCache().verify
        for sealed in shown:
            with suppress(ProtocolError):
                new = decode_certificate(sealed)
                old = book.get(new.serial)
                # Release 0.11.0 drops the time of issue when it rewrites the record.
                if old and (old.node != new.node or old.issued_at or not new.issued_at):
                    continue
                verify_certificate(sealed, new.node, policy, verifier)
                record = old or IssuedCertificate.from_content(new)
                book[new.serial] = msgspec.structs.replace(record, issued_at=new.issued_at)
        certificates = tuple(sorted(book.values(), key=lambda each: each.issued_at or 0))
        if certificates != self.book.certificates:
            self._keep(msgspec.structs.replace(self.book, certificates=certificates))

    def reissue(self, certificates: Iterable[Certificate]) -> list[SignedCertificate]:
        """Sign verified certificates of the operator's former keys again, after recording them."""
        plain = [reissued(each, self.id) for each in certificates]
        records = (*self.book.certificates, *map(IssuedCertificate.from_content, plain))
        book = {issued.revocation: issued for issued in records}
        self._keep(msgspec.structs.replace(self.book, certificates=tuple(book.values())))
        return [seal(each, self._identity.sign) for each in plain]

    def renew(self, serials: Mapping[int, Duration], begin: Instant) -> list[SignedCertificate]:
        """Sign renewals, which keep the serial number, node, site and roles of their certificates.

        The latest end of each is saved to disk before it is signed.

        Args:
            serials: The lifetime of each renewal, by the serial number of an issued certificate.
            begin: The time from which the renewals are valid.

        Raises:
            MeshError: "certificate-revoked" if one of the certificates is revoked.
        """
        book = {issued.serial: issued for issued in self.book.certificates}
        renewals = []
        for serial, lifetime_ns in serials.items():
            old = book[serial]
            if old.revoked:
                message = f"certificate {serial} of {old.node} is revoked, so it cannot be renewed"
                raise MeshError("certificate-revoked", message)
            new = msgspec.structs.replace(old, not_before=begin, not_after=begin + lifetime_ns)
            renewals.append(new.content(self.id))
            if new.not_after > old.not_after:
                book[serial] = new
        self._keep(msgspec.structs.replace(self.book, certificates=tuple(book.values())))
        return [seal(each, self._identity.sign) for each in renewals]

    def revoke(
        self,
        which: str,
        known: KnownRevocations = NOTHING_KNOWN,
        shown: Iterable[CertificateRevocation] = (),
    ) -> SignedRevocations:
        """Revoke one certificate, or all certificates of a node, including their renewals.

        Args:
            which: A serial number or a node id.
            known: The mesh's revocations, of which some may have no statement of their own yet.
            shown: The certificates in use in the mesh, which a copy of the folder may have signed.

        Raises:
            NotFound: "unknown-certificate" if no certificate matches.
            InputError: "ambiguous-node" if several nodes have the serial number.
        """
        matching = self.matching(which, shown)
        certificates = tuple(
            msgspec.structs.replace(each, revoked=each.revoked or each.revocation in matching)
            for each in self.book.certificates
        )
        self._keep(msgspec.structs.replace(self.book, certificates=certificates))
        revoked = [each.revocation for each in certificates if each.revoked]
        statements = certificate_statements(self.id, [*matching, *revoked], known)
        records = tuple(sign(each, self._identity.sign) for each in statements)
        return SignedRevocations(matching, records)

    def matching(
        self, which: str, shown: Iterable[CertificateRevocation]
    ) -> tuple[CertificateRevocation, ...]:
        """Return the certificates that `revoke` would add, with its arguments and errors."""
        candidates = dict.fromkeys([*(each.revocation for each in self.book.certificates), *shown])
        matching = tuple(each for each in candidates if which in (str(each.serial), each.node))
        if not matching:
            message = f"no certificate {which!r}; meshd operator show lists them"
            raise NotFound("unknown-certificate", message)
        if len(nodes := sorted({each.node for each in matching if each.node})) > 1:
            message = f"{len(nodes)} nodes have the serial number {which}, so nothing was revoked"
            raise InputError("ambiguous-node", f"{message}; give an id: {', '.join(nodes)}")
        return matching

    def revoke_token(self, token: str, until: Instant | None) -> Record:
        """Sign the revocation of the access token with this id and expiry. Nothing is written."""
        return sign(revocation_statement(self.id, token, until), self._identity.sign)

    def sign_statements(
        self, bodies: tuple[Body, ...], now: Instant, ttl_ns: Duration, above: int = 0
    ) -> tuple[Record, ...]:
        """Sign gossip statements as the operator, after saving their sequence numbers to disk.

        Args:
            above: A sequence number that another copy of the operator's folder has used.
        """
        first = max(self.book.sequence, above) + 1
        self._keep(msgspec.structs.replace(self.book, sequence=first + len(bodies) - 1))
        return tuple(
            sign(Statement(self.id, number, now, ttl_ns, body), self._identity.sign)
            for number, body in enumerate(bodies, first)
        )

    def seed(self) -> bytes:
        """Return the operator's 32-byte private key seed, which is needed to issue capabilities."""
        return self._identity.seed()

    def _keep(self, book: IssuedCertificates) -> None:
        write_atomically(self.folder / BOOK, msgspec.json.format(msgspec.json.encode(book)))
        self.book = book


def check_claims(site: str, roles: tuple[str, ...]) -> None:
    """Check that a site and roles fit into a certificate.

    Raises:
        InputError: "usage" if nodes could not read such a certificate.
    """
    try:
        msgspec.convert(["node", "operator", roles, site, 0, 0, 0], Certificate)
    except msgspec.ValidationError as error:
        message = f"--site or --role is too long, or there are too many roles: {error}"
        raise InputError("usage", message) from None
