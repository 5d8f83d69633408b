"""Next hops and predictions for one node: the contact plan, corrected by what has happened since.

The `Router` follows events: a new plan, who is at which site, links that differ from the plan. What
it knows becomes an `Overlay` on the plan. `next_hop` answers for a packet, `predict` for a path
between any two nodes, `delays_from` for the distances that placement needs.
"""

from __future__ import annotations

from collections import ChainMap
from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass

from meshd.contacts.plan import Contact, ContactPlan
from meshd.core import (
    Effect,
    Event,
    LinkLost,
    LinkReady,
    PlanLoaded,
    Publish,
    RosterLoaded,
    RoutesChanged,
    Started,
    StatementAccepted,
    TimerFired,
    TrustRevoked,
    VerdictChanged,
)
from meshd.core.roster import EMPTY_ROSTER, Member, Roster
from meshd.kernels.graph import FAR
from meshd.routing.earliest_arrival import (
    ArrivalHop,
    ArrivalTree,
    earliest_arrival,
    earliest_arrival_at,
    transmission_ns,
)
from meshd.routing.link_load import LinkLoad
from meshd.routing.local_health import LocalHealth
from meshd.routing.node_index import NodeIndex, SiteDirectory, TagDirectory, index_roster, pairs_of
from meshd.routing.overlay import Overlay
from meshd.routing.own_rule import RoutingView, rule_of, ruled_path
from meshd.routing.route_cache import NOWHERE, DeadLinks, Delays, RouteCache
from meshd.routing.table import TableRequest
from protocols.bounds import STANDING_MAX
from protocols.forward import Packet, path_of
from protocols.record import LinkState, Presence, StandingLink
from protocols.tag import tag_of
from protocols.types import HOUR, Duration, Instant, NodeId

LINK_STATE_TTL_NS = 24 * HOUR


@dataclass(frozen=True, slots=True)
class NextHop:
    """Hand the packet to `node`, not before `depart`; it reaches its destination at `arrive`."""

    node: NodeId
    depart: Instant
    arrive: Instant
    hop_ns: Duration
    path: tuple[int, ...] = ()
    """The sites from `node` on, where a user's rule has chosen them all."""


@dataclass(frozen=True, slots=True)
class PredictedHop:
    node: NodeId
    depart: Instant
    arrive: Instant


@dataclass(frozen=True, slots=True)
class Prediction:
    """The best path from one node to another for a departure at `at`."""

    at: Instant
    source: NodeId
    hops: tuple[PredictedHop, ...]

    @property
    def arrive(self) -> Instant:
        return self.hops[-1].arrive if self.hops else self.at

    @property
    def path(self) -> tuple[NodeId, ...]:
        return (self.source, *(hop.node for hop in self.hops))


