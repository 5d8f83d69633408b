"""A daemon's trust configuration: trusted operators, an allow-list, and its own certificate."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase

from meshd.core.trust.operator_keys import OperatorKeys
from protocols.certificate import SignedCertificate, decode_certificate
from protocols.record import Record, Verifier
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

    With no `operators`, nodes need no certificates. A daemon then has an allow list, and only a
    simulated node may have neither.
    """

    operators: tuple[Operator, ...] = ()
    allow: tuple[NodeId, ...] = ()
    """If not empty, the only nodes that may be neighbours. This applies in an open mesh too."""
    certificate: SignedCertificate | None = None
    """The certificate that this node presents to other nodes, or None if it has none."""
    adopted: Mapping[NodeId, SignedCertificate] = field(default_factory=dict)
    """The certificates of the nodes that were in the mesh before it had an operator.

    Each counts for its node whether or not the node presents it, so that the node can run the
    previous release. It expires and is revoked like any other.
    """
    keys: OperatorKeys = field(default_factory=OperatorKeys)
    """The other keys of the `operators`, which follow from their signed statements."""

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
        """Return whether a key belongs to a trusted operator. It may have been retired since."""
        keys = self.keys.of(operator)
        return any(known.id in keys for known in self.operators)

    def is_same_operator(self, one: str, other: str) -> bool:
        """Return whether two keys belong to one operator."""
        return other in self.keys.of(one)

    def with_keys(self, records: Iterable[Record], verifier: Verifier) -> TrustPolicy:
        """Return the policy with the valid successions and retirements among some records."""
        keys = self.keys.extended(records, [each.id for each in self.operators], verifier)
        return self if keys is self.keys else replace(self, keys=keys)

    def certificate_for(
        self, node: NodeId, shown: SignedCertificate | None
    ) -> SignedCertificate | None:
        """Return the unverified certificate that counts for a node which presents `shown`."""
        adopted = self.adopted.get(node)
        if adopted is None or (shown and self.trusts(decode_certificate(shown).operator)):
            return shown
        return adopted

    def with_adoption(self, adoption: TrustPolicy, me: NodeId) -> TrustPolicy:
        """Return the policy of the node `me` with the operator and the nodes of an adoption."""
        added = (each for each in adoption.operators if not self.trusts(each.id))
        policy = replace(self, operators=(*self.operators, *added), adopted=adoption.adopted)
        return replace(policy, certificate=policy.certificate_for(me, self.certificate))

    def owner_of(self, satellite: str) -> NodeId | None:
        """Return the operator that owns a satellite, or None unless exactly one operator
        claims it.
        """
        claims = {self.keys.identity(each.id) for each in self.operators if each.flies(satellite)}
        return claims.pop() if len(claims) == 1 else None
