"""The revocations of certificates, which form a grow-only set.

Each certificate has a statement of its own, so no later statement can undo its revocation. Nodes
still store the lists that releases up to 0.10.0 published, whose entries join the same set.
"""

from collections.abc import Collection, Iterable
from itertools import chain, repeat
from typing import NamedTuple

from protocols.bounds import NANOSECONDS_MAX
from protocols.certificate import ANY_HOLDER, CertificateRevocation, Revocations, holder_of
from protocols.record import Statement
from protocols.types import NodeId

REVOKED_CERTIFICATES_MAX = 16_384
"""Number of one operator's revocations beyond which a node refuses new ones."""


class RevokedSerial(NamedTuple):
    """An entry in the set of one operator's revoked certificates.

    Releases up to 0.6.0 counted serial numbers, so two copies of an operator's folder may have
    given the same number to different nodes. The holder tells those apart.
    """

    serial: int
    holder: int = ANY_HOLDER
    """The `holder_of` the certificate's node, or `ANY_HOLDER` if the node was not named."""


class KnownRevocations(NamedTuple):
    """The revocations that one node knows, which their operator merges with its own."""

    entries: frozenset[RevokedSerial] = frozenset()
    sequence: int = 0
    """The sequence number of the node's revocation list, or 0 if that is unknown."""


NOTHING_KNOWN = KnownRevocations()
"""The empty set of revocations, for an operator that cannot ask a node."""


def entries_of(body: Revocations | CertificateRevocation) -> list[RevokedSerial]:
    """Return the entries that a statement adds to the set."""
    if isinstance(body, CertificateRevocation):
        return [RevokedSerial(body.serial, holder_of(body.node))]
    return list(map(RevokedSerial, body.serials, chain(body.holders or (), repeat(ANY_HOLDER))))


def is_covered(entries: Collection[RevokedSerial], node: NodeId, serial: int) -> bool:
    """Return whether some entry revokes the certificate of `node` with this serial number."""
    if not entries:
        return False
    return RevokedSerial(serial) in entries or RevokedSerial(serial, holder_of(node)) in entries


def list_of(entries: Iterable[RevokedSerial]) -> Revocations:
    """Return the revocation list with these entries, in ascending order."""
    ordered = sorted(entries)
    holders = tuple(each.holder for each in ordered)
    return Revocations(tuple(each.serial for each in ordered), holders if any(holders) else None)


def certificate_statements(
    operator: NodeId, own: Iterable[CertificateRevocation], known: KnownRevocations
) -> list[Statement]:
    """Return a statement for each of an operator's revocations, and for those of earlier releases.

    They depend on neither a counter nor a clock, so every copy of the operator's folder signs the
    same bytes. They never expire, because another copy may have renewed the certificate.
    """
    unnamed = sorted(each.serial for each in known.entries if each.holder == ANY_HOLDER)
    bodies = [*own, *(CertificateRevocation(None, serial) for serial in unnamed)]
    return [Statement(operator, 1, 0, NANOSECONDS_MAX, body) for body in dict.fromkeys(bodies)]
