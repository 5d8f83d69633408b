"""The forwarding table of a node: the next hop to every other, from a single search.

For people and metrics. A daemon computes it in a thread beside its loop and replaces it whole, so
all entries are of one instant. Packets do not use it: `Router.next_hop` searches for each at its
own departure, since dead links that it has met and its size count too.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from meshd.contacts.plan import ContactPlan
from meshd.kernels.earliest_arrival import first_hops
from meshd.routing.earliest_arrival import earliest_arrival
from meshd.routing.overlay import Overlay
from meshd.routing.own_rule import ruled_path
from protocols.types import SECOND, Duration, Instant, NodeId

VALID_NS: Duration = SECOND
"""A table is shown for so long: light times move by less than 50 us in it."""


@dataclass(frozen=True, slots=True)
class ForwardingEntry:
    """Hand packets for `destination` to `node`, not before `depart`; they are there at `arrive`."""

    destination: NodeId
    node: NodeId
    depart: Instant
    arrive: Instant
    hops: int


@dataclass(frozen=True, slots=True)
class ForwardingTable:
    """The entries of a node for departures at an instant, in order of destination."""

    node: NodeId
    at: Instant
    entries: tuple[ForwardingEntry, ...]
    unreachable: tuple[NodeId, ...]


@dataclass(frozen=True, slots=True, eq=False)
class TableRequest:
    """All that a table follows from. Nothing in it changes, so a thread may compute it."""

    node: NodeId
    plan: ContactPlan | None
    overlay: Overlay
    vertex: Mapping[NodeId, int]

    def same_as(self, other: TableRequest) -> bool:
        """Whether both requests have the same table."""
        return self.plan is other.plan and self.overlay is other.overlay

    def best_relay(
        self, nodes: Iterable[NodeId], destination: NodeId, at: Instant
    ) -> NodeId | None:
        """Which of some nodes reaches a destination first without this one."""
        here = self.vertex[self.node]
        there = self.vertex.get(destination)
        if there is None:
            return None
        without = replace(self.overlay, absent=self.overlay.absent | {here}, _columns={})
        arrivals: list[tuple[Instant, NodeId]] = []
        for node in nodes:
            vertex = self.vertex.get(node)
            if vertex is not None:
                tree = earliest_arrival(self.plan, vertex, at, without, there)
                if (arrive := tree.arrival(there)) is not None:
                    arrivals.append((arrive, node))
        return min(arrivals)[1] if arrivals else None

    def table(self, at: Instant, size_bytes: int = 0) -> ForwardingTable:
        """The earliest arrivals everywhere for packets that may leave at an instant."""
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
                    way = names[path[0].node], path[0].depart, path[-1].arrive, len(path)
                    entries.append(ForwardingEntry(node, *way))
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
        plan = self.plan
        return plan is not None and plan.routing is not None and max(vertices) < plan.n_sites
