"""The requests of other nodes for blobs that this node is still fetching itself."""

from meshd.network.blobs.paths import WINDOW_FIRST
from protocols.blob import Want
from protocols.types import Cid, NodeId

WAITERS_MAX = 4_096
"""Maximum number of (blob, node) pairs whose requests are held. Further nodes have to poll."""


class Waiters:
    """Holds each waiting node's latest requests, so that they are answered when the fetch ends."""

    def __init__(self) -> None:
        self._wants: dict[Cid, dict[NodeId, list[Want]]] = {}
        self._count = 0

    def hold(self, peer: NodeId, want: Want) -> None:
        if peer not in self._wants.get(want.cid, ()):
            if self._count >= WAITERS_MAX:
                return
            self._count += 1
        wants = self._wants.setdefault(want.cid, {})
        earlier = [each for each in wants.get(peer, ()) if each.offset != want.offset]
        wants[peer] = [*earlier, want][-WINDOW_FIRST:]

    def of(self, cid: Cid) -> list[NodeId]:
        """Return the nodes that wait for a blob."""
        return list(self._wants.get(cid, ()))

    def take(self, cid: Cid) -> dict[NodeId, list[Want]]:
        """Remove and return the held requests for a blob, by node."""
        wants = self._wants.pop(cid, {})
        self._count -= len(wants)
        return wants
