"""Where a client sends: read from a directory and the clock, without asking any node."""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from typing import TypeAlias

from protocols.serve import Directory, ReplicaAssignment
from protocols.types import HOUR, MILLISECOND, Duration, Instant, NodeId

HEARTBEAT_NS = 200 * MILLISECOND
UNANSWERED_MAX = 4
"""Signs of life in a row, beyond those still on their way. The mesh itself needs 2.2 s."""

Route: TypeAlias = tuple[tuple[NodeId, NodeId | None], ...]
"""The node of each stage, and its spare."""


class Liveness:
    """Counts unanswered pulses, not time: a client that stood still itself suspects no node."""

    def __init__(self) -> None:
        self.silent: set[NodeId] = set()
        self._unanswered: dict[NodeId, int] = {}

    def on_heard(self, node: NodeId) -> bool:
        """Whether it had been silent."""
        self._unanswered.pop(node, None)
        was_silent = node in self.silent
        self.silent.discard(node)
        return was_silent

    def is_doubtful(self, node: NodeId) -> bool:
        return self._unanswered.get(node, 0) >= UNANSWERED_MAX

    def on_pulses(self, round_trips: Mapping[NodeId, Duration]) -> None:
        """These nodes are sent one now; all others are forgotten."""
        self._unanswered = {node: self._unanswered.get(node, 0) + 1 for node in round_trips}
        self.silent = {
            node
            for node, count in self._unanswered.items()
            if count > UNANSWERED_MAX + round_trips[node] // HEARTBEAT_NS or node in self.silent
        }


def assignment_order(seat: ReplicaAssignment, now: Instant) -> list[NodeId]:
    """The nodes of a seat: first the one that serves at this instant."""
    nodes = [node for node in (seat.holder, seat.successor) if node is not None]
    return nodes[::-1] if seat.switch_at is not None and seat.switch_at <= now else nodes


def serving_nodes(directory: Directory, barred: Container[NodeId], now: Instant) -> list[NodeId]:
    """Of a whole model: one for each seat; failing that, any that has it loaded."""
    orders = (
        [n for n in assignment_order(seat, now) if n not in barred]
        for seat in directory.assignments
    )
    nodes = [order[0] for order in orders if order]
    return nodes or [node for node, _ in directory.ready if node not in barred]


def route_of(
    directory: Directory,
    delays: Mapping[NodeId, Duration],
    barred: Container[NodeId],
    now: Instant,
) -> Route | None:
    """Of a decoder: the stages of the nearest place. None while a stage has no node."""
    assert directory.spec is not None

    def nearest(nodes: Iterable[NodeId]) -> list[NodeId]:
        return sorted(nodes, key=lambda node: (delays.get(node, HOUR), node))

    firsts = {
        n: s.place
        for s in directory.assignments
        if not s.stage
        for n in assignment_order(s, now)[:1]
    }
    place = firsts[nearest(firsts)[0]] if firsts else None
    route = []
    for stage in range(len(directory.spec.parts)):
        seats = (
            seat for seat in directory.assignments if (seat.place, seat.stage) == (place, stage)
        )
        seated = [node for seat in seats for node in assignment_order(seat, now)]
        others = nearest(node for node, its in directory.ready if its == stage)
        nodes = [node for node in dict.fromkeys(seated + others) if node not in barred]
        if not nodes:
            return None
        route.append((nodes[0], nodes[1] if nodes[1:] else None))
    return tuple(route)
