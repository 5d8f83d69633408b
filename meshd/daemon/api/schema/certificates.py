"""The records of the requests that list and renew the certificates of nodes."""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

RENEWALS_AT_ONCE_MAX = 64
"""Maximum number of renewed certificates in one request."""


class RenewalRequest(msgspec.Struct, forbid_unknown_fields=True):
    """New or renewed certificates that the daemon is to deliver to their nodes."""

    certificates: Annotated[list[bytes], Meta(max_length=RENEWALS_AT_ONCE_MAX)]
    """The certificates, each a `SignedCertificate` in MessagePack, encoded as base64."""


class RenewalInfo(msgspec.Struct):
    """The renewal that a daemon holds for a node."""

    state: Literal["waiting", "refused", "renewed"]
    """Whether the renewal is on its way, cannot be used by the node, or is on the node's disk."""
    code: str
    """The error code of a refusal; empty in the other states."""
    not_after: str
    """End of the renewed certificate's validity period."""
    serial: int = 0
    """Serial number of the new certificate."""


class NodeCertificate(msgspec.Struct):
    """The certificate of one node, as far as a daemon knows it."""

    node: str
    """Id of the node."""
    name: str
    """Name of the node, or else of its site, or else its id."""
    operator: str
    """Id of the operator that signed the certificate."""
    serial: int
    """Serial number of the certificate, which its renewals keep."""
    not_after: str | None
    """End of the certificate that the node has; null if the daemon has not seen that one."""
    revoked: bool
    """Whether the daemon knows that the certificate is revoked."""
    renewable: bool
    """Always true, since a renewal is offered to every node."""
    renewal: RenewalInfo | None
    """The renewal that this daemon holds for the node; null if it holds none."""
    site: str = ""
    """The site in the certificate; empty if it has none."""
    signed: list[bytes] = []
    """The certificate that a member shows, and the new ones that the daemon keeps for the node.

    Each is a `SignedCertificate` in MessagePack, encoded as base64.
    """


class OperatorRevocations(msgspec.Struct):
    """The revocations of one operator, with which its next revocation list is merged."""

    sequence: int
    """Sequence number of the latest revocation list; 0 if the daemon has none."""
    serials: list[int]
    """Serial number of each revoked certificate."""
    holders: list[int]
    """Hash of the node id of each serial number; 0 if the number is revoked for every node."""


class CertificateList(msgspec.Struct):
    """The certificates that a daemon knows, and the renewals that it holds."""

    now: str
    """The daemon's mission time."""
    operators: list[str]
    """Ids of the operators that the daemon trusts."""
    revoked: dict[str, list[int]]
    """Serial numbers of revoked certificates, by operator id."""
    certificates: list[NodeCertificate]
    """One entry for each node, sorted by name."""
    revocations: dict[str, OperatorRevocations] = {}
    """The revocations in full, by operator id."""


class DependentServices(msgspec.Struct):
    """The services that a node has started, and that end if its certificate is revoked."""

    services: list[str]
    """The identity `NAME@TAG` of each service with guardians, and the name of each other one."""
    warnings: list[str]
    """The reasons why the list may be incomplete."""
    cut_off: list[str] = []
    """The names of the nodes whose every path from this daemon leads through the node."""
