"""The messages that bring a renewed certificate to its node."""

from __future__ import annotations

from typing import TypeAlias

import msgspec

from protocols.bounds import Code, Nanoseconds
from protocols.certificate import SignedCertificate

RENEWAL_PORT = "node.certificate"
"""The packet port on which nodes exchange the messages of this module."""


class Renewal(msgspec.Struct, frozen=True, array_like=True, tag="renewal"):
    """A renewed certificate for the receiver. It proves itself, so any node may send it."""

    certificate: SignedCertificate


class RenewalAnswer(msgspec.Struct, frozen=True, array_like=True, tag="renewed"):
    """The answer to a `Renewal`."""

    not_after: Nanoseconds
    """The end of the certificate that was offered, which identifies the renewal."""
    code: Code
    """The reason for a refusal, or "" if that certificate or a later one is on the node's disk."""


RenewalMessage: TypeAlias = Renewal | RenewalAnswer
"""Any message on the port `RENEWAL_PORT`."""
