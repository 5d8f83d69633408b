"""The events with which a node's certificate is renewed over the mesh."""

from dataclasses import dataclass

from protocols.certificate import SignedCertificate


@dataclass(frozen=True, slots=True)
class RenewalWanted:
    """A request to deliver a renewed certificate to the node that it names, which may be this one.

    It replaces any renewal that this node holds for the same node.
    """

    certificate: SignedCertificate


@dataclass(frozen=True, slots=True)
class RenewalOffered:
    """A signal that a neighbour has refused a link, and sent a renewal with its refusal.

    The certificate has not been verified yet.
    """

    certificate: SignedCertificate
