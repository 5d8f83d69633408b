"""Breaks the routing loops of packets that are routed hop by hop.

Nodes disagree about routes while news of a link spreads, which ends within seconds. They also
disagree about which pass is open if their clocks differ, which lasts as long as the offset.
"""

from itertools import pairwise

from meshd.cluster.cluster import Cluster
from meshd.cluster.tolerances import PROMPT
from meshd.network.forwarding.clock_offsets import expiry
from meshd.routing.route_cache import DeadLinks
from meshd.routing.router import Router
from protocols.forward import Packet, RoutedPacket
from protocols.types import SECOND, Instant, NodeId

LINK_NEWS_NS = 2 * SECOND
"""Time within which gossip is expected to tell every node that a link is down.

After that, packets no longer need to carry the link in their own list of dead links.
"""

RETURNS_MAX = 3
"""Number of times a packet turns back to a visited node before it pauses for routes to converge.

Such a packet is in a transient routing loop: the nodes ahead of it have not yet heard of a link
change that the nodes behind it know about. It would circle until its hop limit, so it waits once,
for `LINK_NEWS_NS`. Backtracking several hops in a row counts as one turn.
"""


def links_to_give_up(
    me: NodeId, router: Router, cluster: Cluster, packet: Packet, now: Instant
) -> DeadLinks:
    """Return the links by which a packet has left this node before, only to come back.

    If clocks differ, a link is spared at the first return unless another route is about as quick.
    The next node then sees the packet return too, and gives up its own link of the loop instead.
    """
    taken = [(me, after.node) for hop, after in pairwise(packet.hops) if hop.node == me]
    links = tuple(link for link in taken if link not in packet.dead)
    if len(taken) != 1 or router.ruled_plan or not cluster.clocks.differs_along(packet.hops):
        return links
    size_bytes = len(packet.payload)
    best = router.next_hop(packet.destination, now, packet.dead, size_bytes)
    other = router.next_hop(packet.destination, now, packet.dead + links, size_bytes)
    is_needed = best is not None and (other is None or PROMPT.is_gap(other.arrive - best.arrive))
    return () if is_needed else links


def circling_until(me: NodeId, cluster: Cluster, packet: Packet) -> Instant:
    """Return the time until which a packet caught in a routing loop must pause, or 0 for no pause.

    A packet pauses only at the node where it turns back for the `RETURNS_MAX`-th time, and only
    if enough of its lifetime remains. A source-routed packet never pauses.
    """
    if len(packet.hops) <= 2 * RETURNS_MAX or isinstance(packet, RoutedPacket):
        return 0
    nodes = [hop.node for hop in packet.hops]
    if nodes.count(me) < 2:
        return 0
    is_known = (nodes.index(node) < number for number, node in enumerate(nodes))
    returns = [after and not before for before, after in pairwise(is_known)]
    if not returns[-1] or sum(returns) != RETURNS_MAX:
        return 0
    until = packet.hops[-1].arrived_at + cluster.pace.stretch(LINK_NEWS_NS)
    return until if until + LINK_NEWS_NS < expiry(packet) else 0
