"""The sending side of blob transfer, which serves requested pieces to peers in
round-robin order.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, deque
from itertools import islice

from msgspec import UNSET

from meshd.core import Effect, ReadBlob
from meshd.core.revision import REVISION
from meshd.routing.route_cache import DeadLinks
from protocols.blob import Want
from protocols.bounds import CHUNK_BYTES_MAX, PUSHED_BYTES_MAX
from protocols.forward import PacketIds
from protocols.types import SECOND, Cid, Duration, Instant, NodeId, PacketId

PIECE_LIFETIME_NS: Duration = 120 * SECOND
"""Time to live of the packets that carry blob pieces and requests for them."""

SENDING_MAX = 96
"""Maximum number of served pieces that the first hop has not acknowledged yet (12 MiB)."""

SENDING_TO_PEER_MAX = 48
"""Maximum number of unacknowledged pieces per peer, so a slow peer cannot block the others."""

SENDING_BEFORE_REVISION_2 = 24, 12
"""The values of `SENDING_MAX` and `SENDING_TO_PEER_MAX` in replays from before revision 2."""

QUEUED_MAX = 48
"""Maximum number of piece requests queued per peer. More are dropped, and the peer retries."""

PEERS_MAX = 256
"""Maximum number of peers with queued piece requests. Requests from further peers are dropped."""

PUSHES_MAX = 4_096
"""Number of recent (blob, node) pushes that are remembered to avoid repeating them."""

PUSHES_PER_SECOND = 8
"""Maximum rate at which this node pushes small blobs to other nodes unrequested.

Pushes have control priority, so on a slow link too many would delay the messages that they
accompany. A node that is not pushed a blob requests it instead.
"""

PUSH_AGAIN_NS = 600 * SECOND
"""Time after which a blob may be pushed to the same node again, which may have released it."""

PieceRequest = tuple[Cid, int, int, DeadLinks]
"""A queued request for one piece: (CID, offset, length, links that the response must avoid)."""


class BlobServer:
    """Serves pieces of local blobs to the nodes that request them.

    It applies backpressure: further pieces are read from disk only as the first hop acknowledges
    earlier ones.
    """

    def __init__(self, me: NodeId, revision: int = REVISION) -> None:
        self._revision = revision
        self._ids = PacketIds(me, "d")
        self._queues: dict[NodeId, deque[PieceRequest]] = {}
        """The queued piece requests of each peer. A peer moves to the end when it has
        been served.
        """
        self._sending: dict[PacketId, NodeId] = {}
        self._sending_to: Counter[NodeId] = Counter()
        self._pushed: OrderedDict[tuple[Cid, NodeId], Instant] = OrderedDict()

    @property
    def usage(self) -> tuple[int, int]:
        """The number of pieces in flight, and the length of the longest request queue of
        any peer.
        """
        return len(self._sending), max(map(len, self._queues.values()), default=0)

    def on_want(self, peer: NodeId, want: Want, now: Instant) -> list[Effect]:
        """Queue the pieces that a peer has requested, and start sending as many as the limits
        allow.
        """
        if peer not in self._queues and len(self._queues) >= PEERS_MAX:
            return []
        queue = self._queues.setdefault(peer, deque())
        for offset in range(want.offset, want.offset + want.length, CHUNK_BYTES_MAX):
            length = min(CHUNK_BYTES_MAX, want.offset + want.length - offset)
            request = (want.cid, offset, length, want.avoid or ())
            if len(queue) < QUEUED_MAX and request not in queue:
                queue.append(request)
        return self._serve(now)

    def push(self, cid: Cid, node: NodeId, now: Instant) -> list[Effect]:
        """Send a small blob, unrequested, to a node that will soon need it.

        This is best effort. The push is skipped if it was made recently or exceeds the rate limit,
        and a node that does not receive the blob requests it.
        """
        if now < self._pushed.get((cid, node), now - PUSH_AGAIN_NS) + PUSH_AGAIN_NS:
            return []
        last = islice(reversed(self._pushed.values()), PUSHES_PER_SECOND - 1, None)
        if now < next(last, now - SECOND) + SECOND:
            return []
        self._pushed.pop((cid, node), None)
        self._pushed[cid, node] = now
        if len(self._pushed) > PUSHES_MAX:
            self._pushed.popitem(last=False)
        packet = self._ids.next(now)
        return [ReadBlob(packet, cid, 0, PUSHED_BYTES_MAX, node, PIECE_LIFETIME_NS, whole=True)]

    def on_piece_sent(self, packet: PacketId, now: Instant) -> list[Effect]:
        """Free the window slot of a piece that was acknowledged or lost, and serve further
        requests.
        """
        peer = self._sending.pop(packet, None)
        if peer is None:
            return []
        self._sending_to[peer] -= 1
        if not self._sending_to[peer]:
            del self._sending_to[peer]
        return self._serve(now)

    def _serve(self, now: Instant) -> list[Effect]:
        effects: list[Effect] = []
        in_all, to_peer = (
            (SENDING_MAX, SENDING_TO_PEER_MAX) if self._revision >= 2 else SENDING_BEFORE_REVISION_2
        )
        while len(self._sending) < in_all:
            free = (node for node in self._queues if self._sending_to[node] < to_peer)
            peer = next(free, None)
            if peer is None:
                break
            queue = self._queues.pop(peer)
            cid, offset, length, avoid = queue.popleft()
            if queue:
                self._queues[peer] = queue
            packet = self._ids.next(now)
            self._sending[packet] = peer
            self._sending_to[peer] += 1
            effects.append(
                ReadBlob(packet, cid, offset, length, peer, PIECE_LIFETIME_NS, avoid=avoid or UNSET)
            )
        return effects
