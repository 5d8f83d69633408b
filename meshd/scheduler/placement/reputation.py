"""Penalties for nodes whose results were outvoted during verification.

Such a node gets no work for a while. The penalty backs off exponentially, by a factor of four for
each further wrong result.
"""

from meshd.base.lru import keep_latest
from meshd.base.waits import Backoff
from protocols.types import MINUTE, Instant, NodeId

PENALTY_BACKOFF = Backoff(MINUTE, factor=4)
"""Time for which a node gets no work after a wrong result."""

WRONG_MAX = 8
"""Number of wrong results at which a node's penalty stops growing."""

NODES_MAX = 65_536
"""Maximum number of nodes whose wrong results are remembered. The oldest entry is evicted."""


class Reputation:
    """Counts each node's wrong results and decides when the node may get work again.

    The first penalty is short, because a single wrong result may be a bit flip from radiation.
    """

    def __init__(self) -> None:
        self._wrong: dict[NodeId, tuple[int, Instant]] = {}

    def on_wrong(self, node: NodeId, now: Instant) -> None:
        """Record that a result of `node` was outvoted, and start its penalty."""
        count = min(self.count(node) + 1, WRONG_MAX)
        keep_latest(self._wrong, node, (count, now), NODES_MAX)

    def count(self, node: NodeId) -> int:
        """Return the number of wrong results remembered for `node`, up to `WRONG_MAX`."""
        return self._wrong[node][0] if node in self._wrong else 0

    def distrusted(self, now: Instant) -> list[NodeId]:
        """Return the nodes that are serving a penalty, those with the fewest wrong
        results first.
        """
        return sorted((node for node in self._wrong if not self.trusts(node, now)), key=self.count)

    def trusts(self, node: NodeId, now: Instant) -> bool:
        """Return whether `node` may be given work: it has no penalty, or the penalty has
        expired.
        """
        if node not in self._wrong:
            return True
        count, last = self._wrong[node]
        return now >= last + PENALTY_BACKOFF.delay_ns(count - 1)
