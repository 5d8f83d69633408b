"""The incarnations of nodes, by which the two ends of a quiet lease notice a restart."""

from __future__ import annotations

from meshd.routing.router import Router
from meshd.routing.tolerances import PROMPT
from protocols.types import Instant, NodeId


class Incarnations:
    """The issue time of each node's latest presence, which every restart and refutation changes.

    The directory alone does not tell, because it ignores a presence that repeats the roster's.
    """

    def __init__(self, router: Router) -> None:
        self._router = router
        self._repeated: dict[NodeId, Instant] = {}

    def on_presence(self, node: NodeId, issued_at: Instant) -> None:
        if node in self._router.directory.roster.members:
            self._repeated[node] = issued_at

    def of(self, node: NodeId) -> Instant | None:
        """Return the issue time of a node's latest presence, or None if the node is unknown."""
        member = self._router.directory.members.get(node)
        return None if member is None else self._repeated.get(node, member.issued_at)

    def if_in_contact(self, node: NodeId, now: Instant) -> Instant | None:
        """Return the same as `of`, but None if the node is suspected or has no prompt route."""
        router = self._router
        if node in router.directory.verdicts or not router.is_reachable(node, now, PROMPT):
            return None
        return self.of(node)
