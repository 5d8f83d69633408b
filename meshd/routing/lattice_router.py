"""The router of a node in a lattice, which has no contact plan and no list of all nodes.

The source of a packet writes the whole path into it, and relays follow that path without searching.
A relay that lacks the next link adds its missing links to the packet and finds a new path from
there (local repair). Paths within the neighbourhood come from `neighbourhood.py`. All others come
from `path_cache.py`, or from a search that the driver runs for the node (`FindPath`).

Paths consist of addresses. The address of a node is its site address, such as "@1234", or its id if
it has no site. `docs/design/million.md` explains the design.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache, partial
from itertools import accumulate
from typing import NamedTuple

import msgspec

from meshd.cluster.cluster import Cluster
from meshd.cluster.directory import LatticeDirectory
from meshd.cluster.tolerances import Tolerance
from meshd.core import (
    Effect,
    Event,
    FindPath,
    LinkLost,
    LinkReady,
    LivenessHinted,
    NodeLocated,
    OutagesChanged,
    PathFound,
    PresenceCarried,
    Started,
    StatementAccepted,
    TimerFired,
)
from meshd.orbits.contacts.plan import Contact
from meshd.orbits.lattice import Lattice
from meshd.orbits.lattice.lattice import light_times_ns
from meshd.routing.earliest_arrival import transmission_ns
from meshd.routing.known_links import KnownLinks
from meshd.routing.neighbourhood import (
    KnownDelays,
    LazyTree,
    estimated_delay_ns,
    estimated_delays_ns,
)
from meshd.routing.own_contacts import OwnContacts
from meshd.routing.path_cache import KnownPath, PathCache, without_loops
from meshd.routing.peer_lookups import PeerLookups
from meshd.routing.route_cache import NOWHERE, TREE_TICK_NS, TREES_MAX, DeadLinks, Delays
from meshd.routing.router import (
    NextHop,
    OpenPath,
    PlannedPeers,
    PredictedHop,
    Prediction,
    QueuedBytes,
    Router,
    Routing,
)
from protocols.bounds import ROUTED_HOP_LIMIT_MAX
from protocols.errors import InputError, ProtocolError
from protocols.forward import (
    Authenticator,
    Packet,
    RoutedPacket,
    addressed_site,
    covered,
    site_address,
    with_dead_links,
)
from protocols.priority import Priority
from protocols.record import Presence, Record, Signer, Verifier
from protocols.tag import tag_of
from protocols.types import MINUTE, Duration, Instant, NodeId

NEIGHBOURHOOD_HOPS = 4
"""Number of hops over which a node in a lattice gossips, which reach about 95 nodes."""

RETURN_PATH_NS = MINUTE
"""Longest time for which the reversed path of a received packet is used to reach its source."""

CARRIED_PRESENCE_BYTES_MAX = 4_096
"""Maximum size of a presence that packets carry. A presence with a certificate has about 700."""

STATION_LINKS = 4
"""Number of links below which a ground station looks up further satellites in its sky."""

SNAPSHOTS_MAX = 6
"""Number of ticks whose neighbourhood is cached. Leases are timed by the routes of later ticks."""


class SourceKeys(NamedTuple):
    """The means by which a node proves who it is to a node that has never heard of it."""

    signer: Signer
    verifier: Verifier
    presence: Callable[[], tuple[Record, ...]]
    """A function that returns the node's own signed presence as a 1-tuple, or () if it has none."""


class _Snapshot(NamedTuple):
    """The neighbourhood during one tick, and what has been computed from it so far."""

    links: KnownLinks
    trees: dict[tuple[NodeId, DeadLinks, frozenset[NodeId]], LazyTree]
    delays: dict[NodeId, Delays]


