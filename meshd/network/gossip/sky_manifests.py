"""The rules by which gossip treats manifests of the sky, which must never be lost by accident.

Other statements end with their author's certificate, and a node's present state overrides whatever
it signed earlier. Either rule would revert the sky, so only a revocation removes a manifest, and a
node that has lost its store takes its earlier manifest back.
"""

from __future__ import annotations

from msgspec.structs import replace

from meshd.core import Effect, Persist
from meshd.core.roster import StatementEntry
from meshd.network.gossip.table import StatementTable
from protocols.certificate import Revocations, decode_certificate
from protocols.errors import ProtocolError
from protocols.record import KINDS, Statement
from protocols.sky import SKY_TTL_NS, SkyManifest
from protocols.tag import tag_of
from protocols.types import Instant

FIRST_MANIFEST_ROW = "first-manifest"
"""Key of the stored row that holds `SkyManifests.first_at`."""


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
        self.first_at = max((int(v) for k, v in rows if k == FIRST_MANIFEST_ROW), default=0)

    def set_first_at(self, at: Instant) -> list[Effect]:
        """Set `first_at`, and return the effects that save it."""
        is_changed = at != self.first_at
        self.first_at = at
        return [Persist(FIRST_MANIFEST_ROW, str(at).encode() if at else None)] if is_changed else []

    def refusal(self, statement: Statement) -> str:
        """Return the error code for rejecting a manifest that `Trust` accepts, else "".

        `Trust` learns of a revocation list only after the whole batch in which it arrived.
        """
        if not isinstance(statement.body, SkyManifest):
            return ""
        if statement.ttl_ns < SKY_TTL_NS:
            return "bad-time"
        return "certificate-revoked" if self._is_revoked(statement) else ""

    def drop_revoked(self) -> list[StatementEntry]:
        """Remove and return the manifests whose certificates are revoked."""
        entries = self._table.received(self.tags)
        revoked = [entry for entry in entries if self._is_revoked(entry.statement)]
        for entry in revoked:
            self._table.drop(entry)
            del self.tags[entry.tag]
        return revoked

    def _is_revoked(self, statement: Statement) -> bool:
        body = statement.body
        if not isinstance(body, SkyManifest) or body.certificate is None:
            return False
        try:
            certificate = decode_certificate(body.certificate)
        except ProtocolError:  # nobody checks the certificate of an operator, or in an open mesh
            return False
        entry = self._table.get(tag_of(certificate.operator, KINDS[Revocations]))
        listed = entry.statement.body if entry else None
        return isinstance(listed, Revocations) and certificate.serial in listed.serials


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
