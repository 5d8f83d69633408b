"""The traffic with each peer since the daemon started, including that of links that have ended."""

from collections import Counter
from collections.abc import Callable

from meshd.base.bounded_counts import OVERFLOW_LABEL
from meshd.host.adapters.libp2p.links import LinkInfo
from meshd.node.node import Node
from protocols.types import LinkId, NodeId

PEERS_NAMED_MAX = 1_000
"""Maximum number of peers that have traffic series of their own. Later peers share one."""


def saved_bytes(node: Node) -> tuple[int, int]:
    """Return the bytes that packs and compressed payloads have saved in sending and receiving."""
    sent, received = node.blobs.saved_bytes()
    compressor = node.forwarder.compressor
    return sent + compressor.saved_sent_bytes, received + compressor.saved_received_bytes


class LinkTotals:
    """Monotonic counters of frames and bytes by peer.

    A peer keeps its first label, even if it is renamed or forgotten or gets a namesake. A peer
    whose name is unknown gets none, so that refused strangers cannot use up the series.

    Args:
        name_of: Returns the name of a node, or its id if the name is unknown.
    """

    def __init__(self, name_of: Callable[[NodeId], str]) -> None:
        self.by_peer: dict[str, Counter[str]] = {OVERFLOW_LABEL: Counter()}
        """The totals of "frames_in", "frames_out", "bytes_in" and "bytes_out" for each label."""
        self._name_of = name_of
        self._labels: dict[NodeId, str] = {}
        self._counted: dict[LinkId, Counter[str]] = {}

    def update(self, info: LinkInfo) -> None:
        """Add the traffic of a link since its previous update."""
        counts = Counter(
            frames_in=info.frames_in,
            frames_out=info.frames_out,
            bytes_in=info.bytes_in,
            bytes_out=info.bytes_out,
        )
        self._totals_of(info.node).update(counts - self._counted.get(info.link, Counter()))
        self._counted[info.link] = counts

    def on_link_ended(self, info: LinkInfo) -> None:
        """Add the last traffic of a link, and forget the link."""
        self.update(info)
        del self._counted[info.link]

    def _totals_of(self, node: NodeId) -> Counter[str]:
        if node not in self._labels:
            label = self._name_of(node)
            if label == node or len(self._labels) >= PEERS_NAMED_MAX:
                return self.by_peer[OVERFLOW_LABEL]
            self._labels[node] = f"{label} {node}" if label in self.by_peer else label
        return self.by_peer.setdefault(self._labels[node], Counter())
