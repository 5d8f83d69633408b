"""The scope of gossip: which statements have a hop limit, and how long they live."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from meshd.cluster.cluster import Cluster
from meshd.network.gossip.beacon_reach import BEACON_HOPS, ROUTINE_HOPS, BeaconReach, has_horizon
from meshd.routing.router import Router
from protocols.bounds import HOPS_EVERYWHERE
from protocols.health import HealthReport
from protocols.outage import OutageSchedule
from protocols.record import Beacon, Body, LinkState, Presence, SuspicionReport
from protocols.types import MINUTE, Duration, Instant, NodeId

NEIGHBOURHOOD_TTL_NS = 10 * MINUTE
"""Longest time to live of a statement that is gossiped only within a neighbourhood.

Its author renews it after half of this time. Nodes that the renewal no longer reaches forget the
author, so their state does not grow as satellites pass by.
"""


@dataclass(frozen=True, slots=True)
class GossipScope:
    """The limits on how far and for how long a node's gossip spreads."""

    kinds: tuple[type, ...] = (Beacon,)
    """The kinds of statement that have a hop limit. All others reach the whole mesh."""
    hops: int = BEACON_HOPS
    ttl_max_ns: Duration | None = None
    """Longest time to live of those kinds, or None if their publishers decide."""
    is_transit: bool = True
    """Whether this node passes on other nodes' statements of those kinds over planned links."""
    relays_beacon: Callable[[NodeId, NodeId, bool], bool] = lambda author, peer, is_near: True
    """Tells whether another node's beacon may cross the planned link to `peer`.

    `is_near` says whether its author is a neighbour of this node.
    """
    has_horizon: Callable[[], bool] = lambda: False
    """Tells whether the mesh is so large that routine beacons stop after `ROUTINE_HOPS`."""

    @property
    def is_local(self) -> bool:
        """Whether nodes know only their neighbourhood, and forget the nodes that leave it."""
        return Presence in self.kinds

    def hop_limit(self, body: Body, reach: BeaconReach, now: Instant) -> int:
        """Return the hop limit with which this node publishes a statement."""
        if isinstance(body, Beacon):
            if reach.is_brief:
                return 1
            if reach.stays_near(now) and self.has_horizon():
                return ROUTINE_HOPS
        return self.hops if isinstance(body, self.kinds) else HOPS_EVERYWHERE

    def ttl_ns(self, body: Body, wanted_ns: Duration) -> Duration:
        """Return the time to live with which this node publishes a statement."""
        if self.ttl_max_ns is None or not isinstance(body, self.kinds):
            return wanted_ns
        if isinstance(body, OutageSchedule):  # nobody renews it, as its author may be an operator
            return wanted_ns
        return min(wanted_ns, self.ttl_max_ns)


def scope_of(router: Router, cluster: Cluster) -> GossipScope:
    """Return the scope of gossip that gives a router what it needs to know."""
    if router.gossip_hops is None:
        return GossipScope(
            relays_beacon=partial(_relays_beacon, router, cluster),
            has_horizon=partial(has_horizon, router, cluster),
        )
    kinds = (Beacon, Presence, LinkState, SuspicionReport, OutageSchedule, HealthReport)
    ttl_ns = cluster.pace.stretch(NEIGHBOURHOOD_TTL_NS)
    return GossipScope(kinds, router.gossip_hops, ttl_ns, router.is_transit)


def _relays_beacon(
    router: Router, cluster: Cluster, author: NodeId, peer: NodeId, is_near: bool
) -> bool:
    """Apply split horizon to the beacons of a fleet without lasers.

    Its stations are all linked to each other, or not at all, so flooding would send each beacon
    over every link in vain. A station passes the beacons of its own satellites to the other
    stations, and spends no uplink on any beacon but its own.
    """
    if router.has_lasers:
        return True
    is_ground = cluster.geometry.is_ground
    site_of = cluster.directory.site
    return is_near and is_ground(site_of(peer)) and not is_ground(site_of(author))
