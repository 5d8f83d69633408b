"""Partition detection: decides when a node that has links dials its seeds nevertheless.

Links alone do not show that a node is in the mesh, because two nodes that are linked only to each
other have one each. A node therefore checks periodically that it has a route to one of its seeds.
While it has none, it dials them with exponential backoff, since they may be dead for good.

A node that has joined a constellation follows its contact plan, which links it to every node that
it knows. It counts as cut off only after it has known none of its seeds for a day. A node in a
lattice knows only its neighbourhood, so it cannot detect a partition and does not check.
"""

from meshd.base.waits import Backoff
from meshd.network.forwarding.neighbours import Neighbours
from meshd.network.forwarding.planned_gaps import PlannedGaps
from meshd.network.forwarding.seeds import Seeds
from protocols.types import HOUR, MINUTE, SECOND, Instant, NodeId

ROUTE_CHECK_NS = 10 * SECOND
"""Interval at which a node checks that it has a route to a seed.

It dials after two failed checks in a row, which leaves gossip the time to bring a route.
"""

JOINED_CHECK_NS = 10 * MINUTE
"""Interval at which a node that has joined a constellation checks that it knows a seed."""

JOINED_PATIENCE_NS = 24 * HOUR
"""Time for which such a node waits for a pass to bring news of a seed, before it dials one."""

REJOIN_BACKOFF = Backoff(30 * SECOND, 5 * MINUTE)
"""Delay from the start of one attempt to reach the seeds until the start of the next."""


class PartitionDetector:
    """Checks for a route to a seed while this node has links, but none to a seed."""

    def __init__(self, neighbours: Neighbours, seeds: Seeds, gaps: PlannedGaps) -> None:
        self._neighbours = neighbours
        self._router = neighbours.router
        self._cluster = neighbours.cluster
        self._seeds = seeds
        self._gaps = gaps
        self._successors: dict[NodeId, NodeId] = {}
        """The node that has replaced each seed at its address since this node started."""
        self._check_at: Instant | None = None
        self._dial_at: Instant | None = None
        """Earliest time of the next attempt, or None if the latest check has found a seed."""
        self._attempts = 0

    def next_deadline(self) -> Instant | None:
        return self._check_at

    def on_links(self, peers: set[NodeId], now: Instant) -> None:
        """Start or stop the checks, after a change of the linked `peers` or of the seeds."""
        knows_only_nearby_nodes = self._router.gossip_hops is not None
        has_nothing_to_check = not (peers and self._seeds) or not peers.isdisjoint(self._targets())
        if knows_only_nearby_nodes or has_nothing_to_check:
            self._check_at = self._dial_at = None
        elif self._check_at is None:
            self._check_at = now + self._cluster.pace.stretch(ROUTE_CHECK_NS)

    def on_replaced(self, old: NodeId, new: NodeId) -> None:
        """Count a route to `new` as a route to `old`, if that is a seed."""
        successors = {**self._successors, old: new}
        self._successors = {seed: node for seed, node in successors.items() if seed in self._seeds}

    def poll(self, now: Instant) -> bool:
        """Run the check if it is due, and return whether the seeds are to be dialled now."""
        if self._check_at is None or now < self._check_at:
            return False
        pace = self._cluster.pace
        has_joined = self._gaps.has_joined
        self._check_at = now + (JOINED_CHECK_NS if has_joined else pace.stretch(ROUTE_CHECK_NS))
        if self._reaches_a_seed(now):
            self._dial_at = None
            return False
        if self._dial_at is None:
            self._dial_at = now + JOINED_PATIENCE_NS if has_joined else self._check_at
            self._attempts = 0
        if now < self._dial_at or self._gaps.is_gap(now):
            return False
        self._dial_at = now + pace.stretch(REJOIN_BACKOFF.delay_ns(self._attempts))
        self._attempts += 1
        return True

    def leads_out(self, node: NodeId, now: Instant) -> bool:
        """Return whether this node is cut off from its seeds, and a link to `node` may end that."""
        is_cut_off = self._dial_at is not None and self._attempts > 0
        return is_cut_off and node not in self._neighbours.removed and not self._reaches(node, now)

    def _targets(self) -> list[NodeId]:
        """Return the seeds, and the nodes that have replaced them."""
        seeds = self._seeds.addresses()
        return [*seeds, *(node for seed, node in self._successors.items() if seed in seeds)]

    def _reaches_a_seed(self, now: Instant) -> bool:
        return any(self._reaches(node, now) for node in self._targets())

    def _reaches(self, node: NodeId, now: Instant) -> bool:
        """Return whether a route leads to a node, now or later, or the plan is trusted to."""
        if node not in self._cluster.directory.members:
            return False
        return self._gaps.has_joined or self._router.gossip_route(node, now) is not None
