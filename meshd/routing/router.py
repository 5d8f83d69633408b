"""One node's router: chooses next hops and predicts paths by contact graph routing.

The `Router` handles events about a new contact plan, the node at each site, and links that differ
from the plan. It combines the differences into an `Overlay` on the plan. `next_hop` routes a
packet, `predict` finds the path between any two nodes, and `delays_from` gives the delays that
placement needs.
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
"""Lifetime of the gossiped statement that lists a node's standing and failed links."""


@dataclass(frozen=True, slots=True)
class NextHop:
    """A forwarding decision: send the packet to the neighbour `node`, no earlier than `depart`."""

    node: NodeId
    depart: Instant
    arrive: Instant
    """Predicted arrival at the destination, or only at `node` if a user's rule chose the hop."""
    hop_ns: Duration
    """Time for this one hop: the transmission plus the link's delay."""
    path: tuple[int, ...] = ()
    """The sites from `node` onwards, if a user's rule chose the whole path. Otherwise empty."""


@dataclass(frozen=True, slots=True)
class PredictedHop:
    """One hop of a predicted path: it leaves at `depart` and reaches `node` at `arrive`."""

    node: NodeId
    depart: Instant
    arrive: Instant


@dataclass(frozen=True, slots=True)
class Prediction:
    """The predicted path of a packet that is ready to leave `source` at `at`."""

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
    """The state machine that keeps one node's view of the network and computes routes over it.

    It tracks the contact plan, the node at each site, and the links that differ from the plan.
    """

    def __init__(self, me: NodeId, pace: int = 1) -> None:
        self._me = me
        self.pace = pace
        """Ratio of mission time to real time.

        Timeouts that allow for software delays are multiplied by it.
        """
        self.plan: ContactPlan | None = None
        self._members: dict[NodeId, Member] = {}
        """Members that are not in the roster, or that have since signed a different presence."""
        self.members: Mapping[NodeId, Member] = self._members
        self._sites = SiteDirectory(self.members)
        self._roster = EMPTY_ROSTER
        self._tags = TagDirectory(me)
        self._link_states: dict[NodeId, LinkState] = {}
        """The latest link state that each node has published."""
        self._standing: dict[NodeId, Duration] = {}
        """One-way delay to each neighbour that is connected by a standing (unplanned) link."""
        self._down: dict[NodeId, Instant] = {}
        """Neighbours whose planned link has failed, each with the end of its current contact."""
        self._verdicts: dict[NodeId, str] = {}
        """The verdict, "suspect" or "gone", on each node that is not considered alive."""
        self._node_index: NodeIndex | None = None
        self._overlay: Overlay | None = None
        self._cache = RouteCache()
        self.link_load = LinkLoad(self.contact)
        self.local_health = LocalHealth()

    # --- events ---------------------------------------------------------------------------------

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        """Apply an event to the view of the network.

        Returns:
            `RoutesChanged` if routes may now differ, and `Publish` if this node's link state has to
                be gossiped.
        """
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
                    return [self._publish()]  # replace a stale state from before a restart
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
        """Return when the first contact of a failed link ends, or None if no link is down."""
        return min(self._down.values(), default=None)

    def _verdict_changed(self, node: NodeId, verdict: str) -> list[Effect]:
        """Record a membership verdict. Routes avoid a node that is gone, but not a suspect one."""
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
        """Record a node's presence, and return whether it changes the node's details or site."""
        known = self.members.get(member.node)
        same = known is not None and known.presence == member.presence
        # Check before updating: the latest claim wins a site, so a repeat can change its occupant.
        site = member.presence.site
        same = same and (not site or self._sites.has(member.node, site))
        if not same or member.node in self._members or not self._roster.agrees(member):
            self._members[member.node] = member
            self._sites.update(member, known)
            self._tags.add(member.node)
        return not same

    def _remove_member(self, node: NodeId) -> None:
        """Forget a node's presence and link state, so that no route uses the node."""
        member = self._members.pop(node, None)
        if member is not None:
            self._sites.remove(member)
        self._link_states.pop(node, None)

    def _link_changed(self, event: LinkReady | LinkLost, now: Instant) -> list[Effect]:
        """Record that a link of this node came up or went down, and publish any deviation."""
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
        """Stop reporting links as down once their contacts have ended."""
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
        """Invalidate routes after a node's links changed.

        The node index is invalidated only if it lacks the node or one of its standing peers.
        """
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
        """The mapping between nodes and graph vertices.

        It is rebuilt lazily, because a starting mesh delivers many changes at once.
        """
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
        """The differences between the contact plan and the network, as far as this node knows."""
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
        """Return the index of a node's site in the plan, or None if the node occupies none."""
        member = self.members.get(node) if self.plan else None
        if self.plan is None or member is None:
            return None
        site = member.presence.site
        return self.plan.site_of(site) if self._sites.has(node, site) else None

    def node_at(self, site: int) -> NodeId | None:
        """Return the node that occupies a site of the plan, or None if the site is vacant."""
        return self._sites.at(self.plan.names[site]) if self.plan else None

    def name_of(self, node: NodeId) -> str:
        """Return a node's name, or its id if its presence is not known."""
        member = self.members.get(node)
        return member.presence.name if member else node

    def tagged(self, tags: Iterable[int]) -> list[NodeId]:
        """Return the nodes that have these short tags, skipping tags that are not known yet."""
        return self._tags.resolve(tags)

    @property
    def roster(self) -> Roster:
        return self._roster

    def unknown_among(self, nodes: frozenset[NodeId]) -> frozenset[NodeId]:
        """Return the subset of `nodes` whose presence this router has not seen."""
        return nodes.difference(self._roster.members).difference(self._members)

    @property
    def suspects(self) -> Set[NodeId]:
        """The nodes that are suspected of having failed or have been declared gone."""
        return self._verdicts.keys()

    @property
    def missing_neighbours(self) -> tuple[NodeId, ...]:
        """The neighbours whose link is down although their planned contact is still open."""
        return tuple(sorted(self._down))

    def contact(self, node: NodeId, now: Instant) -> Contact | None:
        """Return the planned contact with a neighbour that is open at `now`, or None."""
        a = self.site(self._me)
        b = self.site(node)
        if self.plan is None or a is None or b is None:
            return None
        return self.plan.open_contact(a, b, now)

    def contact_end(self, node: NodeId, now: Instant) -> Instant | None:
        """Return when the current contact with a neighbour ends, or None if none is open."""
        contact = self.contact(node, now)
        return contact.finish if contact else None

    # --- routes ---------------------------------------------------------------------------------

    def next_hop(
        self, destination: NodeId, now: Instant, dead: DeadLinks = (), size_bytes: int = 0
    ) -> NextHop | None:
        """Return the first hop of the earliest-arrival route to `destination`, or None if none.

        Args:
            dead: Links that the packet has found dead, which the route must avoid.
            size_bytes: Size of the packet. Only contacts that last long enough to send it are used.
        """
        vertex = self.node_index.vertex.get(destination)
        if vertex is None:
            return None
        # All packets of a tick reuse the search for the tick's first departure.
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
        """Return whether a user's routing rule, instead of the built-in one, applies to two nodes.

        A user's rule knows only the sites of the plan, so both nodes must occupy one.
        """
        if self.plan is None or self.plan.routing is None:
            return False
        return None not in (self.site(source), self.site(destination))

    def ruled_hop(
        self, packet: Packet, now: Instant, queued: Mapping[NodeId, int]
    ) -> NextHop | None:
        """Return the next hop that the user's routing rule chooses, or None if the packet must
        wait.

        The result's `arrive` is the arrival at that neighbour, not at the destination.

        Args:
            queued: The number of bytes that this node holds for each neighbour.

        Raises:
            InputError: "bad-function" if the rule fails or returns an invalid value.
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
        """Return whether a first hop that was cached earlier in the tick can still be taken."""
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
        """Return this node's overlay with the given dead links added."""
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
        """Predict the path of a packet between any two known nodes, for a departure at `at`.

        The path is the earliest-arrival route, or the choice of the user's rule if one applies.

        Args:
            size_bytes: Adds the transmission time of this many bytes. With 0, the prediction is for
                the first bit.
            dead: Further links to avoid.

        Returns:
            None if either node is unknown or no path exists.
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
        """Predict the path to `destination` and that of an immediate reply.

        Returns:
            The outbound and the return prediction, or None if either path does not exist.
        """
        there = self.predict(self._me, destination, at)
        back = self.predict(destination, self._me, there.arrive) if there else None
        return (there, back) if there and back else None

    def is_reachable(self, node: NodeId, now: Instant, wait_ns: Duration) -> bool:
        """Return whether the route to a node waits at most `wait_ns` in total for contacts."""
        path = None if self._is_cut_off(node) else self.predict(self._me, node, now)
        if path is None:
            return False
        return path.arrive - now - sum(hop.arrive - hop.depart for hop in path.hops) <= wait_ns

    def _is_cut_off(self, node: NodeId) -> bool:
        """Return whether every planned link that could lead to a node is unusable.

        This is a shortcut for `is_reachable`. A search for a dead node would visit the whole mesh,
        and every node would run it.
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
        """Return the measured one-way delay of the standing link to a neighbour, or 0 if none."""
        return self._standing.get(node, 0)

    def note_departure(self, at: Instant) -> None:
        """Record that a packet left at `at` without a call to `next_hop`.

        The cached searches of this tick then start no later than `at`, as if `next_hop` had been
        called.
        """
        self._cache.departure_time(at, ())

    def forget_searches(self) -> None:
        """Discard the cached searches. Call this between queries that are not in time order."""
        self._cache.clear()

    def table_request(self) -> TableRequest:
        """Return the inputs for this node's forwarding table, so that a thread can compute it."""
        return TableRequest(self._me, self.plan, self.overlay, self.node_index.vertex)

    def first_hop_to(self, node: NodeId, now: Instant) -> NodeId | None:
        """Return the neighbour through which the earliest-arrival route to `node` leads.

        The result is None if `node` is this node or is unreachable.
        """
        hop = self._tree(self._me, now).first_hop(self.node_index.vertex.get(node, -1))
        return None if hop is None else self.node_index.node[hop.node]

    def delays_from(self, node: NodeId, now: Instant) -> Delays:
        """Return the one-way delay from `node` to every reachable node, cached for this tick.

        The mapping is empty if `node` is unknown or gone.
        """
        vertex = self.node_index.vertex.get(node)
        if vertex is None or self._verdicts.get(node) == "gone":
            return NOWHERE
        self._cache.advance(now)
        return self._cache.delays(vertex, lambda: self._delays(node, self._tree(node, now)))

    def peek_delays_from(self, node: NodeId, at: Instant) -> Delays:
        """Return the delays like `delays_from`, but without using or filling the search cache.

        Use this outside event handling. A cached tree would be reused by later events, whereas a
        replay, which lacks this call, would search from another instant and diverge.
        """
        vertex = self.node_index.vertex.get(node)
        if vertex is None or self._verdicts.get(node) == "gone":
            return NOWHERE
        return self._delays(node, earliest_arrival(self.plan, vertex, at, self.overlay))

    def _delays(self, node: NodeId, tree: ArrivalTree) -> Delays:
        """Convert a tree to delays, measured from its own departure, which may be a tick old."""
        when = tree.arrivals()
        start = int(when[self.node_index.vertex[node]])
        assert start < FAR
        return Delays(self.node_index, when, start)

    def _tree(self, root: NodeId, now: Instant) -> ArrivalTree:
        """Return the paths from `root` to all nodes, cached from its first search in this tick."""
        start = self._cache.departure_time(now, ()) if root == self._me else now
        self._cache.advance(now)
        vertex = self.node_index.vertex[root]
        overlay = self.overlay
        return self._cache.tree(vertex, lambda: earliest_arrival(self.plan, vertex, start, overlay))
