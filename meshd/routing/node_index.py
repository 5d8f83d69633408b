"""Maps between node ids, sites, link state tags and the vertices of the routing graph.

`NodeIndex` numbers the nodes as graph vertices. `SiteDirectory` tracks the node at each site as
presence statements arrive. `TagDirectory` resolves the short tags by which link states refer to
nodes. Anything derived from a roster is computed once for all nodes in a process that share it.
"""

from __future__ import annotations

from collections import ChainMap
from collections.abc import Iterable, Iterator, Mapping, MutableMapping
from dataclasses import dataclass
from functools import cached_property, lru_cache
from typing import Any, TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.core.roster import EMPTY_ROSTER, Member, Roster, members_by_tag
from meshd.orbits.contacts.plan import ContactPlan
from meshd.orbits.contacts.trajectory import IntArray
from protocols.record import StandingLink
from protocols.tag import tag_of
from protocols.types import Duration, NodeId

ObjectArray: TypeAlias = NDArray[Any]

ROSTER_INDEXES_MAX = 4
"""Maximum number of plans for which a roster caches its node index.

This is enough for the previous, the current and the next plan.
"""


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
    """Convert links between nodes to vertex pairs, lower vertex first. Unknown nodes are
    skipped.
    """
    ends = [(vertex.get(a), vertex.get(b)) for a, b in links]
    return [(min(a, b), max(a, b)) for a, b in ends if a is not None and b is not None]


class SiteDirectory:
    """Tracks which node occupies each site.

    If several nodes claim a site, the most recent presence wins, and the higher node id breaks a
    tie. The caller owns the `members` mapping and must report each change with `update` or
    `remove`.
    """

    def __init__(self, members: Mapping[NodeId, Member], roster: Roster = EMPTY_ROSTER) -> None:
        self._members = members
        self._listed = _nodes_by_site(roster)
        self._changed: dict[str, NodeId | None] = {}
        """Overrides of the roster: the node that now occupies a site, or None if it is vacant."""

    def at(self, site: str) -> NodeId | None:
        """Return the node that occupies a site, or None if it is vacant."""
        return self._changed[site] if site in self._changed else self._listed.get(site)

    def has(self, node: NodeId, site: str) -> bool:
        """Return whether `node` is the current occupant of `site`."""
        return self.at(site) == node

    def update(self, member: Member, before: Member | None) -> None:
        """Record that `member` was added to `members`, replacing its entry `before` if any."""
        node = member.node
        site = member.presence.site
        if before is not None and self.has(node, left := before.presence.site):
            if left == site and before.issued_at <= member.issued_at:
                return
            self._changed[left] = self._latest(left)
        holder = self.at(site)
        if holder is not None and self._members[holder].presence.site != site:
            self._changed[site] = self._latest(site)  # the roster's occupant has moved away
        elif holder is None or _recency(self._members[holder]) < _recency(member):
            self._changed[site] = node

    def remove(self, member: Member) -> None:
        """Record that a member was removed, and give its site to the next most recent claimant."""
        if self.has(member.node, site := member.presence.site):
            self._changed[site] = self._latest(site)
            if self._changed[site] is None and site not in self._listed:
                del self._changed[site]

    def _latest(self, site: str) -> NodeId | None:
        """Return the most recent claimant of a site. A full scan is fine, as nodes rarely move."""
        claims = (member for member in self._members.values() if member.presence.site == site)
        latest = max(claims, key=_recency, default=None)
        return latest.node if latest else None


@lru_cache(16)
def _nodes_by_site(roster: Roster) -> Mapping[str, NodeId]:
    return {m.presence.site: m.node for m in sorted(roster.members.values(), key=_recency)}


def _recency(member: Member) -> tuple[int, NodeId]:
    return member.issued_at, member.node


class TagDirectory:
    """Resolves tags, the short hashes by which link states refer to nodes, to known node ids.

    If two nodes have the same tag, which no node can bring about on purpose, the first one keeps
    it.
    """

    def __init__(self, me: NodeId) -> None:
        self.roster: Roster = EMPTY_ROSTER
        """The current roster, whose members are resolved without having been added."""
        self._nodes = {tag_of(me): me}

    def add(self, node: NodeId) -> None:
        self._nodes.setdefault(tag_of(node), node)

    def remove(self, node: NodeId) -> None:
        self._nodes.pop(tag_of(node), None)

    def resolve(self, tags: Iterable[int]) -> list[NodeId]:
        """Return the nodes that have these tags, skipping tags that are not known yet."""
        nodes = (self._nodes.get(tag) or members_by_tag(self.roster).get(tag) for tag in tags)
        return [node for node in nodes if node is not None]

    def ends(self, standing: Iterable[StandingLink]) -> Iterator[tuple[NodeId, Duration]]:
        """Yield the peer and the delay of each standing link whose peer is known."""
        for link in standing:
            for peer in self.resolve((link.peer,)):
                yield peer, link.delay_ns