class LatticeRouter(Router):
    """A router that uses source routing with local repair over the links of a `Lattice`.

    Its queries never search the lattice. For a far node to which it knows no path, they return an
    estimate from the distance.

    Args:
        cluster: The node's view of its mesh, which must have a `LatticeDirectory`.
    """

    gossip_hops = NEIGHBOURHOOD_HOPS
    directory: LatticeDirectory

    def __init__(self, cluster: Cluster, lattice: Lattice, keys: SourceKeys) -> None:
        assert isinstance(cluster.directory, LatticeDirectory)
        super().__init__(cluster)
        me = cluster.me
        self.lattice = lattice
        self.plan_ids = _plan_ids(lattice)
        self._keys = keys
        self._site = self.directory.site(me)
        self._address = me if self._site is None else site_address(self._site)
        self._contacts = None if self._site is None else OwnContacts(lattice, self._site)
        self._ready: dict[NodeId, Duration] = {}
        """The neighbours that have a usable link, each with the link's measured delay."""
        self._linked: dict[NodeId, Duration] = {}
        """The same, including the links that routes avoid because of a planned outage."""
        self._light_times: dict[NodeId, tuple[Instant, Duration]] = {}
        """The light time to each of those neighbours, with the tick for which it was computed."""
        self.node_sites = self.directory.node_sites
        self.paths = PathCache(cluster.pace)
        self._snapshots: dict[Instant, _Snapshot] = {}
        self._peeked: dict[Instant, _Snapshot] = {}
        """The snapshots of `peek_delays_from`, which the handling of events never reads."""
        self._lookups = PeerLookups(me, cluster.pace)
        self._unknown_peers: frozenset[int] = frozenset()
        self._peers_change_at: Instant | None = None

    # --- events ---------------------------------------------------------------------------------

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        effects: list[Effect] = []
        match event:
            case Started(rows=rows):
                self.node_sites.restore(rows)
            case StatementAccepted(author=author, body=Presence()) if (
                author in self._ready or author in self.directory.drained
            ):
                self.paths.forget_failures()
            case PathFound():
                self.paths.end_search(event, now)
            case LivenessHinted(alive=alive):
                self.liveness = alive
            case NodeLocated(node=node, site=site):
                self.node_sites.learn(tag_of(node), site, is_first_hand=True)
                effects = self.node_sites.store([tag_of(node)])
            case LinkReady() | LinkLost():
                self.directory.on_link(event)
                self._on_link(event, now)
            case OutagesChanged():
                self._update_ready(now)
                self.paths.forget_failures()
            case TimerFired():
                effects = self._look_up_peers(now)
        return [*super().handle(event, now), *effects]

    def next_deadline(self) -> Instant | None:
        times = (super().next_deadline(), self._lookups.due_at, self._peers_change_at)
        return min((at for at in times if at is not None), default=None)

    def _on_link(self, event: LinkReady | LinkLost, now: Instant) -> None:
        before = len(self._ready)
        if isinstance(event, LinkReady):
            self._linked[event.node] = event.delay_ns
            self.paths.forget_failures()
        else:
            self._linked.pop(event.node, None)
            self._light_times.pop(event.node, None)
            if event.node in self._link_states.standing:
                self.paths.forget_through(self.address_of(event.node))
        self._update_ready(now)
        self._snapshots = {}
        self._peeked = {}
        if self._ready and (not before or len(self._ready) < before):
            self._lookups.hurry(now)

    def _update_ready(self, now: Instant) -> None:
        linked = self._linked.items()
        self._ready = {node: ns for node, ns in linked if not self._is_interrupted(node, now)}

    def _is_interrupted(self, peer: NodeId | None, now: Instant) -> bool:
        """Return whether a planned outage rules out this node's link to `peer`."""
        if not self.cluster.outages.schedules:
            return False
        site = (
            None
            if peer is None or peer in self._link_states.standing
            else self.directory.site(peer)
        )
        by_laser = self.is_transit and site is not None and not self.lattice.is_station(site)
        ends = (self._me,) if peer is None else (self._me, peer)
        return any(self.cluster.outages.is_avoided(end, now, by_laser=by_laser) for end in ends)

    def _look_up_peers(self, now: Instant) -> list[Effect]:
        """Look up the satellites that this node should have a link to but does not know.

        A station needs only a few of the hundreds in its sky, and tries one at a time.
        """
        peers, until = self.planned_peers(now)
        satellites = (site for site in peers if not self.lattice.is_station(site))
        unknown = [site for site in satellites if self.directory.node_at(site) is None]
        due_at = self._lookups.due_at
        is_due = due_at is not None and due_at <= now
        if self.is_transit:
            if not (is_due or self._unknown_peers.issuperset(unknown)):
                self._lookups.hurry(now)
            self._unknown_peers = frozenset(unknown)
            self._peers_change_at = until
        elif unknown and len(self._ready) < STATION_LINKS:
            unknown = [unknown[now // TREE_TICK_NS % len(unknown)]]
        else:
            unknown = []
        return self._lookups.send(unknown if self._ready else (), now) if is_due else []

    def _routes_changed(self) -> list[Effect]:
        self._snapshots = {}
        self._peeked = {}
        return super()._routes_changed()

    # --- nodes and sites ------------------------------------------------------------------------

    def is_mine(self, destination: NodeId) -> bool:
        return destination in (self._me, self._address)

    @property
    def is_transit(self) -> bool:
        """Whether this node is no ground station, which would join hundreds of neighbourhoods."""
        return self._site is None or not self.lattice.is_station(self._site)

    def address_of(self, node: NodeId) -> NodeId:
        site = self.directory.site(node)
        return node if site is None else site_address(site)

    def node_of(self, address: NodeId) -> NodeId:
        if address == self._address:
            return self._me
        site = addressed_site(address)
        return address if site is None else self.directory.node_at(site) or address

    def takes_notices(self, packet: Packet) -> bool:
        """Look at the presence in the packet, because its source is usually unknown here."""
        carried = packet.presence if isinstance(packet, RoutedPacket) else None
        return carried is not None

    def contact(self, node: NodeId, now: Instant) -> Contact | None:
        peer = None if self._is_interrupted(node, now) else self.directory.site(node)
        return None if self._contacts is None or peer is None else self._contacts.contact(peer, now)

    def planned_peers(self, now: Instant) -> PlannedPeers:
        if self._contacts is None:
            return PlannedPeers((), None)
        peers = self._contacts.peers(now)
        if not self.cluster.outages.schedules:
            return peers
        node_at = self.directory.node_at
        sites = [site for site in peers.sites if not self._is_interrupted(node_at(site), now)]
        return PlannedPeers(sites, peers.until)

    def light_time_ns(self, source: NodeId, destination: NodeId, at: Instant) -> Duration | None:
        a = self.directory.site(source)
        b = self.directory.site(destination)
        if a is None or b is None:
            return None
        if self._me not in (source, destination):
            return self.lattice.light_time_ns(a, b, at)
        tick = at - at % TREE_TICK_NS
        peer = destination if source == self._me else source
        known = self._light_times.get(peer)
        if known is None or known[0] != tick:
            known = tick, self.lattice.light_time_ns(a, b, tick)
            if peer in self._ready:
                self._light_times[peer] = known
        return known[1]

    def peers_of(self, node: NodeId, now: Instant) -> list[NodeId]:
        return sorted(self._snapshot_at(now).links.leaving(node))

    def check_neighbour(self, plan_ids: tuple[str, str]) -> None:
        if plan_ids != self.plan_ids:
            raise ProtocolError(
                "lattice-mismatch",
                "a daemon in a lattice links only to daemons that number its sites alike: start "
                "both with the same --constellation, --stations and --link",
            )

    # --- packets --------------------------------------------------------------------------------

    def complete_header(self, packet: Packet) -> Packet:
        """Turn a packet into a `RoutedPacket` that has no path yet."""
        is_data = packet.priority is Priority.BULK
        ends = self._me, packet.destination
        records = self._keys.presence()
        presence = (each for each in records if len(each.statement) <= CARRIED_PRESENCE_BYTES_MAX)
        fields = msgspec.structs.asdict(packet)
        fields["hop_limit"] = ROUTED_HOP_LIMIT_MAX
        return RoutedPacket(
            **fields,
            route=(self._address,),
            target=self.address_of(packet.destination),
            presence=next(presence, None),
            glue=() if is_data else self.node_sites.glue_for(packet.payload, ends),
        )

    def seal(self, packet: Packet, authenticator: Authenticator) -> Packet:
        """Authenticate a packet. One to a site address is signed, as it has no key to share."""
        if addressed_site(packet.destination) is None:
            return super().seal(packet, authenticator)
        return msgspec.structs.replace(packet, signature=self._keys.signer(covered(packet)))

    def is_genuine(self, packet: Packet, authenticator: Authenticator) -> bool:
        if isinstance(packet, RoutedPacket) and addressed_site(packet.destination) is not None:
            return self._keys.verifier(packet.source, covered(packet), packet.signature)
        return super().is_genuine(packet, authenticator)

    def route(self, packet: Packet, now: Instant, queued: QueuedBytes) -> Routing:
        """Follow the path in a packet, or give the packet a new path if its next link is down."""
        here = len(packet.hops) - 1
        if not isinstance(packet, RoutedPacket) or len(packet.route) <= here:
            raise InputError("no-route", "a packet without a path cannot cross a lattice")
        if self.is_mine(packet.target):
            raise InputError("unknown-node", f"{packet.destination} is not at this site any more")
        dead = tuple((self.address_of(a), self.address_of(b)) for a, b in packet.dead)
        for address in packet.route[here + 1 : here + 2]:
            if self.directory.drained and self._crosses_drained(packet.route[here : here + 3]):
                break
            if self.node_of(address) in self._ready and (self._address, address) not in dead:
                if dead != packet.dead:
                    packet = msgspec.structs.replace(packet, dead=dead)
                return Routing(packet, self._hop_to(address, len(packet.payload), now))
        routing = self._repair(msgspec.structs.replace(packet, dead=dead), now)
        if here == 0 and packet.durable:  # its sender needs the site again after a restart
            writes = self.node_sites.store([tag_of(packet.destination)])
            return msgspec.structs.replace(routing, effects=[*routing.effects, *writes])
        return routing

    def open_path(
        self, destination: NodeId, now: Instant, dead: DeadLinks, size_bytes: int
    ) -> OpenPath:
        addresses, searches = self._path_to(self.address_of(destination), dead, now)
        if not addresses:
            return OpenPath(searches=searches or ())
        return OpenPath(addresses, self._delays_along(addresses, now)[-1])

    def _path_to(
        self, target: NodeId, dead: DeadLinks, now: Instant
    ) -> tuple[Sequence[NodeId], list[Effect] | None]:
        """Return the path to an address, or () and the effects of the search that may find it.

        The effects are None if no search is under way.
        """
        if near := self._near_path(self._me, target, now, dead):
            return [self.address_of(node) for node in near], None
        addresses = self._cached_path(target, dead, now)
        if addresses is None or (addresses and self.node_of(addresses[1]) not in self._ready):
            return (), self._search(target, dead, now)
        return addresses, None

    def _cached_path(self, target: NodeId, dead: DeadLinks, at: Instant) -> Sequence[NodeId] | None:
        """Look a path up like `PathCache.get`, but disregard one whose relay has been drained."""
        path = self.paths.get((target, dead), at)
        return None if path and self.directory.drained and self._crosses_drained(path) else path

    def _crosses_drained(self, addresses: Sequence[NodeId]) -> bool:
        return not self.directory.drained.isdisjoint(map(self.node_of, addresses[1:-1]))

    def _repair(self, packet: RoutedPacket, now: Instant) -> Routing:
        """Replace the rest of a packet's path, or request the search that this needs."""
        addresses, searches = self._path_to(packet.target, packet.dead, now)
        if searches is not None:
            return Routing(packet, None, searches, is_searching=True)
        if not addresses:
            if addressed_site(packet.destination) is not None:  # probably nobody is there
                name = self.directory.name_of(packet.target)
                raise InputError("no-route", f"no path leads to {name}")
            return Routing(packet, None)
        here = len(packet.hops) - 1
        route = (*packet.route[:here], *addresses)[: ROUTED_HOP_LIMIT_MAX + 1]
        repaired = with_dead_links(
            msgspec.structs.replace(packet, route=route), self._missing_links(packet, now)
        )
        return Routing(repaired, self._hop_to(addresses[1], len(packet.payload), now))

    def _missing_links(self, packet: RoutedPacket, now: Instant) -> DeadLinks:
        """Return the links of this satellite that are down, and that a packet does not list yet.

        They include the link that the packet should have taken, which a clock that is wrong may not
        show as planned, and the links to drained relays. A station lists none, because no path
        leads back through it.
        """
        if not self.is_transit:
            return ()
        sites = self.planned_peers(now).sites
        peers = (site_address(site) for site in sites if not self.lattice.is_station(site))
        target = [packet.target] if addressed_site(packet.target) in sites else []
        here = len(packet.hops) - 1
        addresses = dict.fromkeys((*peers, *target, *packet.route[here + 1 : here + 2]))
        usable = self._ready.keys() - (self.directory.drained - {self.node_of(packet.target)})
        links = ((self._address, a) for a in addresses if self.node_of(a) not in usable)
        return tuple(link for link in links if link not in packet.dead)

    def _search(self, address: NodeId, dead: DeadLinks, now: Instant) -> list[Effect] | None:
        """Request a path unless that is done already. Return None if none can exist."""
        target = self.directory.site(address)
        exits = self._sites_of(node for node in self._ready if node in self.directory.members)
        if self._site is None or target is None or target == self._site or not exits:
            return None
        number = self.paths.begin_search((address, dead))
        if number is None:
            return []
        pairs = map(self._sites_of, (*dead, *self._down_links()))
        links = sorted({(min(pair), max(pair)) for pair in pairs if len(set(pair)) == 2})
        drained = self.directory.drained - {self._me, self.node_of(address)}
        gone = self._sites_of(drained.union(self._gone()))
        return [FindPath(number, self._site, target, now, tuple(links), gone, exits, self.liveness)]

    def _sites_of(self, nodes: Iterable[NodeId]) -> tuple[int, ...]:
        return tuple(sorted(site for site in map(self.directory.site, nodes) if site is not None))

    def _hop_to(self, address: NodeId, size_bytes: int, now: Instant) -> NextHop:
        """Return the hop to a neighbour that has a ready link. It arrives at that neighbour."""
        node = self.node_of(address)
        contact = None if node in self._link_states.standing else self.contact(node, now)
        hop_ns = self._ready[node]
        if contact is not None:
            hop_ns = self.light_time_ns(self._me, node, now) or 0
            hop_ns += transmission_ns(size_bytes, contact.rate_bps)
        return NextHop(node, now, now + hop_ns, hop_ns)

    def learn_from(self, packet: Packet, now: Instant) -> tuple[list[Effect], list[Effect]]:
        """Learn the path back to a packet's source, and what its header says about other nodes.

        A relay cannot check a header, so it learns only what it needs to report the packet's loss.
        """
        if not isinstance(packet, RoutedPacket) or packet.source == self._me or not packet.route:
            return [], []
        is_checked = self.is_mine(packet.destination) and self._me == packet.hops[-1].node
        source = tag_of(packet.source)
        if (site := addressed_site(packet.route[0])) is not None:
            self.node_sites.learn(source, site, is_first_hand=is_checked)
        self._learn_path(packet, now)
        if not is_checked:
            return [], []
        for glue in packet.glue:
            self.node_sites.learn(glue.node, glue.site, is_first_hand=False)
        writes = self.node_sites.store([source, *(glue.node for glue in packet.glue)])
        if packet.presence is None:
            return [], writes
        return [PresenceCarried(packet.source, packet.presence)], writes

    def _learn_path(self, packet: RoutedPacket, now: Instant) -> None:
        visited = (*packet.route[: len(packet.hops) - 1], self._address)
        back = without_loops(visited)[::-1]
        key = (packet.route[0], ())
        if len(back) < 2 or self.paths.get(key, now) == back:
            return
        until = now + self.cluster.pace.stretch(RETURN_PATH_NS)
        sites = [site for site in map(self.directory.site, back) if site is not None]
        ends_at = self.lattice.path_until(sites, now, now + RETURN_PATH_NS)
        if now < ends_at < now + RETURN_PATH_NS:  # a path over a standing link seems ended already
            until = ends_at
        self.paths.put(key, KnownPath(back, until))
        for hop, address in zip(packet.hops, visited, strict=False):
            if (site := addressed_site(address)) is not None:
                self.node_sites.learn(tag_of(hop.node), site, is_first_hand=False)

    def best_relay(
        self, nodes: Iterable[NodeId], destination: NodeId, at: Instant
    ) -> NodeId | None:
        """Return None, because a packet in a lattice never waits for a neighbour's contact."""
        return None

    # --- the neighbourhood ----------------------------------------------------------------------

    def _gone(self) -> list[NodeId]:
        """Return the nodes that no path may enter, because they are dead or have an outage."""
        out = [
            node
            for node in self.cluster.outages.schedules
            if node != self._me and self._is_out(node)
        ]
        return out + self.directory.gone

    def _snapshot_at(self, at: Instant) -> _Snapshot:
        """Return the usable links between known nodes at the start of the tick that holds `at`."""
        tick = at - at % TREE_TICK_NS
        if (known := self._snapshots.get(tick)) is not None:
            return known
        ends = self.directory.tags.ends
        undenied = self._link_states.undenied()
        links = KnownLinks(
            self.lattice,
            tick,
            self.directory.occupants(),
            down=frozenset(self._down_links()),
            standing={node: dict(ends(links)) for node, links in undenied.items()},
            gone=frozenset(self._gone()),
            me=self._me,
            ready=frozenset(self._ready),
            own_standing={peer: link.delay_ns for peer, link in self._link_states.standing.items()},
        )
        if len(self._snapshots) >= SNAPSHOTS_MAX:
            del self._snapshots[next(iter(self._snapshots))]
        snapshot = self._snapshots[tick] = _Snapshot(links, {}, {})
        return snapshot

    def _tree(
        self, root: NodeId, at: Instant, dead: DeadLinks = (), *, through_drained: bool = False
    ) -> LazyTree:
        snapshot = self._snapshot_at(at)
        drained = frozenset() if through_drained else self.directory.drained
        tree = snapshot.trees.get((root, dead, drained))
        if tree is None:
            avoided = {(self.node_of(a), self.node_of(b)) for a, b in dead}
            leaves = drained.union(snapshot.links.occupants.stations)
            tree = LazyTree(snapshot.links, root, leaves, avoided)
            if len(snapshot.trees) < TREES_MAX:
                snapshot.trees[root, dead, drained] = tree
        return tree

    def _near_path(
        self,
        source: NodeId,
        target: NodeId,
        at: Instant,
        dead: DeadLinks,
        *,
        through_drained: bool = False,
    ) -> list[NodeId]:
        """Return the best path that crosses only known nodes, or [] if there is none."""
        node = self.node_of(target)
        if node not in self.directory.members and node not in self._ready and node != self._me:
            return []
        return self._tree(source, at, dead, through_drained=through_drained).path_to(node)

    # --- routes ---------------------------------------------------------------------------------

    def next_hop(
        self, destination: NodeId, now: Instant, dead: DeadLinks = (), size_bytes: int = 0
    ) -> NextHop | None:
        """Return the first hop of the predicted path. That of an estimate is the destination."""
        path = self._near_path(self._me, destination, now, dead)
        if len(path) > 1:
            tree = self._tree(self._me, now, dead)
            return NextHop(path[1], now, now + tree[path[-1]].delay_ns, tree[path[1]].delay_ns)
        delay_ns = self._estimate_ns(self._me, now, destination)
        if delay_ns is None and self._known_path(self._me, destination, now):
            delay_ns = 0  # a far node without a site, which has just sent a packet
        return None if delay_ns is None else NextHop(destination, now, now + delay_ns, delay_ns)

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
        """Predict a path from the neighbourhood or the cache, or else estimate its delay.

        Transmission times are left out. Only a path in the neighbourhood can avoid `dead` links.
        """
        if near := self._near_path(source, destination, at, dead, through_drained=through_drained):
            tree = self._tree(source, at, dead, through_drained=through_drained)
            return _prediction(near, [tree[node].delay_ns for node in near], at)
        if dead:
            return None
        if known := self._known_path(source, destination, at):
            nodes = [source, *map(self.node_of, known[1:-1]), destination]
            return _prediction(nodes, self._delays_along(known, at), at)
        delay_ns = self._estimate_ns(source, at, destination)
        if delay_ns is None:
            return None
        hop = PredictedHop(destination, at, at + delay_ns)
        return Prediction(at, source, (hop,), is_estimate=True)

    def _known_path(self, source: NodeId, destination: NodeId, at: Instant) -> Sequence[NodeId]:
        """Return the addresses on the cached path between this node and another, or ()."""
        other = destination if source == self._me else source
        if self._me not in (source, destination) or self.directory.is_gone(other):
            return ()
        path = self._cached_path(self.address_of(other), (), at) or ()
        return path if source == self._me else path[::-1]

    def _delays_along(self, path: Sequence[NodeId], at: Instant) -> list[Duration]:
        """Return the light time from the start of a path to each of its addresses."""
        sites = [self.directory.site(address) for address in path]
        placed = [site for site in sites if site is not None]
        hops_ns = iter([0, *light_times_ns(self.lattice.hop_lengths_km(placed, at)).tolist()])
        return list(accumulate(0 if site is None else next(hops_ns) for site in sites))

    def _estimate_ns(self, source: NodeId, at: Instant, destination: NodeId) -> Duration | None:
        a = self.directory.site(source)
        b = self.directory.site(destination)
        if a is None or b is None or any(map(self.directory.is_gone, (source, destination))):
            return None
        return estimated_delay_ns(self.lattice, a, b, at - at % TREE_TICK_NS)

    def is_reachable(
        self, node: NodeId, now: Instant, tolerance: Tolerance, *, through_drained: bool = False
    ) -> bool:
        """Return False only if every known peer of a node has reported its link to it down.

        Near the edge of the neighbourhood the answer is always True, because most of the node's
        peers are unknown there.
        """
        tree = self._tree(self._me, now, through_drained=through_drained)
        links = self._snapshot_at(now).links
        suspects = self.directory.suspects
        if any(peer not in suspects for peer in links.senders_to(node)) or node in tree:
            return True
        reporters = (a for a, b in links.down if b == node and a in tree)
        if any(tree[reporter].hops + 2 <= NEIGHBOURHOOD_HOPS for reporter in reporters):
            return False  # The node is so near that all of its peers are known.
        return self.directory.site(node) is not None

    def first_hop_to(self, node: NodeId, now: Instant) -> NodeId | None:
        path = self._near_path(self._me, node, now, ()) or self._known_path(self._me, node, now)
        return self.node_of(path[1]) if len(path) > 1 else None

    def delays_from(self, node: NodeId, now: Instant) -> Delays:
        if self.directory.is_gone(node):
            return NOWHERE
        snapshot = self._snapshot_at(now)
        delays = snapshot.delays.get(node)
        if delays is None:
            delays = self._delays(node, snapshot.links.at)
            if len(snapshot.delays) < TREES_MAX:
                snapshot.delays[node] = delays
        return delays

    def peek_delays_from(self, node: NodeId, at: Instant) -> Delays:
        snapshots = self._snapshots
        tick = at - at % TREE_TICK_NS
        if tick in snapshots and tick not in self._peeked:
            self._peeked = {tick: snapshots[tick]._replace(delays={})}
        self._snapshots = self._peeked
        delays = self.delays_from(node, at)
        self._snapshots = snapshots
        return delays

    def _delays(self, root: NodeId, at: Instant) -> Delays:
        """Return the delays to all members: exact in the neighbourhood, and estimated beyond."""
        tick = at - at % TREE_TICK_NS
        delays = self._tree(root, tick).delays()
        others = self.directory.members.keys() - delays.keys() - set(self._gone())
        site_of = self.directory.site
        far = {node: site for node in sorted(others) if (site := site_of(node)) is not None}
        if far and (here := site_of(root)) is not None:
            estimates = estimated_delays_ns(self.lattice, here, list(far.values()), tick)
            delays.update(zip(far, estimates.tolist(), strict=True))
        return KnownDelays(delays, partial(self._estimate_ns, root, tick))


def _prediction(nodes: Sequence[NodeId], delays_ns: Sequence[Duration], at: Instant) -> Prediction:
    """Build the prediction of a path from its nodes and the delay from the first to each."""
    steps = zip(nodes[1:], delays_ns, delays_ns[1:], strict=False)
    return Prediction(at, nodes[0], tuple(PredictedHop(n, at + a, at + b) for n, a, b in steps))


@lru_cache(4)
def _plan_ids(lattice: Lattice) -> tuple[str, str]:
    return lattice.sky.digest, lattice.policy.code
