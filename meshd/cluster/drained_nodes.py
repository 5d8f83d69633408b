"""Follows which members are drained, so that no route search has to scan their presences."""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache

from meshd.cluster.directory import Directory
from meshd.core.roster import Roster
from protocols.features import DRAINED
from protocols.types import NodeId


def drained_among(directory: Directory, nodes: Iterable[NodeId]) -> frozenset[NodeId]:
    """Return those of `nodes` that are members whose latest presence announces a drain."""
    members = map(directory.members.get, nodes)
    return frozenset(each.node for each in members if each and DRAINED in each.presence.features)


@lru_cache(16)
def drained_in(roster: Roster) -> frozenset[NodeId]:
    """Return the nodes that a roster lists as drained. All nodes in a process share the result."""
    members = roster.members.values()
    return frozenset(each.node for each in members if DRAINED in each.presence.features)
