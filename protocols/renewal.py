"""The messages that bring a renewed certificate to its node.

A renewal is a certificate with the same node, operator, roles, site and serial number as an earlier
one, and a later `not_after`. The node that holds it for the operator sends it to the port
`node.certificate` of its node.
"""

from __future__ import annotations

from typing import TypeAlias

import msgspec

from protocols.bounds import Code, Nanoseconds
from protocols.certificate import SignedCertificate

RENEWAL_PORT = "node.certificate"
"""The packet port on which nodes exchange the messages of this module."""


class Renewal(msgspec.Struct, frozen=True, array_like=True, tag="renewal"):
    """A renewed certificate for the receiver. It proves itself, so any node may send it.

    It is retransmitted until it is confirmed, and again after a presence that shows an earlier
    certificate. The receiver accepts it from any sender if it is authentic, valid and not revoked,
    and differs from its own only in the validity period. It stores the one that ends later before
    it answers or uses it, and then publishes a new presence.
    """

    certificate: SignedCertificate
    """The renewed certificate."""


class RenewalAnswer(msgspec.Struct, frozen=True, array_like=True, tag="renewed"):
    """The answer to a `Renewal`."""

    not_after: Nanoseconds
    """The end of the certificate that was offered, which identifies the renewal."""
    code: Code
    """The reason for a refusal, or "" if that certificate or a later one is on the node's disk."""


RenewalMessage: TypeAlias = Renewal | RenewalAnswer
"""Any message on the port `RENEWAL_PORT`."""
