"""The directory of a mesh as one node knows it: the members, their names, sites and verdicts.

The router keeps the `Directory` up to date, and all other machines of the node only read it.
"""

from collections.abc import Iterable, Iterator, Mapping, Set
from functools import lru_cache
from typing import NamedTuple

from meshd.cluster.conditions import ANNOUNCED, OBSTACLES, NodeCondition, Role, announced_in
from meshd.cluster.node_index import LayeredMap, recency
from meshd.cluster.node_sites import NodeSites
from meshd.core import LinkLost, LinkReady
from meshd.core.roster import EMPTY_ROSTER, Member, Roster, members_by_tag
from meshd.orbits.geometry import Geometry
from protocols.features import OLDEST_PEER, SHARED, STREAMS, commit_s_in
from protocols.forward import addressed_site
from protocols.record import StandingLink
from protocols.tag import tag_of
from protocols.transfer_budget import DEFAULT_BUDGET, TransferBudget, budget_in
from protocols.types import SECOND, Duration, Instant, NodeId

FORMER_NAMES_MAX = 1_000
"""Maximum number of removed members whose names are remembered."""


class Directory:
    """The members that a node knows of, and the site of the constellation that each occupies."""

    def __init__(self, me: NodeId, geometry: Geometry) -> None:
        self.me = me
        self.geometry = geometry
        self.roster = EMPTY_ROSTER
        self.unlisted: dict[NodeId, Member] = {}
        """Members that are not in the roster, or that have since signed a different presence."""
        self.members: Mapping[NodeId, Member] = self.unlisted
        self.tags = TagDirectory(me)
        self.verdicts: dict[NodeId, str] = {}
        """The verdict, "suspect" or "gone", on each node that is not considered alive."""
        self.announced = dict(announced_in(EMPTY_ROSTER))
        """The members whose latest presence announces each condition."""
        self.drained: frozenset[NodeId] = frozenset()
        """The members that announce a drain. A route may begin or end there, but not pass."""
        self.left: set[NodeId] = set()
        """The nodes that count as gone because they have left. Only messages tell them apart."""
        self.grew_at: Instant = 0
        """The time at which the router last added a member that was not known before."""
        self.budgets: dict[NodeId, TransferBudget] = {}
        """The transfer budgets of this node and its neighbours, whose presences may be stale."""
        self.former_names: dict[NodeId, str] = {}
        """The names of the members that were removed last, such as revoked ones, for display."""
        self._sites = SiteDirectory(self.members)
        self._commit_s: dict[NodeId, int] = {}
        """The duration of a commit on each member whose disk is slow."""
        self._repeated_at: dict[NodeId, Instant] = {}
        """The issue time of each listed node's latest presence, even if it repeats the roster's."""

    # --- changes --------------------------------------------------------------------------------

    def load_roster(self, roster: Roster) -> None:
        others = [member for member in self.unlisted.values() if not roster.agrees(member)]
        self.roster = self.tags.roster = roster
        self.unlisted = {member.node: member for member in others}
        self.members = LayeredMap(self.unlisted, roster.members)
        self._sites = SiteDirectory(self.members, roster)
        for member in others:
            self._sites.update(member, roster.members.get(member.node))
        self.announced = dict(announced_in(roster))
        self._parse_conditions(self.unlisted)

    def update(self, member: Member) -> bool:
        """Record a node's presence, and return whether it changes the node's details or site."""
        if member.node in self.roster.members:
            self._repeated_at[member.node] = member.issued_at
        known = self.members.get(member.node)
        same = known is not None and known.presence == member.presence
        # Check before updating: the latest claim wins a site, so a repeat can change its occupant.
        site = member.presence.site
        same = same and (not site or self._sites.has(member.node, site))
        if not same or member.node in self.unlisted or not self.roster.agrees(member):
            self.unlisted[member.node] = member
            self._sites.update(member, known)
            self.tags.add(member.node)
        self._commit_s.pop(member.node, None)
        if commit_s := commit_s_in(member.presence.features):
            self._commit_s[member.node] = commit_s
        if not same:
            self._parse_conditions((member.node,))
        return not same

    def remove(self, node: NodeId) -> None:
        self._commit_s.pop(node, None)
        member = self.unlisted.pop(node, None)
        if member is not None:
            self.former_names[node] = member.presence.name
            if len(self.former_names) > FORMER_NAMES_MAX:
                del self.former_names[next(iter(self.former_names))]
            self._sites.remove(member)
            self._parse_conditions((node,))

    def _parse_conditions(self, nodes: Iterable[NodeId]) -> None:
        """Bring `announced` up to date with the presences of some nodes, or with their lack."""
        announced = self.announced
        for node in nodes:
            member = self.members.get(node)
            for condition, holds in ANNOUNCED.items():
                is_held = member is not None and holds(member.presence.features)
                if is_held != (node in announced[condition]):
                    announced[condition] ^= {node}
        self.drained = announced[NodeCondition.DRAINED]

    def on_link(self, event: LinkReady | LinkLost) -> None:
        """Keep the budget from a neighbour's hello for as long as its link is up."""
        if isinstance(event, LinkReady):
            self.budgets[event.node] = event.budget
        elif event.link is not None:
            self.budgets.pop(event.node, None)

    def set_left(self, node: NodeId, *, has_left: bool) -> None:
        """Record whether a node has shut down cleanly or retired."""
        if has_left:
            self.left.add(node)
        else:
            self.left.discard(node)

    # --- queries --------------------------------------------------------------------------------

    def site(self, node: NodeId) -> int | None:
        """Return the number of a node's site in the constellation, or None if it has none."""
        member = self.members.get(node)
        if member is None or not self._sites.has(node, member.presence.site):
            return None
        return self.geometry.site_of(member.presence.site)

    def satellite(self, node: NodeId) -> int | None:
        """Return the number of a node's site, or None unless it is a satellite with an orbit."""
        site = self.site(node)
        return site if self.geometry.has_orbits and self.geometry.is_satellite(site) else None

    def node_at(self, site: int) -> NodeId | None:
        """Return the node that occupies a site, or None if the site is vacant."""
        names = self.geometry.names
        return self._sites.at(names[site]) if names else None

    def node_named(self, site: str) -> NodeId | None:
        """Return the node that occupies the site with exactly this name, or None."""
        return self._sites.at(site)

    def hinted_sites(self) -> set[int]:
        """Return the sites at which packets have shown a node, which need not be a member."""
        return set()

    def name_of(self, node: NodeId) -> str:
        """Return a node's name, or else the name of its site, or else its id."""
        if (member := self.members.get(node)) is not None:
            return member.presence.name
        site = self.site(node)
        return node if site is None else self.geometry.names[site]

    def presence_at(self, node: NodeId) -> Instant | None:
        """Return the issue time of a node's latest presence, or None if the node is unknown.

        Every restart and refutation changes it, which the two ends of a quiet lease rely on.
        """
        member = self.members.get(node)
        return None if member is None else self._repeated_at.get(node, member.issued_at)

    @property
    def is_shared(self) -> bool:
        """Whether this node trusts several operators. If not, all nodes count as its operator's."""
        member = self.members.get(self.me)
        return member is not None and SHARED in member.presence.features

    def knows(self, node: NodeId) -> bool:
        """Return whether a node's presence is known, and shows a release that may get work.

        In a lattice, few presences are known.
        """
        member = self.members.get(node)
        return member is not None and OLDEST_PEER in member.presence.features

    def is_too_old(self, node: NodeId) -> bool:
        """Return whether a node is known to run a release that is too old to get any work."""
        return node in self.announced[NodeCondition.TOO_OLD]

    def takes_streams(self, node: NodeId) -> bool:
        """Return whether a node accepts byte streams. An unknown one is assumed to."""
        member = self.members.get(node)
        return member is None or STREAMS in member.presence.features

    def is_sick(self, node: NodeId) -> bool:
        """Return whether a node has announced that its disk is full, locked or stalled."""
        return node in self.announced[NodeCondition.SICK]

    def announced_obstacle(self, node: NodeId, role: Role) -> NodeCondition | None:
        """Return the same as `Cluster.obstacle`, but only what lasts until the next presence."""
        for condition in OBSTACLES[role]:
            if condition in self.announced and node in self.announced[condition]:
                return condition
        return None

    def commit_delay_ns(self, node: NodeId) -> Duration:
        """Return the real time that slow disks add to a request to a node and to its reply.

        At each end, a message may wait for the commit in progress and then for its own.
        """
        slow = self._commit_s
        return 2 * SECOND * (slow.get(self.me, 0) + slow.get(node, 0)) if slow else 0

    def budget_of(self, node: NodeId) -> TransferBudget:
        """Return a node's transfer budget. An unknown node has the default, the smallest one."""
        if node in self.budgets:
            return self.budgets[node]
        member = self.members.get(node)
        return DEFAULT_BUDGET if member is None else budget_in(member.presence.features)

    def tagged(self, tags: Iterable[int]) -> list[NodeId]:
        """Return the nodes that have these short tags, skipping tags that are not known yet."""
        return self.tags.resolve(tags)

    def unknown_among(self, nodes: frozenset[NodeId]) -> frozenset[NodeId]:
        """Return the subset of `nodes` whose presence is not known."""
        return nodes.difference(self.roster.members).difference(self.unlisted)

    @property
    def suspects(self) -> Set[NodeId]:
        """The nodes that are suspected of having failed or have been declared gone."""
        return self.verdicts.keys()

    @property
    def gone(self) -> list[NodeId]:
        """The nodes that have been declared dead or have left the mesh."""
        return [node for node, verdict in self.verdicts.items() if verdict == "gone"]

    def is_gone(self, node: NodeId) -> bool:
        """Return whether a node has been declared dead or has left the mesh."""
        return self.verdicts.get(node) == "gone"

    def describe_absence(self, node: NodeId) -> str:
        """Return "has left" or "is gone" for an absent node, in agreement with `meshd nodes`."""
        return "has left" if node in self.left else "is gone"