class Router:
    """Knows the plan, the node at each site, and the links that differ from the plan."""

    def __init__(self, me: NodeId, pace: int = 1) -> None:
        self._me = me
        self.pace = pace
        """Mission time over real time: the faster it goes, the longer all wait for software."""
        self.plan: ContactPlan | None = None
        self._members: dict[NodeId, Member] = {}
        """Nodes that are not in the roster, or have signed something else since."""
        self.members: Mapping[NodeId, Member] = self._members
        self._sites = SiteDirectory(self.members)
        self._roster = EMPTY_ROSTER
        self._tags = TagDirectory(me)
        self._link_states: dict[NodeId, LinkState] = {}
        """What other nodes have published of their links."""
        self._standing: dict[NodeId, Duration] = {}
        """Neighbours over links that are in no plan, and the links' delays."""
        self._down: dict[NodeId, Instant] = {}
        """Neighbours whose planned link is down, and when its contact ends."""
        self._verdicts: dict[NodeId, str] = {}
        """Nodes that are suspect or gone."""
        self._node_index: NodeIndex | None = None
        self._overlay: Overlay | None = None
        self._cache = RouteCache()
        self.link_load = LinkLoad(self.contact)
        self.local_health = LocalHealth()

    # --- events ---------------------------------------------------------------------------------

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        match event:
            case PlanLoaded(plan=plan):
                self.plan = plan
            case RosterLoaded(roster=roster):
                self._load_roster(roster)
            case StatementAccepted(author=author, body=Presence() as presence):
                if not self._update_member(Member(author, presence, event.issued_at)):
                    return []
            case StatementAccepted(author=author, body=LinkState() as state):
                if author == self._me and state != self._link_state():
                    return [self._publish()]  # published before this node started anew
                if self._link_states.get(author) == state:
                    return []
                self._link_states[author] = state
                self._tags.add(author)
                return self._links_changed(author, state.standing)
            case VerdictChanged(node=node, verdict=verdict):
                return self._verdict_changed(node, verdict)
            case LinkReady() | LinkLost():
                return self._link_changed(event, now)
            case TrustRevoked(node=node):
                self._remove_member(node)
            case TimerFired():
                return self._forget_ended(now)
            case _:
                assert isinstance(event, Started | StatementAccepted)
                return []
        self._node_index = None
        return self._routes_changed()

    def next_deadline(self) -> Instant | None:
        return min(self._down.values(), default=None)

    def _verdict_changed(self, node: NodeId, verdict: str) -> list[Effect]:
        """No path leads over a node that is gone."""
        before = self._verdicts.pop(node, "alive")
        if verdict != "alive":
            self._verdicts[node] = verdict
        return self._routes_changed() if "gone" in (before, verdict) else []

    def _load_roster(self, roster: Roster) -> None:
        others = [member for member in self._members.values() if not roster.agrees(member)]
        self._roster = self._tags.roster = roster
        self._members = {member.node: member for member in others}
        self.members = ChainMap(self._members, roster.members)
        self._sites = SiteDirectory(self.members, roster)
        for member in others:
            self._sites.update(member, roster.members.get(member.node))

    def _update_member(self, member: Member) -> bool:
        """Whether a node's presence differs from what was known of it."""
        known = self.members.get(member.node)
        same = known is not None and known.presence == member.presence
        # Before the update: the latest claim takes a site, so a repeated one may be news.
        site = member.presence.site
        same = same and (not site or self._sites.has(member.node, site))
        if not same or member.node in self._members or not self._roster.agrees(member):
            self._members[member.node] = member
            self._sites.update(member, known)
            self._tags.add(member.node)
        return not same

    def _remove_member(self, node: NodeId) -> None:
        """Forget its presence and its links: no path leads over it."""
        member = self._members.pop(node, None)
        if member is not None:
            self._sites.remove(member)
        self._link_states.pop(node, None)

    def _link_changed(self, event: LinkReady | LinkLost, now: Instant) -> list[Effect]:
        before = (dict(self._standing), dict(self._down))
        self._tags.add(node := event.node)
        match event:
            case LinkReady(planned=planned, delay_ns=delay):
                self._down.pop(node, None)
                if not planned:
                    self._standing[node] = delay
            case LinkLost(expected=expected):
                self._standing.pop(node, None)
                end = self.contact_end(node, now)
                if not expected and end is not None:
                    self._down[node] = end
        if before == (self._standing, self._down):
            return []
        return [self._publish(), *self._links_changed(node)]

    def _forget_ended(self, now: Instant) -> list[Effect]:
        ended = [node for node, until in self._down.items() if until <= now]
        if not ended:
            return []
        for node in ended:
            del self._down[node]
        return [self._publish(), *self._routes_changed()]

    def _publish(self) -> Publish:
        return Publish(self._link_state(), LINK_STATE_TTL_NS)

    def _link_state(self) -> LinkState:
        standing = tuple(StandingLink(tag_of(n), d) for n, d in sorted(self._standing.items()))
        down = tuple(tag_of(node) for node in sorted(self._down))
        return LinkState(standing[:STANDING_MAX], down[:STANDING_MAX])

    def _links_changed(self, node: NodeId, standing: Iterable[StandingLink] = ()) -> list[Effect]:
        """A node has other links: the index of nodes holds, unless one of them is new to it."""
        if self._node_index is not None:
            ends = (node, *(peer for peer, _ in self._tags.ends(standing)))
            if any(node not in self._node_index.vertex for node in ends):
                self._node_index = None
        return self._routes_changed()

    def _routes_changed(self) -> list[Effect]:
        self._cache.clear()
        self._overlay = None
        return [RoutesChanged()]

    # --- the graph ------------------------------------------------------------------------------

    @property
    def node_index(self) -> NodeIndex:
        """Made when first needed after a change: a mesh that starts learns much at once."""
        if self._node_index is None:
            # Ends of standing links need a vertex though their presence may not be known yet.
            states = self._link_states.values()
            peers = self._tags.resolve(link.peer for state in states for link in state.standing)
            others = sorted({self._me, *self._standing, *peers})
            members = self._members.values()
            self._node_index = index_roster(self._roster, self.plan, members, others)
        return self._node_index

    @property
    def overlay(self) -> Overlay:
        """What of the graph differs from the plan, as far as this node knows."""
        if self._overlay is None:
            index = self.node_index
            vertex = index.vertex
            states = {**self._link_states, self._me: self._link_state()}
            down = [(n, peer) for n, s in states.items() for peer in self._tags.resolve(s.down)]
            standing = {
                vertex[node]: tuple(
                    (vertex[peer], delay) for peer, delay in self._tags.ends(state.standing)
                )
                for node, state in sorted(states.items())
                if state.standing and node in vertex
            }
            gone = [vertex[n] for n, v in self._verdicts.items() if v == "gone" and n in vertex]
            self._overlay = Overlay(
                absent=index.absent.union(gone),
                dead=frozenset(pairs_of(vertex, down)),
                standing=standing,
            )
        return self._overlay

    # --- nodes and sites ------------------------------------------------------------------------

    def site(self, node: NodeId) -> int | None:
        """The node's site in the plan, or None for a node without an orbit."""
        member = self.members.get(node) if self.plan else None
        if self.plan is None or member is None:
            return None
        site = member.presence.site
        return self.plan.site_of(site) if self._sites.has(node, site) else None

    def node_at(self, site: int) -> NodeId | None:
        """The node at a site of the plan."""
        return self._sites.at(self.plan.names[site]) if self.plan else None

    def name_of(self, node: NodeId) -> str:
        member = self.members.get(node)
        return member.presence.name if member else node

    def tagged(self, tags: Iterable[int]) -> list[NodeId]:
        """The nodes of these tags, without those that are not known yet."""
        return self._tags.resolve(tags)

    @property
    def roster(self) -> Roster:
        return self._roster

    def unknown_among(self, nodes: frozenset[NodeId]) -> frozenset[NodeId]:
        """Those of these nodes whose presence is not known."""
        return nodes.difference(self._roster.members).difference(self._members)

    @property
    def suspects(self) -> Set[NodeId]:
        """Nodes that are suspect or gone."""
        return self._verdicts.keys()

    @property
    def missing_neighbours(self) -> tuple[NodeId, ...]:
        """Neighbours that the plan promises and that have no link."""
        return tuple(sorted(self._down))

    def contact(self, node: NodeId, now: Instant) -> Contact | None:
        """The contact with a neighbour that is open now."""
        a = self.site(self._me)
        b = self.site(node)
        if self.plan is None or a is None or b is None:
            return None
        return self.plan.open_contact(a, b, now)

    def contact_end(self, node: NodeId, now: Instant) -> Instant | None:
        """When the contact with a neighbour that is open now ends; None outside any contact."""
        contact = self.contact(node, now)
        return contact.finish if contact else None

    # --- routes ---------------------------------------------------------------------------------

    def next_hop(
        self, destination: NodeId, now: Instant, dead: DeadLinks = (), size_bytes: int = 0
    ) -> NextHop | None:
        """First hop of the earliest arrival from here, or None when the plan has no path.

        With a size, over contacts that last long enough for it.
        """
        vertex = self.node_index.vertex.get(destination)
        if vertex is None:
            return None
        # The tree is that of the first departure of this tick.
        start = self._cache.departure_time(now, dead)
        tree = self._cache.path_tree(
            (vertex, size_bytes, dead), lambda: self._search(vertex, start, dead, size_bytes)
        )
        hop = tree.first_hop(vertex)
        if hop is not None and hop.depart < now and not self._still_open(hop, now, size_bytes):
            tree = self._search(vertex, now, dead, size_bytes)
            hop = tree.first_hop(vertex)
        arrive = tree.arrival(vertex)
        if hop is None or arrive is None:
            return None
        late = max(0, now - hop.depart)
        return NextHop(
            self.node_index.node[hop.node],
            hop.depart + late,
            arrive + late,
            hop.arrive - hop.depart,
        )

    def is_ruled(self, source: NodeId, destination: NodeId) -> bool:
        """Whether a user's rule routes between two nodes: it knows the sites of the plan alone."""
        if self.plan is None or self.plan.routing is None:
            return False
        return None not in (self.site(source), self.site(destination))

    def ruled_hop(
        self, packet: Packet, now: Instant, queued: Mapping[NodeId, int]
    ) -> NextHop | None:
        """The next hop by the user's rule; `arrive` is the arrival there. `queued` are the bytes
        held for each neighbour. Raises InputError "bad-function".
        """
        rule = rule_of(self.plan)
        index = self.node_index
        assert rule is not None and self.plan is not None
        load = {index.vertex[node]: size for node, size in queued.items() if node in index.vertex}
        view = RoutingView(self.plan, self._without(packet.dead), now, load)
        ends = index.vertex[self._me], index.vertex[packet.destination]
        decision = rule.decide(view, ends, path_of(packet), len(packet.payload))
        if decision is None:
            return None
        hop, path = decision
        return NextHop(index.node[hop.node], hop.depart, hop.arrive, hop.arrive - hop.depart, path)

    def _still_open(self, hop: ArrivalHop, now: Instant, size_bytes: int) -> bool:
        """Whether a cached first hop, from earlier in the tick, can still be taken."""
        if hop.standing:
            return True
        here = self.node_index.vertex[self._me]
        contact = self.plan.open_contact(here, hop.node, now) if self.plan else None
        return (
            contact is not None
            and now + transmission_ns(size_bytes, contact.rate_bps) <= contact.finish
        )

    def _search(self, target: int, start: Instant, dead: DeadLinks, size_bytes: int) -> ArrivalTree:
        here = self.node_index.vertex[self._me]
        return earliest_arrival_at(self.plan, here, start, self._without(dead), target, size_bytes)

    def _without(self, dead: DeadLinks) -> Overlay:
        overlay = self.overlay
        if not dead:
            return overlay
        met = frozenset(pairs_of(self.node_index.vertex, list(dead)))
        return Overlay(overlay.absent, overlay.dead | met, overlay.standing)

    def predict(
        self,
        source: NodeId,
        destination: NodeId,
        at: Instant,
        size_bytes: int = 0,
        dead: DeadLinks = (),
    ) -> Prediction | None:
        """The earliest arrival between any two known nodes for a departure at `at`.

        With a size its transmission counts too; without one, the first bit alone. Under a user's
        rule it is the way by that rule.
        """
        index = self.node_index
        a = index.vertex.get(source)
        b = index.vertex.get(destination)
        if a is None or b is None:
            return None
        if self.is_ruled(source, destination):
            path = ruled_path(self.plan, (a, b), at, self._without(dead), size_bytes)
        else:
            tree = earliest_arrival_at(self.plan, a, at, self._without(dead), b, size_bytes)
            path = None if tree.arrival(b) is None else tree.path(b)
        if path is None:
            return None
        hops = tuple(PredictedHop(index.node[h.node], h.depart, h.arrive) for h in path)
        return Prediction(at, source, hops)

    def round_trip(self, destination: NodeId, at: Instant) -> tuple[Prediction, Prediction] | None:
        """There and back again: the return leaves the instant the outbound arrives."""
        there = self.predict(self._me, destination, at)
        back = self.predict(destination, self._me, there.arrive) if there else None
        return (there, back) if there and back else None

    def is_reachable(self, node: NodeId, now: Instant, wait_ns: Duration) -> bool:
        """Whether a path leads to a node now that waits for contacts no longer than this."""
        path = None if self._is_cut_off(node) else self.predict(self._me, node, now)
        if path is None:
            return False
        return path.arrive - now - sum(hop.arrive - hop.depart for hop in path.hops) <= wait_ns

    def _is_cut_off(self, node: NodeId) -> bool:
        """Whether no link is left that could lead to another node: a search for one that has died
        would go through the whole mesh, and every node asks.
        """
        plan = self.plan
        overlay = self.overlay
        vertex = self.node_index.vertex
        site = vertex.get(node)
        here = vertex[self._me]
        if plan is None or overlay.standing or site is None or site == here or site >= plan.n_sites:
            return False
        peers = (contact.peer for contact in plan.contacts_of(site))
        return all(
            (min(site, peer), max(site, peer)) in overlay.dead
            or peer in overlay.absent
            or (plan.kinds[peer] == "ground" and peer != here)
            for peer in peers
        )

    def standing_delay_ns(self, node: NodeId) -> Duration:
        """The measured delay of a link to a neighbour that no plan has, one way; 0 without one."""
        return self._standing.get(node, 0)

    def note_departure(self, at: Instant) -> None:
        """A packet has left without `next_hop`: searches of its tick start no later than it did."""
        self._cache.departure_time(at, ())

    def forget_searches(self) -> None:
        """Drop cached searches: for queries about instants in no order."""
        self._cache.clear()

    def table_request(self) -> TableRequest:
        """All that a table of next hops from here needs, so that a thread can compute it."""
        return TableRequest(self._me, self.plan, self.overlay, self.node_index.vertex)

    def first_hop_to(self, node: NodeId, now: Instant) -> NodeId | None:
        """The neighbour on the earliest path; None for this node, and out of reach."""
        hop = self._tree(self._me, now).first_hop(self.node_index.vertex.get(node, -1))
        return None if hop is None else self.node_index.node[hop.node]

    def delays_from(self, node: NodeId, now: Instant) -> Delays:
        """The delays from a node to every other."""
        vertex = self.node_index.vertex.get(node)
        if vertex is None or self._verdicts.get(node) == "gone":
            return NOWHERE
        self._cache.advance(now)
        return self._cache.delays(vertex, lambda: self._delays(node, self._tree(node, now)))

    def peek_delays_from(self, node: NodeId, at: Instant) -> Delays:
        """`delays_from` for calls between events: it caches no tree.

        A cached tree would serve the events that follow, and a replay, in which the call is
        missing, would search from another instant.
        """
        vertex = self.node_index.vertex.get(node)
        if vertex is None or self._verdicts.get(node) == "gone":
            return NOWHERE
        return self._delays(node, earliest_arrival(self.plan, vertex, at, self.overlay))

    def _delays(self, node: NodeId, tree: ArrivalTree) -> Delays:
        """Counted from the departure of the tree, which may be up to a tick old."""
        when = tree.arrivals()
        start = int(when[self.node_index.vertex[node]])
        assert start < FAR
        return Delays(self.node_index, when, start)

    def _tree(self, root: NodeId, now: Instant) -> ArrivalTree:
        """The paths from a node to all others, for its first departure of this tick."""
        start = self._cache.departure_time(now, ()) if root == self._me else now
        self._cache.advance(now)
        vertex = self.node_index.vertex[root]
        overlay = self.overlay
        return self._cache.tree(vertex, lambda: earliest_arrival(self.plan, vertex, start, overlay))
