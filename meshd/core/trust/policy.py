"""A daemon's trust configuration: trusted operators, an allow-list, and its own certificate."""

from __future__ import annotations

from dataclasses import dataclass
from fnmatch import fnmatchcase

from protocols.certificate import SignedCertificate
from protocols.types import NodeId

OPERATORS_MAX = 64
"""Maximum number of operators that a daemon can be configured to trust."""


@dataclass(frozen=True, slots=True)
class Operator:
    """A trusted satellite operator, which acts as the certificate authority for its nodes."""

    id: NodeId
    name: str = ""
    satellites: tuple[str, ...] = ("*",)
    """Names or glob patterns, such as `ONE-*`, of the satellites that the operator owns."""

    def flies(self, satellite: str) -> bool:
        """Return whether a satellite's name matches one of this operator's names or patterns."""
        return any(fnmatchcase(satellite, pattern) for pattern in self.satellites)


@dataclass(frozen=True, slots=True)
class TrustPolicy:
    """The configuration that determines which nodes a daemon trusts.

    With no `operators` the mesh is open, as in a laboratory: every node is trusted without a
    certificate.
    """

    operators: tuple[Operator, ...] = ()
    allow: tuple[NodeId, ...] = ()
    """If not empty, the only nodes that may be neighbours. This applies in an open mesh too."""
    certificate: SignedCertificate | None = None
    """The certificate that this node presents to other nodes, or None if it has none."""

    @property
    def open(self) -> bool:
        """Whether no operators are configured, so that nodes need no certificates."""
        return not self.operators

    def vouches_for(self, node: NodeId) -> bool:
        """Return False for a node that may be a stranger, because only a relay has let it in.

        That is possible while an allow list takes the place of an operator.
        """
        return not (self.open and self.allow) or node in self.allow

    def trusts(self, operator: NodeId) -> bool:
        return any(known.id == operator for known in self.operators)

    def owner_of(self, satellite: str) -> NodeId | None:
        """Return the operator that owns a satellite, or None unless exactly one operator
        claims it.
        """
        claims = [known.id for known in self.operators if known.flies(satellite)]
        return claims[0] if len(claims) == 1 else None
