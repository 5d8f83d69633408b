"""A node's forwarding table: the next hop to every other node, from a single search.

The table is only for users and metrics. A daemon computes it in a worker thread and replaces it as
a whole, so all entries refer to the same instant. Packets do not use it. `Router.next_hop` searches
for each packet, because the route also depends on the packet's size and on the dead links that it
has met.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from meshd.orbits.contacts.plan import ContactPlan
from meshd.orbits.kernels.earliest_arrival import first_hops
from meshd.routing.earliest_arrival import earliest_arrival
from meshd.routing.overlay import Overlay
from meshd.routing.own_rule import ruled_path
from protocols.types import SECOND, Duration, Instant, NodeId

VALID_NS: Duration = SECOND
"""Time for which a computed table is reused. Light times change by less than 50 us in it."""


@dataclass(frozen=True, slots=True)
class ForwardingEntry:
    """One row of a forwarding table.

    Packets for `destination` go to the neighbour `node`, no earlier than `depart`. They reach the
    destination at `arrive`, after `hops` links.
    """

    destination: NodeId
    node: NodeId
    depart: Instant
    arrive: Instant
    hops: int


@dataclass(frozen=True, slots=True)
class ForwardingTable:
    """A node's next hops for packets that are ready at `at`, sorted by destination."""

    node: NodeId
    at: Instant
    entries: tuple[ForwardingEntry, ...]
    unreachable: tuple[NodeId, ...]


@dataclass(frozen=True, slots=True, eq=False)
class TableRequest:
    """An immutable snapshot of the inputs of a forwarding table, safe to use in another thread."""

    node: NodeId
    plan: ContactPlan | None
    overlay: Overlay
    vertex: Mapping[NodeId, int]

    def same_as(self, other: TableRequest) -> bool:
        """Return whether both requests have the same plan and overlay, and so the same table."""
        return self.plan is other.plan and self.overlay is other.overlay

    def best_relay(
        self, nodes: Iterable[NodeId], destination: NodeId, at: Instant
    ) -> NodeId | None:
        """Return the node among `nodes` that reaches `destination` first without using this node.

        A node that is shutting down uses this to hand over its packets. The result is None if none
        of the nodes has such a route.
        """
        here = self.vertex[self.node]
        there = self.vertex.get(destination)
        if there is None:
            return None
        without = replace(self.overlay, absent=self.overlay.absent | {here})
        arrivals: list[tuple[Instant, NodeId]] = []
        for node in nodes:
            vertex = self.vertex.get(node)
            if vertex is not None and (vertex == there or vertex not in without.drained):
                tree = earliest_arrival(self.plan, vertex, at, without, there)
                if (arrive := tree.arrival(there)) is not None:
                    arrivals.append((arrive, node))
        return min(arrivals)[1] if arrivals else None

    def table(self, at: Instant, size_bytes: int = 0) -> ForwardingTable:
        """Compute the forwarding table for packets of `size_bytes` that are ready at `at`.

        Routes are by earliest arrival, or by the user's routing rule where one applies.
        """
        source = self.vertex[self.node]
        tree = earliest_arrival(self.plan, source, at, self.overlay, None, size_bytes)
        first = first_hops(tree.labels, source)
        names = {v: n for n, v in self.vertex.items()}
        entries = []
        unreachable = []
        for node, vertex in sorted(self.vertex.items()):
            state = tree.state(vertex)
            if node == self.node:
                continue
            if self._is_ruled(source, vertex):
                path = ruled_path(self.plan, (source, vertex), at, self.overlay, size_bytes)
                if path:
                    route = names[path[0].node], path[0].depart, path[-1].arrive, len(path)
                    entries.append(ForwardingEntry(node, *route))
                    continue
                state = None
            if state is None:
                unreachable.append(node)
                continue
            hop = tree.last_hop(int(first[state]))
            arrive = int(tree.labels.when[state])
            hops = int(tree.labels.hops[state])
            entries.append(ForwardingEntry(node, names[hop.node], hop.depart, arrive, hops))
        return ForwardingTable(self.node, at, tuple(entries), tuple(unreachable))

    def _is_ruled(self, *vertices: int) -> bool:
        """Return whether the plan has a user's routing rule and all the vertices are its sites."""
        plan = self.plan
        return plan is not None and plan.routing is not None and max(vertices) < plan.n_sites
