"""The invariant of predictions: no arrival is earlier than the plan and the cables allow."""

from meshd.node.subscribers import Part
from meshd.routing.route_cache import TREE_TICK_NS
from protocols.bounds import STANDING_MAX
from protocols.record import KINDS, LinkState
from protocols.tag import tag_of
from protocols.types import SECOND, Instant, NodeId
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require

CHECK_EVERY_NS = 10 * SECOND
"""Minimum time between two checks of one node's predictions, except at the end of a run."""


class ExistingLinks(Invariant):
    """Checks that no node predicts an arrival over a standing link that no longer exists.

    Every other hop of a route is a contact or a link that is up, so only the ends of lost links
    need a search, and a run that loses none needs none. A node is excused until the news of the
    loss reaches it, so the check also holds under faults. It reads that news from the node's gossip
    table, not from its router.
    """

    triggers = (Part.ROUTER,)

    def __post_init__(self) -> None:
        self._peers: dict[NodeId, set[NodeId]] = {}
        """The neighbours to which each node has a link that it reports as standing."""
        self._lost: set[tuple[NodeId, NodeId]] = set()
        """The standing links that are down, each as (the end that has noticed, its peer)."""
        self._versions: dict[NodeId, tuple[int, int]] = {}
        """The incarnation and the version of the routes at which each node's links were read."""
        self._due_at: dict[NodeId, Instant] = {}

    def after_event(self, host: Host, step: Step) -> None:
        self._read_links(host)
        if self._lost and self._due_at.get(host.id, 0) <= step.now:
            self._due_at[host.id] = step.now + CHECK_EVERY_NS
            self._check(host, step.local_time)

    def audit(self, host: Host, step: Step) -> None:
        self._check(host, step.local_time)

    def _read_links(self, host: Host) -> None:
        version = host.incarnation, host.running.router.routes_version
        if self._versions.get(host.id) == version:
            return
        self._versions[host.id] = version
        links = (link for link in host.running.neighbours.view() if link.ready)
        peers = {link.node for link in links if link.standing or link.is_unforeseen}
        self._lost.update((host.id, peer) for peer in self._peers.get(host.id, set()) - peers)
        self._lost.difference_update((host.id, peer) for peer in peers)
        self._peers[host.id] = peers

    def _check(self, host: Host, now: Instant) -> None:
        router = host.running.router
        if router.ruled_plan is not None:
            return  # A user's rule may keep a state, which a prediction would disturb.
        for end, peer in sorted(self._lost):
            if not _knows_of_loss(host, end, peer):
                continue
            for a, b in ((end, peer), (peer, end)):
                route = router.predict(a, b, now)
                if route is not None and len(route.hops) == 1 and not route.is_estimate:
                    names = map(host.running.cluster.directory.name_of, (host.id, a, b))
                    is_planned = _has_contact(host, a, b, route.hops[0].depart)
                    require(is_planned, "no arrival is earlier than plan and cables allow", *names)


def _knows_of_loss(host: Host, end: NodeId, peer: NodeId) -> bool:
    """Return whether a host is the `end` that has lost a link, or holds that end's report of it.

    The other end trusts its own link until it notices the loss too.
    """
    if host.id in (end, peer):
        return host.id == end
    entry = host.running.gossip.tables().statements.get(tag_of(end, KINDS[LinkState]))
    state = None if entry is None else entry.statement.body
    if not isinstance(state, LinkState) or end not in host.running.cluster.directory.members:
        return False
    peers = [link.peer for link in state.standing]
    return tag_of(peer) not in peers and len(peers) < STANDING_MAX


def _has_contact(host: Host, a: NodeId, b: NodeId, at: Instant) -> bool:
    """Return whether a host's plan or lattice has a contact between two nodes at a time."""
    cluster = host.running.cluster
    site = cluster.directory.site(a)
    other = cluster.directory.site(b)
    if site is None or other is None:
        return False
    if (plan := host.running.router.corrected_plan) is not None:
        return plan.open_contact(site, other, at) is not None
    return other in cluster.geometry.peers_of(site, at - at % TREE_TICK_NS)