class Occupants(NamedTuple):
    """A snapshot of the members that occupy sites of a lattice."""

    nodes: Mapping[int, NodeId]
    """The node at each occupied site."""
    sites: Mapping[NodeId, int]
    """The site of each of those nodes."""
    stations: tuple[NodeId, ...]
    """The nodes that are at ground stations."""


class LatticeDirectory(Directory):
    """A directory that also knows the sites of some far nodes, and takes site addresses for ids.

    Args:
        site: The name of this node's satellite or station, or "" if it has none.
    """

    def __init__(self, me: NodeId, site: str, geometry: Geometry) -> None:
        super().__init__(me, geometry)
        self._me = me
        self._site = geometry.site_of(site)
        self.claimed: dict[int, str] = {}
        """The name of each site that some member claims."""
        self.node_sites = NodeSites(len(geometry.names))
        self._occupants: Occupants | None = None

    def occupants(self) -> Occupants:
        """Return the members that occupy sites. Later changes do not alter the result."""
        if self._occupants is None:
            nodes = {site: node for site in self.claimed if (node := self.node_at(site))}
            sites = {node: site for site, node in nodes.items()}
            is_satellite = self.geometry.is_satellite
            stations = tuple(node for site, node in nodes.items() if not is_satellite(site))
            self._occupants = Occupants(nodes, sites, stations)
        return self._occupants

    def load_roster(self, roster: Roster) -> None:
        self._occupants = None
        super().load_roster(roster)
        for member in roster.members.values():
            self._note_site(member)

    def update(self, member: Member) -> bool:
        self._occupants = None
        self._note_site(member)
        return super().update(member)

    def _note_site(self, member: Member) -> None:
        site = self.geometry.site_of(member.presence.site)
        if site is not None:
            self.claimed[site] = member.presence.site
            self.node_sites.learn(tag_of(member.node), site, is_first_hand=True)

    def remove(self, node: NodeId) -> None:
        site = self.site(node)
        super().remove(node)
        self._occupants = None
        self.tags.remove(node)
        if site is not None and self.node_at(site) is None:
            self.claimed.pop(site, None)

    def site(self, node: NodeId) -> int | None:
        if node == self._me:
            return self._site
        if node in self.members:
            return super().site(node)
        site = addressed_site(node)
        if site is None:
            return self.node_sites.get(node)
        return site if site < len(self.geometry.names) else None

    def node_at(self, site: int) -> NodeId | None:
        name = self.claimed.get(site)
        return None if name is None else self._sites.at(name)

    def hinted_sites(self) -> set[int]:
        return self.node_sites.sites()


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
        elif holder is None or recency(self._members[holder]) < recency(member):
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
        latest = max(claims, key=recency, default=None)
        return latest.node if latest else None


@lru_cache(16)
def _nodes_by_site(roster: Roster) -> Mapping[str, NodeId]:
    return {m.presence.site: m.node for m in sorted(roster.members.values(), key=recency)}


class TagDirectory:
    """Resolves tags, the short hashes by which link states refer to nodes, to known node ids.

    If two nodes have the same tag, which no node can bring about on purpose, the first one keeps
    it.
    """

    def __init__(self, me: NodeId) -> None:
        self.roster: Roster = EMPTY_ROSTER
        """The current roster, whose members are resolved without having been added."""
        self._nodes = {tag_of(me): me}

    def add(self, node: NodeId) -> bool:
        """Record the tag of a node, and return whether it could not be resolved before."""
        tag = tag_of(node)
        if tag in self._nodes:
            return False
        self._nodes[tag] = node
        return node not in self.roster.members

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
