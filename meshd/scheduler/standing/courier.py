"""The timeouts that both sides of a standing job use for their messages."""

import protocols
from meshd.base.waits import Backoff
from meshd.cluster.cluster import Cluster
from meshd.network.courier import Courier
from meshd.routing.router import Router
from protocols.packet_labels import PacketLabel
from protocols.standing import StandingMessage
from protocols.types import SECOND, NodeId

ANSWER_BACKOFF = Backoff(10 * SECOND, 320 * SECOND)
"""Time, beyond the predicted round trip, to wait for an answer before retransmitting."""

PIECES_AWAITED = 16
"""Number of pieces of blobs that a thin route may send before a message is retransmitted.

A report is answered only when its results have been fetched, and its repetition would delay them.
"""


def standing_courier(
    me: NodeId, use: PacketLabel, port: str, router: Router, cluster: Cluster
) -> Courier[StandingMessage]:
    """Return the courier with which one side of standing jobs sends to the other side's `port`."""
    return Courier(me, use, port, protocols.STANDING, router, cluster, pieces=PIECES_AWAITED)
