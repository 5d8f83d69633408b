"""Chooses the nodes that replicate a job's state (its guardians), from predicted routes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection

from meshd.routing.router import Router
from meshd.scheduler.placement.constraints import plane_of
from meshd.scheduler.placement.node_loads import LoadTable
from protocols.types import MINUTE, SECOND, Duration, Instant, NodeId

REACHABILITY_SAMPLES = 4
"""Number of evenly spaced times, from now to the job's deadline, when a replica must be
reachable.
"""

AHEAD_MAX_NS = 20 * MINUTE
"""Limit on how far ahead reachability is checked, since the contact plan may end after it."""

GAP_NS = SECOND
"""Granularity for comparing worst-case delays: any node always within it ranks like a neighbour."""


def choose_replicas(
    router: Router,
    loads: LoadTable,
    me: NodeId,
    taken: Collection[NodeId],
    ends_at: Instant,
    now: Instant,
) -> list[NodeId]:
    """Return the nodes that could replicate a job's state, best first.

    Only nodes that accept remote work and stay reachable qualify. They are ranked by these
    criteria, in order:

    1. Continuously connected nodes come before nodes with gaps in their connectivity.
    2. Satellites come before ground stations. A ground station depends on the satellite above it,
       and losing that satellite cuts it off until the next one passes.
    3. Orbital planes with fewer replicas come first.
    4. Nearer nodes come first.

    Args:
        taken: Nodes that already hold a replica. They and `me` are not returned.
        ends_at: The job's deadline.
    """
    last = min(ends_at, now + AHEAD_MAX_NS)
    delays = router.delays_from(me, now)
    later = [
        router.peek_delays_from(me, now + step * (last - now) // (REACHABILITY_SAMPLES - 1))
        for step in range(1, REACHABILITY_SAMPLES)
    ]
    ranked: list[tuple[Duration, bool, Duration, NodeId]] = []
    for node, (beacon, _) in loads.view(now).items():
        if node in taken or node == me or node not in delays or not beacon.kinds:
            continue
        if node in router.directory.suspects or any(node not in table for table in later):
            continue
        worst_ns = max(delays[node], *(table[node] for table in later))
        is_ground = router.geometry.is_ground(router.directory.site(node))
        ranked.append((worst_ns // GAP_NS, is_ground, delays[node], node))
    in_plane = Counter(plane_of(router, node) for node in (me, *taken))
    spread: list[tuple[Duration, bool, int, Duration, NodeId]] = []
    for gap, is_ground, trip_ns, node in sorted(ranked):
        plane = plane_of(router, node)
        spread.append((gap, is_ground, in_plane[plane], trip_ns, node))
        in_plane[plane] += 1
    return [node for *_, node in sorted(spread)]
