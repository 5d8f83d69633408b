"""Lookups of the nodes at the other end of a site's planned links.

A node must know a peer's id and addresses to dial it, but a new peer in a lattice is often beyond
the reach of gossip. The node therefore pings the peer's site over the links that it has already.
The ping and its reply each carry their source's presence, after which either end can dial.
"""

from collections.abc import Sequence

from meshd.base.waits import Backoff, Pace
from meshd.core import Effect, PayloadOffered
from protocols.forward import PacketIds, site_address
from protocols.packet_labels import PacketLabel
from protocols.types import MINUTE, SECOND, Instant, NodeId

LOOKUP_PORT = "ping"
"""The port to which a lookup is sent, on which every node answers."""


LOOKUP_BACKOFF = Backoff(2 * SECOND, 10 * MINUTE, factor=8)
"""Delay before a peer is looked up, and between lookups that stay unanswered.

The first delay gives gossip time to introduce the peer. The delays grow fast, because a site may
well be vacant, and a node that starts there later looks up its own peers.
"""


LOOKUP_LIFETIME_NS = 10 * SECOND
"""Time to live of a lookup."""


class PeerLookups:
    """Decides when to look up the unknown peers of a site, with exponential backoff."""

    def __init__(self, me: NodeId, pace: Pace) -> None:
        self._ids = PacketIds(me, PacketLabel.PEER_LOOKUPS)
        self._pace = pace
        self._lookups = 0
        self.due_at: Instant | None = None
        """The time of the next lookup, or None while none is needed."""

    def hurry(self, now: Instant) -> None:
        """Reset the backoff, because there is a new peer to look up."""
        self._lookups = 0
        at = now + self._pace.stretch(LOOKUP_BACKOFF.first_ns)
        self.due_at = min(self.due_at or at, at)

    def send(self, sites: Sequence[int], now: Instant) -> list[Effect]:
        """Look up some sites now, and schedule the next lookup unless there are none."""
        self._lookups += 1
        delay_ns = self._pace.stretch(LOOKUP_BACKOFF.delay_ns(self._lookups))
        self.due_at = now + delay_ns if sites else None
        lifetime_ns = self._pace.stretch(LOOKUP_LIFETIME_NS)
        return [
            PayloadOffered(self._ids.next(now), site_address(site), LOOKUP_PORT, b"", lifetime_ns)
            for site in sites
        ]
