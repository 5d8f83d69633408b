"""Client-side choice of the replica that receives a request, and the timing of its heartbeats.

A client chooses from the directory (the list of replicas that the model's controller last sent) and
its own clock, so the choice costs no network round trip.
"""

from collections.abc import Container, Iterable, Mapping
from typing import TypeAlias

from meshd.network.forwarding.liveness import Liveness
from protocols.serve import Directory, ReplicaAssignment
from protocols.types import HOUR, MILLISECOND, Duration, Instant, NodeId

HEARTBEAT_NS = 200 * MILLISECOND
"""Interval, in real time, between a client's heartbeats to each replica that it waits for."""

UNANSWERED_MAX = 4
"""Number of consecutive unanswered heartbeats after which a client treats a replica as failed.

Heartbeats that may still be in flight are not counted. This is faster than the mesh's own failure
detector, which needs 2.2 s.
"""

Route: TypeAlias = tuple[tuple[NodeId, NodeId | None], ...]
"""The nodes that run a language model: a pair (serving node, standby or None) for each stage."""


def count_heartbeats(liveness: Liveness[NodeId], round_trips: Mapping[NodeId, Duration]) -> None:
    """Tell a client's failure detector that one heartbeat is being sent to each given node.

    Args:
        liveness: The failure detector. It forgets the nodes that are not given.
        round_trips: The round-trip time to each node, which determines how many of its heartbeats
            may still be in flight.
    """
    liveness.retain(round_trips)
    for node, round_trip_ns in round_trips.items():
        liveness.on_heartbeat_due(node, round_trip_ns // HEARTBEAT_NS)


def assignment_order(assignment: ReplicaAssignment, now: Instant) -> list[NodeId]:
    """Return the holder and successor of an assignment, with the one that serves at `now` first."""
    nodes = [node for node in (assignment.holder, assignment.successor) if node is not None]
    return (
        nodes[::-1] if assignment.switch_at is not None and assignment.switch_at <= now else nodes
    )


def serving_nodes(directory: Directory, excluded: Container[NodeId], now: Instant) -> list[NodeId]:
    """Return the nodes to which a client should send frames for a whole (single-stage) model.

    The result has one node for each replica assignment, skipping nodes in `excluded`. If that
    leaves none, it has all other nodes that have the model loaded.
    """
    orders = (
        [n for n in assignment_order(assignment, now) if n not in excluded]
        for assignment in directory.assignments
    )
    nodes = [order[0] for order in orders if order]
    return nodes or [node for node, _ in directory.ready if node not in excluded]


def place_nodes(
    directory: Directory,
    delays: Mapping[NodeId, Duration],
    excluded: Container[NodeId],
    now: Instant,
) -> list[NodeId]:
    """Return those `serving_nodes` that serve the same place as the nearest one.

    A node to which no route is known counts only if there is no other.
    """
    nodes = serving_nodes(directory, excluded, now)
    nodes = [node for node in nodes if node in delays] or nodes
    nearest = min(nodes, key=lambda node: delays.get(node, HOUR), default=None)
    assigned = [(n, a.place) for a in directory.assignments for n in assignment_order(a, now)]
    places = {place for node, place in assigned if node == nearest}
    near = {node for node, place in assigned if place in places}
    return [node for node in nodes if node in near] or nodes


def replica_nodes(directory: Directory) -> list[set[NodeId]]:
    """Return, for each stage of a model, the nodes that have loaded it or are assigned to it."""
    assert directory.spec is not None
    assigned = [(n, a.stage) for a in directory.assignments for n in assignment_order(a, 0)]
    return [
        {node for node, its in (*directory.ready, *assigned) if its == stage}
        for stage in range(directory.spec.stage_count)
    ]


def route_of(
    directory: Directory,
    delays: Mapping[NodeId, Duration],
    excluded: Container[NodeId],
    now: Instant,
) -> Route | None:
    """Choose a serving node and a standby for each stage of a language model.

    The route uses the replicas of the place whose first stage is nearest to the client, and falls
    back on the nearest other replicas of a stage.

    Args:
        directory: The model's replicas, as last reported by its controller.
        delays: One-way delay from the client to each node.
        excluded: Nodes that must not be used.
        now: The current mission time, which decides whether a planned handover has happened.

    Returns:
        The route, or None if some stage has no usable replica.
    """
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
    for stage in range(directory.spec.stage_count):
        assignments = (
            assignment
            for assignment in directory.assignments
            if (assignment.place, assignment.stage) == (place, stage)
        )
        assigned = [
            node for assignment in assignments for node in assignment_order(assignment, now)
        ]
        others = nearest(node for node, its in directory.ready if its == stage)
        nodes = [node for node in dict.fromkeys(assigned + others) if node not in excluded]
        if not nodes:
            return None
        route.append((nodes[0], nodes[1] if nodes[1:] else None))
    return tuple(route)
