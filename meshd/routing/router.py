"""The interface of a node's router, and the view of the network that all routers keep.

A `Router` follows the events about the node at each site and about links that differ from their
prediction. `route` decides a packet's next hop, `predict` gives the path between two nodes, and
`delays_from` gives the delays that placement needs.

`PlanRouter` implements the interface with a contact plan, and `LatticeRouter` with source routing.
The other machines of a node do not know which of them they have.
"""

import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import ClassVar, NamedTuple, TypeAlias

import msgspec

from meshd.cluster.cluster import Cluster
from meshd.cluster.node_index import NodeIndex, index_roster, pairs_of
from meshd.cluster.retirements import departures_of
from meshd.cluster.tolerances import Tolerance
from meshd.core import (
    Effect,
    Event,
    LinkLost,
    LinkReady,
    LivenessHinted,
    NodeForgotten,
    NodeLocated,
    OutagesChanged,
    PathFound,
    Persist,
    PlanLoaded,
    RetiredSite,
    RetirementsChanged,
    RosterLoaded,
    RoutesChanged,
    Started,
    StatementAccepted,
    TimerFired,
    TrustRevoked,
    VerdictChanged,
)
from meshd.core.roster import Member
from meshd.core.rows import RowKind, RowPolicy
from meshd.orbits.contacts.contact_list import NO_CONTACTS, ContactList
from meshd.orbits.contacts.plan import Contact, ContactPlan
from meshd.orbits.geometry import PlanGeometry
from meshd.routing.link_load import LinkLoad
from meshd.routing.link_states import LinkStates
from meshd.routing.overlay import Overlay
from meshd.routing.pass_reports import Correction, PassReports, corrected
from meshd.routing.route_cache import DeadLinks, Delays, RouteCache
from meshd.routing.table import TableRequest
from protocols.forward import Authenticator, Packet, authentic, is_authentic
from protocols.record import LinkState, PassReport, Presence, StandingLink
from protocols.types import SECOND, Duration, Instant, NodeId

VACATED_ROW = RowKind("vacated/", bytes.decode, RowPolicy.SOFT_STATE)
"""The empty row of a site whose node was revoked or forgotten. Its name follows."""

ISLAND_NODES_MAX = 16
"""Maximum size of a group of nodes that counts as stranded. It bounds the search for that group."""

_ONLY_FOR_SUBCLASSES = (StatementAccepted, PathFound, LivenessHinted, NodeLocated)
"""The other events that a router receives, which do not change its view of the network."""


class NextHop(msgspec.Struct, frozen=True, gc=False):
    """A forwarding decision: send the packet to the neighbour `node`, no earlier than `depart`."""

    node: NodeId
    depart: Instant
    arrive: Instant
    """Predicted arrival at the destination, or only at `node` if a user's rule chose the hop."""
    hop_ns: Duration
    """Time for this one hop: the transmission plus the link's delay."""
    path: tuple[int, ...] = ()
    """The sites from `node` onwards, if a user's rule chose the whole path. Otherwise empty."""


class Routing(msgspec.Struct, frozen=True):
    """A router's decision about one packet."""

    packet: Packet
    """The packet to keep in custody and to send, whose header the router may have changed."""
    hop: NextHop | None
    """The next hop, or None if there is no route at the moment."""
    effects: Sequence[Effect] = ()
    is_searching: bool = False
    """Whether the packet waits for a search, after which `PathFound` has it routed again."""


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
    is_estimate: bool = False
    """Whether no path is known yet, so that the only hop stands for an estimate of the whole."""

    @property
    def arrive(self) -> Instant:
        return self.hops[-1].arrive if self.hops else self.at

    @property
    def travel_ns(self) -> Duration:
        """The total time that the packet spends on links."""
        return sum(hop.arrive - hop.depart for hop in self.hops)

    @property
    def wait_ns(self) -> Duration:
        """The total time for which the packet waits for contacts."""
        return self.arrive - self.at - self.travel_ns

    @property
    def path(self) -> tuple[NodeId, ...]:
        return (self.source, *(hop.node for hop in self.hops))


