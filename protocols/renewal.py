"""The messages that bring a new certificate to its node.

A certificate supersedes another of the same node and operator if it has a later `issued_at`, or if
it differs only in its validity period and has a later `not_after`. The node that holds it for the
operator sends it to the port `node.certificate` of its node.
"""

from typing import TypeAlias

import msgspec

from protocols.appended import LastFieldOptional
from protocols.bounds import Code, Nanoseconds
from protocols.certificate import SignedCertificate

RENEWAL_PORT = "node.certificate"
"""The packet port on which nodes exchange the messages of this module."""


class Renewal(msgspec.Struct, frozen=True, array_like=True, tag="renewal"):
    """A new certificate for the receiver. It proves itself, so any node may send it.

    It is retransmitted until it is confirmed, and again after a presence that shows an earlier
    certificate. The receiver accepts it from any sender if it is authentic, valid and not revoked,
    and supersedes its own. It stores it before it answers or uses it, and then publishes a new
    presence. A daemon that accepts a certificate for another site restarts instead of answering.
    """

    certificate: SignedCertificate
    """The new certificate."""


class RenewalAnswer(LastFieldOptional, frozen=True, tag="renewed"):
    """The answer to a `Renewal`."""

    not_after: Nanoseconds
    """The end of the certificate that was offered, which identifies the renewal."""
    code: Code
    """The reason for a refusal, or "" if that certificate or a later one is on the node's disk."""
    issued_at: Nanoseconds | None = None
    """The offered certificate's time of issue, which tells apart those with the same end."""


RenewalMessage: TypeAlias = Renewal | RenewalAnswer
"""Any message on the port `RENEWAL_PORT`."""
