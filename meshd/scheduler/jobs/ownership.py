"""The rule that says whose work a job or a model is, in a mesh that several operators share.

Work belongs to the operator of its home, the node at which it was submitted. Only that operator's
nodes may cancel, retry, remove or stop it, whichever node leads it. On all other nodes its outputs
are foreign, and yield their room to those of the node's own operator.
"""

from meshd.core.trust.policy import TrustPolicy
from meshd.core.trust.trust import Trust
from meshd.scheduler.jobs.states import JobRow
from protocols.jobspec import PlacementSpec
from protocols.types import NodeId

OTHER_OPERATOR = "other-operator"
"""The error code of a request about work that belongs to another operator than the node's."""

USER_CHARS_MAX = 128
"""Maximum length of a user's id in a message."""


def trusts_others(policy: TrustPolicy) -> bool:
    """Return whether a node trusts several operators, and so shares its mesh with others."""
    return len({policy.keys.identity(each.id) for each in policy.operators}) > 1


class Ownership:
    """Decides which nodes have a say over work, from the certificates that this node has seen."""

    def __init__(self, me: NodeId, trust: Trust) -> None:
        self._me = me
        self._trust = trust

    def owner(self, home: NodeId | None, recorded: NodeId | None = None) -> NodeId | None:
        """Return the operator that owns a home's work, or None unless operators share the mesh.

        A certificate still counts after it has expired. A home of which nothing is known stands
        for itself, so that no other node gains a say over its work.

        Args:
            home: The node at which the work was submitted, or None for this node.
            recorded: The owner that was stored with the work, for a home that has been forgotten.
        """
        trust = self._trust
        if not (trust.policy.operators[1:] and trusts_others(trust.policy)):
            return None
        certificate = trust.certificates.get(home or self._me)
        return self._trust.identity_of(
            certificate.operator if certificate else recorded or home or self._me
        )

    def tenant_of(self, party: str | None, *nodes: NodeId | None) -> str:
        """Return the `BlobWanted.tenant` of a party's blobs.

        It names the operator of each node, so no other operator can claim the party's bases.

        Args:
            party: A user, None for the operator itself, or work whose user is not known here, such
                as "model 7". The id of a user has no space.
            nodes: The work's home, and then the nodes that have named the party or get the request.
        """
        own = self._trust.operator_of(self._me) or ""
        if not self._trust.policy.operators[1:]:
            return f"{own}//{party or ''}"
        owner, *others = (self.owner(node) or own for node in nodes)
        return "/".join([owner, ",".join(sorted(set(others) - {owner})), party or ""])

    def local_user(
        self, user: str | None, home: NodeId | None, recorded: NodeId | None = None
    ) -> str | None:
        """Return a user as this node names it to holders, which take it for its operator's."""
        is_own = self.has_say(self._me, home, recorded)
        return user if is_own else self.tenant_of(user, home)[:USER_CHARS_MAX]

    def has_say(self, node: NodeId, home: NodeId | None, recorded: NodeId | None = None) -> bool:
        """Return whether a request at `node` counts for the work of `home`. See `owner`."""
        return node == home or self.owner(node) == self.owner(home, recorded)

    def may_handle(self, node: NodeId, row: JobRow) -> bool:
        """Return whether a job accepts its state and its results from a node.

        The node must belong to the job's owner, or to an operator that its placement allows.
        """
        return self.is_allowed(node, row.spec.placement) or self.has_say(node, row.home, row.owner)

    def is_allowed(self, node: NodeId, placement: PlacementSpec) -> bool:
        """Return whether a placement lets the operator of a node take part in the work."""
        return self._trust.identity_of(placement.operator) in ("", self.owner(node))

    def is_stranger(self, node: NodeId, home: NodeId, recorded: NodeId | None = None) -> bool:
        """Return whether `node` has no say over the work of `home`, and both owners are known."""
        is_known = self.owner(node) != node and self.owner(home, recorded) != home
        return is_known and not self.has_say(node, home, recorded)
