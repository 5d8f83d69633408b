"""Contact graph routing (CGR): which path a packet takes, and when it arrives.

Start with `router.py`, the interface of the state machine that chooses a node's next hops.
`lattice_router.py` implements it with source routing, and `plan_router.py` with a contact plan. It
uses the earliest-arrival search in `earliest_arrival.py`, whose routes may wait for future
contacts. `query.py` answers users' queries for the best path at one instant (`shortest_path.py`) or
over a period (`timeline.py`). The compiled search loops are in `meshd/kernels`.
"""

from meshd.routing.answer import (
    LinkAnswer,
    RouteAnswer,
    RouteLeg,
    plan_links,
    plan_route,
    route_answer,
)
from meshd.routing.earliest_arrival import ArrivalHop, ArrivalTree, earliest_arrival
from meshd.routing.overlay import Overlay
from meshd.routing.shortest_path import SnapshotRoute, SnapshotTree, snapshot_route, snapshot_tree
from meshd.routing.timeline import Timeline, timeline_of, valid_until

__all__ = [
    "ArrivalHop",
    "ArrivalTree",
    "LinkAnswer",
    "Overlay",
    "RouteAnswer",
    "RouteLeg",
    "SnapshotRoute",
    "SnapshotTree",
    "Timeline",
    "earliest_arrival",
    "plan_links",
    "plan_route",
    "route_answer",
    "snapshot_route",
    "snapshot_tree",
    "timeline_of",
    "valid_until",
]
