"""Chooses the satellite that serves a place, and its successor: the one that stays longest.

Both region services and served models use these functions.
"""

from __future__ import annotations

from collections.abc import Container, Mapping

from meshd.routing.router import Router
from protocols.types import MINUTE, Instant, NodeId

AHEAD_NS = MINUTE
"""Lead time with which a successor is prepared before the serving satellite leaves the place."""


def longest_stay(stays: Mapping[NodeId, Instant], taken: Container[NodeId] = ()) -> NodeId | None:
    """Return the available node that stays over a place longest, or None if there is none.

    Args:
        stays: The time at which each node that is over the place leaves it.
        taken: Nodes that must not be chosen.
    """
    free = (node for node in stays if node not in taken)
    return min(free, key=lambda node: (-stays[node], node), default=None)


def satellite_site(router: Router, node: NodeId) -> int | None:
    """Return a node's site index in the contact plan, or None unless it has a known orbit."""
    plan = router.plan
    site = router.directory.site(node)
    if plan is None or plan.trajectory is None or site is None:
        return None
    return site if plan.kinds[site] == "satellite" else None
