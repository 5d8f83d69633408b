"""This node's knowledge of which other nodes have which blobs.

Placement uses it to keep work near its data, and to tell a shard's node where to fetch from. An
entry is a hint: the holder may have evicted the blob, so a fetch always has another source.
"""

from meshd.base.ageing import AgeLimit
from protocols.types import Cid, NodeId

HELD_BLOBS_MAX = 65_536
"""Maximum number of blobs whose holders are remembered. The least recently updated is evicted."""

HOLDERS_KNOWN_MAX = 256
"""Maximum number of holders that are remembered for one blob. The earliest is evicted."""


class BlobHolders:
    """The nodes that have each blob, or are fetching it."""

    def __init__(self) -> None:
        self._holders: dict[Cid, dict[NodeId, None]] = {}
        self._age = AgeLimit()

    def add(self, cid: Cid, node: NodeId) -> None:
        """Record that a node has a blob, or is fetching it."""
        holders = self._holders.pop(cid, {})
        holders[node] = None
        if len(holders) > HOLDERS_KNOWN_MAX:
            del holders[next(iter(holders))]
        self._holders[cid] = holders
        self._age.on_write()
        if len(self._holders) > HELD_BLOBS_MAX:
            del self._holders[next(iter(self._holders))]

    def end_day(self) -> None:
        """Forget the holders of the blobs of which there has been no news for two weeks."""
        self._age.end_day(self._holders)

    def discard(self, cid: Cid, node: NodeId) -> None:
        """Record that a node lacks a blob."""
        self._holders.get(cid, {}).pop(node, None)

    def forget(self, cid: Cid) -> None:
        """Forget all holders of a blob."""
        self._holders.pop(cid, None)

    def has(self, node: NodeId, cid: Cid) -> bool:
        """Return whether a node is believed to have a blob, or to be fetching it."""
        return node in self._holders.get(cid, ())

    def of(self, cid: Cid) -> tuple[NodeId, ...]:
        """Return the known holders of a blob, the earliest first."""
        return tuple(self._holders.get(cid, ()))
