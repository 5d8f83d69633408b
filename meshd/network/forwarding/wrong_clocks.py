"""Steers packets around relays whose clocks are wrong."""

from meshd.cluster.cluster import Cluster
from meshd.cluster.tolerances import PROMPT
from meshd.network.forwarding.neighbours import Neighbours
from meshd.routing.router import Router, Routing
from protocols.forward import Packet, with_dead_links
from protocols.types import Instant, NodeId


def around_wrong_clock(
    me: NodeId,
    router: Router,
    cluster: Cluster,
    neighbours: Neighbours,
    routing: Routing,
    now: Instant,
) -> Packet | None:
    """Return the packet with its next link marked dead, if that avoids a doubtful relay.

    A relay with a wrong clock reads the contact plan for the wrong time. It is still used if no
    other route is open at present.
    """
    packet = routing.packet
    wrong = cluster.clocks.errors
    hop = routing.hop
    if hop is None or hop.node not in wrong or hop.node == packet.destination or routing.effects:
        return None
    detour = with_dead_links(packet, [(me, hop.node)])
    other = router.next_hop(packet.destination, now, detour.dead, len(packet.payload))
    if other is None or other.node in wrong or PROMPT.is_gap(other.arrive - hop.arrive):
        return None
    return detour if neighbours.ready_link(other.node) is not None else None