class OpenPath(NamedTuple):
    """A path from this node on which a packet waits for no contact."""

    addresses: Sequence[NodeId] = ()
    """The address of each node, including both ends, or () if no such path is known."""
    delay_ns: Duration = 0
    searches: Sequence[Effect] = ()
    """The searches to start, after which the path may be known."""


class PlannedPeers(NamedTuple):
    """The sites with which a node has an open contact, and when to ask for them again."""

    sites: Sequence[int]
    until: Instant | None
    """The next time at which the sites may change, or None if they never do."""


class ExchangeWindow(NamedTuple):
    """The present or next period in which requests to a node can be answered."""

    begin: Instant
    """Start of the period. A request that is sent earlier is not answered any sooner."""
    finish: Instant | None = None
    """Time at which the prediction ends, or None if it holds until routes change."""
    wait_ns: Duration = 0
    """Time for which relays must carry a request and its reply, if no path connects both ends."""
    rate_bps: float = math.inf
    """Rate of the slowest planned contact on the path of the replies."""


QueuedBytes: TypeAlias = Callable[[], Mapping[NodeId, int]]
"""A function that returns the number of bytes that a node holds for each neighbour."""


class Router(ABC):
    """The state machine that keeps one node's view of the network and computes routes over it.

    This class updates the `directory` of nodes, and tracks the links that differ from their
    prediction. A subclass predicts the links and finds the routes.
    """

    gossip_hops: ClassVar[int | None] = None
    """Number of hops within which the router needs to know other nodes, or None for all nodes."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.directory = cluster.directory
        """The cluster's directory. Users' scripts read it here, and our machines from `Cluster`."""
        self._me = me = cluster.me
        self._vacated_sites: set[str] = set()
        """The names of the plan's sites whose nodes have been revoked or forgotten."""
        self.plan: ContactPlan | None = None
        """The contact plan without planned outages, or None if there is none, as in a lattice."""
        self._loaded_plan: ContactPlan | None = None
        self.plan_ids = ("", "")
        """The constellation digest and the link policy code by which links are predicted."""
        self._link_states = LinkStates(me, self.contact_end)
        self._thin_links: dict[tuple[NodeId, NodeId], int] | None = None
        self._retired: tuple[RetiredSite, ...] = ()
        self._pass_reports = PassReports(me)
        self.corrections: tuple[Correction, ...] = ()
        """The reported deviations of passes that `corrected_plan` applies."""
        self._node_index: NodeIndex | None = None
        self._overlay: Overlay | None = None
        self._cache = RouteCache()
        self.routes_version = 0
        """A counter that rises with every `RoutesChanged`, for caches outside the router."""
        self.link_load = LinkLoad(self.contact)
        self.unrouted: set[NodeId] = set()
        """Destinations to which the plan had no route for a packet. No decision depends on them.

        A daemon empties the set, and extends the plan if that may help.
        """
        self.liveness: bytes | None = None
        """The bitmap of living satellites from the latest `LivenessHinted`, if there was one."""

    # --- events ---------------------------------------------------------------------------------

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        """Apply an event to the view of the network.

        Returns:
            `RoutesChanged` if routes may now differ, and `Publish` if this node's link state has to
                be gossiped.
        """
        stored: list[Effect] = []
        match event:
            case PlanLoaded() | OutagesChanged():
                self._update_plan(event, now)
            case RetirementsChanged(sites=sites):
                self._retired = sites
            case RosterLoaded(roster=roster):
                self.directory.load_roster(roster)
            case StatementAccepted(author=author, body=Presence() as presence):
                if not self._learn(Member(author, presence, event.issued_at), now):
                    return []
            case StatementAccepted(author=author, body=LinkState() as state):
                return self._links_reported(author, state)
            case StatementAccepted(author=author, body=PassReport() as report):
                return self._passes_reported(author, report, now)
            case VerdictChanged(node=node, verdict=verdict, has_left=has_left):
                self.directory.set_left(node, has_left=has_left)
                return self._verdict_changed(node, verdict)
            case LinkReady() | LinkLost():
                self.directory.on_link(event)
                return self._link_changed(event, now)
            case TrustRevoked(node=node) | NodeForgotten(node=node):
                stored = self._remove_member(node, now)
            case TimerFired():
                return self._forget_ended(now)
            case _:
                self._on_other_event(event)
                return []
        self._node_index = None
        self.corrections = self._pass_reports.corrections(self.directory)
        changed = self._routes_changed()
        return stored + self._review_departures(now) + changed

    def _on_other_event(self, event: Event) -> None:
        """Handle an event that changes no route."""
        if isinstance(event, Started):
            keys = (key for key, _ in event.rows if key.startswith(VACATED_ROW.prefix))
            self._vacated_sites.update(key.removeprefix(VACATED_ROW.prefix) for key in keys)
        else:
            assert isinstance(event, _ONLY_FOR_SUBCLASSES)

    def _remove_member(self, node: NodeId, now: Instant) -> list[Effect]:
        site = self.directory.site(node)
        self.directory.remove(node)
        self._link_states.reported.pop(node, None)
        self._pass_reports.update(node, PassReport(()), now)
        if self.plan is None or site is None:
            return []
        self._vacated_sites.add(self.plan.names[site])
        return [Persist(VACATED_ROW.prefix + self.plan.names[site], b"")]

    def _review_departures(self, now: Instant) -> list[Effect]:
        """Find the nodes at retired sites and their last contacts, and signal any change."""
        if not (self._retired or self.cluster.outages.departures):
            return []
        wired = set(self._link_states.undenied())
        departures = departures_of(self._retired, self.directory, self._loaded_plan, wired)
        return self.cluster.outages.set_departures(departures, now)

    def next_deadline(self) -> Instant | None:
        """Return when the first contact of a failed link ends, or None if no link is down."""
        return min(self._link_states.down.values(), default=None)

    def _verdict_changed(self, node: NodeId, verdict: str) -> list[Effect]:
        """Record a membership verdict. Routes avoid a node that is gone, but not a suspect one."""
        before = self.directory.verdicts.pop(node, "alive")
        if verdict != "alive":
            self.directory.verdicts[node] = verdict
        return self._routes_changed() if "gone" in (before, verdict) else []

    def _links_reported(self, author: NodeId, state: LinkState) -> list[Effect]:
        if author == self._me and state != self._link_states.own:
            return [self._link_states.publish()]  # replace a stale state from before a restart
        if self._link_states.reported.get(author) == state:
            return []
        self._link_states.reported[author] = state
        self.directory.tags.add(author)
        return self._links_changed(author, state.standing)

    def _passes_reported(self, author: NodeId, report: PassReport, now: Instant) -> list[Effect]:
        before = self.corrections
        self._pass_reports.update(author, report, now)
        self.corrections = self._pass_reports.corrections(self.directory)
        return [] if self.corrections == before else self._routes_changed()

    def _learn(self, member: Member, now: Instant) -> bool:
        """Record a node's presence, and return whether it changes the node's details or site."""
        if member.node not in self.directory.members:
            self.directory.grew_at = now
        return self.directory.update(member)

    def _update_plan(self, event: PlanLoaded | OutagesChanged, now: Instant) -> None:
        """Apply the known outages to the contact plan that was loaded last."""
        before = self.plan_ids
        if isinstance(event, PlanLoaded):
            self._loaded_plan = event.plan
            self.plan_ids = (event.plan.sky_digest, event.plan.policy_code)
        if self._loaded_plan is not None:
            self.plan = self.cluster.outages.applied_to(self._loaded_plan)
            self.directory.geometry = PlanGeometry(self.plan)
        if self.plan_ids != before:
            self._link_states.on_new_sky(now)

    def _link_changed(self, event: LinkReady | LinkLost, now: Instant) -> list[Effect]:
        """Record that a link of this node came up or went down, and publish any deviation."""
        is_new = self.directory.tags.add(event.node)
        if self._link_states.on_link(event, now):
            return [self._link_states.publish(), *self._links_changed(event.node)]
        # Even a failed dial can reveal the far end of a link that another node has reported.
        is_revealed = is_new and self._link_states.mentions(event.node)
        return self._links_changed(event.node) if is_revealed else []

    def _forget_ended(self, now: Instant) -> list[Effect]:
        """Stop reporting links as down once their contacts have ended."""
        if not self._link_states.forget_ended(now):
            return []
        return [self._link_states.publish(), *self._routes_changed()]

    def _links_changed(self, node: NodeId, standing: Iterable[StandingLink] = ()) -> list[Effect]:
        """Invalidate routes after a node's links changed.

        The node index is invalidated only if it lacks the node or one of its standing peers.
        """
        if self._node_index is not None:
            ends = (node, *(peer for peer, _ in self.directory.tags.ends(standing)))
            if any(node not in self._node_index.vertex for node in ends):
                self._node_index = None
        return self._routes_changed()

    def _routes_changed(self) -> list[Effect]:
        self._cache.clear()
        self._overlay = None
        self._thin_links = None
        self.routes_version += 1
        return [RoutesChanged()]

    # --- the graph ------------------------------------------------------------------------------

    @property
    def node_index(self) -> NodeIndex:
        """The mapping between nodes and graph vertices.

        It is rebuilt lazily, because a starting mesh delivers many changes at once.
        """
        if self._node_index is None:
            # Ends of standing links need a vertex though their presence may not be known yet.
            states = self._link_states.reported.values()
            peers = self.directory.tags.resolve(
                link.peer for state in states for link in state.standing
            )
            others = sorted({self._me, *self._link_states.standing, *peers})
            members = self.directory.unlisted.values()
            self._node_index = index_roster(self.directory.roster, self.plan, members, others)
        return self._node_index

    @property
    def overlay(self) -> Overlay:
        """The differences between the contact plan and the network, as far as this node knows."""
        if self._overlay is None:
            index = self.node_index
            vertex = index.vertex
            standing = {
                vertex[node]: tuple((vertex[peer], ns) for peer, ns in self._ends(node, links))
                for node, links in sorted(self._link_states.undenied().items())
                if node in vertex
            }
            # A retired node has no contacts, and stays in reach of whoever links to it anyway.
            at = self.cluster.outages.changed_at
            lost = (
                node
                for node in self.directory.gone
                if not self.cluster.outages.is_retired(node, at)
            )
            gone = [vertex[node] for node in lost if node in vertex]
            self._overlay = Overlay(
                absent=index.absent.union(gone),
                dead=frozenset(pairs_of(vertex, self._down_links())),
                standing=standing,
                drained=frozenset(vertex[node] for node in self.directory.drained).difference(gone),
                vacant=index.absent,
            )
        return self._overlay

    def _ends(self, node: NodeId, links: Iterable[StandingLink]) -> list[tuple[NodeId, Duration]]:
        """Return the known peer and the delay of each link of a node that no outage interrupts."""
        ends = () if self._is_out(node) else self.directory.tags.ends(links)
        return [(peer, delay_ns) for peer, delay_ns in ends if not self._is_out(peer)]

    @property
    def thin_links(self) -> Mapping[tuple[NodeId, NodeId], int]:
        """The measured rate of each thin direction of a standing link, by sender and receiver."""
        if self._thin_links is None:
            states = self._link_states.by_node()
            self._thin_links = {
                (node, peer): link.thin_bps
                for node, state in states.items()
                for link in state.standing
                if link.thin_bps
                for peer in self.directory.tagged((link.peer,))
            }
        return self._thin_links

    @property
    def corrected_plan(self) -> ContactPlan | None:
        """The plan that routes follow: `plan`, with the passes as their ends have reported them."""
        if self.plan is None or not self.corrections:
            return self.plan
        return corrected(self.plan, self.corrections, self.node_index.absent)

    @property
    def ruled_plan(self) -> ContactPlan | None:
        """The corrected plan if a user's rule routes on it, and otherwise None."""
        return self.corrected_plan if self.plan and self.plan.routing else None

    @property
    def has_failures(self) -> bool:
        """Whether routes avoid a node that is gone or drained, or a link differs from the plan."""
        return bool(
            self.directory.gone or self.directory.drained or self.corrections or self._down_links()
        )

    def is_reported_down(self, node: NodeId) -> bool:
        """Return whether another node reports that its planned link to `node` has failed."""
        return any(peer == node for _, peer in self._down_links())

    def is_stranded(self, node: NodeId, now: Instant, memory_ns: Duration = 0) -> bool:
        """Return whether a node is on an island: a few nodes that have lost all other neighbours.

        Nobody is left to report such a node as missing. One that is between passes has lost nobody,
        unless a pass over a lost neighbour has ended less than `memory_ns` ago. A group with most
        of the mesh is no island, because it is then this node that is cut off.
        """
        directory = self.directory
        if self.plan is None or directory.site(node) is None:
            return False
        if not (self._vacated_sites or directory.verdicts or self._has_lost_standing_peers(node)):
            return False
        size_max = min(ISLAND_NODES_MAX, len(directory.members) // 2)
        island = [node]
        for member in island:  # This is a breadth-first search, so the list grows.
            for peer in self._future_peers(member, now):
                if peer in island or peer not in directory.members or directory.is_gone(peer):
                    continue
                if peer == self._me or len(island) >= size_max:
                    return False
                island.append(peer)
        has_lost_one = any(self._has_lost_a_peer(each, now, memory_ns) for each in island)
        return has_lost_one and self.gossip_route(node, now) is None

    def nodes_behind(self, relay: NodeId, now: Instant) -> set[NodeId]:
        """Return the members that every path over links and planned contacts reaches by a relay."""
        seen = {self._me, relay}

        def explore(start: NodeId) -> set[NodeId]:
            found = [start]
            for node in found:  # This is a breadth-first search, so the list grows.
                for peer in self._future_peers(node, now):
                    is_member = peer in self.directory.members
                    if peer not in seen and is_member and not self.directory.is_gone(peer):
                        seen.add(peer)
                        found.append(peer)
            return set(found[1:])

        if relay != self._me:
            explore(self._me)
        return explore(relay)

    def _future_peers(self, node: NodeId, now: Instant) -> Iterator[NodeId]:
        """Yield the nodes with which a node has a link now, or a later contact in the plan."""
        yield from self.peers_of(node, now)
        for contact in self._contacts_ending_after(node, now):
            if (peer := self.directory.node_at(contact.peer)) is not None:
                yield peer

    def _has_lost_a_peer(self, node: NodeId, now: Instant, memory_ns: Duration) -> bool:
        """Return whether a node's standing links, or an open or recent contact, lead to nobody."""
        assert self.plan is not None
        for contact in self._contacts_ending_after(node, now - memory_ns):
            peer = self.directory.node_at(contact.peer)
            is_vacated = peer is None and self.plan.names[contact.peer] in self._vacated_sites
            is_gone = peer is not None and self.directory.is_gone(peer)
            if (is_vacated or is_gone) and contact.begin <= now:
                return True
        return self._has_lost_standing_peers(node)

    def _contacts_ending_after(self, node: NodeId, at: Instant) -> Iterable[Contact]:
        site = self.directory.site(node)
        if self.plan is None or site is None:
            return ()
        return self.plan.contacts_of(site).ending_after(at)

    def _has_lost_standing_peers(self, node: NodeId) -> bool:
        """Return whether a node reports standing links, but only to gone nodes or non-members."""
        directory = self.directory
        state = self._link_states.reported.get(node)
        if state is None or not state.standing:
            return False
        members = (n for n, _ in directory.tags.ends(state.standing) if n in directory.members)
        return all(directory.is_gone(peer) and not self._is_out(peer) for peer in members)

    def gossip_route(self, node: NodeId, now: Instant, dead: DeadLinks = ()) -> Prediction | None:
        """Return the fastest path of gossip, which heeds neither drains nor a user's rule."""
        return self.predict(self._me, node, now, dead=dead, through_drained=True)

    def is_behind_drain(self, node: NodeId, now: Instant) -> bool:
        """Return whether a node has no route now, but would have one if every drain ended."""
        if not self.directory.drained or self.predict(self._me, node, now):
            return False
        return self.predict(self._me, node, now, through_drained=True) is not None

    def _down_links(self) -> list[tuple[NodeId, NodeId]]:
        """Return the planned links that are reported down, each as (reporting node, its peer)."""
        states = self._link_states.by_node()
        tagged = self.directory.tagged
        return [(node, peer) for node, state in states.items() for peer in tagged(state.down)]

    def _is_out(self, node: NodeId) -> bool:
        """Return whether routes currently avoid all links of a node, for a planned outage."""
        outages = self.cluster.outages
        return node in outages.schedules and outages.is_avoided(node, outages.changed_at)

    # --- nodes and links ------------------------------------------------------------------------

    @property
    def plan_end(self) -> Instant | None:
        """The time after which no contact is known, or None if predictions have no such limit."""
        return None if self.plan is None else self.plan.end

    @property
    def has_lasers(self) -> bool:
        """Whether satellites may link to each other, which only the link policy `none` forbids."""
        _, policy_code = self.plan_ids
        return not policy_code.startswith("none;")

    @property
    def is_booked_only(self) -> bool:
        """Whether this node is at a ground station that links only during booked passes."""
        plan = self._loaded_plan
        site = self.directory.site(self._me)
        return plan is not None and site is not None and plan.names[site] in plan.booked.stations

    def booked_spans(self, peer: int) -> Sequence[tuple[Instant, Instant]]:
        """Return the times for which this node's passes with a site are booked, if any are."""
        plan = self._loaded_plan
        site = self.directory.site(self._me) if plan and plan.booked.stations else None
        return () if plan is None or site is None else plan.booked_spans(site, peer) or ()

    def is_mine(self, destination: NodeId) -> bool:
        """Return whether packets with this destination are delivered at this node."""
        return destination == self._me

    def address_of(self, node: NodeId) -> NodeId:
        """Return the name of a node in paths and in a packet's dead links."""
        return node

    def node_of(self, address: NodeId) -> NodeId:
        """Return the id of the known node that has an address, or else the address itself."""
        return address

    def takes_notices(self, packet: Packet) -> bool:
        """Return whether a packet's source is known, and so gets `Backlog` notices."""
        return self.directory.knows(packet.source)

    @property
    def is_transit(self) -> bool:
        """Whether this node passes on the gossip of other nodes over its planned links."""
        return True

    @property
    def missing_neighbours(self) -> tuple[NodeId, ...]:
        """The neighbours whose link is down although their planned contact is still open."""
        return tuple(
            sorted(
                {*self._link_states.down, *self.directory.tagged(self._pass_reports.own_missing)}
            )
        )

    @abstractmethod
    def contact(self, node: NodeId, now: Instant) -> Contact | None:
        """Return the planned contact with a neighbour that is open at `now`, or None."""

    @abstractmethod
    def planned_peers(self, now: Instant) -> PlannedPeers:
        """Return the sites to which this node should have links at `now`."""

    @abstractmethod
    def light_time_ns(self, source: NodeId, destination: NodeId, at: Instant) -> Duration | None:
        """Return the straight-line light time between two nodes, or None if one has no site."""

    @abstractmethod
    def peers_of(self, node: NodeId, now: Instant) -> list[NodeId]:
        """Return the known nodes to which a node reports a standing link or has an open contact.

        Outside a lattice this includes a peer that denies the link, although no route uses it.
        """

    @abstractmethod
    def check_neighbour(self, plan_ids: tuple[str, str]) -> None:
        """Check that packets can be exchanged with a neighbour.

        Args:
            plan_ids: The constellation digest and the link policy code in the neighbour's hello.

        Raises:
            ProtocolError: The link must be refused.
        """

    def own_contacts(self) -> ContactList:
        """Return this node's contacts in order of their start, if they are listed in advance."""
        return NO_CONTACTS

    def contacts_with(self, node: NodeId) -> ContactList:
        """Return those of `own_contacts` that lead to one node."""
        return NO_CONTACTS

    def byte_times_ns(self, node: NodeId, now: Instant) -> tuple[float, float]:
        """Return the time of one byte to a neighbour and from it, or 0 if it is not known."""
        contact = self.contact(node, now)
        site = self.directory.site(self._me)
        if contact is None or site is None:
            return self.measured_byte_times_ns(node)
        back_bps = self.cluster.geometry.rate_bps(contact.peer, site, now)
        return 8 * SECOND / contact.rate_bps, 8 * SECOND / back_bps

    def measured_byte_times_ns(self, node: NodeId) -> tuple[float, float]:
        """Return the same for a standing link, with 0 for each direction that is not thin."""
        if node not in self._link_states.standing or not self.thin_links:
            return 0.0, 0.0
        there_bps = self.thin_links.get((self._me, node), math.inf)
        back_bps = self.thin_links.get((node, self._me), math.inf)
        return 8 * SECOND / there_bps, 8 * SECOND / back_bps

    def contact_end(self, node: NodeId, now: Instant) -> Instant | None:
        """Return when the current contact with a neighbour ends, or None if none is open."""
        contact = self.contact(node, now)
        return contact.finish if contact else None

    # --- packets --------------------------------------------------------------------------------

    def complete_header(self, packet: Packet) -> Packet:
        """Add what relays need to a new packet of this node, while its payload is plain text."""
        return packet

    def seal(self, packet: Packet, authenticator: Authenticator) -> Packet:
        """Authenticate a packet of this node that has a complete header and stays plain text."""
        return authentic(packet, authenticator)

    def is_genuine(self, packet: Packet, authenticator: Authenticator) -> bool:
        """Return whether a packet to or from this node was sealed by the source that it names."""
        return is_authentic(packet, self._me, authenticator)

    @abstractmethod
    def route(self, packet: Packet, now: Instant, queued: QueuedBytes) -> Routing:
        """Decide where a packet in this node's custody goes next.

        Raises:
            InputError: The packet must be dropped, and its source told the error's code.
        """

    @abstractmethod
    def learn_from(self, packet: Packet, now: Instant) -> tuple[list[Effect], list[Effect]]:
        """Take note of a packet that ends at this node, because it is delivered or dropped.

        Returns:
            The effects that must precede the delivery, and the writes that may follow it.
        """

    @abstractmethod
    def best_relay(
        self, nodes: Iterable[NodeId], destination: NodeId, at: Instant
    ) -> NodeId | None:
        """Return the neighbour to which a waiting packet is passed when this node shuts down.

        The result is one of `nodes`, or None if none of them is known to have a route.
        """

    # --- routes ---------------------------------------------------------------------------------

    @abstractmethod
    def next_hop(
        self, destination: NodeId, now: Instant, dead: DeadLinks = (), size_bytes: int = 0
    ) -> NextHop | None:
        """Return the first hop of the best route to `destination`, or None if none.

        Args:
            dead: Links that the packet has found dead, which the route must avoid.
            size_bytes: Size of the packet. Only contacts that last long enough to send it are used.
        """

    @abstractmethod
    def predict(
        self,
        source: NodeId,
        destination: NodeId,
        at: Instant,
        size_bytes: int = 0,
        dead: DeadLinks = (),
        *,
        through_drained: bool = False,
    ) -> Prediction | None:
        """Predict the path of a packet between any two known nodes, for a departure at `at`.

        The call never changes the router's decisions, so it may be made between events.

        Args:
            size_bytes: Adds the transmission time of this many bytes. With 0, the prediction is for
                the first bit.
            dead: Further links to avoid.
            through_drained: Lets the path cross drained nodes. Gossip does, but packets do not.

        Returns:
            None if either node is unknown or no path exists.
        """

    @abstractmethod
    def open_path(
        self, destination: NodeId, now: Instant, dead: DeadLinks, size_bytes: int
    ) -> OpenPath:
        """Return the path of a new packet that avoids some links, unless a user's rule applies."""

    def transfer_arrival(
        self, source: NodeId, destination: NodeId, at: Instant, size_bytes: int
    ) -> Instant | None:
        """Predict when the last byte of a transfer that is ready at `at` reaches its destination.

        The transfer continues over as many contacts as it needs. Like `predict`, the call never
        changes the router's decisions. A router that knows no future contacts predicts only the
        delay of the path.

        Args:
            size_bytes: Size of the transfer, or 0 for a message.

        Returns:
            None if either node is unknown, or if the known contacts cannot carry the transfer.
        """
        path = self.predict(source, destination, at)
        return None if path is None else path.arrive

    def round_trip(self, destination: NodeId, at: Instant) -> tuple[Prediction, Prediction] | None:
        """Predict the path to `destination` and that of an immediate reply.

        Returns:
            The outbound and the return prediction, or None if either path does not exist.
        """
        there = self.predict(self._me, destination, at)
        back = self.predict(destination, self._me, there.arrive) if there else None
        return (there, back) if there and back else None

    def exchange_window(self, node: NodeId, now: Instant) -> ExchangeWindow:
        """Predict when this node can next exchange requests and replies with another.

        Only a predicted gap postpones the window. It is open if no route is known at all, so that
        the caller's timeouts run. Like `predict`, the call never changes the router's decisions.
        """
        return ExchangeWindow(now)

    def signals_new_route(self, node: NodeId) -> bool:
        """Return whether a node without a route can gain one only with a `RoutesChanged`.

        If so, whatever waits for that route need not poll.
        """
        return False

    def needs_longer_plan(self, node: NodeId, now: Instant) -> bool:
        """Return whether the plan has no round trip to a live node, even if no link had failed."""
        return False

    def is_gap_planned(self, node: NodeId, at: Instant) -> bool:
        """Return whether a node that is out of contact at `at` would be so without any failure."""
        return True

    def predicts_gap(self, node: NodeId, at: Instant) -> bool:
        """Return whether a node is out of contact at `at` if nothing fails or is out of service."""
        return False

    def is_intermittent(self, node: NodeId, now: Instant) -> bool:
        """Return whether passes connect this node and another, so that silence proves little.

        That is so if `predicts_gap` holds at some time within `PASS_HORIZON_NS` of `now`.
        """
        return False

    def awaits_pass(self, node: NodeId, now: Instant) -> bool:
        """Return whether a node is intermittent and has not been declared gone."""
        return not self.directory.is_gone(node) and self.is_intermittent(node, now)

    def is_missing(self, node: NodeId, now: Instant) -> bool:
        """Return whether a node that is out of contact is in a predicted pass, which may resume."""
        return not self.predicts_gap(node, now) and self.awaits_pass(node, now)

    def has_gaps(self, now: Instant) -> bool:
        """Return whether any live node is out of contact at one of a few times in the plan."""
        return False

    @abstractmethod
    def is_reachable(
        self, node: NodeId, now: Instant, tolerance: Tolerance, *, through_drained: bool = False
    ) -> bool:
        """Return whether a node has a route whose waits for contacts do not add up to a gap.

        Args:
            through_drained: Asks about the `gossip_route`, which may cross drained nodes.
        """

    def standing_delay_ns(self, node: NodeId) -> Duration:
        """Return the measured one-way delay of the standing link to a neighbour, or 0 if none."""
        link = self._link_states.standing.get(node)
        return 0 if link is None else link.delay_ns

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
        return TableRequest(self._me, self.corrected_plan, self.overlay, self.node_index.vertex)

    @abstractmethod
    def first_hop_to(self, node: NodeId, now: Instant) -> NodeId | None:
        """Return the neighbour through which the best route to `node` leads.

        The result is None if `node` is this node or is unreachable.
        """

    @abstractmethod
    def delays_from(self, node: NodeId, now: Instant) -> Delays:
        """Return the one-way delay from `node` to every reachable node, cached for this tick.

        The mapping is empty if `node` is unknown or gone.
        """

    @abstractmethod
    def peek_delays_from(self, node: NodeId, at: Instant) -> Delays:
        """Return the delays like `delays_from`, but without using or filling the search cache.

        Use this outside event handling. A cached tree would be reused by later events, whereas a
        replay, which lacks this call, would search from another instant and diverge.
        """
