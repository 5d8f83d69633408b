"""The rules by which gossip treats manifests of the sky, which must never be lost by accident.

Other statements end with their author's certificate, and a node's present state overrides whatever
it signed earlier. Either rule would revert the sky, so only a revocation removes a manifest, and a
node that has lost its store takes its earlier manifest back.
"""

from msgspec.structs import replace

from meshd.core import Effect, Persist
from meshd.core.roster import StatementEntry
from meshd.core.rows import RowKind, RowPolicy, decode_time
from meshd.core.trust.operator_keys import OperatorKeys
from meshd.core.trust.revoked_certificates import entries_of, is_covered
from meshd.network.gossip.table import StatementTable
from protocols.certificate import (
    Certificate,
    CertificateRevocation,
    Revocations,
    decode_certificate,
)
from protocols.errors import ProtocolError
from protocols.record import KINDS, Body, Statement, kind_of
from protocols.sky import SKY_TTL_NS, SkyManifest
from protocols.tag import tag_of
from protocols.types import Instant, NodeId

FIRST_MANIFEST_ROW = RowKind("first-manifest", decode_time, RowPolicy.REWRITTEN)
"""The stored row that holds `SkyManifests.first_at`."""


class SkyManifests:
    """The index of the manifests in a gossip table."""

    def __init__(self, table: StatementTable) -> None:
        self._table = table
        self.tags: dict[int, None] = {}
        self.first_at: Instant = 0
        """The time at which this node signed a manifest without knowing an earlier one, or 0.

        A manifest of its own from before that time is one that it has forgotten. A declared
        restore sets it too, since the backup may lack the latest manifest.
        """

    def restore(self, rows: tuple[tuple[str, bytes], ...]) -> None:
        self.first_at = FIRST_MANIFEST_ROW.read_one(rows) or 0

    def set_first_at(self, at: Instant) -> list[Effect]:
        """Set `first_at`, and return the effects that save it."""
        is_changed = at != self.first_at
        self.first_at = at
        return (
            [Persist(FIRST_MANIFEST_ROW.prefix, str(at).encode() if at else None)]
            if is_changed
            else []
        )

    def refusal(self, statement: Statement, keys: OperatorKeys) -> str:
        """Return the error code for rejecting a manifest that `Trust` accepts, else "".

        `Trust` learns of a revocation only after the whole batch in which it arrived.
        """
        if not isinstance(statement.body, SkyManifest):
            return ""
        if statement.ttl_ns < SKY_TTL_NS:
            return "bad-time"
        return "certificate-revoked" if self._is_revoked(statement, keys) else ""

    def drop_revoked(
        self, keys: tuple[NodeId, ...], body: Revocations | CertificateRevocation
    ) -> list[StatementEntry]:
        """Remove and return the manifests whose certificates the operator with `keys` revokes."""
        revoked = [
            entry
            for entry in self._table.received(self.tags)
            if (certificate := _certificate_in(entry.statement))
            and certificate.operator in keys
            and _revokes(body, certificate)
        ]
        for entry in revoked:
            self._table.drop(entry)
            del self.tags[entry.tag]
        return revoked

    def _is_revoked(self, statement: Statement, keys: OperatorKeys) -> bool:
        certificate = _certificate_in(statement)
        if certificate is None:
            return False
        bodies = (
            CertificateRevocation(node, certificate.serial) for node in (certificate.node, None)
        )
        kinds = (KINDS[Revocations], *map(kind_of, bodies))
        authors = keys.of(certificate.operator)
        entries = (self._table.get(tag_of(key, kind)) for key in authors for kind in kinds)
        return any(_revokes(entry.statement.body, certificate) for entry in entries if entry)


def _certificate_in(statement: Statement) -> Certificate | None:
    body = statement.body
    if not isinstance(body, SkyManifest) or body.certificate is None:
        return None
    try:
        return decode_certificate(body.certificate)
    except ProtocolError:  # nobody checks the certificate of an operator, or in an open mesh
        return None


def _revokes(body: Body, certificate: Certificate) -> bool:
    if not isinstance(body, Revocations | CertificateRevocation):
        return False
    return is_covered(entries_of(body), certificate.node, certificate.serial)


def merged(earlier: Statement, own: Statement) -> SkyManifest | None:
    """Return a forgotten manifest with the versions that its author has published since.

    Those are renumbered if their numbers are taken. The result is None if there are none.
    """
    old = earlier.body
    new = own.body
    assert isinstance(old, SkyManifest)
    assert isinstance(new, SkyManifest)
    newest = max((earlier.issued_at, *(each.issued_at for each in old.versions)))
    added = [each for each in new.versions if each.issued_at > newest]
    if not added:
        return None
    last = max((each.number for each in old.versions), default=0)
    if min(each.number for each in added) <= last < 1 << 32:  # a higher one could overflow
        added = [replace(each, number=number) for number, each in enumerate(added, last + 1)]
    return replace(new, versions=(*old.versions, *added))
