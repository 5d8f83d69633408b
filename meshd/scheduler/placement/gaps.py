"""Predicted gaps in contact between this node and the nodes with which it runs jobs."""

from dataclasses import replace

from meshd.cluster.cluster import Cluster
from meshd.cluster.tolerances import PASS_TOLERANCE_NS, PLACEMENT, PROMPT
from meshd.core import PayloadOffered
from meshd.routing.route_rates import THIN_BPS, RouteRates
from meshd.routing.router import Router
from meshd.scheduler.placement.messenger import JOB_PORT
from protocols.blob import BLOB_PORT
from protocols.files import FILE_PORT
from protocols.types import SECOND, Instant, NodeId

LOOKAHEAD_NS = 20 * SECOND
"""Time ahead for which a message is predicted, so that a contact that is about to end is seen."""

REUSE_NS = 15 * SECOND
"""Time for which such a prediction is reused. The rest of `LOOKAHEAD_NS` is left for retries."""

_PORTS = (JOB_PORT, BLOB_PORT, FILE_PORT)
"""The ports of the packets that jobs send."""


class Gaps:
    """Tells whether a message to a node has to wait for a contact, and for how long.

    A message that leaves later never arrives earlier. One search for a departure in the near future
    therefore bounds all messages until then, which keeps the cost low in a connected mesh.
    """

    def __init__(self, me: NodeId, router: Router, cluster: Cluster) -> None:
        self._me = me
        self._router = router
        self._cluster = cluster
        self._rates = RouteRates(me, router)
        self._since: Instant = 0
        self._bounds: dict[NodeId, Instant | None] = {}
        self._intermittent: tuple[Instant, dict[NodeId, bool]] = (0, {})

    def clear(self) -> None:
        """Discard the predictions, because routes have changed."""
        self._bounds.clear()
        self._intermittent = (0, {})

    def latest_arrival(self, node: NodeId, now: Instant) -> Instant | None:
        """Return by when a message of the next seconds arrives, or None if it meets no long gap."""
        if node == self._me:
            return None
        if now >= self._since + REUSE_NS:
            self._since = now
            self._bounds.clear()
        if node not in self._bounds:
            soon = self._since + LOOKAHEAD_NS
            bound = self._late_arrival(node, soon)
            if bound is None and (ending_at := self._late_arrival(node, self._since)):
                bound = max(soon, ending_at)
            self._bounds[node] = bound
        return self._bounds[node]

    def arrival(self, node: NodeId, now: Instant) -> Instant | None:
        """Return when a message that is sent now arrives, or None if it meets no long gap."""
        return self.latest_arrival(node, now) and self._late_arrival(node, now)

    def meets_gap(self, node: NodeId, now: Instant, at: Instant) -> bool:
        """Return whether a node is out of contact now, or will be at the later time `at`."""
        return node != self._me and bool(self.arrival(node, now) or self._late_arrival(node, at))

    def has_route(self, node: NodeId, now: Instant) -> bool:
        """Return whether a message to a node has a route, even one that waits for a contact."""
        return node == self._me or self._router.next_hop(node, now) is not None

    def is_intermittent(self, node: NodeId, now: Instant) -> bool:
        """Return whether passes connect this node and another."""
        if self._intermittent[0] != now:  # One message may concern a thousand leases.
            self._intermittent = (now, {})
        known = self._intermittent[1]
        if node not in known:
            known[node] = self._router.is_intermittent(node, now)
        return known[node]

    def presence_if_in_contact(self, node: NodeId, now: Instant) -> Instant | None:
        """Return `Directory.presence_at`, or None if a node is suspected or has no prompt route."""
        router = self._router
        if node in self._cluster.directory.verdicts or not router.is_reachable(node, now, PROMPT):
            return None
        return self._cluster.directory.presence_at(node)

    def is_watched(self, node: NodeId, now: Instant) -> bool:
        """Return whether the failure detector would report the loss of a node within seconds.

        News of a failure travels only a few hops in a lattice, and late over passes or thin links.
        """
        if self._router.gossip_hops is not None or self._rates.slowest_bps(node, now) < THIN_BPS:
            return False
        return not self.is_intermittent(node, now)

    def epochs(self, node: NodeId, now: Instant) -> tuple[Instant | None, Instant] | None:
        """Return the presences of this node and a watched one in contact, or else None.

        While the result stays the same, neither has restarted or has had to refute a suspicion.
        """
        theirs = self.presence_if_in_contact(node, now)
        if theirs is None or not self.is_watched(node, now):
            return None
        return self._cluster.directory.presence_at(self._me), theirs

    def _late_arrival(self, node: NodeId, at: Instant) -> Instant | None:
        route = self._router.predict(self._me, node, at)
        arrives_at = self.isolated_until(at) if route is None else route.arrive
        return arrives_at if arrives_at is not None and PLACEMENT.is_gap(arrives_at - at) else None

    def isolated_until(self, at: Instant) -> Instant | None:
        """Return when this node's next contact begins, or None if it has a link or no contact left.

        No message leaves before then, even to a node that has no route because it is unknown after
        a restart, or was declared gone at a pass that failed.
        """
        router = self._router
        return None if router.peers_of(self._me, at) else router.planned_peers(at).until

    def outlast(self, effect: PayloadOffered, now: Instant) -> PayloadOffered:
        """Extend the lifetime of a job's packet, so that it waits in custody for its contact.

        Its own lifetime then begins when that contact is as late as is tolerated. It is lost if the
        pass is.
        """
        if effect.port not in _PORTS:
            return effect
        arrives_at = self.latest_arrival(effect.destination, now)
        if arrives_at is None:
            return effect
        return replace(
            effect, lifetime_ns=arrives_at + PASS_TOLERANCE_NS - now + effect.lifetime_ns
        )
