"""How far and how fast beacons (load reports) travel.

Beacons are nearly all the gossip of a busy mesh. As in fisheye routing, near nodes get them at once
and distant nodes later or never, because a probe finds out whether a distant node is busy.
"""

from meshd.cluster.cluster import Cluster
from meshd.network.gossip.peer import FLUSH_NS
from meshd.routing.router import Router
from protocols.record import Beacon
from protocols.types import MILLISECOND, SECOND, Duration, Instant

BEACON_HOPS = 8
"""Hop limit of beacons, which matter only to nodes near enough to send work.

Eight hops reach about 144 nodes in a grid.
"""

ROUTINE_HOPS = 4
"""Hop limit of routine beacons in a large mesh. Four hops reach about 40 nodes in a grid."""

SMALL_MESH_MEMBERS = 100
"""Number of members up to which routine beacons travel as far as all others."""

BEACON_TICK_NS = 500 * MILLISECOND
"""Interval at which a node relays beacons, with one timer and one frame for each neighbour."""

CORRECTION_NS = 20 * SECOND
"""Time for which routine beacons travel the full distance once they replace one that was not.

A single one would not do, because the next could supersede it in a relay's queue.
"""

BRIEF_NS = 2 * BEACON_TICK_NS
"""Length below which a busy period would be over before most nodes heard of it."""

SETTLED_NS = 5 * SECOND
"""Time after which the neighbours have relayed a beacon, even if they are overloaded."""


class BeaconReach:
    """Decides which of a node's own beacons the distant nodes need."""

    def __init__(self) -> None:
        self._far_until: Instant | None = 0
        """The end of the correction, or None while the latest beacon is not routine."""
        self._idle_from: Instant | None = 0
        """The time from which distant nodes take this node to be idle, or None if they do not."""
        self._busy_since: Instant | None = None
        self.is_brief = False
        """Whether the latest beacon is part of a brief busy period, for the neighbours only."""

    def on_own(self, beacon: Beacon, idle: Beacon | None, now: Instant) -> None:
        """Take note of a beacon that this node publishes, given the idle load in its presence."""
        if not is_routine(beacon, idle):
            self._far_until = None
        elif self._far_until is None:
            self._far_until = now + CORRECTION_NS
        if beacon == idle:  # It goes as far as the beacon that it replaces.
            self._busy_since = None
            if not self.is_brief:
                self._idle_from = now + SETTLED_NS
            return
        self._busy_since = self._busy_since or now
        seems_idle = self._idle_from is not None and self._idle_from <= now
        ends_soon = 0 < beacon.wait_ns < self._busy_since + BRIEF_NS - now
        has_backlog = beacon.running + beacon.queued > beacon.slots
        self.is_brief = seems_idle and ends_soon and not has_backlog and self.stays_near(now)
        if not self.is_brief:
            self._idle_from = None

    def on_earlier_run(self) -> None:
        """Begin a correction, because other nodes hold a beacon from before a restart."""
        self._far_until = None
        self.is_brief = False

    def stays_near(self, now: Instant) -> bool:
        """Return whether the latest beacon is routine and corrects no earlier one."""
        return self._far_until is not None and self._far_until <= now


def is_routine(beacon: Beacon, idle: Beacon | None) -> bool:
    """Return whether a beacon adds nothing to its author's idle load but how busy the node is.

    Reports of a drain, a shutdown, a low battery, heat or a power forecast are not routine.
    """
    if idle is None or beacon.forecast or not beacon.slots:
        return False
    offered = (beacon.slots, beacon.speed, beacon.kinds, beacon.power)
    return offered == (idle.slots, idle.speed, idle.kinds, idle.power)


def load_hops(members: int) -> int:
    """Return the hop limit of routine beacons in a mesh with this number of members."""
    return ROUTINE_HOPS if members > SMALL_MESH_MEMBERS else BEACON_HOPS


def has_horizon(router: Router, cluster: Cluster) -> bool:
    """Return whether routine beacons stop after `ROUTINE_HOPS` in this router's mesh.

    A fleet without lasers limits its beacons by split horizon instead.
    """
    return load_hops(len(cluster.directory.members)) < BEACON_HOPS and router.has_lasers


def relay_wait_ns(beacon: Beacon, now: Instant) -> Duration:
    """Return how long a relay queues a beacon: until its next tick, unless it offers no slots."""
    return BEACON_TICK_NS - now % BEACON_TICK_NS if beacon.slots else FLUSH_NS
