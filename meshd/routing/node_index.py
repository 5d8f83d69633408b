"""Which node is which site, tag and vertex.

`NodeIndex` numbers nodes as vertices of the graph that routes are searched in. `SiteDirectory` has
the node at each site, updated with each presence; `TagDirectory` has the node behind each tag of a
link state. What follows from a roster is computed once for all nodes of a process that share it.
"""

from __future__ import annotations

from collections import ChainMap
from collections.abc import Iterable, Iterator, Mapping, MutableMapping
from dataclasses import dataclass
from functools import cached_property, lru_cache
from typing import Any, TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.contacts.plan import ContactPlan
from meshd.contacts.trajectory import IntArray
from meshd.core.roster import EMPTY_ROSTER, Member, Roster, members_by_tag
from protocols.record import StandingLink
from protocols.tag import tag_of
from protocols.types import Duration, NodeId

ObjectArray: TypeAlias = NDArray[Any]

ROSTER_INDEXES_MAX = 4
"""Plans for which a roster caches the index of its members: the last, the current and the next."""


@dataclass(frozen=True)
class NodeIndex:
    """Nodes as vertices: the index of a node's site, or a number past the sites of the plan."""

    vertex: MutableMapping[NodeId, int]
    node: MutableMapping[int, NodeId]
    absent: frozenset[int]
    """Sites of the plan without a node."""

    @cached_property
    def ordered(self) -> tuple[ObjectArray, IntArray]:
        """All nodes in order of NodeId, and their vertices."""
        nodes = sorted(self.vertex)
        vertices = np.array([self.vertex[node] for node in nodes], np.int64)
        return np.array(nodes, object), vertices


def index_nodes(
    plan: ContactPlan | None, members: Iterable[Member], others: Iterable[NodeId]
) -> NodeIndex:
    """Give every member and other node a vertex. Of members at one site the latest has it."""
    n_sites = plan.n_sites if plan else 0
    node: dict[int, NodeId] = {}
    nodes: set[NodeId] = set(others)
    for member in sorted(members, key=_recency):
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
    """`index_nodes` of the roster's members, and of members that it lacks or has otherwise.

    Shares the index of the roster's members unless one has moved or a site is contested.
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
    absent = base.absent - node.keys()
    return NodeIndex(ChainMap(vertex, base.vertex), ChainMap(node, base.node), absent)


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
    """Links between indexed nodes as pairs of vertices, the lower first."""
    ends = [(vertex.get(a), vertex.get(b)) for a, b in links]
    return [(min(a, b), max(a, b)) for a, b in ends if a is not None and b is not None]


class SiteDirectory:
    """The node at each site: of several that claim one the latest, of equals the higher NodeId.

    The caller keeps `members`, and reports each change of them here.
    """

    def __init__(self, members: Mapping[NodeId, Member], roster: Roster = EMPTY_ROSTER) -> None:
        self._members = members
        self._listed = _nodes_by_site(roster)
        self._changed: dict[str, NodeId | None] = {}
        """Sites where another node is than the roster says, or none."""

    def at(self, site: str) -> NodeId | None:
        return self._changed[site] if site in self._changed else self._listed.get(site)

    def has(self, node: NodeId, site: str) -> bool:
        return self.at(site) == node

    def update(self, member: Member, before: Member | None) -> None:
        """A member has joined `members`, or has replaced what it was before."""
        node = member.node
        site = member.presence.site
        if before is not None and self.has(node, left := before.presence.site):
            if left == site and before.issued_at <= member.issued_at:
                return
            self._changed[left] = self._latest(left)
        holder = self.at(site)
        if holder is not None and self._members[holder].presence.site != site:
            self._changed[site] = self._latest(site)  # the roster has it here, and it has moved
        elif holder is None or _recency(self._members[holder]) < _recency(member):
            self._changed[site] = node

    def remove(self, member: Member) -> None:
        """A member has left `members`."""
        if self.has(member.node, site := member.presence.site):
            self._changed[site] = self._latest(site)

    def _latest(self, site: str) -> NodeId | None:
        """Searches all members: nodes rarely move."""
        claims = (member for member in self._members.values() if member.presence.site == site)
        latest = max(claims, key=_recency, default=None)
        return latest.node if latest else None


@lru_cache(16)
def _nodes_by_site(roster: Roster) -> Mapping[str, NodeId]:
    return {m.presence.site: m.node for m in sorted(roster.members.values(), key=_recency)}


def _recency(member: Member) -> tuple[int, NodeId]:
    return member.issued_at, member.node


class TagDirectory:
    """The known nodes by tag. Of two with one tag, which no node can bring about, the first."""

    def __init__(self, me: NodeId) -> None:
        self.roster: Roster = EMPTY_ROSTER
        """Its members are known too."""
        self._nodes = {tag_of(me): me}

    def add(self, node: NodeId) -> None:
        self._nodes.setdefault(tag_of(node), node)

    def resolve(self, tags: Iterable[int]) -> list[NodeId]:
        """The nodes of these tags, without those that are not known yet."""
        nodes = (self._nodes.get(tag) or members_by_tag(self.roster).get(tag) for tag in tags)
        return [node for node in nodes if node is not None]

    def ends(self, standing: Iterable[StandingLink]) -> Iterator[tuple[NodeId, Duration]]:
        """The peers of links, with the links' delays."""
        for link in standing:
            for peer in self.resolve((link.peer,)):
                yield peer, link.delay_ns
