"""The rules about nodes that all kinds of work share, besides those in `constraints`."""

from collections.abc import Collection, Iterable, Iterator

from protocols.record import Beacon
from protocols.types import Instant, NodeId


class FailedNodes(Collection[NodeId]):
    """The nodes on which some work has failed, and which it avoids for a time.

    An exclusion lasts until `expire` is called at or after its end. Iteration begins with the node
    whose exclusion ends first.
    """

    def __init__(self) -> None:
        self._until: dict[NodeId, Instant] = {}

    def __contains__(self, node: object) -> bool:
        return node in self._until

    def __iter__(self) -> Iterator[NodeId]:
        return iter(sorted(self._until, key=lambda node: (self._until[node], node)))

    def __len__(self) -> int:
        return len(self._until)

    def add(self, node: NodeId, until: Instant) -> None:
        self._until[node] = until

    def discard(self, node: NodeId) -> None:
        self._until.pop(node, None)

    def expire(self, now: Instant) -> None:
        self._until = {node: until for node, until in self._until.items() if until > now}

    def preferred(self, nodes: Iterable[NodeId]) -> list[NodeId]:
        """Return those of `nodes` that have not failed, or else those whose exclusion ends first.

        A failed node is better than none, and work that fails everywhere tries each node in turn.
        """
        ends = {node: self._until.get(node, 0) for node in nodes}
        first = min(ends.values(), default=0)
        return [node for node, until in ends.items() if until == first]


def offers_kind(beacon: Beacon, kind: str, *, is_own: bool = False) -> bool:
    """Return whether the node of a beacon has slots, and runs a kind of program.

    Args:
        is_own: Whether the work is that node's own. A node that refuses the jobs of others
            advertises no kinds, but still runs its own.
    """
    return beacon.slots > 0 and (kind in beacon.kinds or (is_own and not beacon.kinds))
