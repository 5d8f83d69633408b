"""Certificates, with which an operator vouches for a node's identity, site and roles.

An operator is identified by an Ed25519 key, whose id has the same form as a node id. It revokes
a certificate by publishing a `CertificateRevocation` through gossip, and an access token by
publishing a `TokenRevocation`. Releases up to 0.10.0 also published lists of `Revocations`.
"""

from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta

from protocols.appended import LastFieldOptional
from protocols.bounds import (
    CERTIFICATE_BYTES_MAX,
    REVOKED_MAX,
    ROLES_MAX,
    Count,
    Name,
    Nanoseconds,
    Node_,
)
from protocols.errors import MALFORMED, ProtocolError
from protocols.tag import tag_of
from protocols.types import NodeId

DOMAIN = b"meshd/certificate/1\n"
"""Domain separation prefix of certificate signatures.

It is prepended to the signed bytes, so that no other signed message can pass for a certificate.
"""

ELEMENTS = "elements"
"""The role that lets a node publish new orbital elements for any satellite of its operator."""

ANY_HOLDER = 0
"""The holder in a revocation that covers a serial number whichever node shows it."""

Holder: TypeAlias = Annotated[int, Meta(ge=0, le=1 << 31)]
"""A hash of a node's id that is short enough for a full revocation list to fit into one record."""


class Certificate(LastFieldOptional, frozen=True):
    """The content of a node's certificate, which its operator signs.

    The certificate is valid from `not_before` (inclusive) until `not_after` (exclusive).
    """

    node: Node_
    """The node to which the certificate is issued."""
    operator: Node_
    """The operator's Ed25519 public key, in the form of a node id."""
    roles: Annotated[tuple[Name, ...], Meta(max_length=ROLES_MAX)]
    """Additional permissions that the operator grants to the node, such as `ELEMENTS`.

    That role lets it publish orbital elements and versions of the sky for any of the operator's
    sites.
    """
    site: Name
    """Name of the satellite or ground station that the node runs on, or "" if it has none."""
    not_before: Nanoseconds
    """Start of the validity period, inclusive."""
    not_after: Nanoseconds
    """End of the validity period, exclusive."""
    serial: Count
    """A random number by which the certificate is revoked. Its renewals keep it."""
    issued_at: Nanoseconds | None = None
    """The time of issue, which orders the certificates of one node. Its renewals keep it.

    It is read from the operator's clock, and never compared with mission time. A certificate
    without one counts as the oldest.
    """


class SignedCertificate(msgspec.Struct, frozen=True, array_like=True):
    """An encoded `Certificate` with its operator's Ed25519 signature.

    The signature covers `DOMAIN` followed by the encoded bytes.
    """

    certificate: Annotated[bytes, Meta(max_length=CERTIFICATE_BYTES_MAX)]
    """A `Certificate`, encoded as msgpack."""
    signature: Annotated[bytes, Meta(max_length=64)]
    """The operator's 64-byte Ed25519 signature."""


class CertificateOffer(msgspec.Struct, frozen=True, array_like=True, tag="cert-offer"):
    """An operator's statement that carries a new certificate to the neighbours of its node.

    No packet reaches a node whose certificate is revoked or has expired. Whichever node refuses
    its handshake therefore passes this certificate on in its `Bye`. The statement admits nobody.

    On the wire, the tag is followed by a slash and the node's id, and the whole tag is the
    statement's kind. Earlier releases therefore carry one statement for each node.
    """

    node: Node_
    """The node to which the certificate is issued."""
    certificate: SignedCertificate
    """The new certificate, which the author of the statement has signed."""


class Revocations(LastFieldOptional, frozen=True, tag="revocations"):
    """An operator's certificate revocation list, which is published through gossip.

    No command publishes one any more, but nodes store and enforce the entries of every list.
    """

    serials: Annotated[tuple[Count, ...], Meta(max_length=REVOKED_MAX)]
    """The serial numbers of all revoked certificates that would otherwise still be valid, and of as
    many expired ones as fit.
    """
    holders: Annotated[tuple[Holder, ...], Meta(max_length=REVOKED_MAX)] | None = None
    """The node of each serial number, as 1 plus its node tag modulo 2^31.

    If that is 0 or missing, the serial number is revoked for every node.
    """


class CertificateRevocation(msgspec.Struct, frozen=True, array_like=True, tag="revoked-cert"):
    """An operator's final statement that a certificate and its renewals are no longer valid.

    On the wire, the tag is followed by the node and the serial number. Earlier releases therefore
    carry one statement for each certificate.

    The tag reads "revoked-cert/NODE/SERIAL", which is also the statement's kind. NODE is empty for
    None, and SERIAL is decimal. A record whose tag does not match its fields is malformed.

    The statement's `sequence` is 1, its `issued_at` is 0, and its `ttl_ns` is 2^62.
    """

    node: Node_ | None
    """The certificate's node, or None for an entry of a list that did not name it."""
    serial: Count
    """The certificate's serial number."""


class TokenRevocation(msgspec.Struct, frozen=True, array_like=True, tag="revoked-token"):
    """An operator's statement that an access token and its narrowed copies are no longer valid.

    On the wire, the tag is followed by a slash and the token's id. Earlier releases therefore carry
    one statement for each token.

    The whole tag is also the statement's kind. A record whose tag does not name its `token` is
    malformed.

    The statement's `issued_at` is 0, its `ttl_ns` is `until` plus one hour, and its `sequence` is
    `until` in whole seconds plus one. A node enforces a revocation that has expired by its own
    clock, but does not pass it on.
    """

    token: Annotated[str, Meta(min_length=16, max_length=16)]
    """The token's id: the first 16 hex digits of the revocation id of its first Biscuit block."""
    until: Nanoseconds
    """The time at which the original token expires.

    If it never does, or that is unknown, the value is 2^62 less one hour.
    """


def holder_of(node: NodeId | None) -> int:
    """Return the number that stands for a node in a revocation list, or `ANY_HOLDER` for None."""
    return ANY_HOLDER if node is None else 1 + tag_of(node) % (1 << 31)


_decode = msgspec.msgpack.Decoder(Certificate).decode


def decode_certificate(sealed: SignedCertificate) -> Certificate:
    """Decode the certificate in a signed envelope, without verifying the signature.

    Raises:
        ProtocolError: "bad-certificate" if the bytes are not a well-formed certificate.
    """
    try:
        return _decode(sealed.certificate)
    except MALFORMED as error:
        message = f"a certificate cannot be read: {error}"
        raise ProtocolError("bad-certificate", message) from None
