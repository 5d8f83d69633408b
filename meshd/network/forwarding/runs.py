"""Decides whether a packet that carries a run of a blob's pieces may cross a link.

A requester sizes its runs for the route that it has measured, but a route can change under a run.
As in path MTU discovery, a node then drops the run and reports that to its source, which sends the
pieces singly.
"""

from meshd.cluster.cluster import Cluster
from meshd.network.forwarding.custody import CustodyStore
from meshd.network.forwarding.neighbours import Neighbours
from meshd.routing.router import Router
from protocols.forward import Packet, is_run
from protocols.link import RUNS_FEATURE
from protocols.types import MILLISECOND, Instant, NodeId

PLANNED_RUN_NS = 20 * MILLISECOND
"""Longest time for which a run may occupy a link whose rate is planned or thin."""

UNPLANNED_RUN_NS = 200 * MILLISECOND
"""Longest time for a run on any other link, by a lower bound of the link's rate."""


class RunGate:
    """Keeps runs off the links that are too slow for them, or lead to an earlier release."""

    def __init__(
        self, router: Router, cluster: Cluster, neighbours: Neighbours, custody: CustodyStore
    ) -> None:
        self._router = router
        self._cluster = cluster
        self._neighbours = neighbours
        self._custody = custody

    def admits(self, packet: Packet, node: NodeId, now: Instant) -> bool:
        """Return whether a packet may be sent to a ready neighbour. Only a run may be kept back."""
        if not is_run(packet):
            return True
        link = self._neighbours.ready_link(node)
        # The hello decides, because the presence of a neighbour that has restarted may be stale.
        hellos = (each.features for each in self._neighbours.view() if each.link == link)
        if RUNS_FEATURE not in next(hellos, ()):
            return False
        byte_ns = self._custody.lane(node, packet.priority).proven_byte_ns
        allowed_ns = UNPLANNED_RUN_NS
        if planned_byte_ns := self._router.byte_times_ns(node, now)[0]:
            byte_ns = min(byte_ns, planned_byte_ns)
            allowed_ns = PLANNED_RUN_NS
        return len(packet.payload) * byte_ns <= self._cluster.pace.stretch(allowed_ns)
