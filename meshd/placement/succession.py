"""Which satellite serves a place, and which one follows it: the one that stays longest.

Services that run in turns and served models both choose by these functions.
"""

from __future__ import annotations

from collections.abc import Container, Mapping

from meshd.routing.router import Router
from protocols.types import MINUTE, Instant, NodeId

AHEAD_NS = MINUTE
"""How long before a satellite leaves its successor is made ready."""


def longest_stay(stays: Mapping[NodeId, Instant], taken: Container[NodeId] = ()) -> NodeId | None:
    """Of nodes that are over a place, each until an instant, the free one that leaves last."""
    free = (node for node in stays if node not in taken)
    return min(free, key=lambda node: (-stays[node], node), default=None)


def satellite_site(router: Router, node: NodeId) -> int | None:
    """The site of a node whose orbit is known."""
    plan = router.plan
    site = router.site(node)
    if plan is None or plan.trajectory is None or site is None:
        return None
    return site if plan.kinds[site] == "satellite" else None
