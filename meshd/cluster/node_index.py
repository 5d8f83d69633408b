"""Numbers the nodes as the vertices of the routing graph.

The index of a roster is computed once for all nodes in a process that share it.
"""

from collections import ChainMap
from collections.abc import Iterable, Mapping, MutableMapping
from dataclasses import dataclass
from functools import cached_property
from typing import Any, TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.core.roster import Member, Roster
from meshd.orbits.contacts.plan import ContactPlan
from meshd.orbits.contacts.trajectory import IntArray
from protocols.types import NodeId

ObjectArray: TypeAlias = NDArray[Any]


ROSTER_INDEXES_MAX = 4
"""Maximum number of plans for which a roster caches its node index.

This is enough for the previous, the current and the next plan.
"""


class LayeredMap[K, V](ChainMap[K, V]):
    """A `ChainMap` of one node's own entries over those that all nodes share, with fast lookups.

    The general class raises and catches a KeyError for each shared entry, which is much slower.
    """

    def __contains__(self, key: object) -> bool:
        own, shared = self.maps
        return key in own or key in shared

    def __len__(self) -> int:
        own, shared = self.maps
        return len(shared) + len(own) - len(own.keys() & shared.keys())

    def __getitem__(self, key: K) -> V:
        own, shared = self.maps
        return own[key] if key in own else shared[key]

    def get(self, key: K, default: Any = None) -> Any:
        own, shared = self.maps
        return own[key] if key in own else shared.get(key, default)


@dataclass(frozen=True)
class NodeIndex:
    """A two-way mapping between node ids and the vertices of the routing graph.

    A node that occupies a site of the plan has that site's index as its vertex. Other nodes are
    numbered after the last site.
    """

    vertex: MutableMapping[NodeId, int]
    node: MutableMapping[int, NodeId]
    absent: frozenset[int]
    """Sites of the plan that no node occupies."""

    @cached_property
    def ordered(self) -> tuple[ObjectArray, IntArray]:
        """All node ids in sorted order, and a parallel array of their vertices."""
        nodes = sorted(self.vertex)
        vertices = np.array([self.vertex[node] for node in nodes], np.int64)
        return np.array(nodes, object), vertices


def index_nodes(
    plan: ContactPlan | None, members: Iterable[Member], others: Iterable[NodeId]
) -> NodeIndex:
    """Assign a vertex to every member and to every node in `others`.

    If several members claim the same site, the one with the most recent presence gets it.
    """
    n_sites = plan.n_sites if plan else 0
    node: dict[int, NodeId] = {}
    nodes: set[NodeId] = set(others)
    for member in sorted(members, key=recency):
        nodes.add(member.node)
        site = plan.site_of(member.presence.site) if plan else None
        if site is not None:
            node[site] = member.node
    absent = frozenset(site for site in range(n_sites) if site not in node)
    vertex = {name: site for site, name in node.items()}
    for number, name in enumerate(sorted(nodes - vertex.keys()), start=n_sites):
        vertex[name] = number
        node[number] = name
    return NodeIndex(vertex, node, absent)


def index_roster(
    roster: Roster, plan: ContactPlan | None, members: Iterable[Member], others: Iterable[NodeId]
) -> NodeIndex:
    """Build a node index like `index_nodes`, reusing the roster's cached index where possible.

    A full rebuild is needed only if a roster member has a new presence or a site is contested.

    Args:
        members: Members that the roster lacks, or whose presence differs from the roster's.
        others: Further nodes that need a vertex, although their presence may be unknown.
    """
    if not roster.members:
        return index_nodes(plan, members, others)
    members = list(members)
    base = _index_of_roster(roster, plan)
    strangers = [name for name in others if name not in base.vertex]
    if not members and not strangers:
        return base
    n_sites = plan.n_sites if plan else 0
    own = index_nodes(plan, members, strangers)
    moved = any(member.node in roster.members for member in members)
    if moved or any(site < n_sites and site in base.node for site in own.node):
        current = {**roster.members, **{member.node: member for member in members}}
        return index_nodes(plan, current.values(), others)
    shift = max(0, max(base.node, default=-1) + 1 - n_sites)
    vertex = {name: v if v < n_sites else v + shift for name, v in own.vertex.items()}
    node = {v: name for name, v in vertex.items()}
    absent = base.absent.difference(node)
    return NodeIndex(LayeredMap(vertex, base.vertex), LayeredMap(node, base.node), absent)


def _index_of_roster(roster: Roster, plan: ContactPlan | None) -> NodeIndex:
    indexes: dict[str, NodeIndex] = roster.cache.setdefault("indexes by plan", {})
    digest = plan.digest if plan else ""
    index = indexes.get(digest)
    if index is None:
        index = indexes[digest] = index_nodes(plan, roster.members.values(), ())
        if len(indexes) > ROSTER_INDEXES_MAX:
            del indexes[next(iter(indexes))]
    return index


def pairs_of(
    vertex: Mapping[NodeId, int], links: Iterable[tuple[NodeId, NodeId]]
) -> list[tuple[int, int]]:
    """Convert links between nodes to vertex pairs, lower vertex first. Unknown nodes are
    skipped.
    """
    ends = [(vertex.get(a), vertex.get(b)) for a, b in links]
    return [(min(a, b), max(a, b)) for a, b in ends if a is not None and b is not None]


def recency(member: Member) -> tuple[int, NodeId]:
    """Return the key by which the most recent claim to a site sorts last."""
    return member.issued_at, member.node
