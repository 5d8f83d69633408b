"""Referral of requesters to peers, so that a large blob crosses a slow link only once.

The server arranges the nodes that ask for a blob in a distribution tree, as a BitTorrent tracker
introduces peers. Its own children fetch from it, and every other node fetches from its parent. The
parent for a blob that many nodes need is the nearest holder, so that blob crosses fast links only
once too, as in application-layer multicast.
"""

import math
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from itertools import islice
from typing import TypeAlias

from meshd.cluster.blob_traffic import is_in_orbit
from meshd.cluster.cluster import Cluster
from meshd.cluster.tolerances import PROMPT
from meshd.core import OwnerKind
from meshd.network.blobs.holds import Holds
from meshd.routing.earliest_arrival import transmission_ns
from meshd.routing.route_rates import bottleneck_bps
from meshd.routing.router import Prediction, Router
from protocols.blob import UPSTREAM_MAX, FetchState
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.certificate import decode_certificate
from protocols.errors import ProtocolError
from protocols.types import MILLISECOND, Cid, Instant, NodeId

REFERRED_NS = 50 * MILLISECOND
"""Transmission time from which a blob is worth the round trip that a referral costs."""

SPREAD_BYTES = 16 << 20
"""Size from which a shared blob comes from its nearest holder, however fast the links are."""

SHARING_NODES = 3
"""Number of requesters from which a blob counts as shared, if its owners do not tell."""

SHARED_KINDS = frozenset((OwnerKind.MODEL, OwnerKind.STANDING_JOB))
"""The kinds of owners whose blobs are always shared, because all their workers read them."""

GUARDED_KINDS = frozenset(
    (OwnerKind.JOB, OwnerKind.CHECKPOINT, OwnerKind.GUARDIAN, OwnerKind.GUARDED_SERVICE)
)
"""The kinds of owners whose blobs guardians copy, so that many requesters prove no sharing."""

NEAREST_TESTED = 6
"""Number of the holders with the least delay to a requester whose routes are compared."""

SPEEDUP_MIN = 2
"""Factor by which a holder's route to the requester must be faster than the server's own."""

FANOUT = 32
"""Number of requesters that are referred to one holder before the next holder is used."""

HOLDERS_TESTED_MAX = 16
"""Maximum number of holders whose route is predicted for one request."""

TREES_MAX = 16_384
"""Maximum number of blobs whose distribution tree is remembered. The oldest is evicted."""

FETCHERS_MAX = 1_024
"""Maximum number of nodes in one tree. Further ones are referred, but get no children."""


@dataclass(slots=True)
class _Fetcher:
    """A node's place in the distribution tree of a blob."""

    parent: NodeId | None = None
    """The holder to which the node was referred, or None if it fetches from the server."""
    children: int = 0
    is_settled: bool = False
    """Whether the server has decided to serve the node, knowing the size of the blob."""


_Tree: TypeAlias = dict[NodeId, _Fetcher]
"""The distribution tree of one blob."""


