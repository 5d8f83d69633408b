"""Certificates, with which an operator vouches for a node's identity, site and roles.

An operator is identified by an Ed25519 key, whose id has the same form as a node id. It revokes
certificates by publishing a `Revocations` statement through gossip, and an access token by
publishing a `TokenRevocation`.
"""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import Meta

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

DOMAIN = b"meshd/certificate/1\n"
"""Domain separation prefix of certificate signatures.

It is prepended to the signed bytes, so that no other signed message can pass for a certificate.
"""

ELEMENTS = "elements"
"""The role that lets a node publish new orbital elements for any satellite of its operator."""


class Certificate(msgspec.Struct, frozen=True, array_like=True):
    """The content of a node's certificate, which its operator signs.

    The certificate is valid from `not_before` (inclusive) until `not_after` (exclusive).
    """

    node: Node_
    operator: Node_
    roles: Annotated[tuple[Name, ...], Meta(max_length=ROLES_MAX)]
    """Additional permissions that the operator grants to the node, such as `ELEMENTS`."""
    site: Name
    """Name of the satellite or ground station that the node runs on, or "" if it has none."""
    not_before: Nanoseconds
    not_after: Nanoseconds
    serial: Count
    """A number that is unique among the operator's certificates, used to revoke this one."""


class SignedCertificate(msgspec.Struct, frozen=True, array_like=True):
    """An encoded `Certificate` with its operator's Ed25519 signature.

    The signature covers `DOMAIN` followed by the encoded bytes.
    """

    certificate: Annotated[bytes, Meta(max_length=CERTIFICATE_BYTES_MAX)]
    signature: Annotated[bytes, Meta(max_length=64)]


class Revocations(msgspec.Struct, frozen=True, array_like=True, tag="revocations"):
    """An operator's certificate revocation list, which is published through gossip.

    It lists the serial numbers of all certificates that the operator has revoked.
    """

    serials: Annotated[tuple[Count, ...], Meta(max_length=REVOKED_MAX)]


class TokenRevocation(msgspec.Struct, frozen=True, array_like=True, tag="revoked-token"):
    """An operator's statement that an access token and its narrowed copies are no longer valid.

    On the wire, the tag is followed by a slash and the token's id. Earlier releases therefore carry
    one statement for each token.
    """

    token: Annotated[str, Meta(min_length=16, max_length=16)]
    """The token's id: the first 16 hex digits of the revocation id of its first Biscuit block."""
    until: Nanoseconds
    """The time at which the token expires anyway."""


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
