"""Trust policies for tests, for both open meshes and meshes with trusted operators."""

from dataclasses import dataclass, replace

from meshd.core.trust.certificates import seal
from meshd.core.trust.policy import Operator, TrustPolicy
from meshd.core.trust.trust import Trust
from protocols.certificate import Certificate, Revocations, SignedCertificate
from protocols.record import Record, Statement, sign
from protocols.types import HOUR, Instant, NodeId
from sim.engine.identity import modelled_signer, modelled_verifier

EVER = 10_000 * HOUR
"""An expiry time that is later than any time the tests reach."""


def open_trust(me: NodeId) -> Trust:
    """Return a `Trust` for an open mesh, in which every node is trusted."""
    return Trust(me, TrustPolicy(), modelled_verifier())


@dataclass(frozen=True)
class Authority:
    """A test operator that can sign certificates."""

    id: NodeId
    satellites: tuple[str, ...] = ("*",)

    @property
    def trusted(self) -> Operator:
        return Operator(self.id, str(self.id), self.satellites)

    def certify(self, node: NodeId, site: str = "", **changes: object) -> SignedCertificate:
        """Return a long-lived signed certificate for a node, with any given fields overridden."""
        plain = Certificate(node, self.id, (), site, 0, EVER, hash_of(node))
        fields = {name: getattr(plain, name) for name in Certificate.__struct_fields__}
        return seal(Certificate(**(fields | changes)), modelled_signer(self.id))  # type: ignore[arg-type]

    def revoke(self, *serials: int, sequence: int = 1, at: Instant) -> Record:
        return sign(
            Statement(self.id, sequence, at, EVER, Revocations(serials)), modelled_signer(self.id)
        )


def hash_of(node: NodeId) -> int:
    """Return a deterministic certificate serial number for a node."""
    return sum(node.encode())


def trusting(me: NodeId, *operators: Authority, mine: SignedCertificate | None = None) -> Trust:
    """Return a `Trust` for node `me` that trusts these operators and has the certificate `mine`."""
    policy = TrustPolicy(tuple(operator.trusted for operator in operators), (), mine)
    return Trust(me, policy, modelled_verifier())


def allowing(trust: Trust, *nodes: NodeId) -> Trust:
    """Return a new `Trust` with the same policy, but with `nodes` as its allow-list."""
    return Trust(trust._me, replace(trust.policy, allow=nodes), modelled_verifier())
