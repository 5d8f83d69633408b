"""Breaks the routing loops of packets that are routed hop by hop.

Nodes disagree about routes while news of a link spreads, which ends within seconds. They also
disagree about which pass is open if their clocks differ, which lasts as long as the offset.
"""

from __future__ import annotations

from itertools import pairwise

from meshd.routing.route_cache import DeadLinks
from meshd.routing.router import Router
from meshd.routing.tolerances import PROMPT
from protocols.forward import Packet
from protocols.types import Instant, NodeId


def links_to_give_up(me: NodeId, router: Router, packet: Packet, now: Instant) -> DeadLinks:
    """Return the links by which a packet has left this node before, only to come back.

    If clocks differ, a link is spared at the first return unless another route is about as quick.
    The next node then sees the packet return too, and gives up its own link of the loop instead.
    """
    taken = [(me, after.node) for hop, after in pairwise(packet.hops) if hop.node == me]
    links = tuple(link for link in taken if link not in packet.dead)
    if len(taken) != 1 or router.ruled_plan or not router.clocks.differs_along(packet.hops):
        return links
    size_bytes = len(packet.payload)
    best = router.next_hop(packet.destination, now, packet.dead, size_bytes)
    other = router.next_hop(packet.destination, now, packet.dead + links, size_bytes)
    is_needed = best is not None and (other is None or PROMPT.is_gap(other.arrive - best.arrive))
    return () if is_needed else links