class Referrals:
    """Decides which requesters of a blob are served, and which are sent to another holder."""

    def __init__(self, me: NodeId, router: Router, cluster: Cluster, holds: Holds) -> None:
        self._me = me
        self._router = router
        self._cluster = cluster
        self._holds = holds
        self._trees: dict[Cid, _Tree] = {}
        """The fetchers of each blob. Those that the server serves are in order of seniority."""

    def holder_for(
        self, peer: NodeId, cid: Cid, size: int | None, state: FetchState, now: Instant
    ) -> NodeId | None:
        """Record a request for a stored blob, and return the holder to refer it to, if any.

        Args:
            size: The size of the blob, or None if neither end knows it yet.
        """
        if size is not None and size <= PUSHED_BYTES_MAX:
            return None
        tree = self._tree_of(cid)
        fetcher = tree.get(peer) or _Fetcher()
        if fetcher.is_settled and state.size is not None:
            return None
        holder = None
        if size is not None and state.shunned is not None:
            holder = self._choose(cid, peer, size, state.shunned, now)
        if holder is not None and holder != fetcher.parent:
            tree[holder].children += 1
        if holder is None and fetcher.parent is not None:
            del tree[peer]  # It returns as the most junior of the served nodes.
        fetcher.parent = holder
        fetcher.is_settled = holder is None and size is not None
        if len(tree) < FETCHERS_MAX:
            tree[peer] = fetcher
        return holder

    def _tree_of(self, cid: Cid) -> _Tree:
        if cid not in self._trees and len(self._trees) >= TREES_MAX:
            del self._trees[next(iter(self._trees))]
        return self._trees.setdefault(cid, {})

    def _choose(
        self, cid: Cid, peer: NodeId, size: int, shunned: tuple[NodeId, ...], now: Instant
    ) -> NodeId | None:
        """Return a holder with a faster route than the server's or, if shared, a shorter one."""
        router = self._router
        tree = self._trees[cid]
        if tree.keys() <= {peer} or (
            not router.has_lasers and is_in_orbit(self._cluster.directory, peer)
        ):
            return None
        route = router.predict(self._me, peer, now)
        if route is None:
            return None
        own_bps = bottleneck_bps(router, route)
        if transmission_ns(size, own_bps) >= REFERRED_NS:
            route = self._faster(tree, peer, shunned, own_bps, now) or route
        is_slow = transmission_ns(size, bottleneck_bps(router, route)) >= REFERRED_NS
        if (is_slow or size >= SPREAD_BYTES) and self._is_shared(cid, peer):
            holders = self._nearest_holders(tree, peer, shunned, own_bps, now)
            route = self._shortest(tree, route, holders, now)
        return None if route.path[0] == self._me else route.path[0]

    def _is_shared(self, cid: Cid, peer: NodeId) -> bool:
        kinds = self._holds.owners.get(cid, ())
        if cid in self._holds.shared or not SHARED_KINDS.isdisjoint(kinds):
            return True
        return GUARDED_KINDS.isdisjoint(kinds) and len({peer, *self._trees[cid]}) >= SHARING_NODES

    def _faster(
        self, tree: _Tree, peer: NodeId, shunned: tuple[NodeId, ...], own_bps: float, now: Instant
    ) -> Prediction | None:
        """Return the route from the first holder that is `SPEEDUP_MIN` times as fast, if any."""
        unsuitable = {peer, *shunned}
        for holder in islice(self._holders(tree, peer, unsuitable), HOLDERS_TESTED_MAX):
            if route := self._route_from(holder, peer, SPEEDUP_MIN * own_bps, now):
                return route
            unsuitable.add(holder)
        return None

    def _nearest_holders(
        self, tree: _Tree, peer: NodeId, shunned: tuple[NodeId, ...], own_bps: float, now: Instant
    ) -> Iterator[NodeId]:
        """Yield the holders for which a peer may wait, in order of their delay to it.

        The peer's own descendants are left out, so the tree has no cycle. So is a branch that the
        server feeds far more slowly than it would feed the peer.
        """
        delays = self._router.delays_from(peer, now)
        unsuitable = {peer, *shunned, *self._cluster.directory.suspects}
        feed = cache(lambda root: self._open_route(self._me, root, own_bps / SPEEDUP_MIN, now))
        for holder in sorted(tree, key=lambda node: delays.get(node, math.inf)):
            line = _line_of(tree, holder)
            if len(line) <= UPSTREAM_MAX and unsuitable.isdisjoint(line) and feed(line[-1]):
                yield holder

    def _shortest(
        self, tree: _Tree, present: Prediction, holders: Iterator[NodeId], now: Instant
    ) -> Prediction:
        """Return the route with the fewest links, of `present` and those from holders no slower.

        The holder nearest to the root wins a tie, because each level stores the whole blob before
        it forwards any. Delays decide among a lattice's estimates, whose links are unknown.
        """
        peer = present.path[-1]
        rate_bps = bottleneck_bps(self._router, present)
        tested = islice(holders, NEAREST_TESTED)
        found = (self._route_from(holder, peer, rate_bps, now) for holder in tested)
        routes = [present, *filter(None, found)]
        delays = self._router.delays_from(peer, now)
        quickest = min(routes, key=lambda route: delays.get(route.path[0], math.inf))
        if quickest.is_estimate:
            return quickest

        def rank(route: Prediction) -> tuple[int, int, int]:
            source = route.path[0]
            if source == self._me:
                return len(route.hops), 0, 0
            return len(route.hops), tree[source].children // FANOUT, len(_line_of(tree, source))

        return min((route for route in routes if not route.is_estimate), key=rank)

    def _holders(self, tree: _Tree, peer: NodeId, unsuitable: set[NodeId]) -> Iterator[NodeId]:
        """Yield the holders that have room, nearest to the root first, and then the full ones.

        A holder is skipped if it or an ancestor is suspected or in `unsuitable`, which may grow
        meanwhile. A node that is being served is referred only into the trees of its seniors, so
        two nodes are never referred to each other.
        """
        roots = [node for node, fetcher in tree.items() if fetcher.parent is None]
        seniors = roots[: roots.index(peer)] if peer in roots else roots
        recency = {root: -place for place, root in enumerate(seniors)}
        lines = [line for node in tree if (line := _line_of(tree, node))[-1] in recency]
        lines.sort(
            key=lambda line: (tree[line[0]].children // FANOUT, len(line), recency[line[-1]])
        )
        suspects = self._cluster.directory.suspects
        for line in lines:
            if not any(node in unsuitable or node in suspects for node in line):
                yield line[0]

    def _route_from(
        self, holder: NodeId, peer: NodeId, rate_bps: float, now: Instant
    ) -> Prediction | None:
        """Return the `_open_route` from a holder to a peer, if both have the same operator."""
        operator = self._operator_of(peer)
        is_foreign = operator is None or self._operator_of(holder) != operator
        if is_foreign and self._cluster.directory.is_shared:
            return None
        return self._open_route(holder, peer, rate_bps, now)

    def _open_route(
        self, source: NodeId, node: NodeId, rate_bps: float, now: Instant
    ) -> Prediction | None:
        """Return the route between two nodes, if it has no gap and at least the given rate."""
        route = self._router.predict(source, node, now)
        if route is None or PROMPT.is_gap(route.wait_ns):
            return None
        return route if bottleneck_bps(self._router, route) >= rate_bps else None

    def _operator_of(self, node: NodeId) -> str | None:
        """Return the operator in a node's certificate, or None if no certificate is known."""
        member = self._cluster.directory.members.get(node)
        if member is not None and member.presence.certificate is not None:
            with suppress(ProtocolError):
                key = decode_certificate(member.presence.certificate).operator
                return self._cluster.identity_of(key)
        return None


def _line_of(tree: _Tree, node: NodeId) -> list[NodeId]:
    """Return a node and its ancestors, ending with the one that fetches from the server."""
    line = [node]
    while (parent := tree[line[-1]].parent) is not None:
        line.append(parent)
    return line
